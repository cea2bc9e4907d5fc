//! Anti-entropy for the observation table. The first message of an exchange carries a 7-byte checksum of the table. If
//! the checksums differ, span checksums and then marks locate the differences, and only those are sent. Records have
//! priority: reconciliation waits while less than two seconds of budget remain.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use starling_placement::learn::PairCell;
use starling_sorted::{SortedMap, SortedSet};
use starling_types::gossip::{GossipMessage, MAX_MARKS, MAX_SEEN, MAX_SUMS, Mark};
use starling_types::observation::{FORGET, tag_of};
use starling_types::pairs::PairColumn;
use starling_types::{Freshness, NodeId, Observation, OpenObservation, SignedObservation, Time};

use super::digest::Span;
use super::summary::measured_at;
use super::{Added, Observations, Rank, Taken, stamp};
use crate::clocks::ahead_of;
use crate::config::OBSERVATION_SAVE_INTERVAL;
use crate::exchange::MIN_EXCHANGE_BUDGET;
use crate::timers::Timer;
use crate::{Gossip, Output};

/// Approximate encoded size of an observation, in bytes.
const SEEN_BYTES: usize = 260;
/// Maximum tolerated clock skew. Observations dated further in the future are rejected.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);
/// A span with more observations than this is described by the checksums of its parts, which are smaller.
const MAX_LISTED_PER_SPAN: usize = 24;
/// Number of invalid observations after which the rest of a message is ignored.
const MAX_INVALID_PER_MESSAGE: usize = 4;
/// Maximum number of observations saved at a time.
const SAVE_BATCH: usize = 128;
/// Delay before renewed observations are saved. Each host of an idle service renews one every hour, and every save wears
/// the flash storage of all nodes.
const RENEWAL_SAVE_DELAY: Duration = Duration::from_secs(1_800);
/// The first publication in a cell is delayed randomly by up to one second per this many members, so that most other
/// observers receive it in time to suppress their own.
const MEMBERS_PER_SECOND: usize = 8;
/// Maximum delay of a first publication.
const MAX_PUBLISH_DELAY: Duration = Duration::from_secs(60);

/// How long a report to the aggregators waits for further measurements.
const BATCH_DELAY: Duration = Duration::from_secs(5);

impl Gossip {
    /// Records a local measurement of a class in a column. `value` is a logarithm. It is published once it adds enough
    /// information to justify the traffic.
    pub fn measured(&mut self, now: Time, class: &str, column: &str, value: f64) {
        let now = self.begin_input(now);
        if self.left || self.config.table_limit == 0 {
            return;
        }
        let most = self.view.live_len() / MEMBERS_PER_SECOND;
        let most = Duration::from_secs(most as u64).min(MAX_PUBLISH_DELAY);
        let pause = if self.links.full {
            most.mul_f64(self.rng.random_range(0.0..1.0))
        } else {
            BATCH_DELAY
        };
        let key = (class.to_owned(), column.to_owned());
        let added = self.measured.add(key, value, now, pause);
        self.on_added(added);
    }

    /// Records a local measurement of a class next to another. `value` is a logarithm, and is ignored for a failure.
    pub fn measured_pair(&mut self, now: Time, class: &str, column: PairColumn, value: f64) {
        let now = self.begin_input(now);
        if self.left || self.config.table_limit == 0 {
            return;
        }
        // Each further placement of a failing pair loses work, so failures are not batched.
        let (value, pause) = match column {
            PairColumn::Failure(_) => (0.0, Duration::ZERO),
            _ => (value, BATCH_DELAY),
        };
        let added = self
            .measured_pairs
            .add((class.to_owned(), column.name()), value, now, pause);
        self.on_added(added);
    }

    fn on_added(&mut self, added: Added) {
        match added {
            Added::Taken => {}
            Added::Outlier => self.counters.observations_astray += 1,
            Added::Reset => {
                self.counters.observations_astray += 1;
                self.counters.observations_anew += 1;
            }
            Added::Refused => self.counters.observations_refused += 1,
        }
        self.set_observe();
    }

