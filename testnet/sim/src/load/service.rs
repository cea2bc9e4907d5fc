//! A queueing model of a service and its proxies, in which every request is simulated.

use std::collections::VecDeque;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_placement::sizing::{Latencies, RequestCounts};

use crate::truth::log_normal;

/// A request fails if it has been queued at a replica for this many seconds.
const QUEUE_TIMEOUT: f64 = 10.0;
/// A client that waits for an answer notices it within this many seconds.
const CLIENT_STEP: f64 = 0.01;

/// A program that answers requests. Each request takes a worker, computes on one core, and then waits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct App {
    /// Mean work per request.
    pub cpu: f64,
    /// Standard deviation of the logarithm of the work.
    pub sigma: f64,
    /// The time for which each request waits, as for a database.
    pub wait: f64,
    /// Number of requests that a replica handles at a time.
    pub workers: usize,
    /// The latency above which a request is slow. In a world, a job's `p95` target replaces it.
    pub slow_after: f64,
    /// The time for which a proxy holds a request while it has no replica.
    pub hold: f64,
    /// Whether every response is a server error.
    pub is_broken: bool,
    /// The seconds that each [`Minute`] of the record covers.
    pub recorded_seconds: f64,
}

impl App {
    /// A program with a `sigma` of 0.5, whose requests are held for 5 s.
    pub const fn new(cpu: f64, wait: f64, workers: usize, slow_after: f64) -> Self {
        Self {
            cpu,
            sigma: 0.5,
            wait,
            workers,
            slow_after,
            hold: 5.0,
            is_broken: false,
            recorded_seconds: 60.0,
        }
    }
}

/// The requests that arrived in one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Minute {
    /// Their number.
    pub requests: u64,
    /// Those that were slow or have failed.
    pub slow: u64,
    /// Those that have failed.
    pub failed: u64,
}

impl Minute {
    /// Whether at most 5% of the requests were slow.
    pub const fn is_met(&self) -> bool {
        self.slow * 20 <= self.requests
    }
}

#[derive(Clone, Copy, Debug)]
struct Request {
    arrived: f64,
    /// The position of its minute in the record.
    minute: usize,
    /// The time at which the proxy forwarded it.
    sent: f64,
    /// The work that is left.
    work: f64,
    ingress: usize,
    /// Random numbers for the proxy's two choices.
    draws: [f64; 2],
}

impl Request {
    fn minute(self, minutes: &mut Vec<Minute>) -> &mut Minute {
        minutes.resize(minutes.len().max(self.minute + 1), Minute::default());
        &mut minutes[self.minute]
    }

    fn fail(self, minutes: &mut Vec<Minute>) {
        let minute = self.minute(minutes);
        minute.slow += 1;
        minute.failed += 1;
    }
}

/// A task of a service. It serves requests in order: the oldest ones get a core each, and the next one gets the
/// fraction that is left. So a larger size is never slower.
#[derive(Clone, Debug)]
struct Replica {
    key: usize,
    cores: f64,
    speed: f64,
    /// The time for which each request also waits for the machine's disk.
    disk_wait: f64,
    /// One bit for each ingress that sends requests to it.
    reached_by: u64,
    /// Whether every response is a server error, regardless of the [`App`].
    is_broken: bool,
    /// Whether every response is a client error.
    is_rejecting: bool,
    now: f64,
    /// The requests that need CPU.
    queue: VecDeque<Request>,
    /// The requests that wait with a worker, ordered by the end of the wait.
    waiting: VecDeque<(f64, Request)>,
    cpu: f64,
    /// The traffic from each ingress.
    traffic: Vec<(RequestCounts, Latencies)>,
}

impl Replica {
    fn traffic(&mut self, ingress: usize) -> &mut (RequestCounts, Latencies) {
        if self.traffic.len() <= ingress {
            self.traffic.resize(ingress + 1, Default::default());
        }
        &mut self.traffic[ingress]
    }

    fn requests(&self) -> impl Iterator<Item = &Request> {
        self.queue
            .iter()
            .chain(self.waiting.iter().map(|(_, request)| request))
    }

