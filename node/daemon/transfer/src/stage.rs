//! Stages a task's files before it starts: they are fetched and placed in the task's directory, where the executor then
//! starts the task. A stop cancels staging. The directory is deleted once the task's exit has been recorded.

mod mounts;
mod prefetch;
mod scratch;

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use starling_content::Owner;
use starling_content::items::Item;
use starling_content::task_dir::{Layout, MOUNTS, TASK_DIR};
use starling_engine::Engine;
use starling_exec::{ExecEvent, Executor, Executors, Launch, PASSABLE, TaskLimits};
use starling_peer::content::ExportSource;
use starling_secrets::Secrets;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::content::CONTAINER_TASK_DIR;
use starling_wire::{Epoch, JobFile, JobSpec, Outcome, Restart, TaskId, codec};
use tokio::sync::{mpsc, watch};

use super::{Contents, FetchError, Label};

/// The parent of all staging directories, inside the executors' directory.
const FILES: &str = "files";
/// The file that stores the `collect` patterns.
const PATTERNS: &str = "collect";
/// Maximum size of that file in bytes.
const MAX_NOTE: usize = 64 << 10;
/// The subdirectory for virtual machine files fetched from other nodes.
const FETCHED_DIR: &str = "brought";
/// The environment variable with the task's directory.
const VARIABLE: &str = "STARLING_DIR";
/// The environment variable with the directory of its secret files.
const SECRETS_VARIABLE: &str = "STARLING_SECRETS";
/// Capacity of the event queue to the driver.
const EVENTS: usize = 1024;
/// Maximum number of staging attempts if cached content turns out to be corrupt.
const MAX_ATTEMPTS: u32 = 3;

/// The error when a stop cancels staging.
const STOPPED: &str = "the task was stopped";

type Key = (TaskId, Epoch);
/// Receives the outcome to report once a stop is requested.
type Stop = watch::Receiver<Option<Outcome>>;

/// Stages files for tasks and then starts them.
#[derive(Clone)]
pub struct Stage {
    shared: Arc<Shared>,
}

struct Shared {
    contents: Contents,
    executor: Executors,
    secrets: Secrets,
    dir: PathBuf,
    states: Mutex<SortedMap<Key, StageState>>,
    events: mpsc::Sender<ExecEvent>,
}

/// The state of an allocation that has a staging directory.
enum StageState {
    /// Staging is in progress. The sender requests a stop with the outcome to report.
    Preparing(watch::Sender<Option<Outcome>>, Changes),
    /// The task never started, and this has been reported.
    Ended,
    /// The task was handed to the executor. Holds its `collect` patterns.
    Handed(Vec<String>),
}

/// Changes to a launch that arrived during its staging.
#[derive(Default)]
struct Changes {
    limits: Option<TaskLimits>,
    lease: Option<u64>,
}

impl Stage {
    /// Opens the staging area and deletes the directories of allocations that are not in `held`.
    pub fn open(
        contents: Contents,
        executor: Executors,
        secrets: Secrets,
        held: &SortedSet<Key>,
    ) -> io::Result<(Self, mpsc::Receiver<ExecEvent>)> {
        let dir = executor.dir().join(FILES);
        DirBuilder::new().recursive(true).create(&dir)?;
        fs::set_permissions(&dir, Permissions::from_mode(PASSABLE))?;
        // Container mounts need absolute paths.
        let dir = dir.canonicalize()?;
        let mut states = SortedMap::new();
        for entry in fs::read_dir(&dir)?.flatten() {
            let key = entry.file_name().to_str().and_then(key_of);
            match key.filter(|key| held.contains(key)) {
                Some(key) => {
                    contents.store().recover_task_dir(&entry.path());
                    let patterns = patterns_of(&entry.path());
                    states.insert(key, StageState::Handed(patterns));
                }
                None => drop(contents.store().remove_task_dir(&entry.path())),
            }
        }
        let (events, receiver) = mpsc::channel(EVENTS);
        let shared = Arc::new(Shared {
            contents,
            executor,
            secrets,
            dir,
            states: Mutex::new(states),
            events,
        });
        Ok((Self { shared }, receiver))
    }

