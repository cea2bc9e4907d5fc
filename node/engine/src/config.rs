//! The engine's limits and timeouts.

use std::sync::Arc;
use std::time::Duration;

use starling_gossip::{GossipConfig, Seed};
use starling_placement::{Classes, Policy};
use starling_wire::NodeStatic;
use starling_wire::job::MAX_COUNT;

/// How long a round of probes waits for replies.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Time after which an unacknowledged claim, halt or report is resent.
pub(crate) const RESEND_DELAY: Duration = Duration::from_secs(1);
/// Number of attempts to send a claim before its tasks are rescheduled.
pub(crate) const CLAIM_TRIES: u32 = 3;
/// In a cluster larger than the view, how long to search for a missing node before it counts as gone.
pub(crate) const SEEK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a submit waits for another owner to store the job before it tries the next candidate. After three such
/// timeouts the job is acknowledged with the replicas that exist.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_millis(250);
/// After a takeover, how long an owner waits for hosts and other owners to report before it reschedules unreported
/// tasks.
pub(crate) const TAKEOVER_DELAY: Duration = Duration::from_millis(500);
/// How long an owner must have been dead before it is replaced.
pub(crate) const REPLACE_OWNER_DELAY: Duration = Duration::from_secs(20);
/// After a boot, how long a host waits for an owner before it restarts interrupted tasks by itself.
pub(crate) const COLD_START_DELAY: Duration = Duration::from_secs(3);
/// An attempt that runs for at least this time resets the retry delay.
pub(crate) const RETRY_RESET_TIME: Duration = Duration::from_secs(60);
/// How long a leaving node waits for its tasks to exit and for owners to acknowledge that.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(8);

/// An engine's settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// Gossip settings.
    pub gossip: GossipConfig,
    /// The static part of this node's record. Tasks may reserve its capacity.
    pub fixed: NodeStatic,
    /// Seed nodes to join, in addition to the saved address book.
    pub seeds: Vec<Seed>,
    /// Maximum number of jobs that this node owns, including finished ones.
    pub max_jobs: usize,
    /// Maximum number of tasks in the unfinished jobs that this node owns.
    pub max_tasks: usize,
    /// How long a finished job's result is retained.
    pub retention: Duration,
    /// Interval at which an owner compares its placements with the hosts.
    pub audit: Duration,
    /// After a restart, how long an owner waits for hosts to report before it reschedules unreported tasks.
    pub recovery: Duration,
    /// How many nodes hold a job's record, 1 to [`MAX_OWNERS`](starling_wire::replicas::MAX_OWNERS).
    pub owners: usize,
    /// Duration of a lease for a task that must not run twice. The host renews it four times in this period.
    pub lease: Duration,
    /// Initial delay before a failed task is retried. It doubles up to `retry_max`.
    pub retry_first: Duration,
    /// Maximum retry delay.
    pub retry_max: Duration,
    /// The enabled parts of the placement policy.
    pub policy: Policy,
    /// Whether the host protects its services and lends their idle CPU. Experiments turn it off for comparison.
    pub has_guard: bool,
    /// Fixed class profiles. If `None`, the node learns them from measurements.
    pub classes: Option<Arc<dyn Classes>>,
}

/// Approximate memory per unit of `max_tasks` in bytes: one unfinished task, and one finished or replicated task.
const TASK_BYTES: u64 = 800;

impl Config {
    /// The default settings, with a task limit that fits into a quarter of a machine's `memory`. The largest valid job
    /// always fits.
    pub fn for_memory(memory: u64) -> Self {
        let default = Self::default();
        let tasks = (memory / 4 / TASK_BYTES).max(MAX_COUNT.into());
        Self {
            max_tasks: usize::try_from(tasks)
                .unwrap_or(usize::MAX)
                .min(default.max_tasks),
            ..default
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            gossip: GossipConfig::default(),
            fixed: NodeStatic::default(),
            seeds: Vec::new(),
            max_jobs: 10_000,
            max_tasks: 1_000_000,
            retention: Duration::from_secs(24 * 3600),
            audit: Duration::from_secs(10),
            recovery: Duration::from_secs(2),
            owners: starling_wire::replicas::MAX_OWNERS,
            lease: Duration::from_secs(6),
            retry_first: Duration::from_secs(1),
            retry_max: Duration::from_secs(300),
            policy: Policy::default(),
            has_guard: true,
            classes: None,
        }
    }
}
