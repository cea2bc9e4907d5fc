//! A Kubernetes Service completes no handshake while it has no ready pod, because programs wait for a port in that way.
//!
//! A port that has just lost its pods first ignores new connections. Clients then retransmit, and see only a delay if a
//! daemon restarts or a pod is replaced. Later the port is closed.

use std::time::Duration;

use socket2::{SockFilter, SockRef};
use starling_proxy::protocol::REJOIN_TIME;
use tokio::time::Instant;

use crate::descriptors::Registered;

/// How long new connections are ignored.
const HOLD_TIME: Duration = Duration::from_secs(10);
/// The BPF program `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// The state of a TCP listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// As an earlier daemon left it, since this time. The pods are not known yet.
    Inherited(Instant),
    Open,
    Holding(Instant),
}

impl Gate {
    /// The next state. `None` closes the port.
    pub(crate) fn next(self, is_served: bool, now: Instant) -> Option<Self> {
        match self {
            _ if is_served => Some(Self::Open),
            Self::Inherited(since) if now < since + REJOIN_TIME => Some(self),
            Self::Inherited(_) | Self::Open => Some(Self::Holding(now)),
            Self::Holding(since) => (now < since + HOLD_TIME).then_some(self),
        }
    }

    /// Returns false if the listener must be closed instead. Open connections are not affected.
    pub(crate) fn apply(self, listener: &Registered) -> bool {
        let socket = SockRef::from(listener);
        match self {
            Self::Inherited(_) => true,
            // This fails if there is no filter.
            Self::Open => (socket.detach_filter(), true).1,
            Self::Holding(_) => socket.attach_filter(&DROP_ALL).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use starling_proxy::protocol::Label;
    use starling_wire::Transport;
    use tokio::net::TcpStream;

    use super::*;
    use crate::descriptors::{Descriptors, bind};

    #[test]
    fn a_port_holds_clients_for_a_while_and_then_closes() {
        let start = Instant::now();
        let holding = Gate::Open.next(false, start).unwrap();
        assert_eq!(holding.next(false, start + HOLD_TIME / 2), Some(holding));
        assert_eq!(holding.next(true, start + HOLD_TIME), Some(Gate::Open));
        assert_eq!(holding.next(false, start + HOLD_TIME), None);
        assert_eq!(
            Gate::Inherited(start).next(false, start),
            Some(Gate::Inherited(start))
        );
    }

    #[tokio::test]
    async fn a_held_client_connects_only_once_the_port_opens() {
        let socket = bind(Transport::Tcp, SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).unwrap();
        let listener = Descriptors::default().register(Label::Namespace(0), socket);
        let probe = bind(Transport::Tcp, SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).unwrap();
        if let Err(error) = SockRef::from(&probe).attach_filter(&DROP_ALL) {
            assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied);
            assert!(!Gate::Holding(Instant::now()).apply(&listener));
            return starling_testing::skipped("this kernel lets only root filter a TCP socket");
        }
        assert!(Gate::Holding(Instant::now()).apply(&listener));
        let mut client = Box::pin(TcpStream::connect(
            listener.tcp().unwrap().local_addr().unwrap(),
        ));
        assert!(
            tokio::time::timeout(Duration::from_millis(100), &mut client)
                .await
                .is_err()
        );
        assert!(Gate::Open.apply(&listener));
        client.await.unwrap();
    }
}