    /// Whether a job's tasks need staging: the job has a task directory, items, secrets or ports of a floating
    /// address, or this node lacks a file of its virtual machine.
    pub fn is_for(spec: &JobSpec) -> bool {
        has_content(spec) || !spec.secrets.is_empty() || spec.has_floating_ports()
    }

    /// Stages an allocation and starts it. Repeated calls are ignored.
    pub fn begin(&self, launch: Launch, spec: Arc<JobSpec>) {
        let key = (launch.task, launch.epoch);
        let (stop, stopped) = watch::channel(None);
        let mut states = self.shared.states();
        if states.contains_key(&key) {
            return;
        }
        // The next start of a task may arrive before the exit is recorded.
        for (earlier, _) in states.range((key.0, 0)..key) {
            self.shared.keep_scratch(*earlier);
        }
        states.insert(key, StageState::Preparing(stop, Changes::default()));
        drop(states);
        let shared = Arc::clone(&self.shared);
        starling_spawn::spawn(async move { shared.prepare(launch, &spec, stopped).await });
    }

    /// Reports that an allocation cannot start on this node.
    pub fn refuse(&self, key: Key, reason: String) {
        self.shared.states().insert(key, StageState::Ended);
        let shared = Arc::clone(&self.shared);
        starling_spawn::spawn(
            async move { shared.report_end(key, Outcome::NotStarted(reason)).await },
        );
    }

    /// Stops an allocation that has not reached the executor. Returns false if the executor must stop it.
    pub fn stop(&self, key: Key, outcome: &Outcome) -> bool {
        if *outcome == Outcome::Stopped {
            self.shared.secrets.note_stop(key.0);
        }
        match self.shared.states().get(&key) {
            Some(StageState::Preparing(stop, _)) => {
                stop.send_if_modified(|stop| {
                    let news = stop.is_none() || *outcome == Outcome::Stopped;
                    if news {
                        *stop = Some(outcome.clone());
                    }
                    news
                });
                true
            }
            Some(StageState::Ended) => true,
            Some(StageState::Handed(_)) | None => false,
        }
    }

    /// Resizes an allocation here or in the executor.
    pub fn resize(&self, key: Key, limits: TaskLimits) {
        match self.shared.states().get_mut(&key) {
            Some(StageState::Preparing(_, new)) => new.limits = Some(limits.after(new.limits)),
            _ => self.shared.executor.resize(key, limits),
        }
    }

    /// Extends leases here and in the executor, which ignores tasks that it has not received.
    pub fn lease(&self, leases: Vec<(TaskId, Epoch, u64)>) {
        let mut states = self.shared.states();
        for &(task, epoch, until) in &leases {
            if let Some(StageState::Preparing(_, new)) = states.get_mut(&(task, epoch)) {
                new.lease = new.lease.max(Some(until));
            }
        }
        self.shared.executor.lease(leases);
    }

    /// Deletes the directories of allocations whose exits are durable. Returns those to acknowledge to the executor.
    pub fn acknowledge(&self, mut keys: Vec<Key>) -> Vec<Key> {
        let mut states = self.shared.states();
        keys.iter()
            .for_each(|key| self.shared.secrets.unstage(*key));
        let is_prepared = |key: &Key| !matches!(states.get(key), Some(StageState::Preparing(..)));
        let ended: Vec<Key> = keys.iter().copied().filter(is_prepared).collect();
        self.shared.executor.release_rules(&ended);
        keys.retain(|key| match states.get(key) {
            None => true,
            Some(StageState::Preparing(..)) => false,
            Some(StageState::Ended | StageState::Handed(_)) => {
                self.shared.keep_scratch(*key);
                let (path, store) = (self.shared.path(*key), self.shared.contents.store().clone());
                starling_spawn::spawn_blocking(move || store.remove_task_dir(&path));
                matches!(states.remove(key), Some(StageState::Handed(_)))
            }
        });
        keys
    }

    /// The `collect` patterns of a started allocation.
    pub fn patterns(&self, key: Key) -> Vec<String> {
        match self.shared.states().get(&key) {
            Some(StageState::Handed(patterns)) => patterns.clone(),
            _ => Vec::new(),
        }
    }