    /// The number of values known for a cell. This includes local values that are not in the table yet, because they
    /// are published only when their count has doubled.
    pub fn known_values(&self, class: &str, column: &str) -> f64 {
        let published = self.table.summary(class, column, self.date());
        let own = f64::from(self.measured.count(class, column));
        published.map_or(0.0, |published| published.count.max(own))
    }

    /// The number of local measurements in a cell that were ignored as outliers.
    pub fn set_aside(&self, class: &str, column: &str) -> u32 {
        self.measured.set_aside(class, column)
    }

    /// Makes all nodes discard the existing measurements of a class.
    pub fn forget_class(&mut self, now: Time, class: &str, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        let last = self.table.get(tag_of(&self.me, class, FORGET));
        let seen = Observation {
            node: self.me,
            class: class.to_owned(),
            column: FORGET.to_owned(),
            mean: 0.0,
            variance: 0.0,
            count: 1,
            at: stamp(self.date(), last.map(|open| open.seen.at)),
            totals: Vec::new(),
        };
        self.publish_observation(now, &seen, &[], out);
        self.forget_measured(&seen);
        self.set_save(now);
    }

    /// Discards the local measurements and aggregates of a class if `seen` is a tombstone.
    fn forget_measured(&mut self, seen: &Observation) {
        if seen.column == FORGET {
            self.measured.forget(&seen.class, Time(u64::MAX));
            self.measured_pairs.forget(&seen.class, Time(u64::MAX));
            self.aggregates.forget(&seen.class);
        }
    }

    /// The machine's wall-clock time, which is used to date measurements. The clock can be set while the node runs, and
    /// on a small machine is set only once the network is up. Engine time is not affected by this.
    pub fn date(&self) -> Time {
        self.date_at(self.now)
    }

    /// The wall-clock time at engine time `now`.
    pub fn date_at(&self, now: Time) -> Time {
        ahead_of(now, self.clock_ahead)
    }

    /// Sets the offset of the machine's clock from engine time, in seconds.
    pub fn set_clock(&mut self, now: Time, ahead: i64) {
        let now = self.begin_input(now);
        self.clock_ahead = ahead;
        if !self.early.is_empty() {
            for open in std::mem::take(&mut self.early) {
                self.take_saved(open);
            }
            self.set_save(now);
        }
    }

    /// Restores a saved observation, or defers it if it is dated in the future.
    fn take_saved(&mut self, open: Arc<OpenObservation>) {
        if !self.counts(&open.seen.node) {
            return;
        }
        if self.is_early(&open) {
            return self.early.push(open);
        }
        if open.seen.node == self.me && open.seen.totals.is_empty() {
            self.measured.restore(&open.seen);
        }
        self.table.insert(open);
    }

    /// Whether an observation is dated in the future, because its observer's clock is ahead or the local one is behind.
    fn is_early(&self, open: &OpenObservation) -> bool {
        measured_at(open) > self.date() + MAX_CLOCK_SKEW
    }

    /// Restores the observations saved by earlier runs. Corrupt or invalid rows are skipped, and removed with the next
    /// save.
    pub fn restore_observations(
        &mut self,
        now: Time,
        rows: impl IntoIterator<Item = (u64, Vec<u8>)>,
    ) {
        let now = self.begin_input(now);
        let mut tags = Vec::new();
        for (tag, bytes) in rows {
            tags.push(tag);
            let signed = starling_types::decode::<SignedObservation>(&bytes, bytes.len());
            let open = signed.map(|signed| self.signer.open_seen(&Arc::new(signed)));
            match open {
                Ok(Ok(open)) => self.take_saved(open),
                _ => self.counters.observations_refused += 1,
            }
        }
        let classes: Vec<String> = self.table.classes().map(str::to_owned).collect();
        for class in classes {
            if let Some(until) = self.table.forgotten(&class) {
                self.measured.forget(&class, until);
            }
        }
        self.early.truncate(self.config.table_limit);
        let early: SortedSet<u64> = self.early.iter().map(|open| open.tag).collect();
        tags.retain(|tag| !early.contains(tag));
        self.table.found_saved(&tags);
        self.set_save(now);
    }

