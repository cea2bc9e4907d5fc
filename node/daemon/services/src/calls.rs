//! Serves other members' requests for this node's endpoints, and carries the connections that cannot use a link.

use std::sync::Arc;

use starling_api::{ApiError, ItemStream, codes};
use starling_net::{CallBytes, CallReply};
use starling_peer::PeerRequest;
use starling_peer::caller::Caller;
use starling_proxy::protocol::Open;
use starling_proxy::{Datagrams, Impairment, Tunnel, relay};
use starling_wire::{Epoch, NodeId, TaskId, Transport, codec};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::WatchStream;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use crate::directory::Directory;
use crate::endpoint::EndpointSet;

/// Maximum size of the response to a connect request, in bytes.
const MAX_RESPONSE: usize = 64 * 1024;
/// Maximum time for that response. The proxy gives up sooner.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

impl Directory {
    /// Streams this node's endpoints, immediately and after each change. Routes may contain credentials, so they are
    /// omitted unless `with_routes` is set.
    pub fn local_endpoints(&self, with_routes: bool) -> ItemStream<EndpointSet> {
        let ready = WatchStream::new(self.local().listen());
        Box::pin(ready.filter_map(move |ready| {
            let mut report = EndpointSet::clone(&ready?.report);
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
        if let Some((_permit, task, caller)) = self.accept_call(connect, reply).await {
            // After an error, both streams are closed.
            let _ = relay(caller, task).await;
        }
    }

    /// Opens a call to a task's node, and returns its byte stream once that node has accepted.
    pub(crate) async fn call(&self, node: NodeId, open: Open) -> Result<Compat<CallBytes>, String> {
        let Open {
            key: (task, epoch),
            port,
            caller,
            ..
        } = open;
        let request = match open.transport {
            Transport::Tcp => PeerRequest::Connect {
                task,
                epoch,
                port,
                caller,
            },
            Transport::Udp => PeerRequest::Exchange { task, epoch, port },
        };
        let error_text = |error: ApiError| error.message;
        let mut stream = starling_peer::open(self.net(), node, &request)
            .await
            .map_err(error_text)?;
        let answer = timeout(RESPONSE_TIMEOUT, stream.next())
            .await
            .ok()
            .flatten();
        let answer = answer
            .ok_or("the task's node did not respond")?
            .map_err(|error| error.to_string())?;
        codec::decode_shared::<Result<(), ApiError>>(&answer, MAX_RESPONSE)
            .map_err(|error| error.to_string())?
            .map_err(error_text)?;
        Ok(stream.into_bytes().compat())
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
    ) -> Option<(OwnedSemaphorePermit, T, Tunnel<Compat<CallBytes>>)> {
        let permit = self.inbound().acquire().await;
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
        let faults = self
            .faults()
            .map(|it| Arc::clone(it) as Arc<dyn Impairment>);
        Some((
            permit,
            task,
            Tunnel::new(reply.into_bytes().compat(), faults),
        ))
    }
}
