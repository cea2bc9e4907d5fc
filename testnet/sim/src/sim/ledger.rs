//! Bookkeeping for a case's jobs: the nodes that accepted them, where their tasks ran, and their results.

use std::collections::HashMap;
use std::time::Duration;

use starling_engine::{Command, CommandError, Event, EventKind, Input, Reply, RequestId};
use starling_gossip::MemberState;
use starling_sorted::SortedMap;
use starling_wire::{JobId, JobSpec, NodeId, Outcome, TaskId, Time};

use super::agenda::Attempt;
use super::execute::Runs;
use super::machine::Machine;
use super::outages::{Outages, Services};
use super::queue::Action;
use super::world::World;
use crate::case::{Case, Restart, SharingSettings, Treatment};
use crate::outcome::{Moment, TaskFate};

/// Number of machines sampled for the view age.
const SAMPLED: usize = 16;
/// First request ID of the agenda. Tests use lower IDs.
const REQUESTS: RequestId = 1 << 32;
/// Maximum number of attempts of a task that fails because it cannot run on its machine.
const ATTEMPTS: u32 = 1_000;

/// A job of the case as its user sees it.
#[derive(Clone, Copy, Debug, Default)]
struct JobFate {
    id: Option<JobId>,
    /// The machine that acknowledged it, by its index in the world.
    acceptor: u32,
    /// The machine that first announced the result.
    finished: Option<u32>,
}

/// Acknowledged jobs whose result has not been announced yet, with their replica counts.
#[derive(Default)]
pub(super) struct AcceptedJobs {
    /// The finished jobs that a user has deleted.
    pub(in crate::sim) removed: starling_sorted::SortedSet<JobId>,
    pub(super) jobs: SortedMap<JobId, u32>,
    /// Number of destroyed machines.
    pub(super) destroyed: u32,
    /// Whether jobs are not added, so that nothing is checked.
    is_disabled: bool,
    /// Time of the last check that the jobs are on disk.
    pub(super) checked_at: Time,
    /// When an owner first showed each of the jobs as finished.
    pub(super) finished: SortedMap<JobId, Time>,
    /// Times at which daemons were killed.
    pub(super) killed: Vec<(Time, NodeId)>,
    /// Times of disk writes that were not confirmed to the node's daemon.
    pub(super) unconfirmed: Vec<(Time, NodeId)>,
}

/// The state of all jobs and tasks of a run.
#[derive(Default)]
pub(crate) struct Fates {
    /// Start time of the workload.
    pub(super) origin: Time,
    pub(super) tasks: Vec<TaskFate>,
    pub(super) course: Vec<Moment>,
    /// Where each job's tasks begin in `tasks`.
    first: Vec<u32>,
    jobs: Vec<JobFate>,
    by_id: HashMap<JobId, u32>,
    /// The jobs that existed before the case began.
    adopted: HashMap<JobId, u32>,
    requests: SortedMap<RequestId, Attempt>,
    next_request: RequestId,
    /// The number of running instances of each task, and the time at which it last changed.
    copies: SortedMap<(u32, u32), (u32, Time)>,
    duplicate: Duration,
    pub(super) outages: Outages,
    pub(super) services: Services,
    treatment: Treatment,
    sharing: SharingSettings,
    /// Indices in the case, by index in the world.
    named: Vec<u32>,
    submitted: u32,
    ended: u32,
    ended_lately: u32,
    response_lately: f64,
    messages_before: u64,
    /// Jobs that tests submitted and whose result has not been announced yet.
    pub(super) accepted: AcceptedJobs,
}

impl Fates {
    pub(super) fn of(case: &Case, origin: Time, order: &[u32]) -> Self {
        let mut platforms: Vec<u16> = case.machines.iter().map(|m| m.platform).collect();
        platforms.sort_unstable();
        platforms.dedup();
        let mut tasks = Vec::with_capacity(case.task_count());
        let mut first = Vec::with_capacity(case.jobs.len());
        let mut services = Services::default();
        for (index, job) in (0..).zip(&case.jobs) {
            first.push(u32::try_from(tasks.len()).unwrap_or(u32::MAX));
            if job.tasks.iter().all(|work| *work == crate::case::SERVICE) {
                services.add(index, u32::try_from(job.tasks.len()).unwrap_or(u32::MAX));
            }
            let best = case.truth.ideal(job.class, platforms.iter().copied());
            for (at, work) in (0..).zip(&job.tasks) {
                let ideal = if *work == crate::case::SERVICE || best <= 0.0 {
                    *work
                } else {
                    work.div_f64(best)
                };
                tasks.push(TaskFate {
                    job: index,
                    index: at,
                    submitted: job.at,
                    started: None,
                    ended: None,
                    machine: None,
                    starts: 0,
                    ideal,
                });
            }
        }
        let mut named = vec![0; order.len()];
        for (name, at) in (0..).zip(order) {
            named[*at as usize] = name;
        }
        Self {
            origin,
            tasks,
            first,
            services,
            treatment: case.sim.treatment,
            sharing: case.sim.sharing.clone(),
            jobs: vec![JobFate::default(); case.jobs.len()],
            next_request: REQUESTS,
            named,
            ..Self::default()
        }
    }

