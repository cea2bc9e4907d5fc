//! The controller for one service: it tightens the restraints of the neighbours quickly, and relaxes them slowly.

mod trials;
mod writers;

use std::collections::VecDeque;
use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};

use super::bursts::{Bursts, Progress};
use super::probe::{Probes, Suspects};
use super::tolerance::Tolerance;
use super::{Action, Disturbance, Neighbour, Restraint, Risk, Service, Symptoms};
use crate::classes::ClassId;
use crate::priority::Priority;
use trials::{Trial, TrialKind};

/// The periods that pass before the reports of the proxies show the effect of a change, and the same if a service or a
/// disk must first work off its queue.
const LAG: u32 = 2;
const LONG_LAG: u32 = 6;
/// The periods after that lag in which the effect is measured.
const TRIAL_PERIODS: u32 = 2;
/// A service is judged by its last periods: at least the first number, and up to the second until they have
/// [`ENOUGH_REQUESTS`].
const MIN_WINDOW: usize = 2;
const MAX_WINDOW: usize = 10;
const ENOUGH_REQUESTS: f64 = 20.0;
/// A service that is only slightly late justifies limits if that shows in this many of those periods.
const LASTING_PERIODS: f64 = 6.0;
/// The levels by which limits are tightened while a target stays at risk.
const LEVELS_PER_STEP: u32 = 2;
/// The calm periods after which a limit is doubled, or the weight restored. Each relapse doubles them, up to the maximum.
const FIRST_HOLD: u32 = 10;
const WEIGHT_HOLD: u32 = 60;
const MAX_HOLD: u32 = 640;
/// A relapse within this many periods after the lag is attributed to the last relaxation.
const RELAXATION_PERIODS: u32 = 6;
/// Limits are lifted at once when the CPU use of the service has fallen by this factor.
const LOAD_FALL: f64 = 3.0;
/// The periods between two rounds of probes that find nothing. They grow fourfold, up to [`MAX_HOLD`].
const FIRST_PAUSE: u32 = 10;
/// A class that uses fewer cores is not blamed for a service's wait for a CPU.
const BUSY_CORES: f64 = 0.2;

/// A restrained class.
#[derive(Clone, Copy, Debug, Default)]
struct Restrained {
    restraint: Restraint,
    /// The calm periods since its last change, and the number of relapses after its relaxations.
    calm: u32,
    relapses: u32,
    /// Whether its last change was a relaxation.
    is_relaxed: bool,
    /// The periods for which it stays evicted.
    evicted_for: u32,
    /// The cores that the service used once the last tightening had helped. Before that, it was blocked or catching up.
    load: Option<f64>,
    /// The level that it had before the load fell, and gets again when the service is at risk.
    suspended: u32,
}

impl Restrained {
    fn hold(&self) -> u32 {
        let first = match self.restraint.level {
            0 => WEIGHT_HOLD,
            _ => FIRST_HOLD,
        };
        (first << self.relapses.min(MAX_HOLD.ilog2())).min(MAX_HOLD)
    }
}

/// The last relaxation, which is undone if the service relapses soon.
#[derive(Clone, Copy, Debug)]
struct Relaxation {
    class: ClassId,
    before: Restrained,
    /// The periods for which a relapse is still attributed to it.
    periods_left: u32,
}

/// The state of the guard for one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    priority: Priority,
    risk: Risk,
    /// The periods since the last change took effect, newest first.
    recent: VecDeque<Symptoms>,
    /// Whether short freezes have shown nothing, so that changes get more time.
    recovers_slowly: bool,
    /// The periods until the last change takes effect.
    settling: u32,
    held: SortedMap<ClassId, Restrained>,
    trial: Option<Trial>,
    /// The periods for which the service may still show the effects of the last freeze and its end.
    after_freeze: u32,
    /// The classes that were active early enough in the last freeze for their effect to show in it.
    active_at_freeze: SortedSet<ClassId>,
    probes: Probes,
    bursts: Bursts,
    /// The classes that a probe has proved noisy, and those among them that were taken from the cluster's knowledge.
    proved: SortedSet<ClassId>,
    recalled: SortedSet<ClassId>,
    /// The suspects whose last relapse may have been the work of a writer.
    unconfirmed: Suspects,
    /// The classes that were busy with their own weight, while the service did not wait for a CPU.
    without_waits: Tolerance,
    /// The classes that were active without limits, while no request was late.
    without_delays: Tolerance,
    relaxed: Option<Relaxation>,
    /// The periods until the next round of probes, and the length of that pause. New suspects need not wait for it.
    pause: u32,
    last_pause: u32,
    /// Number of periods since the service was last at risk.
    calm: u32,
    /// Number of reliefs since a limit last sufficed.
    freezes: u32,
}

