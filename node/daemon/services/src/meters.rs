//! Counts this node's connections and requests to each placement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_engine::sizing::{MEASUREMENT_INTERVAL, Traffic};
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_wire::{JobId, NodeId};
use tokio::time::Instant;

use crate::connection::Key;

/// How long the counters of a placement outlive its endpoint, which returns if the task becomes ready again.
const RETENTION: Duration = Duration::from_mins(5);
/// A job's recent requests cover between one and two of these periods.
const RECENT_PERIOD: Duration = Duration::from_secs(30);

/// The use of a connection to a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It belongs to a client of a service proxy.
    Proxy,
    /// It carries one request through the ingress.
    Request,
    /// The same, for a route that the target does not cover.
    UntimedRequest,
    /// It carries a request for the service's health path, which is not activity.
    HealthCheck,
}

/// The requests that an ingress has recently forwarded to a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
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
    /// The latency target for requests by service name, if it has one.
    pub(crate) turn_target: Option<Duration>,
}

/// The counters of all placements. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meters(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    placements: BTreeMap<Key, Meter>,
    recent: BTreeMap<JobId, Recent>,
}

#[derive(Debug, Default)]
struct Meter {
    /// The task's host, and the last time that the placement was known or in use.
    reported: Option<(NodeId, Instant)>,
    /// Whether its job has a target or `sleep_after`. Other placements are reported only after new requests.
    is_metered: bool,
    /// The requests in the last report.
    sent: u64,
    turn_target: Option<Duration>,
    /// Open connections, including those of health checks.
    open: usize,
    counts: RequestCounts,
    /// The latencies since the last report.
    latencies: Latencies,
    /// The time at which each unanswered request becomes overdue, and its sequence number.
    deadlines: BTreeSet<(Instant, u64)>,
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

impl Meters {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of open connections to a placement.
    pub(crate) fn open_to(&self, key: Key) -> usize {
        let state = self.lock();
        state.placements.get(&key).map_or(0, |meter| meter.open)
    }

    pub(crate) fn has_open(&self) -> bool {
        self.lock().placements.values().any(|meter| meter.open > 0)
    }

    /// Whether a connection to a task of this job is open, other than for a health check.
    pub(crate) fn is_in_use(&self, job: JobId) -> bool {
        let state = self.lock();
        let mut all = state.placements.iter();
        all.any(|((task, _), meter)| task.job == job && meter.counts.open > 0)
    }

    /// Counts a connection as open until the returned guard is dropped.
    pub(crate) fn open(
        &self,
        key: Key,
        (host, is_metered): (NodeId, bool),
        purpose: Purpose,
    ) -> Counted {
        let mut state = self.lock();
        let meter = state.placements.entry(key).or_default();
        (meter.reported, meter.is_metered) = (Some((host, Instant::now())), is_metered);
        meter.open += 1;
        meter.counts.open += u32::from(purpose != Purpose::HealthCheck);
        Counted {
            meters: self.clone(),
            key,
            purpose,
        }
    }

    /// The traffic to the placements that need reports. `known` has those with an endpoint.
    pub(crate) fn report(
        &self,
        now: Instant,
        known: &BTreeMap<Key, Reporting>,
    ) -> Vec<(NodeId, Traffic)> {
        let mut state = self.lock();
        let is_recent = |recent: &Recent| now < recent.began + 2 * RECENT_PERIOD;
        state.recent.retain(|_, recent| is_recent(recent));
        for (key, it) in known.iter().filter(|(_, it)| it.lists_unused) {
            state.placements.entry(*key).or_default().reported = Some((it.host, now));
        }
        let mut report = Vec::new();
        state.placements.retain(|key, meter| {
            let Some((host, seen)) = &mut meter.reported else {
                return true;
            };
            if let Some(it) = known.get(key) {
                (meter.is_metered, meter.turn_target) = (it.is_metered, it.turn_target);
            }
            let requests = meter.counts.arrived + meter.counts.done + meter.counts.untimed;
            let has_requests = std::mem::replace(&mut meter.sent, requests) != requests;
            let is_current = meter.open > 0 || known.contains_key(key);
            // One more report follows the end of the last connection.
            if has_requests
                || (meter.is_metered && (is_current || now <= *seen + 2 * MEASUREMENT_INTERVAL))
            {
                let overdue = meter.deadlines.range(..(now, 0)).count();
                meter.counts.overdue = overdue.try_into().unwrap_or(u32::MAX);
                let latencies = std::mem::take(&mut meter.latencies);
                report.push((*host, Traffic::new(key.0, key.1, meter.counts, latencies)));
            }
            if is_current {
                *seen = now;
            }
            now < *seen + RETENTION
        });
        report
    }

