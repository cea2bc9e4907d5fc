//! Serves the links that other nodes open.

use std::io;
use std::sync::Arc;

use starling_wire::{NodeId, Transport};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::Request;
use super::link::Link;
use super::peer::{HANDSHAKE_TIMEOUT, IDLE_TIMEOUT};
use crate::datagrams::Datagrams;
use crate::meters::Purpose;
use crate::protocol::Open;
use crate::relay;
use crate::router::{Router, State};

impl Router {
    pub(crate) fn accept_link(self: &Arc<Self>, stream: TcpStream) {
        let router = Arc::clone(self);
        self.threads.serve(stream, |stream, share| async move {
            if let Err(error) = router.serve_link(stream).await {
                tracing::debug!(%error, "a link from another node ended");
            }
            drop(share);
        });
    }

    async fn serve_link(&self, stream: TcpStream) -> io::Result<()> {
        let links = &self.links;
        let permits = links
            .inbound
            .try_acquire()
            .and_then(|it| Ok((it, links.unproven.try_acquire()?)));
        let (_permit, unproven) =
            permits.map_err(|_| io::Error::other("too many links are open"))?;
        let tls = links.tls.server().map_err(io::Error::other)?;
        let (mut link, node) = timeout(HANDSHAKE_TIMEOUT, Link::new(stream, tls)).await??;
        drop(unproven);
        let state = self.state();
        if !state.cluster.members.contains_key(&node) {
            return Err(io::Error::other(format!(
                "node {} is not a member",
                node.short()
            )));
        }
        let peer = links.peer(node, &state);
        drop(state);
        peer.admit(&mut link)?;
        loop {
            // The other side closes an idle link first.
            let request = timeout(2 * IDLE_TIMEOUT, link.receive());
            match links.draining.run_until_cancelled(request).await {
                None => return Ok(()),
                Some(request) => match request?? {
                    Request::Control => return peer.control(link).await,
                    Request::Open(open) => self.serve_connection(&mut link, node, open).await?,
                },
            }
        }
    }

    /// Counts a connection here while its client's node has no daemon to report it. Otherwise its service would fall asleep.
    async fn count_while_lost(&self, from: NodeId, open: Open) -> ! {
        let metered = self.state().view.job(open.key.0.job).and_then(|job| {
            let mut tasks = job.ready.iter();
            tasks
                .find(|it| it.endpoint.key() == open.key && it.endpoint.metering.is_some())
                .cloned()
        });
        if let Some(task) = metered {
            let mut states = self.states.subscribe();
            let is_lost =
                |it: &Arc<State>| it.cluster.members.get(&from).is_some_and(|it| it.is_lost);
            while states.wait_for(is_lost).await.is_ok() {
                let _counted = self.meters.open(&task, Purpose::Proxy);
                drop(states.wait_for(|it| !is_lost(it)).await);
            }
        }
        std::future::pending().await
    }

    /// Fails unless the link is idle afterwards.
    async fn serve_connection(&self, link: &mut Link, from: NodeId, open: Open) -> io::Result<()> {
        let permit = self.inbound.acquire().await;
        let task = match (&permit, open.transport) {
            (None, _) => {
                Err("too many connections from other nodes are open on its node".to_owned())
            }
            (_, Transport::Tcp) => self.connect_local(open).await.map(Either::Left),
            (_, Transport::Udp) => self.exchange_local(open).await.map(Either::Right),
        };
        link.send(&task.as_ref().map(drop)).await?;
        let client = self.links.tunnel(&mut *link);
        // After an error, the connection is aborted.
        let _ = match task {
            Ok(Either::Left(task)) => tokio::select! {
                biased;
                relayed = relay(client, task) => relayed,
                never = self.count_while_lost(from, open) => never,
            },
            Ok(Either::Right(task)) => {
                Box::pin(Datagrams::Local(task).join(Datagrams::remote(client))).await
            }
            Err(_) => return Ok(()),
        };
        match link.finish().await {
            true => Ok(()),
            false => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}
