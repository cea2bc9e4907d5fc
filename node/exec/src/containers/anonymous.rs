//! Volumes without a name: those that an image declares, and those that a job lists by path only.
//!
//! The runtime would delete them with their container. To keep the data across restarts and updates, each replica gets
//! a *slot*: one named volume per path. A task keeps its slot on this node. A task of a new version takes over a slot
//! whose task has exited. The daemon removes the slots of deleted jobs, unless the cluster has recorded their home.
//!
//! The cluster knows the volumes of a job's first task by the names of their rows. A copy or a backup of one is put into a
//! waiting slot, from which the next first task takes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self};
use std::io::{self};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::MountPoint;
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_replace::{Durability, replace};
use starling_runner::ExecError;
use starling_runner::launch::{REPLACES_LABEL, ROWS_LABEL, SERVICE_LABEL};
use starling_runner::runner::Key;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::local_data::{LocalData, plain_name};
use starling_wire::{Container, JobId, StaticHash, TaskId, Volume, codec};
use tokio::time::timeout;

use super::client::StartError;
use super::{Containers, Shared};
use crate::RuntimeError;

/// The directory with one file per slot, in the executors' directory.
const DIR: &str = "anonymous-volumes";
/// Maximum size of such a file, in bytes.
const MAX_FILE: usize = 1 << 20;
/// Maximum wait, in addition to the grace period, for a rolled-back task to end and return its slot.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);

/// The task that uses a slot, or used it last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct User {
    task: TaskId,
    /// See [`SERVICE_LABEL`].
    service: String,
    replaces: Option<JobId>,
}

impl User {
    /// None if the container's anonymous volumes are not kept.
    fn of(task: TaskId, container: &Container) -> Option<Self> {
        let labels = &container.runtime.labels;
        Some(Self {
            task,
            service: labels.get(SERVICE_LABEL)?.clone(),
            replaces: labels.get(REPLACES_LABEL).and_then(|job| job.parse().ok()),
        })
    }

    /// Stands for a task that has yet to start.
    const fn future(service: String) -> Self {
        let (job, index) = (JobId(0), 0);
        Self {
            task: TaskId { job, index },
            service,
            replaces: None,
        }
    }

    /// Whether this task may use a slot that `last` has used, once that has ended.
    fn may_follow(&self, last: &Self) -> bool {
        last.task == self.task || last.is_other_version(self)
    }

