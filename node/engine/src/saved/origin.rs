//! The node and cluster that a stored state belongs to. Keys are separate files, so one may be lost or mixed up while
//! the state remains.

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, codec};

use super::MAX_NOTE;
use super::{
    AllocationRow, GrantRow, JobRow, SEEDS_KEY, Saved, SavedError, TaskRow, job_of, put, value_of,
};
use crate::effect::Save;
use crate::input::RecoveredTask;
use crate::job::Job;

const ORIGIN: &[u8] = b"m/origin";

/// The node and the cluster to which a saved state belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The node.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// The cluster's public name, if the state records it.
    #[serde(rename = "c", default)]
    pub cluster: Option<String>,
}

impl Origin {
    /// The row that records the origin.
    pub fn save(&self) -> Save {
        put(ORIGIN.to_vec(), self)
    }
}

/// A summary of the state that would be lost or duplicated if it were used by another node or cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateSummary {
    /// The state's origin. `None` if the version that wrote it recorded none.
    pub origin: Option<Origin>,
    /// Number of stored jobs.
    pub jobs: usize,
    /// Number of other known nodes.
    pub others: usize,
}

impl Saved {
    /// Summarizes the stored state without loading it.
    pub fn stock(&self) -> Result<StateSummary, SavedError> {
        let mut stock = StateSummary::default();
        let mut owners = SortedSet::new();
        let mut others = SortedSet::new();
        for (key, value) in &self.rows {
            match (key.as_slice(), key.get(..2)) {
                (ORIGIN, _) => stock.origin = Some(value_of(value, "origin")?),
                (SEEDS_KEY, _) => {
                    let seeds: Vec<(NodeId, Vec<String>)> = value_of(value, "address book")?;
                    others.extend(seeds.into_iter().map(|(node, _)| node));
                }
                (_, Some(b"j/")) => {
                    stock.jobs += 1;
                    owners.extend(value_of::<JobRow>(value, "job")?.owners);
                }
                _ => {}
            }
        }
        // This node is an owner of every stored job, under some ID.
        stock.others = match &stock.origin {
            Some(origin) => {
                others.extend(owners);
                others.remove(&origin.node);
                others.len()
            }
            None => others.len().max(owners.len().saturating_sub(1)),
        };
        Ok(stock)
    }

    /// Transfers the jobs that only this node owns to the ID `to`, after the node's key and with it its ID were lost.
    /// Jobs with other owners are left to those. Returns the changed rows to save.
    pub fn rename(&mut self, to: NodeId) -> Result<Vec<Save>, SavedError> {
        let mut former = SortedSet::new();
        let mut jobs = SortedSet::new();
        let mut changed = Vec::new();
        for (key, value) in &mut self.rows {
            if key.get(..2) != Some(b"j/") {
                continue;
            }
            let mut row: JobRow = value_of(value, "job")?;
            let (Some(id), &[from]) = (job_of(key), row.owners.as_slice()) else {
                continue;
            };
            if from == to {
                continue;
            }
            for node in [&mut row.taker, &mut row.actor, &mut row.teller] {
                replace(node, from, to);
            }
            row.owners = vec![to];
            former.insert(from);
            jobs.insert(id);
            changed.push(change(key, value, &row));
        }
        for (key, value) in &mut self.rows {
            if !job_of(key).is_some_and(|job| jobs.contains(&job)) {
                continue;
            }
            let save = match key.get(..2) {
                Some(b"t/") => {
                    let mut row: TaskRow = value_of(value, "task")?;
                    row.node = row.node.map(|node| renamed(node, &former, to));
                    change(key, value, &row)
                }
                Some(b"h/") => {
                    let mut row: AllocationRow = value_of(value, "allocation")?;
                    row.owner = renamed(row.owner, &former, to);
                    for owner in &mut row.owners {
                        *owner = renamed(*owner, &former, to);
                    }
                    change(key, value, &row)
                }
                Some(b"l/") => {
                    let mut row: GrantRow = value_of(value, "lease")?;
                    row.host = renamed(row.host, &former, to);
                    change(key, value, &row)
                }
                _ => continue,
            };
            changed.push(save);
        }
        Ok(changed)
    }
}

/// The executor's tasks, with their notes updated to name this node for the jobs that it owns alone. A note may date
/// from before a change of key.
pub(crate) fn held_by(
    me: NodeId,
    held: &[RecoveredTask],
    jobs: &SortedMap<JobId, Job>,
) -> Vec<RecoveredTask> {
    let mut held = held.to_vec();
    for task in &mut held {
        let alone = jobs
            .get(&task.task.job)
            .is_some_and(|job| job.owners == [me]);
        let Ok(mut row) = codec::decode_shared::<AllocationRow>(&task.note, MAX_NOTE) else {
            continue;
        };
        if alone && row.owner != me {
            (row.owner, row.owners) = (me, vec![me]);
            task.note = codec::encode(&row);
        }
    }
    held
}

fn renamed(node: NodeId, former: &SortedSet<NodeId>, to: NodeId) -> NodeId {
    if former.contains(&node) { to } else { node }
}

fn replace(node: &mut Option<NodeId>, from: NodeId, to: NodeId) {
    if *node == Some(from) {
        *node = Some(to);
    }
}

/// Replaces a row that was read.
fn change<T: Serialize>(key: &[u8], value: &mut Vec<u8>, row: &T) -> Save {
    *value = codec::encode(row);
    put(key.to_vec(), row)
}
