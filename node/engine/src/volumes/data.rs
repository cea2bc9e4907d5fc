//! The state of the volume data on this node's disk: its identity, whether a copy has all writes, and its faults. None
//! of it is replicated.

use serde::{Deserialize, Serialize};
use starling_placement::Constraint;
use starling_sorted::{Order as _, SortedMap};
use starling_wire::quorum::MAX_USAGE_BYTES;
use starling_wire::{Epoch, NodeId, TaskId, Time, VolumeCopy, codec};

use crate::effect::Save;
use crate::input::{VolumeCheck, VolumeContent};
use crate::saved::volumes as rows;
use crate::volumes::groups::Usage;

/// Maximum number of jobs whose usage is remembered.
const MAX_USAGES: usize = 4_096;

/// The stored state of the data of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The term in which this node is the home; none if it is not the home.
    #[serde(rename = "t")]
    pub(crate) term: Option<u32>,
    /// The data on disk is not the volume's current data. The home restores a copy; another node sets it aside.
    #[serde(rename = "i")]
    pub(crate) invalid: bool,
    /// The last task belonged to a job that names its node.
    #[serde(rename = "n")]
    pub(crate) pinned: bool,
    /// The constraints of the last task's job, if that has no [`Usage`].
    #[serde(rename = "o", skip_serializing_if = "Vec::is_empty")]
    pub(crate) constraints: Vec<Constraint>,
    /// The job of the last task excluded the volume from backups.
    #[serde(rename = "k", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_without_backup: bool,
    /// Date since which writes may be missing from the copies.
    #[serde(rename = "w")]
    pub(crate) written: Time,
    /// Time of the first copy with all writes; none if a task has run since.
    #[serde(rename = "c")]
    pub(crate) copied: Option<Time>,
    /// The directory for processes and the container runtime's volume, each if tasks have used it.
    #[serde(rename = "s")]
    pub(crate) seen: [Option<Seen>; 2],
    /// The data is at least as new as the copy of this time. Earlier versions did not record it.
    #[serde(rename = "a", skip_serializing_if = "Option::is_none")]
    pub(crate) taken: Option<Time>,
    /// Open intervals in which no copy was made from this data, around restarts that not all members confirmed.
    #[serde(rename = "g", skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<(Time, Time)>,
    /// Tasks need a lease. After an upgrade or a user's override, that begins with the first one.
    #[serde(rename = "l", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_leased: bool,
    /// The executor may have an expiry for the tasks.
    #[serde(rename = "d", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_deadline: bool,
    /// The executor stops all tasks at the end of a short lease, also without the daemon.
    #[serde(rename = "f", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_enforced: bool,
    /// Other nodes name this one as the home, so an absent volume is lost and not new.
    #[serde(rename = "x", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) must_exist: bool,
    /// This node became the home for a task that has not started yet.
    #[serde(rename = "b", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unborn: bool,
    /// The data has more writes outside the copies than the policy allows.
    #[serde(rename = "v", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_diverged: bool,
    /// The node to which the volume is being handed over. It may become the home while this daemon is down.
    #[serde(rename = "h", skip_serializing_if = "Option::is_none")]
    pub(crate) heir: Option<NodeId>,
    /// The volume was handed over for a shutdown. A leftover from each reboot would fill the disks, so the old data is
    /// deleted once the new home has a copy.
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_redundant: bool,
}

/// The result of the last successful check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Seen {
    #[serde(rename = "e")]
    pub(crate) exists: bool,
    #[serde(rename = "d")]
    pub(crate) has_data: bool,
    #[serde(rename = "i")]
    pub(crate) identity: Option<u64>,
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub(crate) stamp: Option<Time>,
}

/// Why the data on the home cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Missing,
    Empty,
    /// Other data is in its place. It may be newer than the copies, so only a user can decide.
    Replaced,
    /// A copy has later writes.
    Outdated,
    /// A copy was being restored when the daemon ended.
    Incomplete,
}

impl Fault {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Missing => "its data is missing",
            Self::Empty => "it is empty, but had data",
            Self::Replaced => "its data was replaced by other data",
            Self::Outdated => "its data is older than its newest copy",
            Self::Incomplete => "a copy was only partly restored",
        }
    }
}

