//! Bulk transfer from a service on another node, compared with a direct TCP connection over the same link.
//!
//! The distant link is a relay that delays and paces a byte stream. It shows the effect of stream windows, and not that
//! of TCP's congestion control.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use starling_wire::token::Token;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::report::{Aim, Measure, Report};
use super::world::{WAIT_TIMEOUT, World, free_address, job, retry};
use super::{BenchError, Scale};

const PART: &str = "bulk transfer by service name";
/// Size of the reads and writes at both ends, in bytes.
const CHUNK: usize = 256 << 10;
/// The distant link's delay in each direction, and its bytes per second.
const DELAY: Duration = Duration::from_millis(20);
const RATE: f64 = 100e6 / 8.0;

pub(crate) async fn run(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    for (name, is_distant, bytes, aim) in [
        ("loopback", false, 512 << 20, None),
        ("40 ms, 100 Mbit/s", true, 32 << 20, Some(0.8)),
    ] {
        let rounds = measure(scale, is_distant, bytes).await?;
        let median = |what, nodes, unit, value: fn(&[f64; 2]) -> f64| {
            let sample = rounds.iter().map(value).collect();
            Measure::median(PART, format!("{name}: {what}"), nodes, unit, &sample)
        };
        report.add(median("direct TCP", 0, "MB/s", |it| it[0]));
        report.add(median("by name", 2, "MB/s", |it| it[1]));
        // On loopback the CPU is the limit, which `costs` measures.
        let relative = median("relative to direct", 2, "x", |it| it[1] / it[0]);
        report.add(
            aim.map(Aim::AtLeast)
                .into_iter()
                .fold(relative, Measure::aim),
        );
    }
    Ok(())
}

/// Returns the MB/s of a direct and of a proxied download in each round.
async fn measure(scale: &Scale, is_distant: bool, bytes: u64) -> Result<Vec<[f64; 2]>, BenchError> {
    let (mut world, mut relays) = (World::start(&scale.exe, 1).await?, Relays::default());
    let failed = || BenchError::io("the transfer failed");
    let source = free_address()?;
    let (mut token, mut direct) = (world.members()[0].token().await?, source);
    if is_distant {
        token = relays.divert(&token).await.map_err(failed())?;
        direct = relays.start(source).await.map_err(failed())?;
    }
    world.fleet.add_with_token(token).await?;
    world.fleet.formed(2).await?;
    let named = name_source(&world, source).await?;
    let listener = Arc::new(std::net::TcpListener::bind(source).map_err(failed())?);
    download(&listener, named, 1).await.map_err(failed())?;
    let mut rounds = Vec::new();
    for _ in 0..scale.rate_rounds {
        let direct = download(&listener, direct, bytes).await.map_err(failed())?;
        let before = relays.bytes.load(Ordering::Relaxed);
        rounds.push([
            direct,
            download(&listener, named, bytes).await.map_err(failed())?,
        ]);
        if is_distant && relays.bytes.load(Ordering::Relaxed) - before < bytes {
            return Err(BenchError::Wrong(
                "the nodes bypassed the distant link".to_owned(),
            ));
        }
    }
    world.stop().await;
    Ok(rounds)
}

/// Returns the address at which the second node reaches a port of the first. The tasks only give the port a name, and
/// reveal the address of that name. This process is at both ends.
pub(super) async fn name_source(
    world: &World,
    source: SocketAddr,
) -> Result<SocketAddr, BenchError> {
    let file = world.dir().join("address").display().to_string();
    // The address depends on the name, and another cluster may run on this machine.
    let name = format!("source{}", source.port());
    let mut server = job(1, ["sleep", "1000"]);
    (server.name, server.expose) = (Some(name.clone()), vec![source.port()]);
    let variable = format!("STARLING_SERVICE_{}", name.to_uppercase());
    let script = format!("echo ${variable} >\"$0\"; exec sleep 1000");
    let mut client = job(1, ["sh", "-c", &script, &file]);
    client.services = vec![name];
    for (mut request, member) in [server, client].into_iter().zip(world.members()) {
        request.constraints = vec![format!("name={}", member.name)];
        member.client.submit(&request).await?;
    }
    let named = retry(async || {
        std::fs::read_to_string(&file)?
            .trim()
            .parse()
            .map_err(io::Error::other)
    });
    named
        .await
        .map_err(BenchError::io("the service has no address"))
}