    fn advance(&mut self, to: f64, app: &App, minutes: &mut Vec<Minute>) {
        loop {
            let (now, cores) = (self.now, self.cores);
            let workers = app.workers.saturating_sub(self.waiting.len());
            let active = workers
                .min(self.queue.len())
                .min(libm::ceil(cores) as usize);
            let is_expired = |request: &Request| now - request.sent > QUEUE_TIMEOUT;
            while self.queue.get(active).is_some_and(is_expired) {
                if let Some(request) = self.queue.remove(active) {
                    self.finish(request, None, minutes);
                }
            }
            let share = |at: usize| (cores - at as f64).min(1.0);
            let answer = self.waiting.front().map_or(f64::INFINITY, |(end, _)| *end);
            let (mut step, mut computed) = ((to.min(answer) - now).max(0.0), None);
            for (at, request) in self.queue.iter().take(active).enumerate() {
                let left = request.work.max(0.0) / (share(at) * self.speed);
                if left <= step {
                    (step, computed) = (left, Some(at));
                }
            }
            for (at, request) in self.queue.iter_mut().take(active).enumerate() {
                request.work -= step * share(at) * self.speed;
                self.cpu += step * share(at);
            }
            self.now += step;
            if let Some(request) = computed.and_then(|at| self.queue.remove(at)) {
                let end = self.now + app.wait + self.disk_wait;
                let at = self.waiting.partition_point(|(other, _)| *other <= end);
                self.waiting.insert(at, (end, request));
            } else if answer > to {
                return;
            } else if let Some((_, request)) = self.waiting.pop_front() {
                let is_error =
                    (app.is_broken || self.is_broken) && self.now - request.sent <= app.slow_after;
                self.traffic(request.ingress).0.errors += u64::from(is_error);
                self.traffic(request.ingress).0.rejected += u64::from(self.is_rejecting);
                self.finish(request, Some(app.slow_after), minutes);
            }
        }
    }

    /// Counts a request that was answered, or that has failed if `slow_after` is `None`.
    fn finish(&mut self, request: Request, slow_after: Option<f64>, minutes: &mut Vec<Minute>) {
        let now = self.now;
        let (counts, latencies) = self.traffic(request.ingress);
        let latency = (now - request.sent).max(0.0);
        counts.done += 1;
        counts.open = counts.open.saturating_sub(1);
        counts.slow += u64::from(slow_after.is_none_or(|limit| latency > limit));
        latencies.record(Duration::from_secs_f64(latency));
        match slow_after {
            Some(limit) => request.minute(minutes).slow += u64::from(now - request.arrived > limit),
            None => request.fail(minutes),
        }
    }
}

/// The replicas of a service, and proxies that distribute Poisson arrivals among them. A proxy draws two replicas in
/// proportion to their sizes, and chooses the one with fewer open requests per core.
///
/// The requests depend only on the seed and the rates.
#[derive(Clone, Debug)]
pub struct Service {
    /// The program.
    pub app: App,
    /// Requests per second.
    pub rate: f64,
    /// Further requests are sent whenever fewer than this many are open.
    pub clients: usize,
    /// The requests of each minute since time 0.
    pub minutes: Vec<Minute>,
    /// The ingresses, numbered below 64, among which clients choose.
    pub(crate) ingresses: Vec<usize>,
    /// The time of the last request that an ingress received.
    pub(crate) last_request: Option<f64>,
    replicas: Vec<Replica>,
    held: VecDeque<Request>,
    rng: ChaCha12Rng,
    now: f64,
    /// The time until the next arrival at a rate of 1.
    gap: f64,
}

impl Service {
    /// A service at time 0, with one ingress and without replicas or requests.
    pub fn new(app: App, seed: u64) -> Self {
        Self {
            app,
            rate: 0.0,
            clients: 0,
            minutes: Vec::new(),
            ingresses: vec![0],
            last_request: None,
            replicas: Vec::new(),
            held: VecDeque::new(),
            rng: ChaCha12Rng::seed_from_u64(seed),
            now: 0.0,
            gap: 1.0,
        }
    }

    /// Adds a ready replica, or changes one.
    pub fn set(&mut self, key: usize, cores: f64, speed: f64) {
        self.set_reached_by(key, cores, speed, u64::MAX);
    }

