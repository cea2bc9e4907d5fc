//! The greedy choice of a class-aware central scheduler, after Quasar (ASPLOS'14). Among the machines with free
//! capacity, it maximises the task's predicted relative rate minus the slowdown of the residents. With exact estimates
//! it is the oracle.

use super::central::Assignments;
use crate::case::{Case, EstimateSource};
use crate::model::estimates::Estimates;
use crate::model::rng::below;
use crate::model::world::World;

/// Chooses machines by estimated benefit.
pub(super) struct Greedy {
    estimates: Estimates,
    /// Tasks and machines that refused them and have not changed since.
    refusals: Vec<(u32, u32)>,
    /// The benefit on an empty machine of each platform.
    empty: Vec<Option<f64>>,
    residents: Vec<u16>,
}

impl Greedy {
    /// Uses the estimates of the case.
    pub(super) fn estimated(case: &Case) -> Self {
        Self::new(case, case.beliefs)
    }

    /// Uses the ground truth.
    pub(super) fn exact(case: &Case) -> Self {
        Self::new(case, EstimateSource::Given { error: 0.0 })
    }

    fn new(case: &Case, beliefs: EstimateSource) -> Self {
        Self {
            estimates: Estimates::new(case, beliefs),
            refusals: Vec::new(),
            empty: Vec::new(),
            residents: Vec::new(),
        }
    }

    /// Returns the machine with the highest benefit, breaking ties at random, or `None` if the task fits nowhere.
    pub(super) fn choose(
        &mut self,
        world: &mut World<'_>,
        assignments: &Assignments,
        task: u32,
    ) -> Option<u32> {
        let job = world.job(task);
        self.empty.clear();
        self.empty.resize(world.case.truth.platforms.len(), None);
        let (mut best, mut most, mut ties) = (None, f64::NEG_INFINITY, 0);
        for machine in assignments.spare.iter().copied() {
            if !assignments.has_capacity(world, machine, &job.need)
                || self.refusals.contains(&(task, machine))
            {
                continue;
            }
            let platform = world.fleet.host(machine).platform;
            let held = &assignments.held[machine as usize];
            let benefit = if held.is_empty() {
                let known = &mut self.empty[usize::from(platform)];
                *known.get_or_insert_with(|| self.estimates.relative(job.class, platform, []))
            } else {
                self.residents.clear();
                self.residents.extend(held.iter().map(|(_, class)| *class));
                self.estimates.benefit(job.class, platform, &self.residents)
            };
            if benefit > most {
                (best, most, ties) = (Some((machine, held.is_empty())), benefit, 1);
            } else if benefit == most && benefit > f64::NEG_INFINITY {
                ties += 1;
                if below(&mut world.rng, ties) == 0 {
                    best = Some((machine, held.is_empty()));
                }
            }
        }
        // On an empty machine, the benefit is 0 only if the task cannot run there.
        best.filter(|(_, empty)| !(*empty && most <= 0.0))
            .map(|(machine, _)| machine)
    }

    /// Records a refusal. If the machine is empty, the class cannot run on its platform.
    pub(super) fn refused(&mut self, world: &World<'_>, task: u32, machine: u32) {
        let host = world.fleet.host(machine);
        if host.running.is_empty() {
            self.estimates
                .learn(world.job(task).class, host.platform, 0.0);
        }
        self.refusals.push((task, machine));
    }

    /// Forgets a machine's refusals, because a task finished there.
    pub(super) fn changed(&mut self, machine: u32) {
        self.refusals.retain(|(_, refused)| *refused != machine);
    }

    /// Learns from the rate of a finished task.
    pub(super) fn learn(&mut self, world: &World<'_>, task: u32) {
        if let Some((class, platform, rate)) = seen(world, task) {
            self.estimates.learn(class, platform, rate);
        }
    }
}

/// Returns the class, platform and mean rate of a finished task.
pub(super) fn seen(world: &World<'_>, task: u32) -> Option<(u16, u16, f64)> {
    let ended = world.tasks.get(task);
    let time = ended.ended?.checked_sub(ended.started?)?.max(1);
    let platform = world.fleet.host(ended.machine?).platform;
    let rate = world.tasks.work(world.case, task) / time as f64;
    Some((world.job(task).class, platform, rate))
}
