//! A test node: one network with its events and calls, and helpers that wait with a timeout.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use starling_net::{AdmissionPolicy, ClusterSecret, IncomingCall, Net, NetConfig, NetEvent, Pings};
use starling_types::NodeId;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Timeout of every wait.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The default cluster secret of test nodes.
pub const SECRET: [u8; 32] = [42; 32];

static SEEDS: AtomicU64 = AtomicU64::new(1);

pub struct Node {
    pub net: Net,
    pub id: NodeId,
    pub events: mpsc::Receiver<NetEvent>,
    pub calls: mpsc::Receiver<IncomingCall>,
}

pub fn seed() -> [u8; 32] {
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&SEEDS.fetch_add(1, Ordering::Relaxed).to_be_bytes());
    seed
}

pub fn secret(bytes: [u8; 32]) -> Arc<ClusterSecret> {
    Arc::new(ClusterSecret::from_bytes(bytes))
}

pub fn config() -> NetConfig {
    NetConfig {
        key_seed: seed(),
        listen: vec!["/ip4/127.0.0.1/tcp/0".into()],
        mdns: false,
        advertise_loopback: true,
        agent: "test".into(),
        pings: Pings::Enabled,
    }
}

impl Node {
    pub async fn start() -> Self {
        Self::with(config()).await
    }

    pub async fn with(config: NetConfig) -> Self {
        Self::with_policy(config, secret(SECRET)).await
    }

    pub async fn with_policy(config: NetConfig, policy: Arc<dyn AdmissionPolicy>) -> Self {
        let (net, events, calls) = starling_net::start(config, policy).await.unwrap();
        Self {
            id: net.node(),
            net,
            events,
            calls,
        }
    }

    pub fn addrs(&self) -> Vec<String> {
        self.net.listen_addrs()
    }

    pub fn port(&self) -> u16 {
        self.addrs()[0].rsplit('/').next().unwrap().parse().unwrap()
    }

    pub fn dial(&self, other: &Self) {
        self.net.dial(other.id, other.addrs());
    }

    /// The next event that is not about an address of its own.
    pub async fn event(&mut self) -> NetEvent {
        loop {
            let event = timeout(TEST_TIMEOUT, self.events.recv()).await;
            match event
                .expect("an event within the deadline")
                .expect("the network runs")
            {
                NetEvent::Listening { .. } | NetEvent::NotListening { .. } => {}
                event => return event,
            }
        }
    }

    /// The next event must be this one.
    #[track_caller]
    pub fn expect(&mut self, expected: NetEvent) -> impl Future<Output = ()> {
        let location = std::panic::Location::caller();
        async move {
            let event = self.event().await;
            assert_eq!(event, expected, "expected at {location}");
        }
    }

    pub async fn up(&mut self, peer: NodeId) {
        self.expect(NetEvent::Up { peer }).await;
    }

    pub async fn down(&mut self, peer: NodeId) {
        self.expect(NetEvent::Down { peer }).await;
    }

    pub async fn frame(&mut self, from: NodeId, bytes: &[u8]) {
        self.expect(NetEvent::Frame {
            from,
            bytes: bytes.to_vec(),
        })
        .await;
    }

    /// The reason of the next `Refused`, skipping other events.
    pub async fn refused(&mut self) -> String {
        loop {
            if let NetEvent::Refused { reason, .. } = self.event().await {
                return reason;
            }
        }
    }

    /// The next `DialFailed`, skipping other events.
    pub async fn dial_failed(&mut self) -> (bool, String) {
        loop {
            if let NetEvent::DialFailed {
                refused, reason, ..
            } = self.event().await
            {
                return (refused, reason);
            }
        }
    }

    /// Asserts that nothing happens for a short while.
    pub async fn quiet(&mut self) {
        if let Ok(event) = timeout(Duration::from_millis(30), self.event()).await {
            panic!("unexpected {event:?}");
        }
    }
}

/// Two nodes with a link.
pub async fn pair() -> (Node, Node) {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    a.dial(&b);
    a.up(b.id).await;
    b.up(a.id).await;
    (a, b)
}
