//! The sizes and the number of tasks that give a service its required capacity: up first, then out.

use std::cmp::Reverse;

use super::{Bounds, Requirement, cores, millis};

/// Capacity is added with this much to spare, and given back only in steps of twice that, so that noise changes nothing.
const TOLERANCE: f64 = 0.01;
/// Growth is divided among the tasks in this many parts.
const PARTS: u32 = 8;
/// A task is removed only if the others could grow in place to this multiple of the need, or if it has at most
/// [`MUCH_SLOWER`] of the best task's speed. Growth takes no time, unlike a start.
const HEADROOM: f64 = 2.0;
const MUCH_SLOWER: f64 = 0.7;

/// A task of a service, placed or not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Replica {
    /// Its reservation in millicores.
    pub size: u32,
    /// The millicores by which it could grow on its host.
    pub spare: u32,
    /// The speed of its node relative to the fastest platform; 0 if it finds no node.
    pub speed: f64,
    /// Whether it serves requests.
    pub is_ready: bool,
    /// Distinguishes its host, whose spare capacity it shares with other replicas.
    pub host: u64,
    /// Its open requests and connections.
    pub open: u32,
}

impl Replica {
    /// A replica that is not ready and cannot grow.
    pub const fn new(size: u32, speed: f64) -> Self {
        Self {
            size,
            spare: 0,
            speed,
            is_ready: false,
            host: 0,
            open: 0,
        }
    }

    /// Higher is better. Speeds within about 15% are equal.
    #[allow(clippy::cast_possible_truncation)] // Casts from floats saturate.
    fn rank(&self) -> (bool, i32) {
        (
            self.is_ready,
            libm::round(libm::log(self.speed) / 0.15) as i32,
        )
    }
}

/// The changes that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The size of a task in millicores.
    pub cpu: Bounds<u32>,
    /// The number of tasks.
    pub count: Bounds<u32>,
    /// The millicores by which the tasks may grow in total.
    pub budget: u32,
    /// The largest new task that a node has free capacity for, in millicores.
    pub free: u32,
}

impl Limits {
    /// The limits of a cluster with unlimited capacity.
    pub const fn new(cpu: Bounds<u32>, count: Bounds<u32>) -> Self {
        Self {
            cpu,
            count,
            budget: u32::MAX,
            free: u32::MAX,
        }
    }
}

/// The next change of a service.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Adjustment {
    /// The new size of each replica, in millicores.
    pub sizes: Vec<u32>,
    /// Number of tasks to add.
    pub added: u32,
    /// The size of an added task, in millicores.
    pub added_size: u32,
    /// The position of a replica to remove.
    pub removed: Option<usize>,
    /// The cores that the existing replicas lack after their growth.
    pub missing: f64,
    /// The millicores by which they would grow further with a larger budget.
    pub unfunded: u32,
    /// The largest useful size of a task, in millicores.
    pub largest: u32,
}

struct Layout<'a> {
    replicas: Vec<Replica>,
    need: &'a Requirement,
    limits: &'a Limits,
}

/// Computes the next change. Growth is complete at once; capacity is given back one step at a time.
pub fn adjust(replicas: &[Replica], need: &Requirement, limits: &Limits) -> Adjustment {
    let mut layout = Layout {
        replicas: replicas.to_vec(),
        need,
        limits,
    };
    let mut change = Adjustment {
        largest: layout.largest(),
        ..Adjustment::default()
    };
    if need.knee.is_some() && layout.capacity() < need.cores {
        // Requests are routed by size, so oversized tasks would leave none to those that are added.
        layout.trim();
    }
    let mut unlimited = Layout {
        replicas: layout.replicas.clone(),
        need,
        limits,
    };
    change.unfunded = unlimited.grow(u32::MAX);
    if change.unfunded > 0 {
        change.unfunded = change.unfunded.saturating_sub(layout.grow(limits.budget));
    } else if let Some((peak, _)) = need.peak {
        change.removed = layout.shrink(peak);
    }
    change.missing = (need.cores - layout.capacity()).max(0.0);
    let missing = need.cores - unlimited.capacity();
    if missing > 0.0 {
        (change.added, change.added_size) = layout.additions(missing);
    }
    change.sizes = layout.replicas.iter().map(|replica| replica.size).collect();
    change
}

