//! This node's own measurements, and when to publish them. A node does not publish in a cell that has enough recent
//! observers, so the traffic about a class does not grow with the cluster (Trickle's suppression, Levis et al. 2004,
//! RFC 6206).

use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_types::observation::{MAX_COUNT, MAX_LOG, MAX_VARIANCE, tag_of};
use starling_types::{NodeId, Observation, Tally, Time, Total};

use super::summary::measured_at;
use super::{Observations, stamp};

/// Maximum number of local cells. The least recently updated one is evicted first.
const MAX_OWN: usize = 512;
/// The same limit for pair cells.
pub(crate) const MAX_OWN_PAIRS: usize = 2_048;
/// Maximum weight of the earlier values in a mean, so that old behaviour fades.
const MEMORY: f64 = 64.0;
/// Minimum number of values in a cell before outliers are detected.
pub(super) const MIN_SAMPLES: u32 = 8;
/// An outlier is farther from the mean than the first number of standard deviations plus the second number.
pub(super) const OUTLIER_THRESHOLD: (f64, f64) = (4.0, 0.25);
/// Number of consecutive outliers on the same side which show that the class has changed. The cell is then reset to
/// these values.
pub(super) const DRIFT_RUN: u32 = 5;
/// The same threshold while values restored from an earlier run are unconfirmed. The class, the machine or the
/// measuring method may have changed since then.
const RESTORED_DRIFT_RUN: u32 = 2;
/// Maximum number of values that an imported cell counts as.
const IMPORTED_COUNT: u32 = 4;
/// Minimum interval between publications about a cell.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which an observation is republished even if it has not changed.
pub(super) const STALE_AGE: Duration = Duration::from_secs(3_600);

/// Number of values in the cluster beyond which aggregators need no further values that agree.
const SUFFICIENT_COUNT: f64 = 32.0;
/// Maximum number of cells in one report.
const MAX_REPORTED: usize = 32;

/// Class and column.
pub(super) type Key = (String, String);

/// A running mean (Welford 1962) with a bounded memory.
#[derive(Clone, Copy, Debug, Default)]
struct RunningMean {
    mean: f64,
    variance: f64,
    /// The number of values. Those beyond the memory are counted, but add no weight.
    count: u32,
    /// The number of consecutive outliers on the same side. `sums` holds their deviations and squared deviations.
    outliers: u32,
    sums: [f64; 2],
    /// The number of outliers ignored since the cell was last reset.
    set_aside: u32,
    /// The number of further values during which the restored mean is unconfirmed.
    doubted: u32,
    /// When the last of them was measured.
    last: Time,
    /// The timestamp in seconds and the count of the last publication.
    published: Option<(u32, u32)>,
    /// The engine time of the last publication.
    published_at: Time,
    /// Whether the cell is in the queue of pending publications.
    due: bool,
}

impl RunningMean {
    fn add(&mut self, value: f64) -> Added {
        let apart = value - self.mean;
        let is_doubted = self.doubted > 0;
        self.doubted = self.doubted.saturating_sub(1);
        let (far, drift) = if is_doubted {
            (OUTLIER_THRESHOLD.1, RESTORED_DRIFT_RUN)
        } else {
            (
                OUTLIER_THRESHOLD.0 * libm::sqrt(self.variance) + OUTLIER_THRESHOLD.1,
                DRIFT_RUN,
            )
        };
        if (self.count < MIN_SAMPLES && !is_doubted) || apart.abs() <= far {
            self.outliers = 0;
            self.weigh(value);
            return Added::Taken;
        }
        if self.outliers == 0 || (self.sums[0] > 0.0) != (apart > 0.0) {
            (self.outliers, self.sums) = (0, [0.0; 2]);
        }
        self.outliers += 1;
        self.sums[0] += apart;
        self.sums[1] += apart * apart;
        if self.outliers < drift {
            self.set_aside = self.set_aside.saturating_add(1);
            return Added::Outlier;
        }
        self.set_aside = 0;
        let n = f64::from(self.outliers);
        let mean = self.sums[0] / n;
        self.mean += mean;
        self.variance = (self.sums[1] / n - mean * mean).max(0.0);
        self.count = std::mem::take(&mut self.outliers);
        Added::Reset
    }

