//! Estimates of speed and contention for class-aware policies: none, the ground truth with an error in each cell, or
//! the means of observations.

use super::rng::{Purpose, normal, stream};
use crate::case::{Case, EstimateSource};
use crate::truth::{Contention, Truth};

/// Estimated speeds and contention.
#[derive(Clone, Debug)]
pub(super) struct Estimates {
    /// By class and platform.
    speed: Vec<Vec<f64>>,
    /// The best speed of each class on the platforms in use.
    ideal: Vec<f64>,
    beside: Beside,
    /// Sum and count of observations by class and platform, if estimates are learned.
    seen: Option<Vec<Vec<(f64, u32)>>>,
    platforms: Vec<usize>,
}

#[derive(Clone, Debug)]
enum Beside {
    Nothing,
    /// Additive slowdown, indexed by `[class][neighbour]`.
    Additive(Vec<Vec<f64>>),
    /// Multiplicative relative speed, indexed by `[platform][class][neighbour]`.
    Multiplicative(Vec<Vec<Vec<f64>>>),
}

impl Estimates {
    /// Creates the initial estimates. Errors are drawn from the case's seed: first by class and platform, then by class
    /// and neighbouring class.
    pub(super) fn new(case: &Case, beliefs: EstimateSource) -> Self {
        let truth = &case.truth;
        let (classes, platforms) = (truth.classes.len(), truth.platforms.len());
        let mut used: Vec<usize> = case
            .machines
            .iter()
            .map(|m| usize::from(m.platform))
            .collect();
        used.sort_unstable();
        used.dedup();
        let mut estimates = Self {
            speed: vec![vec![1.0; platforms]; classes],
            ideal: vec![1.0; classes],
            beside: Beside::Nothing,
            seen: None,
            platforms: used,
        };
        match beliefs {
            EstimateSource::Nothing => {}
            EstimateSource::Learned => {
                estimates.seen = Some(vec![vec![(0.0, 0); platforms]; classes])
            }
            EstimateSource::Given { error } => {
                let mut rng = stream(case.seed, Purpose::Estimates);
                let mut wrong = |value: f64| value * libm::exp(error * normal(&mut rng));
                let cells = truth.speed.iter().flatten().copied().map(&mut wrong);
                let cells: Vec<f64> = cells.collect();
                estimates.speed = cells.chunks(platforms).map(<[f64]>::to_vec).collect();
                let factors: Vec<Vec<f64>> = (0..classes)
                    .map(|_| (0..classes).map(|_| wrong(1.0)).collect())
                    .collect();
                estimates.beside = beside(&truth.contention, &factors);
                (0..classes).for_each(|class| estimates.find_ideal(class));
            }
        }
        estimates
    }

    fn find_ideal(&mut self, class: usize) {
        let speeds = self.platforms.iter().map(|p| self.speed[class][*p]);
        self.ideal[class] = speeds.fold(0.0, f64::max);
    }

    /// Work per second of a class alone on a platform.
    pub(super) fn speed(&self, class: u16, platform: u16) -> f64 {
        self.speed[usize::from(class)][usize::from(platform)]
    }

    /// A task's rate on a platform beside others, relative to its ideal; 0 if it cannot run there.
    pub(super) fn relative(
        &self,
        class: u16,
        platform: u16,
        others: impl IntoIterator<Item = u16>,
    ) -> f64 {
        let (class, platform) = (usize::from(class), usize::from(platform));
        let ideal = self.ideal[class];
        if ideal <= 0.0 {
            return 0.0;
        }
        let alone = self.speed[class][platform] / ideal;
        let others = others.into_iter().map(usize::from);
        match &self.beside {
            Beside::Nothing => alone,
            Beside::Additive(slowdown) => {
                alone / (1.0 + others.map(|other| slowdown[class][other]).sum::<f64>())
            }
            Beside::Multiplicative(keeps) => {
                let row = &keeps[platform][class];
                alone * others.map(|other| row[other]).product::<f64>()
            }
        }
    }

    /// Returns the net benefit of running a task next to `residents`: its own relative rate minus their loss. Negative
    /// infinity if they cannot run together.
    pub(super) fn benefit(&self, class: u16, platform: u16, residents: &[u16]) -> f64 {
        let mine = self.relative(class, platform, residents.iter().copied());
        if mine <= 0.0 {
            return f64::NEG_INFINITY;
        }
        if matches!(self.beside, Beside::Nothing) {
            return mine;
        }
        let mut benefit = mine;
        for (at, resident) in residents.iter().enumerate() {
            let others = residents.iter().enumerate().filter(move |(i, _)| *i != at);
            let others = others.map(|(_, other)| *other);
            let before = self.relative(*resident, platform, others.clone());
            let after = self.relative(*resident, platform, others.chain([class]));
            if after <= 0.0 && before > 0.0 {
                return f64::NEG_INFINITY;
            }
            benefit -= before - after;
        }
        benefit
    }

    /// Records an observed rate of a class on a platform. A rate of 0 means that it could not run there.
    pub(super) fn learn(&mut self, class: u16, platform: u16, rate: f64) {
        let Some(seen) = &mut self.seen else { return };
        let (class, platform) = (usize::from(class), usize::from(platform));
        let cell = &mut seen[class][platform];
        cell.0 += rate;
        cell.1 += 1;
        let mean = |(sum, count): &(f64, u32)| (*count > 0).then(|| sum / f64::from(*count));
        let row = &seen[class];
        let best = row.iter().filter_map(mean).fold(0.0, f64::max);
        // Assume that untried platforms are as good as the best, so that they get explored.
        let unknown = if best > 0.0 { best } else { 1.0 };
        self.speed[class] = row.iter().map(|c| mean(c).unwrap_or(unknown)).collect();
        self.find_ideal(class);
    }
}

fn beside(truth: &Contention, factors: &[Vec<f64>]) -> Beside {
    match truth {
        Contention::None => Beside::Nothing,
        Contention::Vectors {
            sensitivity,
            pressure,
        } => {
            let slowdown = |class: usize, other: usize| {
                let pairs = sensitivity[class].iter().zip(&pressure[other]);
                factors[class][other] * pairs.map(|(s, p)| s * p).sum::<f64>()
            };
            let classes = factors.len();
            let row = |class| (0..classes).map(|other| slowdown(class, other)).collect();
            Beside::Additive((0..classes).map(row).collect())
        }
        Contention::Shared { threads, .. } => {
            let truth = Truth {
                contention: truth.clone(),
                ..Truth::uniform()
            };
            let slowdown = |class: usize, other: usize| {
                #[allow(clippy::cast_possible_truncation)]
                let keeps = truth.keeps(class as u16, 0, [other as u16]);
                factors[class][other] * (1.0 / keeps - 1.0)
            };
            let classes = threads.len();
            let row = |class| (0..classes).map(|other| slowdown(class, other)).collect();
            Beside::Additive((0..classes).map(row).collect())
        }
        Contention::Pairs { keeps } => {
            let row = |(row, factors): (&Vec<f64>, &Vec<f64>)| -> Vec<f64> {
                let cells = row.iter().zip(factors);
                cells
                    .map(|(keep, factor)| (keep * factor).min(1.0))
                    .collect()
            };
            let rows = |rows: &Vec<Vec<f64>>| rows.iter().zip(factors).map(row).collect();
            Beside::Multiplicative(keeps.iter().map(rows).collect())
        }
    }
}
