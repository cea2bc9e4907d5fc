//! The guard's steps on real processes and containers. The simulator tests its decisions.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use starling_testing::{has_programs, skipped};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::containers::runtime::Runtime;
use crate::ingress::listeners;
use crate::sharing::{prints, words};
use crate::world::{World, is_root, program, until};

/// The guard needs a second round of probes if other tests disturb its first.
const FOUND: Duration = Duration::from_secs(120);
/// Answers slowly while the file in its argument keeps changing, as if it waited for a disk.
const SERVER: &str = "
import http.server, os, sys, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if time.time() - os.stat(sys.argv[1]).st_mtime < 0.4: time.sleep(0.5)
        self.send_response(200); self.send_header('Content-Length', '0'); self.end_headers()
    def log_message(self, *_): pass
class Server(http.server.ThreadingHTTPServer): request_queue_size = 64
Server(('127.0.0.1', int(os.environ['STARLING_PORT'])), Handler).serve_forever()";

/// Sends ten requests a second.
async fn browse(ingress: SocketAddr) {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let mut requests = JoinSet::new();
    loop {
        ticks.tick().await;
        requests.spawn(async move {
            let mut stream = TcpStream::connect(ingress).await?;
            let request = b"GET / HTTP/1.1\r\nhost: web.lan\r\nconnection: close\r\n\r\n";
            stream.write_all(request).await?;
            stream.read_to_end(&mut Vec::new()).await
        });
    }
}

/// The text of a process's control group file, which has a controller and a name in each version.
fn setting(pid: &str, (controller, v1): (&str, &str), v2: &str) -> String {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let path = groups.lines().find_map(|line| {
        let (names, group) = line.split_once(':')?.1.split_once(':')?;
        match names {
            "" => Some(format!("/sys/fs/cgroup{group}/{v2}")),
            _ if names.split(',').any(|name| name == controller) => {
                Some(format!("/sys/fs/cgroup/{names}{group}/{v1}"))
            }
            _ => None,
        }
    });
    fs::read_to_string(path.unwrap()).unwrap_or_default()
}

/// The CPU quota of a process, and whether it has a disk limit.
fn limits(pid: &str) -> (String, bool) {
    let quota = setting(pid, ("cpu", "cpu.cfs_quota_us"), "cpu.max");
    let disk = setting(pid, ("blkio", "blkio.throttle.write_bps_device"), "io.max");
    let quota = quota.split_whitespace().next().unwrap_or_default();
    (quota.replace("-1", "max"), !disk.is_empty())
}

async fn has_limits(pid: &str, quota: impl Fn(&str) -> bool, has_disk_limit: bool) {
    until("the writer has its limits", FOUND, async || {
        let found = limits(pid);
        let is_expected = quota(&found.0) && found.1 == has_disk_limit;
        is_expected
            .then_some(())
            .ok_or_else(|| format!("{found:?}"))
    })
    .await;
}

/// Runs a writer with these keys and the CPU limit `own_quota` beside a service. It finds the file in `dir`.
async fn restrain_a_writer(world: &World, dir: &Path, keys: &str, own_quota: &str) {
    let beat = world.root().join("beat");
    fs::write(&beat, "").unwrap();
    let flags =
        words("--name web --restart always --expose auto --publish web.lan --target p95=400ms --");
    let server = ["python3", "-c", SERVER, beat.to_str().unwrap()];
    world.submit(0, &[&flags[..], &server].concat()).await;
    let mut client = JoinSet::new();
    client.spawn(browse(listeners(world, 0).await.0));

    // The last argument identifies the process.
    let mark = format!("writer-{}", std::process::id());
    let script = format!("while :; do echo >{}/beat; done", dir.display());
    let job = format!(
        "name = 'writer'\nclass = 'writer'\ngrace = '0s'\ncommand = ['sh', '-c', '{script}', '{mark}']\n{keys}"
    );
    let file = world.root().join("writer.toml");
    fs::write(&file, job).unwrap();
    let apply = ["apply", "--detach", "-f", file.to_str().unwrap()];
    world.cli(0, &apply).await.ok();
    let pid = until("the writer runs", FOUND, async || {
        let found = program("pgrep", &["-n", "-f", &format!("^sh -c .* {mark}$")]).await;
        Some(found.out.trim().to_owned())
            .filter(|it| !it.is_empty())
            .ok_or(found.err)
    })
    .await;
    let score = fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
    assert!(score.trim().parse::<i32>().unwrap() >= 600, "{score}");

    has_limits(
        &pid,
        |quota| quota.parse().is_ok_and(|micros: u32| micros < 10_000),
        true,
    )
    .await;
    prints(world, 0, "why web", "slowed by writer (").await;
    prints(world, 0, "why web", "guard on node-0, writer is").await;
    prints(
        world,
        0,
        "status",
        "because web misses its target otherwise",
    )
    .await;
    world.cli(0, &["stop", "web"]).await.ok();
    has_limits(&pid, |quota| quota == own_quota, false).await;
    world.cli(0, &["stop", "writer"]).await.ok();
}

async fn world() -> Option<World> {
    if !is_root() {
        skipped("control groups need root");
        return None;
    }
    let flags =
        words("--ingress --ingress-http=127.0.0.1:0 --ingress-https=127.0.0.1:0 --acme=off");
    if !has_programs(&["python3", "pgrep"]) {
        return None;
    }
    Some(World::with(1, &flags).await)
}

#[tokio::test]
async fn a_process_is_proved_noisy_limited_and_released() {
    let Some(world) = world().await else { return };
    restrain_a_writer(&world, world.root(), "", "max").await;
    world.end().await;
}

#[tokio::test]
async fn a_container_is_proved_noisy_limited_and_released() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let Some(world) = world().await else { return };
    runtime.node(&world, 0).await;
    let keys = format!(
        "image = '{}'\npull = 'never'\ncpu = 0.3\nvolumes = ['{}/beat:/shared/beat']",
        runtime.image,
        world.root().display()
    );
    restrain_a_writer(&world, Path::new("/shared"), &keys, "30000").await;
    runtime.end(world).await;
}

#[tokio::test]
async fn batch_processes_yield_to_a_container_also_beside_an_idle_service() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let Some(world) = world().await else { return };
    runtime.node(&world, 0).await;
    let container = format!("--image {} --pull never --", runtime.image);
    for (name, flags) in [("web", &*container), ("idle", "--")] {
        let line = format!("--name {name} --restart always --grace 0s {flags} sleep 600");
        world.submit(0, &words(&line)).await;
    }
    let file = world.root().join("pid");
    let script = format!("echo $$ >{}; exec sleep 600", file.display());
    let batch = ["--name", "batch", "--", "sh", "-c", &script];
    world.submit(0, &batch).await;
    let has_parent_weight = async |is_lowered: bool| {
        until("the processes have their weight", FOUND, async || {
            let pid = fs::read_to_string(&file).unwrap_or_default();
            let weight = match pid.strip_suffix('\n') {
                Some(pid) => setting(pid, ("cpu", "../cpu.shares"), "../cpu.weight"),
                None => return Err("the task has not started".to_owned()),
            };
            let is_expected = ["51\n", "5\n"].contains(&&*weight) == is_lowered;
            is_expected.then_some(()).ok_or(weight)
        })
        .await;
    };
    has_parent_weight(true).await;
    world.cli(0, &["stop", "web"]).await.ok();
    has_parent_weight(false).await;
    runtime.end(world).await;
}