    pub(crate) fn recent(&self, job: JobId, now: Instant) -> Option<RecentRequests> {
        let mut state = self.lock();
        let recent = state.recent.get_mut(&job)?;
        recent.advance(now);
        recent.summary(now)
    }
}

/// An open connection.
#[derive(Debug)]
pub struct Counted {
    meters: Meters,
    key: Key,
    purpose: Purpose,
}

impl Counted {
    pub(crate) const fn key(&self) -> Key {
        self.key
    }

    /// Counts a request through a service proxy. Returns its timer if the job's target covers it.
    pub(crate) fn begin_turn(&self) -> Option<PendingRequest> {
        let mut state = self.meters.lock();
        let meter = state.placements.get_mut(&self.key)?;
        meter.counts.untimed += u64::from(meter.turn_target.is_none());
        meter
            .turn_target
            .map(|target| self.begin(meter, Instant::now(), Some(target)))
    }

    /// Records that the task has accepted the connection. For a request, which began at `since`, returns its timer.
    pub(crate) fn accepted(
        &self,
        since: Instant,
        target: Option<Duration>,
    ) -> Option<PendingRequest> {
        let mut state = self.meters.lock();
        let meter = state.placements.get_mut(&self.key)?;
        meter.counts.connections += u64::from(self.purpose == Purpose::Proxy);
        meter.counts.untimed += u64::from(self.purpose == Purpose::UntimedRequest);
        (self.purpose == Purpose::Request).then(|| self.begin(meter, since, target))
    }

    fn begin(&self, meter: &mut Meter, since: Instant, target: Option<Duration>) -> PendingRequest {
        meter.counts.arrived += 1;
        let due = target.and_then(|target| since.checked_add(target));
        let deadline = due.map(|due| (due, meter.counts.arrived));
        meter.deadlines.extend(deadline);
        PendingRequest {
            meters: self.meters.clone(),
            key: self.key,
            since,
            deadline,
            has_failed: false,
            is_error: false,
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut state = self.meters.lock();
        if let Some(meter) = state.placements.get_mut(&self.key) {
            meter.open -= 1;
            meter.counts.open -= u32::from(self.purpose != Purpose::HealthCheck);
        }
    }
}

/// A request whose response has not begun. Dropping it records its latency, also if the client has disconnected.
#[derive(Debug)]
pub struct PendingRequest {
    meters: Meters,
    key: Key,
    since: Instant,
    /// Its entry in [`Meter::deadlines`], if the job has a latency target.
    deadline: Option<(Instant, u64)>,
    has_failed: bool,
    is_error: bool,
}

impl PendingRequest {
    /// Starts the timer again, because the client has sent more of its request.
    pub(crate) fn restart(&mut self) {
        let (mut state, now) = (self.meters.lock(), Instant::now());
        if let Some((meter, deadline)) = state
            .placements
            .get_mut(&self.key)
            .zip(self.deadline.as_mut())
        {
            meter.deadlines.remove(deadline);
            deadline.0 += now - self.since;
            meter.deadlines.insert(*deadline);
        }
        self.since = now;
    }

    /// Records that the response is a server error.
    pub const fn note_error(&mut self) {
        self.is_error = true;
    }