impl Seen {
    /// Compares a check with the previous one. `was_used` means that a task has run since the last check, and may
    /// have deleted its own files.
    fn compare(
        self,
        found: Option<VolumeContent>,
        was_used: bool,
        has_copies: bool,
    ) -> Result<Self, Fault> {
        let Some(found) = found else {
            return if self.exists {
                Err(Fault::Missing)
            } else {
                Ok(self)
            };
        };
        let identities = self.identity.zip(found.identity);
        let is_other = identities.is_some_and(|(before, now)| before != now);
        if found.is_empty && (is_other || (self.has_data && !was_used)) {
            return Err(Fault::Empty);
        }
        let is_earlier = found.identity.is_some() && found.stamp < self.stamp;
        if (is_other || is_earlier) && has_copies {
            return Err(Fault::Replaced);
        }
        Ok(Self {
            exists: true,
            has_data: !found.is_empty,
            identity: found.identity.or(self.identity),
            stamp: found.identity.map_or(self.stamp, |_| found.stamp),
        })
    }
}

/// The checks of the directory, or of the container runtime's volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checks {
    /// Start of the check in progress.
    pub(crate) pending: Option<Time>,
    /// That check is about other data than the volume has now.
    pub(crate) is_obsolete: bool,
    /// Start of the last check that was answered.
    pub(crate) last: Option<Time>,
    /// Why that check gave no result.
    pub(crate) error: Option<String>,
    pub(crate) fault: Option<Fault>,
    /// A task has run since the last check.
    pub(crate) was_used: bool,
    /// The last stamp that was requested. Some file systems cannot store it.
    pub(crate) stamped: Option<Time>,
}

/// One volume on this node.
#[derive(Debug, Default)]
pub(crate) struct LocalVolume {
    pub(crate) record: Record,
    pub(crate) checks: [Checks; 2],
    pub(crate) in_use: bool,
    /// When the last task ended.
    pub(crate) idle_since: Time,
    /// The data is being set aside or deleted.
    pub(crate) is_clearing: bool,
    /// A copy is due, whatever the age of the newest one.
    pub(crate) is_urgent: bool,
    pub(crate) is_overdue: bool,
    /// The node is shutting down, and the volume's tasks are to continue on another one.
    pub(crate) moves_at_shutdown: bool,
    /// The last failure, until the operation succeeds.
    pub(crate) error: Option<String>,
    /// Earliest time to retry that operation.
    pub(crate) retry: Time,
    /// A final copy has failed since the last task ended: a node that leaves does not wait for a retry.
    pub(crate) final_failed: bool,
    /// The nodes to which a copy has failed, and when it is retried.
    pub(crate) failed_holders: SortedMap<NodeId, Time>,
    /// The data was chosen since the daemon's start, so no copy outranks it.
    pub(crate) is_current: bool,
    pub(crate) is_outdated: bool,
    /// A task has used the data since the daemon's start.
    pub(crate) was_written: bool,
    /// When the last successful copy of this daemon began, in engine time.
    pub(crate) copy_begun: Option<Time>,
    /// This daemon has begun a copy.
    pub(crate) has_sent: bool,
    /// The task whose anonymous volume this one is.
    pub(crate) source: Option<(TaskId, Epoch)>,
}

