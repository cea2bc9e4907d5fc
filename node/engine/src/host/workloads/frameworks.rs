//! The host's part in offers and keep-alive. Owners normally end both; the host does so if they cannot.

use std::sync::Arc;
use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::batch::OFFER_TIMEOUT;
use starling_wire::{Epoch, JobFile, JobId, Launch, NodeId, Outcome, TaskId, Time, codec};

use crate::batch::LAUNCH_TIMEOUT;
use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::placements::Stage;
use crate::host::reporting::routing::is_reachable;

/// Interval at which the owners of jobs with `keep_alive` are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Frameworks {
    /// When offered placements are given up.
    offers: SortedSet<(Time, TaskId, Epoch)>,
    /// The input files of launches that have any.
    files: SortedMap<TaskId, Vec<JobFile>>,
    /// For each job with `keep_alive`, when one of its owners was last reachable.
    owned: SortedMap<JobId, Time>,
    next_check: Option<Time>,
}

impl Frameworks {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let offer = self.offers.first().map(|(at, ..)| *at);
        offer.into_iter().chain(self.next_check).min()
    }
}

impl Host {
    /// Registers a new or restored allocation.
    pub(in crate::host) fn watch_framework(&mut self, task: TaskId, epoch: Epoch, now: Time) {
        let Some(spec) = self.jobs.spec(&task.job) else {
            return;
        };
        let state = &mut self.workloads.frameworks;
        if spec.batch.offers {
            state
                .offers
                .insert((now + OFFER_TIMEOUT + LAUNCH_TIMEOUT, task, epoch));
        }
        if spec.batch.keep_alive_ms.is_some() {
            state.owned.insert(task.job, now);
            state.next_check.get_or_insert(now + CHECK_INTERVAL);
        }
    }

    fn is_offered(&self, task: TaskId, epoch: Epoch) -> bool {
        let held = self.held.get(&task);
        held.is_some_and(|held| held.epoch == epoch && *held.stage() == Stage::Leasing)
    }

    /// Starts an offered placement.
    pub(crate) fn on_launch(
        &mut self,
        from: NodeId,
        (task, epoch): (TaskId, Epoch),
        launch: Launch,
        ctx: &mut Ctx<'_>,
    ) {
        if !self.is_offered(task, epoch) || !self.is_owner(from, task) {
            return;
        }
        let (Some(entry), Some(held)) = (self.jobs.get(&task.job), self.held.get_mut(&task)) else {
            return;
        };
        let Some(spec) = entry.spec.as_ref().filter(|spec| spec.batch.offers) else {
            return;
        };
        held.advance(Stage::Starting);
        held.since = ctx.now;
        let start = Effect::Start {
            task,
            epoch,
            spec: Arc::new(launch.apply(spec)),
            note: codec::encode(&held.row(Some(entry))),
            lease: None,
        };
        if !launch.files.is_empty() {
            self.workloads.frameworks.files.insert(task, launch.files);
        }
        self.start(start, ctx);
    }

    /// The input files of the launches that have an allocation here.
    pub(crate) fn launch_files(&self) -> impl Iterator<Item = &JobFile> {
        self.workloads.frameworks.files.values().flatten()
    }

    pub(in crate::host) fn forget_launch(&mut self, task: TaskId) {
        self.workloads.frameworks.files.remove(&task);
    }

    pub(in crate::host) fn framework_tick(&mut self, ctx: &mut Ctx<'_>) {
        while let Some((at, task, epoch)) = self.workloads.frameworks.offers.first().copied()
            && at <= ctx.now
        {
            self.workloads.frameworks.offers.pop_first();
            if self.is_offered(task, epoch) {
                self.stop(task, Outcome::Evicted, ctx);
            }
        }
        let next_check = &mut self.workloads.frameworks.next_check;
        if next_check.take_if(|at| *at <= ctx.now).is_some() {
            self.stop_unowned(ctx);
        }
    }

    /// Stops the tasks of jobs whose owners have all been unreachable for their `keep_alive`.
    fn stop_unowned(&mut self, ctx: &mut Ctx<'_>) {
        let mut owned = std::mem::take(&mut self.workloads.frameworks.owned);
        owned.retain(|job, last| {
            let Some(span) = self.jobs.spec(job).and_then(|spec| spec.batch.keep_alive()) else {
                return false;
            };
            let is_reported = self
                .held
                .of_job(*job)
                .any(|(_, it)| is_reachable(&it.owner(), ctx));
            if is_reported || self.first_reachable_owner(*job, ctx).is_some() {
                *last = ctx.now;
            } else if *last + span <= ctx.now {
                let tasks: Vec<TaskId> = self.held.of_job(*job).map(|(task, _)| *task).collect();
                for task in tasks {
                    let reason = "no owner was reachable for the job's `keep_alive`";
                    self.stop(task, Outcome::Moved(reason.to_owned()), ctx);
                }
            }
            true
        });
        let state = &mut self.workloads.frameworks;
        state.next_check = (!owned.is_empty()).then(|| ctx.now + CHECK_INTERVAL);
        state.owned = owned;
    }
}
