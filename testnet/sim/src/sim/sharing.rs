//! The invariants of sharing, checked against the processes that really run:
//!
//! 1. The requests of a machine's tasks above `best-effort` fit its capacity, and no item is assigned beyond its whole.
//!    Where the CPU use of tasks is measured, batch tasks may also borrow the CPU of services.
//! 2. Preemption never fails a task. (The engine asserts that freed capacity goes to the claimant.)
//! 3. A preemption for fairness leaves the victim's project at or above the claimant's share.
//! 4. No task starts or grows beyond its project's quota, unless the cluster has recently had a fault.
//! 5. No member of a gang starts before the hosts of all members were locked.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_engine::{Command, Event, EventKind, Input, TaskState};
use starling_placement::items::{self, WHOLE};
use starling_placement::{Amounts, Priority, Resources, Share};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{JobId, JobSpec, Message, Outcome, Restart, TaskId, Time, decode_frame};

use super::execute::Runs;
use super::machine::Machine;
use super::world::World;
use crate::truth::Contention;

/// Time after a fault in which a quota may be exceeded.
const FAULT_EFFECT: Duration = Duration::from_secs(60);
/// Time in which all owners adapt to a new quota.
const QUOTA_DELAY: Duration = Duration::from_secs(10);

/// The history that the checks need.
#[derive(Default)]
pub(super) struct Audit {
    /// The tasks that were preempted, and the tasks of which an instance has failed or is restarted whenever it exits.
    preempted: SortedSet<TaskId>,
    exited: SortedSet<TaskId>,
    /// The claimant's share in each request to yield, by host, owner and request.
    claimants: SortedMap<(u32, u32, u64), Share>,
    /// Each project's quota, and when it was set.
    quotas: SortedMap<String, (Amounts, Time)>,
    /// The projects whose quota was set while they had tasks.
    lowered: BTreeSet<String>,
    last_fault: Option<Time>,
    /// The most members of a gang that a machine has locked.
    locked: SortedMap<(JobId, String), u32>,
}

/// The tasks that a machine's daemon accounts for.
fn accounted(machine: &Machine) -> impl Iterator<Item = (&TaskId, &Runs)> {
    let tasks = machine.tasks.iter();
    tasks.filter(|(_, runs)| {
        runs.ended.is_none() && !runs.is_orphan && runs.outcome != Outcome::Lost
    })
}

fn is_guaranteed(spec: &JobSpec) -> bool {
    spec.priority() > Priority::BestEffort
}

impl World {
    /// Checks invariants 1, 4 and 5 for a task that has just started.
    pub(super) fn audit_start(&mut self, at: u32, task: TaskId, spec: &JobSpec) {
        // A replica keeps its allowance when the quota is lowered, and an update may take that of one that is moved.
        let is_other_version =
            |(other, runs): (&TaskId, &Runs)| other.job != task.job && runs.spec.name == spec.name;
        // Until the first fault, every replica of a fixed count has got its allowance within the quota.
        let is_growth = (spec.sizing.count.is_some() || self.audit.last_fault.is_none())
            && !self.audit.lowered.contains(&spec.project)
            && !self
                .machines
                .iter()
                .flat_map(accounted)
                .any(is_other_version);
        let needs_quota = spec.restart != Restart::Always || is_growth;
        self.verdicts.count("capacity", None);
        if spec.sharing.gang {
            self.verdicts.count("gang", None);
        }
        if let Some((_, since)) = self
            .audit
            .quotas
            .get(&spec.project)
            .filter(|(quota, _)| !quota.is_empty())
        {
            let excuse = (!needs_quota).then_some("a replica keeps its allowance");
            self.verdicts
                .count("quota", excuse.or_else(|| self.quota_excuse(spec, *since)));
        }
        let problems = [
            self.overcommitment(at),
            needs_quota
                .then(|| self.quota_excess(spec, &spec.need))
                .flatten(),
            self.missing_lock(at, task, spec),
        ];
        for problem in problems.into_iter().flatten() {
            self.violated(at, format!("started {task}, although {problem}"));
        }
    }

    /// Checks invariants 1 and 4 for a task that has just been resized.
    pub(super) fn audit_growth(&mut self, at: u32, task: TaskId, before: Resources) {
        let Runs { spec, size, .. } = &self.machines.at(at).tasks[&task];
        let growth = size.minus(&before);
        let problem = self
            .overcommitment(at)
            .or_else(|| self.quota_excess(spec, &growth));
        if let Some(problem) = problem {
            self.violated(at, format!("resized {task}, although {problem}"));
        }
    }

