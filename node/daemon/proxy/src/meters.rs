//! Counts this node's connections and requests to each placement.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_sorted::SortedSet;
use starling_wire::{JobId, NodeId};
use tokio::time::Instant;

use crate::endpoint::Key;
use crate::pool::Pool;
use crate::protocol::PlacementUsage;
use crate::view::{LocatedEndpoint, View};

/// The use of a connection to a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It belongs to a client of a service proxy.
    Proxy,
    /// It carries one request through the ingress.
    Request,
    /// The same, for a route that the target does not cover.
    UntimedRequest,
    /// It carries a request for the service's health path, which is not activity.
    HealthCheck,
}

/// The counters of all placements. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meters(Arc<Mutex<FxHashMap<Key, Meter>>>);

#[derive(Debug)]
struct Meter {
    host: NodeId,
    /// Whether its job has a target or `sleep_after`.
    is_metered: bool,
    /// The latency target for requests by service name, if it has one.
    turn_target: Option<Duration>,
    /// Open connections, including those of health checks.
    open: usize,
    /// The counts and the latencies since the last report, and the start of the first of those requests.
    counts: RequestCounts,
    latencies: Latencies,
    first: Option<Instant>,
    /// The numbers of all requests that have begun, and that have not ended.
    begun: u64,
    unanswered: usize,
    /// The time at which each unanswered request becomes overdue, and its sequence number.
    deadlines: SortedSet<(Instant, u64)>,
    pool: Pool,
}

impl Meters {
    /// The number of open connections to a placement.
    pub(crate) fn open_to(&self, key: Key) -> usize {
        let state = self.0.lock();
        state.get(&key).map_or(0, |meter| meter.open)
    }

    /// Whether a connection to a task of this job is open, other than for a health check.
    pub(crate) fn is_in_use(&self, job: JobId) -> bool {
        let state = self.0.lock();
        let mut all = state.iter();
        all.any(|((task, _), meter)| task.job == job && meter.counts.open > 0)
    }

    /// Counts a connection as open until the returned guard is dropped.
    pub(crate) fn open(
        &self,
        LocatedEndpoint { node, endpoint }: &LocatedEndpoint,
        purpose: Purpose,
    ) -> Counted {
        let host = (*node, endpoint.metering.is_some());
        self.count(endpoint.key(), host, endpoint.turn_target(), purpose)
    }

    pub(crate) fn count(
        &self,
        key: Key,
        (host, is_metered): (NodeId, bool),
        turn_target: Option<Duration>,
        purpose: Purpose,
    ) -> Counted {
        let mut state = self.0.lock();
        let meter = state.entry(key).or_insert_with(|| Meter {
            host,
            is_metered,
            turn_target,
            open: 0,
            counts: RequestCounts::default(),
            latencies: Latencies::default(),
            first: None,
            begun: 0,
            unanswered: 0,
            deadlines: SortedSet::new(),
            pool: Pool::default(),
        });
        if purpose == Purpose::Proxy {
            meter.pool.on_open();
        }
        meter.open += 1;
        meter.counts.open += u32::from(purpose != Purpose::HealthCheck);
        Counted {
            meters: self.clone(),
            key,
            purpose,
        }
    }

    /// Applies a changed target to the open connections.
    pub(crate) fn update_targets(&self, view: &View) {
        let tasks = view.ready();
        let mut state = self.0.lock();
        for LocatedEndpoint { endpoint, .. } in tasks.iter().map(|it| &**it) {
            if let Some(meter) = state.get_mut(&endpoint.key()) {
                (meter.is_metered, meter.turn_target) =
                    (endpoint.metering.is_some(), endpoint.turn_target());
            }
        }
    }

