//! One run of a simulated cluster.

use std::time::Duration;

use starling_api::LinkRoute;
use starling_api::whatif::{FileChanges, PredictedOutcome};
use starling_engine::Engine;
use starling_gossip::MemberState;
use starling_sim::sim::World;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, TaskId, Time};

use crate::cluster::{Cluster, Job};
use crate::outcome::Baseline;
use crate::{Invalid, boot};

const STEP: Duration = Duration::from_secs(1);
/// Time in which restarted owners recover, and ledgers begin to grant.
const WARM_UP: Duration = Duration::from_secs(7);
/// Maximum time in which the nodes find each other.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// The cluster has settled if no task has started or exited for this time, and no job has lost tasks.
const QUIET: Duration = Duration::from_secs(5);
/// The same time if a job lacks tasks. It outlasts waitlists, ledgers and the retry of a volume copy.
const LONG_QUIET: Duration = Duration::from_secs(40);
/// Maximum time after an event.
const HORIZON: Duration = Duration::from_secs(2 * 3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    PowerOff,
    Kill,
    Partition,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    /// The targets, for messages.
    pub(crate) name: String,
    pub(crate) nodes: SortedSet<NodeId>,
    pub(crate) kind: FaultKind,
}

pub(crate) struct Trial<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) world: World,
    /// The latest version of each job.
    pub(crate) jobs: Vec<Job>,
    /// The position in `jobs` of every version.
    pub(crate) positions: SortedMap<JobId, usize>,
    /// The positions of the jobs that the change creates or modifies, and of those that it stops.
    pub(crate) changed: SortedSet<usize>,
    pub(crate) stopped: SortedSet<usize>,
    /// The nodes that are down or partitioned.
    pub(crate) lost: SortedSet<NodeId>,
}

impl<'a> Trial<'a> {
    /// Boots the cluster's [world](boot::world) and lets it settle.
    pub(crate) fn begin(cluster: &'a Cluster, world: World, seed: u64) -> Self {
        let positions = cluster.jobs.iter().enumerate();
        let mut trial = Self {
            cluster,
            world,
            jobs: cluster.jobs.clone(),
            positions: positions.map(|(at, job)| (job.id, at)).collect(),
            changed: SortedSet::new(),
            stopped: SortedSet::new(),
            lost: SortedSet::new(),
        };
        // New copies would hide that the real ones are missing or old.
        trial.allow_copies(false);
        trial.boot(false);
        let has_all_routes = cluster.pairs(LinkRoute::NoRoute).next().is_none();
        trial.world.run_unchecked(STEP);
        while has_all_routes && !trial.world.is_formed() && trial.elapsed() < FORM_TIMEOUT {
            trial.world.run_unchecked(STEP);
        }
        for (id, _) in cluster.nodes.iter().filter(|(_, node)| node.facts.down) {
            trial.world.kill(*id, true);
            trial.lost.insert(*id);
        }
        // The event meets each run's timers in another phase. Five runs cover the interval between renewals of a lease.
        let phase = Duration::from_millis(seed % 64 * 311);
        trial.world.run_unchecked(WARM_UP + phase);
        while !trial.is_detected() && trial.elapsed() < HORIZON {
            trial.world.run_unchecked(STEP);
        }
        trial
    }

    fn boot(&mut self, new: bool) {
        for (id, _) in self.cluster.nodes.iter().filter(|(_, it)| it.is_new == new) {
            self.world.boot(*id);
        }
    }

    pub(crate) fn allow_copies(&mut self, is_allowed: bool) {
        for id in self.cluster.nodes.keys() {
            if let Some(machine) = self.world.machines.get_mut(id) {
                machine.volumes.fails_copies = !is_allowed;
            }
        }
    }

    const fn elapsed(&self) -> Duration {
        self.world.now().since(Time::ZERO)
    }

    /// Describes the jobs whose tasks did not stay on their nodes without any event.
    pub(crate) fn drift(&self) -> Option<String> {
        let running = self.running();
        let has_moved = |job: &&Job| {
            let mut placed = (0..).zip(&job.placed);
            placed.any(|(index, it)| running.get(&TaskId { job: job.id, index }) != Some(&it.1))
        };
        let moved = self.jobs.iter().filter(|job| job.is_simulated());
        let moved: Vec<_> = moved.filter(has_moved).map(|it| &*it.label).collect();
        (!moved.is_empty()).then(|| {
            let jobs = moved.join(", ");
            format!("the snapshot is not a steady state; tasks of these jobs stop or move in any case: {jobs}")
        })
    }

