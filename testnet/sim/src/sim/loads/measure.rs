//! The measurements that drivers and ingresses give to their engines.

use std::time::Duration;

use starling_engine::sizing::{
    MEASUREMENT_INTERVAL, SizingCommand, SizingInput, TaskUsage, Traffic,
};
use starling_engine::{Command, CpuTime, Input, TaskEvent};
use starling_placement::Priority;
use starling_sorted::SortedMap;
use starling_wire::jobs::Progress;
use starling_wire::{Epoch, TaskId, Time};

use super::Instance;
use crate::load::{Kind, Workload};
use crate::sim::execute::Runs;
use crate::sim::queue::Action;
use crate::sim::world::World;
use crate::truth::Contention;

/// The size of the file that a task with `progress.file` reads.
const FILE_SIZE: u64 = 1 << 30;

/// The readings of one machine.
#[derive(Default)]
struct Readings {
    progress: Vec<TaskEvent>,
    times: Vec<(TaskId, Epoch, CpuTime)>,
    usage: Vec<(TaskId, Epoch, TaskUsage)>,
    /// The cores that tasks have reserved and not used: those with their own weight, and batch tasks with a lower one.
    idle: f64,
    idle_in_batch: f64,
}

impl Readings {
    fn add(&mut self, instance: &mut Instance, runs: &Runs, workload: &Workload, over: Duration) {
        let (_, task, epoch) = instance.placement;
        let used = instance.cpu - std::mem::replace(&mut instance.measured_cpu, instance.cpu);
        let idle = instance.reserved - used / MEASUREMENT_INTERVAL.as_secs_f64();
        match runs.spec.priority() {
            Priority::BestEffort => {}
            _ if runs.yields() => self.idle_in_batch += idle,
            _ => self.idle += idle,
        }
        let mut disk_bytes = None;
        let mut usage = TaskUsage {
            cpu: Duration::from_secs_f64(instance.cpu),
            memory: workload.memory,
            io_bytes: workload.io_rate * over.as_secs(),
            read_bytes: (workload.input_rate * instance.work) as u64,
            throttled: Duration::ZERO,
            position: None,
        };
        if let Kind::Compute(program) = &workload.kind {
            let written = workload.io_rate as f64 * instance.cpu / program.max_cores();
            disk_bytes = (workload.disk_wait > 0.0).then_some(written as u64);
            let (sizing, share) = (&runs.spec.sizing, |total| {
                (total as f64 * instance.done) as u64
            });
            let units = (program.unit > 0.0).then(|| (1e3 * instance.work / program.unit) as u64);
            if sizing.file.is_some() {
                usage.position = Some((share(FILE_SIZE), FILE_SIZE));
            } else if let Some(done) = sizing.total.map(share).or(units) {
                let progress = Progress {
                    done,
                    ..Progress::default()
                };
                self.progress.push(TaskEvent::Progress {
                    task,
                    epoch,
                    progress,
                });
            }
        }
        let time = CpuTime {
            over,
            wanted: usage.cpu,
            lost: Duration::from_secs_f64(instance.lost).min(over),
            disk_bytes,
        };
        self.times.push((task, epoch, time));
        self.usage.push((task, epoch, usage));
    }
}

impl World {
    /// Runs all workloads, and reports on them.
    pub(in crate::sim) fn measure_loads(&mut self) {
        self.push(self.now + MEASUREMENT_INTERVAL, 0, Action::Measure);
        self.loads.withdrawn.clear();
        for (at, machine) in (0..).zip(&self.machines) {
            let leaving = machine.engine.iter().flat_map(|it| it.leaving());
            self.loads.withdrawn.extend(leaving.map(|it| (it, at)));
        }
        self.update_noise();
        let mut readings: SortedMap<u32, Readings> = SortedMap::new();
        for index in 0..self.loads.list.len() {
            self.run_load(index);
            let load = &mut self.loads.list[index];
            for instance in &mut load.instances {
                let (at, task, epoch) = instance.placement;
                if let Some(runs) = self
                    .machines
                    .at(at)
                    .placed(task, epoch)
                    .filter(|it| it.began < self.now)
                {
                    let over = self.now.since(runs.began);
                    if self.loads.hosts[at as usize].is_noisy
                        && matches!(load.workload.kind, Kind::Requests(_))
                    {
                        instance.lost += (instance.cpu - instance.measured_cpu).clamp(0.0, 0.5);
                    }
                    readings
                        .entry(at)
                        .or_default()
                        .add(instance, runs, &load.workload, over);
                }
            }
        }
        self.audit_loads();
        self.audit_limits();
        for (at, readings) in readings {
            self.share_leftover(at, &readings);
            if !self.is_reporting(at) {
                continue;
            }
            for event in readings.progress {
                self.feed(at, Input::Task(event));
            }
            // That model measures the tasks with the sensors.
            if !matches!(self.truth.contention, Contention::Shared { .. }) {
                self.feed(at, Input::CpuTimes(readings.times));
            }
            self.feed(at, Input::Sizing(SizingInput::Usage(readings.usage)));
        }
        for ingress in 0..self.loads.ingresses.len() {
            self.report_traffic(ingress);
            self.wake_services(ingress);
        }
        self.report_backlogs();
    }

    /// Sums the effects of noisy tasks and of writers on each machine.
    fn update_noise(&mut self) {
        let second = self.now().since(Time::ZERO).as_secs_f64();
        for host in &mut self.loads.hosts {
            (host.is_noisy, host.disk_wait) = (false, 0.0);
        }
        for load in &self.loads.list {
            for instance in &load.instances {
                let (at, task, epoch) = instance.placement;
                let Some(runs) = self.machines.at(at).placed(task, epoch) else {
                    continue;
                };
                let host = &mut self.loads.hosts[at as usize];
                host.is_noisy |= load.workload.is_noisy && runs.treatment.weight != Some(0);
                if let Kind::Compute(program) = &load.workload.kind
                    && load.workload.is_flushing(second)
                {
                    let activity = (instance.cores / program.max_cores()).min(1.0);
                    host.disk_wait += activity * load.workload.disk_wait;
                }
            }
        }
    }

