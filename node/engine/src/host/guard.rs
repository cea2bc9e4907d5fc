//! Gives the [guard](starling_placement::guard) its measurements, and carries out its decisions.

mod notes;
mod settings;

use std::time::Duration;

use starling_placement::guard::{
    Action, Disturbance, Guard, LATE, Neighbour, Restraint, Service, Side, Step, Symptoms,
    process_weight,
};
use starling_placement::sizing::cores;
use starling_placement::{ClassId, Priority};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, JobSpec, PerformanceTarget, TaskId, Time};

use super::Host;
use super::monitor::slowdown::learned_profiles;
use super::placements::{Allocation, Stage};
use crate::context::Ctx;
use crate::effect::Effect;
use crate::input::CpuTime;
use crate::sizing::MEASUREMENT_INTERVAL;
use crate::text;
pub use notes::GuardNote;

/// The waits of a service without a target count while it uses at most its request or this many cores. One that computes
/// without end would otherwise take the reservations of all batch tasks.
const LIGHT_USE: f64 = 0.5;
/// A task is starved while it loses this part of its time, and gets less than this part of its request.
const STARVED_LOSS: f64 = 0.9;
const STARVED_SHARE: f64 = 0.25;

/// The guard, and the names with which it is reported.
#[derive(Debug, Default)]
pub(super) struct Protection {
    guard: Guard,
    /// Whether a task has the priority of a service.
    has_services: bool,
    /// Whether such a task worked in the last period. A control group from the start makes short tasks slower.
    has_busy_services: bool,
    /// Whether the processes have another weight than usual.
    are_processes_weighed: bool,
    /// The classes that run here or are restrained.
    names: SortedMap<ClassId, Names>,
    /// The classes on this host that have a noisy neighbour anywhere.
    victims: SortedSet<ClassId>,
}

/// The measurements of one period.
#[derive(Default)]
struct Period {
    services: Vec<Service>,
    neighbours: Vec<Neighbour>,
    processes: Side,
    containers: Side,
}

/// The name of a class, and its latest job on this host.
#[derive(Debug)]
struct Names {
    class: String,
    job: JobId,
    job_name: String,
}

impl Protection {
    pub(super) const fn victims(&self) -> &SortedSet<ClassId> {
        &self.victims
    }

    pub(super) fn disturbance(&self, service: ClassId) -> Disturbance {
        self.guard.disturbance(service)
    }

    fn job_name(&self, class: ClassId) -> &str {
        self.names
            .get(&class)
            .map_or("a service", |names| &names.job_name)
    }
}

fn latency_target(spec: &JobSpec) -> Option<Duration> {
    match spec.sizing.target? {
        PerformanceTarget::P95(micros) => Some(Duration::from_micros(micros)),
        _ => None,
    }
}

/// The cores that a task used in a period, and the part of the period that it lost.
fn activity(step: CpuTime) -> Option<(f64, f64)> {
    let share = |time: Duration| time.div_duration_f64(step.over);
    (!step.over.is_zero()).then(|| (share(step.wanted), share(step.lost)))
}

#[allow(clippy::cast_precision_loss)]
fn symptoms(held: &mut Allocation, step: CpuTime, target: Option<Duration>, now: Time) -> Symptoms {
    let (used, lost) = activity(step).unwrap_or_default();
    let seconds = MEASUREMENT_INTERVAL.as_secs_f64();
    let mut symptoms = Symptoms {
        seconds,
        used: used * seconds,
        ..Symptoms::default()
    };
    if target.is_some() || used <= LIGHT_USE.max(cores(held.demand().resources.cpu)) {
        // A task with several busy threads loses the time of each.
        symptoms.waited = lost * (used / (1.0 - lost).max(0.01)).max(1.0) * seconds;
    }
    let traffic = held.usage.as_mut().map(|meter| meter.take_period(now));
    if let Some((target, (latencies, overdue))) = target.zip(traffic) {
        let overdue = f64::from(overdue);
        symptoms.requests = latencies.requests() as f64 + overdue;
        symptoms.late = latencies.slower_than(target.mul_f64(LATE)) as f64 + overdue;
        symptoms.latency = latencies.total_seconds() + overdue * target.as_secs_f64();
    }
    symptoms
}

#[allow(clippy::cast_precision_loss)]
fn add_task(neighbour: &mut Neighbour, held: &Allocation, step: CpuTime) {
    neighbour.class = held.demand().class;
    neighbour.priority = neighbour.priority.min(held.priority());
    neighbour.tasks += 1;
    if let Some((used, _)) = activity(step) {
        *neighbour.cores.get_or_insert(0.0) += used;
        neighbour.disk += step.disk_bytes.unwrap_or(0) as f64 / step.over.as_secs_f64();
    }
}

impl Host {
    /// The restraint of a task, and the class of the service that it protects.
    fn restraint_of(&self, held: &Allocation) -> Option<(ClassId, Restraint)> {
        let guard = &self.protection.guard;
        let restraint = guard.restraint(held.demand().class, held.priority());
        restraint.filter(|_| held.priority() <= Priority::Batch)
    }

    /// Whether this host refuses tasks of a class and a priority, because they are frozen or evicted.
    pub(super) fn is_refused(&self, class: ClassId, priority: Priority) -> bool {
        let restraint = self.protection.guard.restraint(class, priority);
        // No measurement may arrive after the service has exited.
        restraint.is_some_and(|(service, restraint)| {
            restraint.step() >= Step::Frozen && self.held.classes().contains_key(&service)
        })
    }

