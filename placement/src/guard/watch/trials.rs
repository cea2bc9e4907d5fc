//! The experiments of the controller: a change to some suspects, its measured effect, and the conclusion.

use std::time::Duration;

use super::{LONG_LAG, Restrained, TRIAL_PERIODS, Watch, active_classes, may_explain, of_classes};
use crate::classes::ClassId;
use crate::guard::probe::Suspects;
use crate::guard::restraint::LEVELS_AFTER_PROOF;
use crate::guard::{Action, Neighbour, Symptoms};

/// Maximum number of periods in which a relapse is awaited after a freeze. A writer must first fill the file cache.
const RELAPSE_PERIODS: u32 = 4;
const WRITER_RELAPSE_PERIODS: u32 = 8;
/// A class is evicted when only freezing it has helped this many times in a row.
const MAX_FREEZES: u32 = 5;
/// The periods for which the host then refuses it.
const EVICTION_PERIODS: u32 = 300;

/// A change whose effect is being measured.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) kind: TrialKind,
    pub(super) suspects: Suspects,
    /// Whether a suspect wrote much before it was frozen.
    pub(super) has_writer: bool,
    /// Whether a proof must be repeated, because a writer may cause the relapse.
    pub(super) is_confounded: bool,
    before: Symptoms,
    /// The periods until the change shows.
    lag: u32,
    /// The periods since the change, and the symptoms of those after the lag.
    age: u32,
    after: Symptoms,
}

impl Trial {
    const fn relapse_periods(&self) -> u32 {
        match self.has_writer {
            true => WRITER_RELAPSE_PERIODS,
            false => RELAPSE_PERIODS,
        }
    }

