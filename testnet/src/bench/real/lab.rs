//! The cluster and the programs of one run.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use starling_api::{Client, JobCondition, JobDetail, JobState};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::bench::BenchError;
use crate::bench::classes::Cluster;
use crate::bench::sharing::quantile;
use crate::bench::world::{ensure_succeeded, find_program, free_address};

const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// The application of gunicorn, which waits as for a database.
const APP: &str = "import time\ndef app(_, start):\n    time.sleep(0.2)\n    start('200 OK', [])\n    return [b'ok']\n";
pub(super) const GUNICORN: &str = "exec gunicorn -w 2 -b 127.0.0.1:$STARLING_PORT app:app";
pub(in crate::bench) const REDIS: &str =
    "exec redis-server --bind 127.0.0.1 --port $STARLING_PORT --save ''";
/// Encodes a test picture. The seconds of video follow.
pub(super) const FFMPEG: &str =
    "ffmpeg -nostdin -v error -f lavfi -i testsrc=s=1280x720 -c:v mpeg4 -f null -t";
/// The address of the service `$S`, as flags of its client.
const ADDRESS: &str = "-h ${S%:*} -p ${S##*:}";
/// The rows that a query of more than 10 ms counts.
pub(super) const LONG_QUERY: u32 = 100_000;

/// The daemons of a run, and the programs that it needs besides PostgreSQL.
#[derive(Clone, Copy)]
pub(in crate::bench) struct Setup {
    pub(in crate::bench) learns: bool,
    pub(in crate::bench) has_guard: bool,
    pub(in crate::bench) programs: &'static [&'static str],
}

pub(in crate::bench) struct Lab {
    pub(in crate::bench) cluster: Cluster,
    pub(in crate::bench) ingress: SocketAddr,
    pub(super) seed: u64,
    pub(super) learns: bool,
    /// The directory of PostgreSQL's server programs.
    postgres: PathBuf,
    /// The working directory of all tasks. Its file `sample` is data to compress.
    dir: TempDir,
}

