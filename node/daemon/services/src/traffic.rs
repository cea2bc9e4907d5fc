//! Adds up the usage that this node's proxies report, and passes it to the engine.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_engine::sizing::{MEASUREMENT_INTERVAL, SizingInput, Traffic};
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_proxy::protocol::{Load, Usage};
use starling_sorted::SortedMap;
use starling_wire::{JobId, NodeId};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::directory::Directory;
use crate::endpoint::Key;

/// How long the counters of a placement outlive its endpoint, which returns if the task becomes ready again.
const RETENTION: Duration = Duration::from_mins(5);
/// A job's recent requests cover between one and two of these periods.
const RECENT_PERIOD: Duration = Duration::from_secs(30);
/// Maximum number of jobs whose requests wait for the usage history, which may be disabled.
const MAX_UNRECORDED: usize = 1024;

/// Reports the traffic to tasks. The engine passes it to their hosts. Never returns.
pub(crate) async fn report_traffic(directory: &Directory) {
    let mut ticks = interval(MEASUREMENT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let traffic = directory.traffic().await;
        if !traffic.is_empty() {
            directory.engine().measure(SizingInput::Traffic(traffic));
        }
    }
}

/// The requests that an ingress has recently forwarded to a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecentRequests {
    pub per_second: f64,
    /// The times until the responses began.
    pub latencies: Latencies,
}

impl RecentRequests {
    /// Adds the requests of another ingress.
    pub fn add(&mut self, other: &Self) {
        self.per_second += other.per_second;
        self.latencies.add(&other.latencies);
    }
}

/// How the traffic to a placement is reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reporting {
    pub(crate) host: NodeId,
    /// Whether its job has a target or `sleep_after`.
    pub(crate) is_metered: bool,
    /// Whether it is reported even if this node has never connected to it.
    pub(crate) lists_unused: bool,
}

/// The latencies of a job in the current period and in the one before.
#[derive(Debug)]
struct Recent {
    began: Instant,
    current: Latencies,
    previous: Option<Latencies>,
}

impl Recent {
    fn advance(&mut self, now: Instant) {
        if now >= self.began + 2 * RECENT_PERIOD {
            (self.began, self.current) = (now, Latencies::default());
            self.previous = None;
        } else if now >= self.began + RECENT_PERIOD {
            self.began += RECENT_PERIOD;
            self.previous = Some(std::mem::take(&mut self.current));
        }
    }

    fn summary(&self, now: Instant) -> Option<RecentRequests> {
        let (mut latencies, mut span) = (self.current.clone(), now - self.began);
        if let Some(previous) = &self.previous {
            latencies.add(previous);
            span += RECENT_PERIOD;
        }
        let requests = u32::try_from(latencies.requests()).unwrap_or(u32::MAX);
        (requests > 0).then(|| RecentRequests {
            per_second: f64::from(requests) / span.as_secs_f64().max(1.0),
            latencies,
        })
    }
}

/// Time for which `status` reports a full ingress.
const LIMIT_REPORT_TIME: Duration = Duration::from_mins(10);

/// The open connections, and the counts since the daemon started.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// From other nodes.
    pub inbound: Load,
    /// By name, from this node's clients.
    pub outbound: Load,
    pub ingress: Load,
    /// The responses of the ingress in each status class.
    pub answers: [u64; 5],
    /// The number of connections from this node to each task that has any.
    pub tasks: SortedMap<Key, usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    placements: SortedMap<Key, Meter>,
    recent: SortedMap<JobId, Recent>,
    /// The requests since the last sample of the usage history.
    pub(crate) unrecorded: SortedMap<JobId, Latencies>,
    /// The last report of each proxy, for its open connections.
    last: SortedMap<u64, Usage>,
    /// When a proxy last reported that the ingress was at a limit.
    ingress_full_at: Option<Instant>,
    /// Without the open connections.
    totals: Totals,
}