    /// Evaluates the latest measurements. Returns whether the engine has more to do.
    pub(crate) fn guard(&mut self, ctx: &mut Ctx<'_>) -> bool {
        if !ctx.config.has_guard {
            return false;
        }
        let period = self.measure_period(ctx.now);
        self.weigh_processes(&period, ctx);
        let (services, neighbours) = (period.services, period.neighbours);
        let learned = learned_profiles(ctx);
        let protection = &mut self.protection;
        let victims = learned
            .into_iter()
            .flat_map(|profiles| profiles.all_victims());
        protection.victims = victims
            .filter(|class| self.held.classes().contains_key(class))
            .collect();
        let is_protected = |service: &&Service| service.priority >= Priority::Service;
        let protected = || services.iter().filter(is_protected);
        protection.has_services = protected().next().is_some();
        protection.has_busy_services = protected().any(|service| service.symptoms.has_work());
        let is_known = |noisy, service| {
            learned
                .is_some_and(|learned| learned.victims(noisy).any(|(victim, _)| victim == service))
        };
        let actions = protection.guard.step(&services, &neighbours, is_known);
        if !services.is_empty() {
            tracing::trace!(?services, ?neighbours, ?actions, "guard period");
        }
        self.update_names(!services.is_empty());
        let has_acted = !actions.is_empty();
        for (service, action) in actions {
            self.carry_out(&service, action, ctx);
        }
        self.apply_restraints(ctx);
        has_acted
    }

    fn weigh_processes(&mut self, period: &Period, ctx: &mut Ctx<'_>) {
        let capacity = cores(ctx.gossip.my_fixed().capacity.cpu);
        let weight = process_weight(&period.processes, &period.containers, capacity);
        let is_weighed = &mut self.protection.are_processes_weighed;
        if std::mem::replace(is_weighed, weight.is_some()) || weight.is_some() {
            ctx.fx.now.push(Effect::WeighProcesses(weight));
        }
    }

    /// Takes the measurements of the last period.
    fn measure_period(&mut self, now: Time) -> Period {
        let mut period = Period::default();
        let mut services: SortedMap<ClassId, Service> = SortedMap::new();
        let mut neighbours: SortedMap<ClassId, Neighbour> = SortedMap::new();
        for (task, held) in &mut self.held {
            let step = held.cpu.take_step();
            if *held.stage() != Stage::Running {
                continue;
            }
            let (class, priority) = (held.demand().class, held.priority());
            let spec = self.jobs.spec(&task.job);
            let target = spec.and_then(|spec| latency_target(spec));
            let side = match spec.is_some_and(|spec| spec.container.is_some()) {
                true => &mut period.containers,
                false => &mut period.processes,
            };
            let request = held.demand().resources.cpu;
            let weight = held.applied.map_or(request, |applied| applied.weight);
            if target.is_some() || priority >= Priority::Service {
                let service = services.entry(class).or_insert(Service {
                    class,
                    priority,
                    symptoms: Symptoms::default(),
                });
                let symptoms = symptoms(held, step, target, now);
                service.symptoms = service.symptoms + symptoms;
                if priority >= Priority::Service {
                    side.add_service(weight, symptoms);
                }
            }
            if priority == Priority::Batch {
                side.add_batch_task(weight);
            }
            if priority <= Priority::Batch {
                add_task(neighbours.entry(class).or_default(), held, step);
                let least = STARVED_SHARE * cores(request);
                let is_starved =
                    activity(step).is_some_and(|(used, lost)| lost > STARVED_LOSS && used < least);
                held.starved_for = match is_starved {
                    true => held.starved_for + step.over,
                    false => Duration::ZERO,
                };
            }
        }
        period.services = services.into_values().collect();
        period.neighbours = neighbours.into_values().collect();
        period
    }

    fn update_names(&mut self, is_needed: bool) {
        let Protection { guard, names, .. } = &mut self.protection;
        names.retain(|class, _| guard.restraint(*class, Priority::BestEffort).is_some());
        for (task, held) in self.held.open().filter(|_| is_needed) {
            let class = held.demand().class;
            let is_known = names.get(&class).is_some_and(|known| known.job == task.job);
            if let Some(spec) = self.jobs.spec(&task.job).filter(|_| !is_known) {
                let own = Names {
                    class: held.class_name().to_owned(),
                    job: task.job,
                    job_name: text::job_name(task.job, spec),
                };
                names.insert(class, own);
            }
        }
    }

    /// The running tasks of some classes that have a lower priority than a service.
    fn tasks_below(
        &self,
        service: &Service,
        classes: &[ClassId],
    ) -> impl Iterator<Item = (&TaskId, &Allocation)> {
        self.held.open().filter(move |(_, held)| {
            *held.stage() == Stage::Running
                && held.priority() < service.priority.min(Priority::Service)
                && classes.contains(&held.demand().class)
        })
    }

    fn carry_out(&mut self, service: &Service, action: Action, ctx: &mut Ctx<'_>) {
        match action {
            Action::Freeze(classes, duration) => {
                let tasks = self.tasks_below(service, &classes);
                ctx.fx.now.push(Effect::Freeze {
                    tasks: tasks.map(|(task, held)| (*task, held.epoch)).collect(),
                    duration,
                });
            }
            Action::Evict(class) => {
                let victims: Vec<TaskId> = self
                    .tasks_below(service, &[class])
                    .filter(|(_, held)| held.is_preemptible())
                    .map(|(task, _)| *task)
                    .collect();
                let name = self.protection.job_name(service.class);
                let reason =
                    format!("evicted because {name} misses its target beside it, despite limits");
                self.displace(&victims, &reason, ctx);
            }
            Action::Blame(class, slowdown) => {
                let names = &self.protection.names;
                if let Some((noisy, victim)) = names.get(&class).zip(names.get(&service.class)) {
                    self.monitor
                        .note_stall(&noisy.class, &victim.class, slowdown);
                }
            }
        }
    }
}
