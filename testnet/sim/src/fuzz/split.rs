//! One partition, with tasks that fail or succeed on only one side. The results are checked against the documented
//! behaviour of `restart` and `reconcile`.

use std::time::Duration;

use rand::RngExt;
use starling_engine::{Command, Job, Target, Task, TaskState};
use starling_placement::Resources;
use starling_sorted::SortedMap;
use starling_wire::job::{Partition, Reconcile};
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, Restart, TaskId, Time};

use super::Seen;
use super::run::{Run, SECOND};
use crate::sim::{End, World};

/// Instances that started within this time of each other count as equally old.
const AGE_TOLERANCE: Duration = Duration::from_secs(1);
/// Maximum time from healing until duplicate instances are reconciled.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(20);

/// A task instance that was running when the partition healed.
#[derive(Clone, Copy, Debug)]
struct Instance {
    node: NodeId,
    epoch: Epoch,
    began: Time,
    /// The time at which the instance would exit by itself.
    ends: Time,
}

/// The instances that were running when the partition healed and were known to their side's acting owner.
type Instances = SortedMap<TaskId, Vec<Instance>>;

impl Run {
    /// A job whose tasks may exit with a different code if they cannot reach a certain machine.
    fn split_spec(&mut self) -> JobSpec {
        let rng = &mut self.rng;
        let code = |fails: bool| u8::from(fails).to_string();
        let mut command = vec![
            "sim".to_owned(),
            rng.random_range(1_000..40_000).to_string(),
            code(rng.random_bool(0.2)),
        ];
        if rng.random_bool(0.8) {
            command.push(rng.random_range(0..self.nodes.len()).to_string());
            command.push(rng.random_range(50..6_000).to_string());
            command.push(code(rng.random_bool(0.7)));
        }
        let restart = [Restart::Never, Restart::OnFailure, Restart::Always];
        let reconcile = [
            Reconcile::LongestRunning,
            Reconcile::Original,
            Reconcile::Replacement,
        ];
        JobSpec {
            count: rng.random_range(1..4),
            command,
            need: Resources {
                cpu: 100,
                ..Resources::default()
            },
            restart: restart[rng.random_range(0..3)],
            attempts: [1, 2, 5, u32::MAX][rng.random_range(0..4)],
            partition: if rng.random_bool(0.15) {
                Partition::Stop
            } else {
                Partition::Keep
            },
            reconcile: reconcile[rng.random_range(0..3)],
            replace_after_ms: [0, 0, 0, 5_000][rng.random_range(0..4)],
            fence: rng.random_bool(0.2),
            ..JobSpec::default()
        }
    }

    pub(super) fn split(mut self) -> Result<Seen, String> {
        for _ in 0..self.rng.random_range(1..5) {
            let (node, spec) = (self.some_admin(), self.split_spec());
            self.submit_to(node, spec);
        }
        let pause = self.rng.random_range(0..5_000);
        self.world.run_for(Duration::from_millis(pause));
        let at = if self.rng.random_bool(0.5) {
            1
        } else {
            self.rng.random_range(1..self.nodes.len())
        };
        self.seen.faults += 1;
        self.world.cut(&self.nodes[..at], &self.nodes[at..]);
        let length = self.rng.random_range(200..30_000);
        self.world.run_for(Duration::from_millis(length));
        let (instances, healed) = (self.instances(), self.world.now());
        self.clear()?;
        self.world.run_for(RECONCILE_TIMEOUT);
        self.stop_endless()?;
        for id in self.jobs() {
            self.check_same_result(id)?;
            self.check_policy(id, &instances, healed)?;
        }
        self.check_no_leaks()?;
        Ok(self.into_stats())
    }

