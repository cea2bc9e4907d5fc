//! The state of an aggregator: many nodes' measurements of some classes. A few observations from one aggregator replace
//! hundreds from individual nodes.
//!
//! A node's latest report replaces its previous one, so duplicate and lost reports are harmless. A cell's total is the
//! interquartile mean of its reporters, so one faulty reporter cannot move it outside the range of the others.

use std::time::Duration;

use starling_placement::learn::PairCell;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_types::observation::{ALL, MAX_COUNT, MAX_TOTALS, tag_of};
use starling_types::pairs::{PAIR_BYTES, PAIRS, PairColumn};
use starling_types::{NodeId, Observation, Tally, Time, Total};

use super::measured::{DRIFT_RUN, MIN_SAMPLES, OUTLIER_THRESHOLD, STALE_AGE, narrow};
use super::pairs::{self, PairReports};
use super::summary::{MAD_SCALE, MAX_WEIGHTED_COUNT, measured_at, median};
use super::{Observations, stamp};

/// Maximum number of classes. Classes with a single reporter are evicted first, then the least recently updated.
const MAX_CLASSES: usize = 128;
/// Maximum number of reporters per cell. The one with the oldest report is evicted first.
const MAX_REPORTERS: usize = 24;
/// How long a first report waits for further reports.
const BATCH_DELAY: Duration = Duration::from_secs(5);
/// Minimum interval between publications about a class.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(30);
/// Among many aggregators, some pair cell always deviates by chance. They correct one only this long after the last
/// publication about its class.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(300);
/// Beyond this number of values in a cell, further values that agree are not published.
const SUFFICIENT_COUNT: u32 = 16;
/// The prior variance and its weight in values. The variance of a few values is unreliable on its own.
const PRIOR_VARIANCE: (f64, f64) = (0.1, 4.0);
/// Maximum size of the totals in one observation, and the size of each total excluding its name, in bytes.
const MAX_TOTALS_BYTES: usize = 1_600;
const TOTAL_OVERHEAD_BYTES: usize = 14;

/// One node's measurements in a cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    mean: f64,
    variance: f64,
    count: u32,
    pub(super) at: Time,
}

impl Report {
    pub(super) fn of(total: &Total, now: Time) -> Self {
        Self {
            mean: f64::from(total.mean),
            variance: f64::from(total.variance),
            count: total.count.min(MAX_WEIGHTED_COUNT),
            at: now,
        }
    }
}

/// The reports of a cell, by node.
pub(super) type Cell = SortedMap<NodeId, Report>;

#[derive(Debug, Default)]
struct Class {
    cells: SortedMap<String, Cell>,
    pairs: PairReports,
    /// Whether `pairs` includes the cells that this node published before it had these reports.
    has_inherited: bool,
    last: Time,
    published: Option<Time>,
    /// Whether the class is in the queue of pending publications.
    due: bool,
}

impl Class {
    fn take(&mut self, from: NodeId, total: &Total, now: Time) {
        let report = Report::of(total, now);
        if let Some(column) = PairColumn::parse(&total.column) {
            return self.pairs.take(from, column, report);
        }
        if self.cells.len() >= MAX_TOTALS && !self.cells.contains_key(&total.column) {
            let least = self.cells.iter().min_by_key(|(_, cell)| cell.len());
            if let Some(least) = least.map(|(column, _)| column.clone()) {
                self.cells.remove(&least);
            }
        }
        add_report(
            self.cells.entry(total.column.clone()).or_default(),
            from,
            report,
        );
    }

    /// The largest number of reporters in any cell.
    fn reporters(&self) -> usize {
        self.cells.values().map(SortedMap::len).max().unwrap_or(0)
    }

    /// The totals that fit in one observation with `pairs` pair cells, those with the most values first.
    fn totals(&self, pairs: usize) -> Vec<Total> {
        let total = |(column, cell): (&String, &Cell)| total(column, cell.values());
        let mut totals: Vec<Total> = self.cells.iter().map(total).collect();
        totals.order_by(|a, b| b.count.cmp(&a.count).then_with(|| a.column.cmp(&b.column)));
        totals.truncate(MAX_TOTALS - usize::from(pairs > 0));
        let mut space = MAX_TOTALS_BYTES - pairs * PAIR_BYTES;
        totals.retain(|total| {
            let left = space.checked_sub(total.column.len() + TOTAL_OVERHEAD_BYTES);
            space = left.unwrap_or(space);
            left.is_some()
        });
        totals
    }
}

