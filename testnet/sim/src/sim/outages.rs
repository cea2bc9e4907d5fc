//! Measures failure detection time, task recovery time and service availability.

use std::time::Duration;

use starling_sorted::SortedMap;

pub use starling_wire::Time;

use crate::outcome::{Availability, Recovery, Replicas};

/// Identifies a task by its job's index in the case and its index in the job.
type Key = (u32, u32);

/// Machines that lost power, and the tasks whose only instance ran on them.
#[derive(Debug, Default)]
pub struct Outages {
    down: SortedMap<u32, Time>,
    displaced: SortedMap<Key, Time>,
    recovery: Recovery,
}

impl Outages {
    /// Records that a machine lost power.
    pub fn went_down(&mut self, machine: u32, now: Time) {
        self.down.insert(machine, now);
    }

    /// Records that a machine is back. A failure that is undetected by then is not counted.
    pub fn came_back(&mut self, machine: u32) {
        self.down.remove(&machine);
    }

    /// Records that a node marked a machine dead. Only the first detection counts.
    pub fn noticed(&mut self, machine: u32, now: Time) {
        if let Some(since) = self.down.remove(&machine) {
            self.recovery.noticed.push(now.since(since));
        }
    }

    /// Records that a task was lost with its machine.
    pub fn displaced(&mut self, task: Key, now: Time) {
        self.displaced.entry(task).or_insert(now);
    }

    /// Records that a task started or restarted.
    pub fn runs(&mut self, task: Key, now: Time) {
        if let Some(since) = self.displaced.remove(&task) {
            self.recovery.again.push(now.since(since));
        }
    }

    /// The recovery times measured so far.
    pub fn recovery(&self) -> Recovery {
        self.recovery.clone()
    }
}

/// Availability of one service, measured from the first time that all its replicas ran.
#[derive(Debug)]
struct Service {
    replicas: u32,
    up: u32,
    began: Option<Time>,
    since: Time,
    /// Total time during which all replicas ran.
    full: Duration,
    fewest: u32,
    /// Replicas that are down, and since when. `gap` is the longest outage of one replica.
    down_since: SortedMap<u32, Time>,
    gap: Duration,
}

/// All services.
#[derive(Debug, Default)]
pub struct Services {
    by_job: SortedMap<u32, Service>,
    /// The total number of running replicas after each change.
    totals: Vec<(Time, u32)>,
}

impl Services {
    /// Registers a service and its replica count.
    pub fn add(&mut self, job: u32, replicas: u32) {
        let service = Service {
            replicas,
            up: 0,
            began: None,
            since: Time::ZERO,
            full: Duration::ZERO,
            fewest: replicas,
            down_since: SortedMap::new(),
            gap: Duration::ZERO,
        };
        self.by_job.insert(job, service);
    }

    /// Records that a replica started, or that its last instance stopped.
    pub fn change(&mut self, (job, index): Key, runs: bool, now: Time) {
        let Some(service) = self.by_job.get_mut(&job) else {
            return;
        };
        service.count(now);
        let others = self.totals.last().map_or(0, |(_, total)| *total) - service.up;
        if runs {
            service.up += 1;
            if let Some(since) = service.down_since.remove(&index) {
                service.gap = service.gap.max(now.since(since));
            }
        } else {
            service.up = service.up.saturating_sub(1);
        }
        self.totals.push((now, others + service.up));
        if service.began.is_none() && service.up == service.replicas {
            service.began = Some(now);
        }
        if service.began.is_some() {
            service.fewest = service.fewest.min(service.up);
            if !runs {
                service.down_since.insert(index, now);
            }
        }
    }

    /// The number of running replicas over time, counted from `origin`.
    pub fn replicas(&self, origin: Time) -> Replicas {
        let totals = self.totals.iter();
        totals.map(|(at, up)| (at.since(origin), *up)).collect()
    }

    /// The longest outage of a replica, for each service that had one.
    pub(super) fn gaps(&self, now: Time) -> SortedMap<u32, Duration> {
        let gaps = self
            .by_job
            .iter()
            .map(|(job, it)| (*job, it.longest_gap(now)));
        gaps.filter(|(_, gap)| !gap.is_zero()).collect()
    }

    /// Combined availability. `fewest` and `gap` are those of the worst service. `None` if no service ever had all its
    /// replicas.
    pub fn availability(&mut self, now: Time) -> Option<Availability> {
        let (mut full, mut total) = (Duration::ZERO, Duration::ZERO);
        let mut worst = Availability {
            full: 0.0,
            fewest: 1.0,
            gap: Duration::ZERO,
        };
        for service in self.by_job.values_mut() {
            let Some(began) = service.began else { continue };
            service.count(now);
            full += service.full;
            total += now.since(began);
            let share = f64::from(service.fewest) / f64::from(service.replicas.max(1));
            worst.fewest = worst.fewest.min(share);
            worst.gap = worst.gap.max(service.longest_gap(now));
        }
        (!total.is_zero()).then(|| Availability {
            full: full.as_secs_f64() / total.as_secs_f64(),
            ..worst
        })
    }
}

impl Service {
    fn longest_gap(&self, now: Time) -> Duration {
        let open = self.down_since.values().map(|since| now.since(*since));
        open.fold(self.gap, Duration::max)
    }

    fn count(&mut self, now: Time) {
        if self.began.is_some() && self.up >= self.replicas {
            self.full += now.since(self.since);
        }
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Time {
        Time(seconds * 1_000_000)
    }

    #[test]
    fn availability_starts_when_all_replicas_first_run() {
        let mut services = Services::default();
        services.add(7, 2);
        assert_eq!(services.availability(at(1)), None);
        services.change((7, 0), true, at(1));
        services.change((7, 1), true, at(10));
        services.change((7, 0), false, at(20));
        services.change((7, 0), true, at(25));
        services.change((9, 0), true, at(26));
        let found = services.availability(at(30));
        let expected = Availability {
            full: 0.75,
            fewest: 0.5,
            gap: Duration::from_secs(5),
        };
        assert_eq!(found, Some(expected));
        let steps = [(0, 1), (9, 2), (19, 1), (24, 2)];
        let steps = steps.map(|(at, up)| (Duration::from_secs(at), up));
        assert_eq!(services.replicas(at(1)), steps);
    }

    #[test]
    fn a_crash_counts_until_it_is_noticed_and_its_tasks_run_again() {
        let mut outages = Outages::default();
        outages.went_down(3, at(10));
        outages.displaced((0, 1), at(10));
        outages.noticed(3, at(11));
        outages.noticed(3, at(12));
        outages.runs((0, 1), at(13));
        outages.runs((0, 1), at(14));
        let recovery = outages.recovery();
        let seconds = Duration::from_secs;
        assert_eq!(
            (recovery.noticed, recovery.again),
            (vec![seconds(1)], vec![seconds(3)])
        );
    }
}
