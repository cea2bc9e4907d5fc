//! The engine's stored state: keys, values, and reading them back.
//!
//! A key begins with a letter for its kind, so that each kind is a range: `m` metadata, `j` job, `t` task, `h`
//! allocation, `s` spec of a job with allocations, `o` observation, `l` granted lease, `c` tombstone, `v` volume home,
//! `w` volume copy, `p` project, `a` proofs of a job, `d` declaration.
//! Values are CBOR with named fields, and older versions skip unknown ones.

pub(crate) mod members;
mod origin;
pub(crate) mod proofs;
#[cfg(test)]
mod released;
mod synthetic;
pub(crate) mod trust;
pub(crate) mod volumes;

use std::collections::VecDeque;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_gossip::Seed;
use starling_placement::items::AssignedItem;
use starling_placement::{ClassId, Priority, Resources};
use starling_sorted::SortedMap;
use starling_wire::declared::Entry;
use starling_wire::removals::Removal;
use starling_wire::sharing::ProjectEntry;
use starling_wire::sizing::SizingReplica;
use starling_wire::{
    Epoch, JobId, JobSpec, NodeId, Outcome, Scale, TaskId, Time, UpdateProgress, VolumeCopy,
    VolumeHome, codec,
};

use crate::declared::Key;
use crate::effect::Save;
use crate::epoch::FIRST_TERM;
use crate::input::RecoveredTask;
use crate::job::{Completion, Job, JobState, StoredTask, Task, TaskState};
use crate::partitions::PartitionRecord;
use crate::proofs::Received;
pub(crate) use origin::held_by;
pub use origin::{Origin, StateSummary};
pub use synthetic::SyntheticState;

/// The state that the driver found at startup.
#[derive(Clone, Debug, Default)]
pub struct Saved {
    /// Everything that was saved and not removed.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// The placements that the executor holds.
    pub held: Vec<RecoveredTask>,
}

/// A stored value is unreadable. The engine refuses to start, so that the value is not lost.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the stored {what}")]
pub struct SavedError {
    what: &'static str,
    #[source]
    source: Option<codec::CodecError>,
}

/// Maximum size of a stored value, in bytes.
const MAX_VALUE: usize = 1 << 20;

const INCARNATION: &[u8] = b"m/incarnation";
const SEEDS_KEY: &[u8] = b"m/book";
const PARTITIONS_KEY: &[u8] = b"m/cuts";
const REMOVALS_KEY: &[u8] = b"m/removed";
const SLEEPERS_KEY: &[u8] = b"m/sleepers";
const DRAINING: &[u8] = b"m/draining";
const DRAIN_DEADLINE: &[u8] = b"m/drain-deadline";

#[derive(Serialize, Deserialize)]
struct JobRow {
    spec: JobSpec,
    owners: Vec<NodeId>,
    term: u32,
    submitted: Time,
    finished: Option<Time>,
    #[serde(default)]
    over_since: Option<Time>,
    stopping: bool,
    /// `None` means the first owner.
    #[serde(default)]
    taker: Option<NodeId>,
    /// `None` means the first owner.
    #[serde(default)]
    actor: Option<NodeId>,
    #[serde(default)]
    former: Vec<NodeId>,
    #[serde(default)]
    settled: bool,
    #[serde(default)]
    teller: Option<NodeId>,
    #[serde(default, skip_serializing_if = "is_never")]
    planned: u64,
    #[serde(default, skip_serializing_if = "UpdateProgress::is_none")]
    update: UpdateProgress,
    #[serde(default, skip_serializing_if = "Scale::is_original")]
    scale: Scale,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_version: Option<JobId>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde hands it over by reference.
const fn is_never(second: &u64) -> bool {
    *second == 0
}

#[derive(Serialize, Deserialize)]
struct TaskRow {
    #[serde(rename = "s")]
    state: u8,
    #[serde(rename = "n")]
    node: Option<NodeId>,
    #[serde(rename = "e")]
    epoch: Epoch,
    #[serde(rename = "a", default)]
    attempts: u32,
    #[serde(rename = "m", default)]
    moves: u32,
    #[serde(rename = "o", default)]
    outcome: Option<Outcome>,
    #[serde(rename = "b", default)]
    started: Option<Time>,
    #[serde(rename = "f", default)]
    ended: Option<Time>,
    #[serde(rename = "r", default)]
    ran_us: Option<u64>,
    #[serde(rename = "h", default)]
    halting: bool,
    #[serde(rename = "g", default, skip_serializing_if = "is_zero")]
    generation: u32,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde hands it over by reference.
const fn is_zero(value: &u32) -> bool {
    *value == 0
}

/// The stored form of an allocation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AllocationRow {
    #[serde(rename = "e")]
    pub(crate) epoch: Epoch,
    #[serde(rename = "o")]
    pub(crate) owner: NodeId,
    #[serde(rename = "n")]
    pub(crate) need: Resources,
    #[serde(rename = "s", default)]
    pub(crate) since: Time,
    /// The name of its class. Empty in rows from older versions.
    #[serde(rename = "k", default)]
    pub(crate) class: String,
    /// The job's owners. If empty, `owner` is the only one.
    #[serde(rename = "w", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) owners: Vec<NodeId>,
    /// The task's priority. `None` if it is never preempted.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<Priority>,
    #[serde(rename = "i", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) items: Vec<AssignedItem>,
    /// In an executor's note: whether the task is stopped if the spec is lost, because its host could not serve or size it.
    #[serde(rename = "x", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_spec: bool,
}

/// The host that an owner has leased a task to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GrantRow {
    #[serde(rename = "e")]
    pub(crate) epoch: Epoch,
    #[serde(rename = "n")]
    pub(crate) host: NodeId,
}