    /// Like [`Self::set`], with one bit for each ingress that can use the replica.
    pub(crate) fn set_reached_by(&mut self, key: usize, cores: f64, speed: f64, reached_by: u64) {
        if let Some(replica) = self.replica_mut(key) {
            (replica.cores, replica.speed, replica.reached_by) = (cores, speed, reached_by);
            return;
        }
        self.replicas.push(Replica {
            key,
            cores,
            speed,
            disk_wait: 0.0,
            reached_by,
            is_broken: false,
            is_rejecting: false,
            now: self.now,
            queue: VecDeque::new(),
            waiting: VecDeque::new(),
            cpu: 0.0,
            traffic: Vec::new(),
        });
    }

    pub(crate) fn set_disk_wait(&mut self, key: usize, seconds: f64) {
        if let Some(replica) = self.replica_mut(key) {
            replica.disk_wait = seconds;
        }
    }

    /// Makes a replica answer with client errors if `status` starts with 4, and otherwise with server errors.
    pub(crate) fn break_replica(&mut self, key: usize, status: &str) {
        if let Some(replica) = self.replica_mut(key) {
            replica.is_rejecting = status.starts_with('4');
            replica.is_broken = !replica.is_rejecting;
        }
    }

    /// Removes a replica when its open requests have finished. It gets no new ones.
    pub fn remove(&mut self, key: usize) {
        if let Some(replica) = self.replica_mut(key) {
            replica.reached_by = 0;
        }
    }

    /// Removes a replica now. Its open requests fail.
    pub fn kill(&mut self, key: usize) {
        for replica in self.replicas.extract_if(.., |replica| replica.key == key) {
            replica
                .requests()
                .for_each(|request| request.fail(&mut self.minutes));
        }
    }

