//! The contention model. Each class has two vectors instead of one noisiness score: its sensitivity to excess of each
//! resource, and the excess that it causes.
//!
//! The slowdown of a class is `1 + sum over resources of sensitivity x excess` (the form of iBench, Delimitrou and
//! Kozyrakis, IISWC 2013). A slowdown cell holds the mean logarithm of the slowdown for one dominant resource and one
//! level of total pressure. Sensitivities are fitted to a few such cells by Gauss-Newton least squares. The normal
//! prior comes from the other classes, and is correlated across resources: a class that is sensitive to one resource is
//! usually sensitive to others. A class's cells share an offset, because their baseline run time is itself an estimate
//! on a cluster that is never idle.

use std::sync::OnceLock;

use nalgebra::{SMatrix, SVector};
use starling_sorted::SortedMap;

use super::prior::PRIOR_SENSITIVITY;
use crate::classes::{CellEstimate, ClassId};
use crate::origin::Origin;
use crate::resources::Excess;

/// Number of shared resources.
pub(super) const N: usize = 4;
/// Index of the resource for caches and memory.
const MEMORY: usize = 1;
/// Number of levels of total pressure. Each covers a quarter of the range.
pub(super) const LEVELS: usize = 4;
/// Maximum number of classes. The least recently updated one is evicted.
const MAX_CLASSES: usize = 2_048;
/// Total excess that represents each level, near the middle of its pressure range.
const NOMINAL: [f64; LEVELS] = [0.15, 0.6, 1.6, 4.0];
/// The dominant resource's share of the total excess. The other resources share the rest evenly.
const DOMINANT_SHARE: f64 = 0.55;
/// Prior standard deviation of sensitivities across classes.
const SPREAD: f64 = 0.5;
/// Prior standard deviation, across classes, of the excess that one task causes.
const EXCESS_SPREAD: f64 = 0.3;
/// Weight of the prior, in classes.
const PRIOR_WEIGHT: f64 = 2.0;
/// Share of the variance of a class's sensitivities that is common to all resources.
const CORRELATION: f64 = 0.6;
/// The standard deviation of the offset that a class's cells share.
const OFFSET: f64 = 0.15;
/// Standard deviation of one measurement of the logarithm of a slowdown.
const NOISE: f64 = 0.2;
/// Standard deviation that remains in a cell regardless of its count, because a cell pools different pressure mixtures.
const CELL_NOISE: f64 = 0.08;
/// Upper bound on a sensitivity, and on the excess of one task.
const MAX_COEFFICIENT: f64 = 20.0;
/// Standard deviation of one measurement of caused excess, relative to the population mean plus the prior spread.
const EXCESS_NOISE: f64 = 0.3;

/// A mean and its variance.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sensed {
    /// The expected value.
    pub mean: f64,
    /// Its variance.
    pub variance: f64,
}

/// Margin, in standard deviations, that is added to a predicted slowdown before it is compared with a limit. The margin
/// detects more violations at the same balanced accuracy. It was chosen on pairs that had never run together; see
/// `placement/tests/slowdown_limits.rs`.
pub const WARY: f64 = 0.5;

impl Sensed {
    /// Converts the logarithm of a slowdown to the factor that is compared with a limit, including the margin [`WARY`].
    pub fn at_most(&self) -> f64 {
        libm::exp(self.mean + WARY * libm::sqrt(self.variance))
    }
}

/// The contention profile of a class.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Profile {
    /// Sensitivity to each resource: the increase in slowdown per unit of excess. At least 0.
    pub suffers: [Sensed; N],
    /// Excess that one task causes on each resource. At least 0.
    pub exerts: [Sensed; N],
    /// Mean number of runnable threads per task. The variance is 0 if it was measured.
    pub threads: Sensed,
    /// Number of thread count measurements.
    pub counted: f64,
    /// Number of slowdown measurements.
    pub suffered: f64,
    /// Number of measurements of caused excess.
    pub exerted: f64,
    /// Whether any class was measured, so that the population estimate is more than the built-in prior.
    pub(super) is_learned: bool,
}

impl Profile {
    /// Logarithm of the slowdown under `excess`, with its variance.
    pub fn slowdown(&self, excess: &Excess) -> Sensed {
        let (mut sum, mut variance) = (1.0, 0.0);
        for (suffers, excess) in self.suffers.iter().zip(excess) {
            sum += suffers.mean * excess;
            variance += suffers.variance * excess * excess;
        }
        Sensed {
            mean: libm::log(sum),
            variance: variance / (sum * sum),
        }
    }

