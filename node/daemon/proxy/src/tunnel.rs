//! The byte stream of a service connection between two nodes, with the injected faults of this node.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// Time after which a lost write is repeated, as by TCP in Linux. It doubles with each further loss.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_DOUBLINGS: u32 = 4;
/// A write that follows another this soon is part of the same message. Delaying both would limit the throughput.
const BURST_GAP: Duration = Duration::from_millis(5);

/// The source of injected network faults.
pub trait Impairment: Send + Sync {
    /// The delay of outgoing data and the fraction of it that is lost, during a fault.
    fn current(&self) -> Option<(Duration, f64)>;
}

pub struct Tunnel<S> {
    stream: S,
    faults: Option<Arc<dyn Impairment>>,
    /// Whether lost data is sent again.
    is_reliable: bool,
    state: WriteState,
}

enum WriteState {
    /// With the time of the last impaired write, unless data has arrived since.
    Idle(Option<Instant>),
    /// With the number of retransmissions so far.
    Delayed(Pin<Box<Sleep>>, u32),
    Writing,
}

impl<S> Tunnel<S> {
    pub fn new(stream: S, faults: Option<Arc<dyn Impairment>>) -> Self {
        Self {
            stream,
            faults,
            is_reliable: true,
            state: WriteState::Idle(None),
        }
    }

    pub(crate) const fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Leaves losses to the caller, which drops whole datagrams.
    pub(crate) const fn for_datagrams(mut self) -> Self {
        self.is_reliable = false;
        self
    }

    /// Draws whether the next transmission is lost.
    pub(crate) fn loses(&self) -> bool {
        self.fault()
            .is_some_and(|(_, loss)| rand::random::<f64>() < loss)
    }

    fn fault(&self) -> Option<(Duration, f64)> {
        self.faults.as_ref()?.current()
    }

    fn poll_faults(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let WriteState::Idle(last) = self.state
            && let Some((delay, _)) = self.fault()
        {
            let is_new = last.is_none_or(|at| at.elapsed() > BURST_GAP);
            self.state = WriteState::Delayed(Box::pin(sleep(delay * u32::from(is_new))), 0);
        }
        while let WriteState::Delayed(timer, losses) = &mut self.state {
            ready!(timer.as_mut().poll(cx));
            let doublings = MAX_DOUBLINGS.min(*losses);
            self.state = match self.is_reliable && self.loses() {
                true => WriteState::Delayed(
                    Box::pin(sleep(RETRANSMISSION_TIMEOUT * (1 << doublings))),
                    doublings + 1,
                ),
                false => WriteState::Writing,
            };
        }
        Poll::Ready(())
    }
}

impl<S: fmt::Debug> fmt::Debug for Tunnel<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(f)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tunnel<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        if let WriteState::Idle(last) = &mut self.state {
            *last = None;
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Tunnel<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_faults(cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buffer));
        if matches!(self.state, WriteState::Writing) {
            self.state = WriteState::Idle(Some(Instant::now()));
        }
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A delay and a loss until a time.
    struct Until(Instant, (Duration, f64));

    impl Impairment for Until {
        fn current(&self) -> Option<(Duration, f64)> {
            (Instant::now() < self.0).then_some(self.1)
        }
    }

    fn for_a_minute(delay: Duration, loss: f64) -> (Tunnel<DuplexStream>, DuplexStream) {
        let ((near, far), fault) = (
            duplex(64),
            Until(Instant::now() + 60 * SECOND, (delay, loss)),
        );
        (Tunnel::new(near, Some(Arc::new(fault))), far)
    }

    #[tokio::test(start_paused = true)]
    async fn each_exchange_is_delayed_once() {
        let ((mut near, mut far), began) = (for_a_minute(SECOND, 0.0), Instant::now());
        for exchanges in 1..=3 {
            for byte in 0..4 {
                near.write_u8(byte).await.unwrap();
            }
            assert_eq!(far.read_u32().await.unwrap(), 0x0001_0203);
            far.write_u8(1).await.unwrap();
            near.read_u8().await.unwrap();
            assert_eq!(began.elapsed().as_secs(), exchanges);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_total_loss_stalls_a_stream_until_it_ends() {
        let ((mut near, mut far), began) = (for_a_minute(Duration::ZERO, 1.0), Instant::now());
        near.write_u8(7).await.unwrap();
        assert!((60..64).contains(&began.elapsed().as_secs()));
        assert_eq!(far.read_u8().await.unwrap(), 7);
    }
}
