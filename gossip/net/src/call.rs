//! Calls: a request and a streamed response, for data that is too large or too slow for frames.
//!
//! The request and each chunk are encoded as a four-byte big-endian length and the bytes. The end of the response is
//! marked explicitly, because a stream that just stops could also mean that the sender died. Flow control is per
//! stream, so a slow caller blocks only its callee. Both sides may agree to continue with a raw bidirectional byte
//! stream ([`CallBytes`]).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use starling_types::NodeId;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;

use crate::NetError;
use crate::stats::{Counters, OpenCall};

/// Maximum size of a request, in bytes.
pub const MAX_REQUEST: usize = 1024 * 1024;

/// Maximum size of a response chunk, in bytes.
pub const MAX_CHUNK: usize = 1024 * 1024;

/// Timeout for connecting, and separately for writing the request.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for receiving a caller's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The length value that marks the end of a response.
const END: u32 = u32::MAX;

const LENGTH: usize = 4;

/// The byte stream of a call.
pub trait CallIo: AsyncRead + AsyncWrite + std::fmt::Debug + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + std::fmt::Debug + Send + Unpin + 'static> CallIo for T {}

type Stream = Box<dyn CallIo>;

/// Makes a call over the two ends of a simulated stream. The future is the callee's side, and passes the call to `calls`.
pub async fn call_over(
    [(from, near), (to, far)]: [(NodeId, Stream); 2],
    request: Vec<u8>,
    permit: OwnedSemaphorePermit,
    calls: mpsc::Sender<IncomingCall>,
) -> Result<(CallStream, impl Future<Output = ()>), NetError> {
    let stream = CallStream::begin(near, to, &request, Arc::default()).await?;
    Ok((stream, serve(far, from, permit, calls, Arc::default())))
}

/// A call from a peer that is waiting for a response.
#[derive(Debug)]
pub struct IncomingCall {
    /// The admitted node that calls.
    pub from: NodeId,
    /// The request.
    pub request: Vec<u8>,
    /// The handle for sending the response.
    pub reply: CallReply,
}

/// The callee's end of a call. If it is dropped without [`CallReply::finish`], the caller sees an incomplete response.
#[derive(Debug)]
pub struct CallReply {
    stream: Stream,
    call: OpenCall,
    /// Counts this call against the caller's limit of concurrent calls.
    _permit: OwnedSemaphorePermit,
}

impl CallReply {
    /// Sends a chunk of the response. Waits while the caller is slow, and fails once it has disconnected. This is not
    /// cancel-safe: drop the reply after cancelling.
    pub async fn send(&mut self, chunk: Vec<u8>) -> Result<(), NetError> {
        let size = chunk.len();
        if size > MAX_CHUNK {
            return Err(NetError::TooLarge {
                what: "chunk",
                size,
                limit: MAX_CHUNK,
            });
        }
        // Both limits are far below 4 GiB.
        self.write(&[&(size as u32).to_be_bytes(), &chunk]).await?;
        self.call.stats.call_bytes_sent.add(LENGTH + size);
        Ok(())
    }

    /// Marks the response as complete.
    pub async fn finish(mut self) -> Result<(), NetError> {
        self.write(&[&END.to_be_bytes()]).await?;
        self.stream
            .close()
            .await
            .map_err(|error| interrupted(self.call.peer, error.to_string()))
    }

    /// Marks the response as complete, and waits until the caller has closed the call. That takes one round trip, plus
    /// the time for which the response is queued on its way.
    pub async fn finish_and_wait(mut self) -> Result<(), NetError> {
        self.write(&[&END.to_be_bytes()]).await?;
        self.caller_gone().await;
        Ok(())
    }

    /// Waits until the caller disconnects. A response that can be idle for long periods, such as a followed log, has no
    /// other way to detect this.
    pub async fn caller_gone(&mut self) {
        let mut ignored = [0; 64];
        while let Ok(1..) = self.stream.read(&mut ignored).await {}
    }

    async fn write(&mut self, parts: &[&[u8]]) -> Result<(), NetError> {
        let write = async {
            for part in parts {
                self.stream.write_all(part).await?;
            }
            self.stream.flush().await
        };
        write
            .await
            .map_err(|_: io::Error| interrupted(self.call.peer, "the caller disconnected".into()))
    }

    /// Converts the call into a bidirectional byte stream, which the caller must expect. The stream no longer counts
    /// against the call limit, so the application must bound the number of such streams.
    pub fn into_bytes(self) -> CallBytes {
        CallBytes {
            stream: self.stream,
            call: self.call,
        }
    }
}

/// The caller's end of a call, which yields the response chunks. Dropping it cancels the call.
#[derive(Debug)]
pub struct CallStream {
    stream: Stream,
    call: OpenCall,
    /// The partially received length or chunk. It is stored here so that [`CallStream::next`] is cancel-safe.
    buffer: Vec<u8>,
    filled: usize,
    in_chunk: bool,
    done: bool,
}

