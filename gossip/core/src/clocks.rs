//! Clock skew detection. Nodes send their wall-clock time with each exchange. A clock that differs from the majority is
//! considered wrong.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_types::{NodeId, Time};

use crate::Gossip;
use crate::trust::CLOCK_TOLERANCE;

/// Maximum number of clocks tracked. The most recently reported ones are retained.
const MAX_CLOCKS: usize = 64;
/// How long a clock report remains valid. Clocks drift by less than the tolerance in this time, so a partitioned
/// machine with a wrong clock can still correct for it.
const REPORT_TTL: Duration = Duration::from_secs(24 * 3_600);
/// Maximum difference between clocks that count as equal, in seconds.
const TOLERANCE_SECS: u64 = 10;
/// Number of peers that must have reported their clocks, if the cluster has that many.
const MIN_REPORTS: usize = 2;

/// Time for which a clock must seem to have gone back.
const SETBACK_DELAY: Duration = Duration::from_secs(2);

/// For each peer, the offset of its clock from this node's engine time in seconds, and the time of the report. Engine
/// time is not affected when the machine's clock is set.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    reports: SortedMap<NodeId, (i64, Time)>,
    /// Since when clocks seem to have gone back. Reports that have waited during a pause or a stall look like that.
    setbacks: SortedMap<NodeId, Time>,
}

impl Clocks {
    /// Records that the clock of `node` shows `theirs`.
    fn note(&mut self, node: NodeId, theirs: Time, now: Time) {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let ahead = seconds(theirs.since(now)) - seconds(now.since(theirs));
        let is_setback = self.reports.get(&node).is_some_and(|it| ahead < it.0 - 1);
        if is_setback && now.since(*self.setbacks.entry(node).or_insert(now)) < SETBACK_DELAY {
            return;
        }
        self.setbacks.remove(&node);
        self.reports.insert(node, (ahead, now));
        if self.reports.len() > MAX_CLOCKS {
            let oldest = self.reports.iter().min_by_key(|(_, (_, at))| *at);
            if let Some(oldest) = oldest.map(|(node, _)| *node) {
                self.reports.remove(&oldest);
                self.setbacks.remove(&oldest);
            }
        }
    }

    fn heard(&self, now: Time) -> impl Iterator<Item = i64> {
        let fresh = move |at: Time| now.since(at) < REPORT_TTL;
        let heard = self.reports.values().filter(move |(_, at)| fresh(*at));
        heard.map(|(ahead, _)| *ahead)
    }

    /// The median offset of all clocks from this node's clock, which is `own` seconds ahead of engine time.
    fn median_offset(&self, now: Time, own: i64) -> i64 {
        let heard = self.heard(now).map(|ahead| ahead.saturating_sub(own));
        median(heard.chain([0]).collect())
    }
}

/// The median of offsets, or 0 if there are none. Of two middle values, the one closer to 0 wins.
fn median(mut all: Vec<i64>) -> i64 {
    all.sort_unstable();
    let middle = [all.len().saturating_sub(1) / 2, all.len() / 2];
    let middle = middle.into_iter().filter_map(|at| all.get(at).copied());
    middle.min_by_key(|it| it.unsigned_abs()).unwrap_or(0)
}

/// Whether a difference is too large to be network delay.
const fn is_off(seconds: i64) -> bool {
    seconds.unsigned_abs() > TOLERANCE_SECS
}

/// Shifts `now` by a signed number of seconds.
pub(crate) fn ahead_of(now: Time, seconds: i64) -> Time {
    let by = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { now - by } else { now + by }
}

impl Gossip {
    /// The wall-clock time that this node reports, in seconds since 1970.
    pub(crate) fn date_seconds(&self, now: Time) -> u32 {
        u32::try_from(self.date_at(now).as_micros() / 1_000_000).unwrap_or(0)
    }

    /// Handles a peer's clock report. 0 means that the peer sent none.
    pub(crate) fn on_clock(&mut self, now: Time, from: NodeId, second: u32) {
        if second > 0 {
            let theirs = Time(u64::from(second) * 1_000_000);
            self.clocks.note(from, theirs, now);
        }
    }

    /// The wall-clock time according to the majority: this node's own, unless it differs from the others. Returns
    /// `None` until enough of the `others` peers that report their clocks have done so.
    pub fn agreed_date(&self, now: Time, others: usize) -> Option<Time> {
        if self.clocks.heard(now).count() < others.min(MIN_REPORTS) {
            return None;
        }
        let off = self.clocks.median_offset(now, self.clock_ahead);
        let off = if is_off(off) { off } else { 0 };
        Some(ahead_of(now, self.clock_ahead.saturating_add(off)))
    }

