//! The invariants of sizing, checked against the real sizes and requests of tasks and the commands of users:
//!
//! 1. A task grows only within its machine's capacity and its project's quota.
//! 2. Count and size stay in the user's ranges, and a pinned count wins. Limits are the user's or the guard's, and no task
//!    is restarted to resize it.
//! 3. Missing data is not zero load: a service neither loses tasks nor sleeps while a task or an ingress is silent.
//! 4. An outdated request resizes nothing, a host knows the real size of its tasks, and no request is counted twice.
//! 5. Under constant load the count settles. Jobs without sizing settings or stages cause no sizing messages but the
//!    counts of their requests.

use std::collections::VecDeque;
use std::time::Duration;

use starling_engine::declared::Change;
use starling_engine::sizing::{MEASUREMENT_INTERVAL, Resize, SizingCommand};
use starling_engine::{Command, Event, EventKind, Input, Job, JobState};
use starling_placement::{Priority, Resources};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::sizing::{Bounds, SizingMessage, UsageReport};
use starling_wire::{JobId, JobSpec, Message, Sizing, TaskId, Time, decode_frame};

use super::guard::may_limit;
use super::loads::Placement;
use super::world::World;

/// Time after a command in which the earlier settings may still be in force.
const COMMAND_DELAY: Duration = Duration::from_secs(30);
/// A driver that is silent for this long must have been noticed.
const SILENCE: Duration = Duration::from_secs(25);
/// The controller's hold time of a minute, less the time in which silence may be unnoticed.
const HOLD: Duration = Duration::from_secs(35);
/// Maximum number of seconds until a request or a new size is known.
const REPORT_DELAY: usize = 8;
/// After this time of constant conditions, the count changes at most [`MAX_CHANGES`] times in each such period.
const SETTLING: Duration = Duration::from_secs(600);
const MAX_CHANGES: usize = 4;
/// The idle time that suffices for sleep while another sleeper of the same host waits for capacity.
const EARLY_SLEEP: Duration = Duration::from_secs(10);

/// The history that the checks need.
#[derive(Default)]
pub(super) struct SizingAudit {
    /// All settings that users have specified, by job name. A pinned count is a range of one value.
    specified: SortedMap<String, Vec<Sizing>>,
    /// The jobs whose requests were measured for a staged update.
    measured: SortedSet<JobId>,
    last_command: Time,
    /// The last change of a load, a speed or the network, or the last command.
    last_disturbance: Time,
    /// The count of each job on each acting owner.
    counts: SortedMap<(u32, JobId), Count>,
    /// The first and the last time of each machine's latest silence, and the end of its latest long one.
    silences: SortedMap<u32, (Time, Time, Option<Time>)>,
    /// For each workload, the time of its last request as of each recent second.
    requests: SortedMap<String, VecDeque<Option<f64>>>,
    /// When each service that may sleep was last seen waiting for its first task.
    waking: SortedMap<JobId, Time>,
    /// The machine that last started a task of each job.
    last_hosts: SortedMap<JobId, u32>,
    /// The number of consecutive seconds for which a host has been wrong about a size.
    mismatches: SortedMap<Placement, usize>,
    /// The highest sequence number that a generation of a daemon has received for a placement.
    sequences: SortedMap<(Placement, u32), u64>,
    /// The outdated request that an engine is handling.
    outdated: Option<(Placement, Resources)>,
    /// The time at which each task was last stopped on a machine, and its size.
    stops: SortedMap<(u32, TaskId), (Time, Resources)>,
}

struct Count {
    /// The generation of the daemon, since when it has acted, and when it last did.
    life: u32,
    acts_since: Time,
    seen: Time,
    wanted: u32,
    /// The times of its changes in the last [`SETTLING`].
    changes: VecDeque<Time>,
}

fn is_within<T: Copy + Ord>(range: Option<Bounds<T>>, value: T) -> bool {
    range.is_none_or(|range| range.limit(value) == value)
}

