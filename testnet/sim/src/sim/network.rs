//! The simulated network: links between machines, delay, loss and partitions.
//!
//! Links behave like TCP. Frames arrive in order unless reordering is enabled. A crashed daemon's links are reset
//! immediately, while a partition drops frames silently.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use starling_wire::Time;

use crate::case::Latency;
use crate::truth::log_normal;

/// One direction of a link.
#[derive(Clone, Copy, Debug)]
struct Link {
    peer: u32,
    /// Arrival time of the last frame sent to the peer. Later frames arrive after it.
    arrives: Time,
}

/// A one-way partition, which drops all traffic from one group of machines to another.
#[derive(Clone, Debug)]
struct Partition {
    from: Vec<bool>,
    to: Vec<bool>,
}

/// Delay, loss and partitions between machines, which are identified by index.
#[derive(Clone, Debug)]
pub struct Network {
    /// One-way latency.
    pub latency: Latency,
    /// The share of frames lost, 0 to 1.
    pub loss: f64,
    /// The share of frames delivered twice, 0 to 1.
    pub duplication: f64,
    /// The share of frames that may overtake others, 0 to 1.
    pub reordering: f64,
    /// Upload bandwidth of each machine, in bytes per second.
    pub bandwidth: Option<u64>,
    partitions: Vec<Partition>,
    /// Number of partitions, from the first, that never heal.
    permanent: usize,
    /// By machine, ordered by peer.
    links: Vec<Vec<Link>>,
    zones: Vec<u16>,
    nat: Vec<bool>,
    /// The time at which each machine finishes sending its queued frames.
    sent: Vec<Time>,
    /// Extra latency of each sender. Empty if there is none.
    late: Vec<Duration>,
    /// The time until which the frames from and to each machine are held. Empty if none has stalled.
    stalled: Vec<Time>,
}

impl Network {
    pub(crate) fn new(machines: usize) -> Self {
        let default = crate::case::Network::default();
        Self {
            latency: default.latency,
            loss: 0.0,
            duplication: 0.0,
            reordering: 0.0,
            bandwidth: None,
            partitions: Vec::new(),
            permanent: 0,
            links: vec![Vec::new(); machines],
            zones: vec![0; machines],
            nat: vec![false; machines],
            sent: vec![Time::ZERO; machines],
            late: Vec::new(),
            stalled: Vec::new(),
        }
    }

    /// Applies the network settings of a case.
    pub(crate) fn shape(&mut self, like: &crate::case::Network) {
        self.latency = like.latency.clone();
        self.loss = like.loss;
        self.duplication = like.duplication;
        self.reordering = like.reordering;
        self.bandwidth = like.bandwidth;
    }

    /// Sets a machine's zone, and whether it is behind NAT.
    pub(crate) fn set_location(&mut self, machine: u32, zone: u16, nat: bool) {
        self.zones[machine as usize] = zone;
        self.nat[machine as usize] = nat;
    }

    /// Whether a machine is behind NAT and cannot be dialled.
    pub(crate) fn is_hidden(&self, machine: u32) -> bool {
        self.nat[machine as usize]
    }

    /// Drops all traffic from one group to the other.
    pub(crate) fn cut_one_way(&mut self, from: &[u32], to: &[u32]) {
        let set = |group: &[u32]| {
            let mut set = vec![false; self.links.len()];
            for machine in group {
                if let Some(slot) = set.get_mut(*machine as usize) {
                    *slot = true;
                }
            }
            set
        };
        let partition = Partition {
            from: set(from),
            to: set(to),
        };
        self.partitions.push(partition);
    }

    /// Heals all partitions.
    pub fn heal(&mut self) {
        self.partitions.truncate(self.permanent);
    }

    /// Exempts the present partitions from healing.
    pub(super) const fn keep_partitions(&mut self) {
        self.permanent = self.partitions.len();
    }

    /// Sets the extra latency of the frames that a machine sends.
    pub(crate) fn delay(&mut self, machine: u32, by: Duration) {
        self.late.resize(self.links.len(), Duration::ZERO);
        self.late[machine as usize] = by;
    }

    /// Holds the frames from and to a machine until a time. TCP delivers them afterwards.
    pub(crate) fn stall(&mut self, machine: u32, until: Time) {
        self.stalled.resize(self.links.len(), Time::ZERO);
        // A shorter stall must not let later frames overtake those that are held.
        self.stalled[machine as usize] = until.max(self.stalled[machine as usize]);
    }

    /// Whether frames pass from one machine to another.
    pub(crate) fn passes(&self, from: u32, to: u32) -> bool {
        let partition =
            |partition: &Partition| partition.from[from as usize] && partition.to[to as usize];
        self.partitions.is_empty() || !self.partitions.iter().any(partition)
    }

    /// Whether frames pass in both directions.
    pub(crate) fn connects(&self, a: u32, b: u32) -> bool {
        self.passes(a, b) && self.passes(b, a)
    }

    pub(crate) const fn is_partitioned(&self) -> bool {
        !self.partitions.is_empty()
    }

    pub(crate) fn is_linked(&self, a: u32, b: u32) -> bool {
        self.find(a, b).is_ok()
    }

    /// Links two machines. Each is given with the time from which it can receive frames.
    pub(crate) fn link(&mut self, one: (u32, Time), other: (u32, Time)) {
        for ((from, _), (to, hears)) in [(one, other), (other, one)] {
            if let Err(at) = self.find(from, to) {
                let link = Link {
                    peer: to,
                    arrives: hears,
                };
                self.links[from as usize].insert(at, link);
            }
        }
    }