#[derive(Debug)]
struct Meter {
    host: NodeId,
    /// The last time that the placement was known or in use.
    seen: Instant,
    /// Whether its job has a target or `sleep_after`. Other placements are reported only after new requests.
    is_metered: bool,
    /// The requests in the last report.
    sent: u64,
    counts: RequestCounts,
    /// The latencies since the last report.
    latencies: Latencies,
}

const fn add_counts(total: &mut Load, new: Load) {
    total.queued += new.queued;
    total.refused += new.refused;
}

impl Ledger {
    fn meter(&mut self, key: Key, host: NodeId, now: Instant) -> &mut Meter {
        self.placements.entry(key).or_insert_with(|| Meter {
            host,
            seen: now,
            is_metered: false,
            sent: 0,
            counts: RequestCounts::default(),
            latencies: Latencies::default(),
        })
    }

    pub(crate) fn record(&mut self, proxy: u64, usage: Usage, now: Instant) {
        for it in &usage.placements {
            let meter = self.meter(it.key, it.host, now);
            (meter.seen, meter.is_metered, meter.counts) =
                (now, it.is_metered, meter.counts.plus(it.counts));
            meter.latencies.add(&it.latencies);
            meter.latencies.add(&it.held);
            if !it.latencies.is_empty() {
                let recent = self.recent.entry(it.key.0.job).or_insert_with(|| Recent {
                    began: now.checked_sub(it.span).unwrap_or(now),
                    current: Latencies::default(),
                    previous: None,
                });
                recent.advance(now);
                recent.current.add(&it.latencies);
                let job = it.key.0.job;
                if self.unrecorded.len() < MAX_UNRECORDED || self.unrecorded.contains_key(&job) {
                    self.unrecorded.entry(job).or_default().add(&it.latencies);
                }
            }
        }
        add_counts(&mut self.totals.inbound, usage.inbound);
        add_counts(&mut self.totals.outbound, usage.outbound);
        add_counts(&mut self.totals.ingress, usage.ingress);
        if usage.ingress.queued + usage.ingress.refused > 0 {
            self.ingress_full_at = Some(now);
        }
        (self.totals.answers.iter_mut().zip(usage.answers)).for_each(|(total, new)| *total += new);
        self.last.insert(proxy, usage);
    }

    /// A message for `status`, if the ingress has recently been at a limit.
    pub(crate) fn ingress_problem(&self, now: Instant) -> Option<String> {
        self.ingress_full_at
            .filter(|at| now < *at + LIMIT_REPORT_TIME)?;
        Some(
            "the ingress has reached its limit of connections, in total or from one address, so it has closed idle ones, \
             or has delayed or refused clients; spread the clients over more ingress nodes"
                .to_owned(),
        )
    }

    /// A proxy has ended, and its connections with it.
    pub(crate) fn forget(&mut self, proxy: u64) {
        self.last.remove(&proxy);
    }

    /// `calls` are the connections that the daemon itself serves, with their counts since the last call.
    pub(crate) fn totals(&mut self, calls: Load) -> Totals {
        add_counts(&mut self.totals.inbound, calls);
        let mut totals = self.totals.clone();
        totals.inbound.open = calls.open;
        for usage in self.last.values() {
            totals.inbound.open += usage.inbound.open;
            totals.outbound.open += usage.outbound.open;
            totals.ingress.open += usage.ingress.open;
            for it in usage.placements.iter().filter(|it| it.open > 0) {
                *totals.tasks.entry(it.key).or_default() += it.open;
            }
        }
        totals
    }