    /// The wall-clock time by which credentials expire: that of most admins, or this node's if no admin's is known. A
    /// clock that is well before `floor` counts only if all are.
    pub fn admins_date(&self, now: Time, floor: Time) -> Time {
        let own = self.clock_ahead;
        let reports = self.clocks.reports.iter();
        let reports = reports.filter(|(_, (_, at))| now.since(*at) < REPORT_TTL);
        let clocks = reports
            .map(|(node, (ahead, _))| (node, *ahead))
            .chain([(&self.me, own)]);
        let admins = clocks.filter(|(node, _)| self.roster.is_admin(node));
        let mut all: Vec<i64> = admins.map(|(_, ahead)| ahead).collect();
        let is_set = |ahead: &i64| floor.since(ahead_of(now, *ahead)) <= CLOCK_TOLERANCE;
        if all.iter().any(is_set) {
            all.retain(is_set);
        } else if is_set(&own) {
            all.clear();
        }
        let off = median(all.into_iter().map(|it| it.saturating_sub(own)).collect());
        ahead_of(now, own.saturating_add(if is_off(off) { off } else { 0 }))
    }

    /// The time on a peer's clock, and whether it differs from this node's.
    pub fn date_of(&self, node: &NodeId, now: Time) -> Option<(Time, bool)> {
        let ahead = self.clocks.reports.get(node)?.0;
        Some((
            ahead_of(now, ahead),
            is_off(ahead.saturating_sub(self.clock_ahead)),
        ))
    }

    /// The offset of a node's clock from the majority in seconds, if it is known and exceeds the tolerance.
    pub fn clock_off(&self, node: &NodeId) -> Option<i64> {
        let ahead = if *node == self.me {
            0
        } else {
            self.clocks
                .reports
                .get(node)?
                .0
                .saturating_sub(self.clock_ahead)
        };
        let median = self.clocks.median_offset(self.now, self.clock_ahead);
        Some(ahead.saturating_sub(median)).filter(|off| is_off(*off))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(1_000_000_000);

    fn clocks(ahead: &[i64]) -> Clocks {
        let mut clocks = Clocks::default();
        for (tag, ahead) in (1..).zip(ahead) {
            let theirs = Time(NOW.0.saturating_add_signed(ahead * 1_000_000));
            clocks.note(NodeId([tag; 32]), theirs, NOW);
        }
        clocks
    }

    #[test]
    fn the_median_clock_wins_and_ties_favour_the_local_clock() {
        for (others, median) in [
            (&[][..], 0),
            (&[300], 0),
            (&[-300], 0),
            (&[300, 301], 300),
            (&[300, 0], 0),
            (&[300, 0, 1], 0),
            (&[-90, -91, 5, -90], -90),
        ] {
            assert_eq!(clocks(others).median_offset(NOW, 0), median, "{others:?}");
        }
    }

    #[test]
    fn late_reports_count_only_if_the_clocks_stay_behind() {
        let mut clocks = clocks(&[0, 0]);
        for (seconds, median) in [(20, 0), (21, 0), (22, -20)] {
            let now = NOW + Duration::from_secs(seconds);
            for tag in [1, 2] {
                clocks.note(NodeId([tag; 32]), now - Duration::from_secs(20), now);
            }
            assert_eq!(clocks.median_offset(now, 0), median);
        }
    }

    #[test]
    fn a_clock_that_is_set_is_off_at_once() {
        assert_eq!(clocks(&[0, 1]).median_offset(NOW, 28_000), -27_999);
        assert_eq!(clocks(&[0, 1]).median_offset(NOW, -28_000), 28_000);
    }

    #[test]
    fn reports_expire_and_the_oldest_is_evicted_first() {
        let mut clocks = clocks(&[300, 300]);
        assert_eq!(clocks.median_offset(NOW + REPORT_TTL, 0), 0);
        for tag in 0..u8::try_from(MAX_CLOCKS).unwrap_or(u8::MAX) {
            let later = NOW + Duration::from_secs(1);
            clocks.note(NodeId([100 + tag; 32]), later, later);
        }
        assert_eq!(clocks.reports.len(), MAX_CLOCKS);
        assert!(!clocks.reports.contains_key(&NodeId([1; 32])));
    }
}
