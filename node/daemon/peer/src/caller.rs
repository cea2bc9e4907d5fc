//! The client of a connection to a task. Tasks that opt in receive its address in a binary (version 2) PROXY protocol
//! header.

use std::net::SocketAddr;

use ppp::v2::{AddressFamily, Builder, Command, Protocol, Version};
use serde::{Deserialize, Serialize};

/// The endpoints of a client's connection to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The client's address.
    pub from: SocketAddr,
    /// The address that the client connected to.
    pub to: SocketAddr,
}

/// The PROXY protocol header. Without a caller, it marks the connection as the daemon's own.
pub fn header(caller: Option<Caller>) -> Vec<u8> {
    let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
    let builder = match caller {
        Some(Caller { from, to }) => Builder::with_addresses(
            Version::Two | Command::Proxy,
            Protocol::Stream,
            (canonical(from), canonical(to)),
        ),
        None => Builder::new(
            Version::Two | Command::Local,
            AddressFamily::Unspecified | Protocol::Unspecified,
        ),
    };
    // Building fails only for oversized extensions, and there are none.
    builder.build().unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ppp::v2::{Addresses, Header, IPv4};

    use super::*;

    #[test]
    fn the_header_carries_the_client_address() {
        let caller = Caller {
            from: "[::ffff:192.0.2.7]:4000".parse().unwrap(),
            to: "198.51.100.1:80".parse().unwrap(),
        };
        let bytes = header(Some(caller));
        let read = Header::try_from(&bytes[..]).unwrap();
        assert_eq!(read.command, Command::Proxy);
        let ends = IPv4::new([192, 0, 2, 7], [198, 51, 100, 1], 4_000, 80);
        assert_eq!(read.addresses, Addresses::IPv4(ends));
        let bytes = header(None);
        let read = Header::try_from(&bytes[..]).unwrap();
        assert_eq!(
            (read.command, read.addresses),
            (Command::Local, Addresses::Unspecified)
        );
    }
}