    /// Boots the new nodes and applies a file.
    pub(crate) fn change(&mut self, file: &FileChanges) -> Result<PredictedOutcome, Invalid> {
        let mut before = Baseline::of(self);
        self.allow_copies(true);
        self.boot(true);
        if self.cluster.nodes.values().any(|node| node.is_new) {
            self.changed.extend(0..self.jobs.len());
        }
        self.apply(file)?;
        before.expect_changes(self);
        self.settle(&before, LONG_QUIET);
        Ok(self.outcome(&before, None))
    }

    pub(crate) fn inject(&mut self, fault: &Fault) -> PredictedOutcome {
        let mut before = Baseline::of(self);
        before.expect_loss(self, &fault.nodes);
        let all = self.cluster.nodes.keys().copied();
        let (inside, outside): (Vec<_>, Vec<_>) = all.partition(|it| fault.nodes.contains(it));
        match fault.kind {
            FaultKind::PowerOff => inside.iter().for_each(|it| self.world.unplug(*it)),
            FaultKind::Kill => inside.iter().for_each(|it| self.world.kill(*it, true)),
            FaultKind::Partition => self.world.cut(&inside, &outside),
        }
        let severed = self.cluster.without_relay(LinkRoute::Relayed, &fault.nodes);
        let quiet = if severed.is_empty() {
            QUIET
        } else {
            LONG_QUIET
        };
        boot::sever(&mut self.world, severed);
        self.lost.extend(inside);
        self.settle(&before, quiet);
        self.outcome(&before, Some(fault))
    }

    /// Runs until nothing more is going to happen.
    fn settle(&mut self, before: &Baseline, quiet: Duration) {
        let activity = |world: &World| {
            let starts: usize = world.starts.values().map(Vec::len).sum();
            starts + world.ends.values().map(Vec::len).sum::<usize>()
        };
        let (mut seen, mut until) = (None, self.world.now());
        while self.world.now().since(before.at) < HORIZON {
            let (now, latest) = (self.world.now(), Some(activity(&self.world)));
            if seen != latest || !self.is_detected() || self.is_updating() {
                let short = self.short_jobs(before).into_iter();
                let waits = short.map(|(job, ..)| LONG_QUIET + self.wait_of(job));
                (seen, until) = (latest, now + waits.max().unwrap_or(quiet));
            } else if now >= until {
                return;
            }
            self.world.run_unchecked(STEP);
        }
    }

    /// The engines of the nodes that are not lost.
    pub(crate) fn engines(&self) -> impl Iterator<Item = &Engine> {
        let remaining = self.world.machines.iter();
        let remaining = remaining.filter(|it| !self.lost.contains(&it.node));
        remaining.filter_map(|machine| machine.engine.as_deref())
    }

    /// A job's record on its acting owner, unless that is lost.
    pub(crate) fn acting(&self, id: JobId) -> Option<(&Engine, &starling_engine::Job)> {
        self.engines().find_map(|engine| {
            let job = engine.job(id)?;
            (job.actor == engine.gossip().me()).then_some((engine, job))
        })
    }

    fn is_detected(&self) -> bool {
        self.engines().all(|engine| {
            let mut states = self.lost.iter().filter_map(|it| engine.gossip().state(it));
            !states.any(MemberState::is_live)
        })
    }

    fn is_updating(&self) -> bool {
        let mut jobs = self
            .changed
            .iter()
            .filter_map(|at| self.acting(self.jobs[*at].id));
        jobs.any(|(_, job)| job.is_updating() && !job.update.paused && !job.update.given_up)
    }

    /// The tasks that run on the nodes that are not lost.
    pub(crate) fn running(&self) -> SortedMap<TaskId, NodeId> {
        let remaining = self.world.machines.iter();
        let remaining = remaining.filter(|it| !self.lost.contains(&it.node));
        let tasks = remaining.flat_map(|machine| {
            let running = machine.tasks.iter().filter(|(_, it)| it.ended.is_none());
            running.map(|(task, _)| (*task, machine.node))
        });
        tasks.collect()
    }
}
