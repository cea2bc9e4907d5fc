//! Noisy neighbours: finding the classes that stall a service, and making their tasks yield the CPU to it.

use std::time::Duration;

use starling_placement::learn::stalls::{ACTIVE, Stalls};
use starling_placement::sizing::cores;
use starling_placement::{ClassId, Learned, Priority};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobSpec, TaskId, Time};

use super::pressure::{Measured, Measurement};
use super::progress::is_service;
use super::slowdown::learned_profiles;
use crate::context::Ctx;
use crate::host::Host;
use crate::host::placements::Stage;

/// A yielding task is starved if it waits, and gets less than this part of its reservation.
const STARVED: f64 = 0.8;
/// After this many such readings in a row, it has its own weight for [`RESPITE`].
const STARVED_READINGS: u32 = 3;
const RESPITE: Duration = Duration::from_secs(60);
/// Maximum number of remembered class names.
const MAX_NAMES: usize = 256;

/// The cores that each task used in the last period, and the part of the period that it lost.
type Activity = SortedMap<TaskId, (f64, f64)>;

/// The host's state about noisy neighbours.
#[derive(Debug, Default)]
pub(in crate::host) struct Noise {
    stalls: SortedMap<TaskId, Stalls>,
    /// The classes that were active. One may prove noisy after its tasks have exited.
    names: SortedMap<ClassId, String>,
    /// The classes on this host that have a noisy neighbour anywhere.
    pub(in crate::host) victims: SortedSet<ClassId>,
    noisy: SortedMap<TaskId, NoisyTask>,
}

#[derive(Clone, Copy, Debug, Default)]
struct NoisyTask {
    yields: bool,
    starved: u32,
    respite_until: Time,
}

/// Whether a job's CPU weight is Starling's to lower.
fn may_yield(spec: &JobSpec) -> bool {
    spec.priority() == Priority::Batch
        && !is_service(spec)
        && spec.sizing.target.is_none()
        && spec.max_slowdown == 0
        && spec.vm.is_none()
        && spec
            .containers()
            .all(|it| it.runtime.options.cpu_shares.is_none())
}

impl Host {
    /// Whether a task has the lowest CPU weight, because it stalls a service.
    pub(crate) fn yields(&self, task: TaskId) -> bool {
        self.monitor
            .noise
            .noisy
            .get(&task)
            .is_some_and(|it| it.yields)
    }

    /// Evaluates the latest CPU times.
    pub(crate) fn check_noise(&mut self, ctx: &mut Ctx<'_>) {
        let Some(learned) = learned_profiles(ctx) else {
            return;
        };
        let mut activity = Activity::new();
        for (task, held) in &mut self.held {
            let step = std::mem::take(&mut held.cpu.step);
            if *held.stage() == Stage::Running
                && !step.over.is_zero()
                && held.priority() > Priority::BestEffort
            {
                activity.insert(
                    *task,
                    (
                        step.wanted.div_duration_f64(step.over),
                        step.lost.div_duration_f64(step.over),
                    ),
                );
            }
        }
        let (noise, held) = (&mut self.monitor.noise, &self.held);
        let runs = |task: &TaskId| held.get(task).is_some_and(|it| !it.is_finished());
        noise.stalls.retain(|task, _| runs(task));
        noise.noisy.retain(|task, _| runs(task));
        noise.victims = learned
            .all_victims()
            .filter(|it| held.classes().contains_key(it))
            .collect();
        self.find_noise(&activity, learned);
        for (task, used) in activity {
            self.weigh_noisy(task, used, learned, ctx);
        }
    }

    fn find_noise(&mut self, activity: &Activity, learned: &Learned) {
        let noise = &mut self.monitor.noise;
        let tasks = || {
            activity
                .iter()
                .filter_map(|(task, used)| Some((task, self.held.get(task)?, *used)))
        };
        if noise.names.len() > MAX_NAMES {
            noise.names.clear();
        }
        let mut active: SortedMap<ClassId, f64> = SortedMap::new();
        for (_, held, (used, _)) in tasks() {
            let sum = active.entry(held.demand().class).or_default();
            *sum += used;
            if *sum >= ACTIVE {
                noise
                    .names
                    .entry(held.demand().class)
                    .or_insert_with(|| held.class_name().to_owned());
            }
        }
        active.retain(|_, used| *used >= ACTIVE);
        for (task, held, (used, lost)) in tasks() {
            let class = held.demand().class;
            // The stalls beside a known cause are no evidence about other classes.
            let is_explained = || {
                active
                    .keys()
                    .any(|it| learned.victims(*it).any(|(victim, _)| victim == class))
            };
            if !self.jobs.spec(&task.job).is_some_and(|it| is_service(it)) || is_explained() {
                continue;
            }
            let others = active.keys().copied().filter(|it| *it != class);
            // A task with several busy threads loses the time of each.
            let waited = lost * (used / (1.0 - lost).max(0.01)).max(1.0);
            for (noisy, slowdown) in noise
                .stalls
                .entry(*task)
                .or_default()
                .observe(used, waited, others)
            {
                let what = Measured::Stalled(held.class_name().to_owned(), slowdown);
                self.monitor.measured.extend(
                    noise
                        .names
                        .get(&noisy)
                        .map(|name| Measurement::new(name, what)),
                );
            }
        }
    }

    /// Lowers or restores the weight of a task of a noisy class. It keeps its reservation.
    fn weigh_noisy(
        &mut self,
        task: TaskId,
        (used, lost): (f64, f64),
        learned: &Learned,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let (noise, demand) = (&mut self.monitor.noise, self.held.get(&task)?.demand());
        let mut victims = learned.victims(demand.class).peekable();
        if victims.peek().is_none() && !noise.noisy.contains_key(&task) {
            return None;
        }
        let spec = self
            .jobs
            .spec(&task.job)
            .filter(|it| may_yield(it))
            .cloned()?;
        let (state, size) = (noise.noisy.entry(task).or_default(), demand.resources);
        let is_starved = state.yields && lost > 1.0 - STARVED && used < STARVED * cores(size.cpu);
        state.starved = if is_starved { state.starved + 1 } else { 0 };
        if state.starved >= STARVED_READINGS {
            state.respite_until = ctx.now + RESPITE;
        }
        state.yields = state.respite_until <= ctx.now
            && victims.any(|(class, _)| noise.victims.contains(&class));
        self.apply_size(task, size, &spec, ctx);
        Some(())
    }
}
