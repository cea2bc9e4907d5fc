//! The classes that a service has tolerated. They are suspected only after the others.

use starling_sorted::SortedMap;

use super::Neighbour;
use crate::classes::ClassId;

/// A class is tolerated after this many periods.
const TOLERATED_PERIODS: u32 = 8;

/// The number of periods in which each present class has worked without causing one kind of symptom.
#[derive(Clone, Debug, Default)]
pub(super) struct Tolerance(SortedMap<ClassId, u32>);

impl Tolerance {
    /// Counts a period for the harmless classes, and forgets the classes that have left.
    pub(super) fn note(&mut self, present: &[Neighbour], is_harmless: impl Fn(&Neighbour) -> bool) {
        self.0
            .retain(|class, _| present.iter().any(|neighbour| neighbour.class == *class));
        for neighbour in present.iter().filter(|neighbour| is_harmless(neighbour)) {
            let periods = self.0.entry(neighbour.class).or_default();
            *periods = periods.saturating_add(1);
        }
    }

    pub(super) fn covers(&self, class: ClassId) -> bool {
        self.0.get(&class) >= Some(&TOLERATED_PERIODS)
    }
}
