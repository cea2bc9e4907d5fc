//! A case: the input of one run. Machines, jobs, true performance, network and faults are generated once from a seed.
//! Every policy then gets the same ones (common random numbers), whether it is the production engine in virtual time
//! ([`crate::sim`]) or a rival policy in a queueing model.

use std::sync::Arc;
use std::time::Duration;

use starling_engine::Config;
use starling_placement::{Amounts, Resources};
use starling_sorted::SortedMap;
pub use starling_wire::job::{Partition, Reconcile, Restart};
use starling_wire::{JobSpec, Sharing};

use crate::truth::Truth;

/// All inputs of one run except the scheduling policy. Times are relative to the start of the workload.
#[derive(Clone, Debug)]
pub struct Case {
    /// Name shown in reports.
    pub name: String,
    /// Seed of the case. Policies derive their random numbers from it.
    pub seed: u64,
    /// The fleet; machines are named by their index.
    pub machines: Vec<Machine>,
    /// True speeds and contention.
    pub truth: Arc<Truth>,
    /// Source of the performance estimates that policies use.
    pub beliefs: EstimateSource,
    /// The workload, ordered by time.
    pub jobs: Vec<Job>,
    /// The network between the machines.
    pub network: Network,
    /// Interval between the gossip exchanges that a machine starts.
    pub gossip_period: Duration,
    /// The faults, ordered by time.
    pub faults: Vec<Fault>,
    /// End of the warm-up. Jobs submitted earlier are not measured.
    pub warmup: Duration,
    /// Start of the cool-down. Jobs submitted later only maintain the load and are not measured.
    pub measured_until: Duration,
    /// The run ends here at the latest, finished or not.
    pub end: Duration,
    /// Settings that rival policies ignore.
    pub sim: SimSettings,
}

/// Settings of the simulated engines and their world.
#[derive(Clone, Debug, PartialEq)]
pub struct SimSettings {
    /// Time allowed for the cluster to form before the workload starts.
    pub form: Duration,
    /// Interval between samples of [`crate::outcome::Outcome::course`]. By default a run has 200 samples.
    pub sample: Option<Duration>,
    /// Maximum number of members in a view.
    pub view_limit: usize,
    /// Bytes per second that a node spends on gossip, both directions together.
    pub byte_budget: u32,
    /// Number of seed peers per machine. With 1, all machines have the same seed peer.
    pub acquaintances: usize,
    /// Retention time of job results.
    pub retention: Duration,
    /// Time without a message after which a monitored machine is pinged. Also the minimum interval at which owners
    /// audit their hosts.
    pub probe: Duration,
    /// Number of nodes that store a job's record.
    pub owners: usize,
    /// Minimum and maximum time to start a process.
    pub spawn: (Duration, Duration),
    /// Failure handling of all jobs.
    pub treatment: Treatment,
    /// Projects, drains and the options of jobs. Only the production engine can run a case that has any.
    pub sharing: SharingSettings,
}

/// The settings by which a case's jobs share the cluster. A machine's named resources are among its labels; see
/// [`starling_placement::items::labels`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SharingSettings {
    /// The projects that have a weight or a quota.
    pub projects: Vec<Project>,
    /// Scheduled drains.
    pub drains: Vec<Drain>,
    /// The options of single jobs, by their index in [`Case::jobs`].
    pub jobs: SortedMap<u32, JobOptions>,
    /// The options of all other jobs.
    pub other_jobs: JobOptions,
}

impl SharingSettings {
    /// The options of the job with this index in [`Case::jobs`].
    pub fn options(&self, job: u32) -> &JobOptions {
        self.jobs.get(&job).unwrap_or(&self.other_jobs)
    }

    /// Whether nothing is set that restricts placement. Progress reports do not.
    pub fn is_empty(&self) -> bool {
        let mut empty = Self::default();
        empty.other_jobs.progress = self.other_jobs.progress;
        *self == empty
    }
}

/// A job's name, project, priority, named resources and placement rules.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobOptions {
    /// The name by which `near` and `apart` refer to the job. May be empty.
    pub name: String,
    /// The project. May be empty.
    pub project: String,
    /// Whether the tasks report the work that they have done, once a second.
    pub progress: bool,
    /// All other options.
    pub sharing: Sharing,
}

