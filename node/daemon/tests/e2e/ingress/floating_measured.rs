//! The outage of a floating address after a silent power cut, beside that of keepalived with its defaults.
//!
//! `STARLING_PROGRAM` names another build of the daemon.

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use starling_fleet::network::TestNetwork;
use starling_testing::has_programs;
use tokio::time::sleep;

use super::floating::{CLIENT, V4, get, holder, on};
use super::service;
use crate::partitions::wires;
use crate::world::{EXE, World, temp_dir};

const TRIALS: u32 = 20;
const RIVAL: &str = "192.0.2.60";
const INTERVAL: Duration = Duration::from_millis(100);
/// Time for which the client watches after a change, and for which the cluster then settles.
const WATCH: Duration = Duration::from_secs(5);

struct Keepalived(std::process::Child);

impl Keepalived {
    fn start(world: &World, lan: &TestNetwork, at: usize) -> Self {
        let base = world
            .root()
            .join(format!("keepalived-{at}"))
            .display()
            .to_string();
        let text = format!(
            "vrrp_instance web {{\n interface eth0\n virtual_router_id 1\n virtual_ipaddress {{\n {RIVAL}\n }}\n}}\n"
        );
        std::fs::write(&base, text).unwrap();
        let line = format!(
            "rm -f {base}.*; exec keepalived -n -P -G -f {base} -p {base}.pid -r {base}.vrrp"
        );
        let mut command = std::process::Command::new("nsenter");
        command
            .arg(format!("--net={}", lan.file(at).display()))
            .args(["sh", "-c", &line]);
        Self(
            std::os::unix::process::CommandExt::process_group(&mut command, 0)
                .spawn()
                .unwrap(),
        )
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// Sends ten requests a second during a change. Returns the longest time without a response, and the number of failures.
async fn observe(address: &'static str, change: impl AsyncFnOnce()) -> (Duration, usize) {
    let (running, stopped) = mpsc::channel::<()>();
    let client = thread::spawn(move || {
        let (mut requests, mut times) = (Vec::new(), vec![Instant::now()]);
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            requests.push(thread::spawn(move || {
                get(address, Duration::from_millis(900)).map(|()| Instant::now())
            }));
        }
        times.push(Instant::now());
        let expected = times.len() + requests.len();
        times.extend(requests.into_iter().flat_map(|it| it.join().unwrap()));
        times.sort();
        (
            times.windows(2).map(|it| it[1] - it[0]).max().unwrap(),
            expected - times.len(),
        )
    });
    // A random phase against the probes and advertisements.
    sleep(Duration::from_millis(u64::from(
        300 + std::time::UNIX_EPOCH.elapsed().unwrap().subsec_micros() % 1_000,
    )))
    .await;
    change().await;
    sleep(WATCH).await;
    drop(running);
    client.join().unwrap()
}

#[tokio::test]
#[ignore = "a measurement of about ten minutes"]
async fn outages_beside_keepalived() {
    let Some(lan) = wires(4).filter(|_| has_programs(&["keepalived"])) else {
        return;
    };
    let (root, exe) = (
        temp_dir(),
        std::env::var_os("STARLING_PROGRAM").map_or_else(|| EXE.into(), PathBuf::from),
    );
    let exe = lan.program(root.path(), &exe).unwrap();
    let flags = [
        "--no-containers",
        "--ingress",
        "--acme=off",
        "--ingress-address",
        V4,
    ];
    let mut world = World::start(root, &exe, 3, &flags).await;
    let mut web = service("web", 0, &["app.example.com"]);
    (web.on, web.constraints) = (Some(starling_api::RunsOn::EachNode), Vec::new());
    world.client(0).submit(&web).await.unwrap();
    let mut rivals = [0, 1, 2].map(|at| Some(Keepalived::start(&world, &lan, at)));
    lan.enter(CLIENT).unwrap();
    let mut outages = [
        ("Starling", V4, Vec::new()),
        ("keepalived", RIVAL, Vec::new()),
    ];
    for _ in 0..TRIALS {
        for (_, address, times) in &mut outages {
            sleep(WATCH).await;
            let at = holder(&lan, &[0, 1, 2], address).await;
            let cut = async || {
                lan.disconnect(at).unwrap();
                world.fleet.kill(at, false);
                rivals[at] = None;
            };
            times.push(observe(address, cut).await.0);
            on(&lan, at, &format!("ip addr flush to {RIVAL}"))
                .await
                .ok();
            lan.reconnect(at).unwrap();
            world.boot(at).await;
            rivals[at] = Some(Keepalived::start(&world, &lan, at));
            world.formed(3).await;
        }
    }
    for (name, _, mut times) in outages {
        times.sort();
        println!(
            "{name}: median {:.2?}; all {times:.2?}",
            times[times.len() / 2]
        );
    }
    for _ in 0..TRIALS / 4 {
        sleep(WATCH).await;
        let at = holder(&lan, &[0, 1, 2], V4).await;
        let name = &world.member(at).name;
        let reload = observe(V4, async || world.member(at).signal(Signal::USR2)).await;
        let drain = observe(V4, async || {
            drop(world.cli(at, &["drain", name]).await.ok())
        })
        .await;
        println!("longest gap and failed requests: reload {reload:.2?}, drain {drain:.2?}");
        world.cli(at, &["undrain", name]).await.ok();
    }
    drop(rivals);
    world.end().await;
}
