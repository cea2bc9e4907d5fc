//! Stored state for a simulated cluster that begins with jobs already placed.

use std::sync::Arc;

use starling_gossip::Seed;
use starling_placement::Resources;
use starling_placement::items::AssignedItem;
use starling_sorted::SortedMap;
use starling_wire::job::Partition;
use starling_wire::sharing::ProjectEntry;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Time, VolumeCopy, VolumeHome};

use super::{AllocationRow, GrantRow};
use crate::effect::Save;
use crate::epoch::FIRST_TERM;
use crate::job::{Job, Task, TaskState};
use crate::{epoch, saved};

/// The rows that the nodes of a cluster would have stored.
#[derive(Debug, Default)]
pub struct SyntheticState {
    shared: Vec<Save>,
    by_node: SortedMap<NodeId, Vec<Save>>,
}

impl SyntheticState {
    /// The epoch of all placements.
    pub fn epoch() -> Epoch {
        epoch::next_epoch(FIRST_TERM, 0)
    }

    /// Adds a job whose first tasks run with these nodes, sizes and items. The others are pending.
    pub fn add_job(
        &mut self,
        (id, spec): (JobId, &Arc<JobSpec>),
        (actor, owners): (NodeId, &[NodeId]),
        submitted: Time,
        placed: Vec<(NodeId, Resources, Vec<AssignedItem>)>,
    ) {
        let job = Job::new(id, Arc::clone(spec), actor, owners.to_vec(), submitted);
        let epoch = Self::epoch();
        for owner in owners {
            self.add(*owner, saved::save_job(&job));
        }
        for (index, (host, need, items)) in (0..).zip(placed) {
            let mut task = Task::new();
            (task.state, task.node, task.epoch) = (TaskState::Running, Some(host), epoch);
            task.started = Some(submitted);
            let row = AllocationRow {
                epoch,
                owner: actor,
                need,
                since: submitted,
                class: spec.class_name(),
                owners: owners.to_vec(),
                priority: Some(spec.priority()),
                items,
                needs_spec: false,
            };
            let task_id = job.task_id(index);
            self.add(actor, saved::save_task(task_id, &task));
            self.add(host, saved::save_allocation(task_id, &row));
            self.add(host, saved::save_spec(id, spec));
            for owner in owners.iter().filter(|_| spec.partition == Partition::Stop) {
                self.add(
                    *owner,
                    saved::save_grant(task_id, &GrantRow { epoch, host }),
                );
            }
        }
    }

    /// Adds a volume with its copies.
    pub fn add_volume(&mut self, home: &VolumeHome, copies: &[VolumeCopy]) {
        self.shared.push(saved::save_volume(home));
        self.shared.extend(copies.iter().map(saved::save_copy));
    }

    /// Adds a project's settings.
    pub fn add_project(&mut self, entry: &ProjectEntry) {
        self.shared.push(saved::save_project(entry));
    }

    /// Sets a node's address book, and whether it drains.
    pub fn add_node(&mut self, node: NodeId, peers: &[Seed], is_draining: bool) {
        self.add(node, saved::save_seeds(peers));
        for save in saved::save_draining(is_draining, None) {
            self.add(node, save);
        }
    }

    /// The keys and values on a node's disk.
    pub fn rows(&self, node: NodeId) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let own = self.by_node.get(&node).into_iter().flatten();
        let all = self.shared.iter().chain(own);
        all.filter_map(|save| Some((save.key.clone(), save.value.clone()?)))
    }

    fn add(&mut self, node: NodeId, save: Save) {
        self.by_node.entry(node).or_default().push(save);
    }
}