/// Whether a value is between the lowest and the highest of the ranges. It may be on its way from one to another.
fn is_among<T: Copy + Ord>(
    mut ranges: impl Iterator<Item = Option<Bounds<T>>> + Clone,
    value: T,
) -> bool {
    let nearest = |range: Option<Bounds<T>>| range.map_or(value, |range| range.limit(value));
    ranges.clone().any(|range| nearest(range) <= value)
        && ranges.any(|range| nearest(range) >= value)
}

/// Decodes a frame only if it is about sizing. See `Tally::count` for the layout.
fn sizing_message(frame: &[u8]) -> Option<SizingMessage> {
    if frame.get(3) != Some(&b'j') || frame.get(6..8) != Some(b"x9") {
        return None;
    }
    match decode_frame(frame) {
        Ok(Message::Jobs(JobMessage::Sizing(message))) => Some(*message),
        _ => None,
    }
}

impl World {
    fn report(&mut self, at: u32, problem: Option<String>) {
        self.verdicts.count("sizing", None);
        if let Some(problem) = problem {
            self.violated(at, problem);
        }
    }

    pub(super) const fn audit_disturbance(&mut self) {
        self.sizing.last_disturbance = self.now;
    }

    /// Whether all nodes have had the time to learn of the last fault and the last command.
    fn is_steady(&self) -> bool {
        self.is_calm() && self.now.since(self.sizing.last_command) > COMMAND_DELAY
    }

