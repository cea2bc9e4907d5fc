//! Runs the tasks of [`Workload`]s at the speed that their sizes allow.

mod measure;

use std::sync::Arc;
use std::time::Duration;

use starling_engine::sizing::{MEASUREMENT_INTERVAL, Resize};
use starling_placement::sizing::RequestCounts;
use starling_placement::{Capability, Priority};
use starling_sorted::SortedMap;
use starling_wire::labels::INGRESS;
use starling_wire::sizing::PerformanceTarget;
use starling_wire::{Epoch, JobSpec, NodeId, TaskId, Time};

use super::execute::{Runs, seconds};
use super::guard::StaleLimits;
use super::machine::Machine;
use super::oracle::with_error;
use super::queue::Action;
use super::world::{Options, World};
use crate::load::{App, Kind, Load, Service, Workload};

/// The time in seconds for which an ingress holds a request for a service that may sleep.
const WAKE_TIMEOUT: f64 = 60.0;

/// A machine, a task and an epoch.
pub(super) type Placement = (u32, TaskId, Epoch);

/// The workloads of a world.
#[derive(Default)]
pub(super) struct Loads {
    pub(super) list: Vec<Running>,
    by_name: SortedMap<String, usize>,
    /// The machines with an ingress, each with the generation of its daemon at the last measurement.
    pub(super) ingresses: Vec<(u32, u32)>,
    /// The state of each machine. Empty in a world without workloads.
    pub(super) hosts: Vec<Host>,
    /// The placements that were out of service at the last measurement, each with the machine of its acting owner.
    withdrawn: SortedMap<(TaskId, Epoch), u32>,
    pub(super) stale_limits: StaleLimits,
}

#[derive(Clone, Copy)]
pub(super) struct Host {
    /// The speed factor from interference.
    speed: f64,
    /// The share of their requests that best-effort tasks get, and batch tasks with a lowered weight.
    leftover: f64,
    batch_leftover: f64,
    /// The seconds that writers add to each request.
    disk_wait: f64,
    /// Whether the driver reports no usage and no traffic.
    pub(super) is_silent: bool,
    /// Whether a noisy task has its weight.
    is_noisy: bool,
}

/// A workload and its tasks.
pub(super) struct Running {
    pub(super) name: String,
    pub(super) workload: Workload,
    /// The requests. It has no replicas if the tasks only compute.
    pub(super) service: Service,
    pub(super) instances: Vec<Instance>,
    /// Whether the last task that started belongs to a job with `sleep_after`.
    sleeps: bool,
    /// The time up to which the tasks have run.
    since: Time,
    reserved: f64,
    used: f64,
    starts: u32,
    finished: Vec<(TaskId, Time)>,
}

/// A placement of a workload's task.
pub(super) struct Instance {
    pub(super) placement: Placement,
    /// Its key in the service.
    pub(super) key: usize,
    /// The cores that it reserves and those that it may use.
    reserved: f64,
    cores: f64,
    /// The speed of a core, and the factor in it that belongs to this placement.
    speed: f64,
    luck: f64,
    /// One bit for each ingress that knows it.
    pub(super) reached_by: u64,
    /// Its progress from 0 to 1, and its work so far.
    done: f64,
    work: f64,
    /// Its CPU time, and that at the last measurement.
    cpu: f64,
    measured_cpu: f64,
    /// The part of its CPU time that no request caused.
    idle_cpu: f64,
    /// Number of responses that it streams to the first ingress.
    streams: u32,
    /// The time that it has lost because it had fewer cores than it can use.
    lost: f64,
    /// The counts of each ingress when its daemon last started.
    forgotten: SortedMap<usize, RequestCounts>,
    /// When it starts to compute or to answer.
    ready: Time,
}

impl Instance {
    const fn new(placement: Placement, key: usize, ready: Time) -> Self {
        Self {
            placement,
            key,
            reserved: 0.0,
            cores: 0.0,
            speed: 0.0,
            luck: 1.0,
            reached_by: 0,
            done: 0.0,
            work: 0.0,
            cpu: 0.0,
            measured_cpu: 0.0,
            idle_cpu: 0.0,
            streams: 0,
            lost: 0.0,
            forgotten: SortedMap::new(),
            ready,
        }
    }
}

