//! Staged updates: the user's promotions, and the check that no update passes a stage without one.

use starling_engine::Command;
use starling_wire::{JobId, NodeId};

use super::job;
use super::plan::Step;
use super::run::{Run, Verdict};

impl<'a> Run<'a> {
    /// The staged updates in progress, each with its acting owner and its job in the plan.
    fn staged_updates(&self) -> Vec<(NodeId, JobId, u32)> {
        let jobs = self.world.live().flat_map(|it| {
            it.engine
                .iter()
                .flat_map(|it| it.jobs())
                .map(|job| (it.node, job))
        });
        let staged = jobs.filter(|(node, job)| {
            job.actor == *node && job.is_updating() && job.spec.stages().is_some()
        });
        staged
            .filter_map(|(node, job)| Some((node, job.id, job::number_of(&job.spec)?)))
            .collect()
    }

    fn promote_update(&mut self, node: NodeId, job: JobId) -> starling_engine::RequestId {
        self.history.promoted.insert(job);
        self.world
            .command(node, Command::Promote { job, all: false })
    }

    pub(super) fn promote_stage(&mut self, step: &'a Step) {
        for (node, job, _) in self
            .staged_updates()
            .into_iter()
            .filter(|it| Some(it.2) == step.job)
        {
            let request = self.promote_update(node, job);
            self.requests.insert(request, step);
        }
    }

    /// At the end of a run, the user promotes each stage that waits.
    pub(super) fn promote_waiting(&mut self) {
        for (node, job, _) in self.staged_updates() {
            let reason = self.world.engine(node).and_then(|it| it.update_reason(job));
            if reason.is_some_and(|it| it.ends_with(starling_wire::update_options::PROMOTION_WAIT))
            {
                self.promote_update(node, job);
            }
        }
    }

    /// Without a promotion, an update neither completes nor leaves its first wave.
    pub(super) fn check_stages(&self) -> Vec<(&'static str, Verdict)> {
        let mut verdicts = Vec::new();
        for (machine, task, runs) in self.world.processes() {
            let Some(stages) = runs
                .spec
                .stages()
                .filter(|it| it.promote_ms.is_none() && !self.history.promoted.contains(&task.job))
            else {
                continue;
            };
            let rests = self.world.live().any(|it| {
                !stages
                    .waves
                    .iter()
                    .all(|wave| wave.met_by(&it.fixed.labels))
            });
            let is_complete = self.world.records(task.job).any(|it| it.1.update.complete);
            let problem = match stages.waves.first() {
                Some(wave) if !is_complete && !wave.met_by(&machine.fixed.labels) => {
                    Some("left its first wave")
                }
                _ if is_complete && stages.canary > 0 && runs.spec.sharing.each_node && rests => {
                    Some("completed")
                }
                None if !is_complete && !runs.spec.sharing.each_node => {
                    let released = self
                        .world
                        .records(task.job)
                        .map(|it| it.1.update.released)
                        .max();
                    (released > Some(stages.canary)).then_some("exceeded its canaries")
                }
                _ => None,
            };
            verdicts.push((
                "stages",
                problem
                    .map(|it| format!("{} {it} without a promotion", runs.spec.name))
                    .into(),
            ));
        }
        verdicts
    }
}
