//! Admission by a policy, with and without the secret.

use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::BoxFuture;
use starling_net::{
    AdmissionPolicy, Channel, ClusterId, ClusterSecret, NetConfig, NetEvent, Rejection, Route,
    Standing, is_relay_addr,
};
use starling_sorted::SortedMap;
use starling_types::NodeId;
use tokio::time::timeout;

use crate::common::{Node, SECRET, TEST_TIMEOUT, config};

/// A policy that admits only the listed peers.
#[derive(Default)]
struct List {
    secret: Mutex<Option<ClusterSecret>>,
    peers: Mutex<SortedMap<NodeId, Standing>>,
}

impl List {
    fn with_secret() -> Arc<Self> {
        Arc::new(Self {
            secret: Mutex::new(Some(ClusterSecret::from_bytes(SECRET))),
            ..Self::default()
        })
    }

    fn set(&self, peer: NodeId, standing: Standing) {
        self.peers.lock().unwrap().insert(peer, standing);
    }
}

impl AdmissionPolicy for List {
    fn cluster(&self) -> ClusterId {
        ClusterSecret::from_bytes(SECRET).cluster_id()
    }

    fn secret(&self) -> Option<ClusterSecret> {
        self.secret.lock().unwrap().clone()
    }

    fn standing(&self, peer: NodeId) -> Standing {
        let peers = self.peers.lock().unwrap();
        peers.get(&peer).copied().unwrap_or(Standing::Unknown)
    }

    fn introduce<'a>(
        &'a self,
        peer: NodeId,
        mut channel: Channel<'a>,
    ) -> BoxFuture<'a, Result<(), Rejection>> {
        let is_listed = self.standing(peer) == Standing::Member;
        // The refusing side returns `Ok`, so these tests rely on the network's own check.
        async move {
            channel.send(&[is_listed.into()]).await?;
            match channel.receive(1).await?[..] {
                [1] => Ok(()),
                _ => Err(Rejection::permanent("not on the list")),
            }
        }
        .boxed()
    }
}

/// Starts a node and adds it to the list.
async fn member(list: &Arc<List>, config: NetConfig) -> Node {
    let node = Node::with_policy(config, list.clone()).await;
    list.set(node.id, Standing::Member);
    node
}

async fn link(a: &mut Node, b: &mut Node) {
    a.dial(b);
    a.up(b.id).await;
    b.up(a.id).await;
}

#[tokio::test]
async fn an_unknown_peer_gets_no_connection() {
    let (ours, theirs) = (Arc::default(), Arc::default());
    let mut a = member(&ours, config()).await;
    let mut b = member(&theirs, config()).await;
    theirs.set(a.id, Standing::Member);
    b.dial(&a);
    assert!(b.dial_failed().await.1.contains("not on the list"));
    assert!(a.refused().await.contains("is not a member"));
    assert_eq!(a.net.peers().await.unwrap(), []);
    ours.set(b.id, Standing::Member);
    link(&mut b, &mut a).await;
}

#[tokio::test]
async fn a_barred_peer_loses_its_link_and_its_calls() {
    for ours in [Arc::default(), List::with_secret()] {
        let mut a = member(&ours, config()).await;
        let mut b = member(&ours, config()).await;
        link(&mut b, &mut a).await;
        let mut response = b.net.call(a.id, b"x".to_vec()).await.unwrap();
        let mut reply = a.calls.recv().await.unwrap().reply;
        ours.set(b.id, Standing::Barred);
        a.net.review_peers().await;
        a.down(b.id).await;
        b.down(a.id).await;
        timeout(TEST_TIMEOUT, reply.caller_gone()).await.unwrap();
        assert!(response.next().await.unwrap().is_err());
        b.dial(&a);
        b.dial_failed().await;
        assert!(a.refused().await.contains("is not a member"));
    }
}

#[tokio::test]
async fn the_end_of_the_secret_closes_only_the_links_of_unlisted_peers() {
    let (locking, late) = (List::with_secret(), List::with_secret());
    let mut a = member(&locking, config()).await;
    let mut b = member(&late, config()).await;
    let mut unlisted = Node::start().await;
    locking.set(b.id, Standing::Member);
    late.set(a.id, Standing::Member);
    link(&mut b, &mut a).await;
    link(&mut unlisted, &mut a).await;
    *locking.secret.lock().unwrap() = None;
    a.net.review_peers().await;
    a.down(unlisted.id).await;
    b.net.send(a.id, true, b"still linked".to_vec());
    a.frame(b.id, b"still linked").await;
    // A member that still has the secret falls back to the policy.
    b.net.hang_up(a.id);
    a.down(b.id).await;
    b.down(a.id).await;
    link(&mut b, &mut a).await;
    unlisted.dial(&a);
    unlisted.dial_failed().await;
}

#[tokio::test]
async fn the_policy_also_decides_on_a_circuit() {
    let (all, own) = (Arc::default(), Arc::default());
    let silent = || NetConfig {
        listen: Vec::new(),
        ..config()
    };
    let mut relay = member(&all, config()).await;
    let mut hidden = member(&own, silent()).await;
    let mut caller = member(&all, silent()).await;
    all.set(hidden.id, Standing::Member);
    own.set(relay.id, Standing::Member);
    link(&mut caller, &mut relay).await;
    hidden.dial(&relay);
    while !matches!(
        timeout(TEST_TIMEOUT, hidden.events.recv()).await.unwrap(),
        Some(NetEvent::Listening { addr }) if is_relay_addr(&addr)
    ) {}
    caller.dial(&hidden);
    assert!(caller.dial_failed().await.1.contains("not on the list"));
    own.set(caller.id, Standing::Member);
    caller.dial(&hidden);
    caller.up(hidden.id).await;
    let mut peers = caller.net.peers().await.unwrap().into_iter();
    assert!(peers.any(|peer| peer.route == Some(Route::Relayed(relay.id))));
}

#[cfg(feature = "quic")]
#[tokio::test]
async fn the_policy_also_decides_on_quic() {
    let quic = || NetConfig {
        listen: vec!["/ip4/127.0.0.1/udp/0/quic-v1".into()],
        ..config()
    };
    let list = Arc::default();
    let (mut a, mut b) = (member(&list, quic()).await, member(&list, quic()).await);
    list.set(b.id, Standing::Unknown);
    b.dial(&a);
    b.dial_failed().await;
    assert!(a.refused().await.contains("is not a member"));
    list.set(b.id, Standing::Member);
    link(&mut b, &mut a).await;
}