    /// The running instances that are known to an acting owner of their job.
    fn instances(&self) -> Instances {
        let mut instances = Instances::new();
        for machine in &self.world.machines {
            for (id, runs) in &machine.tasks {
                let knows = |owner: &NodeId| {
                    let job = self.world.job(*owner, id.job);
                    let job = job.filter(|job| job.actor == *owner);
                    let task = job.and_then(|job| job.tasks.get(id.index as usize));
                    task.is_some_and(|task| {
                        task.state == TaskState::Running
                            && (task.node, task.epoch) == (Some(machine.node), runs.epoch)
                    })
                };
                if runs.ended.is_none() && self.nodes.iter().any(knows) {
                    instances.entry(*id).or_default().push(Instance {
                        node: machine.node,
                        epoch: runs.epoch,
                        began: runs.since,
                        ends: runs.ends,
                    });
                }
            }
        }
        instances
    }

    /// Checks that jobs which never finish have no duplicate instances left, and stops them.
    fn stop_endless(&mut self) -> Result<(), String> {
        for id in self.jobs() {
            let acting = |w: &World| {
                let mut nodes = w.nodes().into_iter();
                nodes.find(|node| w.job(*node, id).is_some_and(|job| job.actor == *node))
            };
            let endless = |job: &Job| {
                let again = match job.spec.restart {
                    Restart::Never => false,
                    Restart::OnFailure => !works(&job.spec),
                    Restart::Always => true,
                };
                again && job.spec.attempts == u32::MAX
            };
            let Some(owner) = acting(&self.world) else {
                return Err(format!(
                    "{id} has no acting owner:{}",
                    self.describe_job(id)
                ));
            };
            if !self.world.job(owner, id).is_some_and(endless) {
                continue;
            }
            let machines = self.world.machines.iter();
            let running = machines.flat_map(|machine| &machine.tasks);
            let running = running.filter(|(task, runs)| task.job == id && runs.ended.is_none());
            let mut counts: SortedMap<TaskId, u32> = SortedMap::new();
            running.for_each(|(task, _)| *counts.entry(*task).or_default() += 1);
            if let Some((task, _)) = counts.iter().find(|(_, count)| **count > 1) {
                let (seen, history) = (self.describe_job(id), self.history(id, Some(*task)));
                return Err(format!("{task} still runs twice:{seen}{history}"));
            }
            let stop = Command::Stop(Target::Job(id));
            self.world.command(owner, stop);
        }
        Ok(())
    }

    /// Checks that a job finishes and that all its owners record the same result.
    fn check_same_result(&mut self, id: JobId) -> Result<(), String> {
        let held = |w: &World| -> Vec<Job> {
            let nodes = w.nodes().into_iter();
            nodes.filter_map(|node| w.job(node, id).cloned()).collect()
        };
        let finished = |w: &World| {
            let held = held(w);
            !held.is_empty() && held.iter().all(|job| job.state.is_over())
        };
        if !self.world.run_until(300 * SECOND, finished) {
            let history = self.history(id, None);
            return Err(format!(
                "{id} did not finish:{}{history}",
                self.describe_job(id)
            ));
        }
        let same = |w: &World| {
            let held = held(w);
            let records: Vec<_> = held.iter().map(record).collect();
            records.windows(2).all(|pair| pair[0] == pair[1])
        };
        if !self.world.run_until(30 * SECOND, same) {
            let records: Vec<_> = held(&self.world).iter().map(record).collect();
            let history = self.history(id, None);
            return Err(format!("owners of {id} differ: {records:#?}{history}"));
        }
        Ok(())
    }

    /// Checks that each task's result follows the job's `restart` and `reconcile` settings.
    fn check_policy(&self, id: JobId, instances: &Instances, healed: Time) -> Result<(), String> {
        let mut owners = self.nodes.iter();
        let Some(job) = owners.find_map(|node| self.world.job(*node, id)) else {
            return Ok(());
        };
        for (index, task) in (0..).zip(&job.tasks) {
            let task_id = TaskId { job: id, index };
            let none = Vec::new();
            let ran = instances.get(&task_id).unwrap_or(&none);
            let Some(problem) = self.judge(job, task_id, task, ran, healed) else {
                continue;
            };
            let (spec, ends) = (&job.spec, self.world.ends.get(&task_id));
            return Err(format!(
                "{task_id} {problem}: {:?}, restart {:?}, {} attempts, reconcile {:?}, {:?}; state {:?}, epoch {}, node {:?}; \
                 healed at {healed}, with instances {ran:?}; exits {ends:#?}{}{}",
                spec.command,
                spec.restart,
                spec.attempts,
                spec.reconcile,
                spec.partition,
                task.state,
                task.epoch,
                task.node,
                self.describe_job(id),
                self.history(id, Some(task_id)),
            ));
        }
        Ok(())
    }

