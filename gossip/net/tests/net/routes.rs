//! Host names, advertised addresses, slow handshakes and relays, over real sockets on the loopback interface.

use std::time::Duration;

use starling_net::{
    HostPort, MAX_CHUNK, NetConfig, NetEvent, Route, is_observed_addr, is_relay_addr,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::common::{Node, TEST_TIMEOUT, config};

fn host(text: &str) -> HostPort {
    text.parse().unwrap()
}

async fn route(from: &Node, to: &Node) -> Option<Route> {
    let peers = from.net.peers().await.unwrap();
    peers.iter().find(|it| it.peer == to.id)?.route
}

/// Starts a node that accepts no connections.
async fn behind(relay: &Node) -> Node {
    let listen = Vec::new();
    reserved(NetConfig { listen, ..config() }, relay).await
}

/// Starts a node that publishes no address, and waits until it has reserved at `relay`.
async fn reserved(config: NetConfig, relay: &Node) -> Node {
    let mut node = Node::with(config).await;
    node.dial(relay);
    node.up(relay.id).await;
    let event = timeout(TEST_TIMEOUT, node.events.recv()).await.unwrap();
    assert!(
        matches!(&event, Some(NetEvent::Listening { addr }) if is_relay_addr(addr)),
        "{event:?}"
    );
    node
}

#[test]
fn hosts_parse_with_and_without_a_port() {
    for (text, addr) in [
        ("example.org", "/dns/example.org/tcp/1"),
        ("vps:80", "/dns/vps/tcp/80"),
        ("203.0.113.7", "/ip4/203.0.113.7/tcp/1"),
        ("203.0.113.7:80", "/ip4/203.0.113.7/tcp/80"),
        ("2001:db8::7", "/ip6/2001:db8::7/tcp/1"),
        ("[2001:db8::7]", "/ip6/2001:db8::7/tcp/1"),
        ("[2001:db8::7]:80", "/ip6/2001:db8::7/tcp/80"),
    ] {
        assert_eq!(host(text).multiaddr(1), addr);
    }
    for invalid in [
        "",
        ":80",
        "a:0",
        "a:",
        "a:70000",
        "a b",
        "a..b",
        "0.0.0.0",
        "10.0.0.300",
        "[a]",
        "http://a",
        "/ip4/10.0.0.1/tcp/1",
    ] {
        let message = invalid.parse::<HostPort>().unwrap_err().to_string();
        assert!(message.contains("203.0.113.7:4310"), "{invalid}: {message}");
    }
}

#[tokio::test]
async fn a_peer_is_dialed_by_its_advertised_host_name() {
    let (mut a, b) = (Node::start().await, Node::start().await);
    b.net.advertise(&[host("localhost")], b.port());
    let name = format!("/dns/localhost/tcp/{}", b.port());
    assert_eq!(b.addrs()[1..], [name.as_str()]);
    a.net.dial(b.id, vec![name]);
    a.up(b.id).await;
    assert_eq!(route(&a, &b).await, Some(Route::Direct));
}

#[tokio::test]
async fn a_handshake_may_take_longer_than_opening_the_connection() {
    let (mut a, b) = (Node::start().await, Node::start().await);
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = proxy.local_addr().unwrap().port();
    a.net.dial(b.id, vec![format!("/ip4/127.0.0.1/tcp/{port}")]);
    let target = ("127.0.0.1", b.port());
    tokio::spawn(async move {
        let (mut near, _) = proxy.accept().await.unwrap();
        // The delay of a handshake over a link with round trips of 600 ms.
        sleep(Duration::from_millis(2_400)).await;
        let mut far = TcpStream::connect(target).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    });
    a.up(b.id).await;
}

#[tokio::test]
async fn a_silent_address_does_not_block_the_next_one() {
    let (mut a, b) = (Node::start().await, Node::start().await);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = format!("/ip4/127.0.0.1/tcp/{}", silent.local_addr().unwrap().port());
    a.net.dial(b.id, [vec![silent], b.addrs()].concat());
    a.up(b.id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_accept_no_connections_link_through_a_member() {
    let relay = Node::start().await;
    let (mut a, mut b) = (behind(&relay).await, behind(&relay).await);
    a.dial(&b);
    a.up(b.id).await;
    b.up(a.id).await;
    assert_eq!(route(&a, &b).await, Some(Route::Relayed(relay.id)));
    assert_eq!(route(&b, &a).await, Some(Route::Relayed(relay.id)));
    b.net.send(a.id, true, b"hello".to_vec());
    a.frame(b.id, b"hello").await;

    // More than the 128 KiB at which libp2p's relay closes a circuit by default.
    let mut response = a.net.call(b.id, Vec::new()).await.unwrap();
    let mut call = b.calls.recv().await.unwrap();
    let (sent, received) = tokio::join!(call.reply.send(vec![7; MAX_CHUNK]), response.next());
    sent.unwrap();
    assert_eq!(received.unwrap().unwrap().len(), MAX_CHUNK);

    let gone = b.id;
    b.net.shutdown().await;
    a.down(gone).await;
    a.net.dial(gone, Vec::new());
    let (refused, reason) = a.dial_failed().await;
    assert!(!refused && reason.contains("relay"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relayed_link_ends_with_the_link_to_its_relay_and_can_be_made_again() {
    let relay = Node::start().await;
    let (mut a, mut b) = (behind(&relay).await, behind(&relay).await);
    a.dial(&b);
    a.up(b.id).await;
    b.up(a.id).await;
    let addrs = b.addrs();
    b.net.hang_up(relay.id);
    a.down(b.id).await;
    for _ in 0..2 {
        assert!(matches!(b.event().await, NetEvent::Down { .. }));
    }
    assert_eq!(b.addrs(), addrs, "a lost reservation stays published");
    b.dial(&relay);
    b.up(relay.id).await;
    let relinked = async {
        loop {
            a.dial(&b);
            if a.event().await == (NetEvent::Up { peer: b.id }) {
                break;
            }
        }
    };
    timeout(TEST_TIMEOUT, relinked).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_punched_connection_replaces_the_relay_without_losing_a_frame() {
    let relay = Node::start().await;
    // Only the relay's observation reveals their addresses.
    let hidden = || NetConfig {
        advertise_loopback: false,
        ..config()
    };
    let (mut a, mut b) = (
        reserved(hidden(), &relay).await,
        reserved(hidden(), &relay).await,
    );
    a.dial(&b);
    a.up(b.id).await;
    b.up(a.id).await;
    let punched = async {
        while route(&a, &b).await != Some(Route::Punched)
            || route(&b, &a).await == Some(Route::Relayed(relay.id))
        {
            a.net.send(b.id, false, b"during".to_vec());
            b.frame(a.id, b"during").await;
        }
    };
    timeout(TEST_TIMEOUT, punched).await.unwrap();
    relay.net.shutdown().await;
    b.down(relay.id).await;
    a.net.send(b.id, false, b"after".to_vec());
    b.frame(a.id, b"after").await;
}

#[tokio::test]
async fn nodes_in_one_subnet_make_no_reservations() {
    let (mut a, mut b) = crate::common::pair().await;
    tokio::join!(a.quiet(), b.quiet());
    assert!(!a.addrs().iter().any(|addr| is_relay_addr(addr)));
}

/// Starts a node that listens at 127.0.0.2. Peers see its connections come from 127.0.0.1, as if through NAT. Also
/// returns a listener at the same port of that outer address.
async fn mapped() -> (Node, TcpListener) {
    let outer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = outer.local_addr().unwrap().port();
    let listen = vec![format!("/ip4/127.0.0.2/tcp/{port}")];
    (Node::with(NetConfig { listen, ..config() }).await, outer)
}

/// Forwards the next connection. The task ends when that is closed.
async fn forward(outer: &TcpListener, to: (&str, u16)) -> JoinHandle<()> {
    let accepted = timeout(TEST_TIMEOUT, outer.accept()).await.unwrap();
    let (mut near, mut far) = (accepted.unwrap().0, TcpStream::connect(to).await.unwrap());
    tokio::spawn(async move { drop(tokio::io::copy_bidirectional(&mut near, &mut far).await) })
}

#[tokio::test]
async fn a_mapped_address_is_published_last_once_a_peer_has_dialed_it_back() {
    let ((mut node, outer), mut peer) = (mapped().await, Node::start().await);
    let inner = node.addrs();
    node.dial(&peer);
    node.up(peer.id).await;
    peer.up(node.id).await;
    assert_eq!(node.addrs(), inner);

    forward(&outer, ("127.0.0.2", node.port())).await;
    let addr = format!("/dns4/127.0.0.1/tcp/{}", node.port());
    assert!(is_observed_addr(&addr));
    let event = timeout(TEST_TIMEOUT, node.events.recv()).await.unwrap();
    assert_eq!(event, Some(NetEvent::Listening { addr: addr.clone() }));
    assert_eq!(node.addrs(), [inner, vec![addr.clone()]].concat());
    peer.net.send(node.id, false, b"still up".to_vec());
    node.frame(peer.id, b"still up").await;

    let mut third = Node::start().await;
    third.net.dial(node.id, vec![addr]);
    forward(&outer, ("127.0.0.2", node.port())).await;
    third.up(node.id).await;
}

#[tokio::test]
async fn an_observed_address_that_leads_to_another_node_is_not_published() {
    let ((mut node, outer), mut peer) = (mapped().await, Node::start().await);
    let mut neighbour = Node::start().await;
    neighbour.dial(&peer);
    neighbour.up(peer.id).await;
    peer.up(neighbour.id).await;
    let inner = node.addrs();
    node.dial(&peer);
    node.up(peer.id).await;
    peer.up(node.id).await;

    let forwarded = forward(&outer, ("127.0.0.1", neighbour.port())).await;
    timeout(TEST_TIMEOUT, forwarded).await.unwrap().unwrap();
    tokio::join!(node.quiet(), peer.quiet(), neighbour.quiet());
    assert_eq!(node.addrs(), inner);
}