impl Layout<'_> {
    /// The size at which a task reaches its knee. A task that also waits needs some slack in order to use that much.
    fn full_size(&self) -> f64 {
        let size = |knee: f64| {
            (knee / 0.85)
                .min(libm::ceil(knee - 0.05).max(1.0))
                .max(knee)
        };
        self.need.knee.map_or(f64::INFINITY, size)
    }

    fn largest(&self) -> u32 {
        self.limits.cpu.limit(millis(self.full_size()))
    }

    /// The size below which single requests are slow. It may be above the knee.
    fn smallest(&self, speed: f64) -> u32 {
        let size = millis((self.need.least / speed).min(1.0));
        self.limits.cpu.limit(size)
    }

    /// The capacity of a task, in cores of the fastest platform.
    fn worth(&self, size: u32, speed: f64) -> f64 {
        let usable = |knee: f64| knee * (cores(size) / self.full_size()).min(1.0);
        speed * self.need.knee.map_or_else(|| cores(size), usable)
    }

    /// The size that has this capacity.
    fn size_for(&self, worth: f64, speed: f64) -> u32 {
        millis(worth / speed * self.need.knee.map_or(1.0, |knee| self.full_size() / knee))
    }

    fn capacity(&self) -> f64 {
        self.replicas
            .iter()
            .map(|it| self.worth(it.size, it.speed))
            .sum()
    }

    /// Grows one replica by at most `by`. Returns its growth.
    fn enlarge(&mut self, at: usize, by: u32) -> u32 {
        let Replica {
            size,
            spare,
            host,
            speed,
            ..
        } = self.replicas[at];
        let most = self.largest().max(self.smallest(speed));
        let by = by.min(spare).min(most.saturating_sub(size));
        self.replicas[at].size += by;
        for beside in self
            .replicas
            .iter_mut()
            .filter(|it| it.host == host && by > 0)
        {
            beside.spare = beside.spare.saturating_sub(by);
        }
        by
    }

    /// Grows ready, fast and small replicas first. Returns the part of the budget that was used.
    fn grow(&mut self, budget: u32) -> u32 {
        let mut left = budget;
        for at in 0..self.replicas.len() {
            let Replica { size, speed, .. } = self.replicas[at];
            let smallest = self.smallest(speed);
            if size < self.limits.cpu.min.max(smallest - smallest / 10) {
                left -= self.enlarge(at, (smallest - size).min(left));
            }
        }
        let missing = self.need.cores - self.capacity();
        let mut missing = if missing > 0.0 {
            missing + TOLERANCE * self.need.cores
        } else {
            0.0
        };
        let part = missing / f64::from(PARTS);
        while missing > 0.0 && left > 0 {
            let able = self
                .replicas
                .iter()
                .enumerate()
                .filter(|(_, it)| it.spare > 0 && it.size < self.largest());
            let Some((at, &Replica { size, speed, .. })) =
                able.max_by_key(|(_, it)| (it.rank(), Reverse(it.size)))
            else {
                break;
            };
            // A small change goes to one task.
            let worth = missing.min(part.max(self.worth(size / 4, speed)));
            let by = self.enlarge(at, self.size_for(worth, speed).max(10).min(left));
            left -= by;
            missing -= self.worth(size + by, speed) - self.worth(size, speed);
        }
        budget - left
    }

    /// The number and size of the new tasks that supply `missing` cores.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    fn additions(&self, missing: f64) -> (u32, u32) {
        // The best nodes are taken.
        let speeds = self
            .replicas
            .iter()
            .map(|it| it.speed)
            .filter(|speed| *speed > 0.0);
        let speed = speeds.fold(1.0, f64::min);
        let size = self
            .size_for(missing, speed)
            .min(self.limits.free)
            .min(self.largest())
            .max(self.smallest(speed));
        let count = u32::try_from(self.replicas.len()).unwrap_or(u32::MAX);
        // The count at most doubles, because the estimates behind a sudden need are rough.
        let more = (libm::ceil(missing / self.worth(size, speed)) as u32).clamp(1, count.max(4));
        let wanted = self.limits.count.limit(count.saturating_add(more));
        (wanted.saturating_sub(count), size)
    }

    /// The capacity that the other replicas could reach by growing in place.
    fn most_without(&self, at: usize) -> f64 {
        let mut others = Layout {
            replicas: self.replicas.clone(),
            ..*self
        };
        let removed = others.replicas.remove(at);
        for beside in others
            .replicas
            .iter_mut()
            .filter(|it| it.host == removed.host)
        {
            beside.spare = beside.spare.saturating_add(removed.size);
        }
        for at in 0..others.replicas.len() {
            others.enlarge(at, u32::MAX);
        }
        others.capacity()
    }

    /// Gives back the sizes that tasks cannot use.
    fn trim(&mut self) {
        for at in 0..self.replicas.len() {
            let Replica { size, speed, .. } = self.replicas[at];
            self.replicas[at].size = size.min(self.largest().max(self.smallest(speed)));
        }
    }

    /// Gives back capacity above `peak`, slowest node first. Returns the position of a replica to remove.
    fn shrink(&mut self, peak: f64) -> Option<usize> {
        self.trim();
        let capacity = self.capacity();
        let surplus = capacity - (1.0 + TOLERANCE) * peak;
        let replicas = self.replicas.iter().enumerate();
        let has_spare_task = self.replicas.len() > self.limits.count.min as usize;
        let worst = replicas
            .clone()
            .filter(|_| has_spare_task)
            .min_by_key(|(at, it)| (it.speed > 0.0, it.rank(), it.size, it.open, Reverse(*at)));
        // The remaining tasks stay similar, so that the loss of one costs less.
        let largest = replicas
            .filter(|(_, it)| it.speed > 0.0 && it.size > self.smallest(it.speed))
            .min_by_key(|(_, it)| (it.rank(), Reverse(it.size)));
        let fastest = self.replicas.iter().map(|it| it.speed).fold(0.0, f64::max);
        let leaving = worst.filter(|(at, it)| {
            it.speed <= MUCH_SLOWER * fastest
                || largest.is_none()
                || self.most_without(*at) >= HEADROOM * peak
        });
        let (at, &Replica { size, speed, .. }) = leaving.or(largest)?;
        // The others replace a tiny task by growing.
        let is_tiny = self.need.knee.is_none()
            && cores(size) < 0.1
            && self.most_without(at) >= HEADROOM * peak;
        if leaving.is_some() && (is_tiny || self.worth(size, speed) <= surplus) {
            return Some(at);
        }
        if surplus > (2.0 * TOLERANCE * capacity).max(self.worth(20, speed)) {
            let by = self
                .size_for(surplus, speed)
                .saturating_sub(10)
                .min(size / 2);
            self.replicas[at].size = (size - by).max(self.smallest(speed).min(size));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits::new(Bounds::new(10, None), Bounds::new(2, Some(8)));

    fn replicas(all: &[(u32, u32, f64)]) -> Vec<Replica> {
        let replica = |(host, &(size, spare, speed))| Replica {
            size,
            spare,
            speed,
            is_ready: true,
            host,
            open: 0,
        };
        (1..).zip(all).map(replica).collect()
    }

    fn need(cores: f64) -> Requirement {
        Requirement {
            cores,
            peak: Some((cores, cores)),
            least: 0.25,
            ..Requirement::default()
        }
    }

    #[test]
    fn fast_tasks_grow_first_and_tasks_are_added_when_hosts_are_full() {
        let two = replicas(&[(1_000, 1_000, 0.5), (1_000, 1_000, 1.0)]);
        let change = adjust(&two, &need(2.0), &LIMITS);
        assert_eq!((change.sizes, change.added), (vec![1_000, 1_520], 0));
        let change = adjust(
            &two,
            &need(4.0),
            &Limits {
                free: 1_000,
                ..LIMITS
            },
        );
        assert_eq!(
            (change.sizes, change.added, change.added_size),
            (vec![2_000, 2_000], 2, 1_000)
        );
        let change = adjust(
            &two,
            &need(2.0),
            &Limits {
                budget: 100,
                ..LIMITS
            },
        );
        assert_eq!(
            (change.sizes, change.added, change.unfunded),
            (vec![1_000, 1_100], 0, 420)
        );
    }

    #[test]
    fn tasks_do_not_grow_beyond_their_knee() {
        let need = Requirement {
            knee: Some(1.0),
            ..need(3.0)
        };
        let change = adjust(
            &replicas(&[(1_000, 3_000, 1.0), (1_000, 3_000, 1.0)]),
            &need,
            &LIMITS,
        );
        assert_eq!(
            (change.sizes, change.added, change.added_size),
            (vec![1_000, 1_000], 1, 1_000)
        );
    }

    #[test]
    fn a_task_is_kept_while_the_others_have_no_room_to_double() {
        let change = |spare| adjust(&replicas(&[(1_000, spare, 1.0); 3]), &need(1.8), &LIMITS);
        assert_eq!(change(1_000).removed, Some(2));
        let kept = change(500);
        assert_eq!((kept.removed, kept.sizes), (None, vec![500, 1_000, 1_000]));
    }

    #[test]
    fn the_slowest_task_shrinks_first_and_only_with_complete_measurements() {
        let three = replicas(&[(2_000, 0, 1.0), (2_000, 0, 0.5), (2_000, 0, 1.0)]);
        assert_eq!(adjust(&three, &need(3.0), &LIMITS).removed, Some(1));
        assert_eq!(
            adjust(&three, &need(4.5), &LIMITS).sizes,
            [2_000, 1_100, 2_000]
        );
        let unknown = adjust(
            &three,
            &Requirement {
                peak: None,
                ..need(1.0)
            },
            &LIMITS,
        );
        assert_eq!((unknown.removed, unknown.sizes), (None, vec![2_000; 3]));
        assert_eq!(adjust(&three[..2], &need(0.0), &LIMITS).removed, None);
    }
}
