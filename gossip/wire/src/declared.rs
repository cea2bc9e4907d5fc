//! The table of declarations: the services and schedules that users have asked for. Since protocol 11.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_spec::JobSpec;
pub use starling_spec::version::{OFFLINE_WAIT, Transition, Version};
use starling_types::{Digest, JobId, NodeId, StaticHash, Time};

use crate::jobs::JobMessage;
use crate::replicas::Acting;
use crate::sharing::SharingMessage;

/// A project, and the name of a job in it.
pub type Name = (String, String);

/// The position of a command in the order of its project's commands: a hybrid logical clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The cluster's time, or later than all stamps that the node had seen in the project.
    pub at: Time,
    /// The node that accepted the command. `None` for a value that was adopted from a running job.
    pub node: Option<NodeId>,
}

/// The command that has written a register.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verb {
    #[default]
    Apply,
    Rollback,
    Scale,
    Start,
    Stop,
    Down,
}

/// A value of which the write with the greatest stamp wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Register<T> {
    pub stamp: Stamp,
    pub value: T,
    pub verb: Verb,
    /// The last write of another node that this one knew of.
    pub replaces: Time,
}

/// A service or schedule. Commands write its registers, and owners the other fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub name: Name,
    pub definition: Register<StaticHash>,
    /// `None` lets the target choose.
    pub count: Register<Option<u32>>,
    pub run: Register<bool>,
    pub failure: Option<Failure>,
    pub current: Option<Current>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreMark>,
}

/// Marks a stop as that of a restore. No poll undoes such a stop.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RestoreMark {
    /// The stamp of the stop. Any later write of `run` ends the mark.
    pub stamp: Stamp,
    /// The ID of the backup.
    pub backup: String,
    pub state: RestoreState,
}

/// The reason why a restore keeps a service stopped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RestoreState {
    /// The service's volumes may be from different times, so no command starts it.
    InProgress,
    /// It was stopped at the time of the backup.
    Stopped,
    /// It is a schedule, and the original cluster may still run it.
    Paused,
    /// A part of its data is missing.
    Failed(String),
}

/// An update that was rolled back automatically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    /// The stamp of its definition.
    pub stamp: Stamp,
    /// The count of the version that keeps running.
    pub count: Option<u32>,
    pub reason: String,
}

/// The state of a service's current job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    Active,
    /// Its tasks have used up their attempts.
    Finished,
    Stopped,
    /// All its owners know of the stop, so the next job may get its leases from other nodes.
    Vacated,
}

/// The greatest version that is not an unfinished update, with all that is needed to rebuild its record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Current {
    pub version: Version,
    pub job: JobId,
    /// Increases with each change of the fields below.
    pub serial: u32,
    pub phase: Phase,
    pub term: u32,
    pub actor: NodeId,
    pub owners: Vec<NodeId>,
    /// The time of the last command that the acting owner has carried out.
    pub settled: Time,
    /// The update in progress.
    pub next: Option<JobId>,
    pub spec: StaticHash,
    pub taker: NodeId,
    pub submitted: Time,
    pub first_version: Option<JobId>,
    pub is_leased: bool,
    /// Whether it still waits for the jobs in its `after`.
    pub is_gated: bool,
    /// The last scheduled time that it had handled when it stopped, in seconds since 1970.
    pub planned: u64,
    /// Only for a member of a set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberStatus>,
}

/// The state of a member of a set, on which the owners of the other members act.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The nodes of its tasks.
    pub hosts: Vec<NodeId>,
    /// Whether its tasks are ready and not about to stop.
    pub serves: bool,
}

/// A project that was taken down at some time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    pub name: String,
    /// Competes with the `run` register of each service. Its value is false.
    pub down: Register<bool>,
    /// The rows that no command has written after this time are deleted. It is never later than `down`.
    pub purged: Time,
}

/// The result of a revision.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verdict {
    Open,
    Applied,
    Failed(String),
}

/// The state that an `apply` or a rollback of a project has declared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    pub project: String,
    pub stamp: Stamp,
    pub verdict: Verdict,
    /// Concurrent revisions can have the same number.
    pub number: u32,
    pub author: String,
    /// The applied files in the content store.
    pub source: Option<Digest>,
    /// The revision that a rollback has returned to.
    pub restores: Option<u32>,
    /// The definition and count of each service that should run.
    pub services: Vec<(StaticHash, Option<u32>)>,
    /// The commit of a followed repository that it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Absent from the commits that 0.4.0 has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll: Option<PollRecord>,
}

impl Revision {
    pub fn has_definition(&self, hash: StaticHash) -> bool {
        self.services.iter().any(|(own, _)| *own == hash)
    }
}

/// The findings of the poll that has applied a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PollRecord {
    /// Identifies the project's files and secrets, as `FILES/SECRETS`. A commit with the same inputs changes nothing.
    pub inputs: String,
    /// The [keys](StaticHash::key_of) of the jobs that commits have defined, and not yet removed.
    pub defined: Vec<u32>,
    /// The keys of the stored secrets that the files use.
    pub secrets: Vec<u32>,
    pub warnings: Vec<String>,
    /// The reason why the commit was undone. It is not tried again until its inputs change.
    pub failure: Option<String>,
    /// Set if the revision is that of a backup. `inputs` are then those of the head that it stands for.
    pub hold: Option<Hold>,
}

/// How a restored project relates to the head of its repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hold {
    /// No poll has read the head yet. The inputs are still those of the backup.
    Unseen,
    /// The head has the backup's files. No poll has seen the versions that the restore has given to the secrets.
    UnseenSecrets,
    /// The head has the backup's files, so a new value of a secret can be deployed.
    SameFiles,
    /// The head has other files, which only a later commit may deploy.
    OtherFiles,
}