impl JobOptions {
    /// Sets the options in a job's specification.
    pub fn apply(&self, spec: &mut JobSpec) {
        spec.name.clone_from(&self.name);
        spec.project.clone_from(&self.project);
        spec.sharing.clone_from(&self.sharing);
    }
}

/// A project's settings. They apply from the start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Project {
    /// The project's name.
    pub name: String,
    /// The weight in thousandths. `None` is 1.
    pub weight: Option<u32>,
    /// The quota. Resources that it does not list are unlimited.
    pub quota: Amounts,
}

/// The drain of a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Drain {
    /// Start of the drain.
    pub at: Duration,
    /// Index into [`Case::machines`].
    pub machine: u32,
    /// Time from the start of the drain until the remaining tasks are evicted. [`Duration::MAX`] is never.
    pub deadline: Duration,
    /// Time until the machine accepts tasks again.
    pub length: Option<Duration>,
}

/// The job file settings for failure handling, applied to all jobs of a case. Rival policies ignore them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Treatment {
    /// Behaviour of tasks during a network partition.
    pub partition: Partition,
    /// Rule for choosing between duplicate task instances after a partition.
    pub reconcile: Reconcile,
    /// Time that a machine may be unreachable before its tasks are rescheduled.
    pub replace_after: Duration,
    /// Restart policy.
    pub restart: Restart,
    /// Run time after which a task is stopped and counts as failed.
    pub timeout: Option<Duration>,
    /// Slowdown limit, as a multiple of the run time on an idle machine.
    pub max_slowdown: Option<f64>,
}

impl Default for Treatment {
    fn default() -> Self {
        Self {
            partition: Partition::default(),
            reconcile: Reconcile::default(),
            replace_after: Duration::ZERO,
            restart: Restart::OnFailure,
            timeout: None,
            max_slowdown: None,
        }
    }
}

impl Default for SimSettings {
    fn default() -> Self {
        Self {
            form: Duration::from_secs(30),
            sample: None,
            view_limit: 512,
            byte_budget: 4096,
            acquaintances: 8,
            retention: Config::default().retention,
            probe: Config::default().gossip.watch_after,
            owners: Config::default().owners,
            spawn: (Duration::from_micros(300), Duration::from_micros(1_500)),
            treatment: Treatment::default(),
            sharing: SharingSettings::default(),
        }
    }
}

/// A machine of the fleet.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    /// Machine name. The default is `n0`, `n1` and so on.
    pub name: String,
    /// Index into [`Truth::platforms`].
    pub platform: u16,
    /// Resources available to tasks.
    pub capacity: Resources,
    /// Index of its zone; zones share a latency.
    pub zone: u16,
    /// Labels, besides `name`.
    pub labels: Vec<(String, String)>,
    /// Whether the machine is behind NAT, and can only make outgoing connections.
    pub nat: bool,
    /// Whether the machine advertises itself as idle regardless of its load.
    pub liar: bool,
    /// CPU used by processes outside the cluster, in millicores.
    pub foreign_cpu: u32,
    /// Clock rate relative to true time. 1.0001 gains 100 microseconds per second.
    pub clock_rate: f64,
    /// Initial clock offset.
    pub clock_ahead: Duration,
    /// Minimum and maximum time of a disk sync.
    pub sync: (Duration, Duration),
    /// Whether the machine is up from the start. Otherwise a [`FaultKind::Boot`] starts it.
    pub up: bool,
}

/// A job of the workload.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// Submission time.
    pub at: Duration,
    /// Index of the machine to which the job is submitted.
    pub home: u32,
    /// Index into [`Truth::classes`].
    pub class: u16,
    /// Index into the report's groups of jobs: `short` and `long`, for example.
    pub group: u16,
    /// Resources that each task reserves.
    pub need: Resources,
    /// The work of each task, as its run time at speed 1 without contention. [`SERVICE`] for a task that never exits.
    pub tasks: Vec<Duration>,
}

/// The work of a service task, which never exits.
pub const SERVICE: Duration = Duration::MAX;

/// The source of a policy's speed and contention estimates.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum EstimateSource {
    /// No estimates: every class is assumed to perform equally everywhere.
    #[default]
    Nothing,
    /// The truth, each cell times a log-normal error with this standard deviation of its logarithm.
    Given {
        /// 0 gives the truth itself.
        error: f64,
    },
    /// Learned during the run, as running means per class and platform.
    Learned,
}