    /// The timestamp of a publication at `date`.
    fn stamp(&self, date: Time) -> u32 {
        stamp(date, self.published.map(|(last, _)| last))
    }

    fn weigh(&mut self, value: f64) {
        self.count = self.count.saturating_add(1).min(MAX_COUNT);
        let share = 1.0 / f64::from(self.count).min(MEMORY);
        let apart = value - self.mean;
        self.mean += apart * share;
        self.variance = (1.0 - share) * (self.variance + share * apart * apart);
    }
}

/// The result of adding a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Added {
    /// The value was included in the mean.
    Taken,
    /// The value is an outlier and was ignored.
    Outlier,
    /// The value completed a run of outliers, and earlier values were discarded.
    Reset,
    /// The value is not a plausible logarithm.
    Refused,
}

/// This node's own cells.
#[derive(Debug, Default)]
pub(crate) struct Measured<const MAX: usize = MAX_OWN> {
    own: SortedMap<Key, RunningMean>,
    due: SortedSet<(Time, Key)>,
}

impl<const MAX: usize> Measured<MAX> {
    /// Adds a measurement. `value` is a logarithm.
    pub(crate) fn add(&mut self, key: Key, value: f64, now: Time, pause: Duration) -> Added {
        if !value.is_finite() || value.abs() > f64::from(MAX_LOG) {
            return Added::Refused;
        }
        if self.own.len() >= MAX && !self.own.contains_key(&key) {
            let oldest = self.own.iter().min_by_key(|(_, own)| own.last);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                self.own.remove(&oldest);
                self.due.retain(|(_, key)| *key != oldest);
            }
        }
        let own = self.own.entry(key.clone()).or_default();
        let added = own.add(value);
        own.last = now;
        if added == Added::Outlier {
            return added;
        }
        let again = own
            .published
            .map_or(now + pause, |_| own.published_at + PUBLISH_INTERVAL);
        if !std::mem::replace(&mut own.due, true) {
            self.due.insert((again.max(now), key));
        }
        added
    }

    /// The number of values in a cell's mean.
    pub(crate) fn count(&self, class: &str, column: &str) -> u32 {
        let key = (class.to_owned(), column.to_owned());
        self.own.get(&key).map_or(0, |own| own.count)
    }

    /// The number of outliers ignored in a cell.
    pub(crate) fn set_aside(&self, class: &str, column: &str) -> u32 {
        let key = (class.to_owned(), column.to_owned());
        self.own.get(&key).map_or(0, |own| own.set_aside)
    }

    /// Discards the cells of a class that were last updated at or before `until`.
    pub(crate) fn forget(&mut self, class: &str, until: Time) {
        self.own
            .retain(|(other, _), own| other != class || own.last > until);
        let own = &self.own;
        self.due.retain(|(_, key)| own.contains_key(key));
    }

    /// Restores a cell that this node published in an earlier run.
    pub(crate) fn restore(&mut self, seen: &Observation) {
        if self.own.len() < MAX {
            let own = RunningMean {
                mean: f64::from(seen.mean),
                variance: f64::from(seen.variance),
                count: seen.count,
                doubted: MIN_SAMPLES,
                last: Time(u64::from(seen.at) * 1_000_000),
                published: Some((seen.at, seen.count)),
                published_at: Time::ZERO,
                ..RunningMean::default()
            };
            self.own
                .insert((seen.class.clone(), seen.column.clone()), own);
        }
    }

    /// Adopts a cell that was measured elsewhere, unless this node has measured it. Like a restored cell, it is replaced
    /// as soon as local values disagree.
    pub(super) fn import(&mut self, class: &str, total: &Total, now: Time) {
        let key = (class.to_owned(), total.column.clone());
        if self.own.contains_key(&key) {
            return;
        }
        self.add(key.clone(), total.mean.into(), now, Duration::ZERO);
        if let Some(own) = self.own.get_mut(&key) {
            own.variance = total.variance.into();
            (own.count, own.doubted) = (total.count.min(IMPORTED_COUNT), MIN_SAMPLES);
        }
    }

    /// The time of the next pending publication.
    pub(crate) fn next(&self) -> Option<Time> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The cells that are due by `now` and useful to their aggregators, up to the size of one report.
    pub(super) fn report(&mut self, table: &Observations, now: Time, date: Time) -> Vec<Tally> {
        let mut classes = SortedMap::<String, Vec<Total>>::new();
        for _ in 0..MAX_REPORTED {
            if self.due.first().is_none_or(|(at, _)| *at > now) {
                break;
            }
            let Some((_, key)) = self.due.pop_first() else {
                break;
            };
            let Some(own) = self.own.get_mut(&key) else {
                continue;
            };
            own.due = false;
            if !should_report(own, &key, table, now, date) {
                continue;
            }
            own.published = Some((own.stamp(date), own.count));
            own.published_at = now;
            let (class, column) = key;
            classes.entry(class).or_default().push(Total {
                column,
                mean: narrow(own.mean, MAX_LOG),
                variance: narrow(own.variance, MAX_VARIANCE),
                count: own.count,
            });
        }
        let classes = classes.into_iter();
        classes
            .map(|(class, totals)| Tally { class, totals })
            .collect()
    }

    /// The next observation that is due by `now` and worth publishing. It is dated `date`.
    pub(crate) fn next_observation(
        &mut self,
        me: NodeId,
        table: &Observations,
        now: Time,
        date: Time,
    ) -> Option<Observation> {
        while self.due.first().is_some_and(|(at, _)| *at <= now) {
            let (_, key) = self.due.pop_first()?;
            let Some(own) = self.own.get_mut(&key) else {
                continue;
            };
            own.due = false;
            if !is_news(own, &key, me, table, date) {
                continue;
            }
            let at = own.stamp(date);
            own.published = Some((at, own.count));
            own.published_at = now;
            let (class, column) = key;
            return Some(Observation {
                node: me,
                class,
                column,
                mean: narrow(own.mean, MAX_LOG),
                variance: narrow(own.variance, MAX_VARIANCE),
                count: own.count,
                at,
                totals: Vec::new(),
            });
        }
        None
    }
}