/// Sends bytes from the listener to a client that connects to `address`. Returns MB/s.
pub(super) async fn download(
    listener: &Arc<std::net::TcpListener>,
    address: SocketAddr,
    bytes: u64,
) -> io::Result<f64> {
    let (listener, began) = (Arc::clone(listener), Instant::now());
    let send = spawn_blocking(move || {
        let ((mut stream, _), chunk) = (listener.accept()?, vec![7; CHUNK]);
        (0..bytes.div_ceil(CHUNK as u64)).try_for_each(|_| stream.write_all(&chunk))
    });
    let receive = spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let (mut chunk, mut received) = (vec![0; CHUNK], 0);
        while let count @ 1.. = stream.read(&mut chunk)? {
            received += count as u64;
        }
        match received >= bytes {
            true => Ok(received as f64 / 1e6 / began.elapsed().as_secs_f64()),
            false => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
        }
    });
    let speed = receive.await??;
    send.await?.map(|()| speed)
}

/// Emulated distant links. They end when this is dropped.
#[derive(Default)]
struct Relays {
    tasks: JoinSet<()>,
    /// The bytes that have entered them.
    bytes: Arc<AtomicU64>,
}

impl Relays {
    /// Returns a token that leads to its issuer over a distant link.
    async fn divert(&mut self, token: &str) -> io::Result<String> {
        let mut token = Token::parse(token).map_err(io::Error::other)?;
        for address in token.seeds.iter_mut().flat_map(|(_, all)| all) {
            let (prefix, port) = address.rsplit_once('/').unwrap_or_default();
            let port: u16 = port.parse().map_err(io::Error::other)?;
            let relay = self.start((Ipv4Addr::LOCALHOST, port).into()).await?;
            *address = format!("{prefix}/{}", relay.port());
        }
        Ok(token.print())
    }

    /// Returns an address that leads to `target` over a distant link.
    async fn start(&mut self, target: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, bytes) = (listener.local_addr()?, Arc::clone(&self.bytes));
        self.tasks.spawn(async move {
            let mut directions = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await
                && let Ok(far) = TcpStream::connect(target).await
                && near.set_nodelay(true).is_ok()
                && far.set_nodelay(true).is_ok()
            {
                let (near, far) = (near.into_split(), far.into_split());
                directions.spawn(delay(near.0, far.1, Arc::clone(&bytes)));
                directions.spawn(delay(far.0, near.1, Arc::clone(&bytes)));
            }
        });
        Ok(address)
    }
}

/// Copies one direction of a connection at [`RATE`], after [`DELAY`].
async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, bytes: Arc<AtomicU64>) {
    let (sender, mut in_flight) = mpsc::channel(1024);
    let enter = async move {
        let (mut chunk, mut free_at) = (vec![0; 16 << 10], Instant::now());
        while let Ok(count @ 1..) = from.read(&mut chunk).await {
            bytes.fetch_add(count as u64, Ordering::Relaxed);
            free_at = free_at.max(Instant::now()) + Duration::from_secs_f64(count as f64 / RATE);
            if sender
                .send((free_at + DELAY, chunk[..count].to_vec()))
                .await
                .is_err()
            {
                return;
            }
            // The link's queue holds data for one more delay.
            if free_at > Instant::now() + DELAY {
                sleep_until(free_at - DELAY).await;
            }
        }
    };
    let leave = async move {
        while let Some((at, chunk)) = in_flight.recv().await {
            sleep_until(at).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(enter, leave);
}