    /// Describes the problem with a task's result, if there is one.
    fn judge(
        &self,
        job: &Job,
        id: TaskId,
        task: &Task,
        ran: &[Instance],
        healed: Time,
    ) -> Option<&'static str> {
        let spec = &job.spec;
        if spec.restart == Restart::Always {
            return None;
        }
        let ends = self.world.ends.get(&id).map_or(&[][..], Vec::as_slice);
        // An instance survived reconciliation if it exited by itself or was stopped much later.
        let survived = |instance: &Instance| {
            let same = |end: &&End| (end.node, end.epoch) == (instance.node, instance.epoch);
            ends.iter().filter(same).any(|end| {
                matches!(end.outcome, Outcome::Exited(_)) || end.at >= healed + RECONCILE_TIMEOUT
            })
        };
        if task.state == TaskState::Failed && works(spec) && !ran.is_empty() {
            return Some("failed although an instance was healthy");
        }
        // With leases only one instance runs, and any success is acceptable.
        let policy = (spec.partition == Partition::Keep).then_some(spec.reconcile);
        let newest = ran.iter().max_by_key(|instance| instance.epoch);
        let successes = ends
            .iter()
            .filter(|end| end.at <= healed && end.outcome.is_success());
        if let Some(done) = successes.max_by_key(|end| end.epoch) {
            let newer = newest.filter(|instance| instance.epoch > done.epoch);
            return match newer {
                Some(instance) if policy == Some(Reconcile::Replacement) => {
                    // An instance placed just before the sides reconnected is newer still.
                    let outdone =
                        |end: &End| end.epoch > instance.epoch && end.outcome.is_success();
                    let right = survived(instance) || ends.iter().any(outdone);
                    (!right).then_some("was stopped because an older instance succeeded")
                }
                // An instance that started before the owners reconnected also takes precedence.
                None if policy == Some(Reconcile::Replacement)
                    && ends
                        .iter()
                        .any(|end| end.epoch > done.epoch && end.at > healed) =>
                {
                    None
                }
                _ if policy.is_some() && task.state != TaskState::Succeeded => {
                    Some("did not succeed although an instance did")
                }
                _ => None,
            };
        }
        // If several instances would all run for a long time, the policy's choice must survive.
        let long = ran
            .iter()
            .all(|instance| instance.ends > healed + RECONCILE_TIMEOUT);
        if ran.len() < 2 || !long {
            return None;
        }
        let mut by_age: Vec<Time> = ran.iter().map(|instance| instance.began).collect();
        by_age.sort_unstable();
        let kept = match policy? {
            Reconcile::Replacement => newest,
            Reconcile::Original => ran.iter().min_by_key(|instance| instance.epoch),
            Reconcile::LongestRunning if by_age[1].since(by_age[0]) < AGE_TOLERANCE => None,
            Reconcile::LongestRunning => ran.iter().min_by_key(|instance| instance.began),
        };
        let wrong = kept.is_some_and(|instance| !survived(instance));
        wrong.then_some("kept the wrong instance")
    }
}

/// Whether a job's tasks succeed without a partition.
fn works(spec: &JobSpec) -> bool {
    spec.command.get(2).is_some_and(|code| code == "0")
}

/// The part of a job record on which all owners must agree.
fn record(job: &Job) -> impl PartialEq + std::fmt::Debug + use<> {
    let tasks = job.tasks.iter().map(|task| {
        (
            task.state,
            task.outcome.clone(),
            task.ended,
            task.ran,
            task.node,
        )
    });
    (job.state, tasks.collect::<Vec<_>>())
}