/// Marks a finished job whose record has been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tombstone {
    pub(crate) since: Time,
    /// The job was an incomplete update that no user had stopped. Another owner may have completed it during a partition.
    pub(crate) is_provisional: bool,
}

/// Maximum size in bytes of a note that the executor returns.
pub(crate) const MAX_NOTE: usize = 32 << 10;

/// The decoded stored state.
#[derive(Default)]
pub(crate) struct Read {
    pub(crate) incarnation: u32,
    pub(crate) seeds: Vec<Seed>,
    /// The capacity that is kept for sleeping services.
    pub(crate) sleepers: Vec<(ClassId, Resources)>,
    pub(crate) draining: bool,
    pub(crate) drain_deadline: Option<Time>,
    pub(crate) jobs: SortedMap<JobId, Job>,
    pub(crate) held: SortedMap<TaskId, AllocationRow>,
    /// Observations by tag, as they were signed; gossip reads them.
    pub(crate) observations: Vec<(u64, Vec<u8>)>,
    /// Leases that were granted.
    pub(crate) grants: SortedMap<TaskId, GrantRow>,
    /// The specs of the jobs with allocations.
    pub(crate) specs: SortedMap<JobId, JobSpec>,
    /// Tombstones of deleted jobs.
    pub(crate) closed: Vec<(JobId, Tombstone)>,
    /// Partition records, oldest first.
    pub(crate) partitions: Vec<PartitionRecord>,
    pub(crate) volumes: Vec<VolumeHome>,
    pub(crate) copies: Vec<VolumeCopy>,
    pub(crate) projects: Vec<ProjectEntry>,
    pub(crate) proofs: SortedMap<JobId, Received>,
    pub(crate) removals: Vec<Removal>,
    pub(crate) declarations: Vec<Entry>,
}