impl Machine {
    /// A placement that has not exited.
    pub(super) fn placed(&self, task: TaskId, epoch: Epoch) -> Option<&Runs> {
        self.tasks
            .get(&task)
            .filter(|runs| runs.epoch == epoch && runs.ended.is_none())
    }

    /// The cores that a task may use now, apart from its limits.
    fn cores_of(&self, runs: &Runs, can_burst: bool, host: Host) -> f64 {
        let mut millis = runs.size.cpu;
        if runs.spec.priority() == Priority::BestEffort {
            return host.leftover * f64::from(millis) / 1e3;
        }
        let capacity = self.fixed.capacity.cpu;
        if can_burst {
            let running = self.tasks.values().filter(|runs| runs.ended.is_none());
            let rivals = running.filter(|other| runs.yields() || !other.yields());
            let (count, reserved) =
                rivals.fold((0, 0), |(count, sum), it| (count + 1, sum + it.size.cpu));
            millis += capacity.saturating_sub(reserved) / count;
        }
        if let Some(weight) = runs.treatment.weight.filter(|it| *it > runs.size.cpu) {
            // The share of a machine whose other capacity is reserved and in use.
            millis =
                millis.max(capacity * weight / (capacity.saturating_sub(runs.size.cpu) + weight));
        }
        let share = if runs.yields() {
            host.batch_leftover
        } else {
            1.0
        };
        share * f64::from(millis) / 1e3
    }
}

/// The most cores that a task can use within its limits.
fn limit_of(runs: &Runs, workload: &Workload, now: Time) -> f64 {
    let by_cpu = f64::from(runs.cpu_limit.unwrap_or(u32::MAX)) / 1e3;
    match (&workload.kind, runs.treatment.disk_limit) {
        _ if now < runs.treatment.frozen_until => 0.0,
        (Kind::Compute(program), Some(bytes)) if workload.disk_wait > 0.0 => {
            by_cpu.min(program.max_cores() * bytes as f64 / workload.io_rate as f64)
        }
        _ => by_cpu,
    }
}

impl Options {
    /// Makes the machines one site, whatever their latency. A cluster beyond the link limit needs no label for that.
    #[must_use]
    pub fn at_one_site(mut self) -> Self {
        if self.machines.len() <= self.config.gossip.link_limit {
            for machine in &mut self.machines {
                machine
                    .labels
                    .push((starling_gossip::SITE_LABEL.into(), "a".into()));
            }
        }
        self
    }

    /// Lets all machines run jobs with sizing settings, and gives the first `ingresses` of them an ingress.
    pub fn enable_sizing(&mut self, ingresses: usize) {
        let capabilities = [
            Capability::RESIZING,
            Capability::SHARING,
            Capability::ENDPOINTS,
            Capability::READINESS,
            Capability::DYNAMIC_PORTS,
            Capability::TARGET_SOURCES,
        ];
        for (index, machine) in self.machines.iter_mut().enumerate() {
            let labels = capabilities.iter().map(|it| (it.label, it.value));
            let labels = labels.chain((index < ingresses).then_some((INGRESS, "yes")));
            machine
                .labels
                .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
    }

    /// Slows gossip and failure detection by a factor, which makes long runs cheaper.
    pub fn slow_gossip(&mut self, factor: u32) {
        let gossip = &mut self.config.gossip;
        gossip.period *= factor;
        gossip.watch_after *= factor;
        gossip.byte_budget /= factor;
        gossip.idle_refresh = gossip.idle_refresh.max(gossip.period * 3);
    }

    /// Gives the engines the speeds in [`Options::truth`], with errors whose logarithm has the standard deviation `error`.
    pub fn know_classes(&mut self, error: f64, seed: u64) {
        self.config.classes = Some(with_error(Arc::clone(&self.truth), error, seed));
    }
}

impl World {
    /// Sets the behaviour of the tasks that start from now on for jobs with this name. Their command is ignored.
    pub fn set_workload(&mut self, name: &str, workload: Workload) {
        if self.loads.by_name.contains_key(name) {
            return self.change_workload(name, |old| *old = workload);
        }
        self.begin_measuring();
        let index = self.loads.list.len();
        let seed = workload
            .seed
            .unwrap_or(self.seed ^ ((index as u64 + 1) << 40));
        let mut service = Service::new(App::new(0.0, 0.0, 0, 0.0), seed);
        service.advance(self.seconds());
        self.loads.by_name.insert(name.to_owned(), index);
        self.loads.list.push(Running {
            name: name.to_owned(),
            workload,
            service,
            instances: Vec::new(),
            sleeps: false,
            since: self.now,
            reserved: 0.0,
            used: 0.0,
            starts: 0,
            finished: Vec::new(),
        });
        self.run_load(index);
    }

