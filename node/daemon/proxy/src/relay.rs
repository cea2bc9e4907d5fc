//! Relays bytes between two streams of any kind.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};

use crate::exchanges::Sender;

/// The first and the largest size of a buffer, in bytes. It grows whenever a read fills it.
const BUFFER_SIZE: (usize, usize) = (4 << 10, 128 << 10);

/// Relays in both directions until both sides have closed or one fails.
pub async fn relay(
    one: impl AsyncRead + AsyncWrite,
    other: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    observed(one, other, |_| {}).await
}

/// Like [`relay`]. `observe` is called before bytes are passed on.
pub(crate) async fn observed(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    observe: impl Fn(Sender),
) -> io::Result<()> {
    let ((from_client, to_client), (from_server, to_server)) = (split(client), split(server));
    let there = one_way(from_client, to_server, || observe(Sender::Client));
    let back = one_way(from_server, to_client, || observe(Sender::Server));
    tokio::try_join!(there, back).map(drop)
}

async fn one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    observe: impl Fn(),
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_SIZE.0);
    while from.read_buf(&mut buffer).await? > 0 {
        observe();
        to.write_all(&buffer).await?;
        to.flush().await?;
        if buffer.len() == buffer.capacity() && buffer.len() < BUFFER_SIZE.1 {
            buffer = Vec::with_capacity(2 * buffer.len());
        }
        buffer.clear();
    }
    // If the receiver has closed, its remaining bytes must still be delivered.
    let _ = to.shutdown().await;
    Ok(())
}
