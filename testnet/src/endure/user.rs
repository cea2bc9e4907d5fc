//! The user of a history: gives random commands, and predicts their result. An acknowledged command replaces the possible
//! states of its job, and any other adds to them.

use std::cell::RefCell;
use std::fs;
use std::time::Duration;

use rand::RngExt as _;
use rand_chacha::ChaCha12Rng;
use serde_json::json;
use starling_sorted::{SortedMap, SortedSet};
use tokio::process::Command;
use tokio::time::sleep;

use super::app::true_time;
use super::backups::{self, Backup};
use super::lab::{Access, IMAGE, log, run};
use crate::bench::error::BenchError;

/// Interval between the copies of the database's volume, in seconds.
pub(super) const COPY_INTERVAL: u64 = 3;
pub(super) const BATCH_TASKS: usize = 5;
/// A database, replicas, a sleeper, one task per node, an at-most-once service, a schedule and containers.
const JOBS: [&str; 7] = ["db", "web", "nap", "agent", "solo", "tick", "box"];
/// Lets the project `site` follow the repository of that name.
const FOLLOW: &str = "follow git://127.0.0.1/site -p site --every 2s --detach";
const CONTAINER_SCRIPT: &str = "echo $2 >/index.html; /busybox httpd -p 8080 -h /; trap exit TERM; /busybox sleep 1000000 & wait";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    pub(super) runs: bool,
    pub(super) version: u32,
    pub(super) count: usize,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// The number of times that the secret was changed during a fault.
    pub(super) secret_changes: u32,
    pub(super) jobs: SortedMap<&'static str, SortedSet<State>>,
    /// The versions of the acknowledged batch jobs.
    pub(super) batches: Vec<u32>,
    /// The periods in which the schedule was certainly active, in seconds since 1970.
    pub(super) scheduled: Vec<(i64, i64)>,
    /// The backups that were reported as complete.
    pub(super) backups: Vec<Backup>,
    pub(super) commands: u32,
}

impl Model {
    pub(super) fn must_run(&self, job: &str) -> bool {
        self.jobs
            .get(job)
            .is_some_and(|all| all.iter().all(|it| it.runs))
    }

    fn record(&mut self, jobs: &[&'static str], is_certain: bool, change: impl Fn(State) -> State) {
        let was_scheduled = self.must_run("tick");
        for job in jobs {
            let states = self.jobs.entry(job).or_insert_with(|| {
                [State {
                    runs: false,
                    version: 0,
                    count: 0,
                }]
                .into()
            });
            let earlier = states.iter().copied().filter(|_| !is_certain);
            *states = states.iter().copied().map(&change).chain(earlier).collect();
        }
        match (
            was_scheduled,
            self.must_run("tick"),
            self.scheduled.last_mut(),
        ) {
            (true, false, Some(period)) => period.1 = true_time(),
            (false, true, _) => self.scheduled.push((true_time(), i64::MAX)),
            _ => {}
        }
    }
}

pub(super) struct User {
    pub(super) access: Access,
    pub(super) model: RefCell<Model>,
    jobs: &'static [&'static str],
}

fn keys(job: &str, count: usize) -> String {
    let service =
        format!("restart = 'always'\nupdate = {{ watch = '500ms', at_once = {count} }}\n");
    let http = format!(
        "{service}expose = ['auto']\nready = {{ http = '/', timeout = '5s' }}\npublish = '{job}.test'\n"
    );
    match job {
        "db" => format!(
            "{http}secrets = ['pw']\nvolumes = ['data:copies=2,every={COPY_INTERVAL}s,lost_after=8s']"
        ),
        "web" | "site" => format!("{http}count = {count}"),
        "nap" => format!("{http}sleep_after = '10s'"),
        "agent" => format!("{service}on = 'each-node'"),
        "solo" => format!("{service}partition = 'stop'"),
        "box" => format!(
            "{service}image = '{IMAGE}'\npull = 'never'\nready = {{ port = 8080 }}\npublish = 'box.test=8080'"
        ),
        "tick" => "schedule = '* * * * *'".to_owned(),
        _ => format!("count = {count}"),
    }
}

impl User {
    pub(super) fn new(access: Access, has_containers: bool) -> Self {
        Self {
            access,
            model: RefCell::default(),
            jobs: &JOBS[..JOBS.len() - usize::from(!has_containers)],
        }
    }

    pub(super) async fn deploy(&self, rng: &mut ChaCha12Rng) -> Result<(), BenchError> {
        let mut is_complete = self.set_secret(0, 0).await?;
        for job in self.jobs {
            is_complete &= self
                .apply(rng.random_range(0..self.access.admins()), job, 0, 3)
                .await?;
        }
        self.push(0).await?;
        is_complete &= self.follow(0).await && backups::init(&self.access).await;
        is_complete
            .then_some(())
            .ok_or_else(|| BenchError::Wrong("the first deployment failed".into()))
    }

    fn write(&self, name: &str, text: String) -> Result<(), BenchError> {
        fs::write(self.access.root.join(name), text)
            .map_err(BenchError::io("cannot write a job's file"))
    }

    pub(super) async fn set_secret(&self, at: usize, version: u32) -> Result<bool, BenchError> {
        self.write("secret", version.to_string())?;
        Ok(self
            .access
            .order(at, "secret set data/pw --file secret")
            .await)
    }