pub(in crate::bench) async fn pause(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// The keys of a job on one machine.
pub(in crate::bench) fn on(node: usize) -> Value {
    json!({ "constraints": [format!("name=node-{node}")] })
}

pub(in crate::bench) fn merged(mut keys: Value, more: &Value) -> Value {
    for (key, value) in more.as_object().into_iter().flatten() {
        keys[key] = value.clone();
    }
    keys
}

/// The seconds that each task of a finished job has run.
pub(super) fn durations(job: &JobDetail) -> impl Iterator<Item = f64> {
    job.tasks
        .iter()
        .filter_map(|it| Some(it.ended_at_ms?.saturating_sub(it.started_at_ms?) as f64 / 1e3))
}

fn find_postgres() -> Option<PathBuf> {
    let packaged = || {
        Some(
            fs::read_dir("/usr/lib/postgresql")
                .ok()?
                .flatten()
                .map(|it| it.path())
                .max()?
                .join("bin"),
        )
    };
    find_program("initdb")
        .and_then(|it| Some(it.parent()?.to_owned()))
        .or_else(packaged)
}

impl Lab {
    pub(in crate::bench) async fn start(
        exe: &Path,
        setup: Setup,
        seed: u64,
    ) -> Result<Self, BenchError> {
        let learns = setup.learns;
        let missing = |name: &str| {
            BenchError::Wrong(format!("{name} is required; install it and add it to PATH"))
        };
        for name in setup.programs {
            find_program(name).ok_or_else(|| missing(name))?;
        }
        let postgres = find_postgres().ok_or_else(|| missing("initdb"))?;
        let dir = tempfile::Builder::new()
            .prefix("starling-bench-")
            .permissions(Permissions::from_mode(0o711))
            .tempdir();
        let dir = dir.and_then(|dir| {
            fs::write(dir.path().join("app.py"), APP)?;
            fs::copy(postgres.join("postgres"), dir.path().join("sample")).map(|_| dir)
        });
        let (dir, ingress) = (
            dir.map_err(BenchError::io("cannot create the input files"))?,
            free_address()?,
        );
        let first = [
            "--ingress",
            &format!("--ingress-http={ingress}"),
            "--ingress-https=127.0.0.1:0",
            "--acme=off",
        ];
        let cluster = Cluster::start_with(
            exe,
            if learns {
                &[]
            } else {
                &["--placement", "load"]
            },
            &first,
            if setup.has_guard {
                ""
            } else {
                "export STARLING_TEST_NO_GUARD=1\n"
            },
        )
        .await?;
        if !cluster.has_distinct_platforms().await? {
            return Err(BenchError::Wrong(
                "cannot create control groups; run as root".to_owned(),
            ));
        }
        Ok(Self {
            cluster,
            ingress,
            seed,
            learns,
            postgres,
            dir,
        })
    }

    pub(in crate::bench) async fn stop(self) {
        self.cluster.stop().await;
    }

    pub(in crate::bench) fn client(&self) -> &Client {
        self.cluster.client()
    }

    pub(in crate::bench) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Submits a shell script as a job whose class is its name.
    pub(in crate::bench) async fn submit(
        &self,
        name: &str,
        script: &str,
        keys: &Value,
    ) -> Result<String, BenchError> {
        let job = json!({ "name": name, "class": name, "command": ["sh", "-c", script], "dir": self.dir.path() });
        let job = serde_json::from_value(merged(job, keys))
            .map_err(|error| BenchError::Wrong(format!("invalid job {name}: {error}")))?;
        Ok(self.client().submit(&job).await?.job)
    }

    async fn wait(
        &self,
        job: &str,
        is_done: impl Fn(&JobDetail) -> bool,
    ) -> Result<(), BenchError> {
        let poll = async {
            while !is_done(&self.client().job_without_tasks(job).await?) {
                sleep(Duration::from_millis(250)).await;
            }
            Ok(())
        };
        timeout(JOB_TIMEOUT, poll)
            .await
            .map_err(|_| BenchError::Wrong(format!("timed out waiting for job {job}")))?
    }

    /// Runs a job until it has succeeded.
    pub(in crate::bench) async fn run(
        &self,
        name: &str,
        script: &str,
        keys: &Value,
    ) -> Result<JobDetail, BenchError> {
        let job = self.submit(name, script, keys).await?;
        self.wait(&job, |it| it.summary.state != JobState::Active)
            .await?;
        ensure_succeeded(self.client(), &job).await?;
        Ok(self.client().job(&job).await?)
    }

    /// Starts a service, and waits until it is ready.
    pub(in crate::bench) async fn serve(
        &self,
        name: &str,
        script: &str,
        keys: &Value,
    ) -> Result<String, BenchError> {
        let service = json!({ "restart": "always", "expose": ["auto"], "ready": { "port": 0, "every": "5s" } });
        let job = self.submit(name, script, &merged(service, keys)).await?;
        self.wait(&job, |it| {
            it.summary.health().state == JobCondition::Healthy
        })
        .await
        .map(|()| job)
    }

    /// Starts PostgreSQL with an empty database. It refuses to run as root.
    pub(in crate::bench) async fn postgres(
        &self,
        name: &str,
        keys: &Value,
    ) -> Result<String, BenchError> {
        let run = format!(
            "setpriv --reuid=65534 --regid=65534 --clear-groups '{}'",
            self.postgres.display()
        );
        self.run(
            "initdb",
            &format!("install -d -o 65534 {name} && {run}/initdb -N -A trust -U bench {name}"),
            &json!({}),
        )
        .await?;
        let job = self.serve(name, &format!("exec {run}/postgres -D {name} -h 127.0.0.1 -p $STARLING_PORT -k '' -c work_mem=64MB"), keys).await?;
        // It listens before it accepts queries.
        pause(2).await;
        Ok(job)
    }

    /// Runs a client of a service on a machine. `{}` in the command is the service's address.
    pub(super) async fn call(
        &self,
        service: &str,
        node: usize,
        command: &str,
    ) -> Result<(), BenchError> {
        let script = format!(
            "S=$STARLING_SERVICE_{}; {} >/dev/null",
            service.to_uppercase(),
            command.replace("{}", ADDRESS)
        );
        self.run(
            "client",
            &script,
            &merged(on(node), &json!({ "services": [service] })),
        )
        .await
        .map(drop)
    }

    /// Sends queries that count `rows` at a mean rate for some seconds. Returns their p95 in milliseconds.
    pub(super) async fn pgbench(
        &self,
        (db, node): (&str, usize),
        rows: u32,
        (rate, seconds): (u32, u64),
    ) -> Result<f64, BenchError> {
        let command = format!(
            "echo 'select count(*) from generate_series(1, {rows})' | pgbench {{}} -U bench -n -f - -R {rate} -T {seconds} -l --log-prefix={db}.log postgres && mv {db}.log.* {db}.times"
        );
        self.call(db, node, &command).await?;
        let log = fs::read_to_string(self.file(&format!("{db}.times")))
            .map_err(BenchError::io("cannot read the log of pgbench"))?;
        // The third field includes the last, which is the wait for earlier queries.
        let millis = log.lines().filter_map(|line| {
            let fields: Vec<f64> = line.split(' ').flat_map(str::parse).collect();
            Some((fields.get(2)? - fields.last()?) / 1e3)
        });
        Ok(quantile(millis, 0.95))
    }
}
