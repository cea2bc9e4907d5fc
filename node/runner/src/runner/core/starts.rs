//! Starts queued tasks, a few per loop iteration, so that a thousand starts delay neither output nor exits. Each start
//! is journaled before its process exists.

use std::time::{Duration, Instant};

use starling_wire::Outcome;
use starling_wire::job::DEFAULT_CPU;

use super::spawn::{Child, EnterStep, Failure};
use super::tasks::{Entry, Running};
use super::weights::Weight;
use crate::cgroup::{Limiter, Limits, TaskGroup, Throttle};
use crate::clock;
use crate::launch::Launch;
use crate::protocol::{Event, clip};
use crate::runner::core::{Runner, STATUS, watch};
use crate::runner::journal::Record;
use crate::runner::oom::MemoryKills;
use crate::runner::timers::Timer;
use crate::runner::{Key, marks};

/// Maximum number of starts per iteration.
const STARTS_PER_ITERATION: usize = 4;
/// Delays before the retries of a start that failed temporarily.
const RETRY_DELAYS: [Duration; 4] = [
    Duration::from_millis(10),
    Duration::from_millis(50),
    Duration::from_millis(250),
    Duration::from_secs(1),
];

impl Runner {
    pub(super) fn start_some(&mut self, now: Instant) {
        let mut batch = Vec::new();
        while batch.len() < STARTS_PER_ITERATION
            && let Some(key) = self.queue.pop_front()
        {
            if let Some(Entry::Queued { launch, tries }) = self.tasks.get(&key) {
                self.journal.push(&Record::Starting(key.0, key.1));
                batch.push((key, launch.clone(), *tries));
            }
        }
        if batch.is_empty() {
            return;
        }
        self.write_journal(now);
        for (key, launch, tries) in batch {
            if self.is_lease_expired(key) {
                self.leases.remove(&key);
                self.end(key, Outcome::Evicted);
                continue;
            }
            self.start(now, key, &launch, tries);
        }
    }

    fn start(&mut self, now: Instant, key: Key, launch: &Launch, tries: u32) {
        let group = match self.limit(key, launch, tries) {
            Ok(group) => group,
            Err(why) => {
                let reason = format!("cannot limit the isolated project: {why}");
                return self.retry(now, key, Failure::Permanent(reason), tries);
            }
        };
        if launch.lease.is_some() {
            self.watch_lease(now, key);
        }
        let is_leashed = launch.lease.is_some() && !self.settings.enter.is_empty();
        let step = EnterStep {
            enter: &self.settings.enter,
            cgroup_files: group
                .as_ref()
                .map(TaskGroup::cgroup_files)
                .unwrap_or_default(),
            is_leashed,
        };
        let mark = marks::text(&self.mark, key.0, key.1);
        match self.spawner.spawn(launch, &mark, step, &mut self.work) {
            Ok(child) => {
                self.track(now, key, launch, child, group);
                if launch.lease.is_some() {
                    self.watch_lease(now, key);
                }
            }
            Err(failure) => {
                if let Some(group) = group {
                    self.janitor.remove_group(group);
                }
                self.retry(now, key, failure, tries);
            }
        }
    }

    fn track(
        &mut self,
        now: Instant,
        key: Key,
        launch: &Launch,
        child: Child,
        group: Option<TaskGroup>,
    ) {
        let number = self.next_number;
        self.next_number += 1;
        for (index, stream) in child.streams.iter().enumerate() {
            if let Err(error) = watch(&self.epoll, stream.pipe(), number * 2 + index as u64) {
                self.warn(&format!("cannot monitor a task's output: {error}"));
            }
        }
        if let Some(progress_pipe) = &child.progress
            && let Err(error) = progress_pipe.watch(&self.epoll, number)
        {
            self.warn(&format!("cannot monitor a task's progress: {error}"));
        }
        if let Some(status_pipe) = child
            .status_pipe
            .as_ref()
            .filter(|_| launch.machine.is_some())
            && let Err(error) = watch(&self.epoll, status_pipe.pipe(), STATUS | number)
        {
            self.warn(&format!("cannot monitor a virtual machine: {error}"));
        }
        let pid = child.pid.as_raw_pid().unsigned_abs();
        self.journal
            .push(&Record::Started(key.0, key.1, pid, child.start));
        self.push(Event::Started(key.0, key.1, pid));
        self.by_pid.insert(child.pid, key);
        self.by_number.insert(number, key);
        self.running += 1;
        let weight = Weight::new(&launch.isolation, group.is_some(), now);
        let running = Running {
            number,
            pid: child.pid,
            start: child.start,
            mark: self.mark_of(key),
            grace: Duration::from_millis(u64::from(launch.grace_ms)),
            streams: child.streams.map(Some),
            kept: 0,
            attached: launch.attached,
            progress: child.progress,
            fenced: launch.fence,
            stop: None,
            killed: false,
            ended: None,
            gone: false,
            group,
            weight,
            is_machine: launch.machine.is_some(),
            is_supervised: launch.machine.is_some()
                || launch.env.contains_key(crate::launch::GROUP_VARIABLE),
            status_pipe: child.status_pipe,
            context: child.context,
        };
        self.tasks.insert(key, Entry::Running(Box::new(running)));
        self.weigh_started(now, weight);
    }