    /// Whether the two tasks belong to different versions of one job.
    fn is_other_version(&self, other: &Self) -> bool {
        let (job, other_job) = (self.task.job, other.task.job);
        let same_service = !self.service.is_empty() && self.service == other.service;
        let adjacent = self.replaces == Some(other_job) || other.replaces == Some(job);
        job != other_job && (same_service || adjacent)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Slot {
    user: User,
    /// The names of its volumes in the runtime.
    volumes: BTreeSet<String>,
    /// The same by their path in the container. Version 0.4.0 did not record it.
    #[serde(default)]
    paths: BTreeMap<String, String>,
    /// The paths of the volumes that the cluster knows, by the names of their rows.
    #[serde(default)]
    rows: BTreeMap<String, String>,
    /// Whether it only holds a volume for the next first task.
    #[serde(default)]
    is_waiting: bool,
}

impl Slot {
    /// The volume that a row stands for.
    fn volume_of(&self, row: &str) -> Option<&String> {
        self.paths.get(self.rows.get(row)?)
    }

    fn new(user: User, paths: BTreeMap<String, String>) -> Self {
        Self {
            user,
            volumes: paths.values().cloned().collect(),
            paths,
            rows: BTreeMap::new(),
            is_waiting: false,
        }
    }
}

/// The anonymous volumes of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountedVolumes {
    /// The task.
    pub task: TaskId,
    /// The paths in its container.
    pub paths: Vec<String>,
    /// False if the container ran before the daemon's start.
    pub has_just_started: bool,
}

/// The slots of this node, by name.
#[derive(Debug)]
pub(super) struct Slots {
    dir: PathBuf,
    slots: Mutex<SortedMap<String, Slot>>,
    /// The tasks whose volumes the daemon has yet to learn of.
    mounted: Mutex<SortedMap<TaskId, MountedVolumes>>,
}

impl Slots {
    /// Loads the slots. The volumes of an unreadable slot stay in the runtime.
    pub(super) fn open(dir: &Path) -> Result<Self, ExecError> {
        let dir = dir.join(DIR);
        let entries = fs::create_dir_all(&dir).and_then(|()| fs::read_dir(&dir));
        let entries = entries.map_err(|error| ExecError::io("open the directory", &dir, error))?;
        let slots = entries.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok();
            let name = name.filter(|name| !name.contains('.'))?;
            let slot = codec::decode_shared(&fs::read(entry.path()).ok()?, MAX_FILE).ok()?;
            Some((name, slot))
        });
        let slots = Mutex::new(slots.collect());
        Ok(Self {
            dir,
            slots,
            mounted: Mutex::default(),
        })
    }

    /// Notes that a task runs, if it has a slot.
    pub(super) fn note_running(&self, task: TaskId, has_just_started: bool) {
        let slots = self.slots.lock();
        if let Some(slot) = slots.values().find(|slot| slot.user.task == task) {
            let mounted = MountedVolumes {
                task,
                paths: slot.paths.keys().cloned().collect(),
                has_just_started,
            };
            self.mounted.lock().insert(task, mounted);
        }
    }

    /// Notes a container of an earlier daemon, and adds the paths of its volumes to a slot that lacks them.
    pub(super) fn note_adopted(&self, task: TaskId, mounts: &[MountPoint]) {
        for (name, slot) in self.slots.lock().iter_mut() {
            if slot.user.task != task || !slot.paths.is_empty() {
                continue;
            }
            for mount in mounts {
                let volume = mount
                    .name
                    .clone()
                    .filter(|name| slot.volumes.contains(name));
                slot.paths.extend(mount.destination.clone().zip(volume));
            }
            if let Err(error) = self.save(name, slot) {
                tracing::warn!(%task, %error, "cannot record the paths of anonymous volumes");
            }
        }
        self.note_running(task, false);
    }

    /// Gives a task its slot and returns the volume for each path. `running` are the other tasks on this node, and
    /// `fresh` is the name for a new slot. `rows` has the rows that the volumes stand for, by their paths.
    fn assign(
        &self,
        user: User,
        paths: BTreeSet<String>,
        rows: &BTreeMap<String, String>,
        running: impl FnOnce() -> SortedSet<TaskId>,
        fresh: String,
    ) -> io::Result<Vec<Volume>> {
        let mut slots = self.slots.lock();
        // Read under the lock, so that two tasks that start together see each other's choice.
        let running = running();
        let free = slots.iter().filter(|(_, slot)| {
            let last = &slot.user;
            !slot.is_waiting && !running.contains(&last.task) && user.may_follow(last)
        });
        let best = free.max_by_key(|(_, slot)| {
            let last = slot.user.task;
            let is_previous = Some(last.job) == user.replaces;
            (
                last == user.task,
                is_previous,
                last.index == user.task.index,
                rows.values().any(|row| slot.rows.contains_key(row)),
            )
        });
        let (name, mut slot) = match best {
            Some((name, slot)) => (
                name.clone(),
                Slot {
                    user,
                    ..slot.clone()
                },
            ),
            None => (fresh, Slot::new(user, BTreeMap::new())),
        };
        let mut emptied = Vec::new();
        for (path, row) in rows {
            for (waiting, other) in slots.iter().filter(|(_, other)| other.is_waiting) {
                if let Some(volume) = other.volume_of(row) {
                    slot.paths.insert(path.clone(), volume.clone());
                    slot.rows.insert(row.clone(), path.clone());
                    emptied.push(waiting.clone());
                }
            }
        }
        let mut mounts = Vec::new();
        for path in paths {
            let new = format!("starling-{name}-{}", hash(&path));
            let source = slot.paths.entry(path.clone()).or_insert(new).clone();
            slot.volumes.insert(source.clone());
            mounts.push(Volume {
                source,
                target: path,
                ..Volume::default()
            });
        }
        if slots.get(&name) != Some(&slot) {
            self.save(&name, &slot)?;
            slots.insert(name, slot);
        }
        for name in emptied {
            fs::remove_file(self.dir.join(&name))?;
            slots.remove(&name);
        }
        Ok(mounts)
    }

    /// The volume of the runtime that a row stands for, or else the name that it would get.
    fn volume_of(&self, row: &str) -> String {
        let slots = self.slots.lock();
        let known = slots.values().find_map(|slot| slot.volume_of(row));
        known.map_or_else(|| plain_name(row).into_owned(), String::clone)
    }

    /// Makes a row stand for the volume that a task has at its path.
    fn name(&self, row: &str, task: TaskId) -> io::Result<()> {
        let Some(data) = LocalData::parse(row) else {
            return Ok(());
        };
        for (name, slot) in self.slots.lock().iter_mut() {
            let mut paths = slot.paths.keys().filter(|_| slot.user.task == task);
            let path = paths.find(|path| data.at(path).name() == row).cloned();
            if slot.is_waiting || slot.rows.get(row) == path.as_ref() {
                continue;
            }
            match path {
                Some(path) => slot.rows.insert(row.to_owned(), path),
                None => slot.rows.remove(row),
            };
            self.save(name, slot)?;
        }
        Ok(())
    }

    /// Moves the volume of a row to a waiting slot, so that the next first task gets it whatever slot that task has.
    fn set_waiting(&self, row: &str) -> io::Result<()> {
        let Some(data) = LocalData::parse(row) else {
            return Ok(());
        };
        let volume = self.volume_of(row);
        let service = match &*data.project {
            "" => String::new(),
            project => format!("{project}/{}", data.job),
        };
        let paths = [(data.path.to_owned(), volume.clone())].into();
        let waiting = Slot {
            rows: [(row.to_owned(), data.path.to_owned())].into(),
            is_waiting: true,
            ..Slot::new(User::future(service), paths)
        };
        let (mut slots, waiting_name) = (self.slots.lock(), hash(row));
        self.save(&waiting_name, &waiting)?;
        for (name, slot) in slots.iter_mut() {
            if *name != waiting_name && slot.rows.remove(row).is_some() {
                slot.paths.retain(|_, own| *own != volume);
                slot.volumes.remove(&volume);
                self.save(name, slot)?;
            }
        }
        slots.insert(waiting_name, waiting);
        Ok(())
    }

    fn save(&self, name: &str, slot: &Slot) -> io::Result<()> {
        replace(
            &self.dir.join(name),
            &codec::encode(slot),
            Durability::Synced,
        )
    }
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&StaticHash::of(text.as_bytes()).0[..8])
}