    /// Converts a measured slowdown (`log`, a logarithm) under the excess `felt` into an observation for its
    /// [`Column::Pressed`](super::Column::Pressed) cell.
    ///
    /// A cell represents a fixed pressure mixture (see `NOMINAL`), so the sensitivity that the run implies for the
    /// dominant resource is applied to that mixture. Otherwise the fit would not recover the sensitivity that produced
    /// the cell.
    pub fn suffered(&self, felt: &Excess, log: f64) -> f64 {
        let (dominant, level) = dominant_resource_and_level(felt);
        let others = |weigh: &dyn Fn(usize) -> f64| -> f64 {
            let others = (0..N).filter(|at| *at != dominant);
            others.map(|at| self.suffers[at].mean * weigh(at)).sum()
        };
        let grown = libm::exp(log) - 1.0 - others(&|at| felt[at]);
        let sensitivity = (grown / felt[dominant].max(1e-3)).clamp(-1.0, MAX_COEFFICIENT);
        #[allow(clippy::cast_precision_loss)]
        let rest = (1.0 - DOMINANT_SHARE) / (N - 1) as f64;
        let nominal = DOMINANT_SHARE * sensitivity + others(&|_| rest);
        libm::log((1.0 + NOMINAL[usize::from(level) - 1] * nominal).max(0.2))
    }

    /// Expected excess that one task causes.
    pub fn excess(&self) -> Excess {
        self.exerts.map(|exerts| exerts.mean)
    }

    /// Source of the profile.
    pub fn origin(&self) -> Origin {
        if self.suffered > 0.0 {
            Origin::Own
        } else if self.is_learned {
            Origin::Population
        } else {
            Origin::Prior
        }
    }
}

/// Returns the resource with the most excess, and the level of total pressure from 1 (quiet) to 4.
pub(super) fn dominant_resource_and_level(excess: &Excess) -> (usize, u8) {
    let total: f64 = excess.iter().sum();
    let pressure = total / (1.0 + total);
    let mut dominant = 0;
    for (at, excess_here) in excess.iter().enumerate() {
        if *excess_here > excess[dominant] {
            dominant = at;
        }
    }
    let level = match pressure {
        p if p < 0.25 => 1,
        p if p < 0.5 => 2,
        p if p < 0.75 => 3,
        _ => 4,
    };
    (dominant, level)
}

#[derive(Clone, Debug, Default)]
struct Row {
    /// By resource and level.
    suffered: [[Option<CellEstimate>; LEVELS]; N],
    exerted: [Option<CellEstimate>; N],
    threads: Option<CellEstimate>,
    /// Computed on first use.
    profile: OnceLock<Profile>,
    used: u64,
}

impl Row {
    fn is_empty(&self) -> bool {
        self.suffered.iter().flatten().all(Option::is_none)
            && self.exerted.iter().all(Option::is_none)
            && self.threads.is_none()
    }
}

/// Population estimates over all classes.
#[derive(Clone, Copy, Debug)]
struct Population {
    suffers: [f64; N],
    variance: f64,
    exerts: [f64; N],
    exerts_variance: [f64; N],
    /// Mean number of runnable threads per task, if measured for any class.
    threads: Option<f64>,
    /// Whether classes were measured.
    is_learned: bool,
}

impl Population {
    /// Scales the memory estimates by a class's duty cycle: a sleeping task neither uses nor waits for caches and
    /// memory.
    fn of_threads(mut self, threads: Option<CellEstimate>) -> Self {
        let awake = threads.map_or(1.0, |known| known.mean.clamp(0.0, 1.0));
        self.suffers[MEMORY] *= awake;
        self.exerts[MEMORY] *= awake;
        self
    }
}

impl Default for Population {
    fn default() -> Self {
        Self {
            suffers: PRIOR_SENSITIVITY,
            variance: SPREAD * SPREAD,
            exerts: [0.0; N],
            exerts_variance: [EXCESS_SPREAD * EXCESS_SPREAD; N],
            threads: None,
            is_learned: false,
        }
    }
}

/// Contention measurements and profiles of all classes.
#[derive(Clone, Debug, Default)]
pub(super) struct ContentionModel {
    rows: SortedMap<ClassId, Row>,
    population: Population,
    used: u64,
}

impl ContentionModel {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Sets or clears the logarithm of a class's slowdown for a dominant resource and a pressure level from 1 to 4.
    pub(super) fn suffers(
        &mut self,
        class: ClassId,
        resource: usize,
        level: u8,
        known: Option<CellEstimate>,
    ) {
        let level = usize::from(level).wrapping_sub(1);
        self.set(class, known.is_some(), |row| {
            if let Some(cell) = row
                .suffered
                .get_mut(resource)
                .and_then(|r| r.get_mut(level))
            {
                *cell = known;
            }
        });
    }