/// Replaces a node's report on a cell.
pub(super) fn add_report(cell: &mut Cell, from: NodeId, report: Report) {
    cell.insert(from, report);
    if cell.len() > MAX_REPORTERS {
        let oldest = cell.iter().min_by_key(|(node, report)| (report.at, **node));
        if let Some(oldest) = oldest.map(|(node, _)| *node) {
            cell.remove(&oldest);
        }
    }
    reset_on_drift(cell);
}

/// Discards the earlier reports if the latest few all deviate from them in the same direction, which means that the
/// class has changed.
fn reset_on_drift(cell: &mut Cell) {
    let few = DRIFT_RUN as usize;
    if cell.len() < few + MIN_SAMPLES as usize {
        return;
    }
    let mut latest: Vec<(Time, NodeId)> = cell.iter().map(|(node, r)| (r.at, *node)).collect();
    latest.sort_unstable_by(|a, b| b.cmp(a));
    latest.truncate(few);
    let is_late = |node: &NodeId| latest.iter().any(|(_, late)| late == node);
    let earlier = cell.iter().filter(|(node, _)| !is_late(node));
    let earlier = total("", earlier.map(|(_, report)| report));
    let far = OUTLIER_THRESHOLD.0 * libm::sqrt(f64::from(earlier.variance)) + OUTLIER_THRESHOLD.1;
    let apart = |node: &NodeId| {
        cell.get(node)
            .map_or(0.0, |r| r.mean - f64::from(earlier.mean))
    };
    let above = latest.iter().all(|(_, node)| apart(node) > far);
    let below = latest.iter().all(|(_, node)| apart(node) < -far);
    if above || below {
        cell.retain(|node, _| is_late(node));
    }
}

/// Combines reports into their interquartile mean.
pub(super) fn total<'a>(column: &str, reports: impl Iterator<Item = &'a Report>) -> Total {
    let reports: Vec<&Report> = reports.collect();
    let mut means: Vec<f64> = reports.iter().map(|report| report.mean).collect();
    means.order_by(f64::total_cmp);
    let trim = match means.len() {
        0..=2 => 0,
        many => (many / 4).max(1),
    };
    let middle = &means[trim..means.len() - trim];
    #[allow(clippy::cast_precision_loss)]
    let mean = middle.iter().sum::<f64>() / middle.len().max(1) as f64;
    let apart = means.iter().map(|other| ((other - mean).abs(), 1.0));
    let apart = MAD_SCALE * median(apart.collect()).unwrap_or(0.0);
    let within = reports.iter().map(|report| (report.variance, 1.0));
    let within = median(within.collect()).unwrap_or(0.0);
    let count: u32 = reports.iter().map(|report| report.count).sum();
    Total {
        column: column.to_owned(),
        mean: narrow(mean, starling_types::observation::MAX_LOG),
        variance: narrow(
            within + apart * apart,
            starling_types::observation::MAX_VARIANCE,
        ),
        count: count.clamp(1, MAX_COUNT),
    }
}

/// The reports of the classes that this node aggregates.
#[derive(Debug, Default)]
pub(crate) struct AggregateStore {
    classes: SortedMap<String, Class>,
    due: SortedSet<(Time, String)>,
    /// Whether views are samples, so that each has its own aggregators.
    pub(super) is_view_partial: bool,
}

impl AggregateStore {
    /// Stores a node's report on a class. Publication waits for `delay`, so that other aggregators can publish first.
    pub(super) fn take(&mut self, from: NodeId, tally: &Tally, delay: Duration, now: Time) {
        if self.classes.len() >= MAX_CLASSES && !self.classes.contains_key(&tally.class) {
            let worth = |class: &Class| (class.reporters().min(2), class.last);
            let least = self.classes.iter().min_by_key(|(_, class)| worth(class));
            if let Some(least) = least.map(|(name, _)| name.clone()) {
                self.classes.remove(&least);
                self.due.retain(|(_, name)| *name != least);
            }
        }
        let class = self.classes.entry(tally.class.clone()).or_default();
        class.last = now;
        for total in &tally.totals {
            class.take(from, total, now);
        }
        if !std::mem::replace(&mut class.due, true) {
            let again = class
                .published
                .map_or(now, |published| published + PUBLISH_INTERVAL);
            let at = (now + BATCH_DELAY + delay).max(again);
            self.due.insert((at, tally.class.clone()));
        }
    }

