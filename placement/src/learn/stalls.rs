//! Finds the neighbours that make a service wait for a CPU. As in CPI2 (Zhang et al., EuroSys 2013), a neighbour is
//! blamed only if its activity repeatedly coincides with the stalls.

use starling_sorted::SortedMap;

use crate::classes::ClassId;

/// A class is active while its tasks use this many cores.
pub const ACTIVE: f64 = 0.25;
/// A service that uses fewer cores has too little work to be judged.
const MIN_USE: f64 = 0.01;
/// A period is stalled if the service waited for this part of its CPU time.
const STALLED: f64 = 0.25;
/// Number of periods that are needed with a neighbour, and without it.
const MIN_PERIODS: f64 = 8.0;
/// The least share of stalled periods beside a noisy neighbour.
const COINCIDENCE: f64 = 0.7;
/// Evidence fades over this many periods.
const MEMORY: f64 = 3_600.0;
const MAX_SUSPECTS: usize = 32;

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    periods: f64,
    stalled: f64,
    waited: f64,
    used: f64,
}

impl Tally {
    fn plus(self, other: Self, factor: f64) -> Self {
        Self {
            periods: self.periods + factor * other.periods,
            stalled: self.stalled + factor * other.stalled,
            waited: self.waited + factor * other.waited,
            used: self.used + factor * other.used,
        }
    }
}

/// The stalls of one task of a service.
#[derive(Clone, Debug, Default)]
pub struct Stalls {
    all: Tally,
    /// The periods in which each class was active.
    beside: SortedMap<ClassId, Tally>,
}

impl Stalls {
    /// Adds a period, with the seconds per second for which the service computed and waited. Returns the classes that
    /// have proved noisy, each with the factor by which it slows the service.
    pub fn observe(
        &mut self,
        used: f64,
        waited: f64,
        active: impl IntoIterator<Item = ClassId>,
    ) -> Vec<(ClassId, f64)> {
        if used < MIN_USE {
            return Vec::new();
        }
        let period = Tally {
            periods: 1.0,
            stalled: f64::from(waited >= STALLED * used),
            waited,
            used,
        };
        for tally in self.beside.values_mut().chain([&mut self.all]) {
            *tally = tally.plus(*tally, -1.0 / MEMORY);
        }
        self.all = self.all.plus(period, 1.0);
        for class in active {
            let tally = self.beside.entry(class).or_default();
            *tally = tally.plus(period, 1.0);
        }
        while self.beside.len() > MAX_SUSPECTS
            && let Some((&class, _)) = self
                .beside
                .iter()
                .min_by(|a, b| a.1.stalled.total_cmp(&b.1.stalled))
        {
            self.beside.remove(&class);
        }
        let noisy = self.beside.iter().filter(|(_, with)| {
            let (without, share) = (self.all.plus(**with, -1.0), with.stalled / with.periods);
            with.stalled.min(without.periods) >= MIN_PERIODS
                && share >= COINCIDENCE
                && without.stalled <= without.periods * share / 2.0
        });
        let noisy: Vec<_> = noisy
            .map(|(class, with)| (*class, 1.0 + with.waited / with.used))
            .collect();
        if !noisy.is_empty() {
            // These stalls are explained, and are no evidence about other classes.
            *self = Self::default();
        }
        noisy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The classes that are blamed in ten minutes. Class 1 is always active, 2 in episodes, and 3 every third second.
    fn blamed(used: f64, is_stalled: fn(u32) -> bool) -> Vec<u16> {
        let mut stalls = Stalls::default();
        let found = (0..600).flat_map(|second| {
            let active = [(1, true), (2, second % 60 < 5), (3, second % 3 == 0)]
                .into_iter()
                .filter(|it| it.1);
            stalls.observe(
                used,
                used * f64::from(is_stalled(second)),
                active.map(|it| ClassId(it.0)),
            )
        });
        let mut classes: Vec<_> = found.map(|(class, _)| class.0).collect();
        classes.dedup();
        classes
    }

    #[test]
    fn only_a_neighbour_that_coincides_with_the_stalls_is_blamed() {
        assert_eq!(blamed(0.2, |second| second % 60 < 5), [2]);
        assert!(blamed(0.001, |second| second % 60 < 5).is_empty());
        assert!(blamed(0.2, |_| true).is_empty());
        assert!(blamed(0.2, |second| second % 47 > 35).is_empty());
    }
}