    /// The open connections, and the counts since the last call.
    pub(crate) fn take(&self, now: Instant) -> Vec<PlacementUsage> {
        let mut all = Vec::new();
        self.0.lock().retain(|key, meter| {
            let mut counts = std::mem::take(&mut meter.counts);
            meter.counts.open = counts.open;
            counts.overdue = meter
                .deadlines
                .range(..(now, 0))
                .count()
                .try_into()
                .unwrap_or(u32::MAX);
            let held = meter.pool.take(now);
            counts.slow += held.requests();
            all.push(PlacementUsage {
                key: *key,
                host: meter.host,
                is_metered: meter.is_metered,
                open: meter.open,
                counts,
                latencies: std::mem::take(&mut meter.latencies),
                held,
                span: now - meter.first.take().unwrap_or(now),
            });
            meter.open > 0 || meter.unanswered > 0
        });
        all
    }
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Counted {
    meters: Meters,
    pub(crate) key: Key,
    purpose: Purpose,
}

impl Counted {
    /// Counts a request through a service proxy. Returns its timer if the job's target covers it.
    pub(crate) fn begin_turn(&self) -> Option<PendingRequest> {
        let mut state = self.meters.0.lock();
        let meter = state.get_mut(&self.key)?;
        meter.counts.untimed += u64::from(meter.turn_target.is_none());
        let (target, now) = (meter.turn_target?, Instant::now());
        meter.pool.on_request(now);
        let mut request = self.begin(meter, now, Some(target));
        request.turn_target = Some(target);
        Some(request)
    }

    /// Records that the task has accepted the connection. For a request, which began at `since`, returns its timer.
    pub(crate) fn accepted(
        &self,
        since: Instant,
        target: Option<Duration>,
    ) -> Option<PendingRequest> {
        let mut state = self.meters.0.lock();
        let meter = state.get_mut(&self.key)?;
        meter.counts.connections += u64::from(self.purpose == Purpose::Proxy);
        meter.counts.untimed += u64::from(self.purpose == Purpose::UntimedRequest);
        (self.purpose == Purpose::Request).then(|| self.begin(meter, since, target))
    }

    fn begin(&self, meter: &mut Meter, since: Instant, target: Option<Duration>) -> PendingRequest {
        meter.counts.arrived += 1;
        meter.begun += 1;
        meter.unanswered += 1;
        let due = target.and_then(|target| since.checked_add(target));
        let deadline = due.map(|due| (due, meter.begun));
        meter.deadlines.extend(deadline);
        PendingRequest {
            meters: self.meters.clone(),
            key: self.key,
            since,
            deadline,
            turn_target: None,
            has_failed: false,
            status: StatusCode::OK,
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut state = self.meters.0.lock();
        if let Some(meter) = state.get_mut(&self.key) {
            if self.purpose == Purpose::Proxy {
                meter.pool.on_close();
            }
            meter.open -= 1;
            meter.counts.open -= u32::from(self.purpose != Purpose::HealthCheck);
        }
    }
}

/// A request whose response has not begun. Dropping it records its latency, also if the client has disconnected.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    meters: Meters,
    key: Key,
    since: Instant,
    /// Its entry in [`Meter::deadlines`], if the job has a latency target.
    deadline: Option<(Instant, u64)>,
    /// The latency target, if it is a request by service name.
    turn_target: Option<Duration>,
    has_failed: bool,
    status: StatusCode,
}

impl PendingRequest {
    /// Starts the timer again, because the client has sent more of its request.
    pub(crate) fn restart(&mut self) {
        let (mut state, now) = (self.meters.0.lock(), Instant::now());
        if let Some((meter, deadline)) = state.get_mut(&self.key).zip(self.deadline.as_mut()) {
            meter.deadlines.remove(deadline);
            deadline.0 += now - self.since;
            meter.deadlines.insert(*deadline);
            meter.pool.on_sent(now);
        }
        self.since = now;
    }

    /// Records the status of the response.
    pub(crate) const fn note_status(&mut self, status: StatusCode) {
        self.status = status;
    }

