//! The world's handling of tasks that start, run and end.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use starling_engine::{CpuTime, Input, TaskEvent, VolumeEvent};
use starling_wire::job::Partition;
use starling_wire::{Epoch, JobSpec, Outcome, TaskId, Time};

use super::{
    Calls, End, FAILURE_DELAY, IMAGE_VOLUME, PROGRESS_INTERVAL, Runs, Script, exit_code, grace,
    number, ready_after, script, seconds,
};
use crate::case::SERVICE;
use crate::sim::disk::Condition;
use crate::sim::queue::Action;
use crate::sim::world::World;
use crate::truth::Contention;

impl World {
    /// Reports the tasks' CPU times to the engine, if the contention model shares CPUs.
    pub(in crate::sim) fn measure_tasks(&mut self, at: u32) {
        if !matches!(self.truth.contention, Contention::Shared { .. }) {
            return;
        }
        let (now, truth) = (self.now, Arc::clone(&self.truth));
        let tasks = self.machines.at_mut(at).tasks.iter_mut();
        let running = tasks.filter(|(_, runs)| runs.ended.is_none());
        let times = running.map(|(task, runs)| {
            runs.use_cpu(truth.threads(runs.class), now);
            // A task that causes disk pressure transfers one byte per microsecond.
            let [_, _, io, _] = truth.pressure(0, std::iter::once(runs.class));
            let moved = u64::try_from(runs.cpu.over.as_micros()).unwrap_or(u64::MAX);
            runs.cpu.disk_bytes = Some(if io > 0 { moved } else { 0 });
            (*task, runs.epoch, runs.cpu)
        });
        let times = Input::CpuTimes(times.collect());
        self.feed(at, times);
    }

