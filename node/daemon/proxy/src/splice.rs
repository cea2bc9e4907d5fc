//! Relays bytes between two TCP connections. Starts with a buffer, and switches to zero-copy `splice` through a pipe
//! after enough traffic.

use std::io;

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::exchanges::Sender;

/// Size of a connection's buffer in bytes.
const BUFFER_SIZE: usize = 64 * 1024;
/// Bytes in one direction after which a pipe is worth its two file descriptors.
const SPLICE_THRESHOLD: usize = 1 << 20;
/// The requested pipe capacity in bytes.
const PIPE: usize = 256 * 1024;

/// Relays in both directions until both sides have closed or one fails. `one` is the client. `observe` is called before
/// bytes are passed on.
pub(crate) async fn both_ways(
    one: &mut TcpStream,
    other: &mut TcpStream,
    observe: impl Fn(Sender) + Sync,
) -> io::Result<()> {
    let (from_one, to_one) = one.split();
    let (from_other, to_other) = other.split();
    let there = one_way(from_one, to_other, || observe(Sender::Client));
    let back = one_way(from_other, to_one, || observe(Sender::Server));
    tokio::try_join!(there, back).map(drop)
}

async fn one_way(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    observe: impl Fn(),
) -> io::Result<()> {
    let (mut buffer, mut total) = (Vec::with_capacity(BUFFER_SIZE), 0_usize);
    loop {
        // With too many open files there is no pipe, and the buffer stays in use.
        if total >= SPLICE_THRESHOLD
            && let Ok(pipe) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)
        {
            drop(buffer);
            by_pipe(from.as_ref(), to.as_ref(), pipe, observe).await?;
            break;
        }
        buffer.clear();
        match from.read_buf(&mut buffer).await? {
            0 => break,
            count => total = total.saturating_add(count),
        }
        observe();
        to.write_all(&buffer).await?;
    }
    // If the receiver has closed, its remaining bytes must still be delivered.
    let _ = to.shutdown().await;
    Ok(())
}

async fn by_pipe(
    from: &TcpStream,
    to: &TcpStream,
    (out, into): (impl std::os::fd::AsFd, impl std::os::fd::AsFd),
    observe: impl Fn(),
) -> io::Result<()> {
    // On failure the pipe keeps its smaller default size.
    let _ = fcntl_setpipe_size(&into, PIPE);
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    loop {
        // The pipe is empty, so `WouldBlock` can only mean that the socket has no data.
        let fill = || Ok(splice(from, None, &into, None, PIPE, flags)?);
        let mut left = from.async_io(Interest::READABLE, fill).await?;
        if left == 0 {
            return Ok(());
        }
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

    pub(crate) async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap());
        let (near, far) = tokio::join!(near, listener.accept());
        (near.unwrap(), far.unwrap().0)
    }

    #[tokio::test]
    async fn small_and_large_transfers_arrive_intact() {
        for sizes in [
            (0, 5),
            (SPLICE_THRESHOLD, 0),
            (SPLICE_THRESHOLD + 1, SPLICE_THRESHOLD - 1),
            (7 << 20, 3),
        ] {
            let ((client, mut one), (mut other, server)) = (pair().await, pair().await);
            let passing =
                tokio::spawn(async move { both_ways(&mut one, &mut other, |_| {}).await.unwrap() });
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
