//! The fault timeline of a run: faults, their ends and churn in time order. Overlaps are resolved so that no machine
//! crashes twice and healing one partition does not heal another.

use std::time::Duration;

use starling_sorted::{Order as _, SortedMap};

use super::churn::Churn;
use super::cluster::Fleet;
use super::dice::{Dice, Purpose};
use super::error::ScenarioError;
use super::fault::{FaultSpec, Kind};
use crate::case::{Fault, FaultKind};

/// A step of the timeline. A step that ends an earlier one carries that step's ID.
enum Step {
    Down {
        id: usize,
        what: FaultKind,
    },
    /// Boots the machines that step `id` brought down or, without an ID, all listed machines.
    Up {
        id: Option<usize>,
        machines: Vec<u32>,
    },
    Cut {
        id: usize,
        what: FaultKind,
    },
    Heal {
        id: usize,
    },
    Other(FaultKind),
}

/// Steps in the order in which they were added.
#[derive(Default)]
struct Steps(Vec<(Duration, Step)>);

impl Steps {
    fn add(&mut self, at: Duration, step: Step) {
        self.0.push((at, step));
    }

    /// Adds a fault and, if it has a duration, the step that ends it.
    fn pair(&mut self, at: Duration, length: Option<Duration>, what: FaultKind, end: FaultKind) {
        self.add(at, Step::Other(what));
        if let Some(length) = length {
            self.add(at.saturating_add(length), Step::Other(end));
        }
    }
}

/// Generates all faults of a run whose workload ends at `end`. `loss` is the network's baseline loss.
pub(crate) fn draw(
    faults: &[FaultSpec],
    churn: &Churn,
    fleet: &Fleet,
    loss: f64,
    seed: u64,
    end: Duration,
) -> Result<Vec<Fault>, ScenarioError> {
    let mut dice = Dice::new(seed, Purpose::Faults);
    let mut steps = Steps::default();
    let mut ids = 0..;
    let mut next = || ids.next().unwrap_or(usize::MAX);
    for spec in faults {
        for occurrence in spec.occurrences(fleet, &mut dice, end)? {
            add(&occurrence, fleet, loss, &mut dice, &mut steps, next())?;
        }
    }
    for flap in &churn.flaps {
        let from = flap.selector.resolve(fleet, &mut dice)?;
        let to = others(&from, fleet);
        let until = churn.until.unwrap_or(end);
        let mut at = churn.from.saturating_add(flap.every);
        while at < until {
            let (id, what) = (next(), cut(&from, &to, false));
            steps.add(at, Step::Cut { id, what });
            steps.add(at.saturating_add(flap.down), Step::Heal { id });
            at = at.saturating_add(flap.every);
        }
    }
    let units = churn.units(fleet);
    for outage in churn.outages(units.len(), seed, end)? {
        let id = next();
        let machines = units[outage.unit].clone();
        let what = FaultKind::Crash {
            machines: machines.clone(),
            tasks: churn.tasks,
        };
        steps.add(outage.at, Step::Down { id, what });
        let back = Step::Up {
            id: Some(id),
            machines,
        };
        steps.add(outage.at.saturating_add(outage.down), back);
    }
    Ok(settle(steps, fleet))
}

/// Checks that all machines named in faults exist.
pub(crate) fn check(
    faults: &[FaultSpec],
    churn: &Churn,
    fleet: &Fleet,
) -> Result<(), ScenarioError> {
    let mut dice = Dice::new(0, Purpose::Faults);
    for spec in faults {
        add(spec, fleet, 0.0, &mut dice, &mut Steps::default(), 0)?;
    }
    for flap in &churn.flaps {
        flap.selector.resolve(fleet, &mut dice)?;
    }
    Ok(())
}