/// Latency, loss and bandwidth between machines.
#[derive(Clone, Debug, PartialEq)]
pub struct Network {
    /// One-way latency.
    pub latency: Latency,
    /// The share of frames lost, 0 to 1.
    pub loss: f64,
    /// The share of frames delivered twice, 0 to 1.
    pub duplication: f64,
    /// The share of frames that overtake earlier ones, 0 to 1.
    pub reordering: f64,
    /// Upload bandwidth of each machine, in bytes per second. `None` is unlimited.
    pub bandwidth: Option<u64>,
}

/// A one-way latency.
#[derive(Clone, Debug, PartialEq)]
pub enum Latency {
    /// A constant latency.
    Fixed(Duration),
    /// Uniformly distributed between two bounds.
    Uniform(Duration, Duration),
    /// Log-normal: its median, and the standard deviation of its logarithm.
    LogNormal {
        /// The median.
        median: Duration,
        /// The standard deviation of the logarithm.
        sigma: f64,
    },
    /// By pair of zones, `zones[from][to]`.
    Zones(Vec<Vec<Self>>),
    /// Half of a measured round trip by pair of machines, `rtt[from % n][to % n]`, with log-normal
    /// jitter.
    Matrix {
        /// Round-trip times.
        rtt: Arc<Vec<Vec<Duration>>>,
        /// The standard deviation of the logarithm of the jitter.
        sigma: f64,
    },
}

impl Latency {
    /// The minimum possible latency.
    pub fn least(&self) -> Duration {
        match self {
            Self::Fixed(least) | Self::Uniform(least, _) => *least,
            Self::LogNormal { .. } | Self::Matrix { .. } => Duration::ZERO,
            Self::Zones(pairs) => {
                let least = pairs.iter().flatten().map(Self::least);
                least.min().unwrap_or_default()
            }
        }
    }
}

/// A scheduled fault or recovery.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// Time of the fault.
    pub at: Duration,
    /// Kind of fault.
    pub what: FaultKind,
}

/// A kind of fault or recovery. Machines are indices into [`Case::machines`].
#[derive(Clone, Debug, PartialEq)]
pub enum FaultKind {
    /// The daemon crashes and its links close. With `tasks`, the whole machine fails silently instead. Unsynced writes
    /// are lost.
    Crash {
        /// The affected machines.
        machines: Vec<u32>,
        /// Whether the tasks die too.
        tasks: bool,
    },
    /// The daemon starts, on a machine that is down or new.
    Boot {
        /// The affected machines.
        machines: Vec<u32>,
    },
    /// The daemon leaves the cluster gracefully.
    Leave {
        /// The affected machines.
        machines: Vec<u32>,
    },
    /// The daemon is paused, as by SIGSTOP.
    Pause {
        /// The affected machines.
        machines: Vec<u32>,
        /// Duration of the pause.
        length: Duration,
    },
    /// A network partition between two groups of machines.
    Cut {
        /// The first group.
        from: Vec<u32>,
        /// The second group.
        to: Vec<u32>,
        /// Whether traffic from `to` to `from` is still delivered.
        one_way: bool,
    },
    /// All partitions are healed.
    Heal,
    /// The share of frames lost changes, 0 to 1.
    Loss(f64),
    /// Adds latency to all messages that the machines send from now on.
    Delay {
        /// The affected machines.
        machines: Vec<u32>,
        /// The added latency.
        delay: Duration,
    },
    /// Each task that runs on these machines is killed.
    Kill {
        /// The affected machines.
        machines: Vec<u32>,
    },
    /// Disk syncs become slower.
    SlowDisk {
        /// The affected machines.
        machines: Vec<u32>,
        /// Multiplier of the sync time. 1 restores normal speed.
        factor: f64,
    },
    /// Machines start or stop advertising themselves as idle regardless of their load.
    Lie {
        /// The affected machines.
        machines: Vec<u32>,
        /// True to start, false to stop.
        on: bool,
    },
    /// Sets the CPU usage of processes outside the cluster.
    Foreign {
        /// The affected machines.
        machines: Vec<u32>,
        /// CPU usage in millicores.
        cpu: u32,
    },
    /// The central component fails, for policies that have one: a master, or Dodoor's store.
    CentreDies,
    /// The central component recovers.
    CentreReturns,
}