/// The tasks with a container that may be running, apart from one placement.
fn running(shared: &Shared, except: Option<Key>) -> SortedSet<TaskId> {
    let tracked = shared.tracked.lock();
    let others = tracked.iter().filter(|(key, _)| Some(**key) != except);
    let running = others.filter(|(_, entry)| entry.ended.is_none());
    running.map(|((task, _), _)| *task).collect()
}

/// Waits until a task of the next version has returned the slot, if this task has no other. When an update is rolled
/// back, the old tasks start while the new ones are still stopping. `grace` is the time that those may take.
pub(super) async fn await_slot(shared: &Shared, key: Key, container: &Container, grace: Duration) {
    let Some(user) = User::of(key.0, container) else {
        return;
    };
    let is_taken = || {
        let slots = shared.slots.slots.lock();
        let mut users = slots.values().map(|slot| &slot.user);
        if !users.any(|last| last.replaces == Some(key.0.job)) {
            return false;
        }
        let running = running(shared, Some(key));
        let mut users = slots.values().map(|slot| &slot.user);
        !users.any(|last| user.may_follow(last) && !running.contains(&last.task))
    };
    let returned = async {
        loop {
            let ended = shared.progress.notified();
            if !is_taken() {
                return;
            }
            ended.await;
        }
    };
    if timeout(grace + RETURN_TIMEOUT, returned).await.is_err() {
        tracing::warn!(task = %key.0, "anonymous volumes are in use by the next version; creating new ones");
    }
}

