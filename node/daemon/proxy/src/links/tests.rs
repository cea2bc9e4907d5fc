//! Two routers on loopback. A relay between them stands for the network.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use starling_wire::Transport;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;
use crate::balance::{Location, Prefer};
use crate::daemon::Daemon;
use crate::endpoint::EndpointSet;
use crate::endpoint::tests::endpoint;
use crate::protocol::{Cluster, Member, Notice, TaskAddress};
use crate::{View, relay};

struct Pair {
    near: Arc<Router>,
    far: Arc<Router>,
    address: SocketAddr,
    /// The number of links that were dialed, and of calls that the near daemon was asked for.
    links: Arc<AtomicUsize>,
    calls: Arc<AtomicUsize>,
    is_partitioned: watch::Sender<bool>,
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A router whose daemon knows one task, and refuses all calls.
fn router(seed: u8, task: SocketAddr, calls: Arc<AtomicUsize>) -> Arc<Router> {
    let daemon = Arc::<Daemon>::default();
    let (router, mut notices) = (
        Router::new(&[seed; 32], Arc::clone(&daemon)),
        daemon.attach(),
    );
    tokio::spawn(async move {
        while let Some(Notice::Ask(number, question)) = notices.recv().await {
            let address = TaskAddress {
                at: task,
                proxy_protocol: false,
                listener: None,
            };
            daemon.answer(
                number,
                match question {
                    Question::Address(_, _, 5432) => Ok((Answer::Address(address), None)),
                    Question::Address(..) => Err("no such port".to_owned()),
                    _ => Err(format!("call {}", calls.fetch_add(1, Ordering::Relaxed))),
                },
            );
        }
    });
    Arc::new(router.unwrap())
}

impl Pair {
    /// The task of the far node returns all bytes.
    async fn new() -> Self {
        let ((echo, task), (port, address)) = (listen().await, listen().await);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = echo.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });
        let calls = Arc::<AtomicUsize>::default();
        let pair = Self {
            near: router(1, task, Arc::clone(&calls)),
            far: router(2, task, Arc::default()),
            address,
            links: Arc::default(),
            calls,
            is_partitioned: watch::Sender::new(false),
        };
        let (far, links, is_partitioned) = (
            Arc::clone(&pair.far),
            Arc::clone(&pair.links),
            pair.is_partitioned.clone(),
        );
        tokio::spawn(async move {
            while let Ok((mut outer, _)) = port.accept().await {
                links.fetch_add(1, Ordering::Relaxed);
                let ((mut one, other), mut is_cut) = (
                    crate::splice::tests::pair().await,
                    is_partitioned.subscribe(),
                );
                far.accept_link(other);
                tokio::spawn(async move {
                    let cut = async { is_cut.wait_for(|it| *it).await.is_ok() };
                    tokio::select! {
                        biased;
                        _ = cut => std::future::pending().await,
                        _ = relay(&mut outer, &mut one) => {}
                    }
                });
            }
        });
        pair.update(&pair.near, Some(pair.member(false)), 1);
        pair.update(&pair.far, Some(Member::default()), 1);
        pair
    }

    fn member(&self, is_lost: bool) -> Member {
        Member {
            addresses: vec![self.address],
            is_lost,
            ..Member::default()
        }
    }

    /// Gives a router the state of the other node, and the epoch of the task.
    fn update(&self, router: &Router, member: Option<Member>, epoch: starling_wire::Epoch) {
        let other = if router.me == self.near.me {
            self.far.me
        } else {
            self.near.me
        };
        let mut report = EndpointSet {
            endpoints: vec![endpoint(0)],
            ..EndpointSet::default()
        };
        report.endpoints[0].epoch = epoch;
        let members = member.map(|it| (other, it)).into_iter().collect();
        router.update(State {
            view: Arc::new(View::new([(self.far.me, Arc::new(report))].into())),
            cluster: Arc::new(Cluster {
                members,
                ..Cluster::default()
            }),
            routes: None,
        });
    }

    async fn open(&self, port: u16) -> Result<Tunnel<Remote>, String> {
        let open = Open {
            key: endpoint(0).key(),
            transport: Transport::Tcp,
            port,
            caller: None,
        };
        self.near.connect_remote(self.far.me, open).await
    }

    async fn session(&self) -> Tunnel<Remote> {
        let mut stream = self.open(5432).await.unwrap();
        assert!(echoes(&mut stream).await);
        stream
    }
}

async fn echoes(stream: &mut Tunnel<Remote>) -> bool {
    stream.write_u8(7).await.is_ok()
        && stream.flush().await.is_ok()
        && stream.read_u8().await.is_ok_and(|it| it == 7)
}

async fn round_trip(stream: Tunnel<Remote>, size: usize) {
    let sent = Vec::from_iter((0..size).map(|at| ((at * at) >> 7) as u8));
    let ((mut from, mut to), mut received) = (tokio::io::split(stream), Vec::new());
    let send = async {
        to.write_all(&sent).await?;
        to.shutdown().await
    };
    tokio::try_join!(send, from.read_to_end(&mut received)).unwrap();
    assert!(sent == received, "{size} bytes");
}