    /// The numeric mark of a task's processes.
    pub(super) fn mark_of(&self, (task, epoch): Key) -> u64 {
        marks::number(&marks::text(&self.mark, task, epoch))
    }

    fn retry(&mut self, now: Instant, key: Key, failure: Failure, tries: u32) {
        let reason = match failure {
            Failure::Transient(_) if (tries as usize) < RETRY_DELAYS.len() => {
                if let Some(Entry::Queued { tries, .. }) = self.tasks.get_mut(&key) {
                    *tries += 1;
                }
                self.timers
                    .add(now, RETRY_DELAYS[tries as usize], Timer::Retry(key));
                return;
            }
            Failure::Transient(reason) | Failure::Permanent(reason) => reason,
        };
        self.end(key, Outcome::NotStarted(clip(&reason)));
    }

    /// Creates the control groups of a task that needs them from its start, as far as the host supports them. Only
    /// a task of an isolated project fails without them.
    fn limit(
        &mut self,
        key: Key,
        launch: &Launch,
        tries: u32,
    ) -> Result<Option<TaskGroup>, String> {
        let is_best_effort = launch.isolation.is_best_effort;
        let throttle = launch.isolation.throttle.unwrap_or_default();
        let limits = Limits {
            cpu: launch.cpu_limit,
            weight: launch.isolation.cpu_request,
            memory: launch.memory_limit,
            pids: launch.pids_limit,
            accounts_memory: launch.isolation.is_resizable,
        };
        if let Some(project) = &launch.isolation.project {
            let limiter = self
                .limiter(is_best_effort)
                .of_project(project.user, project.limits)?;
            let limits = Limits {
                pids: limits.pids.or(Some(project.limits.pids)),
                accounts_memory: true,
                ..limits
            };
            let (mut group, warnings) = limiter.group(&group_name(key, tries), limits);
            limiter.throttle(&mut group, throttle);
            self.warn_of_limits(warnings);
            if !group.is_below(&limiter) {
                self.janitor.remove_group(group);
                return Err("cannot create the task's control group; see the node's log".to_owned());
            }
            return Ok(Some(group));
        }
        if limits.is_empty() && !is_best_effort && !launch.isolation.is_resizable {
            if limits.weight.is_some_and(|millis| millis != DEFAULT_CPU) {
                // In version 2, the task's processes could later prevent the runner's group from being split.
                self.limiter(false);
            }
            return Ok(None);
        }
        if self.settings.enter.is_empty() {
            self.warn("tasks run without their requested limits: this daemon cannot set limits");
            return Ok(None);
        }
        Ok(self.create_group(key, tries, limits, throttle, is_best_effort))
    }

    pub(super) fn limiter(&mut self, is_best_effort: bool) -> &Limiter {
        self.limiters.entry(is_best_effort).or_insert_with(|| {
            let limiter = Limiter::discover(&self.tag, is_best_effort);
            // Preparing the hierarchy may have moved the runner to another group.
            self.kills = MemoryKills::new(clock::now());
            limiter
        })
    }

    /// Creates a task's control groups, and warns about the settings that the host does not support.
    pub(super) fn create_group(
        &mut self,
        key: Key,
        tries: u32,
        limits: Limits,
        throttle: Throttle,
        is_best_effort: bool,
    ) -> Option<TaskGroup> {
        let name = group_name(key, tries);
        let limiter = self.limiter(is_best_effort);
        let (mut group, warnings) = limiter.group(&name, limits);
        limiter.throttle(&mut group, throttle);
        self.warn_of_limits(warnings);
        (!group.is_empty()).then_some(group)
    }

    fn warn_of_limits(&mut self, warnings: Vec<String>) {
        for text in warnings {
            self.warn(&format!("tasks run without their requested limits: {text}"));
        }
    }
}

/// The name of a task's control group. The group of an earlier attempt may not be removed yet.
fn group_name((task, epoch): Key, tries: u32) -> String {
    format!("{task}-{epoch}-{tries}")
}