/// Adds one fault of the scenario and its end.
fn add(
    spec: &FaultSpec,
    fleet: &Fleet,
    loss: f64,
    dice: &mut Dice,
    steps: &mut Steps,
    id: usize,
) -> Result<(), ScenarioError> {
    let (at, length) = (spec.at, spec.length);
    let later = length.map(|length| at.saturating_add(length));
    match &spec.kind {
        Kind::Crash { selector, .. } | Kind::Leave { selector } => {
            let machines = selector.resolve(fleet, dice)?;
            if let Some(later) = later {
                let machines = machines.clone();
                let id = Some(id);
                steps.add(later, Step::Up { id, machines });
            }
            let what = match &spec.kind {
                Kind::Crash { tasks, .. } => FaultKind::Crash {
                    machines,
                    tasks: *tasks,
                },
                _ => FaultKind::Leave { machines },
            };
            steps.add(at, Step::Down { id, what });
        }
        Kind::Boot { selector } => {
            let machines = selector.resolve(fleet, dice)?;
            steps.add(at, Step::Up { id: None, machines });
        }
        Kind::Pause { selector, length } => {
            let machines = selector.resolve(fleet, dice)?;
            let length = *length;
            steps.add(at, Step::Other(FaultKind::Pause { machines, length }));
        }
        Kind::Cut {
            selector,
            to,
            one_way,
        } => {
            let from = selector.resolve(fleet, dice)?;
            let to = match to {
                Some(to) => to.resolve(fleet, dice)?,
                None => others(&from, fleet),
            };
            let what = cut(&from, &to, *one_way);
            steps.add(at, Step::Cut { id, what });
            if let Some(later) = later {
                steps.add(later, Step::Heal { id });
            }
        }
        Kind::Heal => steps.add(at, Step::Other(FaultKind::Heal)),
        Kind::Loss(share) => {
            steps.pair(at, length, FaultKind::Loss(*share), FaultKind::Loss(loss));
        }
        Kind::Delay { selector, delay } => {
            let machines = selector.resolve(fleet, dice)?;
            let late = |machines, delay| FaultKind::Delay { machines, delay };
            steps.pair(
                at,
                length,
                late(machines.clone(), *delay),
                late(machines, Duration::ZERO),
            );
        }
        Kind::Kill { selector } => {
            let machines = selector.resolve(fleet, dice)?;
            steps.add(at, Step::Other(FaultKind::Kill { machines }));
        }
        Kind::SlowDisk { selector, factor } => {
            let machines = selector.resolve(fleet, dice)?;
            let slow = |machines, factor| FaultKind::SlowDisk { machines, factor };
            steps.pair(
                at,
                length,
                slow(machines.clone(), *factor),
                slow(machines, 1.0),
            );
        }
        Kind::Lie { selector, on } => {
            let machines = selector.resolve(fleet, dice)?;
            let lie = |machines, on| FaultKind::Lie { machines, on };
            // Machines that are configured to behave this way continue to do so after the fault.
            let anyway = |machine: &u32| fleet.machines[*machine as usize].liar == *on;
            let others: Vec<u32> = machines.iter().copied().filter(|m| !anyway(m)).collect();
            steps.pair(at, length, lie(machines, *on), lie(others, !on));
        }
        Kind::Foreign { selector, cpu } => {
            let machines = selector.resolve(fleet, dice)?;
            if let Some(later) = later {
                let mut usual: SortedMap<u32, Vec<u32>> = SortedMap::new();
                for machine in &machines {
                    let cpu = fleet.machines[*machine as usize].foreign_cpu;
                    usual.entry(cpu).or_default().push(*machine);
                }
                for (cpu, machines) in usual {
                    steps.add(later, Step::Other(FaultKind::Foreign { machines, cpu }));
                }
            }
            let cpu = *cpu;
            steps.add(at, Step::Other(FaultKind::Foreign { machines, cpu }));
        }
        Kind::CentreDies => {
            steps.pair(at, length, FaultKind::CentreDies, FaultKind::CentreReturns);
        }
        Kind::CentreReturns => steps.add(at, Step::Other(FaultKind::CentreReturns)),
    }
    Ok(())
}

fn cut(from: &[u32], to: &[u32], one_way: bool) -> FaultKind {
    FaultKind::Cut {
        from: from.to_vec(),
        to: to.to_vec(),
        one_way,
    }
}

/// Returns all machines that are not in the sorted list `named`.
fn others(named: &[u32], fleet: &Fleet) -> Vec<u32> {
    let count = u32::try_from(fleet.machines.len()).unwrap_or(u32::MAX);
    (0..count)
        .filter(|i| named.binary_search(i).is_err())
        .collect()
}

/// Replays the steps in time order and keeps those that change the state.
fn settle(steps: Steps, fleet: &Fleet) -> Vec<Fault> {
    let mut steps = steps.0;
    steps.order_by_key(|(at, _)| *at);
    // For each machine that is down, the step that caused it, or `usize::MAX` if it was down initially.
    let mut down: Vec<Option<usize>> = fleet
        .machines
        .iter()
        .map(|machine| (!machine.up).then_some(usize::MAX))
        .collect();
    let mut cuts: SortedMap<usize, FaultKind> = SortedMap::new();
    let mut faults = Vec::new();
    let mut push = |at, what| faults.push(Fault { at, what });
    for (at, step) in steps {
        match step {
            Step::Down { id, mut what } => {
                if let FaultKind::Crash { machines, .. } | FaultKind::Leave { machines } = &mut what
                {
                    machines.retain(|machine| {
                        let state = &mut down[*machine as usize];
                        let was_up = state.is_none();
                        state.get_or_insert(id);
                        was_up
                    });
                    if !machines.is_empty() {
                        push(at, what);
                    }
                }
            }
            Step::Up { id, mut machines } => {
                machines.retain(|machine| {
                    let state = &mut down[*machine as usize];
                    let back = state.is_some() && (id.is_none() || *state == id);
                    if back {
                        *state = None;
                    }
                    back
                });
                if !machines.is_empty() {
                    push(at, FaultKind::Boot { machines });
                }
            }
            Step::Cut { id, what } => {
                cuts.insert(id, what.clone());
                push(at, what);
            }
            Step::Heal { id } => {
                if cuts.remove(&id).is_some() {
                    // `Heal` ends all partitions, so reapply the others immediately.
                    push(at, FaultKind::Heal);
                    for what in cuts.values() {
                        push(at, what.clone());
                    }
                }
            }
            Step::Other(what) => {
                if what == FaultKind::Heal {
                    cuts.clear();
                }
                push(at, what);
            }
        }
    }
    faults
}