impl FaultKind {
    /// A short description of the fault. `name` maps a machine index to its name.
    pub fn words(&self, name: impl Fn(u32) -> String) -> String {
        let some = |machines: &[u32]| match machines {
            [one] => name(*one),
            many => format!("{} machines", many.len()),
        };
        match self {
            Self::Crash { machines, tasks } => {
                let with = if *tasks { "" } else { " (tasks keep running)" };
                format!("crash of {}{with}", some(machines))
            }
            Self::Boot { machines } => format!("boot of {}", some(machines)),
            Self::Leave { machines } => format!("graceful exit of {}", some(machines)),
            Self::Pause { machines, length } => {
                format!("pause of {} for {} s", some(machines), length.as_secs_f64())
            }
            Self::Cut { from, to, one_way } => {
                let way = if *one_way { "to" } else { "from" };
                format!("cut of {} {way} {}", some(from), some(to))
            }
            Self::Heal => "cuts healed".to_owned(),
            Self::Loss(share) => format!("loss of {} %", share * 100.0),
            Self::Delay { machines, delay } => {
                let (whose, by) = (some(machines), delay.as_secs_f64());
                format!("messages from {whose} delayed by {by} s")
            }
            Self::Kill { machines } => format!("tasks of {} killed", some(machines)),
            Self::SlowDisk { machines, factor } => {
                format!("disks of {} slowed by a factor of {factor}", some(machines))
            }
            Self::Lie { machines, on: true } => {
                format!("start of false load reports from {}", some(machines))
            }
            Self::Lie { machines, .. } => {
                format!("end of false load reports from {}", some(machines))
            }
            Self::Foreign { machines, cpu } => {
                format!("external load of {cpu} millicores on {}", some(machines))
            }
            Self::CentreDies => "central scheduler fails".to_owned(),
            Self::CentreReturns => "central scheduler recovers".to_owned(),
        }
    }
}

impl Job {
    /// Whether the job's tasks never exit.
    pub fn is_service(&self) -> bool {
        self.tasks.iter().all(|work| *work == SERVICE)
    }
}

impl Case {
    /// One second after the last job submission, the last fault or the end of the measured period, whichever is latest.
    /// Service availability is measured up to this time.
    pub fn planned_until(&self) -> Duration {
        let jobs = self.jobs.iter().map(|job| job.at);
        let faults = self.faults.iter().map(|fault| fault.at);
        let last = jobs.chain(faults).max().unwrap_or_default();
        last.max(self.measured_until.min(self.end)) + Duration::from_secs(1)
    }

    /// A case without machines, jobs or faults, to be filled.
    pub fn empty(truth: Truth) -> Self {
        Self {
            name: String::new(),
            seed: 1,
            machines: Vec::new(),
            truth: Arc::new(truth),
            beliefs: EstimateSource::Nothing,
            jobs: Vec::new(),
            network: Network::default(),
            gossip_period: Duration::from_secs(1),
            faults: Vec::new(),
            warmup: Duration::ZERO,
            measured_until: Duration::MAX,
            end: Duration::ZERO,
            sim: SimSettings::default(),
        }
    }

    /// The work per second that the fleet can do at speed 1, in cores, if one task takes one core.
    #[allow(clippy::cast_precision_loss)]
    pub fn cores(&self) -> f64 {
        let milli: u64 = self
            .machines
            .iter()
            .map(|m| u64::from(m.capacity.cpu))
            .sum();
        milli as f64 / 1_000.0
    }

    /// Total number of tasks in all jobs.
    pub fn task_count(&self) -> usize {
        self.jobs.iter().map(|job| job.tasks.len()).sum()
    }

    /// Whether a job was submitted between the warm-up and the cool-down.
    pub fn is_measured(&self, job: &Job) -> bool {
        job.at >= self.warmup && job.at < self.measured_until
    }
}

impl Machine {
    /// A machine with default settings.
    pub fn new(name: String, platform: u16, capacity: Resources) -> Self {
        Self {
            name,
            platform,
            capacity,
            zone: 0,
            labels: Vec::new(),
            nat: false,
            liar: false,
            foreign_cpu: 0,
            clock_rate: 1.0,
            clock_ahead: Duration::ZERO,
            sync: (Duration::from_micros(300), Duration::from_millis(3)),
            up: true,
        }
    }
}

impl Default for Network {
    fn default() -> Self {
        Self {
            latency: Latency::Uniform(Duration::from_micros(100), Duration::from_micros(600)),
            loss: 0.0,
            duplication: 0.0,
            reordering: 0.0,
            bandwidth: None,
        }
    }
}