    /// Whether the requests may still be late only because they queued up before the freeze, or because the kernel is
    /// writing the file cache of the suspects.
    fn needs_more_time(&self) -> bool {
        self.lag < LONG_LAG
            && !self.after.is_better_than(&self.before)
            && (self.has_writer || self.after.is_catching_up(&self.before))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrialKind {
    /// The suspects have got the lowest weight.
    Weight,
    /// They are frozen in order to find the cause.
    Probe,
    /// They run without limits after a freeze.
    Thaw,
    /// They are frozen because their tightest limits are not enough.
    Relief,
}

impl Watch {
    pub(super) fn begin_trial(
        &mut self,
        kind: TrialKind,
        suspects: Suspects,
        before: Symptoms,
    ) -> &mut Trial {
        self.settle();
        self.trial.insert(Trial {
            kind,
            suspects,
            has_writer: false,
            is_confounded: false,
            before,
            lag: self.lag(),
            age: 0,
            after: Symptoms::default(),
        })
    }

    pub(super) fn continue_trial(
        &mut self,
        mut trial: Trial,
        symptoms: Symptoms,
        neighbours: &[Neighbour],
    ) -> Vec<Action> {
        trial.age += 1;
        let lag = trial.lag;
        let is_over = trial.age == lag + TRIAL_PERIODS;
        if trial.age > lag {
            trial.after = trial.after + symptoms;
        }
        if trial.kind != TrialKind::Thaw && trial.age <= lag {
            // The suspects may have starved other classes too, which resume now.
            self.active_at_freeze.extend(active_classes(neighbours));
        }
        let has_begun = |neighbour: &Neighbour| {
            let was_active = self.active_at_freeze.contains(&neighbour.class)
                || self.without_delays.covers(neighbour.class);
            neighbour.is_active() && !was_active && !trial.suspects.contains(&neighbour.class)
        };
        if trial.kind == TrialKind::Thaw && neighbours.iter().any(has_begun) {
            // A relapse may be the work of the other class.
            self.probes.forget(&trial.suspects);
            self.probes.note_in_vain(trial.suspects);
            return Vec::new();
        }
        if trial.kind == TrialKind::Thaw
            && trial.age > lag
            && may_explain(&of_classes(neighbours, &trial.suspects), symptoms)
            && let Some(slowdown) = self.probes.note_thawed(&trial.suspects, symptoms)
        {
            return self.on_proof(&trial, slowdown, neighbours);
        }
        match trial.kind {
            TrialKind::Thaw if trial.age == lag + trial.relapse_periods() => {
                match trial.has_writer {
                    true => self.probes.note_no_relapse(trial.suspects),
                    false => self.probes.note_in_vain(trial.suspects),
                }
            }
            TrialKind::Weight if is_over => return blame_for_waits(&trial),
            TrialKind::Probe | TrialKind::Relief if is_over && trial.needs_more_time() => {
                return vec![self.prolong(trial)];
            }
            TrialKind::Probe if is_over => self.end_probe(trial),
            TrialKind::Relief if is_over => return self.end_relief(trial),
            _ => self.trial = Some(trial),
        }
        Vec::new()
    }

    /// Continues a freeze until the service has had the time to work off its queue.
    fn prolong(&mut self, mut trial: Trial) -> Action {
        let duration = Duration::from_secs((LONG_LAG - trial.lag).into());
        let freeze = Action::Freeze(trial.suspects.clone(), duration);
        trial.lag = LONG_LAG;
        trial.after = Symptoms::default();
        self.trial = Some(trial);
        freeze
    }

    fn end_probe(&mut self, trial: Trial) {
        self.probes.note_frozen(&trial.suspects, trial.after);
        if trial.after.is_better_than(&trial.before) {
            let thaw = self.begin_trial(TrialKind::Thaw, trial.suspects, trial.before);
            thaw.has_writer = trial.has_writer;
            thaw.is_confounded = trial.is_confounded;
        } else {
            self.probes.note_in_vain(trial.suspects);
        }
    }

    fn on_proof(&mut self, trial: &Trial, slowdown: f64, neighbours: &[Neighbour]) -> Vec<Action> {
        if std::mem::take(&mut self.unconfirmed) != trial.suspects && trial.is_confounded {
            // A new round has begun, in which the writers come first.
            self.unconfirmed.clone_from(&trial.suspects);
            return Vec::new();
        }
        self.convict(&trial.suspects, slowdown, neighbours)
    }

    /// Limits the suspects. Only a single class is blamed, because a group may include innocent ones.
    pub(super) fn convict(
        &mut self,
        suspects: &[ClassId],
        slowdown: f64,
        neighbours: &[Neighbour],
    ) -> Vec<Action> {
        let culprits = neighbours
            .iter()
            .filter(|neighbour| suspects.contains(&neighbour.class));
        self.limit(&Vec::from_iter(culprits), LEVELS_AFTER_PROOF);
        self.last_pause = 0;
        let &[class] = suspects else {
            return Vec::new();
        };
        self.proved.retain(|class| self.held.contains_key(class));
        self.proved.insert(class);
        vec![Action::Blame(class, slowdown)]
    }

    /// Releases the suspects if even a freeze has not helped, and evicts them if nothing else does.
    fn end_relief(&mut self, trial: Trial) -> Vec<Action> {
        let has_helped = trial.after.is_better_than(&trial.before);
        self.freezes = if has_helped { self.freezes + 1 } else { 0 };
        let evicts = self.freezes >= MAX_FREEZES;
        for class in &trial.suspects {
            let held = self.held.entry(*class).or_default();
            if !has_helped {
                *held = Restrained::default();
                self.proved.remove(class);
            } else if evicts {
                held.evicted_for = EVICTION_PERIODS;
            }
        }
        if !has_helped {
            // The service may have had a burst of its own meanwhile. If so, it is much worse without the limits.
            self.probes.note_frozen(&trial.suspects, trial.after);
            self.begin_trial(TrialKind::Thaw, trial.suspects, trial.before);
            return Vec::new();
        }
        self.settle();
        let evicted = trial.suspects.into_iter().filter(|_| evicts);
        evicted.map(Action::Evict).collect()
    }
}

/// Blames the busy classes if their lower weight has halved the service's wait for a CPU.
fn blame_for_waits(trial: &Trial) -> Vec<Action> {
    let (before, after) = (trial.before.wait_share(), trial.after.wait_share());
    let has_helped = trial.after.has_work() && after <= before / 2.0;
    let blamed = trial.suspects.iter().filter(|_| has_helped);
    let slowdown = (1.0 + before) / (1.0 + after);
    blamed
        .map(|class| Action::Blame(*class, slowdown))
        .collect()
}
