//! The search for a writer whose data reaches the disk in bursts.
//!
//! Such a writer stalls a service for a second or two, several times a minute. A freeze of a few seconds shows nothing,
//! because the service recovers by itself. So the writer is limited for much longer than the time between the stalls.
//! It is proved noisy if they stop, and return without the limits.

use std::collections::VecDeque;

use starling_sorted::{SortedMap, SortedSet};

use super::probe::{Suspects, most_active, slowdown};
use super::restraint::LEVELS_AFTER_PROOF;
use super::{Neighbour, Restraint, Symptoms};
use crate::classes::ClassId;

/// A trial begins after this many stalls within this many periods.
const STALLS: usize = 3;
const MAX_SPAN: u32 = 90;
/// Stalled periods that are at most this far apart belong to one stall.
const SAME_STALL: u32 = 2;
/// The periods in which the data from before the limits may still stall the service.
const DRAIN_PERIODS: u32 = 12;
/// The periods that a writer needs to fill the file cache again.
const REFILL_PERIODS: u32 = 4;
/// A relapse has this many stalls, or this many stalled periods.
const RELAPSE_STALLS: u32 = 3;
const RELAPSE_PERIODS: u32 = 8;
/// The periods before the next trial after one that has failed. They grow fourfold, up to the maximum.
const FIRST_PAUSE: u32 = 120;
const MAX_PAUSE: u32 = 7_680;

/// The state of the search after one period.
pub(super) enum Progress {
    /// The controller can continue as usual.
    Idle,
    /// Any other measure would spoil the trial.
    Measuring,
    /// These classes slow the service by this factor.
    Proved(Suspects, f64),
}

#[derive(Clone, Debug)]
struct Stall {
    /// The periods since it began.
    age: u32,
    /// The classes that ran then.
    present: SortedSet<ClassId>,
}

/// A long time with limits on some writers, and the wait for a relapse after it.
#[derive(Clone, Debug)]
struct LimitTrial {
    /// The suspects, and their limits in the first phase.
    limits: SortedMap<ClassId, Restraint>,
    /// The periods from the first to the last of the stalls that led to the trial.
    span: u32,
    /// The periods since the trial began.
    age: u32,
    /// The classes that were active before the limits ended.
    active: SortedSet<ClassId>,
    /// The symptoms with the limits, and after them.
    limited: Symptoms,
    released: Symptoms,
    /// The stalls after the limits, and their periods.
    stalls: u32,
    stalled_periods: u32,
}

impl LimitTrial {
    /// The limits last twice as long as the wait for a relapse, so that random stalls seldom pass for a proof.
    const fn release_age(&self) -> u32 {
        DRAIN_PERIODS + 4 * self.span
    }

    const fn last_age(&self) -> u32 {
        self.release_age() + 2 * self.span + REFILL_PERIODS
    }

    const fn is_limiting(&self) -> bool {
        self.age < self.release_age()
    }

    /// Whether the service has had at least half as many requests with the limits as after them.
    fn was_loaded(&self) -> bool {
        2.0 * self.limited.rate() >= self.released.rate()
    }
}

/// The recent stalls of one service, and the trial to which they have led.
#[derive(Clone, Debug, Default)]
pub(super) struct Bursts {
    /// The recent stalls, newest first.
    stalls: VecDeque<Stall>,
    /// The periods for which the last stall may still continue.
    stall_continues: u32,
    trial: Option<LimitTrial>,
    /// The periods until the next trial may begin, and the length of that pause.
    pause: u32,
    last_pause: u32,
}

impl Bursts {
    /// The limits of a class during the trial.
    pub(super) fn restraint(&self, class: ClassId) -> Option<Restraint> {
        let trial = self.trial.as_ref().filter(|trial| trial.is_limiting())?;
        trial.limits.get(&class).copied()
    }

