//! Cluster events.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// A cluster event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Increasing sequence number among the events of the reporting node.
    pub seq: u64,
    /// Time on the reporting node, in milliseconds since 1970.
    pub at_ms: u64,
    /// The reporting node.
    pub node: NodeRef,
    /// Kind of event.
    pub kind: EventKind,
    /// ID of the affected job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The affected task, `JOB.INDEX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The affected node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<NodeRef>,
    /// Human-readable description.
    pub message: String,
}

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $text:literal,)+) => {
        /// The kind of an event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        pub enum EventKind {
            $($(#[doc = $doc])+ #[serde(rename = $text)] $kind,)+
            /// A kind that was added in a newer version.
            #[serde(other, rename = "other")]
            Other,
        }

        impl EventKind {
            /// All known kinds.
            pub const ALL: &'static [Self] = &[$(Self::$kind,)+];

            /// The lines of the kind's description.
            pub const fn description(self) -> &'static [&'static str] {
                match self {
                    $(Self::$kind => &[$($doc),+],)+
                    Self::Other => &[],
                }
            }

            /// Returns the name used in JSON.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $text,)+
                    Self::Other => "other",
                }
            }
        }
    };
}

kinds! {
    /// A node accepted a job.
    JobSubmitted = "job-submitted",
    /// A task was placed on a node.
    TaskPlaced = "task-placed",
    /// A task is pending because no node has enough free capacity.
    TaskWaiting = "task-waiting",
    /// A task started.
    TaskStarted = "task-started",
    /// A task finished.
    TaskEnded = "task-ended",
    /// A task is rescheduled because its node was lost or evicted it.
    TaskDisplaced = "task-displaced",
    /// One of two instances of a task was stopped, for example after a network partition.
    TaskReconciled = "task-reconciled",
    /// A task exceeds its slowdown limit.
    PromiseBroken = "promise-broken",
    /// A task is within its slowdown limit again.
    PromiseKept = "promise-kept",
    /// A task failed and is retried.
    TaskRetried = "task-retried",
    /// A stop was requested for a task.
    TaskStopped = "task-stopped",
    /// All tasks of a job have finished.
    JobFinished = "job-finished",
    /// A scheduled run was skipped.
    RunMissed = "run-missed",
    /// A job has replaced its previous version.
    JobUpdated = "job-updated",
    /// An update was rolled back.
    UpdateTakenBack = "update-taken-back",
    /// An update was paused because new tasks did not become ready.
    UpdatePaused = "update-paused",
    /// A volume moved to another node.
    VolumeMoved = "volume-moved",
    /// A volume could not be copied, or its copy could not be promoted.
    VolumeNotCopied = "volume-not-copied",
    /// A volume has had writes without a copy for too long.
    VolumeCopyOverdue = "volume-copy-overdue",
    /// The home of a volume has lost its data.
    VolumeDataLost = "volume-data-lost",
    /// The home of a volume has its data again, or has restored a copy.
    VolumeRestored = "volume-restored",
    /// A former home has renamed its stale data.
    VolumeSetAside = "volume-set-aside",
    /// A stop was requested for a job.
    JobStopped = "job-stopped",
    /// A node joined the cluster.
    NodeJoined = "node-joined",
    /// A node is not responding.
    NodeSuspect = "node-suspect",
    /// A node was marked dead.
    NodeDead = "node-dead",
    /// A suspect or dead node is reachable again.
    NodeAlive = "node-alive",
    /// A node left the cluster gracefully.
    NodeLeft = "node-left",
    /// A node is draining and accepts no new tasks.
    Draining = "draining",
    /// A node accepts tasks again.
    Undrained = "undrained",
    /// A peer was rejected, because it is not a member or its version is too old.
    PeerRefused = "peer-refused",
    /// A large transfer from another node started or finished.
    Transfer = "transfer",
    /// A certificate for a published name was issued or refused.
    Certificate = "certificate",
    /// A certificate expires soon.
    CertificateEnds = "certificate-ends",
    /// A user ran a command inside a task.
    Exec = "exec",
    /// An injected fault started or ended on a node.
    Fault = "fault",
    /// Events were dropped because the client read too slowly.
    Missed = "missed",
    /// A task is being stopped to free capacity for another task, and will be rescheduled.
    TaskPreempted = "task-preempted",
    /// A job has been degraded, down or crash-looping for some seconds.
    JobUnhealthy = "job-unhealthy",
    /// An unhealthy job is healthy again.
    JobRecovered = "job-recovered",
    /// A job's target cannot be met.
    TargetMissed = "target-missed",
    /// A job's target is met again.
    TargetMet = "target-met",
    /// The number of a job's tasks was changed to meet its target.
    JobScaled = "job-scaled",
    /// An idle service has stopped its tasks.
    JobAsleep = "job-asleep",
    /// A sleeping service is starting its tasks.
    JobAwake = "job-awake",
    /// A published name has no valid certificate, and the first attempt to order one failed.
    CertificateMissing = "certificate-missing",
    /// A node took a floating address.
    AddressTaken = "address-taken",
    /// A node released a floating address.
    AddressReleased = "address-released",
    /// A node cannot take or hold a floating address, for example because another machine uses it.
    AddressFailed = "address-failed",
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
