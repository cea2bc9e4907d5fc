//! The acting owner's supervision of jobs with sizing settings.
//!
//! A timer evaluates the hosts' reports. Missing reports never count as zero load: capacity is given back only while every
//! running task and every live ingress reports. A new acting owner starts without measurements, so it may grow a service at
//! once, and shrinks nothing for a minute.

mod apply;
mod backlog;
mod deadline;
mod meters;
mod record;
mod scale_in;
mod service;
mod settings;
mod sizes;
mod sleep;
#[cfg(test)]
mod tests;
mod waves;

use std::time::Duration;

use starling_placement::Resources;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, PerformanceTarget, Time, labels};

use super::workloads::updates::has_quorum;
use crate::context::Ctx;
use crate::job::{Job, TaskState};
use crate::sizing::estimate::SizeMeasurement;
use meters::Meters;
use record::Record;
use service::Scaler;
pub(super) use settings::retargeted;

pub(super) use sizes::choose_first_size;

/// The jobs with sizing settings for which this node acts.
#[derive(Debug, Default)]
pub(super) struct Targets {
    jobs: SortedMap<JobId, Supervision>,
    measured: Vec<SizeMeasurement>,
}

/// The soft state of one job.
#[derive(Debug, Default)]
struct Supervision {
    meters: Meters,
    record: Record,
    /// The controller of a `p95` or `rate` target.
    scaler: Option<Scaler>,
    backlog: backlog::Backlog,
    /// Since when the service is known to have been idle.
    idle_since: Option<Time>,
    /// When its host is next asked to keep its capacity.
    next_reserve: Time,
    /// When missing reports are recorded as the reason why nothing is given back. It is repeated every hour.
    explains_at: Option<Time>,
    /// The stragglers that were moved.
    moved: SortedSet<u32>,
    /// The size with which tasks were placed when this owner began to act, in millicores.
    first_cpu: u32,
    /// The number and the total size of the tasks when the sizes that hosts choose were last recorded as a decision.
    logged: (u32, Resources),
}

impl Supervision {
    /// Whether this owner may act on the absence of load.
    fn may_give_back(&mut self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let is_reported = Self::is_fully_reported(job, &self.meters, ctx);
        let can_shrink = self.scaler.is_some() || job.spec.sizing.sleep_after_ms.is_some();
        self.note_reports(
            can_shrink && job.counts.running > 0 && !is_reported,
            ctx.now,
        );
        is_reported
    }

    /// Whether this owner sees all the load of a service.
    fn is_fully_reported(job: &Job, meters: &Meters, ctx: &Ctx<'_>) -> bool {
        let sizing = &job.spec.sizing;
        let needs_traffic = sizing.sleep_after_ms.is_some()
            || matches!(sizing.target, Some(PerformanceTarget::P95(_)));
        let mut running = job
            .placed()
            .filter(|(_, task)| task.state == TaskState::Running && task.leaves_at.is_none());
        let sources = meters.sources();
        let mut members = ctx
            .gossip
            .members()
            .filter(|member| needs_traffic && member.state.is_live());
        let is_heard = |node: &NodeId, fixed: &starling_wire::NodeStatic| {
            let is_ingress = job.spec.is_published() && fixed.labels.contains_key(labels::INGRESS);
            !is_ingress || sources.contains(node)
        };
        has_quorum(job, ctx)
            && running.all(|(index, task)| {
                meters
                    .current(index, task)
                    .is_some_and(|meter| meter.is_fresh())
            })
            && members.all(|member| {
                member
                    .fixed
                    .is_some_and(|fixed| is_heard(&member.node, fixed))
            })
    }

    /// Records why a service keeps its capacity, once reports have been missing for a minute.
    fn note_reports(&mut self, are_missing: bool, now: Time) {
        let due = self.explains_at.unwrap_or(now + Duration::from_secs(60));
        self.explains_at = are_missing.then_some(due);
        if are_missing && due <= now {
            self.explains_at = Some(now + Duration::from_secs(3_600));
            let text = "keeps its capacity: a node does not report or is unreachable";
            self.record.add_decision(now, text.to_owned());
        }
    }

    /// Nothing is given back until the load has been seen for the whole hold time again.
    fn interrupt(&mut self) {
        self.idle_since = None;
        self.backlog.controller.interrupt();
        if let Some(scaler) = &mut self.scaler {
            scaler.interrupt();
        }
    }
}

impl Targets {
    pub(super) fn forget(&mut self, job: JobId) {
        self.jobs.remove(&job);
    }

    fn of(&mut self, job: &Job) -> &mut Supervision {
        self.jobs.entry(job.id).or_insert_with(|| Supervision {
            first_cpu: job.spec.need.cpu,
            ..Supervision::default()
        })
    }
}

/// Whether this node supervises a job. A scheduled job has no tasks of its own.
fn is_supervised(job: &Job, me: NodeId) -> bool {
    job.actor == me && !job.spec.sizing.is_default() && job.spec.schedule.is_none()
}