    /// Writes a job file, and returns its name.
    fn job_file(
        &self,
        name: &str,
        role: &str,
        version: u32,
        count: usize,
    ) -> Result<String, BenchError> {
        let exe = std::env::current_exe().map_err(BenchError::io("cannot find this program"))?;
        let (root, number) = (self.access.root.to_string_lossy(), version.to_string());
        let command = match role {
            "box" => json!(["/busybox", "sh", "-c", CONTAINER_SCRIPT, root, role, number]),
            _ => json!([exe.to_string_lossy(), "endure-app", root, role, number]),
        };
        let file = format!("{role}-{version}x{count}.toml");
        self.write(
            &file,
            format!(
                "[[job]]\nname = '{name}'\ncommand = {command}\nrequest = {{ cpu = 0.02 }}\n{}\n",
                keys(role, count)
            ),
        )?;
        Ok(file)
    }

    async fn change(
        &self,
        at: usize,
        line: &str,
        jobs: &[&'static str],
        change: impl Fn(State) -> State,
    ) -> bool {
        self.model.borrow_mut().record(jobs, false, &change);
        let is_acknowledged = self.access.order(at, line).await;
        self.model
            .borrow_mut()
            .record(jobs, is_acknowledged, &change);
        is_acknowledged
    }

    pub(super) async fn apply(
        &self,
        at: usize,
        job: &'static str,
        version: u32,
        replicas: usize,
    ) -> Result<bool, BenchError> {
        let (project, count) = match job {
            "db" => ("data", 1),
            "web" => ("shop", replicas),
            _ => ("shop", 1),
        };
        let line = format!(
            "apply -p {project} -f {}",
            self.job_file(job, job, version, count)?
        );
        Ok(self
            .change(at, &line, &[job], |_| State {
                runs: true,
                version,
                count,
            })
            .await)
    }

    /// Commits a version of the followed service.
    async fn push(&self, version: u32) -> Result<bool, BenchError> {
        let script = r#"git init -q site && cd site && cp "../$0" starling.toml && git add . &&
git -c user.name=endure -c user.email=endure@localhost commit -qm "$0""#;
        let file = self.job_file("site", "site", version, 2)?;
        run(Command::new("sh")
            .args(["-c", script, &file])
            .current_dir(&self.access.root))
        .await?;
        log(&format!("pushed {file}"));
        let pushed = |state| State {
            version,
            count: 2,
            ..state
        };
        self.model.borrow_mut().record(&["site"], true, pushed);
        Ok(true)
    }

    async fn follow(&self, at: usize) -> bool {
        self.change(at, FOLLOW, &["site"], |state| State {
            runs: true,
            ..state
        })
        .await
    }

    /// Returns whether the backup is complete.
    pub(super) async fn back_up(&self, at: usize) -> bool {
        let backup = backups::make(&self.access, at).await;
        let is_complete = backup.is_some();
        self.model.borrow_mut().backups.extend(backup);
        is_complete
    }

    /// Gives one random command on a node.
    pub(super) async fn operate(&self, at: usize, rng: &mut ChaCha12Rng) -> Result<(), BenchError> {
        self.model.borrow_mut().commands += 1;
        let (access, version, shop) = (&self.access, self.model.borrow().commands, &self.jobs[1..]);
        let (job, count, node) = (
            shop[rng.random_range(0..shop.len())],
            rng.random_range(1..=4),
            rng.random_range(0..access.count()),
        );
        match rng.random_range(0..36) {
            0..7 => self.apply(at, job, version, count).await?,
            7..9 => self.apply(at, "db", version, 1).await?,
            9..12 => {
                self.change(at, &format!("scale shop/web {count}"), &["web"], |it| {
                    State { count, ..it }
                })
                .await
            }
            12..14 => {
                self.change(at, &format!("stop shop/{job}"), &[job], |it| State {
                    runs: false,
                    ..it
                })
                .await
            }
            14..17 => {
                self.change(at, &format!("start shop/{job}"), &[job], |it| State {
                    runs: true,
                    ..it
                })
                .await
            }
            17 => {
                self.change(at, "down shop", shop, |it| State { runs: false, ..it })
                    .await
            }
            18 => {
                self.model.borrow_mut().secret_changes += 1;
                self.set_secret(at, version).await?
            }
            19 => access.get(node, "nap", "/", 5).await.is_some(),
            20..22 => {
                access
                    .order(at, &format!("drain n{node} --deadline 5s"))
                    .await;
                sleep(Duration::from_secs(2 * count as u64)).await;
                access.order(at, &format!("undrain n{node}")).await
            }
            24..27 => self.push(version).await?,
            // The next poll undoes it.
            27 => access.order(at, "scale site/site 3").await,
            28 => {
                self.change(at, "down site", &["site"], |state| State {
                    runs: false,
                    ..state
                })
                .await
            }
            29 | 30 => self.follow(at).await,
            31..35 => self.back_up(at).await,
            35 => backups::restore_aside(access, at, version).await,
            _ => {
                let file = self.job_file(&format!("b{version}"), "batch", version, BATCH_TASKS)?;
                let is_acknowledged = access.order(at, &format!("apply -p lab -f {file}")).await;
                self.model
                    .borrow_mut()
                    .batches
                    .extend(is_acknowledged.then_some(version));
                is_acknowledged
            }
        };
        Ok(())
    }
}
