//! `starling snapshot` and `starling whatif` on real daemons.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use rustix::process::Signal;
use serde_json::{Value, json};
use starling_api::PartitionView;
use starling_api::whatif::{Cause, Prediction, Snapshot};
use starling_fleet::fleet::Fleet;
use starling_fleet::network::TestNetwork;
use tempfile::TempDir;

use crate::scenarios::{testnet, text};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The daemon, which Cargo builds for its own tests in the same workspace.
fn daemon() -> Option<PathBuf> {
    starling_testing::built_beside(env!("CARGO_BIN_EXE_starling-testnet"), "starling")
}

struct Cluster {
    fleet: Fleet,
    daemon: PathBuf,
    dir: TempDir,
}

impl Cluster {
    async fn start(nodes: usize) -> Option<Self> {
        Self::start_on(None, nodes).await
    }

    async fn start_on(network: Option<&TestNetwork>, nodes: usize) -> Option<Self> {
        let (daemon, dir) = (daemon()?, tempfile::tempdir().unwrap());
        let program = network.map(|it| it.program(dir.path(), &daemon).unwrap());
        let flags = ["--no-containers", "--no-vms", "--probe-budget", "0"];
        let fleet = Fleet::start(
            program.as_ref().unwrap_or(&daemon),
            dir.path(),
            nodes,
            &flags,
        )
        .await
        .unwrap();
        std::fs::create_dir(dir.path().join("starts")).unwrap();
        Some(Self { fleet, daemon, dir })
    }

    fn run(&self, node: usize, args: &[&str]) -> Output {
        let mut command = Command::new(&self.daemon);
        command.args(args).current_dir(self.dir.path());
        command.env("STARLING_DATA_DIR", &self.fleet.members[node].dir);
        command.env_remove("STARLING_API").output().unwrap()
    }

    fn predict(&self, node: usize, args: &[&str]) -> Prediction {
        let output = self.run(node, &[&["whatif", "--json"], args].concat());
        let prediction = serde_json::from_slice::<Prediction>(&output.stdout);
        let prediction = prediction.unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(prediction.warnings, [""; 0]);
        prediction
    }

    /// Submits a job whose tasks create a file when they start.
    async fn submit(&self, node: usize, mut job: Value) {
        let script = "mktemp \"$0/XXXXXX\"; exec sleep 1000 # hunter2";
        job["command"] = json!(["sh", "-c", script, self.dir.path().join("starts")]);
        let job = serde_json::from_value(job).unwrap();
        self.fleet.members[node].client.submit(&job).await.unwrap();
    }

    fn last_start(&self) -> SystemTime {
        let files = std::fs::read_dir(self.dir.path().join("starts")).unwrap();
        let times = files.map(|file| file.unwrap().metadata().unwrap().modified().unwrap());
        times.max().unwrap()
    }

