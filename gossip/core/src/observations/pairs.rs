//! Pair cells: the measurements of a class next to another class.
//!
//! Their number grows with the square of the number of classes. So they pass through the aggregators in clusters of any
//! size, and share one observation per class with its totals. They never displace other cells from the table.

use std::time::Duration;

use starling_placement::learn::{MAX_PAIRS, Pair, PairCell};
use starling_sorted::{Order as _, SortedMap};
use starling_types::observation::ALL;
use starling_types::pairs::PairColumn;
use starling_types::{NodeId, Time, Total};

use super::Observations;
use super::aggregate::{Cell, Report, add_report, total};
use super::summary::{MAX_AGE, decay, measured_at, median, reporter_weight};

/// Maximum number of columns that an aggregator keeps per class.
const MAX_COLUMNS: usize = 2 * MAX_PAIRS;
/// How long an aggregator keeps a failure. The pair is then tried again.
const FAILURE_MEMORY: Duration = Duration::from_secs(7 * 24 * 3600);
/// Beyond this number of values in a cell, further values are not a reason to publish.
const SUFFICIENT_COUNT: f64 = 3.0;
/// New values are published once they add this fraction to those in the table.
const MIN_GROWTH: f64 = 0.2;
/// A cell contradicts the table if the means differ by this much plus their standard deviation.
const TOLERANCE: f64 = 0.2;
/// The reporter under which an aggregator keeps the cells that were in the table before its first report.
const INHERITED: NodeId = NodeId([0; 32]);

/// An aggregator's reports of the pair cells of one class.
#[derive(Debug, Default)]
pub(super) struct PairReports {
    columns: SortedMap<PairColumn, Cell>,
}

impl PairReports {
    /// Stores a node's report. At the limit, the least measured and then oldest column is evicted.
    pub(super) fn take(&mut self, from: NodeId, column: PairColumn, report: Report) {
        if self.columns.len() >= MAX_COLUMNS && !self.columns.contains_key(&column) {
            let worth = |(column, cell): &(&PairColumn, &Cell)| {
                let is_special =
                    matches!(column, PairColumn::Failure(_)) || column.pair().neighbour.is_none();
                (
                    is_special,
                    cell.len(),
                    cell.values().map(|report| report.at).max(),
                )
            };
            if let Some(least) = self
                .columns
                .iter()
                .min_by_key(worth)
                .map(|(column, _)| *column)
            {
                self.columns.remove(&least);
            }
        }
        add_report(self.columns.entry(column).or_default(), from, report);
    }

    /// Continues from cells in the table. Reports are not stored on disk, so a restarted aggregator would otherwise
    /// replace its observation by one with fewer cells.
    pub(super) fn inherit(&mut self, cells: &[PairCell], now: Time) {
        for (column, total) in cells.iter().flat_map(totals_of) {
            self.take(INHERITED, column, Report::of(&total, now));
        }
    }

    /// The cells that fit in one observation. Failures and runs alone come first, then the most measured.
    pub(super) fn cells(&mut self, now: Time) -> Vec<PairCell> {
        self.columns.retain(|column, cell| {
            if matches!(column, PairColumn::Failure(_)) {
                cell.retain(|_, report| now.since(report.at) < FAILURE_MEMORY);
            }
            !cell.is_empty()
        });
        let mut cells = SortedMap::<Pair, PairCell>::new();
        for (column, reports) in &self.columns {
            let (pair, total) = (column.pair(), total("", reports.values()));
            let cell = cells.entry(pair).or_insert_with(|| PairCell::new(pair));
            if matches!(column, PairColumn::Failure(_)) {
                cell.failures = total.count.into();
            } else {
                (cell.mean, cell.variance, cell.count) =
                    (total.mean.into(), total.variance.into(), total.count.into());
            }
        }
        best(cells.into_values().collect())
    }
}

/// The totals in which a cell is reported.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(super) fn totals_of(cell: &PairCell) -> impl Iterator<Item = (PairColumn, Total)> {
    let time = (
        PairColumn::Time(cell.pair),
        cell.mean,
        cell.variance,
        cell.count,
    );
    let failure = (PairColumn::Failure(cell.pair), 0.0, 0.0, cell.failures);
    let counted = [time, failure]
        .into_iter()
        .filter(|(.., count)| *count >= 0.5);
    counted.map(|(column, mean, variance, count)| {
        let total = Total {
            column: column.name(),
            mean: mean as f32,
            variance: variance as f32,
            count: count.round() as u32,
        };
        (column, total)
    })
}