    /// The traffic to the placements that need reports. `known` has those with an endpoint.
    pub(crate) fn report(
        &mut self,
        now: Instant,
        known: &SortedMap<Key, Reporting>,
    ) -> Vec<(NodeId, Traffic)> {
        self.recent
            .retain(|_, recent| now < recent.began + 2 * RECENT_PERIOD);
        for (key, it) in known.iter().filter(|(_, it)| it.lists_unused) {
            self.meter(*key, it.host, now);
        }
        let mut open: SortedMap<Key, RequestCounts> = SortedMap::new();
        for it in self
            .last
            .values()
            .flat_map(|it| &it.placements)
            .filter(|it| it.open > 0)
        {
            let sum = open.entry(it.key).or_default();
            *sum = sum.plus(it.counts);
        }
        let mut report = Vec::new();
        self.placements.retain(|key, meter| {
            meter.is_metered = known.get(key).map_or(meter.is_metered, |it| it.is_metered);
            let requests = meter.counts.arrived + meter.counts.done + meter.counts.untimed;
            let has_requests = std::mem::replace(&mut meter.sent, requests) != requests;
            let is_current = open.contains_key(key) || known.contains_key(key);
            (meter.counts.open, meter.counts.overdue) =
                open.get(key).map_or((0, 0), |it| (it.open, it.overdue));
            // One more report follows the end of the last connection.
            if has_requests
                || (meter.is_metered
                    && (is_current || now <= meter.seen + 2 * MEASUREMENT_INTERVAL))
            {
                let latencies = std::mem::take(&mut meter.latencies);
                report.push((
                    meter.host,
                    Traffic::new(key.0, key.1, meter.counts, latencies),
                ));
            }
            if is_current {
                meter.seen = now;
            }
            now < meter.seen + RETENTION
        });
        report
    }

    pub(crate) fn recent(&mut self, job: JobId, now: Instant) -> Option<RecentRequests> {
        let recent = self.recent.get_mut(&job)?;
        recent.advance(now);
        recent.summary(now)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_proxy::protocol::PlacementUsage;

    use super::*;
    use crate::local::tests::endpoint;

    const HOST: NodeId = NodeId([1; 32]);

    fn known(lists_unused: bool) -> SortedMap<Key, Reporting> {
        [(
            endpoint(0).key(),
            Reporting {
                host: HOST,
                is_metered: true,
                lists_unused,
            },
        )]
        .into()
    }

    fn usage(is_metered: bool, done: u64, open: u32) -> Usage {
        let (mut counts, mut latencies) = <(RequestCounts, Latencies)>::default();
        (counts.done, counts.open) = (done, open);
        (0..done).for_each(|_| latencies.record(Duration::ZERO));
        let placement = PlacementUsage {
            held: Latencies::default(),
            key: endpoint(0).key(),
            host: HOST,
            is_metered,
            open: open as usize,
            counts,
            latencies,
            span: Duration::ZERO,
        };
        Usage {
            placements: vec![placement],
            ..Usage::default()
        }
    }

    #[test]
    fn only_an_ingress_lists_unused_placements_and_only_while_they_exist() {
        let (mut ledger, now) = (Ledger::default(), Instant::now());
        assert!(ledger.report(now, &known(false)).is_empty());
        assert_eq!(ledger.report(now, &known(true)).len(), 1);
        assert!(
            ledger
                .report(now + Duration::from_hours(1), &[].into())
                .is_empty()
        );
        assert!(ledger.placements.is_empty());
    }

    #[test]
    fn a_job_without_a_target_is_reported_only_after_requests() {
        let (mut ledger, now) = (Ledger::default(), Instant::now());
        ledger.record(0, usage(false, 90, 0), now);
        assert_eq!(ledger.report(now, &[].into())[0].1.counts.done, 90);
        assert!(ledger.report(now, &[].into()).is_empty());
        let rate = |after| {
            ledger
                .recent(endpoint(0).task.job, now + Duration::from_secs(after))
                .map(|it| it.per_second)
        };
        assert_eq!([10, 45, 61].map(rate), [Some(9.0), Some(2.0), None]);
    }

    #[test]
    fn the_connections_of_a_draining_proxy_count_until_it_ends_and_no_counter_falls() {
        let (mut ledger, now) = (Ledger::default(), Instant::now());
        let counts = |ledger: &mut Ledger| {
            let counts = ledger.report(now, &known(false))[0].1.counts;
            (counts.done, counts.open)
        };
        ledger.record(0, usage(true, 5, 2), now);
        ledger.record(1, usage(true, 1, 1), now);
        ledger.record(1, usage(true, 1, 1), now);
        assert_eq!(counts(&mut ledger), (7, 3));
        ledger.forget(0);
        assert_eq!(counts(&mut ledger), (7, 1));
    }
}
