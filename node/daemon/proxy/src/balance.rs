//! Chooses the task for a connection.

use rand::{Rng, RngExt as _};
use starling_sorted::SortedMap;

/// Maximum number of tasks of one rank that are tried for one connection.
const MAX_ATTEMPTS: usize = 4;

/// Where a task runs, relative to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Node,
    Site,
    OtherSite,
    /// On any node that has stopped responding.
    Silent,
}

/// The tasks that a connection tries first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prefer {
    /// Those at this node's site, so that sequential connections reach all of them.
    WholeSite,
    /// Those at this node's site. Of two equally busy ones, that on this node.
    Site,
    /// Those at other sites, because this site has failed to serve the request.
    OtherSites,
}

impl Prefer {
    /// Tasks of a lower rank are tried first.
    pub(crate) const fn rank(self, location: Location) -> u8 {
        match (self, location) {
            (Self::OtherSites, Location::OtherSite) => 0,
            (_, Location::Node | Location::Site) => 1,
            (_, Location::OtherSite) => 2,
            (_, Location::Silent) => 3,
        }
    }
}

/// The tasks that a connection has not tried yet. Each rank has its own limit of attempts, so that any number of broken
/// tasks cannot hide those of the next rank.
pub(crate) struct Attempts<T> {
    ranks: SortedMap<u8, Vec<T>>,
    /// Number of attempts at the lowest rank.
    made: usize,
}

impl<T> Attempts<T> {
    pub(crate) fn new(tasks: Vec<T>, rank: impl Fn(&T) -> u8) -> Self {
        let mut ranks: SortedMap<u8, Vec<T>> = SortedMap::new();
        for task in tasks {
            ranks.entry(rank(&task)).or_default().push(task);
        }
        Self { ranks, made: 0 }
    }

    /// Removes the next task to try. `choose` returns an index into the tasks of the lowest rank.
    pub(crate) fn take(&mut self, choose: impl FnOnce(&[T]) -> Option<usize>) -> Option<T> {
        let mut lowest = self.ranks.first_entry()?;
        let chosen = choose(lowest.get())?;
        let task = lowest.get_mut().swap_remove(chosen);
        self.made += 1;
        if lowest.get().is_empty() || self.made == MAX_ATTEMPTS {
            lowest.remove();
            self.made = 0;
        }
        Some(task)
    }
}

/// A ready task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    /// Its CPU in millicores; 0 if its job does not balance by size.
    pub(crate) size: u32,
    /// Whether it wins a tie.
    pub(crate) is_local: bool,
}

/// Draws two tasks in proportion to their sizes, and returns the index of the one with fewer open connections per core.
/// Unless all tasks have a size, they count as equal and a tie goes to the local one.
pub(crate) fn choose(
    tasks: &[Candidate],
    open: impl Fn(usize) -> usize,
    rng: &mut impl Rng,
) -> Option<usize> {
    let is_sized = tasks.iter().all(|task| task.size > 0);
    let size = |at: usize| if is_sized { tasks[at].size.into() } else { 1 };
    let mut draw = |except: Option<usize>| {
        let mut others = (0..tasks.len()).filter(|at| Some(*at) != except);
        let total: u64 = others.clone().map(size).sum();
        let (point, mut sum) = (rng.random_range(0..total.max(1)), 0);
        others.find(|at| {
            sum += size(*at);
            point < sum
        })
    };
    let one = draw(None)?;
    let other = draw(Some(one)).unwrap_or(one);
    let cost = |at: usize, rival: usize| {
        let load = (open(at) as u64).saturating_mul(size(rival));
        (load, !is_sized && !tasks[at].is_local)
    };
    let is_better = cost(other, one) < cost(one, other);
    Some(if is_better { other } else { one })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// The percentage of connections that each task gets. The first task is local.
    fn shares<const N: usize>(sizes: [u32; N], stay_open: bool) -> [usize; N] {
        let tasks = (0..).zip(sizes).map(|(at, size)| Candidate {
            size,
            is_local: at == 0,
        });
        let tasks: Vec<_> = tasks.collect();
        let (mut counts, mut rng) = ([0; N], ChaCha8Rng::seed_from_u64(1));
        for _ in 0..100_000 {
            let open = |at: usize| if stay_open { counts[at] } else { 0 };
            let chosen = choose(&tasks, open, &mut rng).unwrap();
            counts[chosen] += 1;
        }
        counts.map(|count| (count + 500) / 1_000)
    }

    /// The order of the attempts if all of them fail.
    fn order(prefer: Prefer, tasks: &[Location]) -> Vec<Location> {
        let mut attempts = Attempts::new(tasks.to_vec(), |task| prefer.rank(*task));
        std::iter::from_fn(|| attempts.take(|_| Some(0))).collect()
    }

    #[test]
    fn preferred_tasks_are_tried_before_all_others() {
        use Location::{Node, OtherSite, Site};
        let tasks = [OtherSite, Site, Node];
        assert_eq!(order(Prefer::WholeSite, &tasks), [Site, Node, OtherSite]);
        assert_eq!(order(Prefer::Site, &tasks), [Site, Node, OtherSite]);
        let tasks = [Site, OtherSite];
        assert_eq!(order(Prefer::OtherSites, &tasks), [OtherSite, Site]);
        assert_eq!(order(Prefer::Site, &[]), []);
    }

    #[test]
    fn many_broken_tasks_at_this_site_do_not_hide_another_site() {
        let mut tasks = vec![Location::Site; 20];
        tasks.push(Location::OtherSite);
        let order = order(Prefer::Site, &tasks);
        assert_eq!(order[MAX_ATTEMPTS..], [Location::OtherSite]);
    }

    #[test]
    fn connections_are_shared_in_proportion_to_size() {
        for stay_open in [false, true] {
            assert_eq!(shares([100, 300, 1_600], stay_open), [5, 15, 80]);
        }
    }

    #[test]
    fn tasks_are_equal_unless_all_have_a_size() {
        assert_eq!(shares([0, 2_000], true), [50, 50]);
        assert_eq!(shares([0, 0], false), [100, 0]);
        assert_eq!(shares([0], false), [100]);
        assert_eq!(choose(&[], |_| 0, &mut rand::rng()), None);
    }
}