/// Mounts the volumes of the task's slot in place of the container's anonymous volumes, if those are to be kept.
pub(super) fn mount(
    shared: &Shared,
    key: Key,
    container: &mut Container,
    declared: &[String],
) -> Result<(), StartError> {
    let (task, epoch) = key;
    let paths = container.anonymous_volumes(declared);
    let Some(user) = User::of(task, container).filter(|_| !paths.is_empty()) else {
        return Ok(());
    };
    // Several nodes may share one runtime.
    let fresh = hash(&format!("{} {task} {epoch}", shared.node));
    let others = || running(shared, Some(key));
    let label = container.runtime.labels.get(ROWS_LABEL);
    let data = label.and_then(|text| LocalData::parse(text));
    let rows = data.iter().filter(|_| task.index == 0).flat_map(|data| {
        let row = |path: &String| (path.clone(), data.at(path).name());
        Vec::from_iter(paths.iter().map(row))
    });
    let rows = rows.collect();
    let mounts = shared.slots.assign(user, paths, &rows, others, fresh);
    let mounts = mounts.map_err(|error| {
        StartError::Refused(format!(
            "cannot record the task's anonymous volumes: {error}"
        ))
    })?;
    container.runtime.options.own_volumes.clear();
    container.volumes.extend(mounts);
    Ok(())
}

impl Containers {
    /// The tasks with anonymous volumes that have started or were adopted since the last call.
    pub fn take_mounted_volumes(&self) -> Vec<MountedVolumes> {
        let mounted = std::mem::take(&mut *self.shared.slots.mounted.lock());
        mounted.into_values().collect()
    }

    /// The anonymous volumes of each service, `PROJECT/NAME`, by their paths.
    pub fn anonymous_volumes(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let slots = self.shared.slots.slots.lock();
        let all = slots
            .values()
            .map(|slot| (slot.user.service.clone(), slot.paths.clone()));
        all.collect()
    }

    /// Gives the next task of a service, `PROJECT/NAME`, these existing volumes by their paths. They replace those of its
    /// slot, which remain in the runtime.
    pub fn adopt_anonymous_volumes(
        &self,
        service: &str,
        paths: BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        let store = &self.shared.slots;
        let mut slots = store.slots.lock();
        let mut own = slots
            .iter_mut()
            .filter(|(_, slot)| slot.user.service == service)
            .peekable();
        if own.peek().is_some() {
            for (name, slot) in own {
                slot.paths.extend(paths.clone());
                store.save(name, slot).map_err(RuntimeError::VolumeRecord)?;
            }
            return Ok(());
        }
        let name = hash(&format!("{} {service} {paths:?}", self.shared.node));
        let slot = Slot::new(User::future(service.to_owned()), paths);
        store
            .save(&name, &slot)
            .map_err(RuntimeError::VolumeRecord)?;
        slots.insert(name, slot);
        Ok(())
    }

    /// The name under which this node has the data of a volume, or would put it. That of a named volume is its own.
    pub fn stored_name(&self, volume: &str) -> String {
        self.shared.slots.volume_of(volume)
    }

    /// The rows of this node's anonymous volumes.
    pub fn anonymous_rows(&self) -> Vec<String> {
        let slots = self.shared.slots.slots.lock();
        let rows = slots.values().flat_map(|slot| slot.rows.keys());
        rows.cloned().collect()
    }

    /// Makes a row stand for the anonymous volume that a task has at its path.
    pub fn name_anonymous_volume(&self, row: &str, task: TaskId) -> Result<(), RuntimeError> {
        let named = self.shared.slots.name(row, task);
        named.map_err(RuntimeError::VolumeRecord)
    }

    /// Prepares the replacement of a volume's data. The next first task of its job gets an anonymous one.
    pub fn expect_data(&self, volume: &str) -> Result<(), RuntimeError> {
        let set = self.shared.slots.set_waiting(volume);
        set.map_err(RuntimeError::VolumeRecord)
    }

    /// The jobs that have anonymous volumes on this node which no container uses, except those of the `kept` services.
    pub fn jobs_with_idle_volumes(&self, kept: &BTreeSet<String>) -> SortedSet<JobId> {
        let slots = self.shared.slots.slots.lock();
        let running = running(&self.shared, None);
        let slots = slots
            .values()
            .filter(|slot| !kept.contains(&slot.user.service));
        let tasks = slots.map(|slot| slot.user.task);
        let idle = tasks.filter(|task| !running.contains(task));
        idle.map(|task| task.job).collect()
    }

