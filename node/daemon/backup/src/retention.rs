//! Which snapshots are deleted. Runs on both sides of a partition may share the repository, and any run may die.
//!
//! A run writes its start marker before it lists the manifests whose archives it may reuse. Retention deletes manifests,
//! lists the snapshots again, and deletes archives only if that list shows no other run in progress.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use starling_sorted::{Order as _, SortedSet};

/// A run is cancelled after this time.
pub const RUN_TIMEOUT: Duration = Duration::from_hours(7 * 24);
/// A run of this age has ended, also if the clocks differ.
const MAX_RUN_AGE_MS: u64 = RUN_TIMEOUT.as_secs() * 1_000 + 86_400_000;
/// The suffix of each period, and the format of a time that is the same within it.
const PERIODS: [(&str, &str); 6] = [
    ("h", "%F %H"),
    ("d", "%F"),
    ("w", "%G %V"),
    ("m", "%Y %m"),
    ("y", "%Y"),
    ("", "%F %T %f"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Start,
    Archive,
    Manifest,
}

impl Part {
    pub(crate) const ALL: [Self; 3] = [Self::Start, Self::Archive, Self::Manifest];

    pub(crate) const fn tag(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Archive => "archive",
            Self::Manifest => "manifest",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Snapshot {
    pub id: String,
    /// For a manifest, one more than those that existed when its run began. It orders the backups, whatever the clocks
    /// were. It is 0 for those of 0.4.0.
    pub number: u64,
    pub at_ms: u64,
    pub host: String,
    pub part: Part,
    pub run: String,
}

/// A manifest, as far as retention needs it.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    pub snapshot: String,
    pub run: String,
    /// See [`Snapshot::number`].
    pub number: u64,
    pub at_ms: u64,
    pub is_complete: bool,
    pub archives: BTreeSet<String>,
}

/// The number of the manifest of a run that has found these snapshots.
pub fn next_number(snapshots: &[Snapshot]) -> u64 {
    let last = snapshots.iter().map(|snapshot| snapshot.number).max();
    last.unwrap_or(0).saturating_add(1)
}

/// Sorts snapshots so that the manifest of the latest backup is last.
pub fn sort(snapshots: &mut [Snapshot]) {
    snapshots.order_by_key(|snapshot| (snapshot.number, snapshot.at_ms));
}

/// For each kind of period, the number of latest periods whose last backup is retained.
#[derive(Clone, Debug)]
pub struct Keep(Vec<(usize, &'static str)>);

#[derive(Debug, thiserror::Error)]
#[error("expected counts with an optional unit h, d, w, m or y")]
pub struct InvalidKeep;

impl FromStr for Keep {
    type Err = InvalidKeep;

    fn from_str(text: &str) -> Result<Self, InvalidKeep> {
        let rules = text.split(',').map(|item| {
            let (count, format) = PERIODS
                .iter()
                .find_map(|(unit, format)| Some((item.trim().strip_suffix(unit)?, *format)))?;
            Some((
                count.parse::<u16>().ok().filter(|it| *it > 0)?.into(),
                format,
            ))
        });
        rules.collect::<Option<_>>().map(Self).ok_or(InvalidKeep)
    }
}

impl Keep {
    /// The manifests to delete. That of the `own` run stays, as does the latest complete one.
    pub fn expired(&self, commits: &[Commit], own: &str, time_zone: &str) -> Vec<String> {
        let zone = TimeZone::get(time_zone).unwrap_or(TimeZone::UTC);
        let mut newest = Vec::from_iter(commits);
        newest.order_by_key(|it| std::cmp::Reverse((it.number, it.at_ms, &it.run)));
        let mut retained = SortedSet::from([own]);
        retained.extend(newest.iter().find(|it| it.is_complete).map(|it| &*it.run));
        for (count, format) in &self.0 {
            let mut periods = SortedSet::new();
            let period = |it: &Commit| {
                Timestamp::from_millisecond(it.at_ms.cast_signed())
                    .map(|at| zone.to_datetime(at).strftime(format).to_string())
                    .ok()
            };
            retained.extend(
                newest
                    .iter()
                    .filter(|it| periods.insert(period(it)))
                    .take(*count)
                    .map(|it| &*it.run),
            );
        }
        commits
            .iter()
            .filter(|it| !retained.contains(&*it.run))
            .map(|it| it.snapshot.clone())
            .collect()
    }
}

/// The snapshots that no manifest needs and that no run in progress could need. `host` has no run in progress.
pub fn unreferenced(
    snapshots: &[Snapshot],
    commits: &[Commit],
    host: &str,
    now_ms: u64,
) -> Vec<String> {
    let is_old = |it: &Snapshot| it.at_ms.saturating_add(MAX_RUN_AGE_MS) < now_ms;
    let starts = || snapshots.iter().filter(|it| it.part == Part::Start);
    let has_ended = |start: &Snapshot| {
        start.host == host
            || is_old(start)
            || commits.iter().any(|it| it.run == start.run)
            || starts().any(|it| it.host == start.host && it.at_ms > start.at_ms)
    };
    if !starts().all(has_ended) {
        return Vec::new();
    }
    // A list that was made while a run began may lack its marker.
    let seen = SortedSet::from_iter(starts().map(|it| &it.run));
    let needed = SortedSet::from_iter(
        commits
            .iter()
            .flat_map(|it| it.archives.iter().chain([&it.snapshot])),
    );
    let stays = |it: &Snapshot| {
        needed.contains(&it.id) || !(seen.contains(&it.run) || it.host == host || is_old(it))
    };
    let runs = SortedSet::from_iter(snapshots.iter().filter(|it| stays(it)).map(|it| &it.run));
    let unused = snapshots.iter().filter(|it| match it.part {
        Part::Start => !runs.contains(&it.run),
        _ => !stays(it),
    });
    unused.map(|it| it.id.clone()).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn each_period_retains_its_last_backup() {
        let commit = |day: u64| Commit {
            snapshot: day.to_string(),
            run: day.to_string(),
            at_ms: day * DAY_MS,
            is_complete: day <= 40,
            ..Commit::default()
        };
        let commits = Vec::from_iter((0..70).map(commit));
        let expired = "2d, 2w,3m"
            .parse::<Keep>()
            .unwrap()
            .expired(&commits, "5", "UTC");
        // Day 66 is a Sunday, and days 30 and 58 end a month.
        assert_eq!(
            Vec::from_iter((0..70).filter(|it: &u64| !expired.contains(&it.to_string()))),
            [5, 30, 40, 58, 66, 68, 69]
        );
        for text in ["", "0d", "7x", "d", "7d,", "-1"] {
            assert!(text.parse::<Keep>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_backup_with_a_date_in_the_future_displaces_no_later_one() {
        let commit = |number: u64, day: u64| Commit {
            snapshot: number.to_string(),
            run: number.to_string(),
            number,
            at_ms: day * DAY_MS,
            is_complete: true,
            ..Commit::default()
        };
        let commits = [commit(1, 400), commit(2, 2), commit(3, 3)];
        let keep: Keep = "2".parse().unwrap();
        assert_eq!(keep.expired(&commits, "3", "UTC"), ["1"]);
    }

    /// The state of one node's run between two calls of restic.
    #[derive(Default)]
    struct Run {
        step: u32,
        commit: Commit,
        doomed: Vec<String>,
    }

    #[derive(Default)]
    struct Model {
        snapshots: Vec<Snapshot>,
        commits: Vec<Commit>,
        now_ms: u64,
    }

    impl Model {
        fn add(&mut self, host: &str, part: Part, run: &str) -> String {
            let id = self.now_ms.to_string();
            self.snapshots.push(Snapshot {
                id: id.clone(),
                number: 0,
                at_ms: self.now_ms,
                host: host.into(),
                part,
                run: run.into(),
            });
            id
        }

        fn advance(&mut self, host: &str, run: &mut Run) {
            self.now_ms += 1;
            if let Some(id) = run.doomed.pop() {
                self.snapshots.retain(|it| it.id != id);
                return self.commits.retain(|it| it.snapshot != id);
            }
            let commit = &mut run.commit;
            match run.step % 6 {
                0 => {
                    *commit = Commit {
                        run: format!("run {}", self.now_ms),
                        at_ms: self.now_ms,
                        ..Commit::default()
                    };
                    self.add(host, Part::Start, &commit.run);
                }
                1 => commit.archives.extend(
                    self.commits
                        .last()
                        .and_then(|it| it.archives.last())
                        .cloned(),
                ),
                2 => drop(
                    commit
                        .archives
                        .insert(self.add(host, Part::Archive, &commit.run)),
                ),
                3 => {
                    commit.snapshot = self.add(host, Part::Manifest, &commit.run);
                    self.commits.push(commit.clone());
                }
                4 => {
                    run.doomed =
                        "1".parse::<Keep>()
                            .unwrap()
                            .expired(&self.commits, &commit.run, "UTC")
                }
                _ => run.doomed = unreferenced(&self.snapshots, &self.commits, host, self.now_ms),
            }
            run.step += 1;
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn every_manifest_keeps_its_archives_through_concurrent_runs_and_crashes(steps in prop::collection::vec((0..3_usize, 1..9_u32, 0..8_u32), 0..60)) {
            let (mut model, mut runs, mut has_committed) = (Model::default(), <[Run; 3]>::default(), false);
            for (host, calls, crash) in steps {
                for _ in 0..calls {
                    model.advance(&host.to_string(), &mut runs[host]);
                    prop_assert!(!has_committed || !model.commits.is_empty());
                    has_committed = !model.commits.is_empty();
                    for archive in model.commits.iter().flat_map(|it| &it.archives) {
                        prop_assert!(model.snapshots.iter().any(|it| it.id == *archive));
                    }
                }
                if crash == 0 {
                    runs[host] = Run::default();
                }
            }
            model.now_ms += 2 * MAX_RUN_AGE_MS;
            let mut last = Run::default();
            while last.step < 6 || !last.doomed.is_empty() {
                model.advance("0", &mut last);
            }
            prop_assert!(model.snapshots.len() <= 5, "{:?}", model.snapshots);
        }
    }
}