    pub(super) const fn has_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Evaluates one period.
    pub(super) fn step(&mut self, period: Symptoms, neighbours: &[Neighbour]) -> Progress {
        self.pause = self.pause.saturating_sub(1);
        let is_new_stall = self.note_stall(period, neighbours);
        let Some(trial) = &mut self.trial else {
            return Progress::Idle;
        };
        let active = neighbours.iter().filter(|neighbour| neighbour.is_active());
        let mut active = active.map(|neighbour| neighbour.class);
        let was_limiting = trial.is_limiting();
        trial.age += 1;
        if was_limiting {
            trial.active.extend(active);
            if trial.age <= DRAIN_PERIODS {
                return Progress::Measuring;
            }
            trial.limited = trial.limited + period;
            if period.is_significantly_late() {
                self.fail();
            }
            return Progress::Idle;
        }
        trial.released = trial.released + period;
        trial.stalls += u32::from(is_new_stall);
        trial.stalled_periods += u32::from(period.is_significantly_late());
        // A relapse may be the work of a class that has just begun.
        let has_newcomer = active.any(|class| !trial.active.contains(&class));
        let has_relapsed =
            trial.stalls >= RELAPSE_STALLS || trial.stalled_periods >= RELAPSE_PERIODS;
        if has_relapsed && !has_newcomer && trial.was_loaded() {
            let suspects = trial.limits.keys().copied().collect();
            let proof = Progress::Proved(suspects, slowdown(trial.limited, trial.released));
            *self = Self::default();
            return proof;
        }
        if has_relapsed || has_newcomer || trial.age > trial.last_age() {
            self.fail();
            return Progress::Idle;
        }
        Progress::Measuring
    }

    /// Limits the largest of these writers, if the service keeps stalling beside them. Returns whether a trial has begun.
    pub(super) fn try_writers(&mut self, writers: &[Neighbour]) -> bool {
        let is_due = self.stalls.len() == STALLS && self.pause == 0 && self.trial.is_none();
        let Some(first) = self.stalls.back().filter(|_| is_due) else {
            return false;
        };
        let largest = || most_active(writers, |writer| writer.disk);
        if writers.is_empty() || !largest().all(|writer| first.present.contains(&writer.class)) {
            return false;
        }
        let limits = largest().map(|writer| {
            let mut restraint = Restraint::default();
            restraint.tighten(LEVELS_AFTER_PROOF, writer);
            restraint.is_trial = true;
            (writer.class, restraint)
        });
        self.trial = Some(LimitTrial {
            limits: limits.collect(),
            span: first.age - self.stalls[0].age,
            age: 0,
            active: writers.iter().map(|writer| writer.class).collect(),
            limited: Symptoms::default(),
            released: Symptoms::default(),
            stalls: 0,
            stalled_periods: 0,
        });
        true
    }

    /// Forgets the stalls so far, because their cause has been found.
    pub(super) fn forget_stalls(&mut self) {
        self.stalls.clear();
    }

    /// Returns whether a stall has begun in this period.
    fn note_stall(&mut self, period: Symptoms, neighbours: &[Neighbour]) -> bool {
        self.stalls.iter_mut().for_each(|stall| stall.age += 1);
        self.stalls.retain(|stall| stall.age <= MAX_SPAN);
        let is_new = period.is_significantly_late() && self.stall_continues == 0;
        self.stall_continues = match period.is_significantly_late() {
            true => SAME_STALL,
            false => self.stall_continues.saturating_sub(1),
        };
        if is_new {
            self.stalls.truncate(STALLS - 1);
            self.stalls.push_front(Stall {
                age: 0,
                present: neighbours.iter().map(|neighbour| neighbour.class).collect(),
            });
        }
        is_new
    }

    fn fail(&mut self) {
        self.trial = None;
        self.last_pause = (4 * self.last_pause).clamp(FIRST_PAUSE, MAX_PAUSE);
        self.pause = self.last_pause;
    }
}
