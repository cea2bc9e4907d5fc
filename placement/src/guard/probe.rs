//! The search for the neighbours that slow a service: the order of the suspects, and the evidence about each.

use starling_sorted::{Order as _, SortedMap};

use super::tolerance::Tolerance;
use super::{Neighbour, Symptoms};
use crate::classes::ClassId;

/// Maximum number of classes that are frozen one by one in a round.
const MAX_SINGLES: usize = 4;
/// A class whose use is below this part of another's is not frozen early together with that.
const COMPARABLE: f64 = 1.0 / 3.0;
/// Maximum number of suspects about which evidence is kept.
const MAX_EVIDENCE: usize = 32;
/// A relapse is proof if chance would have to exceed this many standard deviations.
const PROOF_SIGMAS: f64 = 3.0;
/// The same for a slight relapse. A service that is slightly late by itself causes many probes, so chance gets many tries.
const SLIGHT_PROOF_SIGMAS: f64 = 4.0;
/// Late requests are not independent, so a relapse must also show in this many periods, and in one of this many.
const RELAPSED_PERIODS: f64 = 3.0;
/// The range of a published slowdown.
const SLOWDOWNS: (f64, f64) = (1.1, 64.0);

/// Classes that are frozen together.
pub(super) type Suspects = Vec<ClassId>;

fn classes<'a>(neighbours: impl IntoIterator<Item = &'a Neighbour>) -> Suspects {
    let neighbours = neighbours.into_iter();
    neighbours.map(|neighbour| neighbour.class).collect()
}

/// The neighbours whose use of a resource is comparable with the largest.
pub(super) fn most_active(
    neighbours: &[Neighbour],
    use_of: fn(&Neighbour) -> f64,
) -> impl Iterator<Item = &Neighbour> {
    let least = COMPARABLE * neighbours.iter().map(use_of).fold(0.0, f64::max);
    let neighbours = neighbours.iter();
    neighbours.filter(move |neighbour| use_of(neighbour) >= least)
}

/// The slowdown to publish for a neighbour, from the symptoms without it and beside it.
pub(super) fn slowdown(without: Symptoms, beside: Symptoms) -> f64 {
    let factor = beside.mean_latency() / without.mean_latency().max(f64::EPSILON);
    factor.clamp(SLOWDOWNS.0, SLOWDOWNS.1)
}

/// The rank of a class among the single suspects. Writers come first.
fn suspicion(neighbour: &Neighbour) -> f64 {
    match neighbour.uses_disks() {
        true => neighbour.disk,
        false => neighbour.cores.unwrap_or(0.0),
    }
}

/// The symptoms during the freezes of some suspects, and just after them. The symptoms that led to a freeze are no
/// evidence, because they were selected for being bad.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    frozen: Symptoms,
    thawed: Symptoms,
}

/// The probes for one service. A service with few requests needs several for a proof, so evidence adds up.
#[derive(Clone, Debug, Default)]
pub(super) struct Probes {
    /// The suspects of the current round that were frozen in vain.
    tried: Vec<Suspects>,
    /// The suspects that have got a second freeze in this round, and those whose second freeze is next.
    repeated: Vec<Suspects>,
    again: Option<Suspects>,
    evidence: SortedMap<Suspects, Evidence>,
}

