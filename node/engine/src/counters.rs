//! Scheduling counters since the engine started.

/// Counters of one node, as an owner and as a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Completed placement rounds.
    pub rounds: u64,
    /// Queries sent to scouts, and probes sent to hosts.
    pub probes: u64,
    /// Waitlists that were joined.
    pub waits: u64,
    /// Tasks that were bound to a node which offered capacity.
    pub pulled: u64,
    /// Tasks that a host refused and that went straight to the next best candidate.
    pub bounced: u64,
    /// Tasks that a host refused.
    pub refused: u64,
    /// Duplicate task instances that were stopped, for example after a partition.
    pub duplicates: u64,
    /// Total time for which duplicate instances ran, in milliseconds.
    pub duplicate_ms: u64,
    /// Unsolicited offers of capacity that this host made.
    pub stealing_offers: u64,
    /// Results that were deleted before the end of their retention to admit new jobs.
    pub results_dropped: u64,
}

/// Counters of one node's part in sharing the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharingCounters {
    /// Tasks that this host preempted for a higher priority or a gang.
    pub preempted: u64,
    /// Tasks that this host preempted for a project with a lower share.
    pub yielded: u64,
    /// Best-effort tasks that this host evicted because other tasks needed their capacity.
    pub reclaimed: u64,
    /// Holds that were requested from this host.
    pub holds: u64,
    /// Gangs that this owner started.
    pub gangs: u64,
    /// Replicas that this owner began to move to restore their spread.
    pub rebalanced: u64,
}
