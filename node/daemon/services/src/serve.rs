//! Serves other members' requests for this node's endpoints and for connections to its tasks.

use starling_api::{ApiError, ItemStream, codes};
use starling_net::CallReply;
use starling_peer::caller::Caller;
use starling_wire::{Epoch, TaskId, codec};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::WatchStream;

use crate::datagrams::Datagrams;
use crate::directory::{BUFFER_SIZE, Directory};
use crate::endpoint::EndpointSet;
use crate::tunnel::Tunnel;

impl Directory {
    /// Streams this node's endpoints, immediately and after each change. Routes may contain credentials, so they are
    /// omitted unless `with_routes` is set.
    pub fn local_endpoints(&self, with_routes: bool) -> ItemStream<EndpointSet> {
        let ready = WatchStream::new(self.local().listen());
        Box::pin(ready.filter_map(move |ready| {
            let mut report = ready?.report.clone();
            report.routes.retain(|_| with_routes);
            Some(Ok(report))
        }))
    }

    /// Relays a member's connection to a TCP port of a ready local task, until both sides have closed it.
    pub async fn accept_connection(
        &self,
        key: (TaskId, Epoch),
        port: u16,
        caller: Option<Caller>,
        reply: CallReply,
    ) {
        let connect = self.local().connect(key, port, caller);
        if let Some((_permit, mut task, mut caller)) = self.accept_call(connect, reply).await {
            // After an error, both streams are closed.
            let _ = copy_bidirectional_with_sizes(&mut task, &mut caller, BUFFER_SIZE, BUFFER_SIZE)
                .await;
        }
    }

    /// Relays datagrams between a member and a UDP port of a ready local task, until either side fails or closes.
    pub async fn exchange(&self, key: (TaskId, Epoch), port: u16, reply: CallReply) {
        let open = self.local().exchange(key, port);
        if let Some((_permit, task, caller)) = self.accept_call(open, reply).await {
            let _ = Datagrams::Local(task).join(Datagrams::remote(caller)).await;
        }
    }

    /// Opens a channel to a task and sends the result to the member. Returns the connection permit and both channels.
    async fn accept_call<T>(
        &self,
        open: impl Future<Output = Result<T, String>>,
        mut reply: CallReply,
    ) -> Option<(OwnedSemaphorePermit, T, Tunnel)> {
        let permit = self.inbound().acquire();
        let opened = match &permit {
            Some(_) => {
                let opened = open.await;
                opened.map_err(|problem| ApiError::new(codes::UNAVAILABLE, problem))
            }
            None => {
                let text = "too many connections from other nodes are open on this node";
                Err(ApiError::new(codes::BUSY, text))
            }
        };
        let answer = codec::encode(&opened.as_ref().map(drop));
        reply.send(answer).await.ok()?;
        let (Some(permit), Ok(task)) = (permit, opened) else {
            let _ = reply.finish().await;
            return None;
        };
        Some((permit, task, self.tunnel(reply.into_bytes())))
    }
}