    /// Sets or clears the excess that one task of a class causes.
    pub(super) fn exerts(&mut self, class: ClassId, resource: usize, known: Option<CellEstimate>) {
        self.set(class, known.is_some(), |row| {
            if let Some(cell) = row.exerted.get_mut(resource) {
                *cell = known;
            }
        });
    }

    /// Sets or clears the mean number of runnable threads per task.
    pub(super) fn threads(&mut self, class: ClassId, known: Option<CellEstimate>) {
        let is_first = self.population.threads.is_none() && known.is_some();
        self.set(class, known.is_some(), |row| row.threads = known);
        if is_first {
            self.refit();
        }
    }

    /// Whether the thread count of any class was measured.
    pub(super) const fn counts_threads(&self) -> bool {
        self.population.threads.is_some()
    }

    fn set(&mut self, class: ClassId, is_known: bool, change: impl FnOnce(&mut Row)) {
        if !is_known && !self.rows.contains_key(&class) {
            return;
        }
        if self.rows.len() >= MAX_CLASSES && !self.rows.contains_key(&class) {
            let oldest = self.rows.iter().min_by_key(|(_, row)| row.used);
            if let Some(oldest) = oldest.map(|(class, _)| *class) {
                self.rows.remove(&oldest);
            }
        }
        self.used += 1;
        let row = self.rows.entry(class).or_default();
        row.used = self.used;
        change(row);
        if row.is_empty() {
            self.rows.remove(&class);
        } else {
            row.profile = OnceLock::new();
        }
    }

    /// Returns a class's profile, or the population estimate for an unknown class.
    pub(super) fn profile(&self, class: ClassId) -> Profile {
        let own = |row: &Row| *row.profile.get_or_init(|| profile(row, &self.population));
        let row = self.rows.get(&class);
        row.map_or_else(|| profile(&Row::default(), &self.population), own)
    }

    /// Number of measured cells.
    pub(super) fn cells(&self) -> usize {
        let of = |row: &Row| {
            row.suffered.iter().flatten().flatten().count()
                + row.exerted.iter().flatten().count()
                + usize::from(row.threads.is_some())
        };
        self.rows.values().map(of).sum()
    }

    /// The classes with at least one measured cell.
    pub(super) fn classes(&self) -> impl Iterator<Item = ClassId> {
        self.rows.keys().copied()
    }

    /// Recomputes the population estimates and invalidates all cached profiles.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn refit(&mut self) {
        let neutral = Population::default();
        let mut population = neutral;
        let predicted: Vec<Profile> = self
            .rows
            .values()
            .map(|row| profile(row, &neutral))
            .collect();
        let suffering: Vec<&Profile> = predicted.iter().filter(|p| p.suffered > 0.0).collect();
        let mut off = SPREAD * SPREAD * PRIOR_WEIGHT;
        for at in 0..N {
            // Weight each class by how much its cells reduce the prior variance.
            let weight = |p: &Profile| (1.0 - p.suffers[at].variance / neutral.variance).max(0.0);
            let all: f64 = suffering.iter().map(|p| weight(p)).sum();
            let sum: f64 = suffering
                .iter()
                .map(|p| weight(p) * p.suffers[at].mean)
                .sum();
            let mean = (sum + PRIOR_WEIGHT * neutral.suffers[at]) / (all + PRIOR_WEIGHT);
            population.suffers[at] = mean;
            let square = |p: &&Profile| (p.suffers[at].mean - mean) * (p.suffers[at].mean - mean);
            off += suffering.iter().map(square).sum::<f64>() / N as f64;
            let exerting: Vec<CellEstimate> = self
                .rows
                .values()
                .filter_map(|row| row.exerted[at])
                .collect();
            let n = exerting.len() as f64;
            let sum: f64 = exerting.iter().map(|cell| cell.mean.max(0.0)).sum();
            let mean = sum / n.max(1.0);
            let square = |cell: &CellEstimate| (cell.mean - mean) * (cell.mean - mean);
            let squares: f64 = exerting.iter().map(square).sum();
            population.exerts[at] = mean;
            population.exerts_variance[at] =
                (squares + PRIOR_WEIGHT * EXCESS_SPREAD * EXCESS_SPREAD) / (n + PRIOR_WEIGHT);
        }
        let threads: Vec<f64> = self
            .rows
            .values()
            .filter_map(|row| row.threads.map(|known| known.mean.max(0.0)))
            .collect();
        if !threads.is_empty() {
            population.threads = Some(threads.iter().sum::<f64>() / threads.len() as f64);
        }
        population.variance = off / (suffering.len() as f64 + PRIOR_WEIGHT);
        population.is_learned = !predicted.is_empty();
        self.population = population;
        for row in self.rows.values_mut() {
            row.profile = OnceLock::new();
        }
    }
}