impl Saved {
    pub(crate) fn read(&self) -> Result<Read, SavedError> {
        let mut read = Read::default();
        let (mut tasks, mut sizings) = (Vec::new(), Vec::new());
        for (key, value) in &self.rows {
            match (key.as_slice(), key.get(..2)) {
                (INCARNATION, _) => read.incarnation = value_of(value, "incarnation")?,
                (SEEDS_KEY, _) => {
                    let seeds: Vec<(NodeId, Vec<String>)> = value_of(value, "address book")?;
                    read.seeds = seeds
                        .into_iter()
                        .map(|(node, addrs)| Seed { node, addrs })
                        .collect();
                }
                // A damaged partition log must not keep the node from starting.
                (PARTITIONS_KEY, _) => {
                    read.partitions = value_of(value, "partitions").unwrap_or_default()
                }
                (REMOVALS_KEY, _) => read.removals = value_of(value, "removed nodes")?,
                (SLEEPERS_KEY, _) => {
                    read.sleepers = value_of(value, "sleepers").unwrap_or_default()
                }
                (DRAINING, _) => read.draining = value_of(value, "draining mark")?,
                (DRAIN_DEADLINE, _) => {
                    read.drain_deadline = Some(value_of(value, "drain deadline")?);
                }
                (key, Some(b"j/")) => {
                    let id = job_of(key).ok_or(bad_key("job key"))?;
                    read.jobs.insert(id, job(id, value_of(value, "job")?));
                }
                (key, Some(b"s/")) => {
                    let id = job_of(key).ok_or(bad_key("spec key"))?;
                    read.specs.insert(id, value_of(value, "spec")?);
                }
                (key, Some(b"a/")) => read.proofs.extend(proofs::read(key, value)),
                (key, Some(b"z/")) => sizings.push((job_of(key), value_of(value, "sizing state")?)),
                (key, Some(b"c/")) => {
                    let id = job_of(key).ok_or(bad_key("tombstone key"))?;
                    let tombstone = Tombstone {
                        since: value_of(value, "tombstone")?,
                        is_provisional: key == closed_key(id, true),
                    };
                    read.closed.push((id, tombstone));
                }
                (_, Some(b"v/")) => read.volumes.push(value_of(value, "home of a volume")?),
                (_, Some(b"w/")) => read.copies.push(value_of(value, "copy of a volume")?),
                (_, Some(b"p/")) => read.projects.push(value_of(value, "project")?),
                (_, Some(b"d/")) => read.declarations.push(value_of(value, "declaration")?),
                (key, Some(b"t/")) => {
                    let id = task_of(key).ok_or(bad_key("task key"))?;
                    tasks.push((id, value_of::<TaskRow>(value, "task")?));
                }
                (key, Some(b"h/")) => {
                    let id = task_of(key).ok_or(bad_key("allocation key"))?;
                    read.held.insert(id, value_of(value, "allocation")?);
                }
                (key, Some(b"l/")) => {
                    let id = task_of(key).ok_or(bad_key("lease key"))?;
                    read.grants.insert(id, value_of(value, "lease")?);
                }
                (key, Some(b"o/")) => {
                    let tag = key.get(2..).and_then(|tag| tag.try_into().ok());
                    let tag = tag
                        .map(u64::from_be_bytes)
                        .ok_or(bad_key("observation key"))?;
                    read.observations.push((tag, value.clone()));
                }
                _ => {}
            }
        }
        read.add_sizings(&sizings);
        read.add_tasks(tasks);
        Ok(read)
    }
}

const fn bad_key(what: &'static str) -> SavedError {
    SavedError { what, source: None }
}

impl Read {
    fn add_sizings(&mut self, sizings: &[(Option<JobId>, SizingReplica)]) {
        for (id, sizing) in sizings {
            if let Some(job) = id.and_then(|id| self.jobs.get_mut(&id)) {
                job.restore_sizing(Some(sizing));
            }
        }
    }

    /// Adds the tasks to their jobs, and derives each job's state.
    fn add_tasks(&mut self, tasks: Vec<(TaskId, TaskRow)>) {
        for (id, row) in tasks {
            let Some(job) = self.jobs.get_mut(&id.job) else {
                continue;
            };

            let Some(mut task) = job.task_mut(id.index) else {
                continue;
            };
            task.restore(StoredTask {
                state: state_of(row.state),
                node: row.node,
                epoch: row.epoch,
                attempts: row.attempts,
                moves: row.moves,
                outcome: row.outcome,
                started: row.started,
                ended: row.ended,
                ran: row.ran_us.map(Duration::from_micros),
                halting: row.halting,
                generation: row.generation,
            });
        }
        for job in self.jobs.values_mut() {
            let over = job.counts.open() == 0;
            let generations = job.tasks.iter().map(|task| task.generation());
            job.generation = generations.max().unwrap_or(0);
            job.state = match (job.state, over) {
                (JobState::Stopping, true) => JobState::Stopped,
                (JobState::Active, true) => JobState::Finished,
                (state, _) => state,
            };
        }
    }
}

pub(crate) fn save_incarnation(incarnation: u32) -> Save {
    put(INCARNATION.to_vec(), &incarnation)
}

pub(crate) fn save_seeds(seeds: &[Seed]) -> Save {
    let seeds: Vec<_> = seeds.iter().map(|seed| (seed.node, &seed.addrs)).collect();
    put(SEEDS_KEY.to_vec(), &seeds)
}

pub(crate) fn save_partitions(partitions: &VecDeque<PartitionRecord>) -> Save {
    put(PARTITIONS_KEY.to_vec(), partitions)
}

