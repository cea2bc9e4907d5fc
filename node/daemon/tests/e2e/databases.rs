//! Real databases under load, whose volumes are copied. Each test needs root and its database's Debian package.
//!
//! `STARLING_KILLS` sets how often the home node is killed; the default is 20.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use starling_api::JobRequest;
use starling_testing::skipped;

use crate::world::{World, is_root, nothing_runs_in, until};

/// Maximum time to create, copy or check a database.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const POSTGRES: (&str, &str) = ("/usr/lib/postgresql", include_str!("databases/postgres.sh"));
const SQLITE: (&str, &str) = ("/usr/bin/sqlite3", include_str!("databases/sqlite.sh"));

/// A database task. At each start, it checks its data and appends a line to the report.
struct Database {
    world: World,
    report: PathBuf,
}

impl Database {
    async fn start(
        (program, script): (&str, &str),
        nodes: usize,
        volume: &str,
        env: &[(&str, &str)],
    ) -> Option<Self> {
        if !is_root() || !Path::new(program).exists() {
            skipped(&format!("needs root and {program}"));
            return None;
        }
        let world = World::of(nodes).await;
        let report = world.root().join("report");
        fs::write(&report, "").unwrap();
        fs::set_permissions(&report, Permissions::from_mode(0o666)).unwrap();
        fs::set_permissions(world.root(), Permissions::from_mode(0o755)).unwrap();
        let mut job = JobRequest {
            name: Some("db".to_owned()),
            user: Some("nobody".to_owned()),
            restart: Some(starling_api::RestartPolicy::Always),
            volumes: vec![volume.into()],
            ..JobRequest::new(["sh", "-c", script])
        };
        let env = env
            .iter()
            .copied()
            .chain([("REPORT", report.to_str().unwrap())]);
        job.env
            .extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
        world.client(0).submit(&job).await.unwrap();
        Some(Self { world, report })
    }

    /// Waits for the check at the task's start with this number. Returns its node and the number of transactions.
    async fn checked(&self, start: usize, ask: usize) -> (usize, u64) {
        let line = until("the database is checked", STEP_TIMEOUT, async || {
            let report = fs::read_to_string(&self.report).unwrap();
            report.lines().nth(start).map(str::to_owned).ok_or(report)
        })
        .await;
        let Some((node, transactions)) = line.split_once(" ok ") else {
            let logs = self.world.cli(ask, &["logs", "db"]).await;
            panic!("start {start}: {line}\n{}{}", logs.out, logs.err);
        };
        (
            node["node-".len()..].parse().unwrap(),
            transactions.parse().unwrap(),
        )
    }

    /// The duration of each freeze so far, in milliseconds and in ascending order.
    fn freezes(&self) -> Vec<u64> {
        let logs: String = self
            .world
            .fleet
            .members
            .iter()
            .map(|member| member.log())
            .collect();
        let values = logs.split("freeze_ms=").skip(1);
        let mut all: Vec<u64> = values
            .map(|rest| rest.split_whitespace().next().unwrap().parse().unwrap())
            .collect();
        all.sort_unstable();
        all
    }
}

async fn survives_kills(kind: (&str, &str), env: &[(&str, &str)]) {
    let Some(mut db) = Database::start(kind, 3, "db:copies=1,every=3s,lost_after=3s", env).await
    else {
        return;
    };
    let kills: usize = std::env::var("STARLING_KILLS").map_or(20, |text| text.parse().unwrap());
    let (mut home, mut transactions) = db.checked(0, 0).await;
    for kill in 1..=kills {
        let survivor = (home + 1) % 3;
        let busy_from = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(1);
        until("a copy is made under load", STEP_TIMEOUT, async || {
            let volume = db.world.client(survivor).volume("db").await;
            let copies = volume.map_err(|error| error.to_string())?.copies;
            let is_new = copies
                .iter()
                .any(|copy| u128::from(copy.taken_at_ms) > busy_from.as_millis());
            is_new.then_some(()).ok_or_else(|| format!("{copies:?}"))
        })
        .await;
        db.world.fleet.kill(home, false);
        nothing_runs_in(&db.world.member(home).dir).await;
        let (successor, found) = db.checked(kill, survivor).await;
        assert_ne!(successor, home, "the task had restarted on its home");
        eprintln!(
            "kill {kill}: node-{home} to node-{successor}, consistent with {found} transactions"
        );
        assert!(found > transactions);
        db.world.boot(home).await;
        db.world.formed(3).await;
        (home, transactions) = (successor, found);
    }
    eprintln!("freezes in ms: {:?}", db.freezes());
    db.world.cli(0, &["stop", "db"]).await.ok();
    db.world.end().await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn postgres_is_consistent_after_each_failover() {
    // Frequent checkpoints stand in for a large database, whose copy takes longer than their usual interval.
    survives_kills(POSTGRES, &[("SCALE", "3"), ("CHECKPOINT_EVERY", "0.1")]).await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn sqlite_is_consistent_after_each_failover() {
    survives_kills(SQLITE, &[]).await;
}

mod measured {
    use super::*;
    use crate::world::finish_within;

    /// `TMPDIR` chooses the file system.
    #[tokio::test]
    #[ignore = "a measurement"]
    async fn freezes_of_a_busy_volume_of_one_gigabyte() {
        let env = [("SCALE", "58"), ("CHECKPOINT_EVERY", "30")];
        let Some(db) = Database::start(POSTGRES, 1, "db", &env).await else {
            return;
        };
        db.checked(0, 0).await;
        let mut sizes = Vec::new();
        for _ in 0..10 {
            let export = db
                .world
                .spawn(0, &["volume", "export", "db", "/dev/null", "--json"]);
            sizes.push(
                finish_within(export, STEP_TIMEOUT).await.json()["size"]
                    .as_u64()
                    .unwrap()
                    / 1_000_000,
            );
        }
        eprintln!("sizes in MB: {sizes:?}\nfreezes in ms: {:?}", db.freezes());
    }
}