    /// The observation table.
    pub const fn observations(&self) -> &Observations {
        &self.table
    }

    /// Whether [`Gossip::take_changed_cells`] would return any cells.
    pub fn has_changed_cells(&self) -> bool {
        self.table.has_changed()
    }

    /// The cells that changed since this was last asked, as class and column.
    pub fn take_changed_cells(&mut self) -> SortedSet<(String, String)> {
        self.table.take_changed()
    }

    /// Publishes the local measurements that are due: to all nodes, or to the aggregators in a large cluster.
    pub(crate) fn on_observe(&mut self, now: Time, out: &mut Vec<Output>) {
        let date = self.date();
        let reported = self.report(now, out);
        while self.links.full
            && let Some(seen) = self
                .measured
                .next_observation(self.me, &self.table, now, date)
        {
            self.publish_observation(now, &seen, &[], out);
        }
        self.aggregates.is_view_partial = self.samples();
        while let Some((seen, pairs)) =
            self.aggregates
                .next_observation(self.me, &self.table, now, date)
        {
            self.publish_observation(now, &seen, &pairs, out);
        }
        if reported {
            self.set_observe();
        } else {
            let wait = self.budget.wait(now, MIN_EXCHANGE_BUDGET);
            self.timers.set(Timer::Observe, now + wait);
        }
        self.set_save(now);
    }

    /// Signs a local observation and inserts it into the table.
    fn publish_observation(
        &mut self,
        now: Time,
        seen: &Observation,
        pairs: &[PairCell],
        out: &mut Vec<Output>,
    ) {
        let signed = Arc::new(SignedObservation::sign_with_pairs(
            seen,
            pairs,
            &*self.signer,
        ));
        // Peers would reject this class or column name.
        let Ok(open) = self.signer.open_seen(&signed) else {
            self.counters.observations_refused += 1;
            return;
        };
        self.counters.observations_told += 1;
        let size = open.size;
        self.table.insert(open);
        if !seen.totals.is_empty() {
            self.spread(now, vec![signed], size, self.me, out);
        }
    }

    pub(super) fn set_observe(&mut self) {
        let next = self
            .measured
            .next()
            .into_iter()
            .chain(self.measured_pairs.next())
            .chain(self.aggregates.next());
        if let Some(next) = next.min() {
            self.timers.set_sooner(Timer::Observe, next);
        }
    }

    pub(crate) fn set_save(&mut self, now: Time) {
        if self.table.unsaved() > 0 {
            let delay = if self.table.has_unsaved_news {
                OBSERVATION_SAVE_INTERVAL
            } else {
                OBSERVATION_SAVE_INTERVAL.max(RENEWAL_SAVE_DELAY)
            };
            self.timers.set_sooner(Timer::Save, now + delay);
        }
    }

    /// Outputs unsaved observations, at most [`SAVE_BATCH`] per period.
    pub(crate) fn on_save(&mut self, now: Time, out: &mut Vec<Output>) {
        let rows = self.table.take_unsaved(SAVE_BATCH).into_iter();
        let bytes = |open: &OpenObservation| starling_types::encode(&*open.signed);
        let rows: Vec<_> = rows.map(|(tag, open)| (tag, open.map(bytes))).collect();
        if !rows.is_empty() {
            out.push(Output::Observations(rows));
        }
        self.set_save(now);
    }

    /// Compares the table with the checksum `sum` of a peer that opened an exchange.
    pub(crate) fn on_table(&mut self, now: Time, from: NodeId, sum: u32, out: &mut Vec<Output>) {
        // Leave two seconds of budget for membership, which has priority.
        let least = MIN_EXCHANGE_BUDGET.max(self.config.byte_budget as usize * 2);
        if self.config.table_limit > 0 && sum != self.table.sum() && self.may_spend(now, least) {
            self.describe_span(now, from, Span::WHOLE, out);
        }
    }