pub(crate) fn save_removals(entries: &[Removal]) -> Save {
    put(REMOVALS_KEY.to_vec(), &entries)
}

pub(crate) fn save_sleepers(sleepers: &[(ClassId, Resources)]) -> Save {
    put(SLEEPERS_KEY.to_vec(), &sleepers)
}

pub(crate) fn save_draining(on: bool, deadline: Option<Time>) -> [Save; 2] {
    let key = DRAIN_DEADLINE.to_vec();
    let until = match deadline {
        Some(deadline) => put(key, &deadline),
        None => remove(key),
    };
    [put(DRAINING.to_vec(), &on), until]
}

pub(crate) fn save_job(job: &Job) -> Save {
    put(
        job_key(job.id),
        &JobRow {
            spec: (*job.spec).clone(),
            owners: job.owners.clone(),
            term: job.term,
            submitted: job.submitted,
            finished: job.finished,
            over_since: job.over_since,
            stopping: matches!(job.state, JobState::Stopping | JobState::Stopped),
            taker: Some(job.taker),
            actor: Some(job.actor),
            former: job.former.clone(),
            settled: job.fully_replicated,
            teller: job.completion.announcer(),
            planned: job.planned,
            update: job.update,
            scale: job.scale,
            first_version: job.first_version,
        },
    )
}

/// Stores the number of task slots and the calibration of a job with sizing settings.
pub(crate) fn save_sizing(job: &Job) -> Option<Save> {
    Some(put(sizing_key(job.id), &job.sizing_replica()?))
}

/// Removes a job and its tasks.
pub(crate) fn forget_job(job: &Job) -> impl Iterator<Item = Save> {
    let id = job.id;
    let tasks = (0..job.len())
        .filter(|&index| {
            job.task(index)
                .is_some_and(|task| task.epoch != 0 || task.has_replicated_state())
        })
        .map(move |index| remove(task_key(b"t/", TaskId { job: id, index })))
        .collect::<Vec<_>>();
    let has_sizing = job.sizing_replica().is_some() || !job.scale.is_original();
    let sizing = has_sizing.then(|| remove(sizing_key(id)));
    tasks.into_iter().chain(sizing).chain([remove(job_key(id))])
}

pub(crate) fn save_task(id: TaskId, task: &Task) -> Save {
    put(
        task_key(b"t/", id),
        &TaskRow {
            state: state_number(task.state),
            node: task.node,
            epoch: task.epoch,
            attempts: task.attempts,
            moves: task.moves,
            outcome: task.outcome.clone(),
            started: task.started,
            ended: task.ended,
            ran_us: task
                .ran
                .map(|ran| u64::try_from(ran.as_micros()).unwrap_or(u64::MAX)),
            halting: task.halting,
            generation: task.generation(),
        },
    )
}

pub(crate) fn save_allocation(id: TaskId, row: &AllocationRow) -> Save {
    put(task_key(b"h/", id), row)
}

pub(crate) fn forget_allocation(id: TaskId) -> Save {
    remove(task_key(b"h/", id))
}

pub(crate) fn save_grant(id: TaskId, row: &GrantRow) -> Save {
    put(task_key(b"l/", id), row)
}

pub(crate) fn forget_grant(id: TaskId) -> Save {
    remove(task_key(b"l/", id))
}

/// An observation as it was signed, or none to remove it.
pub(crate) fn save_observation(tag: u64, value: Option<Vec<u8>>) -> Save {
    let key = [b"o/".as_slice(), &tag.to_be_bytes()].concat();
    Save {
        key,
        value,
        lazy: false,
    }
}

/// Stores the spec of a hosted job, so that a machine that boots alone can restart its tasks.
pub(crate) fn save_spec(id: JobId, spec: &JobSpec) -> Save {
    put(spec_key(id), spec)
}

pub(crate) fn forget_spec(id: JobId) -> Save {
    remove(spec_key(id))
}

pub(crate) fn save_copy(copy: &VolumeCopy) -> Save {
    put(copy_key(&copy.volume, &copy.node), copy)
}

pub(crate) fn forget_copy((volume, node): (String, NodeId)) -> Save {
    remove(copy_key(&volume, &node))
}

fn copy_key(volume: &str, node: &NodeId) -> Vec<u8> {
    [b"w/", volume.as_bytes(), b"/", &node.0].concat()
}

