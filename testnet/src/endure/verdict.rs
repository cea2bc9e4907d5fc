//! Compares the results of acknowledged jobs with their expected exit codes.

use std::fmt;
use std::time::{Duration, Instant};

use starling_api::{Client, Event, EventKind, JobSummary};
use starling_sorted::SortedMap;

use crate::bench::error::BenchError;

/// Interval between checks for whether all jobs have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of failures printed per category.
const SHOWN: usize = 20;

/// An acknowledged job and the expected exit code of its task.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) id: String,
    pub(super) code: i32,
}

/// Number of completion events per job and per task.
#[derive(Debug, Default)]
pub(super) struct Completions {
    jobs: SortedMap<String, u32>,
    tasks: SortedMap<String, u32>,
    missed: u32,
    /// Whether the event stream closed early.
    pub(super) cut_short: bool,
}

impl Completions {
    pub(super) fn note(&mut self, event: &Event) {
        let (reported, of) = match event.kind {
            EventKind::JobFinished => (&mut self.jobs, &event.job),
            EventKind::TaskEnded => (&mut self.tasks, &event.task),
            _ => return self.missed += 1,
        };
        if let Some(id) = of {
            *reported.entry(id.clone()).or_default() += 1;
        }
    }
}

/// Result of the endurance test.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    acknowledged: usize,
    /// Jobs that the cluster no longer knows.
    lost: Vec<String>,
    /// Unfinished jobs, with their progress.
    open: Vec<String>,
    /// Jobs with an unexpected result, with details.
    wrong: Vec<String>,
    /// Jobs and tasks whose completion was reported more than once.
    twice: Vec<String>,
    /// Number of jobs whose completion never reached the continuous subscriber.
    unreported: usize,
    missed: u32,
    cut_short: bool,
}

impl Verdict {
    /// Waits until all jobs have finished or `patience` has elapsed, then checks each result.
    pub(super) async fn find(
        client: &Client,
        jobs: Vec<Job>,
        timeout: Duration,
    ) -> Result<Self, BenchError> {
        let began = Instant::now();
        let known = loop {
            let known = client.jobs().await?.items;
            let known: SortedMap<String, JobSummary> =
                known.into_iter().map(|job| (job.id.clone(), job)).collect();
            let is_finished = |job: &Job| known.get(&job.id).is_some_and(|job| job.state.is_over());
            if jobs.iter().all(is_finished) || began.elapsed() > timeout {
                break known;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let mut verdict = Self {
            acknowledged: jobs.len(),
            ..Self::default()
        };
        for job in jobs {
            let Some(summary) = known.get(&job.id) else {
                verdict.lost.push(job.id);
                continue;
            };
            if !summary.state.is_over() {
                let (pending, starting) = (summary.pending, summary.starting);
                verdict.open.push(format!(
                    "{}: {pending} pending, {starting} starting, {} running, acting owner {}",
                    job.id, summary.running, summary.owner.name
                ));
            } else if job.code != 0 || summary.succeeded != 1 {
                let detail = client.job(&job.id).await?;
                let task = detail.tasks.first();
                let code = task.and_then(|task| task.exit_code);
                if code != Some(job.code) {
                    let reason = task
                        .and_then(|task| task.reason.clone())
                        .unwrap_or_default();
                    let node = task
                        .and_then(|task| task.node.as_ref())
                        .map(|node| &node.name);
                    verdict.wrong.push(format!(
                        "{}: exit code {code:?} instead of {} on {node:?}: {reason}",
                        job.id, job.code
                    ));
                }
            }
        }
        verdict.unreported = verdict.acknowledged;
        Ok(verdict)
    }

    /// Adds the findings from the completion events.
    pub(super) fn with(mut self, ends: &Completions) -> Self {
        let reported = ends.jobs.iter().chain(&ends.tasks);
        let twice = reported.filter(|(_, times)| **times > 1);
        self.twice = twice
            .map(|(id, times)| format!("{id}: {times} times"))
            .collect();
        self.unreported = self.acknowledged.saturating_sub(ends.jobs.len());
        self.missed = ends.missed;
        self.cut_short = ends.cut_short;
        self
    }

    /// Returns whether the test passed.
    pub(super) fn holds(&self) -> bool {
        let faults = [&self.lost, &self.open, &self.wrong, &self.twice];
        self.acknowledged > 0 && !self.cut_short && faults.iter().all(|list| list.is_empty())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:>7} jobs acknowledged", self.acknowledged)?;
        for (what, list) in [
            ("lost", &self.lost),
            ("unfinished", &self.open),
            ("finished with an unexpected exit code", &self.wrong),
            ("completions reported more than once", &self.twice),
        ] {
            writeln!(f, "{:>7} {what}", list.len())?;
            for one in list.iter().take(SHOWN) {
                writeln!(f, "          {one}")?;
            }
        }
        writeln!(
            f,
            "{:>7} completions not reported to the subscriber",
            self.unreported
        )?;
        if self.missed > 0 {
            writeln!(f, "{:>7} times the subscriber fell behind", self.missed)?;
        }
        if self.cut_short {
            writeln!(
                f,
                "the event stream closed early, so completion events could not be verified"
            )?;
        }
        writeln!(f, "{}", if self.holds() { "passed" } else { "FAILED" })
    }
}

#[cfg(test)]
mod tests {
    use starling_api::NodeRef;

    use super::*;

    fn reported(kind: EventKind, id: &str) -> Event {
        Event {
            seq: 0,
            at_ms: 0,
            node: NodeRef {
                id: String::new(),
                name: String::new(),
            },
            kind,
            job: Some(id.to_owned()),
            task: Some(format!("{id}.0")),
            subject: None,
            message: String::new(),
        }
    }

    #[test]
    fn duplicate_completion_fails_and_missing_completion_is_counted() {
        let mut ends = Completions::default();
        ends.note(&reported(EventKind::JobFinished, "a"));
        ends.note(&reported(EventKind::TaskEnded, "a"));
        let verdict = || Verdict {
            acknowledged: 2,
            ..Verdict::default()
        };
        let well = verdict().with(&ends);
        assert!(well.holds());
        assert_eq!(well.unreported, 1);
        ends.note(&reported(EventKind::TaskEnded, "a"));
        let badly = verdict().with(&ends);
        assert!(
            !badly.holds() && badly.to_string().contains("a.0: 2 times"),
            "{badly}"
        );
        assert!(
            !Verdict::default().holds(),
            "a run without jobs must not pass"
        );
    }
}
