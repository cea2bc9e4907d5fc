//! The state of a job's target as users see it: its events, its decisions and its chart.

use std::collections::VecDeque;
use std::time::Duration;

use starling_placement::sizing::Latencies;
use starling_wire::{JobId, Time};

use crate::context::Ctx;
use crate::effect::EventKind;
use crate::owner::workloads::updates::emit_job_event;
use crate::sizing::{Shortfall, TargetNeed, TargetSample, TargetState, TargetStatus};

const MAX_SAMPLES: usize = 360;
const MAX_DECISIONS: usize = 64;
const MINUTES_PER_DAY: usize = 1_440;
const MINUTE: Duration = Duration::from_secs(60);
/// Number of periods whose latencies make up the displayed p95.
const LATENCY_PERIODS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Record {
    state: TargetState,
    shortfall: Option<Shortfall>,
    /// When the state last changed.
    since: Time,
    /// Whether a miss was announced, and its end was not.
    is_announced: bool,
    pub(super) need: Option<TargetNeed>,
    /// Whether the target was met in each measured minute.
    minutes: VecDeque<bool>,
    /// The start of the current minute, the amount that was judged in it, and its excess over the tolerated misses.
    minute: Option<(Time, f64, f64)>,
    /// The latencies of the last periods. The current one is first.
    latencies: VecDeque<Latencies>,
    history: Vec<TargetSample>,
    decisions: VecDeque<(Time, String)>,
}

impl Record {
    pub(super) fn status(&self) -> TargetStatus {
        let count = |minutes: usize| u32::try_from(minutes).unwrap_or(u32::MAX);
        TargetStatus {
            state: self.state,
            shortfall: self.shortfall,
            latest: self.history.last().copied().unwrap_or_default(),
            minutes: (
                count(self.minutes.iter().filter(|is_met| **is_met).count()),
                count(self.minutes.len()),
            ),
            need: self.need,
            sizes: Vec::new(),
            history: self.history.clone(),
            decisions: self.decisions.iter().cloned().collect(),
        }
    }

    /// Whether the target was missed in two of the last three measured minutes.
    pub(super) fn keeps_missing(&self) -> bool {
        let last = self.minutes.iter().rev().take(3);
        last.filter(|is_met| !**is_met).count() >= 2
    }

    /// Whether the target was missed in the last measured minute, or so far in the current one.
    pub(super) fn is_missing(&self) -> bool {
        self.minutes.back() == Some(&false) || self.minute.is_some_and(|(.., over)| over > 0.0)
    }

    pub(super) const fn state(&self) -> (TargetState, Option<Shortfall>) {
        (self.state, self.shortfall)
    }

    /// Changes the state. A miss is announced once, and its end when the target has been met for a minute.
    pub(super) fn set_state(
        &mut self,
        job: JobId,
        (state, shortfall): (TargetState, Option<Shortfall>),
        ctx: &mut Ctx<'_>,
    ) {
        if state != self.state {
            self.since = ctx.now;
        }
        (self.state, self.shortfall) = (state, shortfall);
        let (kind, detail) = match (state, shortfall) {
            (TargetState::NotMet, Some(why)) if !self.is_announced => (
                EventKind::TargetMissed,
                format!("target not met: {}; {}", why.reason(), why.remedy()),
            ),
            (TargetState::Met, _) if self.is_announced && self.since + MINUTE <= ctx.now => {
                (EventKind::TargetMet, "target met again".to_owned())
            }
            _ => return,
        };
        self.is_announced = !self.is_announced;
        self.announce(kind, job, detail, ctx);
    }

    /// Records a decision, and publishes it as an event.
    pub(super) fn announce(
        &mut self,
        kind: EventKind,
        job: JobId,
        detail: String,
        ctx: &mut Ctx<'_>,
    ) {
        self.add_decision(ctx.now, detail.clone());
        emit_job_event(kind, job, detail, ctx);
    }

    pub(super) fn add_decision(&mut self, at: Time, text: String) {
        if self.decisions.len() == MAX_DECISIONS {
            self.decisions.pop_front();
        }
        self.decisions.push_back((at, text));
    }

    /// Adds an amount, such as requests, to the current minute. The minute is met unless the excesses add up to more than 0.
    pub(super) fn judge(&mut self, now: Time, amount: f64, excess: f64) {
        let (start, total, over) = self.minute.get_or_insert((now, 0.0, 0.0));
        (*total, *over) = (*total + amount, *over + excess);
        if *start + MINUTE <= now {
            self.minutes.extend((*total > 0.0).then_some(*over <= 0.0));
            self.minute = Some((now, 0.0, 0.0));
        }
        if self.minutes.len() > MINUTES_PER_DAY {
            self.minutes.pop_front();
        }
    }

    pub(super) fn add_latencies(&mut self, latencies: &Latencies) {
        if let Some(current) = self.latencies.front_mut() {
            current.add(latencies);
        }
    }

    /// Ends a period, and returns the recent p95 in seconds.
    pub(super) fn take_p95(&mut self) -> Option<f64> {
        let mut all = Latencies::default();
        self.latencies.iter().for_each(|period| all.add(period));
        self.latencies.push_front(Latencies::default());
        self.latencies.truncate(LATENCY_PERIODS);
        all.quantile(0.95).map(|latency| latency.as_secs_f64())
    }

    /// Adds a point to the chart. When it is full, the two neighbours that are closest for their age become one.
    pub(super) fn add_sample(&mut self, sample: TargetSample) {
        self.history.push(sample);
        if self.history.len() <= MAX_SAMPLES {
            return;
        }
        // The distance counts relative to the age, so that the resolution falls gradually.
        let closeness = |points: &[TargetSample]| {
            sample.at.since(points[0].at).as_secs_f64()
                / points[2].at.since(points[0].at).as_secs_f64()
        };
        let closest = self
            .history
            .windows(3)
            .map(closeness)
            .enumerate()
            .max_by(|a, b| a.1.total_cmp(&b.1));
        let Some((at, _)) = closest else {
            return;
        };
        let (before, after) = (self.history.remove(at + 1), &mut self.history[at + 1]);
        after.measured = before
            .measured
            .into_iter()
            .chain(after.measured)
            .reduce(f64::midpoint);
        after.rate = f64::midpoint(before.rate, after.rate);
        (after.reserved, after.used) = (
            before.reserved.midpoint(after.reserved),
            before.used.midpoint(after.used),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn the_chart_keeps_its_beginning_and_every_recent_point() {
        let mut record = Record::default();
        for second in 0..5_000 {
            record.add_sample(TargetSample {
                at: at(second),
                ..TargetSample::default()
            });
        }
        let times: Vec<Time> = record
            .status()
            .history
            .iter()
            .map(|sample| sample.at)
            .collect();
        assert_eq!((times.len(), times[0]), (MAX_SAMPLES, at(0)));
        assert!(times.ends_with(&(4_970..5_000).map(at).collect::<Vec<_>>()));
    }
}