pub(crate) fn save_volume(home: &VolumeHome) -> Save {
    put([b"v/".as_slice(), home.volume.as_bytes()].concat(), home)
}

pub(crate) fn save_project(entry: &ProjectEntry) -> Save {
    put([b"p/".as_slice(), entry.name.as_bytes()].concat(), entry)
}

/// Stores or removes a row of the table of declarations.
pub(crate) fn save_declaration(key: &Key, entry: Option<&Entry>) -> Save {
    Save {
        key: [b"d/".as_slice(), &codec::encode(key)].concat(),
        value: entry.map(codec::encode),
        lazy: false,
    }
}

/// Stores the tombstone of a finished job.
pub(crate) fn save_closed(id: JobId, tombstone: Tombstone) -> Save {
    put(closed_key(id, tombstone.is_provisional), &tombstone.since)
}

pub(crate) fn forget_closed(id: JobId, tombstone: Tombstone) -> Save {
    remove(closed_key(id, tombstone.is_provisional))
}

fn job(id: JobId, row: JobRow) -> Job {
    let first = row.owners.first().copied().unwrap_or(NodeId([0; 32]));
    let taker = row.taker.unwrap_or(first);
    let actor = row.actor.unwrap_or(first);
    let scale = row.scale;
    let mut job = Job {
        actor,
        // Terms began at 1 in rows that were written before terms identified their owner.
        term: row.term.max(FIRST_TERM),
        finished: row.finished,
        over_since: row.over_since.or(row.finished),
        state: if row.stopping {
            JobState::Stopping
        } else {
            JobState::Active
        },
        durable: true,
        former: row.former,
        fully_replicated: row.settled,
        planned: row.planned,
        update: row.update,
        first_version: row.first_version,
        completion: Completion::restored(row.teller),
        ..Job::new(id, row.spec.into(), taker, row.owners, row.submitted)
    };
    job.rescale(scale);
    job
}

const fn state_number(state: TaskState) -> u8 {
    match state {
        TaskState::Pending => 0,
        TaskState::Starting => 1,
        TaskState::Running => 2,
        TaskState::Succeeded => 3,
        TaskState::Failed => 4,
        TaskState::Stopped => 5,
    }
}

const fn state_of(number: u8) -> TaskState {
    match number {
        1 => TaskState::Starting,
        2 => TaskState::Running,
        3 => TaskState::Succeeded,
        4 => TaskState::Failed,
        5 => TaskState::Stopped,
        _ => TaskState::Pending,
    }
}

fn put<T: Serialize>(key: Vec<u8>, value: &T) -> Save {
    Save {
        key,
        value: Some(codec::encode(value)),
        lazy: false,
    }
}

const fn remove(key: Vec<u8>) -> Save {
    Save {
        key,
        value: None,
        lazy: false,
    }
}

fn value_of<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, SavedError> {
    codec::decode_shared(bytes, MAX_VALUE).map_err(|source| SavedError {
        what,
        source: Some(source),
    })
}

fn job_key(id: JobId) -> Vec<u8> {
    [b"j/".as_slice(), &id.0.to_be_bytes()].concat()
}

fn sizing_key(id: JobId) -> Vec<u8> {
    [b"z/".as_slice(), &id.0.to_be_bytes()].concat()
}

fn spec_key(id: JobId) -> Vec<u8> {
    [b"s/".as_slice(), &id.0.to_be_bytes()].concat()
}

/// Older versions ignore the suffix of a provisional tombstone.
fn closed_key(id: JobId, is_provisional: bool) -> Vec<u8> {
    let suffix: &[u8] = if is_provisional { b"p" } else { b"" };
    [b"c/".as_slice(), &id.0.to_be_bytes(), suffix].concat()
}

fn task_key(kind: &[u8], id: TaskId) -> Vec<u8> {
    [kind, &id.job.0.to_be_bytes(), &id.index.to_be_bytes()].concat()
}

fn job_of(key: &[u8]) -> Option<JobId> {
    Some(JobId(u64::from_be_bytes(key.get(2..10)?.try_into().ok()?)))
}

fn task_of(key: &[u8]) -> Option<TaskId> {
    let index = u32::from_be_bytes(key.get(10..14)?.try_into().ok()?);
    Some(TaskId {
        job: job_of(key)?,
        index,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