impl LocalVolume {
    /// Why the home cannot use the data.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.record.term?;
        let checked = self.checks.iter().find_map(|checks| checks.fault);
        let outdated = (self.is_outdated && checked.is_none_or(|it| it == Fault::Replaced))
            .then_some(Fault::Outdated);
        outdated
            .or(checked)
            .or_else(|| self.record.invalid.then_some(Fault::Incomplete))
    }

    /// Whether the last check found files.
    pub(crate) fn has_data(&self) -> bool {
        self.record.seen.iter().flatten().any(|it| it.has_data)
    }

    /// The volume is now the anonymous volume of this task. That is another one after an update that starts first, or
    /// after a take-over.
    pub(crate) fn set_source(&mut self, task: TaskId, epoch: Epoch) {
        let form = usize::from(true);
        let pending = self.checks[form].pending;
        self.source = Some((task, epoch));
        self.record.seen[form] = Some(Seen::default());
        self.checks[form] = Checks {
            pending,
            is_obsolete: pending.is_some(),
            was_used: true,
            ..Checks::default()
        };
    }

    /// Decides whether the data is outdated. If only the record is, a check finds a later stamp.
    pub(crate) fn compare_with(&mut self, newest: Option<&VolumeCopy>) {
        let taken = Some(newest.map(|it| it.taken).unwrap_or_default());
        if self.is_current || self.record.taken.is_none() {
            self.record.taken = self.record.taken.max(taken);
        }
        self.is_outdated = self.record.taken < taken;
        for part in newest
            .filter(|_| self.is_outdated)
            .iter()
            .flat_map(|it| &it.parts)
        {
            let form = usize::from(part.in_engine);
            self.record.seen[form].get_or_insert_with(|| Seen {
                exists: true,
                ..Seen::default()
            });
            self.is_outdated &=
                self.checks[form].last.is_some() && self.checks[form].error.is_none();
        }
    }

    /// Applies the result of a check that began at `begun`.
    pub(crate) fn checked(&mut self, check: VolumeCheck, begun: Time, has_copies: bool) {
        let form = usize::from(check.in_engine);
        let (Some(seen), checks) = (&mut self.record.seen[form], &mut self.checks[form]) else {
            return;
        };
        checks.last = checks.last.max(Some(begun));
        checks.error = check.found.as_ref().err().cloned();
        let Ok(found) = check.found else { return };
        let compared = seen.compare(found, checks.was_used, has_copies);
        checks.fault = compared.err();
        *seen = compared.unwrap_or(*seen);
        self.record.taken = self.record.taken.max(seen.stamp);
        self.record.is_unborn &= !seen.has_data;
        checks.was_used &= compared.is_ok() && (self.in_use || begun < self.idle_since);
    }

    /// A task is about to write. `date` is the wall-clock time.
    pub(crate) fn begin_use(&mut self, in_engine: bool, date: Time) {
        let form = usize::from(in_engine);
        self.record.seen[form].get_or_insert_default();
        self.checks[form].was_used = true;
        if self.record.copied.take().is_some() || self.record.written == Time::ZERO {
            self.record.written = date;
        }
        // Before the first task, adopted data may still have belonged to the container of another tool.
        if self.final_failed && !self.was_written {
            self.failed_holders.clear();
            (self.error, self.retry) = (None, Time::ZERO);
        }
        (self.in_use, self.was_written, self.final_failed) = (true, true, false);
    }

    /// Accepts the current content on disk as the volume's data, which then needs a copy.
    pub(crate) fn accept(&mut self, now: Time, date: Time) {
        self.idle_since = now;
        for (seen, checks) in self.record.seen.iter_mut().zip(&mut self.checks) {
            *seen = seen.map(|_| Seen::default());
            *checks = Checks {
                was_used: seen.is_some(),
                ..Checks::default()
            };
        }
        (
            self.record.invalid,
            self.record.must_exist,
            self.record.has_diverged,
            self.record.is_unborn,
        ) = (false, false, false, false);
        (self.is_outdated, self.was_written) = (false, false);
        (self.record.heir, self.record.is_redundant) = (None, false);
        self.record.taken.get_or_insert_default();
        self.failed_holders.clear();
        (self.record.written, self.record.copied) = (date, None);
        (self.error, self.retry) = (None, Time::ZERO);
        (self.is_urgent, self.final_failed) = (true, false);
    }
}

/// All volumes that this node is the home of, or has stale data of.
#[derive(Debug, Default)]
pub(crate) struct LocalVolumes {
    pub(crate) all: SortedMap<String, LocalVolume>,
    pub(crate) usages: SortedMap<String, Usage>,
    /// The node drains with a deadline: idle volumes with copies move to other nodes.
    pub(crate) hands_over: bool,
    /// A write to the node's disk does not return, so the leases of its volumes are left to expire.
    pub(crate) disk_hangs: bool,
}

impl LocalVolumes {
    /// Changes a volume, and saves its record if that has changed.
    pub(crate) fn update<T>(
        &mut self,
        name: &str,
        saves: &mut Vec<Save>,
        change: impl FnOnce(&mut LocalVolume) -> T,
    ) -> T {
        let volume = self.all.entry(name.to_owned()).or_default();
        let before = volume.record.clone();
        let result = change(volume);
        if volume.record != before {
            saves.push(rows::save_record(name, Some(&volume.record)));
        }
        result
    }

    /// Whether data is being set aside or deleted.
    pub(crate) fn is_clearing(&self) -> bool {
        self.all.values().any(|volume| volume.is_clearing)
    }

    pub(crate) fn is_home(&self, name: &str) -> bool {
        let volume = self.all.get(name);
        volume.is_some_and(|volume| volume.record.term.is_some())
    }