    /// Collects the output files of an exited task, and then reports its exit.
    pub fn collect(&self, key: Key, patterns: Vec<String>, outcome: Outcome) {
        let shared = Arc::clone(&self.shared);
        starling_spawn::spawn(async move {
            let directory = shared.path(key).join(TASK_DIR);
            shared
                .contents
                .collect(key, &outcome, directory, &patterns)
                .await;
            if outcome == Outcome::Exited(0) {
                shared.contents.copy_results(key.0).await;
            }
            shared.report_end(key, outcome).await;
        });
    }

    /// Collects the output files of tasks that exited while no daemon was running. Must run before their exits are
    /// acknowledged.
    pub async fn catch_up(&self, engine: &Engine) {
        let ended: Vec<(Key, Outcome)> = engine
            .held()
            .filter_map(|held| Some(((held.task, held.epoch), held.ended?.clone())))
            .collect();
        let contents = &self.shared.contents;
        for (key, outcome) in ended {
            let patterns = self.patterns(key);
            let known = contents.local_results(key.0);
            let fresh = known.is_none_or(|known| known.epoch != key.1);
            if fresh && !patterns.is_empty() {
                let directory = self.shared.path(key).join(TASK_DIR);
                contents.collect(key, &outcome, directory, &patterns).await;
            }
        }
    }

    /// Cancels all staging, and deletes the clear values of secrets. The affected tasks are reported as evicted.
    pub fn shutdown(&self) {
        self.shared.secrets.unstage_all();
        for state in self.shared.states().values() {
            if let StageState::Preparing(stop, _) = state {
                stop.send_replace(Some(Outcome::Evicted));
            }
        }
    }
}

/// Whether a job's tasks need anything from the content store.
fn has_content(spec: &JobSpec) -> bool {
    spec.has_folder() || spec.items.is_some() || missing(spec).next().is_some()
}

/// The files of a job's virtual machine that are missing on this node.
fn missing(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let files = spec.vm.iter().flat_map(|vm| vm.files());
    files.filter(|path| path.starts_with('/') && !Path::new(path).exists())
}

/// Reads the `collect` patterns from a staging directory.
fn patterns_of(path: &Path) -> Vec<String> {
    let note = fs::read(path.join(PATTERNS)).unwrap_or_default();
    codec::decode_shared(&note, MAX_NOTE).unwrap_or_default()
}