#[tokio::test]
async fn one_link_carries_connections_of_all_sizes_and_refusals_in_turn() {
    let pair = Pair::new().await;
    for size in [0, 1, 4_092, 16_380, 16_381, 128 << 10, 5 << 20, 3] {
        round_trip(pair.open(5432).await.unwrap(), size).await;
        assert_eq!(pair.open(1).await.err().unwrap(), "no such port");
    }
    // The other one is for pings.
    assert_eq!(pair.links.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn the_rest_of_an_aborted_connection_never_reaches_the_next() {
    let pair = Pair::new().await;
    for round in 0..200 {
        let mut aborted = pair.open(5432).await.unwrap();
        aborted.write_all(&vec![1; round * 97]).await.unwrap();
        if round % 2 == 0 {
            aborted.flush().await.unwrap();
        }
        drop(aborted);
        round_trip(pair.open(5432).await.unwrap(), round).await;
    }
    assert!(pair.links.load(Ordering::Relaxed) < 100);
}

#[tokio::test]
async fn a_burst_of_connections_succeeds_without_calls() {
    let pair = Pair::new().await;
    drop(pair.session().await);
    futures::future::join_all((0..150).map(|_| pair.session())).await;
    assert_eq!(pair.calls.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn either_side_closes_the_links_of_an_expelled_node_and_opens_no_more() {
    for is_far in [false, true] {
        let pair = Pair::new().await;
        let (mut open, idle) = (pair.session().await, pair.open(5432).await.unwrap());
        round_trip(idle, 1).await;
        pair.update(if is_far { &pair.far } else { &pair.near }, None, 1);
        assert!(!echoes(&mut open).await);
        assert_eq!(pair.open(5432).await.err().unwrap(), "call 0");
    }
}

#[tokio::test]
async fn another_key_at_the_address_of_a_node_gets_no_connection() {
    let mut pair = Pair::new().await;
    pair.far = router(3, pair.address, Arc::default());
    pair.update(&pair.near, Some(pair.member(false)), 1);
    assert_eq!(pair.open(5432).await.err().unwrap(), "call 0");
    assert!(pair.links.load(Ordering::Relaxed) > 0);
}

#[tokio::test]
async fn a_session_outlives_a_lost_daemon_until_its_task_runs_elsewhere() {
    let pair = Pair::new().await;
    let mut session = pair.session().await;
    pair.update(&pair.near, Some(pair.member(true)), 1);
    let peer = pair.near.links.peer(pair.far.me, &pair.near.state());
    let before = peer.heard.count();
    // Only pings are exchanged, for longer than the node may be silent.
    while peer.heard.count() < before + 2 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(echoes(&mut session).await);
    pair.update(&pair.near, Some(pair.member(true)), 2);
    assert!(!echoes(&mut session).await);
}

#[tokio::test]
async fn a_partition_fails_new_connections_and_then_the_open_ones() {
    let pair = Pair::new().await;
    let mut session = pair.session().await;
    round_trip(pair.open(5432).await.unwrap(), 1).await;
    pair.is_partitioned.send_replace(true);
    assert_eq!(
        pair.open(5432).await.err().unwrap(),
        "the connection timed out"
    );
    pair.update(&pair.near, Some(pair.member(true)), 1);
    assert!(!echoes(&mut session).await);
}

#[tokio::test]
async fn a_node_that_did_not_respond_is_tried_last_until_it_does() {
    let pair = Pair::new().await;
    let rank = || Prefer::Site.rank(pair.near.location(pair.far.me));
    let _session = pair.session().await;
    let usual = rank();
    pair.is_partitioned.send_replace(true);
    assert!(pair.open(5432).await.is_err());
    assert!(rank() > Prefer::Site.rank(Location::OtherSite));
    pair.is_partitioned.send_replace(false);
    pair.session().await;
    assert_eq!(rank(), usual);
}

#[tokio::test]
async fn a_node_behind_a_relay_gets_calls_and_its_broken_links_are_closed() {
    let pair = Pair::new().await;
    let mut session = pair.session().await;
    // A daemon that has just started knows no addresses yet.
    pair.update(&pair.near, Some(Member::default()), 1);
    pair.session().await;
    pair.is_partitioned.send_replace(true);
    pair.update(
        &pair.near,
        Some(Member {
            is_indirect: true,
            ..pair.member(false)
        }),
        1,
    );
    assert_eq!(pair.open(5432).await.err().unwrap(), "call 0");
    assert!(!echoes(&mut session).await);
}

#[tokio::test]
async fn a_client_without_tls_is_disconnected() {
    let mut stream = TcpStream::connect(Pair::new().await.address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(!stream.read(&mut [0]).await.is_ok_and(|count| count > 0));
}