    /// Ends the request. A failed one counts as slow.
    pub fn finish(mut self, has_failed: bool) {
        self.has_failed = has_failed;
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        let (mut state, now) = (self.meters.lock(), Instant::now());
        let recent = state
            .recent
            .entry(self.key.0.job)
            .or_insert_with(|| Recent {
                began: self.since,
                current: Latencies::default(),
                previous: None,
            });
        recent.advance(now);
        recent.current.record(now - self.since);
        let Some(meter) = state.placements.get_mut(&self.key) else {
            return;
        };
        let is_late = self.deadline.is_some_and(|deadline| {
            meter.deadlines.remove(&deadline);
            now > deadline.0
        });
        meter.counts.done += 1;
        let is_slow = is_late || self.has_failed;
        meter.counts.slow += u64::from(is_slow);
        meter.counts.errors += u64::from(self.is_error && !is_slow);
        if meter.is_metered {
            meter.latencies.record(now - self.since);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::endpoint::tests::endpoint;
    use super::*;

    const HOST: NodeId = NodeId([1; 32]);
    const HOUR: Duration = Duration::from_hours(1);

    fn known(lists_unused: bool) -> BTreeMap<Key, Reporting> {
        [(
            endpoint(0).key(),
            Reporting {
                host: HOST,
                is_metered: true,
                lists_unused,
                turn_target: None,
            },
        )]
        .into()
    }

    fn counts(meters: &Meters, now: Instant) -> RequestCounts {
        meters.report(now, &known(false))[0].1.counts
    }

    #[test]
    fn a_request_is_judged_by_its_response_head_and_open_until_its_end() {
        let (meters, now) = (Meters::default(), Instant::now());
        let open = |purpose| meters.open(endpoint(0).key(), (HOST, true), purpose);
        let connections = [(); 3].map(|()| open(Purpose::Request));
        let [fast, failed, late] = &connections;
        fast.accepted(now, Some(HOUR)).unwrap().finish(false);
        failed.accepted(now, Some(HOUR)).unwrap().finish(true);
        let earlier = now - Duration::from_millis(2);
        let late = late.accepted(earlier, Some(Duration::from_millis(1)));
        let summary = |it: RequestCounts| (it.arrived, it.done, it.slow, it.overdue, it.open);
        assert_eq!(summary(counts(&meters, now)), (3, 2, 1, 1, 3));
        drop((late, connections));
        assert_eq!(summary(counts(&meters, now)), (3, 3, 2, 0, 0));
    }

    #[test]
    fn a_health_check_is_not_activity_and_a_proxied_connection_is() {
        let (meters, now, key) = (Meters::default(), Instant::now(), endpoint(0).key());
        let check = meters.open(key, (HOST, true), Purpose::HealthCheck);
        assert!(check.accepted(now, None).is_none() && !meters.is_in_use(key.0.job));
        assert_eq!(counts(&meters, now), RequestCounts::default());
        let proxied = meters.open(key, (HOST, true), Purpose::Proxy);
        assert!(proxied.accepted(now, None).is_none() && meters.is_in_use(key.0.job));
        let counts = counts(&meters, now);
        assert_eq!((counts.connections, counts.open, counts.arrived), (1, 1, 0));
    }

    #[test]
    fn only_an_ingress_lists_unused_placements_and_only_while_they_exist() {
        let (meters, now) = (Meters::default(), Instant::now());

        assert!(meters.report(now, &known(false)).is_empty());
        assert_eq!(meters.report(now, &known(true)).len(), 1);
        assert!(meters.report(now + HOUR, &[].into()).is_empty());
        assert!(meters.lock().placements.is_empty());
    }

    #[test]
    fn a_job_without_a_target_is_reported_only_after_requests() {
        let (meters, now, key) = (Meters::default(), Instant::now(), endpoint(0).key());
        for _ in 0..90 {
            drop(
                meters
                    .open(key, (HOST, false), Purpose::Request)
                    .accepted(now, None),
            );
        }
        assert_eq!(meters.report(now, &[].into())[0].1.counts.done, 90);
        assert!(meters.report(now, &[].into()).is_empty());
        let rate = |after| meters.recent(key.0.job, now + Duration::from_secs(after));
        let rates = [10, 45, 61].map(|after| rate(after).map(|it| it.per_second));
        assert_eq!(rates, [Some(9.0), Some(2.0), None]);
    }

    #[test]
    fn turns_are_counted_and_timed_only_with_a_target() {
        use crate::exchanges::{
            Sender::{Client, Server},
            TurnCounter,
        };
        for (target, expected) in [(None, (3, 0, 0, 0)), (Some(HOUR), (0, 3, 2, 1))] {
            let (meters, now, mut known) = (Meters::default(), Instant::now(), known(true));
            known.values_mut().for_each(|it| it.turn_target = target);
            meters.report(now, &known);
            let turns =
                TurnCounter::new(meters.open(endpoint(0).key(), (HOST, true), Purpose::Proxy));
            for sender in [
                Server, Client, Client, Server, Server, Client, Server, Client, Client,
            ] {
                turns.observe(sender);
            }
            let it = counts(&meters, now + 2 * HOUR);
            assert_eq!((it.untimed, it.arrived, it.done, it.overdue), expected);
        }
    }
}