    fn begin_measuring(&mut self) {
        if !self.loads.hosts.is_empty() {
            return;
        }
        let host = Host {
            speed: 1.0,
            leftover: 1.0,
            batch_leftover: 1.0,
            disk_wait: 0.0,
            is_silent: false,
            is_noisy: false,
        };
        self.loads.hosts = vec![host; self.machines.len()];
        let ingresses = (0..)
            .zip(&self.machines)
            .filter(|(_, it)| it.fixed.labels.contains_key(INGRESS));
        let ingresses = ingresses.map(|(at, machine)| (at, machine.life));
        self.loads.ingresses = ingresses.take(u64::BITS as usize).collect();
        self.push(self.now + MEASUREMENT_INTERVAL, 0, Action::Measure);
    }

    /// Changes a workload, also for its running tasks.
    ///
    /// # Panics
    /// Panics if no workload has this name.
    pub fn change_workload(&mut self, name: &str, change: impl FnOnce(&mut Workload)) {
        let index = self.loads.by_name[name];
        self.run_load(index);
        change(&mut self.loads.list[index].workload);
        self.run_load(index);
        self.audit_disturbance();
    }

    /// Sends one request to a workload.
    ///
    /// # Panics
    /// Panics if no workload has this name.
    pub fn request(&mut self, name: &str) {
        self.change_workload(name, |_| {});
        self.loads.list[self.loads.by_name[name]].service.arrive();
    }

    /// The record of a workload, at most a second old.
    ///
    /// # Panics
    /// Panics if no workload has this name.
    pub fn load(&self, name: &str) -> Load<'_> {
        let load = &self.loads.list[self.loads.by_name[name]];
        let sizes = load.instances.iter().filter_map(|instance| {
            let (at, task, epoch) = instance.placement;
            let machine = self.machines.at(at);
            let runs = machine
                .placed(task, epoch)
                .filter(|runs| !runs.is_stopping())?;
            Some((task, machine.node, runs.size))
        });
        Load {
            minutes: &load.service.minutes,
            reserved: load.reserved,
            used: load.used,
            starts: load.starts,
            sizes: sizes.collect(),
            finished: &load.finished,
        }
    }

    fn host_mut(&mut self, node: NodeId) -> Option<&mut Host> {
        self.begin_measuring();
        self.audit_disturbance();
        self.loads
            .hosts
            .get_mut(self.machines.find(&node)? as usize)
    }

    /// Sets a factor of the speed of all workloads on a machine. It takes effect within a second.
    pub fn set_speed(&mut self, node: NodeId, factor: f64) {
        if let Some(host) = self.host_mut(node) {
            host.speed = factor;
        }
    }

    /// Stops or resumes the reports of usage and traffic by a node's driver.
    pub fn silence(&mut self, node: NodeId, is_silent: bool) {
        if let Some(host) = self.host_mut(node) {
            host.is_silent = is_silent;
        }
    }

    /// Sets a factor of the speed of a workload's task, for its current placement. It takes effect within a second.
    pub fn slow_task(&mut self, task: TaskId, factor: f64) {
        self.audit_disturbance();
        if let Some(index) = self
            .machines
            .iter()
            .find_map(|machine| machine.tasks.get(&task)?.load)
        {
            let instances = self.loads.list[index].instances.iter_mut();
            instances
                .filter(|it| it.placement.1 == task)
                .for_each(|it| it.luck = factor);
        }
    }

    /// Sets the number of long responses that each present task of a workload is sending.
    ///
    /// # Panics
    /// Panics if no workload has this name.
    pub fn set_streams(&mut self, name: &str, streams: u32) {
        for instance in &mut self.loads.list[self.loads.by_name[name]].instances {
            instance.streams = streams;
        }
    }

