//! Measures the overhead of reaching a service by name, compared with a direct connection. Run it alone, in release
//! mode:
//! `cargo test --release --test e2e names_measured -- --ignored --nocapture`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use starling_fleet::network::enter;
use tokio::sync::oneshot;

use crate::partitions::wires;
use crate::services::{address, service};
use crate::world::World;

/// Rounds per route. The routes alternate.
const ROUNDS: usize = 5;
/// Requests of each kind per round.
const REQUESTS: usize = 400;
/// Response size in bytes.
const RESPONSE_BYTES: u64 = 100;
/// Response size in bytes for measuring throughput.
const THROUGHPUT_BYTES: u64 = 256 << 20;

/// Reads a number from each request, and responds with that many bytes.
fn serve(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let piece = vec![7; 64 * 1024];
    loop {
        let mut size_bytes = [0; 8];
        stream.read_exact(&mut size_bytes)?;
        let mut left = u64::from_be_bytes(size_bytes);
        while left > 0 {
            let size = usize::try_from(left).unwrap_or(usize::MAX).min(piece.len());
            stream.write_all(&piece[..size])?;
            left -= size as u64;
        }
    }
}

fn connect(at: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(at).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

fn ask(stream: &mut TcpStream, bytes: u64) {
    stream.write_all(&bytes.to_be_bytes()).unwrap();
    let mut piece = vec![0; 64 * 1024];
    let mut left = bytes;
    while left > 0 {
        let read = stream.read(&mut piece).unwrap();
        assert!(read > 0, "the response is {left} bytes short");
        left -= read as u64;
    }
}

/// Request latencies on a reused and on a new connection, and throughput in MiB/s.
#[derive(Default)]
struct Samples {
    open: Vec<Duration>,
    new: Vec<Duration>,
    speed: Vec<f64>,
}

impl Samples {
    fn measure(&mut self, at: SocketAddr) {
        let mut stream = connect(at);
        ask(&mut stream, RESPONSE_BYTES);
        for _ in 0..REQUESTS {
            let start = Instant::now();
            ask(&mut stream, RESPONSE_BYTES);
            self.open.push(start.elapsed());
        }
        for _ in 0..REQUESTS {
            let start = Instant::now();
            ask(&mut connect(at), RESPONSE_BYTES);
            self.new.push(start.elapsed());
        }
        let start = Instant::now();
        ask(&mut stream, THROUGHPUT_BYTES);
        #[allow(clippy::cast_precision_loss)]
        let mib = THROUGHPUT_BYTES as f64 / f64::from(1 << 20);
        self.speed.push(mib / start.elapsed().as_secs_f64());
    }

    fn row(mut self, name: &str) -> String {
        let median = |times: &mut Vec<Duration>| {
            times.sort_unstable();
            times[times.len() / 2].as_secs_f64() * 1e3
        };
        self.speed.sort_by(f64::total_cmp);
        format!(
            "| {name} | {:.3} ms | {:.3} ms | {:.0} MiB/s |",
            median(&mut self.open),
            median(&mut self.new),
            self.speed[self.speed.len() / 2]
        )
    }
}

/// Starts the server on all addresses of a network namespace, and returns its port.
fn served(network: Option<PathBuf>) -> u16 {
    let (tx, rx) = mpsc::channel();
    std::thread::spawn(move || {
        network.map_or(Ok(()), |network| enter(&network)).unwrap();
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        tx.send(listener.local_addr().unwrap().port()).unwrap();
        for stream in listener.incoming().flatten() {
            std::thread::spawn(|| serve(stream));
        }
    });
    rx.recv().unwrap()
}

/// Submits a service for this port on `node`, and returns its address as seen from node 0.
async fn by_name(world: &World, node: usize, port: u16) -> SocketAddr {
    let name = format!("measured-{node}-{}", std::process::id());
    let mut job = service(&name, port);
    job.constraints.push(format!("name=node-{node}"));
    world.client(0).submit(&job).await.unwrap();
    address(world, 0, &name).await
}

/// Measures each route from a network namespace, and prints a table.
async fn compare(network: Option<PathBuf>, routes: Vec<(&'static str, SocketAddr)>) {
    let (tx, rx) = oneshot::channel();
    std::thread::spawn(move || {
        network.map_or(Ok(()), |network| enter(&network)).unwrap();
        let found = |(name, at)| (name, at, Samples::default());
        let mut routes: Vec<_> = routes.into_iter().map(found).collect();
        for _ in 0..ROUNDS {
            routes
                .iter_mut()
                .for_each(|(_, at, found)| found.measure(*at));
        }
        tx.send(routes).ok()
    });
    println!("| route | reused connection | new connection | throughput |");
    for (name, _, found) in rx.await.unwrap() {
        println!("{}", found.row(name));
    }
}

#[tokio::test]
#[ignore = "a measurement; needs an idle machine"]
async fn requests_by_name_compared_with_direct_requests() {
    let world = World::of(2).await;
    let port = served(None);
    let routes = vec![
        ("directly", SocketAddr::from(([127, 0, 0, 1], port))),
        ("a task on the same node", by_name(&world, 0, port).await),
        ("a task on another node", by_name(&world, 1, port).await),
    ];
    compare(None, routes).await;
    world.end().await;
}

#[tokio::test]
#[ignore = "a measurement; needs an idle machine"]
async fn requests_by_name_on_a_gigabit_link() {
    let Some(wires) = wires(2) else { return };
    let world = World::on(&wires, 2).await;
    wires.limit_rate("1gbit").unwrap();
    let port = served(Some(wires.file(1)));
    let direct = format!("{}:{port}", wires.host(1)).parse().unwrap();
    let routes = vec![
        ("directly over 1 Gbit/s", direct),
        ("by name over 1 Gbit/s", by_name(&world, 1, port).await),
    ];
    compare(Some(wires.file(0)), routes).await;
    world.end().await;
}