    /// Sends a description of a span: its marks if they fit, otherwise the checksums of its parts.
    fn describe_span(&mut self, now: Time, to: NodeId, span: Span, out: &mut Vec<Output>) {
        if !self.may_spend(now, MIN_EXCHANGE_BUDGET) {
            return;
        }
        let message = if self.table.fits(span, MAX_LISTED_PER_SPAN) || span.is_leaf() {
            GossipMessage::Marks {
                of: vec![span.number()],
                marks: self.table.marks(span).take(MAX_MARKS).collect(),
            }
        } else {
            GossipMessage::Sums {
                of: span.number(),
                sums: self.table.sums(span),
            }
        };
        self.send(now, to, message, false, out);
    }

    /// Handles a peer's checksums by describing the parts that differ, as many as fit in a message.
    pub(crate) fn on_sums(
        &mut self,
        now: Time,
        from: NodeId,
        of: u16,
        sums: &[(u16, u32)],
        out: &mut Vec<Output>,
    ) {
        let Some(span) = Span::from_number(of).filter(|_| self.config.table_limit > 0) else {
            return;
        };
        let sums: SortedMap<u16, u32> = sums.iter().copied().take(MAX_SUMS).collect();
        let theirs = |part: Span| sums.get(&part.number()).copied().unwrap_or_default();
        let parts = span.parts();
        let mut differing: Vec<Span> = parts
            .filter(|part| theirs(*part) != self.table.sum_of(*part))
            .collect();
        if differing.is_empty() {
            return;
        }
        // Start at a random part, so that one that never converges does not starve the others.
        let start = self.rng.random_range(0..differing.len());
        differing.rotate_left(start);
        if !self.table.fits(differing[0], MAX_LISTED_PER_SPAN) && !differing[0].is_leaf() {
            return self.describe_span(now, from, differing[0], out);
        }
        if !self.may_spend(now, MIN_EXCHANGE_BUDGET) {
            return;
        }
        let (mut spans, mut marks) = (Vec::new(), Vec::new());
        for part in differing {
            let space = MAX_MARKS - marks.len();
            if !marks.is_empty() && !self.table.fits(part, space) {
                break;
            }
            marks.extend(self.table.marks(part).take(space));
            spans.push(part.number());
        }
        let message = GossipMessage::Marks { of: spans, marks };
        self.send(now, from, message, false, out);
    }

    /// Handles a peer's marks: sends the observations that the peer lacks, and requests those missing here.
    pub(crate) fn on_marks(
        &mut self,
        now: Time,
        from: NodeId,
        of: &[u16],
        marks: &[Mark],
        out: &mut Vec<Output>,
    ) {
        if self.config.table_limit == 0 || !self.may_spend(now, MIN_EXCHANGE_BUDGET) {
            return;
        }
        let marks = marks.iter().take(MAX_MARKS);
        let listed: SortedMap<u64, Freshness> = marks
            .map(|Mark(tag, at, hash)| {
                let (at, hash) = (*at, *hash);
                (*tag, Freshness { at, hash })
            })
            .collect();
        let spans = of.iter().take(MAX_SUMS);
        let spans = spans.filter_map(|number| Span::from_number(*number));
        let mut give: Vec<Rank> = spans
            .flat_map(|span| self.table.cells.range(span.tags()))
            .filter(|(tag, open)| listed.get(tag).is_none_or(|theirs| *theirs < open.fresh))
            .map(|(tag, open)| (open.fresh, *tag))
            .collect();
        give.sort_unstable_by(|a, b| b.cmp(a));
        give.dedup();
        let lacking = |(tag, theirs): &(&u64, &Freshness)| {
            let mine = self.table.get(**tag);
            mine.is_none_or(|mine| mine.fresh < **theirs)
        };
        let mut wants: Vec<Rank> = listed
            .iter()
            .filter(lacking)
            .map(|(tag, theirs)| (*theirs, *tag))
            .collect();
        wants.sort_unstable_by(|a, b| b.cmp(a));
        let tags = |ranks: Vec<Rank>| ranks.into_iter().map(|(_, tag)| tag);
        let wants = tags(wants).take(MAX_SEEN).collect();
        self.send_observations(now, from, tags(give), wants, out);
    }

