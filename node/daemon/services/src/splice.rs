//! Relays bytes between two TCP connections. Starts with a buffer, and switches to zero-copy `splice` through a pipe
//! after enough traffic.

use std::io;

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio_util::sync::CancellationToken;

use crate::directory::BUFFER_SIZE;
use crate::exchanges::Sender;

/// Bytes in one direction after which a pipe is worth its two file descriptors.
const SPLICE_THRESHOLD: usize = 1 << 20;
/// The requested pipe capacity in bytes.
const PIPE: usize = 256 * 1024;

/// Why relaying ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relayed {
    /// The sender closed its side.
    Closed,
    /// Every byte that was read has been written, so another call can continue with the same sockets.
    Paused,
}

/// Relays in both directions until both sides have closed, one fails, or `pause` is cancelled. `one` is the client.
/// `observe` is called before bytes are passed on.
pub(crate) async fn both_ways(
    one: &mut TcpStream,
    other: &mut TcpStream,
    pause: &CancellationToken,
    observe: impl Fn(Sender) + Sync,
) -> io::Result<Relayed> {
    let (from_one, to_one) = one.split();
    let (from_other, to_other) = other.split();
    // A token of its own, so that connections do not contend for the lock of the shared one.
    let pause = pause.child_token();
    let (there, back) = tokio::try_join!(
        one_way(from_one, to_other, &pause, || observe(Sender::Client)),
        one_way(from_other, to_one, &pause, || observe(Sender::Server))
    )?;
    Ok(there.max(back))
}

async fn one_way(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    pause: &CancellationToken,
    observe: impl Fn(),
) -> io::Result<Relayed> {
    let (mut buffer, mut total) = (Vec::with_capacity(BUFFER_SIZE), 0_usize);
    let relayed = loop {
        // With too many open files there is no pipe, and the buffer stays in use.
        if total >= SPLICE_THRESHOLD
            && let Ok(pipe) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)
        {
            drop(buffer);
            break by_pipe(from.as_ref(), to.as_ref(), pipe, pause, observe).await?;
        }
        buffer.clear();
        let read = pause.run_until_cancelled(from.read_buf(&mut buffer)).await;
        match read.transpose()? {
            None => break Relayed::Paused,
            Some(0) => break Relayed::Closed,
            Some(count) => total = total.saturating_add(count),
        }
        observe();
        to.write_all(&buffer).await?;
    };
    if relayed == Relayed::Closed {
        // This fails if it was already done before a pause. The other direction still has to finish.
        let _ = to.shutdown().await;
    }
    Ok(relayed)
}

async fn by_pipe(
    from: &TcpStream,
    to: &TcpStream,
    (out, into): (impl std::os::fd::AsFd, impl std::os::fd::AsFd),
    pause: &CancellationToken,
    observe: impl Fn(),
) -> io::Result<Relayed> {
    // On failure the pipe keeps its smaller default size.
    let _ = fcntl_setpipe_size(&into, PIPE);
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    loop {
        // The pipe is empty, so `WouldBlock` can only mean that the socket has no data.
        let fill = || Ok(splice(from, None, &into, None, PIPE, flags)?);
        let filled = pause.run_until_cancelled(from.async_io(Interest::READABLE, fill));
        let mut left = match filled.await.transpose()? {
            None => return Ok(Relayed::Paused),
            Some(0) => return Ok(Relayed::Closed),
            Some(count) => count,
        };
        observe();
        while left > 0 {
            let empty = || Ok(splice(&out, None, to, None, left, flags)?);
            left -= to.async_io(Interest::WRITABLE, empty).await?;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use tokio::net::TcpListener;

    use super::*;

    pub(in super::super) async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap());
        let (near, far) = tokio::join!(near, listener.accept());
        (near.unwrap(), far.unwrap().0)
    }

    #[tokio::test]
    async fn small_and_large_transfers_arrive_intact() {
        for pauses in [false, true] {
            relay_all_sizes(pauses).await;
        }
    }

    /// Relays until the end. With `pauses`, relaying is paused and resumed at each turn of the runtime.
    async fn relay(mut one: TcpStream, mut other: TcpStream, pauses: bool) {
        loop {
            let pause = CancellationToken::new();
            let interrupt = async {
                tokio::task::yield_now().await;
                if pauses {
                    pause.cancel();
                }
            };
            let (relayed, ()) =
                tokio::join!(both_ways(&mut one, &mut other, &pause, |_| {}), interrupt);
            if relayed.unwrap() == Relayed::Closed {
                return;
            }
        }
    }

    async fn relay_all_sizes(pauses: bool) {
        for sizes in [
            (0, 5),
            (SPLICE_THRESHOLD, 0),
            (SPLICE_THRESHOLD + 1, SPLICE_THRESHOLD - 1),
            (7 << 20, 3),
        ] {
            let ((client, one), (other, server)) = (pair().await, pair().await);
            let passing = tokio::spawn(relay(one, other, pauses));
            let bytes = |size: usize, first: usize| -> Vec<u8> {
                (first..first + size)
                    .map(|at| ((at * at) >> 7) as u8)
                    .collect()
            };
            let speak = async |stream: TcpStream, data: Vec<u8>| {
                let (mut from, mut to) = stream.into_split();
                let send = async move {
                    to.write_all(&data).await.unwrap();
                    to.shutdown().await.unwrap();
                };
                let mut received = Vec::new();
                tokio::join!(send, async {
                    from.read_to_end(&mut received).await.unwrap()
                });
                received
            };
            let (asked, answer) = (bytes(sizes.0, 1), bytes(sizes.1, 9));
            let (at_client, at_server) =
                tokio::join!(speak(client, asked.clone()), speak(server, answer.clone()));
            assert!(at_server == asked && at_client == answer, "{sizes:?}");
            passing.await.unwrap();
        }
    }
}
