//! The log of network partitions: which nodes were unreachable and when, and the actions that this node took meanwhile.
//!
//! This is one node's view. Together with the other nodes' logs it shows the actions of each side. A crashed machine
//! looks the same from here, but its own records show that it was down.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_wire::job::Reconcile;
use starling_wire::{JobId, NodeId, TaskId, Time};

use crate::effect::Save;
use crate::saved;

/// Maximum number of records. The oldest is dropped first.
pub const MAX_PARTITIONS: usize = 16;
/// Maximum number of nodes, jobs, tasks and duplicates that one record lists. Further ones are only counted.
pub const MAX_NAMED: usize = 64;
/// Nodes that become unreachable within this interval belong to the same partition.
const MERGE_WINDOW: Duration = Duration::from_secs(5);

/// Two instances of a task that ran at the same time, one on each side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duplicate {
    /// The task.
    pub task: TaskId,
    /// The node of the instance that was kept.
    pub kept: NodeId,
    /// The node of the instance that was stopped.
    pub stopped: NodeId,
    /// The policy that chose between them.
    pub policy: Reconcile,
    /// Since when both ran, as far as their nodes reported.
    pub since: Time,
    /// When the stopped instance exited.
    pub until: Time,
}

/// A period during which some nodes were unreachable from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecord {
    /// When the first of them was marked dead.
    pub began: Time,
    /// The unreachable nodes, each with the time of its return.
    pub away: SortedMap<NodeId, Option<Time>>,
    /// Number of jobs that this node accepted meanwhile.
    pub accepted: u32,
    /// The first of them.
    pub jobs: Vec<JobId>,
    /// Number of tasks that this node rescheduled because their host or acting owner was unreachable.
    pub replaced: u32,
    /// The first of them.
    pub tasks: Vec<TaskId>,
    /// Number of those tasks that returned while their replacement was running.
    pub duplicated: u32,
    /// Total time for which duplicate instances ran.
    pub duplicate: Duration,
    /// The first of the duplicates.
    pub duplicates: Vec<Duplicate>,
}

impl PartitionRecord {
    /// When the last node returned. `None` while one is unreachable.
    pub fn ended(&self) -> Option<Time> {
        let back: Option<Vec<Time>> = self.away.values().copied().collect();
        back.and_then(|times| times.into_iter().max())
    }
}

/// This node's records of partitions, oldest first.
#[derive(Default)]
pub(crate) struct PartitionLog {
    all: VecDeque<PartitionRecord>,
    /// Whether there are unsaved changes.
    changed: bool,
}