    /// Merges the observations of a message.
    pub(crate) fn on_observations(
        &mut self,
        now: Time,
        from: NodeId,
        cells: Vec<Arc<SignedObservation>>,
        out: &mut Vec<Output>,
    ) {
        if self.config.table_limit == 0 {
            return;
        }
        let (mut bad, mut news, mut bytes) = (0, Vec::new(), 0);
        for signed in cells.into_iter().take(MAX_SEEN) {
            let open = self.signer.open_seen(&signed).ok();
            if open.is_none() {
                self.quarantine(from);
            }
            // Either clock may be wrong, so a future date does not count against the sender.
            let Some(open) = open.filter(|open| !self.is_early(open)) else {
                self.counters.observations_refused += 1;
                bad += 1;
                if bad == MAX_INVALID_PER_MESSAGE {
                    break;
                }
                continue;
            };
            if !self.counts(&open.seen.node) {
                self.counters.observations_refused += 1;
                continue;
            }
            let is_news = !open.seen.totals.is_empty() && self.is_news(measured_at(&open));
            let size = open.size;
            let forget = (open.seen.column == FORGET).then(|| Arc::clone(&open));
            if self.table.insert(open) == Taken::New {
                if let Some(open) = forget {
                    self.forget_measured(&open.seen);
                }
                self.counters.observations_taken += 1;
                if is_news {
                    bytes += size;
                    news.push(signed);
                }
            }
        }
        self.spread(now, news, bytes, from, out);
        self.set_save(now);
    }

    /// Handles a request for observations by tag.
    pub(crate) fn on_observation_request(
        &mut self,
        now: Time,
        from: NodeId,
        wants: &[u64],
        out: &mut Vec<Output>,
    ) {
        if !wants.is_empty() {
            let tags = wants.iter().copied().take(MAX_SEEN);
            self.send_observations(now, from, tags, Vec::new(), out);
        }
    }

    /// Sends observations using at most half of the available budget, and requests others.
    fn send_observations(
        &mut self,
        now: Time,
        to: NodeId,
        tags: impl Iterator<Item = u64>,
        mut wants: Vec<u64>,
        out: &mut Vec<Output>,
    ) {
        let mut left = self.budget.available(now) / 2;
        let mut cells = Vec::new();
        let held = tags.filter_map(|tag| self.table.get(tag));
        for open in held.take(MAX_SEEN) {
            if open.size > left {
                self.counters.budget_drops += 1;
                break;
            }
            left -= open.size;
            cells.push(Arc::clone(&open.signed));
        }
        wants.truncate((left / SEEN_BYTES).max(1));
        if !cells.is_empty() || !wants.is_empty() {
            self.send(now, to, GossipMessage::Seen { cells, wants }, false, out);
        }
    }

    fn may_spend(&mut self, now: Time, least: usize) -> bool {
        let may = self.budget.available(now) >= least;
        self.counters.budget_drops += u64::from(!may);
        may
    }
}

impl Observations {
    fn sum_of(&self, span: Span) -> u32 {
        self.digest.of(span)
    }

    /// Whether a span has at most `most` observations.
    fn fits(&self, span: Span, most: usize) -> bool {
        self.cells.range(span.tags()).nth(most).is_none()
    }

    fn marks(&self, span: Span) -> impl Iterator<Item = Mark> {
        let cells = self.cells.range(span.tags());
        cells.map(|(tag, open)| Mark(*tag, open.fresh.at, open.fresh.hash))
    }

    /// The checksums of a span's parts that are not empty.
    fn sums(&self, span: Span) -> Vec<(u16, u32)> {
        let sums = span.parts().map(|part| (part.number(), self.sum_of(part)));
        sums.filter(|(_, sum)| *sum != 0).collect()
    }
}