    async fn await_snapshot(&self, holds: impl Fn(&Snapshot) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let snapshot = self.fleet.members[0].client.snapshot().await.unwrap();
            if snapshot.silent.is_empty() && holds(&snapshot) {
                return;
            }
            assert!(Instant::now() < deadline, "{snapshot:#?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a node knows of a partition, which has healed or not.
    async fn await_partition(&self, node: usize, is_healed: bool) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.fleet.members[node]
                .client
                .partitions()
                .await
                .unwrap()
                .items;
            let has_healed = |it: &PartitionView| it.ended_at_ms.is_some() && it.silent.is_empty();
            if !found.is_empty() && found.iter().all(|it| has_healed(it) == is_healed) {
                return;
            }
            assert!(Instant::now() < deadline, "{found:#?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The number of each job's tasks on the nodes that respond.
    async fn running(&self, node: usize) -> BTreeMap<String, u32> {
        let residents = self.fleet.members[node].client.residents().await.unwrap();
        let mut counts = BTreeMap::new();
        for task in residents.items.into_iter().flat_map(|node| node.tasks) {
            *counts.entry(task.name).or_default() += 1;
        }
        counts
    }
}

fn is_placed(snapshot: &Snapshot, jobs: usize) -> bool {
    snapshot.jobs.len() == jobs && snapshot.jobs.iter().all(|job| job.pending == 0)
}

#[tokio::test]
async fn a_snapshot_has_no_secrets_and_shows_the_same_weaknesses_as_the_cluster() {
    let Some(cluster) = Cluster::start(2).await else {
        return;
    };
    let db = json!({"name": "db", "restart": "always", "volumes": ["data"], "class": "hunter2", "env": {"KEY": "hunter2"}});
    cluster.submit(1, db).await;
    cluster
        .await_snapshot(|it| is_placed(it, 1) && it.volumes.len() == 1)
        .await;

    let snapshot = String::from_utf8(cluster.run(0, &["snapshot"]).stdout).unwrap();
    assert!(
        snapshot.contains("name = \"db\"") && !snapshot.contains("hunter2"),
        "{snapshot}"
    );
    std::fs::write(cluster.dir.path().join("cluster.toml"), &snapshot).unwrap();
    for args in [&[][..], &["--snapshot", "cluster.toml"]] {
        let weaknesses = cluster.predict(0, args).weaknesses;
        let found = weaknesses.iter().map(|it| (it.cause, &*it.subject));
        assert!(found.eq([(Cause::NoCopy, "db")]), "{weaknesses:?}");
    }

    let fixed = "name = 'db'\ncommand = ['true']\nrestart = 'always'\nvolumes = ['data:copies=1,lost_after=5s']";
    std::fs::write(cluster.dir.path().join("db.toml"), fixed).unwrap();
    let args = ["apply", "-f", "db.toml", "--snapshot", "cluster.toml"];
    assert_eq!(cluster.predict(0, &args).weaknesses, []);

    for (args, code, expected) in [
        ("whatif", 4, "1 single point of failure"),
        ("whatif down node-0 node-1", 0, "no node remains"),
        ("whatif cut nas", 2, "no node, zone or site `nas`"),
        (
            "whatif --snapshot db.toml",
            2,
            "cannot read the snapshot db.toml",
        ),
    ] {
        let output = cluster.run(0, &args.split(' ').collect::<Vec<_>>());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{args}: {text}"
        );
    }
}

#[tokio::test]
async fn a_real_partition_is_replayed_with_the_same_affected_jobs() {
    let network = TestNetwork::create(3);
    let Ok(network) = network.inspect_err(|it| starling_testing::skipped(&it.to_string())) else {
        return;
    };
    let Some(cluster) = Cluster::start_on(Some(&network), 3).await else {
        return;
    };
    // `web` keeps its replacement, so the present placement differs from that before the partition.
    let web = json!({"name": "web", "restart": "always", "reconcile": "replacement", "constraints": ["name!=node-0"]});
    cluster.submit(0, web).await;
    cluster
        .submit(
            0,
            json!({"name": "db", "restart": "always", "constraints": ["name=node-0"]}),
        )
        .await;
    let starts = || {
        std::fs::read_dir(cluster.dir.path().join("starts"))
            .unwrap()
            .count()
    };
    let has_owners = |it: &Snapshot| it.jobs.iter().all(|job| job.owners.len() == 3);
    cluster
        .await_snapshot(|it| is_placed(it, 2) && has_owners(it) && starts() == 2)
        .await;
    let client = &cluster.fleet.members[0].client;
    let host = |it: &Snapshot| it.jobs[0].tasks.first().map(|task| task.node.clone());
    let before = host(&client.snapshot().await.unwrap()).unwrap();
    let isolated = usize::from(before == "node-2") + 1;

    network.disconnect(isolated).unwrap();
    cluster.await_snapshot(|_| starts() == 3).await;
    // The isolated node must notice the partition too.
    cluster.await_partition(isolated, false).await;
    network.reconnect(isolated).unwrap();
    cluster.await_partition(0, true).await;
    cluster
        .await_snapshot(|it| is_placed(it, 2) && host(it).is_some_and(|it| it != before))
        .await;
    assert_eq!(starts(), 3, "only `web` has started again");

    let file = cluster.dir.path().join("incident");
    for format in [&[][..], &["--json"]] {
        let taken = cluster.run(0, &[&["snapshot", "--since", "1h"], format].concat());
        assert!(taken.status.success(), "{taken:?}");
        std::fs::write(&file, &taken.stdout).unwrap();
        let file = file.to_str().unwrap();
        let replayed = testnet(&["sim", file]);
        let shown = text(&replayed.stdout);
        let lists = shown
            .lines()
            .filter(|it| it.starts_with("affected") || it.contains("task starts"));
        let lists = Vec::from_iter(
            lists
                .filter_map(|it| it.split(" in 1 of").next())
                .map(str::trim),
        );
        let expected = ["affected with starling:", "web", "affected in reality: web"];
        assert_eq!(lists, expected, "{}{replayed:?}", text(&taken.stdout));
        // `whatif` reads the file too, and finds `web` where it was.
        let moves = cluster
            .predict(0, &["--snapshot", file, "down", &before])
            .outcome
            .unwrap()
            .moves;
        assert_eq!(moves[0].from.as_ref(), Some(&before));
    }
}

/// Starts five full nodes, predicts the loss of one, and kills it.
async fn predict_and_kill(victim: usize, is_silent: bool) {
    let Some(mut cluster) = Cluster::start(5).await else {
        return;
    };
    let nodes = cluster.fleet.members[0]
        .client
        .snapshot()
        .await
        .unwrap()
        .nodes;
    let quarter = format!("{}m", nodes[0].cpu / 4);
    let services = [
        json!({"name": "web", "count": 5}),
        json!({"name": "zigbee", "constraints": ["name=node-1"]}),
        json!({"name": "db", "volumes": ["db"]}),
        json!({"name": "files", "volumes": ["files:copies=1,every=5s,lost_after=2s"]}),
        json!({"name": "dns", "count": 2, "priority": "system"}),
        json!({"name": "billing", "partition": "stop"}),
    ];
    for (at, mut service) in services.into_iter().enumerate() {
        (service["restart"], service["cpu"]) = ("always".into(), quarter.clone().into());
        cluster.submit(at % 5, service).await;
        cluster.await_snapshot(|it| is_placed(it, at + 1)).await;
    }
    cluster
        .submit(2, json!({"name": "encode", "count": 8, "cpu": quarter}))
        .await;
    let has_copy = |it: &Snapshot| it.volumes.iter().any(|volume| !volume.copies.is_empty());
    cluster
        .await_snapshot(|it| is_placed(it, 7) && has_copy(it))
        .await;
    // The prediction is for a steady state, in which the failure detector's timers no longer run in step.
    tokio::time::sleep(Duration::from_secs(5)).await;

    let (observer, name) = ((victim + 1) % 5, format!("node-{victim}"));
    let args = ["down", &name, "--killed"];
    let predicted = cluster.predict(observer, &args[..if is_silent { 2 } else { 3 }]);
    let predicted = predicted.outcome.unwrap();
    let before = cluster.running(observer).await;
    let killed = SystemTime::now();
    if is_silent {
        // The connections stay open and unanswered, as after a power failure.
        cluster.fleet.members[victim].signal(Signal::STOP);
    } else {
        cluster.fleet.kill(victim, false);
    }
    // Only waiting shows that a job stays down.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let after = cluster.running(observer).await;
    let short = before
        .iter()
        .filter(|(job, count)| after.get(*job) < Some(count));
    let short: BTreeSet<&String> = short.map(|(job, _)| job).collect();
    let named: BTreeSet<&String> = predicted.down.iter().map(|it| &it.job).collect();
    assert_eq!(
        named, short,
        "{name}: {before:?} became {after:?}\n{predicted:#?}"
    );
    let real = cluster
        .last_start()
        .duration_since(killed)
        .unwrap_or_default();
    let expected = Duration::from_millis(predicted.recovery_ms.unwrap_or(0));
    println!(
        "{}: {short:?} stay down; predicted {expected:.2?}, measured {real:.2?}",
        predicted.event
    );
    let tolerance = (real / 3).max(Duration::from_millis(500));
    assert!(expected.abs_diff(real) <= tolerance, "{predicted:#?}");
}

#[tokio::test]
#[ignore = "takes three minutes"]
async fn predictions_match_the_silent_loss_of_each_node() {
    for victim in 0..5 {
        predict_and_kill(victim, true).await;
    }
}

#[tokio::test]
#[ignore = "takes three minutes"]
async fn predictions_match_the_kill_of_each_node() {
    for victim in 0..5 {
        predict_and_kill(victim, false).await;
    }
}