/// Keeps the [`MAX_PAIRS`] most useful cells, ordered by pair.
fn best(mut cells: Vec<PairCell>) -> Vec<PairCell> {
    let is_special = |cell: &PairCell| cell.failures > 0.0 || cell.pair.neighbour.is_none();
    cells.order_by(|a, b| {
        is_special(b)
            .cmp(&is_special(a))
            .then(b.count.total_cmp(&a.count))
    });
    cells.truncate(MAX_PAIRS);
    cells.order_by_key(|cell| cell.pair);
    cells
}

/// Whether an aggregator's cells are worth publishing: they have a new failure, add enough values, or contradict the
/// table while it `corrects` that. `known` has the table's cells, and `previous` the aggregator's last publication.
pub(super) fn is_news(
    cells: &[PairCell],
    known: &[PairCell],
    previous: &[PairCell],
    corrects: bool,
) -> bool {
    let find = |cells: &[PairCell], pair| {
        let at = cells.binary_search_by_key(&pair, |cell| cell.pair);
        at.map_or_else(|_| PairCell::new(pair), |at| cells[at])
    };
    let (mut had, mut added) = (0.0, 0.0);
    for cell in cells {
        let both = [find(known, cell.pair), find(previous, cell.pair)];
        let tolerance = TOLERANCE + libm::sqrt(cell.variance);
        let disagrees =
            |other: &PairCell| other.count <= 0.0 || (other.mean - cell.mean).abs() > tolerance;
        let count = both[0].count.max(both[1].count).min(SUFFICIENT_COUNT);
        let is_changed =
            count > 0.0 && cell.count >= SUFFICIENT_COUNT && both.iter().all(disagrees);
        if (corrects && is_changed)
            || (cell.failures > 0.0 && both.iter().all(|other| other.failures <= 0.0))
        {
            return true;
        }
        // The first value of a cell is worth most.
        had += libm::sqrt(count);
        added += (libm::sqrt(cell.count.min(SUFFICIENT_COUNT)) - libm::sqrt(count)).max(0.0);
    }
    added > MIN_GROWTH * had.min(2.0 * SUFFICIENT_COUNT * SUFFICIENT_COUNT + had / 4.0)
}

impl Observations {
    /// The pair cells of a class, ordered by pair. Aggregators are combined as in [`Observations::summary`].
    pub fn pairs(&self, class: &str, now: Time) -> Vec<PairCell> {
        let forgotten = self.forgotten(class);
        let mut reports = SortedMap::<Pair, Vec<PairCell>>::new();
        for open in self.cell(class, ALL) {
            let (at, age) = (measured_at(open), now.since(measured_at(open)));
            if age >= MAX_AGE || forgotten.is_some_and(|until| at <= until) {
                continue;
            }
            let weight = decay(age);
            for mut cell in open.pairs() {
                cell.count *= weight;
                cell.failures *= if age < FAILURE_MEMORY { 1.0 } else { 0.0 };
                reports.entry(cell.pair).or_default().push(cell);
            }
        }
        let combined = reports.into_iter().map(|(pair, reports)| {
            let timed = || reports.iter().filter(|report| report.count > 0.0);
            let middle = |value: fn(&PairCell) -> f64| {
                median(
                    timed()
                        .map(|report| (value(report), reporter_weight(report.count)))
                        .collect(),
                )
            };
            let mut cell = PairCell::new(pair);
            cell.mean = middle(|report| report.mean).unwrap_or(0.0);
            cell.variance = middle(|report| report.variance).unwrap_or(0.0);
            // Aggregators cover the same measurements, so their counts are not added.
            cell.count = timed().map(|report| report.count).fold(0.0, f64::max);
            cell.failures = median(
                reports
                    .iter()
                    .map(|report| (report.failures, 1.0))
                    .collect(),
            )
            .unwrap_or(0.0);
            cell
        });
        best(
            combined
                .filter(|cell| cell.count + cell.failures > 0.0)
                .collect(),
        )
    }
}
