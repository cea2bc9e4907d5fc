//! Chooses the task for a connection.

use rand::{Rng, RngExt as _};

/// A ready task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    /// Its CPU in millicores; 0 if its job does not balance by size.
    pub(crate) size: u32,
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