    pub(super) fn submitted(&mut self, attempt: Attempt) -> RequestId {
        self.next_request += 1;
        self.requests.insert(self.next_request, attempt);
        self.next_request
    }

    /// Counts a job's tasks as submitted, whether or not a node accepts the job immediately.
    pub(super) fn count_submission(&mut self, job: u32) {
        self.submitted += self.tasks_of(job);
    }

    /// Allocates an ID for a request whose reply is ignored.
    pub(super) const fn ignored_request(&mut self) -> RequestId {
        self.next_request += 1;
        self.next_request
    }

    pub(super) fn reports_progress(&self, job: u32) -> bool {
        self.sharing.options(job).progress
    }

    pub(super) fn is_acknowledged(&self, job: u32) -> bool {
        self.jobs
            .get(job as usize)
            .is_some_and(|job| job.id.is_some())
    }

    /// The index in the case of a task's job.
    fn job_of(&self, task: TaskId, runs: &Runs) -> Option<u32> {
        runs.job.or_else(|| self.adopted.get(&task.job).copied())
    }

    fn tasks_of(&self, job: u32) -> u32 {
        let begin = self.first[job as usize];
        let end = self.first.get(job as usize + 1).copied();
        end.unwrap_or_else(|| u32::try_from(self.tasks.len()).unwrap_or(u32::MAX)) - begin
    }

    fn task(&mut self, job: u32, index: u32) -> Option<&mut TaskFate> {
        let begin = *self.first.get(job as usize)?;
        // A service on each node may use more indices than the case has tasks for it.
        let task = self.tasks.get_mut((begin + index) as usize);
        task.filter(|task| task.job == job)
    }

    /// Whether every task of the case has finished.
    pub(super) fn is_done(&self) -> bool {
        self.ended as usize == self.tasks.len()
    }

    pub(super) fn duplicate_seconds(&self, now: Time) -> f64 {
        let open: Duration = self
            .copies
            .values()
            .filter(|(copies, _)| *copies > 1)
            .map(|(_, since)| now.since(*since))
            .sum();
        (self.duplicate + open).as_secs_f64()
    }

    /// Records that an instance of a task started (`more`) or stopped.
    fn copy(&mut self, key: (u32, u32), more: bool, now: Time) {
        let (copies, since) = self.copies.entry(key).or_insert((0, now));
        if *copies > 1 {
            self.duplicate += now.since(*since);
        }
        *since = now;
        if more && *copies == 0 {
            self.services.change(key, true, now);
            self.outages.runs(key, now);
        }
        if !more && *copies == 1 {
            self.services.change(key, false, now);
        }
        *copies = if more {
            *copies + 1
        } else {
            copies.saturating_sub(1)
        };
        if *copies == 0 {
            self.copies.remove(&key);
        }
    }
}

/// The key under which an engine stores a job.
pub(super) fn job_key(id: JobId) -> Vec<u8> {
    [b"j/".as_slice(), &id.0.to_be_bytes()].concat()
}

impl World {
    /// Stops checking that the jobs that are submitted from now on stay on some disk. With hundreds of jobs and machines,
    /// that check takes longer than the engines.
    pub const fn skip_durability_checks(&mut self) {
        self.fates.accepted.is_disabled = true;
    }

    /// The job as a user submits it, with its class.
    pub(super) fn spec_of(&self, index: u32) -> Option<JobSpec> {
        let job = self.jobs.get(index as usize)?;
        let wanted = &self.fates.treatment;
        // Services get `Restart::Always`, as from a user, so that their replicas are spread over zones.
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut spec = JobSpec {
            class: self
                .truth
                .classes
                .get(usize::from(job.class))
                .cloned()
                .unwrap_or_default(),
            count: u32::try_from(job.tasks.len()).unwrap_or(u32::MAX),
            command: vec!["case".to_owned(), index.to_string()],
            need: job.need,
            restart: match job.is_service() {
                true => Restart::Always,
                false => wanted.restart,
            },
            partition: wanted.partition,
            reconcile: wanted.reconcile,
            replace_after_ms: millis(wanted.replace_after),
            timeout_ms: wanted.timeout.map(millis),
            max_slowdown: wanted.max_slowdown.map_or(0, |most| (1e3 * most) as u32),
            attempts: ATTEMPTS,
            grace_ms: 5_000,
            ..JobSpec::default()
        };
        self.fates.sharing.options(index).apply(&mut spec);
        if spec.sharing.each_node {
            spec.count = 1;
        }
        Some(spec)
    }

