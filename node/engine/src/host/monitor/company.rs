//! The classes of the tasks that shared the host during a span.

use std::collections::VecDeque;
use std::time::Duration;

use starling_placement::ClassId;
use starling_sorted::SortedMap;
use starling_wire::Time;

/// Number of starts and exits that are remembered. The neighbours of a span with more are unknown.
const MAX_CHANGES: usize = 256;
/// The neighbours of a shorter span are not computed, because its duration is mostly startup time.
const MIN_SPAN: Duration = Duration::from_secs(3);
/// Neighbours are suspected of causing a failure if they met the task at most this long before it.
const FAILURE_WINDOW: Duration = Duration::from_secs(15);
/// A failure with more suspected classes is not attributed.
const MAX_SUSPECTS: usize = 3;

/// The mean number of other tasks of each class during a span.
pub(crate) type Neighbours = Vec<(ClassId, f64)>;

/// The running tasks by class, and their recent starts and exits.
#[derive(Debug, Default)]
pub(super) struct Company {
    running: SortedMap<ClassId, u32>,
    /// Time, class and whether a task started, oldest first.
    changes: VecDeque<(Time, ClassId, bool)>,
    /// Time of the last change that was dropped from `changes`.
    dropped: Option<Time>,
}

impl Company {
    /// Records that a task started or exited.
    pub(super) fn change(&mut self, class: ClassId, started: bool, now: Time) {
        let count = self.running.entry(class).or_default();
        *count = if started {
            count.saturating_add(1)
        } else {
            count.saturating_sub(1)
        };
        if *count == 0 {
            self.running.remove(&class);
        }
        if self.changes.len() >= MAX_CHANGES {
            self.dropped = self.changes.pop_front().map(|(at, ..)| at);
        }
        self.changes.push_back((now, class, started));
    }

    /// Whether a task started or exited after `time`.
    pub(super) fn has_changed_since(&self, time: Time) -> bool {
        self.changes.back().is_some_and(|(at, ..)| *at > time)
    }

    /// The number of running tasks.
    pub(super) fn tasks(&self) -> u32 {
        self.running.values().sum()
    }

    /// The neighbours of a running task of `class` since `from`, if they are known.
    pub(super) fn neighbours(&self, class: ClassId, from: Time, now: Time) -> Option<Neighbours> {
        (now.since(from) >= MIN_SPAN).then(|| self.during(class, from, now))?
    }

    fn during(&self, class: ClassId, from: Time, now: Time) -> Option<Neighbours> {
        if self.dropped.is_some_and(|at| at > from) || now <= from {
            return None;
        }
        let mut tasks: SortedMap<ClassId, f64> = self
            .running
            .iter()
            .map(|(class, count)| (*class, f64::from(*count)))
            .collect();
        *tasks.entry(class).or_default() -= 1.0;
        for (at, class, started) in self.changes.iter().rev().take_while(|(at, ..)| *at > from) {
            let before = at.since(from).div_duration_f64(now.since(from));
            *tasks.entry(*class).or_default() += if *started { -before } else { before };
        }
        tasks.retain(|_, mean| *mean > 1e-6);
        (!tasks.contains_key(&ClassId::default())).then(|| tasks.into_iter().collect())
    }

    /// The classes that may have caused the failure of a task that began at `started`. The list is empty if the task
    /// failed alone soon after its start. `None` if the failure cannot be attributed.
    pub(super) fn suspects(
        &self,
        class: ClassId,
        started: Time,
        now: Time,
    ) -> Option<Vec<ClassId>> {
        let is_recent = |at: Time| now.since(at) <= FAILURE_WINDOW;
        let changes = self.changes.iter().rev();
        let arrivals = changes
            .take_while(|(at, ..)| *at > started && is_recent(*at))
            .filter(|(.., started)| *started);
        let mut suspects: Vec<ClassId> = arrivals.map(|(_, class, _)| *class).collect();
        if is_recent(started) {
            suspects.extend(
                self.during(class, started, now)?
                    .into_iter()
                    .map(|(class, _)| class),
            );
        } else if suspects.is_empty() {
            return None;
        }
        suspects.sort_unstable();
        suspects.dedup();
        (suspects.len() <= MAX_SUSPECTS && !suspects.contains(&ClassId::default()))
            .then_some(suspects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    const A: ClassId = ClassId(1);
    const B: ClassId = ClassId(2);
    const C: ClassId = ClassId(3);

    fn company(changes: &[(u64, ClassId, bool)]) -> Company {
        let mut company = Company::default();
        for (second, class, started) in changes {
            company.change(*class, *started, at(*second));
        }
        company
    }

    #[test]
    fn neighbours_count_for_their_share_of_the_span() {
        let company = company(&[
            (0, B, true),
            (4, A, true),
            (6, B, false),
            (8, A, true),
            (8, C, true),
        ]);
        assert_eq!(
            company.neighbours(A, at(4), at(12)),
            Some(vec![(A, 0.5), (B, 0.25), (C, 0.5)])
        );
        assert_eq!(company.neighbours(C, at(8), at(12)), Some(vec![(A, 2.0)]));
        assert_eq!(company.neighbours(C, at(10), at(12)), None);
    }

    #[test]
    fn a_span_with_too_many_changes_has_unknown_neighbours() {
        let mut company = company(&[(0, A, true)]);
        for change in 0..2 * MAX_CHANGES {
            company.change(B, change % 2 == 0, at(5));
        }
        assert_eq!(company.changes.len(), MAX_CHANGES);
        assert_eq!(company.neighbours(A, at(0), at(20)), None);
        assert_eq!(company.neighbours(A, at(5), at(20)), Some(Vec::new()));
    }

    #[test]
    fn a_failure_is_attributed_only_to_new_neighbours() {
        let company = company(&[(0, A, true), (2, B, true), (100, C, true)]);
        assert_eq!(company.suspects(A, at(0), at(101)), Some(vec![C]));
        assert_eq!(company.suspects(C, at(100), at(101)), Some(vec![A, B]));
        assert_eq!(company.suspects(A, at(0), at(200)), None);
        assert_eq!(
            self::company(&[(0, A, true)]).suspects(A, at(0), at(1)),
            Some(Vec::new())
        );
    }
}
