//! Combines the observers of a cell so that one faulty observer has bounded influence. The result is a weighted median
//! (breakdown point one half: Huber 1981), in which no observer weighs twice as much as another, whatever count it
//! claims.

use std::time::Duration;

use starling_sorted::Order as _;
use starling_types::observation::ALL;
use starling_types::{NodeId, OpenObservation, Time};

use super::Observations;

/// An observer's count beyond this adds nothing.
pub(super) const MAX_WEIGHTED_COUNT: u32 = 64;
/// The age at which an observation counts half.
const HALF_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The age at which an observation is ignored.
pub(super) const MAX_AGE: Duration = Duration::from_secs(60 * 24 * 3600);
/// Converts a median absolute deviation to the standard deviation of a normal distribution.
pub(super) const MAD_SCALE: f64 = 1.4826;

/// Two agreeing observers override all others if their measurements are newer by this much. The class has then changed,
/// and the others have not run it since.
const SUPERSEDE_AGE: Duration = Duration::from_secs(24 * 3600);
/// Two observers agree if their means differ by less than this, which is about 20%.
const AGREEMENT_TOLERANCE: f64 = 0.2;

/// The combined estimate for a cell.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    /// The mean of the logarithms. With two or more honest observers and one faulty one, it lies between the honest
    /// means or within a tenth of one of them. With one of each, it moves at most halfway to the faulty value.
    pub mean: f64,
    /// The variance of a single value: the variance within observers plus the variance between them.
    pub variance: f64,
    /// The effective number of values: at most 64 per observer, halved each week.
    pub count: f64,
    /// The number of observers.
    pub observers: usize,
    /// How long ago the freshest was measured.
    pub age: Duration,
}

/// One node's report on a cell.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CellReport {
    /// The reporting node.
    pub node: NodeId,
    /// The mean of the values.
    pub mean: f64,
    /// Their variance.
    pub variance: f64,
    /// The number of values.
    pub count: u32,
    /// When the last was measured.
    pub at: Time,
    /// Whether the report aggregates other nodes' measurements.
    pub kept: bool,
}

impl CellReport {
    fn weight(&self) -> f64 {
        reporter_weight(self.count.into())
    }
}

/// The weight of a report of `count` values. At least 1 and below 2: no observer outweighs two others.
pub(super) fn reporter_weight(count: f64) -> f64 {
    2.0 - 1.0 / count.clamp(1.0, MAX_WEIGHTED_COUNT.into())
}

/// The fraction of its count that a report retains at an age.
pub(super) fn decay(age: Duration) -> f64 {
    libm::exp2(-age.as_secs_f64() / HALF_LIFE.as_secs_f64())
}

impl Observations {
    /// The reports on a cell from both observers and aggregators, freshest first.
    pub fn said(&self, class: &str, column: &str) -> Vec<CellReport> {
        let alone = self.cell(class, column).map(|open| {
            let seen = &open.seen;
            (open, seen.mean, seen.variance, seen.count)
        });
        let kept = self.cell(class, ALL).filter_map(|open| {
            let total = open.seen.totals.iter().find(|t| t.column == column)?;
            Some((open, total.mean, total.variance, total.count))
        });
        let forgotten = self.forgotten(class);
        let is_known = |open: &OpenObservation| forgotten.is_none_or(|at| measured_at(open) > at);
        let all = alone.chain(kept).filter(|(open, ..)| is_known(open));
        let mut all: Vec<_> = all.collect();
        all.order_by_key(|(open, ..)| std::cmp::Reverse((open.fresh, open.tag)));
        // Both kinds share one limit, so that fresh totals displace individual measurements.
        all.truncate(self.limits.cell);
        let reports = all
            .into_iter()
            .map(|(open, mean, variance, count)| CellReport {
                node: open.seen.node,
                mean: f64::from(mean),
                variance: f64::from(variance),
                count,
                at: measured_at(open),
                kept: !open.seen.totals.is_empty(),
            });
        reports.collect()
    }

    /// The combined estimate for a cell. `None` if it has had no report for two months.
    pub fn summary(&self, class: &str, column: &str, now: Time) -> Option<Summary> {
        let age = |report: &CellReport| now.since(report.at);
        let mut reports = self.said(class, column);
        reports.retain(|report| age(report) < MAX_AGE);
        let reports = current(&reports);
        let newest = reports.iter().map(age).min()?;
        let weighted = |value: fn(&CellReport) -> f64| {
            let pairs = reports
                .iter()
                .map(|report| (value(report), report.weight()));
            median(pairs.collect())
        };
        let mean = weighted(|report| report.mean)?;
        let within = weighted(|report| report.variance)?;
        let apart = reports.iter().map(|s| ((s.mean - mean).abs(), s.weight()));
        let apart = MAD_SCALE * median(apart.collect())?;
        let count = |report: &CellReport| {
            f64::from(report.count.min(MAX_WEIGHTED_COUNT)) * decay(age(report))
        };
        // Aggregators cover the same measurements, and possibly those of the individual observers, so take the maximum.
        let (kept, alone): (Vec<&CellReport>, Vec<&CellReport>) =
            reports.iter().partition(|report| report.kept);
        let alone: f64 = alone.into_iter().map(count).sum();
        let kept = kept.into_iter().map(count).fold(0.0, f64::max);
        Some(Summary {
            mean,
            variance: within + apart * apart,
            count: alone.max(kept),
            observers: reports.len(),
            age: newest,
        })
    }
}

/// The reports that still describe the class's current behaviour. The input is sorted freshest first.
fn current(reports: &[CellReport]) -> &[CellReport] {
    let [first, second, third, ..] = reports else {
        return reports;
    };
    let apart = (first.mean - second.mean).abs();
    let supersedes = second.at.since(third.at) > SUPERSEDE_AGE;
    if supersedes && apart < AGREEMENT_TOLERANCE {
        &reports[..2]
    } else {
        reports
    }
}

/// When an observation was measured.
pub(super) const fn measured_at(open: &OpenObservation) -> Time {
    Time(open.seen.at as u64 * 1_000_000)
}

/// The weighted median of (value, weight) pairs. For two values it is the midpoint, because neither can be identified
/// as wrong.
pub(super) fn median(mut values: Vec<(f64, f64)>) -> Option<f64> {
    values.order_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
    match values[..] {
        [] => return None,
        [(a, _), (b, _)] => return Some(f64::midpoint(a, b)),
        _ => {}
    }
    let half = values.iter().map(|(_, weight)| weight).sum::<f64>() / 2.0;
    let mut below = 0.0;
    for (at, (value, weight)) in values.iter().enumerate() {
        below += weight;
        if below > half {
            return Some(*value);
        }
        if below >= half {
            let next = values.get(at + 1).map_or(*value, |(next, _)| *next);
            return Some(f64::midpoint(*value, next));
        }
    }
    values.last().map(|(value, _)| *value)
}
