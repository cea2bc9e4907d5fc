//! Time from the loss of a node until a surviving node reports its tasks running elsewhere. The node is either killed
//! (SIGKILL to the daemon, runner and tasks) or partitioned (all its packets are dropped). It may be a host of tasks,
//! the acting owner of their job, or both.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use starling_api::{Client, JobRequest, PartitionView, TaskState, TaskView};
use starling_fleet::network::TestNetwork;

use super::report::{Aim, Measure, Report};
use super::stats::Sample;
use super::world::{WAIT_TIMEOUT, World, job};
use super::{BenchError, Scale};
use crate::endure::outage;

const PARTITION: &str = "a node is partitioned";
/// Cluster size in the partition benchmark.
const NODES: usize = 5;
/// Tasks of the job for each node that may run them.
const TASKS: usize = 5;
/// Time in which the nodes of a new cluster measure their links.
const SETTLE: Duration = Duration::from_secs(1);
/// Interval at which the job is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Role of the lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Runs tasks of a job whose acting owner is another node.
    Host,
    /// Acting owner of a job, running none of its tasks.
    Owner,
    /// Acting owner of a job, running some of its tasks.
    Both,
}

impl Role {
    const fn killed(self) -> &'static str {
        match self {
            Self::Host => "a host is killed",
            Self::Owner => "an acting owner is killed",
            Self::Both => "an acting owner that is a host is killed",
        }
    }
}

/// Recovery times after the loss of one node, in seconds.
struct Loss {
    /// Until a survivor rescheduled the first task of the lost node, or became the acting owner.
    noticed: f64,
    /// Until the last task was running again.
    recovered: f64,
}

/// Measures recovery after a node is killed.
pub(crate) async fn kills(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    for nodes in scale.recovery_clusters {
        for role in [Role::Host, Role::Owner, Role::Both] {
            let mut losses = Vec::new();
            for _ in 0..scale.kills {
                let mut world = fresh_cluster(&scale.exe, *nodes).await?;
                let job = Job::running(&world, role).await?;
                let began = Instant::now();
                world.fleet.kill(job.victim, false);
                losses.push(job.moved(began).await?);
                job.end().await?;
                world.stop().await;
            }
            report_losses(report, role, role.killed(), *nodes, 1.5, &losses);
        }
    }
    Ok(())
}

/// Measures recovery after a node is partitioned.
pub(crate) async fn partitions(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    let network = match TestNetwork::create(NODES) {
        Ok(network) => network,
        Err(reason) => {
            report.skip(format!("network partition: skipped ({reason})"));
            return Ok(());
        }
    };
    let dir = tempfile::tempdir().map_err(BenchError::io("cannot create a temporary directory"))?;
    let exe = network
        .program(dir.path(), &scale.exe)
        .map_err(BenchError::io("cannot write the wrapper script"))?;
    let (mut losses, mut healings) = (Vec::new(), Vec::new());
    for _ in 0..scale.partitions {
        let world = fresh_cluster(&exe, NODES).await?;
        let job = Job::running(&world, Role::Host).await?;
        let victim = job.victim;
        let (began, at) = (Instant::now(), SystemTime::now());
        network
            .disconnect(victim)
            .map_err(|error| BenchError::Wrong(error.to_string()))?;
        losses.push(job.moved(began).await?);
        network
            .reconnect(victim)
            .map_err(|error| BenchError::Wrong(error.to_string()))?;
        healings.push(job.deduplicated(at).await?);
        job.end().await?;
        world.stop().await;
    }
    report_losses(report, Role::Host, PARTITION, NODES, 3.0, &losses);
    report_healings(report, &healings);
    Ok(())
}

