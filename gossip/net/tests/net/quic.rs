//! Links and calls over QUIC, where admission depends on the link proof alone.
#![cfg(feature = "quic")]

use starling_net::NetConfig;

use crate::common::{Node, config, secret};

fn quic() -> NetConfig {
    NetConfig {
        listen: vec!["/ip4/127.0.0.1/udp/0/quic-v1".into()],
        ..config()
    }
}

#[tokio::test]
async fn members_link_and_call_over_quic() {
    let (mut a, mut b) = (Node::with(quic()).await, Node::with(quic()).await);
    a.dial(&b);
    a.up(b.id).await;
    b.up(a.id).await;
    a.net.send(b.id, true, b"over udp".to_vec());
    b.frame(a.id, b"over udp").await;
    let mut answer = b.net.call(a.id, b"x".to_vec()).await.unwrap();
    let mut reply = a.calls.recv().await.unwrap().reply;
    reply.send(b"y".to_vec()).await.unwrap();
    reply.finish().await.unwrap();
    assert_eq!(answer.next().await.unwrap().unwrap(), b"y");
    assert!(answer.next().await.is_none());
}

#[tokio::test]
async fn a_wrong_secret_is_refused_on_both_sides_over_quic() {
    let mut a = Node::with(quic()).await;
    let mut b = Node::with_policy(quic(), secret([43; 32])).await;
    a.dial(&b);
    assert!(b.refused().await.contains("refused"));
    let message = a.refused().await;
    assert!(
        message.contains("does not know this cluster's secret"),
        "{message}"
    );
    assert!(a.dial_failed().await.1.contains("secret"));
    assert_eq!((a.net.stats().links_up, b.net.stats().links_up), (0, 0));
    assert!(b.net.call(a.id, Vec::new()).await.is_err());
}