impl Watch {
    pub(super) fn restraint(&self, class: ClassId, priority: Priority) -> Option<Restraint> {
        if priority >= self.priority {
            return None;
        }
        let held = self.held.get(&class).map(|held| {
            let mut restraint = self.during_trial(class, held.restraint);
            restraint.is_evicted = held.evicted_for > 0;
            restraint
        });
        let both = held.into_iter().chain(self.bursts.restraint(class));
        let mut restraint = both.max_by_key(Restraint::tightness)?;
        restraint.risk = self.risk;
        Some(restraint)
    }

    fn during_trial(&self, class: ClassId, mut restraint: Restraint) -> Restraint {
        let trial = self.trial.as_ref();
        let trial = trial.filter(|trial| trial.suspects.contains(&class));
        let kind = trial.map(|trial| trial.kind);
        restraint.is_frozen = matches!(kind, Some(TrialKind::Probe | TrialKind::Relief));
        restraint.is_trial = kind == Some(TrialKind::Probe);
        restraint
    }

    pub(super) fn is_probing(&self) -> bool {
        let trial = self.trial.as_ref();
        trial.is_some_and(|trial| trial.kind != TrialKind::Weight)
    }

    pub(super) fn disturbance(&self) -> Disturbance {
        if self.held.values().any(|held| held.restraint.level > 0) {
            Disturbance::Proved
        } else if self.is_probing() || self.after_freeze > 0 || self.bursts.has_trial() {
            Disturbance::Suspected
        } else {
            Disturbance::Unknown
        }
    }

    /// Ends all measures, because the service has exited. Returns whether a proof remains for its next version.
    pub(super) fn rest(&mut self, neighbours: &[Neighbour]) -> bool {
        let mut proved = std::mem::take(self).proved;
        proved.retain(|class| neighbours.iter().any(|neighbour| neighbour.class == *class));
        self.proved = proved;
        !self.proved.is_empty()
    }

    /// Evaluates one period. `neighbours` have a lower priority than the service. `is_known` returns whether the cluster
    /// has learned that a class slows it.
    pub(super) fn step(
        &mut self,
        service: &Service,
        neighbours: &[Neighbour],
        may_freeze: bool,
        is_known: impl Fn(ClassId) -> bool,
    ) -> Vec<Action> {
        self.priority = service.priority;
        let period = service.symptoms.counted();
        self.advance(period);
        self.note_delays(neighbours, period);
        let progress = self.bursts.step(period, neighbours);
        if let Progress::Proved(suspects, slowdown) = &progress {
            return self.convict_for_bursts(suspects, *slowdown, neighbours);
        }
        if let Some(trial) = self.trial.take() {
            return self.continue_trial(trial, period, neighbours);
        }
        if matches!(progress, Progress::Measuring) || self.try_writers(neighbours) {
            return Vec::new();
        }
        let Some(symptoms) = self.window() else {
            return Vec::new();
        };
        if !symptoms.is_late() {
            self.suspend_limits(symptoms);
        }
        if !symptoms.is_late() && !symptoms.lacks_cpu() {
            self.note_waits(neighbours, period);
            self.relax();
            return Vec::new();
        }
        self.calm = 0;
        self.risk = match symptoms.is_late() {
            true => Risk::LateRequests,
            false => Risk::Waits,
        };
        let needs_limits = self.needs_limits(symptoms);
        if self.undo_relaxation(symptoms, needs_limits) || self.lower_weights(neighbours, symptoms)
        {
            return Vec::new();
        }
        if !needs_limits && self.limit_bursts(neighbours, symptoms) {
            return Vec::new();
        }
        if !needs_limits {
            // A wait for a CPU, or a burst, is only a reason to keep the weights.
            self.relax_among(|held| held.restraint.level > 0);
            return Vec::new();
        }
        self.held.values_mut().for_each(|held| held.calm = 0);
        self.recall(neighbours, is_known);
        let freeze = self.tighten(neighbours, symptoms, may_freeze);
        let duration = Duration::from_secs((self.lag() + TRIAL_PERIODS).into());
        Vec::from_iter(freeze.map(|classes| Action::Freeze(classes, duration)))
    }