    /// Schedules the commands for a case's projects and drains.
    pub(super) fn plan_sharing(&mut self, case: &Case) {
        let first = case
            .machines
            .iter()
            .position(|machine| machine.up)
            .unwrap_or(0);
        for project in &case.sim.sharing.projects {
            let command = Command::SetProject {
                name: project.name.clone(),
                weight: project.weight,
                quota: project.quota.clone(),
            };
            let request = self.fates.ignored_request();
            let input = Box::new(Input::Command { request, command });
            self.push(Time::ZERO, self.order[first], Action::Input(input));
        }
        for drain in &case.sim.sharing.drains {
            let end = drain.length.map(|length| (drain.at + length, false));
            for (at, on) in [(drain.at, true)].into_iter().chain(end) {
                let deadline = Some(drain.deadline).filter(|it| on && *it != Duration::MAX);
                let command = Command::Drain { on, deadline };
                let request = self.fates.ignored_request();
                let input = Box::new(Input::Command { request, command });
                let machine = self.order[drain.machine as usize];
                self.push(self.fates.origin + at, machine, Action::Planned(input));
            }
        }
    }

    /// Counts these jobs, whose tasks may be running, as the jobs of the case. A job is fully available with the
    /// tasks that it has now.
    pub(super) fn adopt(&mut self, jobs: &[JobId]) {
        let fates = &mut self.fates;
        fates.adopted = jobs.iter().copied().zip(0..).collect();
        let mut running: SortedMap<u32, Vec<u32>> = SortedMap::new();
        for (task, runs) in self.machines.iter().flat_map(|machine| &machine.tasks) {
            if let Some(job) = fates.job_of(*task, runs).filter(|_| runs.ended.is_none()) {
                running.entry(job).or_default().push(task.index);
            }
        }
        for (job, indices) in running {
            let replicas = u32::try_from(indices.len()).unwrap_or(u32::MAX);
            fates.services.add(job, replicas);
            for index in indices {
                fates.copy((job, index), true, self.now);
                if let Some(fate) = fates.task(job, index) {
                    fate.started = Some(Duration::ZERO);
                }
            }
        }
        (0..)
            .zip(jobs)
            .for_each(|(job, _)| fates.count_submission(job));
    }

    pub(super) fn fate_started(&mut self, at: u32, task: TaskId, begins: Time) {
        let runs = self.machines.at(at).tasks.get(&task);
        let Some(job) = runs.and_then(|runs| self.fates.job_of(task, runs)) else {
            return;
        };
        let started = begins.since(self.fates.origin);
        let machine = self.fates.named[at as usize];
        if let Some(fate) = self.fates.task(job, task.index) {
            fate.started = Some(started);
            fate.machine = Some(machine);
            fate.starts += 1;
        }
        self.fates.copy((job, task.index), true, self.now);
    }

    pub(super) fn fate_ended(&mut self, at: u32, task: TaskId, outcome: &Outcome) {
        let Some(runs) = self.machines.at(at).tasks.get(&task) else {
            return;
        };
        let (Some(job), began) = (self.fates.job_of(task, runs), runs.began) else {
            return;
        };
        self.fates.copy((job, task.index), false, self.now);
        if !outcome.is_success() {
            return;
        }
        let ended = self.now.since(self.fates.origin);
        let started = began.since(self.fates.origin);
        let machine = self.fates.named[at as usize];
        if let Some(fate) = self.fates.task(job, task.index)
            && fate.ended.is_none()
        {
            // Another instance may have started since, for example during a partition.
            (fate.started, fate.machine) = (Some(started), Some(machine));
            fate.ended = Some(ended);
            let response = ended.saturating_sub(fate.submitted).as_secs_f64();
            self.fates.ended += 1;
            self.fates.ended_lately += 1;
            self.fates.response_lately += response;
        }
    }

    /// Records the loss of a machine and its tasks.
    pub(super) fn fates_lost(&mut self, at: u32) {
        let running: Vec<(u32, u32)> = self
            .machines
            .at(at)
            .tasks
            .iter()
            .filter(|(_, runs)| runs.ended.is_none())
            .filter_map(|(task, runs)| Some((self.fates.job_of(*task, runs)?, task.index)))
            .collect();
        self.fates.outages.went_down(at, self.now);
        for key in running {
            self.fates.copy(key, false, self.now);
            if !self.fates.copies.contains_key(&key) {
                self.fates.outages.displaced(key, self.now);
            }
        }
    }