    pub(in crate::sim) fn start(
        &mut self,
        at: u32,
        task: TaskId,
        epoch: Epoch,
        spec: &Arc<JobSpec>,
        note: Vec<u8>,
    ) {
        let spawn = if self.spawn.0 < self.spawn.1 {
            self.rng.random_range(self.spawn.0..self.spawn.1)
        } else {
            self.spawn.0
        };
        let begins = self.now + Duration::from_micros(spawn);
        let calls = self.calls(spec);
        let machine = self.machines.at_mut(at);
        if machine
            .tasks
            .get(&task)
            .is_some_and(|runs| runs.epoch >= epoch)
        {
            return;
        }
        let refuses = machine.disk.condition == Condition::Refuses;
        let fault = refuses.then(|| Outcome::Moved("the disk takes no writes".to_owned()));
        let missing = || {
            spec.env
                .contains_key(crate::sim::UNFETCHABLE)
                .then(|| "no node has the file".to_owned())
        };
        let cannot = machine
            .cannot_start
            .clone()
            .or_else(missing)
            .map(Outcome::NotStarted);
        if let Some(outcome) = fault.or(cannot) {
            self.audit_exit(task, spec, &outcome);
            let ended = Input::Task(TaskEvent::Ended {
                task,
                epoch,
                outcome,
            });
            return self.push(begins, at, Action::Input(Box::new(ended)));
        }
        let (volumes, load) = (self.open_volumes(at, task, spec), self.load_of(spec));
        let memory = load.map_or(0, |index| self.loads.list[index].workload.memory);
        let machine = self.machines.at_mut(at);
        let mut runs = Runs {
            epoch,
            spec: Arc::clone(spec),
            size: spec.need,
            cpu_limit: spec.cpu_limit,
            treatment: Default::default(),
            memory,
            load,
            ends: begins,
            outcome: Outcome::Exited(0),
            note,
            ended: None,
            lease: None,
            token: 0,
            job: None,
            class: 0,
            left: 0.0,
            done: 0.0,
            rate: 1.0,
            luck: 1.0,
            since: begins,
            began: begins,
            cpu: CpuTime::default(),
            since_cpu: begins,
            waits: 1.0,
            calls,
            ready_after: ready_after(spec),
            grace: grace(spec, task.index),
            is_orphan: false,
            volumes,
        };
        match script(spec, task.index) {
            _ if load.is_some() => {
                let class = self
                    .truth
                    .classes
                    .iter()
                    .zip(0..)
                    .find(|(name, _)| **name == *spec.class);
                runs.class = class.map_or(0, |(_, class)| class);
                (runs.left, runs.ends) = (f64::INFINITY, Time(u64::MAX));
            }
            Script::Sim(length, outcome) => {
                runs.left = length.as_secs_f64();
                let fails = self.fails.is_some_and(|fails| fails(spec, task.index));
                runs.outcome = if fails { Outcome::Exited(1) } else { outcome };
                let names = self.truth.classes.iter();
                let class = names.zip(0..).find(|(name, _)| **name == *spec.class);
                if let (Contention::Shared { .. }, Some((_, class))) =
                    (&self.truth.contention, class)
                {
                    runs.class = class;
                } else {
                    runs.ends = begins + length;
                }
            }
            Script::Case(job) => {
                let work = self.jobs.get(job as usize);
                // A service on each node chooses its own indices.
                let work = work.and_then(|job| {
                    job.tasks
                        .get(task.index as usize)
                        .or_else(|| job.tasks.last())
                });
                runs.job = Some(job);
                runs.left = match work {
                    Some(&SERVICE) => f64::INFINITY,
                    Some(work) => work.as_secs_f64(),
                    None => 0.0,
                };
                runs.class = self.jobs.get(job as usize).map_or(0, |job| job.class);
                runs.luck = self.truth.luck(self.seed, job, task.index);
            }
        }
        let of_case = runs.job.is_some();
        let reports = runs.job.is_some_and(|job| self.fates.reports_progress(job));
        let is_slowed = runs.ends <= begins && runs.left > 0.0;
        let ends = runs.ends;
        machine.tasks.insert(task, runs);
        machine.write_volumes(self.now);
        self.audit_start(at, task, spec);
        self.audit_sized_start(at, task, spec);
        if spec.partition == Partition::Stop {
            self.verdicts.count("at-most-once", None);
            self.check_at_most_once(at, task);
        }
        let machine = self.machines.at_mut(at);
        let node = machine.node;
        if self.keeps_history {
            self.started.push((self.now, Arc::clone(spec)));
            self.starts.entry(task).or_default().push((self.now, node));
        }
        let started = Input::Task(TaskEvent::Started { task, epoch });
        self.push(begins, at, Action::Input(Box::new(started)));
        if let Some(path) = spec.env.get(IMAGE_VOLUME) {
            let mounted = Input::Volume(VolumeEvent::Anonymous {
                task,
                paths: vec![path.clone()],
                has_just_started: true,
            });
            self.push(begins, at, Action::Input(Box::new(mounted)));
        }
        if let Some(after) = ready_after(spec) {
            self.gets_ready(begins + after, at, task, epoch);
        }
        self.fate_started(at, task, begins);
        if let Some(index) = load {
            let delay = spec
                .ready
                .as_ref()
                .map_or(Some(Duration::ZERO), |_| ready_after(spec));
            let ready = delay.map_or(Time(u64::MAX), |delay| begins + delay);
            self.start_instance(index, (at, task, epoch), spec, ready);
        } else if of_case || is_slowed {
            self.settle_rates(at);
        } else {
            self.push(ends, at, Action::TaskEnds(task, epoch));
        }
        if reports {
            self.push(
                begins + PROGRESS_INTERVAL,
                at,
                Action::TaskReports(task, epoch),
            );
        }
        if let Some(calls) = calls {
            self.push(begins + calls.every, at, Action::TaskCalls(task, epoch));
        }
    }

    /// A task reports its progress.
    pub(in crate::sim) fn task_reports(&mut self, at: u32, task: TaskId, epoch: Epoch) {
        let runs = self.machines.at(at).tasks.get(&task);
        if let Some(runs) = runs.filter(|runs| runs.epoch == epoch && runs.ended.is_none()) {
            let report = Box::new(runs.progress(task, self.now));
            self.push(self.now, at, Action::Input(report));
            self.push(
                self.now + PROGRESS_INTERVAL,
                at,
                Action::TaskReports(task, epoch),
            );
        }
    }

    fn gets_ready(&mut self, when: Time, at: u32, task: TaskId, epoch: Epoch) {
        let ready = true;
        let event = Input::Task(TaskEvent::Ready { task, epoch, ready });
        self.push(when, at, Action::Input(Box::new(event)));
    }