    pub(super) fn seconds(&self) -> f64 {
        self.now.since(Time::ZERO).as_secs_f64()
    }

    /// The index of a job's workload.
    pub(super) fn load_of(&self, spec: &JobSpec) -> Option<usize> {
        self.loads.by_name.get(&spec.name).copied()
    }

    /// Adds a task that has started to its workload.
    pub(super) fn start_instance(
        &mut self,
        index: usize,
        placement: Placement,
        spec: &JobSpec,
        ready: Time,
    ) {
        self.run_load(index);
        let load = &mut self.loads.list[index];
        load.starts += 1;
        load.sleeps = spec.sizing.sleep_after_ms.is_some();
        load.instances
            .push(Instance::new(placement, load.starts as usize, ready));
        self.run_load(index);
        if ready.0 < u64::MAX {
            self.push(ready, placement.0, Action::Load(index));
        }
    }

    pub(super) fn resize(&mut self, at: u32, resize: Resize) {
        self.audit_resize(at, &resize);
        let runs = self.machines.at_mut(at).tasks.get_mut(&resize.task);
        let Some(runs) = runs.filter(|runs| runs.epoch == resize.epoch && runs.ended.is_none())
        else {
            return;
        };
        let before = std::mem::replace(&mut runs.size, resize.size);
        runs.cpu_limit = resize.cpu_limit;
        runs.treatment.weight = Some(resize.weight);
        let own_limit = runs.spec.cpu_limit.unwrap_or(u32::MAX);
        runs.treatment.is_limited =
            resize.weight == 0 && resize.cpu_limit.is_some_and(|limit| limit < own_limit);
        runs.treatment.disk_limit = resize.disk_limit;
        let load = runs.load;
        self.audit_growth(at, resize.task, before);
        if let Some(index) = load {
            self.run_load(index);
        }
    }

    /// Runs a workload up to now under its earlier conditions, and then applies the present ones.
    pub(super) fn run_load(&mut self, index: usize) {
        let (now, to) = (self.now, self.seconds());
        let load = &mut self.loads.list[index];
        load.advance(now, to);
        let machines = &self.machines;
        let is_gone = |it: &mut Instance| {
            let (at, task, epoch) = it.placement;
            machines.at(at).placed(task, epoch).is_none()
        };
        for instance in load.instances.extract_if(.., is_gone) {
            let (at, task, _) = instance.placement;
            match machines.at(at).tasks.get(&task) {
                Some(runs) if runs.is_stopping() => load.service.remove(instance.key),
                Some(runs) if runs.ended.as_ref().is_some_and(|it| it.is_success()) => {
                    load.finished.push((task, runs.ends));
                }
                _ => load.service.kill(instance.key),
            }
        }
        for at in 0..load.instances.len() {
            self.settle_instance(index, at);
        }
        self.settle_service(index);
    }