/// Measures the outage of a service with one task after a power cut.
pub(crate) async fn outages(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    if let Err(reason) = TestNetwork::create(outage::NODES) {
        report.skip(format!("outage: skipped ({reason})"));
        return Ok(());
    }
    for (part, job, path) in [
        ("a stateless service loses power", "web", "/"),
        ("a volume's home loses power", "db", "/put/1"),
    ] {
        let mut seconds = Vec::new();
        for _ in 0..scale.trials {
            seconds.push(outage::measure(&scale.exe, job, path).await?.as_secs_f64());
        }
        let sample: Sample = seconds.into_iter().collect();
        report.add(Measure::median(
            part,
            "until a request succeeds",
            outage::NODES,
            "s",
            &sample,
        ));
        report.add(
            Measure::one(
                part,
                "worst case",
                outage::NODES,
                "s",
                sample.percentile(100),
            )
            .of(sample.len()),
        );
    }
    Ok(())
}

/// Cost of a healed partition.
struct Healing {
    /// Seconds from healing until only one instance of each task remained.
    took: f64,
    /// Number of tasks that ran twice.
    tasks: f64,
    /// Total time that those tasks ran twice, in seconds.
    both: f64,
}

fn report_healings(report: &mut Report, healings: &[Healing]) {
    let sample = |value: fn(&Healing) -> f64| healings.iter().map(value).collect::<Sample>();
    let mut add = |what, unit, value| {
        report.add(Measure::median(
            PARTITION,
            what,
            NODES,
            unit,
            &sample(value),
        ));
    };
    add("from healing until no duplicates remain", "s", |h| h.took);
    add("tasks that ran twice", "", |h| h.tasks);
    add("total duplicate time", "s", |h| h.both);
}

/// Each loss gets its own cluster, because owners wait longer for a node that they lose repeatedly.
async fn fresh_cluster(exe: &Path, nodes: usize) -> Result<World, BenchError> {
    let world = World::start(exe, nodes).await?;
    tokio::time::sleep(SETTLE).await;
    Ok(world)
}

fn report_losses(
    report: &mut Report,
    role: Role,
    part: &'static str,
    nodes: usize,
    aim: f64,
    losses: &[Loss],
) {
    let sample = |value: fn(&Loss) -> f64| losses.iter().map(value).collect::<Sample>();
    let noticed = sample(|loss| loss.noticed);
    let (what, end) = match role {
        Role::Owner => (
            "until another owner takes over",
            "until all tasks are reported running",
        ),
        Role::Host | Role::Both => (
            "until its first task is rescheduled",
            "until all its tasks run elsewhere",
        ),
    };
    report.add(Measure::median(part, what, nodes, "s", &noticed));
    let recovered = sample(|loss| loss.recovered);
    report.add(Measure::median(part, end, nodes, "s", &recovered).aim(Aim::Below(aim)));
    let worst = recovered.percentile(100);
    let worst = Measure::one(part, "worst case", nodes, "s", worst);
    report.add(worst.of(recovered.len()).aim(Aim::Below(5.0)));
}

/// A job that is about to lose a node.
struct Job {
    role: Role,
    /// Client of a surviving node.
    survivor: Client,
    id: String,
    victim: usize,
    /// Name of the victim.
    lost: String,
    /// Indices of the victim's tasks.
    displaced: Vec<u32>,
}