    fn advance(&mut self, symptoms: Symptoms) {
        if self.settling == 0 {
            self.recent.truncate(MAX_WINDOW - 1);
            self.recent.push_front(symptoms);
        }
        self.settling = self.settling.saturating_sub(1);
        self.after_freeze = match self.is_probing() {
            true => LONG_LAG,
            false => self.after_freeze.saturating_sub(1),
        };
        if self.pause == 1 {
            self.probes.begin_round();
        }
        self.pause = self.pause.saturating_sub(1);
        for held in self.held.values_mut() {
            held.evicted_for = held.evicted_for.saturating_sub(1);
        }
        self.relaxed.take_if(|last| last.periods_left == 0);
        if let Some(last) = &mut self.relaxed {
            last.periods_left -= 1;
        }
    }

    /// The symptoms by which the service is judged now.
    fn window(&self) -> Option<Symptoms> {
        let mut sum = Symptoms::default();
        for (count, period) in self.recent.iter().enumerate() {
            let has_enough = sum.requests >= ENOUGH_REQUESTS || sum.lacks_cpu();
            if count >= MIN_WINDOW && has_enough {
                break;
            }
            sum = sum + *period;
        }
        (self.recent.len() >= MIN_WINDOW).then_some(sum)
    }

    /// Whether the service is late enough, or for long enough, for steps that cost its neighbours work.
    fn needs_limits(&self, window: Symptoms) -> bool {
        let periods = self.recent.iter();
        let all = periods.fold(Symptoms::default(), |sum, period| sum + *period);
        window.is_clearly_late()
            || (window.is_late() && all.is_late() && all.late_periods >= LASTING_PERIODS)
    }

    const fn lag(&self) -> u32 {
        if self.recovers_slowly { LONG_LAG } else { LAG }
    }

    /// Forgets the symptoms from before a change.
    fn settle(&mut self) {
        self.recent.clear();
        self.settling = self.lag();
    }

    /// Gives all neighbours the lowest weight. Returns whether that may help.
    fn lower_weights(&mut self, neighbours: &[Neighbour], symptoms: Symptoms) -> bool {
        let is_new = |neighbour: &&Neighbour| !self.held.contains_key(&neighbour.class);
        let new: Vec<&Neighbour> = neighbours.iter().filter(is_new).collect();
        self.held.extend(
            new.iter()
                .map(|neighbour| (neighbour.class, Restrained::default())),
        );
        if !symptoms.lacks_cpu() || !new.iter().any(|neighbour| neighbour.is_active()) {
            return false;
        }
        let busy = new
            .iter()
            .filter(|neighbour| is_busy(neighbour))
            .map(|neighbour| neighbour.class);
        let is_harmless = |class: &ClassId| self.without_waits.covers(*class);
        let (harmless, others): (Suspects, Suspects) = busy.partition(is_harmless);
        let suspects = if others.is_empty() { harmless } else { others };
        self.begin_trial(TrialKind::Weight, suspects, symptoms);
        true
    }

    fn note_waits(&mut self, neighbours: &[Neighbour], period: Symptoms) {
        let is_well = period.has_work() && !period.lacks_cpu();
        self.without_waits.note(neighbours, |neighbour| {
            is_well && is_busy(neighbour) && !self.held.contains_key(&neighbour.class)
        });
    }