impl PartitionLog {
    /// Restores the stored records.
    pub(crate) fn restored(log: Vec<PartitionRecord>) -> Self {
        Self {
            all: log.into_iter().take(MAX_PARTITIONS).collect(),
            changed: false,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PartitionRecord> {
        self.all.iter()
    }

    /// Returns the row to save, if there are unsaved changes.
    pub(crate) fn news(&mut self) -> Option<Save> {
        std::mem::take(&mut self.changed).then(|| saved::save_partitions(&self.all))
    }

    /// A node was marked dead.
    pub(crate) fn lost(&mut self, node: NodeId, now: Time) {
        self.changed = true;
        let together = self.all.back_mut().filter(|record| {
            now.since(record.began) <= MERGE_WINDOW
                && record.away.len() < MAX_NAMED
                && (record.ended().is_none() || record.away.contains_key(&node))
        });
        if let Some(record) = together {
            record.away.insert(node, None);
            return;
        }
        if self.all.len() == MAX_PARTITIONS {
            self.all.pop_front();
        }
        self.all.push_back(PartitionRecord {
            began: now,
            away: SortedMap::from([(node, None)]),
            accepted: 0,
            jobs: Vec::new(),
            replaced: 0,
            tasks: Vec::new(),
            duplicated: 0,
            duplicate: Duration::ZERO,
            duplicates: Vec::new(),
        });
    }

    /// A node is reachable again, or turns out to have left gracefully.
    pub(crate) fn back(&mut self, node: NodeId, now: Time) {
        for record in &mut self.all {
            if let Some(back @ None) = record.away.get_mut(&node) {
                *back = Some(now);
                self.changed = true;
            }
        }
    }

    /// This node accepted a job.
    pub(crate) fn accepted(&mut self, job: JobId) {
        for record in self
            .all
            .iter_mut()
            .filter(|record| record.ended().is_none())
        {
            self.changed = true;
            record.accepted += 1;
            if record.jobs.len() < MAX_NAMED {
                record.jobs.push(job);
            }
        }
    }

    /// Records a task that is rescheduled because `node`, its host or acting owner, is unreachable.
    pub(crate) fn displaced(&mut self, node: NodeId, task: TaskId) {
        let mut log = self.all.iter_mut().rev();
        if let Some(record) = log.find(|record| record.away.get(&node) == Some(&None)) {
            self.changed = true;
            record.replaced += 1;
            if record.tasks.len() < MAX_NAMED {
                record.tasks.push(task);
            }
        }
    }

    /// Records a duplicate that has been stopped or has finished. A result can arrive several times.
    pub(crate) fn duplicate(&mut self, duplicate: Duplicate) {
        let nodes = [duplicate.kept, duplicate.stopped];
        let record = self
            .all
            .iter_mut()
            .rev()
            .find(|record| nodes.iter().any(|node| record.away.contains_key(node)));
        let is_same = |known: &Duplicate| {
            known.task == duplicate.task
                && nodes.contains(&known.kept)
                && nodes.contains(&known.stopped)
        };
        if let Some(record) = record.filter(|record| !record.duplicates.iter().any(is_same)) {
            self.changed = true;
            record.duplicated += 1;
            record.duplicate += duplicate.until.since(duplicate.since);
            if record.duplicates.len() < MAX_NAMED {
                record.duplicates.push(duplicate);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn nodes_lost_together_share_a_record_that_ends_when_the_last_returns() {
        let (a, b, c) = (NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32]));
        let mut log = PartitionLog::default();
        log.accepted(JobId(1));
        log.lost(a, at(10));
        log.lost(b, at(11));
        log.accepted(JobId(2));
        log.displaced(
            b,
            TaskId {
                job: JobId(1),
                index: 0,
            },
        );
        log.back(a, at(30));
        assert_eq!(log.iter().next().and_then(PartitionRecord::ended), None);
        log.back(b, at(40));
        log.accepted(JobId(3));
        let left = TaskId {
            job: JobId(1),
            index: 1,
        };
        log.displaced(b, left);
        log.lost(c, at(41));
        let all: Vec<&PartitionRecord> = log.iter().collect();
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].ended(), Some(at(40)));
        assert_eq!(
            (all[0].jobs.as_slice(), all[0].replaced),
            ([JobId(2)].as_slice(), 1)
        );
        assert_eq!(all[1].ended(), None);
    }

    #[test]
    fn the_partition_log_is_bounded() {
        let node = NodeId([1; 32]);
        let mut log = PartitionLog::default();
        for round in 0..3 * MAX_PARTITIONS as u64 {
            log.lost(node, at(100 * round));
            for task in 0..2 * MAX_NAMED as u32 {
                let task = TaskId {
                    job: JobId(1),
                    index: task,
                };
                log.displaced(node, task);
                log.duplicate(Duplicate {
                    task,
                    kept: node,
                    stopped: node,
                    policy: Reconcile::Original,
                    since: at(0),
                    until: at(1),
                });
            }
            log.back(node, at(100 * round + 50));
        }
        assert_eq!(log.iter().count(), MAX_PARTITIONS);
        for record in log.iter() {
            assert_eq!(
                (record.replaced, record.tasks.len()),
                (2 * MAX_NAMED as u32, MAX_NAMED)
            );
            assert_eq!(
                (record.duplicated, record.duplicates.len()),
                (2 * MAX_NAMED as u32, MAX_NAMED)
            );
            assert_eq!(record.duplicate, Duration::from_secs(2 * MAX_NAMED as u64));
        }
    }
}