/// Whether publishing a cell would add information to the table.
fn is_news(
    own: &RunningMean,
    (class, column): &Key,
    me: NodeId,
    table: &Observations,
    date: Time,
) -> bool {
    if let Some(published) = table.get(tag_of(&me, class, column)) {
        let grown = own.count >= published.seen.count.saturating_mul(2);
        let mean = f64::from(published.seen.mean);
        // Four standard errors apart: the class, or this node, has changed.
        let error = own.variance / f64::from(own.count).min(MEMORY);
        let drifted = (own.mean - mean) * (own.mean - mean) > 16.0 * error + 0.01;
        return grown || drifted || date.since(measured_at(published)) > STALE_AGE;
    }
    let mut observers = table.cell(class, column);
    let last = observers.nth(table.limits.cell.saturating_sub(1));
    last.is_none_or(|open| date.since(measured_at(open)) > STALE_AGE)
}

/// Whether a cell is worth reporting to its aggregators. Its count must have doubled or been reset since the last
/// report, unless that report is stale. The table must also have too few values or a different mean.
fn should_report(
    own: &RunningMean,
    (class, column): &Key,
    table: &Observations,
    now: Time,
    date: Time,
) -> bool {
    let grown = own.published.is_none_or(|(_, published)| {
        own.count >= published.saturating_mul(2) || own.count < published
    });
    if !grown && now.since(own.published_at) < STALE_AGE {
        return false;
    }
    let known = table.summary(class, column, date);
    let known = known.filter(|known| known.count >= SUFFICIENT_COUNT && known.age < STALE_AGE);
    known.is_none_or(|known| {
        let error = libm::sqrt(own.variance.max(known.variance) / f64::from(own.count).min(MEMORY));
        (own.mean - known.mean).abs() > 4.0 * error + 0.1
    })
}

/// Converts a value to the range and precision of a message.
#[allow(clippy::cast_possible_truncation)]
pub(super) fn narrow(value: f64, most: f32) -> f32 {
    (value as f32).clamp(-most, most)
}