impl CallStream {
    /// Returns the next chunk, or `None` after the end of the response or an error. This is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, NetError>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Converts the call into a bidirectional byte stream, after the callee has announced the switch in a chunk.
    pub fn into_bytes(self) -> CallBytes {
        CallBytes {
            stream: self.stream,
            call: self.call,
        }
    }

    /// Sends the request over a fresh stream.
    pub(crate) async fn begin(
        mut stream: Stream,
        peer: NodeId,
        request: &[u8],
        stats: Arc<Counters>,
    ) -> Result<Self, NetError> {
        let write = async {
            stream
                .write_all(&(request.len() as u32).to_be_bytes())
                .await?;
            stream.write_all(request).await?;
            stream.flush().await
        };
        let seconds = CALL_TIMEOUT.as_secs();
        match timeout(CALL_TIMEOUT, write).await {
            Err(_) => {
                return Err(NetError::Deadline {
                    peer,
                    doing: "receiving the request",
                    seconds,
                });
            }
            Ok(Err(error)) => return Err(interrupted(peer, error.to_string())),
            Ok(Ok(())) => {}
        }
        stats.calls_made.add(1);
        stats.call_bytes_sent.add(LENGTH + request.len());
        let (buffer, filled, in_chunk, done) = (vec![0; LENGTH], 0, false, false);
        Ok(Self {
            stream,
            call: OpenCall::new(peer, stats),
            buffer,
            filled,
            in_chunk,
            done,
        })
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<u8>, NetError>>> {
        while !self.done {
            if let Err(reason) = ready!(self.poll_fill(cx)) {
                self.done = true;
                return Poll::Ready(Some(Err(interrupted(self.call.peer, reason))));
            }
            self.filled = 0;
            let full = std::mem::replace(&mut self.buffer, vec![0; LENGTH]);
            if std::mem::take(&mut self.in_chunk) {
                self.call.stats.call_bytes_received.add(LENGTH + full.len());
                return Poll::Ready(Some(Ok(full)));
            }
            let length = full
                .first_chunk()
                .map_or(END, |length| u32::from_be_bytes(*length));
            let size = length as usize;
            if length == END {
                self.done = true;
            } else if size > MAX_CHUNK {
                self.done = true;
                let error = NetError::TooLarge {
                    what: "chunk",
                    size,
                    limit: MAX_CHUNK,
                };
                return Poll::Ready(Some(Err(error)));
            } else {
                (self.buffer, self.in_chunk) = (vec![0; size], true);
            }
        }
        Poll::Ready(None)
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        while self.filled < self.buffer.len() {
            let rest = &mut self.buffer[self.filled..];
            match ready!(Pin::new(&mut self.stream).poll_read(cx, rest)) {
                Ok(0) => return Poll::Ready(Err("the response is incomplete".into())),
                Ok(n) => self.filled += n,
                Err(error) => return Poll::Ready(Err(error.to_string())),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A call that was converted into a byte stream. Each direction closes independently, and both close with the
/// connection.
#[derive(Debug)]
pub struct CallBytes {
    stream: Stream,
    call: OpenCall,
}

impl AsyncRead for CallBytes {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.call.stats.call_bytes_received.add(read);
        Poll::Ready(Ok(read))
    }
}

impl AsyncWrite for CallBytes {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buffer))?;
        self.call.stats.call_bytes_sent.add(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

/// Reads a peer's request and passes the call to the application.
pub(crate) async fn serve(
    mut stream: Stream,
    from: NodeId,
    permit: OwnedSemaphorePermit,
    calls: mpsc::Sender<IncomingCall>,
    stats: Arc<Counters>,
) {
    let Ok(Some(request)) = timeout(REQUEST_TIMEOUT, read_request(&mut stream)).await else {
        tracing::debug!(peer = %from.short(), "call refused: missing or invalid request");
        stats.calls_refused.add(1);
        return;
    };
    stats.calls_taken.add(1);
    stats.call_bytes_received.add(LENGTH + request.len());
    let reply = CallReply {
        stream,
        call: OpenCall::new(from, stats),
        _permit: permit,
    };
    // This fails only if the receiver was dropped. The caller then sees an interrupted call.
    let _ = calls
        .send(IncomingCall {
            from,
            request,
            reply,
        })
        .await;
}

async fn read_request(stream: &mut Stream) -> Option<Vec<u8>> {
    let mut length = [0; LENGTH];
    stream.read_exact(&mut length).await.ok()?;
    let length = u32::from_be_bytes(length) as usize;
    let mut request = vec![0; (length <= MAX_REQUEST).then_some(length)?];
    stream.read_exact(&mut request).await.ok()?;
    Some(request)
}

const fn interrupted(peer: NodeId, reason: String) -> NetError {
    NetError::Interrupted { peer, reason }
}