    fn replica(&self, key: usize) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.key == key)
    }

    fn replica_mut(&mut self, key: usize) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|replica| replica.key == key)
    }

    /// Runs until a time.
    pub fn advance(&mut self, to: f64) {
        self.advance_with(to, |_| false);
    }

    /// Runs until a time, and keeps the counts of the unused replicas for which `keeps` is true.
    pub(crate) fn advance_with(&mut self, to: f64, keeps: impl Fn(usize) -> bool) {
        while self.clients > 0 && self.now + CLIENT_STEP < to {
            (self.open()..self.clients).for_each(|_| self.arrive());
            self.run_until(self.now + CLIENT_STEP);
        }
        self.run_until(to);
        self.replicas
            .retain(|it| it.reached_by != 0 || it.requests().next().is_some() || keeps(it.key));
    }

    fn run_until(&mut self, to: f64) {
        for request in std::mem::take(&mut self.held) {
            if self.now - request.arrived > self.app.hold {
                request.fail(&mut self.minutes);
            } else {
                self.forward(request);
            }
        }
        while self.gap < self.rate * (to - self.now) {
            self.now += self.gap / self.rate;
            self.gap = -libm::log(1.0 - self.rng.random::<f64>());
            self.arrive();
        }
        self.gap -= self.rate * (to - self.now).max(0.0);
        self.now = self.now.max(to);
        for replica in &mut self.replicas {
            replica.advance(self.now, &self.app, &mut self.minutes);
        }
    }

    /// Adds a request now.
    pub(crate) fn arrive(&mut self) {
        let App { cpu, sigma, .. } = self.app;
        let work = cpu * libm::exp(-sigma * sigma / 2.0) * log_normal(sigma, &mut self.rng);
        let [choice, draws @ ..] = [(); 3].map(|()| self.rng.random::<f64>());
        let ingress = self
            .ingresses
            .get((choice * self.ingresses.len() as f64) as usize);
        let request = Request {
            arrived: self.now,
            minute: (self.now / self.app.recorded_seconds) as usize,
            sent: self.now,
            work,
            ingress: ingress.copied().unwrap_or(0),
            draws,
        };
        request.minute(&mut self.minutes).requests += 1;
        if ingress.is_none() {
            return request.fail(&mut self.minutes);
        }
        self.last_request = Some(self.now);
        self.forward(request);
    }

    fn forward(&mut self, request: Request) {
        let Some(first) = self.draw(request.ingress, request.draws[0], None) else {
            return self.held.push_back(request);
        };
        let second = self
            .draw(request.ingress, request.draws[1], Some(first))
            .unwrap_or(first);
        let [one, other] = [first, second].map(|at| {
            let replica = &mut self.replicas[at];
            replica.advance(self.now, &self.app, &mut self.minutes);
            f64::from(replica.traffic(request.ingress).0.open) / replica.cores
        });
        let replica = &mut self.replicas[if other < one { second } else { first }];
        let (counts, _) = replica.traffic(request.ingress);
        counts.arrived += 1;
        counts.open += 1;
        replica.queue.push_back(Request {
            sent: self.now,
            ..request
        });
    }

    /// Draws a replica in proportion to its size.
    fn draw(&self, ingress: usize, draw: f64, except: Option<usize>) -> Option<usize> {
        let replicas = self.replicas.iter().enumerate();
        let mut usable =
            replicas.filter(|(at, it)| it.reached_by >> ingress & 1 == 1 && Some(*at) != except);
        let point = draw * usable.clone().map(|(_, it)| it.cores).sum::<f64>();
        let mut sum = 0.0;
        let found = usable.find(|(_, it)| {
            sum += it.cores;
            sum >= point
        });
        found.map(|(at, _)| at)
    }

    /// The traffic from an ingress to a replica so far. The only ingress outside a world is 0.
    pub fn counts(&self, key: usize, ingress: usize) -> RequestCounts {
        let Some(replica) = self.replica(key) else {
            return RequestCounts::default();
        };
        let mut counts = replica
            .traffic
            .get(ingress)
            .map_or_else(Default::default, |it| it.0);
        let is_overdue =
            |it: &&Request| it.ingress == ingress && self.now - it.sent > self.app.slow_after;
        counts.overdue = replica.requests().filter(is_overdue).count() as u32;
        counts
    }

    /// The latencies since the previous call.
    pub(crate) fn take_latencies(&mut self, key: usize, ingress: usize) -> Latencies {
        let replica = self.replica_mut(key);
        replica.map_or_else(Latencies::default, |it| {
            std::mem::take(&mut it.traffic(ingress).1)
        })
    }

    /// The CPU time of a replica so far.
    pub fn cpu(&self, key: usize) -> f64 {
        self.replica(key).map_or(0.0, |replica| replica.cpu)
    }

    /// Number of requests that are held or have been forwarded, and are not answered yet.
    pub fn open(&self) -> usize {
        let forwarded = self
            .replicas
            .iter()
            .map(|it| it.queue.len() + it.waiting.len());
        self.held.len() + forwarded.sum::<usize>()
    }

    /// Whether an ingress holds a request.
    pub(crate) fn holds(&self, ingress: usize) -> bool {
        self.held.iter().any(|request| request.ingress == ingress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests, the slow requests and the CPU time of one replica in 100 minutes.
    fn serve(app: App, cores: f64, step: usize) -> (u64, u64, f64) {
        let mut service = Service::new(app, 1);
        service.rate = 5.0;
        service.set(0, cores, 1.0);
        (0..=6_000)
            .step_by(step)
            .for_each(|to| service.advance(f64::from(to)));
        let counts = service.counts(0, 0);
        assert_eq!(
            counts.slow,
            service.minutes.iter().map(|it| it.slow).sum::<u64>()
        );
        (counts.arrived, counts.slow, service.cpu(0))
    }

    #[test]
    fn one_core_behaves_like_an_m_d_1_queue() {
        let mut app = App::new(0.1, 0.0, 64, 0.2);
        app.sigma = 0.0;
        let (requests, slow, cpu) = serve(app, 1.0, 1);
        // At a utilisation u, a request waits for more than one service time with probability 1 - (1 - u) exp(u).
        let share = slow as f64 / requests as f64;
        assert!(
            (share - (1.0 - 0.5 * libm::exp(0.5))).abs() < 0.015,
            "{share}"
        );
        assert!((cpu / 3_000.0 - 1.0).abs() < 0.03, "{cpu}");
        assert_eq!(serve(app, 1.0, 60).0, requests);
    }

    #[test]
    fn more_cores_help_until_the_workers_are_busy() {
        let slow = |workers, cores| serve(App::new(0.1, 0.0, workers, 0.25), cores, 10).1;
        let sizes = [0.8, 1.0, 1.1, 1.5, 2.0].map(|cores| slow(64, cores));
        assert!(sizes.is_sorted_by(|a, b| a > b), "{sizes:?}");
        assert_eq!(slow(1, 2.0), sizes[1]);
    }
}
