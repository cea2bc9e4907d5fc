//! The requests to both versions during one stage of an update.

use std::time::Duration;

use starling_placement::sizing::RequestCounts;
use starling_placement::sizing::canary::{Regression, Sample, regression};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::sizing::{SizingMessage, UsageReport};
use starling_wire::{Epoch, JobId, NodeId, PerformanceTarget, TaskId, Time};

use super::rollout::has_passed;
use crate::context::Ctx;
use crate::job::Job;
use crate::owner::Owner;

/// Interval at which hosts are asked for their requests.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of hosts of each version that are asked.
const MAX_HOSTS: usize = 32;
/// Time after which the samples begin again, so that a long stage does not hide a late regression.
const WINDOW: Duration = Duration::from_secs(3_600);

/// The state of a stage that only the acting owner has.
#[derive(Debug, Default)]
pub(super) struct Trial {
    /// Since when all tasks of the stage have been ready.
    pub(super) ended: Option<Time>,
    next_request: Time,
    window_end: Time,
    /// The last counts of each placement. Its first report is only a baseline.
    last: SortedMap<(TaskId, Epoch), RequestCounts>,
    new: Sample,
    old: Sample,
}

impl Trial {
    fn verdict(&self) -> Option<String> {
        Some(match regression(&self.new, &self.old)? {
            Regression::Errors(new, old) => format!(
                "{:.1}% of the requests to the new version failed, against {:.1}% of those to the old one",
                100.0 * new,
                100.0 * old
            ),
            Regression::Rejections(new, old) => format!(
                "{:.1}% of the requests to the new version got a 4xx status, against {:.1}% of those to the old one",
                100.0 * new,
                100.0 * old
            ),
            Regression::P95(new, old) => format!(
                "the p95 of the new version is {}ms, against {}ms of the old one",
                new.as_millis(),
                old.as_millis()
            ),
        })
    }
}

/// The hosts of a job's ready tasks, those of the latest first.
fn hosts(job: &Job) -> SortedSet<NodeId> {
    let ready = job
        .placed()
        .filter_map(|(_, it)| it.ready_since.zip(it.node));
    let ready = SortedSet::from_iter(ready).into_iter().rev().map(|it| it.1);
    ready.take(MAX_HOSTS).collect()
}

impl Owner {
    /// Measures both versions of a staged update. Returns the reason if the new one is clearly worse.
    pub(super) fn judge_requests(
        &mut self,
        id: JobId,
        before: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Option<String> {
        let job = self.jobs.get(&id).filter(|it| it.spec.stages().is_some())?;
        let trial = self.workloads.updates.trials.entry(id).or_default();
        if trial.window_end <= ctx.now {
            *trial = Trial {
                ended: trial.ended,
                window_end: ctx.now + WINDOW,
                ..Trial::default()
            };
        }
        if ctx.now < trial.next_request {
            return None;
        }
        trial.next_request = ctx.now + MEASURE_INTERVAL;
        for job in [job, self.jobs.get(&before)?] {
            for host in hosts(job) {
                ctx.send(host, SizingMessage::Measure(job.id).into());
            }
        }
        trial.verdict()
    }

    /// Adds a host's reports to the trial in which their job takes part, if any.
    pub(in crate::owner) fn sample_requests(
        &mut self,
        from: NodeId,
        id: JobId,
        reports: &[UsageReport],
        now: Time,
    ) -> Option<()> {
        let job = self.jobs.get(&id)?;
        let update = if job.is_updating() {
            job
        } else {
            self.workloads.successor(id, &self.jobs)?
        };
        // With a target, late requests are counted together with those that got no response.
        let has_target = [update.id, update.spec.replaces?]
            .iter()
            .filter_map(|it| self.jobs.get(it))
            .any(|it| matches!(it.spec.sizing.target, Some(PerformanceTarget::P95(_))));
        let trial = self.workloads.updates.trials.get_mut(&update.id)?;
        let sample = if update.id == id {
            &mut trial.new
        } else {
            &mut trial.old
        };
        for report in reports {
            let is_warm = job.task(report.index).is_some_and(|it| {
                (it.node, it.epoch) == (Some(from), report.epoch)
                    && has_passed(it, update.watch(), now)
            });
            let key = (job.task_id(report.index), report.epoch);
            let Some(last) = is_warm
                .then(|| trial.last.insert(key, report.counts))
                .flatten()
            else {
                continue;
            };
            let counts = report.counts.since(last);
            let errors = counts
                .errors
                .saturating_add(if has_target { 0 } else { counts.slow });
            sample.requests = sample.requests.saturating_add(counts.done);
            sample.errors = sample.errors.saturating_add(errors);
            sample.rejected = sample.rejected.saturating_add(counts.rejected);
            sample.latencies.add(&report.latencies);
        }
        Some(())
    }
}