    /// Whether there has been no recent fault.
    pub(super) fn is_calm(&self) -> bool {
        self.audit
            .last_fault
            .is_none_or(|at| self.now.since(at) > FAULT_EFFECT)
    }

    pub(super) fn was_preempted(&self, task: TaskId) -> bool {
        self.audit.preempted.contains(&task)
    }

    fn measures_cpu(&self) -> bool {
        !self.loads.list.is_empty() || matches!(self.truth.contention, Contention::Shared { .. })
    }

    fn overcommitment(&self, at: u32) -> Option<String> {
        let machine = self.machines.at(at);
        let (mut requests, mut assigned) = (Resources::default(), SortedMap::new());
        for (task, Runs { spec, size, .. }) in accounted(machine) {
            if is_guaranteed(spec) {
                requests = requests.plus(size);
            }
            if spec.priority() == Priority::Batch && self.measures_cpu() {
                requests.cpu -= size.cpu;
            }
            for (resource, amount) in &spec.sharing.resources {
                let ids = spec
                    .env
                    .get(&items::variable(resource))
                    .into_iter()
                    .flat_map(|ids| ids.split(','));
                if ids.clone().count() != amount.div_ceil(WHOLE) as usize {
                    return Some(format!("{task} lacks items of {resource}"));
                }
                for id in ids {
                    *assigned.entry((resource, id)).or_insert(0) += WHOLE.min(*amount);
                }
            }
        }
        if !requests.fits(&machine.fixed.capacity) {
            return Some(format!("the requests {requests:?} exceed the capacity"));
        }
        let ((resource, id), sum) = assigned.into_iter().find(|(_, sum)| *sum > WHOLE)?;
        Some(format!("{sum} thousandths of {resource} {id} are assigned"))
    }