    /// Updates an instance's size, speed and reachability, and schedules its exit if that is near.
    fn settle_instance(&mut self, index: usize, instance: usize) {
        let load = &mut self.loads.list[index];
        let instance = &mut load.instances[instance];
        let (at, task, epoch) = instance.placement;
        let (machine, host) = (self.machines.at(at), self.loads.hosts[at as usize]);
        let Some(runs) = machine.placed(task, epoch) else {
            return;
        };
        let others = machine
            .tasks
            .iter()
            .filter(|(other, it)| **other != task && it.ended.is_none());
        let speed = self
            .truth
            .rate(runs.class, machine.platform, others.map(|(_, it)| it.class));
        instance.speed = speed * host.speed * instance.luck;
        instance.reserved = f64::from(runs.size.cpu) / 1e3;
        let cores = machine.cores_of(runs, load.workload.can_burst, host);
        instance.cores = cores.min(limit_of(runs, &load.workload, self.now));
        instance.reached_by = 0;
        match &load.workload.kind {
            Kind::Compute(_) if runs.is_stopping() => instance.cores = 0.0,
            Kind::Compute(program) if runs.ends > self.now => {
                let speed = program.speed(instance.cores) * instance.speed;
                let left = program.remaining(task.index, instance.done) / speed;
                let is_near = left <= MEASUREMENT_INTERVAL.as_secs_f64() || instance.done >= 1.0;
                let ends = if is_near {
                    instance.ready.max(self.now) + seconds(left.max(0.0))
                } else {
                    Time(u64::MAX)
                };
                if let Some(runs) = self.machines.at_mut(at).tasks.get_mut(&task) {
                    runs.ends = ends;
                }
                if is_near {
                    self.push(ends, at, Action::TaskEnds(task, epoch));
                }
            }
            Kind::Compute(_) => {}
            Kind::Requests(_) => {
                if host.is_noisy {
                    instance.cores /= 2.0;
                }
                let is_ready = instance.ready <= self.now && !runs.is_stopping();
                let withdrawer = self.loads.withdrawn.get(&(task, epoch));
                let mut avoided_by = 0;
                for (bit, (ingress, _)) in self.loads.ingresses.iter().enumerate() {
                    avoided_by |= u64::from(
                        withdrawer.is_some_and(|it| self.network.connects(*ingress, *it)),
                    ) << bit;
                    instance.reached_by |=
                        u64::from(is_ready && self.network.connects(*ingress, at)) << bit;
                }
                load.service.set_reached_by(
                    instance.key,
                    instance.cores,
                    instance.speed,
                    instance.reached_by & !avoided_by,
                );
                load.service.set_disk_wait(instance.key, host.disk_wait);
                if let Some(status) = runs.spec.env.get(super::BROKEN) {
                    load.service.break_replica(instance.key, status);
                }
            }
        }
    }

    /// Updates a service's program, its rate and the ingresses that its clients can use.
    fn settle_service(&mut self, index: usize) {
        let load = &mut self.loads.list[index];
        let Kind::Requests(mut app) = load.workload.kind else {
            return;
        };
        // An ingress learns a changed target from the hosts.
        let target = load.instances.iter().rev().find_map(|instance| {
            let (at, task, _) = instance.placement;
            let mut hosted = self.machines.at(at).engine.as_ref()?.hosted();
            hosted.find(|it| it.job == task.job)?.spec?.sizing.target
        });
        if let Some(PerformanceTarget::P95(micros)) = target {
            app.slow_after = Duration::from_micros(micros).as_secs_f64();
        }
        if load.sleeps {
            app.hold = WAKE_TIMEOUT;
        }
        (load.service.app, load.service.rate) = (app, load.workload.rate);
        load.service.clients = load.workload.clients;
        let ingresses = self.loads.ingresses.iter().enumerate();
        let live = ingresses.filter(|(_, (at, _))| self.machines.at(*at).is_up());
        load.service.ingresses.clear();
        load.service.ingresses.extend(live.map(|(bit, _)| bit));
    }
}

impl Running {
    fn advance(&mut self, now: Time, to: f64) {
        let instances = &self.instances;
        self.service
            .advance_with(to, |key| instances.iter().any(|it| it.key == key));
        for instance in &mut self.instances {
            self.reserved += instance.reserved * now.since(self.since).as_secs_f64();
            let before = instance.cpu;
            match &self.workload.kind {
                Kind::Requests(_) => {
                    let passed = now.since(self.since).as_secs_f64();
                    instance.idle_cpu += self.workload.idle_cpu * passed;
                    instance.lost += self.workload.wait_share * passed;
                    instance.cpu = self.service.cpu(instance.key) + instance.idle_cpu;
                }
                Kind::Compute(_) if self.workload.queue == Some(0.0) => {}
                Kind::Compute(program) => {
                    let passed = now.since(self.since.max(instance.ready)).as_secs_f64();
                    let cores = instance.cores.min(program.max_cores());
                    let work = program.speed(cores) * instance.speed * passed;
                    instance.done =
                        program.advance(instance.placement.1.index, instance.done, work);
                    instance.work += work;
                    self.workload.queue = self.workload.queue.map(|items| (items - work).max(0.0));
                    instance.cpu += cores * passed;
                    instance.lost += (1.0 - cores / program.max_cores()) * passed;
                }
            }
            self.used += instance.cpu - before;
        }
        self.since = now;
    }
}