    /// Runs the readiness checks of the tasks that a restarted daemon recovers.
    pub(in crate::sim) fn check_tasks(&mut self, at: u32) {
        let tasks = self.machines.at(at).tasks.iter();
        let running = tasks.filter(|(_, runs)| runs.ended.is_none());
        let due = running.filter_map(|(task, runs)| Some((*task, runs.epoch, runs.ready_after?)));
        for (task, epoch, after) in due.collect::<Vec<_>>() {
            self.gets_ready(self.now + after, at, task, epoch);
        }
    }

    /// Parses a task's network dependency from its command.
    fn calls(&self, spec: &JobSpec) -> Option<Calls> {
        let site = *self.order.get(number(spec, 3)? as usize)?;
        let every = Duration::from_millis(number(spec, 4)?.max(1).into());
        let code = exit_code(spec, 5);
        Some(Calls { site, every, code })
    }

    /// A task calls the machine that it needs.
    pub(in crate::sim) fn task_calls(&mut self, at: u32, task: TaskId, epoch: Epoch) {
        let now = self.now;
        let Some(runs) = self.machines.at_mut(at).tasks.get_mut(&task) else {
            return;
        };
        let alive = runs.epoch == epoch && runs.ended.is_none();
        let Some(calls) = runs.calls.filter(|_| alive) else {
            return;
        };
        if self.network.connects(at, calls.site) {
            self.push(now + calls.every, at, Action::TaskCalls(task, epoch));
        } else {
            runs.ends = now;
            if !runs.is_orphan {
                runs.outcome = Outcome::Exited(calls.code);
            }
            self.task_ends(at, task, epoch);
        }
    }

    pub(in crate::sim) fn stop_task(
        &mut self,
        at: u32,
        task: TaskId,
        epoch: Epoch,
        outcome: Outcome,
    ) {
        let now = self.now;
        let soon = now + Duration::from_millis(5);
        match self.machines.at_mut(at).tasks.get_mut(&task) {
            // The next runner will kill the orphan.
            Some(runs) if runs.epoch == epoch && runs.is_orphan => {}
            Some(runs) if runs.epoch == epoch && runs.ended.is_none() => {
                // A repeated request does not extend the grace period.
                let ends = runs.grace.map_or(soon, |grace| runs.ends.min(now + grace));
                let is_move = matches!(outcome, Outcome::Moved(_));
                runs.ends = ends;
                runs.outcome = outcome;
                // A stopping task does no more work.
                runs.left = 0.0;
                runs.rate = 0.0;
                let (size, load) = (runs.size, runs.load);
                self.push(ends, at, Action::TaskEnds(task, epoch));
                // The cause of a move is the slowdown limit, not a new size.
                if !is_move {
                    self.audit_stop(at, task, size);
                }
                load.into_iter().for_each(|index| self.run_load(index));
            }
            _ => {
                let ended = TaskEvent::Ended {
                    task,
                    epoch,
                    outcome: Outcome::Lost,
                };
                self.push(soon, at, Action::Input(Box::new(Input::Task(ended))));
            }
        }
    }

    /// Extends the lease of an at-most-once task to `until`, on its machine's clock.
    pub(in crate::sim) fn lease(&mut self, at: u32, task: TaskId, epoch: Epoch, until: Time) {
        let machine = self.machines.at_mut(at);
        let ends = machine.clock.reaches(until);
        if let Some(runs) = machine.tasks.get_mut(&task)
            && runs.epoch == epoch
            && runs.ended.is_none()
        {
            // As in the runner, a lease of more than a year counts as cancelled.
            runs.lease = runs
                .lease
                .filter(|it| it.since(until) < Duration::from_hours(365 * 24))
                .max(Some(until));
            self.push(ends.max(self.now), at, Action::LeaseEnds(task, epoch));
        }
    }

    /// The executor ends a task whose lease was not renewed, whether or not the daemon lives.
    pub(in crate::sim) fn lease_ends(&mut self, at: u32, task: TaskId, epoch: Epoch) {
        let now = self.now;
        let machine = self.machines.at_mut(at);
        let shown = machine.clock.at(now);
        if let Some(runs) = machine.tasks.get_mut(&task)
            && runs.epoch == epoch
            && runs.ended.is_none()
            && runs.lease.is_some_and(|until| until <= shown)
        {
            runs.ends = now;
            runs.outcome = Outcome::Evicted;
            runs.left = 0.0;
            runs.rate = 0.0;
            self.task_ends(at, task, epoch);
        }
    }

