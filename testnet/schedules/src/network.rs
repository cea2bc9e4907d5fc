//! The in-memory network. Bytes arrive in the next tick. A partition stalls a stream until it heals or the link times out.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{AsyncRead, AsyncWrite};
use starling_net::{CallIo, CallStream, IncomingCall, NetError, call_over};
use starling_peer::Peers;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::NodeId;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

/// The bytes that a stream delivers in a tick. It is low, so that faults meet transfers.
const BYTES_PER_TICK: usize = 32 << 10;
/// The number of ticks without contact after which a stream fails.
const TIMEOUT_TICKS: u32 = 160;
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// One direction of a stream.
#[derive(Debug, Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    /// The number of those bytes that have arrived.
    arrived: usize,
    is_closed: bool,
    /// Whether the reader has learned of the close.
    has_ended: bool,
    /// Ticks without contact.
    stalled: u32,
    reader: Option<Waker>,
}

type SharedPipe = Arc<Mutex<Pipe>>;

#[derive(Debug)]
struct End {
    input: SharedPipe,
    output: SharedPipe,
}

impl Drop for End {
    fn drop(&mut self) {
        self.output.lock().unwrap().is_closed = true;
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.input.lock().unwrap();
        if pipe.stalled >= TIMEOUT_TICKS {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if pipe.arrived == 0 && !pipe.has_ended {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = buffer.len().min(pipe.arrived);
        pipe.arrived -= count;
        Poll::Ready(pipe.bytes.read_exact(&mut buffer[..count]).map(|()| count))
    }
}

impl AsyncWrite for End {
    // A write never waits: a blocking task that waited for another daemon would stop the paused clock.
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.output.lock().unwrap();
        if pipe.stalled >= TIMEOUT_TICKS {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        pipe.bytes.extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output.lock().unwrap().is_closed = true;
        Poll::Ready(Ok(()))
    }
}

#[derive(Default)]
pub(crate) struct Network {
    /// The runtime and the incoming calls of each running daemon.
    pub(crate) listeners: SortedMap<NodeId, (Handle, mpsc::Sender<IncomingCall>)>,
    pub(crate) partitioned: SortedSet<(NodeId, NodeId)>,
    pub(crate) unplugged: SortedSet<NodeId>,
    pipes: Vec<(NodeId, NodeId, SharedPipe)>,
}

impl Network {
    pub(crate) fn passes(&self, one: NodeId, other: NodeId) -> bool {
        let is_open =
            |from, to| !self.unplugged.contains(&from) && !self.partitioned.contains(&(from, to));
        is_open(one, other) && is_open(other, one)
    }

    pub(crate) fn tick(&mut self) {
        self.pipes.retain(|(.., pipe)| Arc::strong_count(pipe) > 1);
        for (from, to, pipe) in &self.pipes {
            let mut pipe = pipe.lock().unwrap();
            if self.passes(*from, *to) && pipe.stalled < TIMEOUT_TICKS {
                pipe.stalled = 0;
                pipe.arrived = pipe.bytes.len().min(pipe.arrived + BYTES_PER_TICK);
                pipe.has_ended = pipe.is_closed && pipe.arrived == pipe.bytes.len();
            } else {
                pipe.stalled += 1;
            }
            let has_news = pipe.arrived > 0 || pipe.has_ended || pipe.stalled >= TIMEOUT_TICKS;
            if let Some(reader) = pipe.reader.take_if(|_| has_news) {
                reader.wake();
            }
        }
    }

    fn connect(&mut self, from: NodeId, to: NodeId) -> [(NodeId, Box<dyn CallIo>); 2] {
        let (request, response) = (SharedPipe::default(), SharedPipe::default());
        self.pipes.push((from, to, Arc::clone(&request)));
        self.pipes.push((to, from, Arc::clone(&response)));
        let end = |input, output| Box::new(End { input, output });
        [
            (from, end(Arc::clone(&response), Arc::clone(&request))),
            (to, end(request, response)),
        ]
    }
}

/// One node's access to the network.
pub(crate) struct MemoryPeers {
    pub(crate) me: NodeId,
    pub(crate) network: Arc<Mutex<Network>>,
}

impl Peers for MemoryPeers {
    fn node(&self) -> NodeId {
        self.me
    }

    fn call(&self, peer: NodeId, request: Vec<u8>) -> BoxFuture<'_, Result<CallStream, NetError>> {
        Box::pin(async move {
            let network = || self.network.lock().unwrap();
            let unreachable = |reason: &str| NetError::Unreachable {
                peer,
                reason: reason.to_owned(),
            };
            if !network().passes(self.me, peer) {
                tokio::time::sleep(DIAL_TIMEOUT).await;
                return Err(unreachable("the connection timed out"));
            }
            let listener = network().listeners.get(&peer).cloned();
            let (runtime, calls) = listener.ok_or_else(|| unreachable("connection refused"))?;
            let ends = network().connect(self.me, peer);
            let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            let (stream, callee) = call_over(ends, request, permit, calls).await?;
            runtime.spawn(callee);
            Ok(stream)
        })
    }
}
