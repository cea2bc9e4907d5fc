//! The jobs of a snapshot that a run affected.

use std::fmt::Write as _;

use serde::Serialize;
use starling_sorted::SortedMap;

use super::stats::number;
use super::table::printable;
use super::{Report, Run};
use crate::case::Case;
use crate::sim::Finished;

/// A job that lost a task or started one.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Affected {
    job: String,
    /// Number of task instances that started.
    starts: u32,
    /// The longest time for which one of its tasks ran nowhere, in seconds.
    downtime: f64,
}

impl Run {
    /// Measures a run that began in a snapshot, with the names of the case's jobs.
    pub(crate) fn of_snapshot<'a>(
        case: &Case,
        finished: Finished,
        names: impl Iterator<Item = &'a str>,
    ) -> Self {
        let mut starts: SortedMap<u32, u32> = SortedMap::new();
        for task in &finished.outcome.tasks {
            *starts.entry(task.job).or_default() += task.starts;
        }
        let jobs = (0..).zip(names).map(|(job, name)| Affected {
            job: name.to_owned(),
            starts: starts.get(&job).copied().unwrap_or(0),
            downtime: finished.gaps.get(&job).map_or(0.0, |it| it.as_secs_f64()),
        });
        let affected = jobs
            .filter(|it| it.starts > 0 || it.downtime > 0.0)
            .collect();
        let mut run = Self::new(case, finished.outcome).with_replicas(finished.replicas);
        // No invariant is checked, and no task is submitted.
        run.measures
            .forget(&["violations", "waiting_mean", "waiting_p99"]);
        run.measures.affected = Some(affected);
        run
    }
}

impl Report {
    /// Lists the affected jobs of each policy, with the worst values of its runs. Empty without a snapshot.
    pub(super) fn affected(&self) -> String {
        let mut text = String::new();
        for policy in &self.policies {
            let runs = Vec::from_iter(policy.runs.iter().flat_map(|it| &it.measures.affected));
            let mut jobs: SortedMap<&str, (usize, u32, f64)> = SortedMap::new();
            for job in runs.iter().copied().flatten() {
                let (seeds, starts, down) = jobs.entry(&job.job).or_default();
                (*seeds, *starts, *down) =
                    (*seeds + 1, job.starts.max(*starts), job.downtime.max(*down));
            }
            if !runs.is_empty() {
                let none = if jobs.is_empty() { " no job" } else { "" };
                let _ = writeln!(text, "affected with {}:{none}", printable(&policy.name));
            }
            let width = jobs
                .keys()
                .map(|job| job.chars().count())
                .max()
                .unwrap_or(0);
            for (job, (seeds, starts, down)) in jobs {
                let (job, down, all) = (printable(job), number(down), runs.len());
                let _ = writeln!(
                    text,
                    "  {job:<width$}  in {seeds} of {all} runs, task starts: {starts}, longest downtime: {down} s"
                );
            }
        }
        text
    }
}