    /// Checks that an at-most-once task that has just started runs nowhere else.
    fn check_at_most_once(&mut self, at: u32, task: TaskId) {
        let others = self.machines.iter().enumerate();
        let mut elsewhere = others.filter(|(other, machine)| {
            let runs = machine.tasks.get(&task);
            *other != at as usize && runs.is_some_and(|runs| runs.ended.is_none())
        });
        if let Some((_, other)) = elsewhere.next() {
            let name = other.fixed.name.clone();
            let text =
                format!("started at-most-once task {task}, which is already running on {name}");
            self.violated(at, text);
        }
    }

    pub(in crate::sim) fn task_ends(&mut self, at: u32, task: TaskId, epoch: Epoch) {
        let now = self.now;
        self.machines.at_mut(at).write_volumes(now);
        let Some(runs) = self.machines.at_mut(at).tasks.get_mut(&task) else {
            return;
        };
        if runs.epoch != epoch || runs.ended.is_some() || runs.ends > now {
            return;
        }
        runs.ended = Some(runs.outcome.clone());
        let outcome = runs.outcome.clone();
        let (of_case, spec) = (runs.job.is_some(), Arc::clone(&runs.spec));
        let reports = runs.job.is_some_and(|job| self.fates.reports_progress(job));
        let (report, load) = (reports.then(|| runs.progress(task, now)), runs.load);
        if let Some(report) = report {
            self.push(now, at, Action::Input(Box::new(report)));
        }
        if let Some(index) = load {
            self.run_load(index);
        }
        self.audit_exit(task, &spec, &outcome);
        if self.keeps_history {
            self.ends.entry(task).or_default().push(End {
                at: now,
                node: self.machines.node(at),
                epoch,
                outcome: outcome.clone(),
            });
        }
        self.fate_ended(at, task, &outcome);
        let ended = Input::Task(TaskEvent::Ended {
            task,
            epoch,
            outcome,
        });
        self.push(now, at, Action::Input(Box::new(ended)));
        let is_shared = matches!(self.truth.contention, Contention::Shared { .. });
        if is_shared || (of_case && self.truth.contention != Contention::None) {
            self.settle_rates(at);
        }
    }

    /// Recomputes the rate and exit time of each task after the tasks on a machine have changed.
    fn settle_rates(&mut self, at: u32) {
        let machine = self.machines.at_mut(at);
        let platform = machine.platform;
        let alone = self.truth.contention == Contention::None;
        let is_shared = matches!(self.truth.contention, Contention::Shared { .. });
        let residents: Vec<(TaskId, u16)> = machine
            .tasks
            .iter()
            .filter(|(_, runs)| runs.ended.is_none() && (is_shared || runs.job.is_some()))
            .map(|(task, runs)| (*task, runs.class))
            .collect();
        let mut changed = Vec::new();
        for (task, class) in &residents {
            let Some(runs) = machine.tasks.get_mut(task) else {
                continue;
            };
            if runs.is_stopping() || runs.load.is_some() {
                continue;
            }
            if alone && runs.ends > runs.since {
                continue;
            }
            let others = residents.iter().filter(|(other, _)| other != task);
            let others = others.map(|(_, class)| *class);
            if is_shared {
                let others: Vec<u16> = others.clone().collect();
                runs.use_cpu(self.truth.threads(*class), self.now);
                runs.waits = self.truth.waits(*class, &others);
            }
            let rate = self.truth.rate(*class, platform, others) * runs.luck;
            #[allow(clippy::float_cmp)] // Equal inputs give equal rates.
            if rate == runs.rate && runs.ends > runs.since {
                continue;
            }
            if self.now > runs.since {
                let work = runs.rate * self.now.since(runs.since).as_secs_f64();
                (runs.left, runs.done) = ((runs.left - work).max(0.0), runs.done + work);
                runs.since = self.now;
            }
            runs.rate = rate;
            if rate <= 0.0 {
                runs.outcome = Outcome::OutOfMemory;
                runs.left = 0.0;
                runs.ends = runs.since + FAILURE_DELAY;
            } else if runs.left.is_finite() {
                runs.ends = runs.since + seconds(runs.left / rate);
            } else {
                runs.ends = Time(u64::MAX);
            }
            if runs.ends.0 < u64::MAX {
                changed.push((runs.ends, *task, runs.epoch));
            }
        }
        for (ends, task, epoch) in changed {
            self.push(ends, at, Action::TaskEnds(task, epoch));
        }
    }
}