    pub(crate) fn is_current(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|it| it.is_current)
    }

    pub(crate) fn has_usage(&self, name: &str) -> bool {
        self.usages.values().any(|it| it.volumes.contains(name))
    }

    /// The usages of a volume for other nodes, without commands. Those without a policy are dropped first to fit a message.
    pub(crate) fn encode_usages(&self, name: &str) -> Vec<u8> {
        let own = self.usages.iter().filter(|it| it.1.volumes.contains(name));
        let mut usages: Vec<_> = own.map(|(key, usage)| (key, usage.clone())).collect();
        usages.order_by_key(|it| it.1.policies.is_empty());
        usages
            .iter_mut()
            .flat_map(|it| it.1.policies.values_mut())
            .for_each(|it| it.before.clear());
        loop {
            let bytes = codec::encode(&usages);
            if bytes.len() <= MAX_USAGE_BYTES {
                return bytes;
            }
            usages.truncate(usages.len() / 2);
        }
    }

    /// Takes over the result of a previous home's [`Self::encode_usages`].
    pub(crate) fn adopt_usages(&mut self, bytes: &[u8], saves: &mut Vec<Save>) {
        let usages = codec::decode_shared::<Vec<(String, Usage)>>(bytes, MAX_USAGE_BYTES);
        for (key, usage) in usages.unwrap_or_default() {
            if self.usages.len() < MAX_USAGES && !self.usages.contains_key(&key) {
                saves.push(rows::save_usage(&key, Some(&usage)));
                self.usages.insert(key, usage);
            }
        }
    }

    /// Remembers how a job uses volumes. That replaces the usage of its earlier version, also under another name.
    pub(crate) fn note_usage(&mut self, (key, usage): (String, Usage), saves: &mut Vec<Save>) {
        let is_known = self.usages.get(&key) == Some(&usage);
        let is_here = usage.volumes.iter().any(|name| self.is_home(name));
        if is_known || !is_here {
            return;
        }
        let has_policies = !usage.policies.is_empty();
        if !has_policies && self.usages.contains_key(&key) && key.starts_with(':') {
            // Unnamed jobs and runs of different schedules share a key: a reader must not end a writer's copies.
            return;
        }
        self.retain_usages(saves, |other| {
            !(has_policies && other.volumes == usage.volumes && !other.policies.is_empty())
        });
        if self.usages.len() < MAX_USAGES || self.usages.contains_key(&key) {
            saves.push(rows::save_usage(&key, Some(&usage)));
            self.usages.insert(key, usage);
        }
    }

    /// Forgets the jobs that have no volume on this node any more.
    pub(crate) fn prune_usages(&mut self, saves: &mut Vec<Save>) {
        let all = std::mem::take(&mut self.all);
        let is_home = |name: &String| all.get(name).is_some_and(|v| v.record.term.is_some());
        self.retain_usages(saves, |usage| usage.volumes.iter().any(is_home));
        self.all = all;
    }

    fn retain_usages(&mut self, saves: &mut Vec<Save>, keep: impl Fn(&Usage) -> bool) {
        let dropped = self.usages.extract_if(.., |_, usage| !keep(usage));
        saves.extend(dropped.map(|(key, _)| rows::save_usage(&key, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_data_is_distinguished_from_data_that_a_task_has_deleted() {
        let seen = Seen {
            stamp: None,
            exists: true,
            has_data: true,
            identity: Some(1),
        };
        let found = |identity, is_empty| Some(VolumeContent::new(identity, is_empty));
        // The state on disk, whether a task has run, whether copies exist, and the fault.
        for (found, was_used, has_copies, fault) in [
            (None, true, false, Some(Fault::Missing)),
            (found(Some(1), false), false, true, None),
            (found(Some(1), true), true, true, None),
            (found(Some(1), true), false, false, Some(Fault::Empty)),
            (found(Some(2), true), true, false, Some(Fault::Empty)),
            (found(None, true), false, false, Some(Fault::Empty)),
            (found(Some(2), false), true, true, Some(Fault::Replaced)),
            (found(Some(2), false), false, false, None),
            (found(None, false), false, true, None),
        ] {
            let compared = seen.compare(found, was_used, has_copies);
            assert_eq!(compared.err(), fault, "{found:?} {was_used} {has_copies}");
        }
        assert!(Seen::default().compare(None, false, false).is_ok());
    }
}
