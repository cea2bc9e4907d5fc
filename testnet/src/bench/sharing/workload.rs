//! The input and the result of a run, which are the same for every scheduler. Times are in seconds from the start of the
//! workload.

use std::ops::Range;

use starling_placement::{Amounts, Priority, Resources};
use starling_sorted::Order as _;
use starling_testnet::sim::Durations;

/// The grace period of every task.
pub(super) const GRACE: f64 = 5.0;

/// The capacity of a machine, or the request of a task.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) resources: Resources,
    /// GPUs in thousandths.
    pub(super) gpu: u32,
}

impl Size {
    pub(super) const fn new(cores: u32, gibibytes: u64) -> Self {
        let resources = Resources {
            cpu: cores * 1_000,
            memory: gibibytes << 30,
            disk: 0,
        };
        Self { resources, gpu: 0 }
    }

    pub(super) fn cores(&self) -> f64 {
        f64::from(self.resources.cpu) / 1e3
    }
}

/// The machine of the workloads for fairness and preemption.
pub(super) const MACHINE: Size = Size::new(8, 32);

#[derive(Clone, Debug)]
pub(super) struct Project {
    pub(super) weight: u32,
    pub(super) quota: Amounts,
}

#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) at: f64,
    /// Index of the machine that receives the job.
    pub(super) home: usize,
    /// Index into [`Workload::projects`].
    pub(super) project: Option<usize>,
    pub(super) priority: Priority,
    pub(super) need: Size,
    pub(super) tasks: u32,
    pub(super) durations: Durations,
    pub(super) kind: Kind,
    /// Whether the job runs only on the first [`Workload::pool`] machines.
    pub(super) is_constrained: bool,
    /// Whether the tasks with an even index stop only at the end of their grace period.
    pub(super) stops_slowly: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Tasks,
    /// The job has more tasks than can run.
    Backlog,
    Gang,
}

impl Job {
    /// A batch job without a project.
    pub(super) const fn new(
        at: f64,
        home: usize,
        need: Size,
        tasks: u32,
        durations: Durations,
    ) -> Self {
        Self {
            at,
            home,
            project: None,
            priority: Priority::Batch,
            need,
            tasks,
            durations,
            kind: Kind::Tasks,
            is_constrained: false,
            stops_slowly: false,
        }
    }

    /// The time that a task takes to stop.
    pub(super) const fn stop_time(&self, index: u32) -> f64 {
        if self.stops_slowly && index.is_multiple_of(2) {
            GRACE
        } else {
            0.0
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Workload {
    pub(super) seed: u64,
    pub(super) machines: Vec<Size>,
    /// Number of machines that constrained jobs may use.
    pub(super) pool: usize,
    pub(super) projects: Vec<Project>,
    /// Ordered by time.
    pub(super) jobs: Vec<Job>,
    /// End of the measured period.
    pub(super) until: f64,
    /// The run continues for at most this long while a job from before `until` has not started.
    pub(super) overtime: f64,
    /// Start of the period in which messages are counted.
    pub(super) counts_from: Option<f64>,
    /// Time at which the ledger of the first project loses power.
    pub(super) ledger_fails: Option<f64>,
    /// Whether gossip is five times slower than by default, which makes a long run cheaper and views older.
    pub(super) has_slow_gossip: bool,
}

impl Workload {
    pub(super) fn new(seed: u64, nodes: u32, machine: Size, until: f64) -> Self {
        Self {
            seed,
            machines: vec![machine; nodes as usize],
            until,
            ..Self::default()
        }
    }

    /// The seed of the next job's durations.
    pub(super) const fn job_seed(&self) -> u64 {
        self.seed << 24 | self.jobs.len() as u64
    }

    /// The machine for the next job, so that consecutive jobs have different owners.
    pub(super) const fn next_home(&self) -> usize {
        self.jobs.len() % self.machines.len()
    }

    pub(super) fn sorted(mut self) -> Self {
        self.jobs.order_by(|a, b| a.at.total_cmp(&b.at));
        self
    }

    pub(super) fn cores(&self) -> f64 {
        self.machines.iter().map(Size::cores).sum()
    }
}

/// A task instance, as its machine saw it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instance {
    /// Index into [`Workload::jobs`].
    pub(super) job: usize,
    pub(super) index: u32,
    pub(super) machine: usize,
    pub(super) start: f64,
    /// Infinite if it was running at the end.
    pub(super) end: f64,
    /// Whether it ended before its work was done.
    pub(super) is_evicted: bool,
}

impl Instance {
    pub(super) fn runs_at(&self, time: f64) -> bool {
        (self.start..self.end).contains(&time)
    }

    /// The time that it ran within `period`.
    pub(super) fn time_in(&self, period: &Range<f64>) -> f64 {
        (self.end.min(period.end) - self.start.max(period.start)).max(0.0)
    }

    /// The core-seconds that it had used when it was asked to stop, or 0 if it was not.
    pub(super) fn lost_work(&self, job: &Job) -> f64 {
        match self.is_evicted {
            true => job.need.cores() * (self.end - job.stop_time(self.index) - self.start).max(0.0),
            false => 0.0,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    pub(super) instances: Vec<Instance>,
    /// Offers, bids, claims and holds since [`Workload::counts_from`].
    pub(super) offer_messages: f64,
    /// All messages except gossip in the same period.
    pub(super) job_messages: f64,
}

impl Record {
    /// For each job, the time from its submission until all its tasks had started once. Infinite if they never did.
    pub(super) fn waits(&self, workload: &Workload) -> Vec<f64> {
        let mut firsts = vec![starling_sorted::SortedMap::new(); workload.jobs.len()];
        for instance in &self.instances {
            let first = firsts[instance.job]
                .entry(instance.index)
                .or_insert(instance.start);
            *first = instance.start.min(*first);
        }
        let waits = workload.jobs.iter().zip(firsts).map(|(job, firsts)| {
            match firsts.len() == job.tasks as usize {
                true => firsts.into_values().fold(job.at, f64::max) - job.at,
                false => f64::INFINITY,
            }
        });
        waits.collect()
    }

    /// The highest sum of `amount` over the instances that ran at the same time.
    pub(super) fn peak(&self, amount: impl Fn(&Instance) -> u32) -> f64 {
        let changes = self.instances.iter().flat_map(|instance| {
            let amount = i64::from(amount(instance));
            [(instance.start, amount), (instance.end, -amount)]
        });
        let mut changes: Vec<(f64, i64)> = changes.filter(|(_, amount)| *amount != 0).collect();
        changes.order_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let sums = changes.into_iter().scan(0, |sum, (_, amount)| {
            *sum += amount;
            Some(*sum)
        });
        sums.max().unwrap_or(0) as f64
    }
}