impl Probes {
    /// The next suspects, or `None` at the end of the round.
    ///
    /// Several classes may each suffice to slow the service, so groups follow the single classes. For a service that
    /// waits for a CPU that is the rule, so the classes that compute most come early. They still follow the largest
    /// writers: the processes of a database also wait for each other when a slow disk releases them all at once.
    pub(super) fn next(
        &mut self,
        neighbours: &[Neighbour],
        lacks_cpu: bool,
        tolerance: &Tolerance,
    ) -> Option<Suspects> {
        let is_harmless = |class| tolerance.covers(class);
        let present = classes(neighbours);
        let are_present = |group: &Suspects| group.iter().all(|class| present.contains(class));
        self.tried.retain(are_present);
        self.repeated.retain(are_present);
        if let Some(again) = self.again.take().filter(are_present) {
            return Some(again);
        }
        let mut active = neighbours.to_vec();
        active.retain(Neighbour::is_active);
        let mut likely = active.clone();
        if !active.iter().all(|neighbour| is_harmless(neighbour.class)) {
            likely.retain(|neighbour| !is_harmless(neighbour.class));
        }
        let (heavy, others): (Vec<_>, Vec<_>) =
            likely.into_iter().partition(Neighbour::is_heavy_writer);
        let computing = lacks_cpu.then(|| classes(most_active(&others, Neighbour::assumed_cores)));
        let writers = classes(active.iter().filter(|neighbour| neighbour.uses_disks()));
        let all = classes(&active);
        active.order_by(|a, b| {
            let by_history = is_harmless(a.class).cmp(&is_harmless(b.class));
            by_history.then(suspicion(b).total_cmp(&suspicion(a)))
        });
        let singles = active.iter().take(MAX_SINGLES);
        let singles = singles.map(|neighbour| vec![neighbour.class]);
        let first = self.next_writers(&heavy).into_iter().chain(computing);
        let mut order = first.chain(singles).chain([writers, all]);
        let next = order.find(|group| !group.is_empty() && !self.tried.contains(group));
        // Each change in the set of active classes would otherwise be a new group.
        next.filter(|group| group.len() == 1 || self.tried.len() < 2 * MAX_SINGLES)
    }

    /// The largest of these writers, unless they have been frozen in this round.
    pub(super) fn next_writers(&self, writers: &[Neighbour]) -> Option<Suspects> {
        let heaviest = classes(most_active(writers, |neighbour| neighbour.disk));
        (!heaviest.is_empty() && !self.tried.contains(&heaviest)).then_some(heaviest)
    }

    /// Forgets the freezes that did not help, because they may have been too short.
    pub(super) fn forget_failures(&mut self) {
        self.evidence
            .retain(|_, evidence| evidence.thawed.seconds > 0.0);
    }

    pub(super) fn forget(&mut self, suspects: &Suspects) {
        self.evidence.remove(suspects);
    }

    pub(super) fn begin_round(&mut self) {
        self.tried.clear();
        self.repeated.clear();
    }

    pub(super) fn note_frozen(&mut self, suspects: &Suspects, symptoms: Symptoms) {
        if self.evidence.len() >= MAX_EVIDENCE {
            self.evidence.clear();
        }
        let evidence = self.evidence.entry(suspects.clone()).or_default();
        evidence.frozen = evidence.frozen + symptoms;
    }

    /// Adds a period after a freeze. Returns the slowdown that the suspects cause, once it is proved.
    pub(super) fn note_thawed(&mut self, suspects: &Suspects, symptoms: Symptoms) -> Option<f64> {
        let Evidence { frozen, thawed } = self.evidence.get_mut(suspects)?;
        *thawed = *thawed + symptoms;
        let has_relapsed =
            thawed.late_periods >= RELAPSED_PERIODS.max(thawed.seconds / RELAPSED_PERIODS);
        let sigmas = match thawed.is_clearly_late() {
            true => PROOF_SIGMAS,
            false => SLIGHT_PROOF_SIGMAS,
        };
        if !has_relapsed || !frozen.is_better_than(thawed) || thawed.sigmas_above(frozen) < sigmas {
            return None;
        }
        let slowdown = slowdown(*frozen, *thawed);
        *self = Self::default();
        Some(slowdown)
    }

    /// Gives writers whose freeze has helped one more, because they may write slowly for a long time.
    pub(super) fn note_no_relapse(&mut self, writers: Suspects) {
        if self.repeated.contains(&writers) {
            return self.note_in_vain(writers);
        }
        self.repeated.push(writers.clone());
        self.again = Some(writers);
    }

    pub(super) fn note_in_vain(&mut self, suspects: Suspects) {
        self.tried.push(suspects);
    }
}