    fn note_delays(&mut self, neighbours: &[Neighbour], period: Symptoms) {
        let is_well = period.requests > 0.0 && period.late == 0.0 && !self.is_probing();
        self.without_delays.note(neighbours, |neighbour| {
            let held = self.held.get(&neighbour.class);
            is_well && neighbour.is_active() && held.is_none_or(|held| held.restraint.level == 0)
        });
    }

    fn next_suspects(&mut self, neighbours: &[Neighbour], symptoms: Symptoms) -> Option<Suspects> {
        self.probes
            .next(neighbours, symptoms.lacks_cpu(), &self.without_delays)
    }

    /// Takes the next step against the noisy classes, or looks for them. Returns the classes to freeze.
    fn tighten(
        &mut self,
        neighbours: &[Neighbour],
        symptoms: Symptoms,
        may_freeze: bool,
    ) -> Option<Suspects> {
        let restraint =
            |neighbour: &Neighbour| self.held.get(&neighbour.class).map(|held| held.restraint);
        let is_culprit = |neighbour: &&Neighbour| {
            let suspended = self
                .held
                .get(&neighbour.class)
                .map_or(0, |held| held.suspended);
            let is_known = self.proved.contains(&neighbour.class) || suspended > 0;
            restraint(neighbour).is_some_and(|restraint| restraint.level > 0)
                || (is_known && neighbour.is_active())
        };
        let culprits: Vec<&Neighbour> = neighbours.iter().filter(is_culprit).collect();
        let is_tightest = |neighbour: &&Neighbour| {
            restraint(neighbour).is_some_and(|restraint| restraint.is_tightest())
        };
        // The limited classes would otherwise pay for a writer that has arrived after them.
        let mut free = neighbours.to_vec();
        free.retain(|neighbour| {
            neighbour.is_heavy_writer()
                && !is_culprit(&neighbour)
                && !self.without_delays.covers(neighbour.class)
        });
        let newcomers = self.probes.next_writers(&free);
        let newcomers = newcomers.filter(|_| may_freeze && !culprits.is_empty());
        if newcomers.is_none() && !culprits.iter().all(is_tightest) {
            self.limit(&culprits, LEVELS_PER_STEP);
            return None;
        }
        if !may_freeze {
            return None;
        }
        let (kind, suspects) = if let Some(newcomers) = newcomers {
            (TrialKind::Probe, newcomers)
        } else if !culprits.is_empty() {
            let classes = culprits.iter().map(|culprit| culprit.class);
            (TrialKind::Relief, classes.collect())
        } else if !may_explain(neighbours, symptoms) {
            return None;
        } else if let Some(suspects) = self.next_suspects(neighbours, symptoms) {
            (TrialKind::Probe, suspects)
        } else {
            if self.pause == 0 && neighbours.iter().any(Neighbour::is_active) {
                self.last_pause = (4 * self.last_pause).clamp(FIRST_PAUSE, MAX_HOLD);
                self.pause = self.last_pause;
                if !std::mem::replace(&mut self.recovers_slowly, true) {
                    self.probes.forget_failures();
                }
            }
            return None;
        };
        self.active_at_freeze = active_classes(neighbours).collect();
        let frozen = of_classes(neighbours, &suspects);
        let is_confounded = frozen.iter().any(|suspect| {
            let mut all = neighbours.iter();
            all.any(|other| self.may_be_mistaken_for(suspect, other))
        });
        let trial = self.begin_trial(kind, suspects.clone(), symptoms);
        trial.has_writer = frozen.iter().any(Neighbour::is_heavy_writer);
        trial.is_confounded = is_confounded;
        Some(suspects)
    }

    /// Whether the bursts of a writer, which come and go by themselves, may pass for the effect of a suspect.
    fn may_be_mistaken_for(&self, suspect: &Neighbour, other: &Neighbour) -> bool {
        let is_tolerated = |neighbour: &Neighbour| self.without_delays.covers(neighbour.class);
        let is_newer = is_tolerated(other) && !is_tolerated(suspect);
        other.is_heavy_writer() && !suspect.is_heavy_writer() && !is_newer
    }