    /// The reason why a quota that was set at `since` does not bind a task.
    fn quota_excuse(&self, spec: &JobSpec, since: Time) -> Option<&'static str> {
        if !self.is_calm() {
            Some("there was a recent fault")
        } else if self.now.since(since) < QUOTA_DELAY {
            Some("the quota is new")
        } else {
            (!is_guaranteed(spec)).then_some("the task is best-effort")
        }
    }

    /// Describes the excess over a quota in a resource of which a task has just been given `added`.
    fn quota_excess(&self, spec: &JobSpec, added: &Resources) -> Option<String> {
        let (quota, since) = self.audit.quotas.get(&spec.project)?;
        if self.quota_excuse(spec, *since).is_some() {
            return None;
        }
        // A replica that is being moved counts once. No node knows whether a task has outlived its daemon.
        let tasks = self.live().flat_map(accounted);
        let tasks: SortedMap<_, _> = tasks
            .filter(|(_, runs)| runs.spec.project == spec.project && is_guaranteed(&runs.spec))
            .collect();
        let amounts = |spec: &JobSpec, size| Amounts::of_tasks(size, &spec.sharing.resources, 1);
        let (mut usage, own) = (Amounts::default(), amounts(spec, added));
        tasks
            .values()
            .for_each(|runs| usage.add(&amounts(&runs.spec, &runs.size), 1));
        let exceeds = quota
            .iter()
            .any(|(name, limit)| own.get(name) > 0 && usage.get(name) > limit);
        (exceeds && self.has_converged()).then(|| format!("{usage:?} exceeds the quota {quota:?}"))
    }

    fn missing_lock(&self, at: u32, task: TaskId, spec: &JobSpec) -> Option<String> {
        if !spec.sharing.gang {
            return None;
        }
        // Simulated machines have no IP addresses, so the variable lists their names.
        let hosts: Vec<&str> = spec
            .env
            .get("STARLING_GANG")
            .into_iter()
            .flat_map(|it| it.split(','))
            .collect();
        let own = self.machines.at(at).fixed.name.as_str();
        if hosts.len() != spec.count as usize || hosts.get(task.index as usize) != Some(&own) {
            return Some(format!("the hosts of its gang are {hosts:?}"));
        }
        // A lock on this machine may have lasted for less than one event. Lookahead hides the locks of all machines.
        let others = hosts
            .chunk_by(|a, b| a == b)
            .filter(|same| same[0] != own && self.ahead.is_none());
        let locked = |name: &str| {
            self.audit
                .locked
                .get(&(task.job, name.to_owned()))
                .map_or(0, |it| *it as usize)
        };
        let mut unlocked = others.filter(|same| locked(same[0]) < same.len());
        unlocked
            .next()
            .map(|same| format!("{} has not locked {} members", same[0], same.len()))
    }

    /// Records a machine's locks, and whether the network loses frames.
    pub(super) fn audit_machine(&mut self, at: u32) {
        if self.network.loss > 0.0 || self.loses.is_some() {
            self.audit.last_fault = Some(self.now);
        }
        let machine = self.machines.at(at);
        for hold in machine
            .engine
            .iter()
            .flat_map(|engine| engine.holds())
            .filter(|hold| hold.is_locked)
        {
            let most = self
                .audit
                .locked
                .entry((hold.job, machine.fixed.name.clone()))
                .or_default();
            *most = hold.tasks.max(*most);
        }
    }

    pub(crate) const fn audit_fault(&mut self) {
        self.audit.last_fault = Some(self.now);
    }

    pub(super) fn audit_input(&mut self, input: &Input) {
        if let Input::Command {
            command: Command::SetProject { name, quota, .. },
            ..
        } = input
        {
            // Of two changes that cross, the one with the later clock wins, so either may be in force.
            let is_ambiguous =
                self.audit.quotas.contains_key(name) && self.audit.last_fault.is_some();
            let quota = if is_ambiguous {
                Amounts::default()
            } else {
                quota.clone()
            };
            self.audit.quotas.insert(name.clone(), (quota, self.now));
            if self
                .machines
                .iter()
                .flat_map(accounted)
                .any(|(_, runs)| runs.spec.project == *name)
            {
                self.audit.lowered.insert(name.clone());
            }
        }
    }

    pub(super) fn audit_exit(&mut self, task: TaskId, spec: &JobSpec, outcome: &Outcome) {
        if outcome.is_final() && (!outcome.is_success() || spec.restart == Restart::Always) {
            self.audit.exited.insert(task);
        }
    }

    /// Checks invariant 2.
    pub(super) fn audit_event(&mut self, at: u32, event: &Event) {
        let is_failed = |task: TaskId| {
            let job = self
                .machines
                .at(at)
                .engine
                .as_ref()
                .and_then(|engine| engine.job(task.job));
            // A preempted launch is reported as failed.
            let job = job.filter(|job| !job.spec.batch.offers);
            job.and_then(|job| job.task(task.index))
                .is_some_and(|task| task.state == TaskState::Failed)
        };
        let is_innocent = |task: &TaskId| {
            self.audit.preempted.contains(task) && !self.audit.exited.contains(task)
        };
        match (event.kind, event.task) {
            (EventKind::NodeSuspect | EventKind::NodeDead, _) => self.audit_fault(),
            (EventKind::NodeAlive, _) if self.audit.last_fault.is_some() => self.audit_fault(),
            (EventKind::TaskPreempted, Some(task)) => drop(self.audit.preempted.insert(task)),
            (kind, Some(task))
                if is_innocent(&task)
                    && (kind == EventKind::TaskRetried
                        || (kind == EventKind::TaskEnded && is_failed(task))) =>
            {
                self.violated(at, format!("the preemption of {task} counts as a failure"));
            }
            _ => {}
        }
    }

    /// Checks invariant 3.
    pub(super) fn audit_frame(&mut self, from: u32, to: u32, frame: &[u8]) {
        // Only requests to yield and their answers are decoded. See `Tally::count` for the layout.
        if !matches!(frame.get(6..11), Some([b'x', b'8', _, _, b'y' | b'z'])) {
            return;
        }
        let Ok(Message::Jobs(JobMessage::Sharing(message))) = decode_frame(frame) else {
            return;
        };
        match *message {
            SharingMessage::Yield {
                request, claimant, ..
            } => drop(self.audit.claimants.insert((from, to, request), claimant)),
            SharingMessage::Yielded {
                request,
                agrees,
                share,
            } => {
                let claimant = self.audit.claimants.remove(&(to, from, request));
                if agrees && claimant.is_some_and(|it| share.as_f64() * 1.001 < it.as_f64()) {
                    self.violated(
                        from,
                        format!("yields tasks at {share:?} to a project at {claimant:?}"),
                    );
                }
            }
            _ => {}
        }
    }
}