    /// Discards the reports of a class.
    pub(super) fn forget(&mut self, class: &str) {
        self.classes.remove(class);
        self.due.retain(|(_, name)| name != class);
    }

    /// The time of the next pending publication.
    pub(super) fn next(&self) -> Option<Time> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The next observation that is due by `now` and adds information, with its pair cells. It is dated `date`.
    pub(super) fn next_observation(
        &mut self,
        me: NodeId,
        table: &Observations,
        now: Time,
        date: Time,
    ) -> Option<(Observation, Vec<PairCell>)> {
        while self.due.first().is_some_and(|(at, _)| *at <= now) {
            let (_, name) = self.due.pop_first()?;
            let Some(class) = self.classes.get_mut(&name) else {
                continue;
            };
            class.due = false;
            let previous = table.get(tag_of(&me, &name, ALL));
            let forgotten = table.forgotten(&name);
            let valid =
                previous.filter(|open| forgotten.is_none_or(|until| measured_at(open) > until));
            let previous_pairs = valid.map_or_else(Vec::new, |open| open.pairs());
            if !std::mem::replace(&mut class.has_inherited, true) {
                class.pairs.inherit(&previous_pairs, now);
            }
            let cells = class.pairs.cells(now);
            let mut totals = class.totals(cells.len());
            let previous = previous.map(|open| &open.seen);
            let last = table
                .cell(&name, ALL)
                .next()
                .filter(|_| self.is_view_partial);
            let corrects = last.is_none_or(|it| date.since(measured_at(it)) >= CORRECTION_INTERVAL);
            if !is_news(&name, &totals, previous, table, date)
                && !pairs::is_news(&cells, &table.pairs(&name, date), &previous_pairs, corrects)
            {
                continue;
            }
            totals.extend((!cells.is_empty()).then(|| Total {
                column: PAIRS.to_owned(),
                mean: 0.0,
                variance: 0.0,
                count: u32::try_from(cells.len()).unwrap_or(MAX_COUNT),
            }));
            class.published = Some(now);
            let at = stamp(date, previous.map(|previous| previous.at));
            let count: u32 = totals.iter().map(|total| total.count).sum();
            let seen = Observation {
                node: me,
                class: name,
                column: ALL.to_owned(),
                mean: 0.0,
                variance: 0.0,
                count: count.clamp(1, MAX_COUNT),
                at,
                totals,
            };
            return Some((seen, cells));
        }
        None
    }
}

/// Whether the totals of a class are worth publishing: they cover an unknown cell, double the number of known values,
/// or contradict the table. Another aggregator's totals are never repeated, only corrected.
fn is_news(
    class: &str,
    totals: &[Total],
    previous: Option<&Observation>,
    table: &Observations,
    date: Time,
) -> bool {
    let (mut all, mut known) = (0.0, 0.0);
    for total in totals {
        let count = f64::from(total.count.min(SUFFICIENT_COUNT));
        let summary = table.summary(class, &total.column, date);
        let summary = summary.filter(|summary| summary.age < STALE_AGE);
        let mine = previous.filter(|_| summary.is_some());
        let mine =
            mine.and_then(|previous| previous.totals.iter().find(|t| t.column == total.column));
        let mine = mine.map(|mine| (f64::from(mine.mean), f64::from(mine.count)));
        let published = summary.map(|summary| (summary.mean, summary.count));
        let (usual, weight) = PRIOR_VARIANCE;
        let variance = f64::from(total.variance) * count + usual * weight;
        let error = 4.0 * libm::sqrt(variance / (count + weight) / count) + 0.1;
        let agrees = |(mean, _): &(f64, f64)| (mean - f64::from(total.mean)).abs() < error;
        let agreeing = published.into_iter().chain(mine).filter(agrees);
        let here = agreeing.map(|(_, count)| count).fold(0.0, f64::max);
        // The cell is unknown, or the table disagrees.
        if summary.is_none() || here <= 0.0 && total.count >= DRIFT_RUN {
            return true;
        }
        all += count;
        known += here.min(count);
    }
    all > 0.0 && all >= 2.0 * known
}

#[cfg(test)]
#[path = "aggregate_tests.rs"]
mod tests;