    /// Ends the request. A failed one counts as slow.
    pub(crate) fn finish(mut self, has_failed: bool) {
        self.has_failed = has_failed;
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        let (mut state, now) = (self.meters.0.lock(), Instant::now());
        let Some(meter) = state.get_mut(&self.key) else {
            return;
        };
        let is_late = self.deadline.is_some_and(|deadline| {
            meter.deadlines.remove(&deadline);
            now > deadline.0
        });
        if let Some(target) = self.turn_target {
            meter.pool.on_response(now, target);
        }
        meter.counts.done += 1;
        let is_slow = is_late || self.has_failed;
        meter.counts.slow += u64::from(is_slow);
        meter.counts.errors += u64::from(self.status.is_server_error() && !is_slow);
        meter.counts.rejected += u64::from(self.status.is_client_error());
        meter.unanswered -= 1;
        meter.latencies.record(now - self.since);
        meter.first.get_or_insert(self.since);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::endpoint::tests::endpoint;
    use crate::exchanges::Sender::{Client, Server};
    use crate::exchanges::TurnCounter;

    const HOUR: Duration = Duration::from_hours(1);

    fn open(meters: &Meters, turn_target: Option<Duration>, purpose: Purpose) -> Counted {
        meters.count(
            endpoint(0).key(),
            (NodeId([1; 32]), true),
            turn_target,
            purpose,
        )
    }

    #[test]
    fn a_request_is_judged_by_its_response_head_and_open_until_its_end() {
        let (meters, now) = (Meters::default(), Instant::now());
        let connections = [(); 3].map(|()| open(&meters, None, Purpose::Request));
        let [fast, failed, late] = &connections;
        fast.accepted(now, Some(HOUR)).unwrap().finish(false);
        failed.accepted(now, Some(HOUR)).unwrap().finish(true);
        let earlier = now - Duration::from_millis(2);
        let late = late.accepted(earlier, Some(Duration::from_millis(1)));
        let summary = |it: RequestCounts| (it.arrived, it.done, it.slow, it.overdue, it.open);
        assert_eq!(summary(meters.take(now)[0].counts), (3, 2, 1, 1, 3));
        drop((late, connections));
        assert_eq!(summary(meters.take(now)[0].counts), (0, 1, 1, 0, 0));
        assert!(meters.take(now).is_empty());
    }

    #[test]
    fn a_health_check_is_not_activity_and_a_proxied_connection_is() {
        let (meters, now, job) = (Meters::default(), Instant::now(), endpoint(0).task.job);
        let check = open(&meters, None, Purpose::HealthCheck);
        assert!(check.accepted(now, None).is_none() && !meters.is_in_use(job));
        assert_eq!(meters.take(now)[0].counts, RequestCounts::default());
        let proxied = open(&meters, None, Purpose::Proxy);
        assert!(proxied.accepted(now, None).is_none() && meters.is_in_use(job));
        let counts = meters.take(now)[0].counts;
        assert_eq!((counts.connections, counts.open, counts.arrived), (1, 1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_a_pool_makes_more_requests_slow_than_were_sent() {
        let (meters, target) = (Meters::default(), Some(Duration::from_millis(10)));
        let pool = [(); 2].map(|()| TurnCounter::new(open(&meters, target, Purpose::Proxy)));
        let all = |sender| pool.iter().for_each(|turns| turns.observe(sender));
        for _ in 0..500 {
            all(Client);
            all(Server);
        }
        assert_eq!(meters.take(Instant::now())[0].counts.slow, 0);
        all(Client);
        tokio::time::advance(Duration::from_millis(515)).await;
        all(Server);
        let usage = &meters.take(Instant::now())[0];
        assert_eq!((usage.latencies.requests(), usage.held.requests()), (2, 50));
        assert_eq!((usage.counts.done, usage.counts.slow), (2, 52));
    }

    #[test]
    fn turns_are_counted_and_timed_only_with_a_target() {
        for (target, expected) in [(None, (3, 0, 0, 0)), (Some(HOUR), (0, 3, 2, 1))] {
            let meters = Meters::default();
            let turns = TurnCounter::new(open(&meters, target, Purpose::Proxy));
            for sender in [
                Server, Client, Client, Server, Server, Client, Server, Client, Client,
            ] {
                turns.observe(sender);
            }
            let it = meters.take(Instant::now() + 2 * HOUR)[0].counts;
            assert_eq!((it.untimed, it.arrived, it.done, it.overdue), expected);
        }
    }
}