    fn specified(&self, spec: &JobSpec) -> std::slice::Iter<'_, Sizing> {
        self.sizing
            .specified
            .get(&spec.name)
            .map_or(&[][..], Vec::as_slice)
            .iter()
    }

    /// Records the ranges and counts that a user declares.
    pub(super) fn audit_declaration(&mut self, change: &Change) {
        match change {
            Change::Apply(apply) => {
                for spec in apply.jobs.iter().filter(|it| !it.sizing.is_default()) {
                    self.sizing
                        .specified
                        .entry(spec.name.clone())
                        .or_default()
                        .push(spec.sizing.clone());
                }
            }
            Change::Edit((_, name), edit) => {
                if let (Some(Some(count)), Some(all)) =
                    (edit.count, self.sizing.specified.get_mut(name))
                {
                    let mut pinned = all[0].clone();
                    pinned.count = pinned.count.map(|_| Bounds::new(count, Some(count)));
                    all.push(pinned);
                }
            }
            Change::Down(_) | Change::Follow(..) => {}
        }
        self.sizing.last_command = self.now;
        self.audit_disturbance();
    }

    /// Records the settings in a command, and the sequence number of a request to resize.
    pub(super) fn audit_sizing_input(&mut self, at: u32, input: &Input) {
        self.sizing.outdated = None;
        let machine = self.machines.at(at);
        match input {
            Input::Command {
                command:
                    Command::Sizing(SizingCommand::Wake(_))
                    | Command::Check(_)
                    | Command::Remove(_)
                    | Command::Promote { .. },
                ..
            } => {}
            Input::Command { command, .. } => {
                let spec = |job: &JobId| Some(&*machine.engine.as_ref()?.job(*job)?.spec);
                let change = match command {
                    Command::Submit(spec) => Some((&**spec, spec.sizing.clone())),
                    Command::Sizing(SizingCommand::Retarget(job, sizing)) => {
                        spec(job).map(|spec| (spec, (**sizing).clone()))
                    }
                    Command::Scale { job, count } => spec(job).map(|spec| {
                        let mut sizing = spec.sizing.clone();
                        sizing.count = sizing.count.map(|_| Bounds::new(*count, Some(*count)));
                        (spec, sizing)
                    }),
                    _ => None,
                };
                if let Some((spec, sizing)) = change.filter(|(_, sizing)| !sizing.is_default()) {
                    self.sizing
                        .specified
                        .entry(spec.name.clone())
                        .or_default()
                        .push(sizing);
                }
                self.sizing.last_command = self.now;
                self.audit_disturbance();
            }
            Input::Frame { bytes, .. } if !self.sizing.specified.is_empty() => {
                if let Some(SizingMessage::Resize {
                    task,
                    epoch,
                    seq,
                    size,
                }) = sizing_message(bytes)
                {
                    let placement = (at, task, epoch);
                    let highest = self
                        .sizing
                        .sequences
                        .entry((placement, machine.life))
                        .or_default();
                    self.sizing.outdated =
                        (seq < *highest && self.busy.is_zero()).then_some((placement, size));
                    *highest = seq.max(*highest);
                }
            }
            _ => {}
        }
    }

    /// Checks invariants 4 and 5 for a frame that is sent.
    pub(super) fn audit_sizing_frame(&mut self, from: u32, frame: &[u8]) {
        let problem = match sizing_message(frame) {
            None => return,
            Some(SizingMessage::Traffic(all)) if all.iter().all(|it| it.counts.arrived > 0) => None,
            Some(SizingMessage::Measure(job)) => {
                self.sizing.measured.insert(job);
                let mut jobs = self
                    .machines
                    .at(from)
                    .engine
                    .iter()
                    .flat_map(|it| it.jobs());
                let is_staged = jobs.any(|it| {
                    it.spec.stages().is_some() && (it.id == job || it.spec.replaces == Some(job))
                });
                (!is_staged).then(|| format!("measured {job}, which is in no staged update"))
            }
            Some(SizingMessage::Usage { job, items, .. })
                if !self.sizing.specified.is_empty() || self.sizing.measured.contains(&job) =>
            {
                items
                    .iter()
                    .find_map(|item| self.false_usage(from, job, item))
            }
            Some(message) if self.sizing.specified.is_empty() => Some(format!(
                "sent {message:?}, although no job has sizing settings"
            )),
            Some(_) => None,
        };
        self.report(from, problem);
    }

    fn false_usage(&self, at: u32, job: JobId, item: &UsageReport) -> Option<String> {
        let task = TaskId {
            job,
            index: item.index,
        };
        let runs = self.machines.at(at).placed(task, item.epoch)?;
        if runs.spec.sizing.is_default() && !self.sizing.measured.contains(&job) {
            return Some(format!(
                "reported the usage of {task}, which has no sizing settings"
            ));
        }
        let load = &self.loads.list[runs.load?];
        let instance = load
            .instances
            .iter()
            .find(|it| it.placement == (at, task, item.epoch))?;
        let counts = (0..self.loads.ingresses.len())
            .map(|ingress| load.service.counts(instance.key, ingress));
        let (real, reported) = (
            counts.map(|counts| counts.arrived).sum::<u64>(),
            item.counts.arrived,
        );
        (reported > real)
            .then(|| format!("reported {reported} requests to {task}, which has received {real}"))
    }

    fn outside_ranges(&self, spec: &JobSpec, size: Resources) -> Option<String> {
        let is_cpu = is_among(self.specified(spec).map(|it| it.cpu), size.cpu);
        let is_memory = is_among(self.specified(spec).map(|it| it.memory), size.memory);
        let is_kept = (spec.sizing.cpu.is_some() || size.cpu == spec.need.cpu)
            && (spec.sizing.memory.is_some() || size.memory == spec.need.memory);
        (!is_cpu || !is_memory || !is_kept).then(|| format!("{size:?} is outside its ranges"))
    }

    /// Checks invariant 2 for a task that has just started.
    pub(super) fn audit_sized_start(&mut self, at: u32, task: TaskId, spec: &JobSpec) {
        if spec.sizing.is_default() {
            return;
        }
        self.sizing.last_hosts.insert(task.job, at);
        let is_recent = |time: &Time| self.now.since(*time) < COMMAND_DELAY;
        let mut counts = self
            .sizing
            .counts
            .iter()
            .filter(|((_, job), _)| *job == task.job);
        let is_restart = self
            .sizing
            .stops
            .get(&(at, task))
            .is_some_and(|(time, size)| is_recent(time) && *size != spec.need)
            && self.is_steady()
            && !self.was_preempted(task)
            && !counts.any(|(_, count)| count.changes.back().is_some_and(is_recent));
        let restart = is_restart.then(|| "it was just stopped here with another size".to_owned());
        let problem = self.outside_ranges(spec, spec.need).or(restart);
        self.report(
            at,
            problem.map(|problem| format!("started {task}, although {problem}")),
        );
    }

    pub(super) fn audit_stop(&mut self, at: u32, task: TaskId, size: Resources) {
        if !self.sizing.specified.is_empty() {
            self.sizing.stops.insert((at, task), (self.now, size));
        }
    }

    /// Checks invariants 2, 4 and 5 before a task is resized.
    pub(super) fn audit_resize(&mut self, at: u32, resize: &Resize) {
        let Resize {
            task,
            epoch,
            size,
            cpu_limit,
            memory_limit,
            ..
        } = *resize;
        let Some(runs) = self.machines.at(at).placed(task, epoch) else {
            return;
        };
        let spec = &runs.spec;
        let is_allowed = |limit| limit == cpu_limit || may_limit(runs, resize, limit);
        let is_cpu_limit = self
            .specified(spec)
            .any(|it| is_allowed(it.cpu.map_or(spec.cpu_limit, |range| range.max)));
        let is_memory_limit = self
            .specified(spec)
            .any(|it| it.memory.map_or(spec.memory_limit, |range| range.max) == memory_limit);
        let problem = if spec.sizing.is_default() {
            // Only the guard changes it.
            let is_kept = (size, memory_limit) == (runs.size, spec.memory_limit)
                && is_allowed(spec.cpu_limit)
                && resize.weight <= size.cpu;
            (!is_kept || spec.priority() > Priority::Batch)
                .then(|| "it has no sizing settings".to_owned())
        } else if !is_cpu_limit || !is_memory_limit {
            Some(format!(
                "no user specified the limits {cpu_limit:?} and {memory_limit:?}"
            ))
        } else if self.sizing.outdated == Some(((at, task, epoch), size)) && size != runs.size {
            Some("the request is outdated".to_owned())
        } else {
            self.outside_ranges(spec, size)
        };
        self.report(
            at,
            problem.map(|problem| format!("resized {task}, although {problem}")),
        );
    }

    /// Records the count of a job on its acting owner, and returns the previous one.
    fn note_count(&mut self, at: u32, job: JobId, wanted: u32) -> u32 {
        let (now, life) = (self.now, self.machines.at(at).life);
        let new = || Count {
            life,
            seen: now,
            acts_since: now,
            wanted,
            changes: VecDeque::new(),
        };
        let count = self.sizing.counts.entry((at, job)).or_insert_with(new);
        if count.life != life || now.since(count.seen) > 2 * MEASUREMENT_INTERVAL {
            (count.life, count.acts_since) = (life, now);
        }
        count.seen = now;
        count.changes.retain(|time| now.since(*time) < SETTLING);
        if count.wanted != wanted {
            count.changes.push_back(now);
        }
        std::mem::replace(&mut count.wanted, wanted)
    }

    fn owned(&self, at: u32, job: JobId) -> Option<&Job> {
        self.machines.at(at).engine.as_ref()?.job(job)
    }

    /// Checks invariant 3 when an owner announces a new count.
    pub(super) fn audit_scaling(&mut self, at: u32, event: &Event) {
        let is_scaling = matches!(event.kind, EventKind::JobScaled | EventKind::JobAsleep);
        let Some(job) = event
            .job
            .filter(|_| is_scaling)
            .and_then(|job| self.owned(at, job))
            // Only users scale a job without sizing settings.
            .filter(|job| !job.spec.sizing.is_default())
        else {
            return;
        };
        let (id, wanted, sizing) = (job.id, job.wanted(), &job.spec.sizing);
        let is_specified =
            [sizing.pinned, sizing.count.and_then(|range| range.max)].contains(&Some(wanted));
        let before = self.note_count(at, id, wanted);
        if (wanted < before && !is_specified) || event.kind == EventKind::JobAsleep {
            let problem = self
                .owned(at, id)
                .and_then(|job| self.missing_data(at, job));
            self.report(
                at,
                problem.map(|problem| {
                    format!("scaled {id} from {before} to {wanted} tasks, although {problem}")
                }),
            );
        }
    }

    /// The services that may sleep, are awake and have no placed task.
    fn waking(&self) -> impl Iterator<Item = JobId> {
        let jobs = self
            .machines
            .iter()
            .flat_map(|it| &it.engine)
            .flat_map(|it| it.jobs().filter(|job| job.actor == it.gossip().me()));
        jobs.filter(|job| {
            job.state == JobState::Active
                && job.spec.sizing.may_sleep()
                && job.wanted() > 0
                && job.counts.starting + job.counts.running == 0
        })
        .map(|job| job.id)
    }

    /// The time without requests after which a service may sleep.
    fn required_idle_time(&self, job: &Job) -> Option<Duration> {
        let idle = Duration::from_millis(job.spec.sizing.sleep_after_ms?);
        let recent = self
            .sizing
            .waking
            .iter()
            .filter(|(_, at)| self.now.since(**at) <= SILENCE);
        let hosts = &self.sizing.last_hosts;
        let is_host = |at: &u32| {
            self.machines
                .at(*at)
                .tasks
                .keys()
                .any(|it| it.job == job.id)
                || hosts.get(&job.id) == Some(at)
        };
        let another_waits = recent
            .map(|(id, _)| *id)
            .chain(self.waking())
            .any(|id| id != job.id && hosts.get(&id).is_none_or(is_host));
        Some(if another_waits {
            idle.min(EARLY_SLEEP)
        } else {
            idle
        })
    }

    fn missing_data(&self, at: u32, job: &Job) -> Option<String> {
        let load = &self.loads.list[self.load_of(&job.spec)?];
        if job.is_asleep() && load.workload.queue > Some(0.0) {
            return Some("its queue has items".to_owned());
        }
        let idle = self.required_idle_time(job).filter(|_| job.is_asleep());
        let hold = idle.map_or(HOLD, |idle| idle.saturating_sub(SILENCE).min(HOLD));
        let hosts = load
            .instances
            .iter()
            .map(|it| it.placement)
            .filter(|(_, task, _)| task.job == job.id);
        let ingresses = self
            .loads
            .ingresses
            .iter()
            .filter(|_| !job.spec.publish.is_empty());
        let gossip = self.machines.at(at).engine.as_ref()?.gossip();
        for source in hosts
            .map(|(host, ..)| host)
            .chain(ingresses.map(|(ingress, _)| *ingress))
        {
            let silent = self
                .sizing
                .silences
                .get(&source)
                .and_then(|(.., long)| *long);
            let machine = self.machines.at(source);
            if silent.is_some_and(|last| self.now.since(last) <= hold.max(Duration::from_secs(1)))
                && self.is_calm()
                && gossip.live().any(|node| node == machine.node)
            {
                return Some(format!("{} was silent", machine.fixed.name));
            }
        }
        let Some(idle) = idle else {
            let acted = self
                .now
                .since(self.sizing.counts.get(&(at, job.id))?.acts_since);
            return (acted < HOLD).then(|| format!("it has acted for only {acted:?}"));
        };
        let age = self.seconds() - (*self.sizing.requests.get(&load.name)?.front()?)?;
        (age + 1.0 < idle.as_secs_f64() && self.is_steady())
            .then(|| format!("it had a request {age:.0} s ago"))
    }

    /// Checks invariants 2, 4 and 5 every second.
    pub(super) fn audit_loads(&mut self) {
        if self.sizing.specified.is_empty() {
            return;
        }
        let now = self.now;
        if self.network.is_partitioned() || self.machines.iter().any(|it| it.paused > now) {
            self.audit_fault();
        }
        if !self.is_calm() {
            self.audit_disturbance();
        }
        for load in self
            .loads
            .list
            .iter()
            .filter(|it| it.service.last_request.is_some())
        {
            let recent = self.sizing.requests.entry(load.name.clone()).or_default();
            recent.push_back(load.service.last_request);
            recent.drain(..recent.len().saturating_sub(REPORT_DELAY));
        }
        let waking: Vec<_> = self.waking().map(|id| (id, now)).collect();
        self.sizing.waking.extend(waking);
        let mut acting = Vec::new();
        for (at, machine) in (0..).zip(&self.machines) {
            if self.loads.hosts[at as usize].is_silent {
                let (first, last, long) =
                    self.sizing.silences.entry(at).or_insert((now, now, None));
                *first = if now.since(*last) > Duration::from_secs(1) {
                    now
                } else {
                    *first
                };
                (*last, *long) = (now, (now.since(*first) >= SILENCE).then_some(now).or(*long));
            }
            let jobs = machine.engine.iter().flat_map(|engine| engine.jobs());
            let jobs = jobs.filter(|job| {
                job.state == JobState::Active
                    && job.actor == machine.node
                    && job.spec.sizing.count.is_some()
            });
            acting.extend(jobs.map(|job| (at, job.id, job.wanted())));
        }
        for (at, id, count) in acting {
            self.note_count(at, id, count);
            let problem = self.owned(at, id).and_then(|job| self.wrong_count(at, job));
            self.report(at, problem.map(|problem| format!("job {id} {problem}")));
        }
        self.audit_sizes();
    }

    fn wrong_count(&self, at: u32, job: &Job) -> Option<String> {
        let (wanted, sizing) = (job.wanted(), &job.spec.sizing);
        let mut specified = self.specified(&job.spec);
        let is_specified = is_among(specified.clone().map(|it| it.count), wanted)
            || (wanted == 0 && specified.any(|it| it.sleep_after_ms.is_some()));
        let range = sizing
            .pinned
            .map(|pinned| Bounds::new(pinned, Some(pinned)))
            .or(sizing.count);
        if !is_specified || (self.is_steady() && !job.is_asleep() && !is_within(range, wanted)) {
            return Some(format!("wants {wanted} tasks, outside {range:?}"));
        }
        let changes = &self.sizing.counts.get(&(at, job.id))?.changes;
        if changes.len() > MAX_CHANGES
            && sizing.sleep_after_ms.is_none()
            && self.now.since(self.sizing.last_disturbance) > 2 * SETTLING
        {
            return Some(format!(
                "changed its count at {changes:?} under constant load"
            ));
        }
        let load = &self.loads.list[self.load_of(&job.spec)?];
        let running = load
            .instances
            .iter()
            .filter(|it| it.placement.1.job == job.id)
            // The tasks of an unreachable daemon keep running beside their replacements.
            .filter(|it| self.machines.at(it.placement.0).is_up())
            .filter(|it| self.network.connects(at, it.placement.0))
            .count();
        // A task that is being moved runs twice.
        (self.is_steady() && running > range?.max? as usize + 1)
            .then(|| format!("runs {running} tasks, outside {range:?}"))
    }

    /// Checks that hosts know the real sizes of their tasks.
    fn audit_sizes(&mut self) {
        let before = std::mem::take(&mut self.sizing.mismatches);
        let mut found = None;
        for instance in self.loads.list.iter().flat_map(|load| &load.instances) {
            let (at, task, epoch) = instance.placement;
            let machine = self.machines.at(at);
            let real = machine
                .placed(task, epoch)
                .filter(|runs| !runs.is_stopping() && self.is_reporting(at));
            let known = machine
                .engine
                .as_ref()
                .and_then(|engine| engine.task_size(task));
            if let (Some(runs), Some(known)) = (real, known)
                && !runs.spec.sizing.is_default()
                && runs.size != known.reserved
            {
                let seconds = before
                    .get(&instance.placement)
                    .map_or(1, |seconds| seconds + 1);
                self.sizing.mismatches.insert(instance.placement, seconds);
                if seconds > REPORT_DELAY {
                    found = Some((
                        at,
                        format!(
                            "reserves {:?} for {task}, which has {:?}",
                            known.reserved, runs.size
                        ),
                    ));
                }
            }
        }
        if let Some((at, problem)) = found {
            self.violated(at, problem);
        }
    }
}