    /// Deletes the anonymous volumes of a job that is gone, except those of the `kept` services. A slot whose removal fails
    /// is kept for the next call.
    pub async fn remove_anonymous_volumes(
        &self,
        job: JobId,
        kept: &BTreeSet<String>,
    ) -> Result<(), RuntimeError> {
        let Slots { dir, slots, .. } = &self.shared.slots;
        // Without a runtime the removals below would do nothing and succeed.
        while self.shared.client.borrow().is_some() {
            let taken = {
                let mut slots = slots.lock();
                let running = running(&self.shared, None);
                let is_idle = |task: TaskId| task.job == job && !running.contains(&task);
                slots
                    .extract_if(.., |_, slot| {
                        is_idle(slot.user.task) && !kept.contains(&slot.user.service)
                    })
                    .next()
            };
            let Some((name, slot)) = taken else { break };
            for volume in &slot.volumes {
                if let Err(error) = self.delete_volume(volume).await {
                    slots.lock().insert(name, slot);
                    return Err(error);
                }
            }
            fs::remove_file(dir.join(name)).map_err(RuntimeError::VolumeRecord)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ROW: &str = "shop/db:volume:/db";

    const fn task(job: u64, index: u32) -> TaskId {
        let job = JobId(job);
        TaskId { job, index }
    }

    /// Starts a task with one anonymous volume, and returns the volume's name.
    fn start(
        slots: &Slots,
        task: TaskId,
        (service, replaces): (&str, Option<u64>),
        running: &[TaskId],
    ) -> String {
        let user = User {
            task,
            service: service.into(),
            replaces: replaces.map(JobId),
        };
        let fresh = hash(&format!("{task} {}", running.len()));
        let running = || running.iter().copied().collect();
        let rows = (task.index == 0).then(|| ("/db".into(), ROW.into()));
        let rows = rows.into_iter().collect();
        let mounts = slots.assign(user, ["/db".into()].into(), &rows, running, fresh);
        mounts.unwrap().remove(0).source
    }

    #[test]
    fn a_replica_reuses_only_its_own_volume() {
        let dir = tempfile::tempdir().unwrap();
        let slots = Slots::open(dir.path()).unwrap();
        let db = ("shop/db", None);
        let first = start(&slots, task(1, 0), db, &[]);
        // The first replica has crashed, and is about to restart.
        let second = start(&slots, task(1, 1), db, &[]);
        assert_ne!(first, second);
        assert_ne!(start(&slots, task(9, 0), ("home/db", None), &[]), first);
        let slots = Slots::open(dir.path()).unwrap();
        assert_eq!(start(&slots, task(1, 0), db, &[task(1, 1)]), first);
        // A second placement of one task does not share the volume either.
        assert_ne!(start(&slots, task(1, 0), db, &[task(1, 0)]), first);
    }

    #[test]
    fn restored_data_goes_to_the_next_first_task_whatever_slot_it_had() {
        let dir = tempfile::tempdir().unwrap();
        let slots = Slots::open(dir.path()).unwrap();
        let db = ("shop/db", None);
        let stale = start(&slots, task(1, 0), db, &[]);
        slots.set_waiting(ROW).unwrap();
        let restored = slots.volume_of(ROW);
        assert_ne!(restored, stale);
        let slots = Slots::open(dir.path()).unwrap();
        assert_ne!(start(&slots, task(1, 1), db, &[]), restored);
        assert_eq!(start(&slots, task(1, 0), db, &[]), restored);
        // An update that starts first gets another volume, which counts once the engine names it.
        let next = start(&slots, task(2, 0), db, &[task(1, 0), task(1, 1)]);
        assert_eq!(slots.volume_of(ROW), restored);
        slots.name(ROW, task(2, 0)).unwrap();
        assert_eq!(Slots::open(dir.path()).unwrap().volume_of(ROW), next);
        assert_ne!(next, restored);
    }

    #[test]
    fn volumes_pass_to_the_next_version_and_back() {
        for service in ["shop/db", ""] {
            let dir = tempfile::tempdir().unwrap();
            let slots = Slots::open(dir.path()).unwrap();
            let (old, new) = ((service, None), (service, Some(1)));
            let first = start(&slots, task(1, 0), old, &[]);
            let second = start(&slots, task(1, 1), old, &[task(1, 0)]);
            // An update stops the last replica first.
            assert_eq!(start(&slots, task(2, 0), new, &[task(1, 0)]), second);
            assert_eq!(start(&slots, task(1, 1), old, &[task(1, 0)]), second);
            assert_eq!(start(&slots, task(2, 0), new, &[]), first);
            // Without `replaces`, only a project and a name identify the next version.
            let later = start(&slots, task(3, 0), old, &[]);
            assert_eq!(later == first, !service.is_empty());
        }
    }
}