impl Job {
    /// Submits the job and waits until all its tasks are running.
    async fn running(world: &World, role: Role) -> Result<Self, BenchError> {
        let nodes = world.members().len();
        let acceptor = &world.members()[0].name;
        // The accepting node runs no tasks unless it plays both roles.
        let constraints = if role == Role::Both {
            Vec::new()
        } else {
            vec![format!("name!={acceptor}")]
        };
        let hosts = if role == Role::Both { nodes } else { nodes - 1 };
        let count = u32::try_from(TASKS * hosts).unwrap_or(u32::MAX);
        let request = JobRequest {
            constraints,
            ..job(count, ["/bin/sleep", "600"])
        };
        let id = world.client(0).submit(&request).await?.job;
        let began = Instant::now();
        while began.elapsed() < WAIT_TIMEOUT {
            let detail = world.client(0).job(&id).await?;
            let copied = detail.copies as usize == detail.owners.len();
            let run = |task: &TaskView| task.state == TaskState::Running;
            if copied && detail.tasks.iter().all(run) {
                let of = |at: usize| -> Vec<u32> {
                    let name = &world.members()[at].name;
                    let tasks = detail.tasks.iter();
                    let there = tasks.filter(|task| is_on(task, name));
                    there.map(|task| task.index).collect()
                };
                let (victim, displaced) = if role == Role::Host {
                    let all = (1..nodes).map(|at| (at, of(at)));
                    all.max_by_key(|(_, tasks)| tasks.len()).unwrap_or_default()
                } else {
                    (0, of(0))
                };
                let survivor = if victim == 0 { 1 } else { 0 };
                return Ok(Self {
                    role,
                    survivor: world.client(survivor).clone(),
                    id,
                    victim,
                    lost: world.members()[victim].name.clone(),
                    displaced,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(BenchError::Wrong(
            "timed out waiting for all tasks to start".to_owned(),
        ))
    }

    /// Waits until all displaced tasks run elsewhere.
    async fn moved(&self, began: Instant) -> Result<Loss, BenchError> {
        let mut noticed = None;
        while began.elapsed() < WAIT_TIMEOUT {
            let detail = self.survivor.job(&self.id).await?;
            let at = began.elapsed().as_secs_f64();
            let moved = |task: &TaskView| task.node.is_some() && !is_on(task, &self.lost);
            let mut theirs = self
                .displaced
                .iter()
                .filter_map(|index| detail.tasks.get(*index as usize));
            let acts = detail.summary.owner.name != self.lost;
            let begun = match self.role {
                Role::Host | Role::Both => theirs.clone().any(moved),
                Role::Owner => acts,
            };
            if noticed.is_none() && acts && begun {
                noticed = Some(at);
            }
            let run = |task: &TaskView| moved(task) && task.state == TaskState::Running;
            let all = match self.role {
                Role::Host | Role::Both => theirs.all(run),
                Role::Owner => detail.tasks.iter().all(run),
            };
            if acts && all {
                return Ok(Loss {
                    noticed: noticed.unwrap_or(at),
                    recovered: at,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let problem = format!(
            "timed out waiting for the lost node's tasks to restart: job {}",
            self.id
        );
        Err(BenchError::Wrong(problem))
    }

    /// Waits until only one instance of each displaced task remains after the partition that began at `cut`.
    async fn deduplicated(&self, cut: SystemTime) -> Result<Healing, BenchError> {
        let began = Instant::now();
        let cut = cut.duration_since(UNIX_EPOCH).unwrap_or_default();
        while began.elapsed() < WAIT_TIMEOUT {
            let partition = self.survivor.partitions().await?.items;
            let of_it =
                |partition: &&PartitionView| u128::from(partition.began_at_ms) >= cut.as_millis();
            if let Some(last) = partition.first().filter(of_it) {
                let tasks: u32 = last.sides.iter().map(|side| side.duplicated).sum();
                let both: u64 = last.sides.iter().map(|side| side.duplicate_ms).sum();
                if tasks as usize >= self.displaced.len() {
                    return Ok(Healing {
                        took: began.elapsed().as_secs_f64(),
                        tasks: f64::from(tasks),
                        both: Duration::from_millis(both).as_secs_f64(),
                    });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(BenchError::Wrong(format!(
            "job {} still has duplicate tasks after the partition healed",
            self.id
        )))
    }

    /// Stops the job.
    async fn end(self) -> Result<(), BenchError> {
        self.survivor.stop_job(&self.id).await?;
        Ok(())
    }
}

fn is_on(task: &TaskView, name: &str) -> bool {
    task.node.as_ref().is_some_and(|node| node.name == name)
}