/// Computes a class's profile from its cells and the population estimates.
fn profile(row: &Row, population: &Population) -> Profile {
    let population = &population.of_threads(row.threads);
    let suffered = row.suffered.iter().flatten().flatten();
    let mut profile = Profile {
        suffers: suffers(row, population),
        exerts: [Sensed::default(); N],
        threads: match (row.threads, population.threads) {
            (Some(known), _) => Sensed {
                mean: known.mean.max(0.0),
                variance: 0.0,
            },
            (None, typical) => Sensed {
                mean: typical.unwrap_or(0.0),
                variance: 1.0,
            },
        },
        counted: row.threads.map_or(0.0, |known| known.count),
        // An empty sum of floats is minus zero.
        suffered: 0.0 + suffered.map(|cell| cell.count).sum::<f64>(),
        exerted: 0.0 + row.exerted.iter().flatten().map(|c| c.count).sum::<f64>(),
        is_learned: population.is_learned,
    };
    for (at, exerts) in profile.exerts.iter_mut().enumerate() {
        let (typical, spread) = (population.exerts[at], population.exerts_variance[at]);
        let noise =
            EXCESS_NOISE * EXCESS_NOISE * (typical + EXCESS_SPREAD) * (typical + EXCESS_SPREAD);
        let (mean, variance) = match row.exerted[at] {
            Some(cell) => {
                let one = noise / cell.count.max(1e-3);
                let share = spread / (spread + one);
                (typical + share * (cell.mean - typical), one * share)
            }
            None => (typical, spread),
        };
        *exerts = Sensed {
            mean: mean.clamp(0.0, MAX_COEFFICIENT),
            variance,
        };
    }
    if population.threads.is_some() {
        // The thread counts already model CPU contention.
        (profile.suffers[0], profile.exerts[0]) = (Sensed::default(), Sensed::default());
    }
    profile
}

/// Fits a class's four sensitivities and its offset by Gauss-Newton iteration.
fn suffers(row: &Row, population: &Population) -> [Sensed; N] {
    type Square = SMatrix<f64, 5, 5>;
    type Column = SVector<f64, 5>;
    let start = Column::from_fn(|at, _| {
        if at == 0 {
            0.0
        } else {
            population.suffers[at - 1]
        }
    });
    let prior = Square::from_fn(|a, b| match (a, b) {
        (0, 0) => OFFSET * OFFSET,
        (0, _) | (_, 0) => 0.0,
        _ if a == b => population.variance,
        _ => population.variance * CORRELATION,
    });
    let Some(prior) = prior.try_inverse() else {
        return population.suffers.map(|mean| Sensed {
            mean,
            variance: population.variance,
        });
    };
    let mut at = start;
    let mut covariance = Square::zeros();
    for _ in 0..4 {
        let mut precision = prior;
        let mut right = prior * (start - at);
        // Skip the CPU if the thread counts already model CPU wait time.
        let first = usize::from(population.threads.is_some());
        for (resource, levels) in row.suffered.iter().enumerate().skip(first) {
            for (level, cell) in levels.iter().enumerate() {
                let Some(cell) = cell.filter(|cell| cell.count > 0.0) else {
                    continue;
                };
                #[allow(clippy::cast_precision_loss)]
                let rest = (1.0 - DOMINANT_SHARE) / (N - 1) as f64;
                let mut felt: [f64; N] = std::array::from_fn(|r| {
                    NOMINAL[level] * if r == resource { DOMINANT_SHARE } else { rest }
                });
                // As in `Profile::suffered`, which made the cell.
                felt[..first].fill(0.0);
                let sum = 1.0 + (0..N).map(|r| felt[r] * at[r + 1]).sum::<f64>();
                let predicted = at[0] + libm::log(sum);
                let slope = Column::from_fn(|r, _| if r == 0 { 1.0 } else { felt[r - 1] / sum });
                let weight = 1.0 / (CELL_NOISE * CELL_NOISE + NOISE * NOISE / cell.count);
                precision += slope * slope.transpose() * weight;
                right += slope * ((cell.mean - predicted) * weight);
            }
        }
        let Some(inverse) = precision.try_inverse() else {
            break;
        };
        covariance = inverse;
        at += covariance * right;
        for resource in 1..=N {
            at[resource] = at[resource].clamp(0.0, MAX_COEFFICIENT);
        }
    }
    std::array::from_fn(|r| Sensed {
        mean: at[r + 1],
        variance: covariance[(r + 1, r + 1)].max(1e-9),
    })
}

#[cfg(test)]
mod tests;