impl Shared {
    fn states(&self) -> MutexGuard<'_, SortedMap<Key, StageState>> {
        self.states.lock()
    }

    fn path(&self, (task, epoch): Key) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}"))
    }

    async fn prepare(self: Arc<Self>, mut launch: Launch, spec: &JobSpec, stop: Stop) {
        let key = (launch.task, launch.epoch);
        // After a stop, this returns promptly, but only once all writes have ended, because the directory is deleted
        // when the exit is recorded.
        let mut prepared = match has_content(spec) {
            true => self.fill(&mut launch, spec, &stop).await,
            false => Ok(Vec::new()),
        };
        if prepared.is_ok() && !spec.secrets.is_empty() {
            let staged = until_stopped(&stop, self.stage_secrets(&mut launch, spec)).await;
            prepared = staged.and(prepared);
        }
        if prepared.is_ok() {
            let mapped = self.executor.map_floating_ports(&mut launch, spec).await;
            let mapped =
                mapped.map_err(|error| format!("cannot publish the ports of its address: {error}"));
            prepared = mapped.and(prepared);
        }
        if prepared.is_ok() {
            scratch::skip_done_steps(&mut launch, &self.path(key));
            let isolated = self.executor.isolate(&mut launch).await;
            let isolated = isolated.map_err(|error| format!("cannot isolate the task: {error}"));
            prepared = isolated.and(prepared);
        }
        let outcome = {
            let mut states = self.states();
            let stopped = stop.borrow().clone();
            let (state, outcome) = match (stopped, prepared) {
                (None, Ok(patterns)) => (StageState::Handed(patterns), None),
                (None, Err(reason)) => (StageState::Ended, Some(Outcome::NotStarted(reason))),
                (stopped, _) => (StageState::Ended, stopped),
            };
            if let Some(StageState::Preparing(_, new)) = states.insert(key, state) {
                launch.lease = launch.lease.max(new.lease);
                if let Some(limits) = new.limits {
                    launch.resize(limits);
                }
            }
            if outcome.is_none() {
                // Start under the lock, so that a concurrent stop reaches either the stage or the executor.
                self.executor.start(vec![launch]);
            }
            outcome
        };
        if let Some(outcome) = outcome {
            self.report_end(key, outcome).await;
        }
    }

    async fn stage_secrets(&self, launch: &mut Launch, spec: &JobSpec) -> Result<(), String> {
        self.secrets.stage(launch, spec).await?;
        // Only with files has the daemon set the variable. Otherwise its value would come from the job.
        let has_files = spec.secrets.iter().any(|it| it.variable.is_empty());
        if let Some(project) = launch.isolation.project.as_mut().filter(|_| has_files) {
            project
                .paths
                .extend(launch.env.get(SECRETS_VARIABLE).map(PathBuf::from));
        }
        Ok(())
    }

    async fn report_end(&self, (task, epoch): Key, outcome: Outcome) {
        let ended = ExecEvent::Ended {
            task,
            epoch,
            outcome,
        };
        // Sending fails only if the driver has stopped.
        let _ = self.events.send(ended).await;
    }

    /// Resolves the task's item and creates its directory. Returns its `collect` patterns, or a message for users.
    async fn fill(
        &self,
        launch: &mut Launch,
        spec: &JobSpec,
        stop: &Stop,
    ) -> Result<Vec<String>, String> {
        let mut patterns = spec.collect.clone();
        let mut item = None;
        if let Some(items) = &spec.items {
            let own = until_stopped(stop, self.contents.apply_item(launch, items)).await?;
            if !spec.has_folder() {
                return Ok(patterns);
            }
            patterns = patterns.iter().map(|text| own.substitute(text)).collect();
            item = Some(own);
        }
        let mut layout = until_stopped(stop, self.layout(launch, spec)).await?;
        let mut _excerpt = None;
        if let Some(Item {
            text,
            file: Some((mode, list)),
            ..
        }) = item
        {
            let size = list.size();
            let hash = _excerpt.insert(self.contents.store().excerpt(list)).name();
            layout.item = Some(JobFile {
                hash,
                size,
                mode,
                dest: text,
                step: String::new(),
            });
        }
        let path = layout.path.clone();
        self.create(launch.task, Arc::new(layout), &patterns, stop)
            .await?;
        if launch.container.is_some() {
            launch
                .env
                .insert(VARIABLE.to_owned(), CONTAINER_TASK_DIR.to_owned());
            self.return_scratch(launch);
            let (mut own, files) = (launch.clone(), spec.files.clone());
            let mounted = starling_spawn::spawn_blocking(move || {
                mounts::add(&mut own, &files, &path).map(|()| own)
            });
            *launch = mounted.await.map_err(|error| error.to_string())??;
        } else {
            let directory = path_to_string(&path.join(TASK_DIR))?;
            launch.env.insert(VARIABLE.to_owned(), directory.clone());
            if let Some(project) = &mut launch.isolation.project {
                project.paths.push(path.join(TASK_DIR));
            }
            launch.dir = Some(directory);
        }
        Ok(patterns)
    }

    /// Describes the task's directory, without its item.
    async fn layout(&self, launch: &mut Launch, spec: &JobSpec) -> Result<Layout, String> {
        let for_container = launch.container.is_some();
        let user = launch.user.as_deref().filter(|_| !for_container);
        let owner = user.map(owner).transpose()?.flatten();
        let steps = launch
            .steps
            .iter()
            .map(|step| (step.name.as_str(), &step.user));
        let users = steps.chain([("", &launch.user)]);
        let inside =
            users.filter_map(|(step, user)| Some((step.to_owned(), by_number(user.as_ref()?)?)));
        let inside = inside.collect();
        let fetched = self.fetch_missing(launch, spec).await?;
        let vm = spec.vm.iter().flat_map(|vm| vm.files()).map(str::to_owned);
        let read_only = vm
            .chain(fetched.iter().map(|file| file.dest.clone()))
            .collect();
        let mut files = [&spec.files[..], &fetched].concat();
        files.extend(self.contents.inputs(spec).await?);
        Ok(Layout {
            path: self.path((launch.task, launch.epoch)),
            files,
            // A process with volumes may rename files into them, which fails across mounts.
            is_shared: spec.count > 1 && spec.restart != Restart::Always && spec.volumes.is_empty(),
            item: None,
            read_only,
            owner,
            inside,
            for_container,
        })
    }

    /// Fetches the files of a layout and writes its directory.
    async fn create(
        &self,
        task: TaskId,
        layout: Arc<Layout>,
        patterns: &[String],
        stop: &Stop,
    ) -> Result<(), String> {
        let files: Vec<JobFile> = layout.files.iter().chain(&layout.item).cloned().collect();
        let mut tries = MAX_ATTEMPTS;
        loop {
            until_stopped(stop, self.fetch(task, &files)).await?;
            let (layout, stop) = (Arc::clone(&layout), stop.clone());
            let (store, note) = (self.contents.store().clone(), codec::encode(&patterns));
            let placed = starling_spawn::spawn_blocking(move || {
                layout.create(&store, &|| stop.borrow().is_some())?;
                // A restarted daemon may have no other record of the job.
                fs::write(layout.path.join(PATTERNS), note)
            });
            let placed = placed.await.map_err(|error| error.to_string())?;
            tries -= 1;
            // The store has dropped corrupt chunks, so a retry fetches them again.
            let whole = files
                .iter()
                .all(|file| self.contents.store().is_whole(file.hash));
            if placed.is_ok() || whole || tries == 0 {
                return placed.map_err(|error| error.to_string());
            }
        }
    }

    /// Fetches missing virtual machine files from members that have them at the same paths. The executor reports files
    /// that no node has.
    async fn fetch_missing(
        &self,
        launch: &mut Launch,
        spec: &JobSpec,
    ) -> Result<Vec<JobFile>, String> {
        let mut fetched_files = Vec::new();
        for path in missing(spec) {
            let wanted = ExportSource::File(path.to_owned());
            let offers = self.contents.offers(&wanted).await;
            if offers.is_empty() {
                continue;
            }
            let what = (format!("file {path}"), launch.task);
            let (hash, offer) = self.contents.fetch_from(&offers, &wanted, what).await?;
            let dest = format!("{FETCHED_DIR}/{}", fetched_files.len());
            if let Some(machine) = &mut launch.machine {
                machine.moved(path, &dest);
            }
            fetched_files.push(JobFile {
                hash,
                size: offer.bytes,
                mode: 0o444,
                dest,
                step: String::new(),
            });
        }
        Ok(fetched_files)
    }

    async fn fetch(&self, task: TaskId, files: &[JobFile]) -> Result<(), String> {
        for file in files {
            let label = Label {
                task: Some(task),
                ..Label::of(task.job, &file.dest)
            };
            let fetched = self.contents.fetch(file.hash, &label).await;
            fetched.map_err(|error: FetchError| error.to_string())?;
        }
        Ok(())
    }
}