    /// Unlinks two machines. If they were linked, returns the arrival time of the last frame from `a` to `b`.
    pub(crate) fn unlink(&mut self, a: u32, b: u32) -> Option<Time> {
        let [last, _] = [(a, b), (b, a)].map(|(one, other)| {
            let at = self.find(one, other).ok()?;
            Some(self.links[one as usize].remove(at).arrives)
        });
        last
    }

    /// All machines that one is linked to.
    pub(crate) fn peers(&self, machine: u32) -> Vec<u32> {
        let links = &self.links[machine as usize];
        links.iter().map(|link| link.peer).collect()
    }

    fn find(&self, from: u32, to: u32) -> Result<usize, usize> {
        self.links[from as usize].binary_search_by_key(&to, |link| link.peer)
    }

    /// A one-way delay from one machine to another.
    pub(crate) fn one_way(&self, from: u32, to: u32, rng: &mut ChaCha12Rng) -> Duration {
        let zone = |machine: u32| usize::from(self.zones[machine as usize]);
        let usual = draw(&self.latency, (from, to), (zone(from), zone(to)), rng);
        let late = self.late.get(from as usize);
        usual + late.copied().unwrap_or_default()
    }

    /// Arrival times of a frame sent now: none if it is lost, two if it is duplicated.
    pub(crate) fn carry(
        &mut self,
        now: Time,
        (from, to): (u32, u32),
        bytes: usize,
        rng: &mut ChaCha12Rng,
    ) -> [Option<Time>; 2] {
        let Ok(at) = self.find(from, to) else {
            return [None, None];
        };
        if !self.passes(from, to) || (self.loss > 0.0 && rng.random_bool(self.loss)) {
            return [None, None];
        }
        let delay = self.one_way(from, to, rng);
        let stalled = |machine: u32| self.stalled.get(machine as usize).copied();
        let mut leaves = now.max(stalled(from).max(stalled(to)).unwrap_or_default());
        if let Some(rate) = self.bandwidth {
            let busy = &mut self.sent[from as usize];
            let micros = bytes as u64 * 1_000_000 / rate.max(1);
            leaves = leaves.max(*busy) + Duration::from_micros(micros);
            *busy = leaves;
        }
        let overtakes = self.reordering > 0.0 && rng.random_bool(self.reordering);
        let link = &mut self.links[from as usize][at];
        let mut arrives = leaves + delay;
        if overtakes {
            arrives = arrives + delay;
        } else {
            arrives = arrives.max(link.arrives + Duration::from_micros(1));
            link.arrives = arrives;
        }
        if self.duplication > 0.0 && rng.random_bool(self.duplication) {
            let again = arrives + self.one_way(from, to, rng);
            return [Some(arrives), Some(again)];
        }
        [Some(arrives), None]
    }
}

/// Draws a one-way latency.
pub(crate) fn draw(
    latency: &Latency,
    (from, to): (u32, u32),
    zones: (usize, usize),
    rng: &mut ChaCha12Rng,
) -> Duration {
    match latency {
        Latency::Fixed(delay) => *delay,
        Latency::Uniform(least, most) => {
            let (least, most) = (micros(*least), micros(*most));
            if least >= most {
                return Duration::from_micros(least);
            }
            Duration::from_micros(rng.random_range(least..most))
        }
        Latency::LogNormal { median, sigma } => median.mul_f64(log_normal(*sigma, rng)),
        Latency::Zones(pairs) => {
            let row = pairs.get(zones.0).and_then(|row| row.get(zones.1));
            row.map_or(Duration::ZERO, |latency| {
                draw(latency, (from, to), zones, rng)
            })
        }
        Latency::Matrix { rtt, sigma } => {
            let size = rtt.len().max(1);
            let cell = |from: u32, to: u32| {
                let row = rtt.get(from as usize % size);
                row.and_then(|row| row.get(to as usize % size)).copied()
            };
            let half = cell(from, to).unwrap_or_default() / 2;
            half.mul_f64(log_normal(*sigma, rng))
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn frames_stay_ordered_and_partitions_drop_them() {
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        let mut network = Network::new(3);
        let mut last = Time::from_millis(500);
        network.link((0, Time::ZERO), (2, last));
        for at in 0..200 {
            let [arrives, again] = network.carry(Time(at), (0, 2), 10, &mut rng);
            assert!(arrives.is_some_and(|arrives| arrives > last) && again.is_none());
            last = arrives.unwrap_or_default();
        }
        network.cut_one_way(&[0], &[1, 2]);
        assert_eq!(network.carry(last, (0, 2), 10, &mut rng), [None, None]);
        assert!(network.carry(last, (2, 0), 10, &mut rng)[0].is_some());
        network.heal();
        assert!(network.carry(last, (0, 2), 10, &mut rng)[0].is_some());
        network.delay(2, Duration::from_secs(1));
        let [arrives, _] = network.carry(last, (2, 0), 10, &mut rng);
        assert!(arrives >= Some(last + Duration::from_secs(1)));
        assert!(network.unlink(0, 2) > Some(last) && network.peers(2).is_empty());
        assert_eq!(network.unlink(0, 2), None);
    }

    #[test]
    fn a_log_normal_latency_has_its_median() {
        let mut rng = ChaCha12Rng::seed_from_u64(2);
        let latency = Latency::LogNormal {
            median: Duration::from_millis(10),
            sigma: 0.5,
        };
        let below = (0..4_000)
            .filter(|_| draw(&latency, (0, 1), (0, 0), &mut rng) < Duration::from_millis(10))
            .count();
        assert!((1_900..2_100).contains(&below), "{below} of 4000");
    }
}
