//! Measures file transfer speed, compared with a plain TCP copy. Run it alone, in release mode:
//! `cargo test --release --test e2e transfer_measured -- --ignored --nocapture`.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use starling_fleet::network::TestNetwork;

use crate::partitions;
use crate::world::{World, temp_dir, until};

/// Rounds per method. The methods alternate.
const ROUNDS: usize = 5;

/// Copies a file over TCP, on loopback or between two network namespaces.
fn plain(from: PathBuf, to: PathBuf, wires: Option<&TestNetwork>) -> Duration {
    let host = wires.map_or("127.0.0.1", |wires| wires.host(1));
    let enter = |at: usize| wires.map_or(Ok(()), |wires| wires.enter(at)).unwrap();
    let (tx, rx) = mpsc::channel();
    let begun = std::thread::scope(|scope| {
        scope.spawn(move || {
            enter(1);
            let listener = TcpListener::bind((host, 0)).unwrap();
            tx.send(listener.local_addr().unwrap()).unwrap();
            let (stream, _) = listener.accept().unwrap();
            copy_bytes(stream, File::create(to).unwrap());
        });
        let sender = scope.spawn(move || {
            enter(0);
            let addr = rx.recv().unwrap();
            let start = Instant::now();
            let stream = TcpStream::connect(addr).unwrap();
            copy_bytes(File::open(from).unwrap(), stream);
            start
        });
        sender.join().unwrap()
    });
    begun.elapsed()
}

fn copy_bytes(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; 256 << 10];
    loop {
        match from.read(&mut buffer).unwrap() {
            0 => break,
            count => to.write_all(&buffer[..count]).unwrap(),
        }
    }
}

/// Random bytes, different ones each time.
fn random(path: &Path, mib: u64) {
    let mut from = File::open("/dev/urandom").unwrap().take(mib << 20);
    std::io::copy(&mut from, &mut File::create(path).unwrap()).unwrap();
}

/// Runs a job with an input file on the second node, and returns the download time that the node reports. This excludes
/// the upload to the first node and the copy into the task's directory.
async fn download_time(world: &World, file: &Path, name: &str) -> Duration {
    let file = format!("{}:{name}", file.display());
    let on = ["run", "--wait", "--constraint", "name=node-1", "--file"];
    let run = [&on[..], &[&file, "--", "true"]].concat();
    world.cli(0, &run).await.ok();
    let took = until(
        "the file is downloaded",
        Duration::from_secs(60),
        async || {
            let events = world.cli(1, &["events", "--json"]).await.ok();
            let lines = events.lines().filter(|line| line.contains(name));
            let mut took = lines.filter_map(|line| {
                let (_, after) = line.split_once(" MiB in ")?;
                let (seconds, _) = after.split_once('s')?;
                match seconds.strip_suffix('m') {
                    Some(millis) => millis.parse::<f64>().ok().map(|millis| millis / 1000.0),
                    None => seconds.parse::<f64>().ok(),
                }
            });
            took.next_back().ok_or_else(|| events.clone())
        },
    )
    .await;
    Duration::from_secs_f64(took)
}

/// Prints a row of a table.
async fn measure(what: &str, world: World, wires: Option<&TestNetwork>, mib: u64) {
    let dir = temp_dir();
    let source = dir.path().join("data");
    let (mut plains, mut ours) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        random(&source, mib);
        // Keep the copies until the end, as the content store does. Recently freed pages would be faster to reuse.
        let copy = dir.path().join(format!("copy{round}"));
        plains.push(plain(source.clone(), copy, wires));
        ours.push(download_time(&world, &source, &format!("round{round}")).await);
    }
    let mut rates = [plains, ours].map(|times| {
        let rates = times.iter().map(|took| mib as f64 / took.as_secs_f64());
        let mut rates: Vec<f64> = rates.collect();
        rates.sort_by(f64::total_cmp);
        rates
    });
    let shares = 100.0 * rates[1][ROUNDS / 2] / rates[0][ROUNDS / 2];
    let shown = rates.each_mut().map(|rates| {
        let (least, median, most) = (rates[0], rates[ROUNDS / 2], rates[ROUNDS - 1]);
        format!("{median:.0} MiB/s ({least:.0} to {most:.0})")
    });
    println!(
        "| {mib} MiB {what}, median of {ROUNDS} | {} | {} | {shares:.0}% |",
        shown[0], shown[1]
    );
    world.end().await;
}

#[tokio::test]
#[ignore = "a measurement; needs an idle machine"]
async fn file_transfer_compared_with_a_plain_copy() {
    println!("| | plain TCP copy | content | |\n| --- | --- | --- | --- |");
    let cache = ["--content-cache", "20GiB"];
    measure("over loopback", World::with(2, &cache).await, None, 512).await;
    for (rate, mib) in [("1gbit", 256), ("100mbit", 64)] {
        let Some(wires) = partitions::wires(2) else {
            return;
        };
        wires.limit_rate(rate).unwrap();
        let world = World::on_with(&wires, 2, &cache).await;
        let what = format!("over links of {rate}");
        measure(&what, world, Some(&wires), mib).await;
    }
}