impl PollRecord {
    fn has_files_of(&self, head: &str) -> bool {
        self.inputs.split('/').next() == head.split('/').next()
    }

    /// Makes a backup's record that of a restored project. `last` is the cluster's own record.
    pub fn restore(&mut self, last: Option<&Self>) {
        if self.hold == Some(Hold::OtherFiles) {
            // These were the inputs of a head that did not run.
            self.inputs.clear();
        }
        (self.hold, self.failure) = (Some(Hold::Unseen), None);
        if let Some(last) = last.filter(|last| last.hold != Some(Hold::Unseen)) {
            self.note_head(&last.inputs);
            if self.hold == Some(Hold::SameFiles) {
                self.hold = Some(Hold::UnseenSecrets);
            }
        }
    }

    /// Records the inputs of the first head after a restore. Returns whether that has changed the record.
    pub fn note_head(&mut self, head: &str) -> bool {
        self.hold = match (self.hold, self.has_files_of(head)) {
            (Some(Hold::Unseen | Hold::UnseenSecrets), true) => Some(Hold::SameFiles),
            (Some(Hold::Unseen), false) => {
                let text = "the project runs as in a backup, and differs from its repository; the next commit that changes it, or another `starling follow`, ends that";
                self.warnings = vec![text.to_owned()];
                Some(Hold::OtherFiles)
            }
            _ => return false,
        };
        head.clone_into(&mut self.inputs);
        true
    }

    /// Whether a restore keeps a head with these inputs from being applied.
    pub fn is_held_against(&self, head: &str) -> bool {
        match self.hold {
            None => false,
            Some(Hold::Unseen) => true,
            Some(Hold::SameFiles) => self.inputs == head,
            Some(Hold::UnseenSecrets | Hold::OtherFiles) => self.has_files_of(head),
        }
    }
}

/// A git branch or tag that a project is kept equal to.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Repository {
    pub url: String,
    /// Empty for the default branch.
    pub branch: String,
    /// The file or directory to apply.
    pub path: String,
    /// The name of a secret of the project, or empty.
    pub secret: String,
    pub every_ms: u64,
    /// The user whose permissions apply.
    pub user: String,
    /// Whether that user had the permissions of an admin node, and no credential.
    pub is_local: bool,
    /// The node to which all jobs are pinned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// The keys and kinds whose differences the user accepts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
}

/// The last `follow` command for a project. A later `down` ends it. Since protocol 16.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Follow {
    pub project: String,
    pub stamp: Stamp,
    pub repository: Option<Repository>,
}

/// The last commands for a service without a declaration. Each applies to the versions that were submitted before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// The ID of its first version.
    #[serde(rename = "j")]
    pub service: JobId,
    /// The time of the last `stop` or `start`, or zero.
    #[serde(rename = "s")]
    pub stopped: Time,
    /// The time of the last `scale`, or zero, and its count.
    #[serde(rename = "n")]
    pub scaled: (Time, u32),
}

impl Orders {
    pub fn last(&self) -> Time {
        self.stopped.max(self.scaled.0)
    }
}

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    Project(Project),
    Service(Arc<Service>),
    Revision(Arc<Revision>),
    /// Stored while another row refers to it.
    Definition(StaticHash, Arc<JobSpec>),
    Orders(Orders),
    Follow(Arc<Follow>),
}

/// A job of which no admin seems to take care.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    pub name: Name,
    pub job: JobId,
    pub version: Option<Version>,
}

/// A message about declarations and their updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeclaredMessage {
    /// The checksum of the table. A receiver with another one responds with [`Self::Buckets`].
    #[serde(rename = "s")]
    Sum(u64),
    /// The checksums of the table's parts, and whether they answer the receiver's. It responds with differing parts.
    Buckets(Vec<u64>, bool),
    Entries(Vec<Entry>),
    /// Rows of a command, with a number that [`Self::Stored`] echoes when they are on disk.
    Store(u64, Vec<Entry>),
    Stored(u64),
    /// Asks which of these jobs the receiver has a record of.
    Locate(Vec<JobId>),
    Located(Vec<JobId>),
    /// Asks a worker to hand a job to an admin.
    HandOver(JobId),
    /// Asks an admin whether these jobs should run.
    Orphans(Vec<Orphan>),
    /// The orphans that must stop, and the owners of the others.
    Directions(Vec<JobId>, Vec<Acting>),
    /// Asks a host to fetch the images, files and secrets of a job. It is repeated until [`Self::Fetched`] arrives.
    Fetch(JobId, Arc<JobSpec>),
    /// The end of a fetch, with its error.
    Fetched(JobId, Option<String>),
}

impl From<DeclaredMessage> for JobMessage {
    fn from(message: DeclaredMessage) -> Self {
        SharingMessage::Declared(message).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(inputs: &str) -> PollRecord {
        PollRecord {
            inputs: inputs.to_owned(),
            ..PollRecord::default()
        }
    }

    #[test]
    fn a_secret_ends_a_hold_only_if_the_head_has_the_restored_files() {
        for last in [None, Some(record("new/2"))] {
            let mut restored = record("old/1");
            restored.restore(last.as_ref());
            restored.note_head("new/3");
            assert!(restored.is_held_against("new/3") && restored.is_held_against("new/4"));
            assert!(!restored.is_held_against("newer/3"));
        }
        for last in [None, Some(record("old/2"))] {
            let mut restored = record("old/1");
            restored.restore(last.as_ref());
            restored.note_head("old/3");
            assert!(restored.is_held_against("old/3"));
            assert!(!restored.is_held_against("old/4") && !restored.is_held_against("new/3"));
        }
    }
}
