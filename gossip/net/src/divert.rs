//! Shares the TCP port with the links of the node's proxy. They begin with a TLS record, and libp2p's connections never do.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use libp2p::tcp::tokio::TcpStream;

/// The ALPN protocol of those links.
pub const LINK_PROTOCOL: &[u8] = b"starling-link/1";
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// Number of bytes that contain a link's whole `ClientHello`, which arrives in one segment.
const HELLO_SIZE: usize = 512;
/// Maximum time that a link waits for the application to start.
const START_TIMEOUT: (u32, Duration) = (50, Duration::from_millis(100));

/// The receiver of the links, once the application has set one.
pub(crate) type Diversion = Arc<OnceLock<Box<dyn Fn(std::net::TcpStream) + Send + Sync>>>;

/// Returns an accepted connection, unless it is a link.
pub(crate) async fn sort(socket: TcpStream, diversion: Diversion) -> io::Result<TcpStream> {
    let mut hello = [0; HELLO_SIZE];
    let size = socket.0.peek(&mut hello).await?;
    let has_protocol = || {
        hello[..size]
            .windows(LINK_PROTOCOL.len())
            .any(|it| it == LINK_PROTOCOL)
    };
    if hello[0] != TLS_HANDSHAKE || !has_protocol() {
        return Ok(socket);
    }
    for _ in 0..START_TIMEOUT.0 {
        if let Some(divert) = diversion.get() {
            divert(socket.0.into_std()?);
            break;
        }
        tokio::time::sleep(START_TIMEOUT.1).await;
    }
    Err(io::Error::other("the connection is a link of the proxy"))
}