    pub(super) fn replied(&mut self, request: RequestId, reply: Result<Reply, CommandError>) {
        if request < REQUESTS {
            if let Ok(Reply::Submitted { job, copies }) = &reply
                && !self.fates.accepted.is_disabled
            {
                self.fates.accepted.jobs.insert(*job, *copies);
            }
            self.replies.insert(request, reply);
            return;
        }
        let Some(attempt) = self.fates.requests.remove(&request) else {
            return;
        };
        let Attempt { job, machine, .. } = attempt;
        match reply {
            Ok(Reply::Submitted { job: id, .. }) => {
                self.fates.by_id.insert(id, job);
                let owner = self.order[machine as usize];
                let fate = &mut self.fates.jobs[job as usize];
                if fate.id.is_none() {
                    fate.id = Some(id);
                    fate.acceptor = owner;
                }
            }
            Ok(_) => {}
            Err(error) => {
                self.trace
                    .remark(self.now, &format!("job {job} was refused: {error}"));
                // No node accepts a job that exceeds its quota, so immediate retries would only multiply.
                let is_final = matches!(error, CommandError::Spec(_) | CommandError::Impossible(_));
                if !is_final || self.fates.sharing.is_empty() {
                    self.submit_elsewhere(attempt);
                }
            }
        }
    }

    pub(super) fn on_event(&mut self, at: u32, event: Event) {
        if event.kind == EventKind::JobFinished
            && let Some(job) = &event.job
        {
            self.fates.accepted.jobs.remove(job);
        }
        if event.kind == EventKind::JobFinished
            && let Some(job) = event.job.and_then(|id| self.fates.by_id.get(&id))
        {
            let fate = &mut self.fates.jobs[*job as usize];
            if fate.id == event.job {
                // Each side of a partition may finish the job independently.
                let again = fate
                    .finished
                    .is_some_and(|by| by == at || !self.agenda.divided);
                fate.finished.get_or_insert(at);
                if again {
                    let text = format!("announced the result of job {job} a second time");
                    self.violated(at, text);
                }
            }
        }
        if event.kind == EventKind::NodeDead
            && let Some(machine) = event.node.and_then(|node| self.machines.find(&node))
        {
            self.fates.outages.noticed(machine, self.now);
        }
        if self.keeps_history {
            let node = self.machines.node(at);
            self.events.push((self.now, node, event));
        }
    }

    /// Acknowledged, unfinished jobs that no node has in memory or on disk.
    pub(super) fn forgotten(&self) -> Vec<(u32, u32)> {
        let mut forgotten = Vec::new();
        for (index, fate) in (0..).zip(&self.fates.jobs) {
            let Some(id) = fate.id.filter(|_| fate.finished.is_none()) else {
                continue;
            };
            let holds = |machine: &Machine| match &machine.engine {
                Some(engine) => engine.job(id).is_some(),
                None => machine.disk.rows.contains_key(&job_key(id)),
            };
            if !holds(self.machines.at(fate.acceptor)) && !self.machines.iter().any(holds) {
                forgotten.push((index, fate.acceptor));
            }
        }
        forgotten
    }

    #[allow(clippy::cast_precision_loss)]
    pub(super) fn note_moment(&mut self) {
        let (mut up, mut running) = (0, 0);
        for machine in &self.machines {
            up += u32::from(machine.engine.is_some());
            let alive = machine.tasks.values().filter(|runs| runs.ended.is_none());
            running += u32::try_from(alive.count()).unwrap_or(u32::MAX);
        }
        let fates = &self.fates;
        let messages = self.tally.messages.placement + self.tally.messages.spread;
        let moment = Moment {
            at: self.now.since(fates.origin),
            up,
            running,
            waiting: (fates.submitted - fates.ended).saturating_sub(running),
            view_age: self.view_age(),
            ended: fates.ended_lately,
            response: if fates.ended_lately == 0 {
                f64::NAN
            } else {
                fates.response_lately / f64::from(fates.ended_lately)
            },
            messages: messages - fates.messages_before,
        };
        let fates = &mut self.fates;
        fates.ended_lately = 0;
        fates.response_lately = 0.0;
        fates.messages_before = messages;
        fates.course.push(moment);
        self.check_periodic();
    }

    /// Mean age of the records in a sample of the machines' views, in seconds.
    fn view_age(&self) -> f64 {
        let step = (self.machines.len() / SAMPLED).max(1);
        let (mut sum, mut count) = (0.0, 0_u32);
        for machine in self.machines.iter().step_by(step) {
            let Some(engine) = &machine.engine else {
                continue;
            };
            for member in engine.gossip().members() {
                if member.node != machine.node && member.state == MemberState::Alive {
                    sum += member.age.as_secs_f64();
                    count += 1;
                }
            }
        }
        if count == 0 {
            f64::NAN
        } else {
            sum / f64::from(count)
        }
    }
}