/// The owner of a task's directory. `None` leaves it with the daemon's user.
fn owner(user: &str) -> Result<Option<Owner>, String> {
    let (uid, gid) = starling_exec::user_ids(user).map_err(|error| error.to_string())?;
    let me = rustix::process::geteuid();
    // A daemon that cannot change the owner cannot switch users either, and the executor reports that.
    Ok((me.is_root() && uid != 0).then_some((uid, gid)))
}

/// A container's user, if it is numeric. Names can only be resolved inside the image.
fn by_number(user: &str) -> Option<Owner> {
    let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
    let owner = (uid.parse().ok()?, gid.parse().unwrap_or(0));
    rustix::process::geteuid().is_root().then_some(owner)
}

fn path_to_string(path: &Path) -> Result<String, String> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| {
        format!(
            "`{}`: the data directory's path is not valid UTF-8",
            path.display()
        )
    })
}

/// Parses the name of a staging directory.
fn key_of(name: &str) -> Option<Key> {
    let (task, epoch) = name.rsplit_once('-')?;
    Some((task.parse().ok()?, epoch.parse().ok()?))
}

/// Runs `work` until a stop is requested.
async fn until_stopped<T>(
    stop: &Stop,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let mut stop = stop.clone();
    let stopped = async { stop.wait_for(Option::is_some).await.is_ok() };
    tokio::select! {
        biased;
        true = stopped => Err(STOPPED.to_owned()),
        result = work => result,
    }
}