    /// Gives acting owners the lengths of their jobs' queues.
    fn report_backlogs(&mut self) {
        if self.loads.list.iter().all(|it| it.workload.queue.is_none()) {
            return;
        }
        let mut readings = Vec::new();
        for (at, machine) in (0..)
            .zip(&self.machines)
            .filter(|it| self.is_reporting(it.0))
        {
            let jobs = machine
                .engine
                .iter()
                .flat_map(|it| it.jobs())
                .filter(|job| job.actor == machine.node && !job.state.is_over());
            readings.extend(jobs.filter_map(|job| {
                Some((
                    at,
                    job.id,
                    self.loads.list[self.load_of(&job.spec)?].workload.queue?,
                ))
            }));
        }
        for (at, job, items) in readings {
            self.feed(
                at,
                Input::Sizing(SizingInput::Backlog(job, Ok(items.ceil() as u32))),
            );
        }
    }

    fn is_awake(&self, at: u32) -> bool {
        let machine = self.machines.at(at);
        machine.is_up() && machine.paused <= self.now
    }

    /// Whether a machine's driver reports usage and traffic now.
    pub(in crate::sim) fn is_reporting(&self, at: u32) -> bool {
        self.is_awake(at) && !self.loads.hosts[at as usize].is_silent
    }

    /// Divides the CPU that other tasks do not use among a machine's batch tasks with a lowered weight, and the rest
    /// among its best-effort tasks.
    fn share_leftover(&mut self, at: u32, readings: &Readings) {
        let machine = self.machines.at(at);
        let mut free = f64::from(machine.fixed.capacity.cpu) + 1e3 * readings.idle;
        free -= f64::from(machine.foreign_cpu);
        let (mut batch, mut best_effort) = (0.0, 0.0);
        for runs in machine.tasks.values().filter(|runs| runs.ended.is_none()) {
            match runs.spec.priority() {
                Priority::BestEffort => best_effort += f64::from(runs.size.cpu),
                _ if runs.yields() => batch += f64::from(runs.size.cpu),
                _ => free -= f64::from(runs.size.cpu),
            }
        }
        let share = |free: f64, requested: f64| (free / requested.max(1.0)).clamp(0.01, 1.0);
        let host = &mut self.loads.hosts[at as usize];
        host.batch_leftover = share(free, batch);
        host.leftover = share(free - batch + 1e3 * readings.idle_in_batch, best_effort);
    }

    fn report_traffic(&mut self, ingress: usize) {
        let (at, life) = self.loads.ingresses[ingress];
        if !self.is_reporting(at) {
            return;
        }
        self.loads.ingresses[ingress].1 = self.machines.at(at).life;
        let has_restarted = life != self.machines.at(at).life;
        let mut reports = Vec::new();
        for load in &mut self.loads.list {
            for instance in &mut load.instances {
                let (host, task, epoch) = instance.placement;
                let mut counts = load.service.counts(instance.key, ingress);
                counts.open += instance.streams * u32::from(ingress == 0);
                if has_restarted {
                    // The open requests are counted again.
                    let mut forgotten = counts;
                    forgotten.arrived = counts.done;
                    instance.forgotten.insert(ingress, forgotten);
                }
                let host = self.machines.at(host);
                let sizing = host
                    .placed(task, epoch)
                    .filter(|runs| runs.spec.is_published())
                    .map(|runs| &runs.spec.sizing);
                if instance.reached_by >> ingress & 1 == 1
                    && sizing.is_some_and(|it| !it.is_default() || counts.arrived > 0)
                {
                    let counts = counts.since(
                        instance
                            .forgotten
                            .get(&ingress)
                            .copied()
                            .unwrap_or_default(),
                    );
                    let latencies = load.service.take_latencies(instance.key, ingress);
                    reports.push((host.node, Traffic::new(task, epoch, counts, latencies)));
                }
            }
        }
        if !reports.is_empty() {
            self.feed(at, Input::Sizing(SizingInput::Traffic(reports)));
        }
    }

    /// Asks a reachable owner to wake each sleeping service for which an ingress holds a request.
    fn wake_services(&mut self, ingress: usize) {
        let (from, _) = self.loads.ingresses[ingress];
        for index in 0..self.loads.list.len() {
            let load = &self.loads.list[index];
            if !load.service.holds(ingress) || !self.is_awake(from) {
                continue;
            }
            let reachable = (0..)
                .zip(&self.machines)
                .filter(|(at, _)| self.is_awake(*at) && self.network.connects(from, *at));
            let owners = reachable.flat_map(|(at, machine)| {
                let jobs = machine.engine.iter().flat_map(|engine| engine.jobs());
                jobs.filter(|job| job.spec.name == load.name && job.is_asleep())
                    .map(move |job| (at, job.id))
            });
            // Retries go to the other owners in turn.
            let owners: Vec<_> = owners.collect();
            if let Some(turn) = (self.seconds() as usize).checked_rem(owners.len()) {
                let (at, job) = owners[turn];
                let (request, command) = (
                    self.fates.ignored_request(),
                    Command::Sizing(SizingCommand::Wake(job)),
                );
                self.push(
                    self.now,
                    at,
                    Action::Input(Box::new(Input::Command { request, command })),
                );
            }
        }
    }
}