    fn limit(&mut self, culprits: &[&Neighbour], levels: u32) {
        for culprit in culprits {
            let held = self.held.entry(culprit.class).or_default();
            let levels = levels.max(std::mem::take(&mut held.suspended));
            held.restraint.tighten(levels, culprit);
            held.relapses += u32::from(std::mem::take(&mut held.is_relaxed));
            held.load = None;
        }
        self.bursts.forget_stalls();
        self.settle();
    }

    /// Undoes the last relaxation, if it was recent. Returns whether it did.
    fn undo_relaxation(&mut self, symptoms: Symptoms, needs_limits: bool) -> bool {
        let is_due = |last: &mut Relaxation| {
            // A writer that has got too much stalls the service briefly with each flush.
            let is_relapse = symptoms.is_late() && self.proved.contains(&last.class);
            last.before.restraint.level == 0 || needs_limits || is_relapse
        };
        let Some(last) = self.relaxed.take_if(is_due) else {
            return false;
        };
        let restored = Restrained {
            calm: 0,
            relapses: last.before.relapses + 1,
            is_relaxed: false,
            ..last.before
        };
        self.held.insert(last.class, restored);
        self.settle();
        true
    }

    /// Lifts the limits that were set at a much higher load, because they may be needed only near the peak.
    fn suspend_limits(&mut self, symptoms: Symptoms) {
        for held in self.held.values_mut() {
            let is_limited = held.restraint.level > 0 && held.evicted_for == 0;
            let load = *held.load.get_or_insert_with(|| symptoms.cores());
            if is_limited && symptoms.cores() < load / LOAD_FALL {
                held.suspended = std::mem::take(&mut held.restraint.level);
                self.relaxed = None;
            }
        }
    }

    /// Counts a calm period, and relaxes one class whose turn has come.
    fn relax(&mut self) {
        self.calm = self.calm.saturating_add(1);
        if self.calm == MAX_HOLD {
            (self.probes, self.last_pause) = (Probes::default(), 0);
            self.recovers_slowly &= !self.held.is_empty();
        }
        self.relax_among(|_| true);
    }

    fn relax_among(&mut self, is_selected: fn(&Restrained) -> bool) {
        let periods_left = self.lag() + RELAXATION_PERIODS;
        let selected = self.held.iter_mut();
        let selected = selected.filter(|(_, held)| is_selected(held) && held.evicted_for == 0);
        let due = selected.filter_map(|(class, held)| {
            held.calm += 1;
            Some((held.calm.checked_sub(held.hold())?, *class, held))
        });
        let due = due.max_by_key(|(overdue, ..)| *overdue);
        let Some((_, class, held)) = due.filter(|_| self.relaxed.is_none()) else {
            return;
        };
        self.relaxed = Some(Relaxation {
            class,
            before: *held,
            periods_left,
        });
        self.freezes = 0;
        held.calm = 0;
        held.is_relaxed = true;
        match held.restraint.level.checked_sub(1) {
            Some(level) => held.restraint.level = level,
            None => drop(self.held.remove(&class)),
        }
    }
}

fn active_classes(neighbours: &[Neighbour]) -> impl Iterator<Item = ClassId> {
    let active = neighbours.iter().filter(|neighbour| neighbour.is_active());
    active.map(|neighbour| neighbour.class)
}

fn of_classes(neighbours: &[Neighbour], classes: &Suspects) -> Vec<Neighbour> {
    let mut selected = neighbours.to_vec();
    selected.retain(|neighbour| classes.contains(&neighbour.class));
    selected
}

/// Whether these neighbours may be the cause of the symptoms. A service that waits for a CPU while they get almost
/// none waits for other services, or for its own threads.
fn may_explain(neighbours: &[Neighbour], symptoms: Symptoms) -> bool {
    let cores = neighbours.iter().map(|neighbour| neighbour.latest_cores);
    !symptoms.lacks_cpu()
        || cores.sum::<f64>() >= BUSY_CORES
        || neighbours.iter().any(Neighbour::uses_disks)
}

fn is_busy(neighbour: &Neighbour) -> bool {
    neighbour.cores >= Some(BUSY_CORES)
}
