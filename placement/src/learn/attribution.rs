//! Attribution of a measured run time to the neighbours that a task had.
//!
//! A span with one neighbour measures that pair directly. Otherwise the difference from the prediction is divided among
//! the neighbours in proportion to their share of the span and to the uncertainty of their cells, as in a Kalman filter.

use starling_sorted::Order as _;

use super::colocation::{Colocation, MAX_CORRECTED};
use super::learned::Learned;
use super::pairs::{MAX_PAIRS, Pair, PlatformId};
use crate::classes::ClassId;

/// Up to this mean number of neighbours, they are assumed to have run one after another.
const ONE_AT_A_TIME: f64 = 1.05;
/// Minimum fraction of the difference from the prediction that a cell must receive to be recorded.
const MIN_SHARE: f64 = 0.1;
/// Minimum fraction of the span's work for which a cell is recorded.
const MIN_WEIGHT: f64 = 0.25;
/// Maximum factor by which attribution may amplify the noise of a measurement.
const MAX_GAIN: f64 = 1.6;
/// Maximum number of cells recorded per span.
const MAX_RECORDED: usize = 4;
/// Number of values after which a cell needs no further values that agree with it.
const SETTLED_COUNT: f64 = 4.0;
/// A value agrees with an estimate within this difference of logarithms plus twice the noise.
const TOLERANCE: f64 = 0.05;
/// Variance of the logarithm of a run time that the pair model has no estimate for.
const UNKNOWN_VARIANCE: f64 = 0.04;

/// The result of [`Learned::attribute`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attribution {
    /// The values to record, as logarithms of seconds. Values that only confirm a settled estimate are omitted.
    pub values: Vec<(Pair, f64)>,
    /// Logarithm of the slowdown that the neighbours are estimated to have caused. `None` if there were none, or if
    /// the class has not been measured next to any.
    pub slowdown: Option<f64>,
}

/// A cell that contributes to a span.
struct Part {
    pair: Pair,
    /// The logarithm of its slowdown, and the variance of its value.
    slowdown: f64,
    variance: f64,
    /// The derivative of the span's value with respect to the cell's.
    weight: f64,
}

impl Learned {
    /// Converts a measured span of a class to values of pair cells.
    ///
    /// `log` is the logarithm of the seconds per task or unit of work, excluding time spent waiting for a CPU.
    /// `neighbours` has the mean number of other tasks of each class during the span.
    pub fn attribute(
        &self,
        class: ClassId,
        platform: &str,
        neighbours: &[(ClassId, f64)],
        log: f64,
    ) -> Attribution {
        let (id, fit) = (PlatformId::of(platform), self.class_fit(class));
        let part = |neighbour: Option<ClassId>, weight: f64| {
            let level = fit.map_or(UNKNOWN_VARIANCE, |fit| fit.level(id).variance);
            let pair = Pair::new(id, neighbour);
            let there = neighbour.map(|_| self.pairs().estimate(class, fit, pair).slowdown);
            Part {
                pair,
                slowdown: there.map_or(0.0, |there| there.mean),
                variance: there.map_or(level, |there| there.variance),
                weight,
            }
        };
        let mut parts: Vec<Part> = neighbours
            .iter()
            .map(|(other, tasks)| part(Some(*other), *tasks))
            .collect();
        let tasks: f64 = neighbours.iter().map(|(_, tasks)| tasks).sum();
        let slowdown = if tasks <= ONE_AT_A_TIME {
            parts.push(part(None, (1.0 - tasks).max(0.0)));
            in_turn(&mut parts, tasks.max(1.0))
        } else {
            for part in &mut parts {
                part.weight *= (MAX_CORRECTED / tasks).min(1.0);
            }
            let together = Colocation::new(self, 0.0, neighbours.iter().copied());
            together.on(platform).newcomer(class).mean
        };
        let alone = self
            .estimate(class, platform)
            .map_or(log - slowdown, |alone| alone.mean);
        let surprise = log - alone - slowdown;
        let total: f64 = parts
            .iter()
            .map(|part| part.weight * part.weight * part.variance)
            .sum();
        let gain = |part: &Part| part.weight * part.variance / total;
        let tolerance = TOLERANCE + 2.0 * fit.map_or(0.0, |fit| libm::sqrt(fit.noise));
        let is_full = self.pair_cells(class).len() >= MAX_PAIRS;
        parts.retain(|part| {
            let cell = self.pairs().cell(class, part.pair);
            let is_settled = cell.map_or(is_full, |cell| {
                cell.count >= SETTLED_COUNT && cell.failures <= 0.0
            });
            let agrees = (gain(part) * surprise).abs() < tolerance;
            part.weight * gain(part) >= MIN_SHARE
                && part.weight >= MIN_WEIGHT
                && gain(part) <= MAX_GAIN
                && !(is_settled && agrees)
        });
        parts.order_by(|a, b| (b.weight * gain(b)).total_cmp(&(a.weight * gain(a))));
        let values = parts.iter().take(MAX_RECORDED);
        Attribution {
            values: values
                .map(|part| (part.pair, alone + part.slowdown + gain(part) * surprise))
                .collect(),
            slowdown: fit
                .filter(|fit| tasks > 0.0 && fit.has_neighbours())
                .map(|_| slowdown),
        }
    }
}

/// Returns the logarithm of the slowdown over conditions that held one after another, for times that add up to `total`.
/// Replaces each weight by the condition's share of the work done.
fn in_turn(parts: &mut [Part], total: f64) -> f64 {
    for part in parts.iter_mut() {
        part.weight *= libm::exp(-part.slowdown) / total;
    }
    let speed: f64 = parts.iter().map(|part| part.weight).sum();
    for part in parts {
        part.weight /= speed;
    }
    -libm::log(speed)
}
