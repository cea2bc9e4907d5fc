//! Stopping placements.

use starling_wire::job::Partition;
use starling_wire::jobs::{JobMessage, MAX_TASKS, Phase, Report};
use starling_wire::{Epoch, NodeId, Outcome, TaskId};

use super::pop_due;
use crate::addresses::HANDOVER;
use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::placements::Stage;

impl Host {
    /// Begins to stop a placement.
    pub(in crate::host) fn stop(&mut self, task: TaskId, outcome: Outcome, ctx: &mut Ctx<'_>) {
        let Some(held) = self.held.get_mut(&task) else {
            return;
        };
        if matches!(
            held.stage(),
            Stage::Leasing | Stage::Starting | Stage::Running
        ) {
            held.advance(Stage::Stopping);
            ctx.fx.now.push(Effect::StopTask {
                task,
                epoch: held.epoch,
                outcome,
            });
            self.follow_restraint(task, ctx);
        }
    }

    /// Stops a placement for its owner. One with a floating address first serves until another node could take that.
    fn halt(&mut self, task: TaskId, ctx: &mut Ctx<'_>) {
        // The end of a lease must find a task that it can stop.
        let hands_over = self
            .jobs
            .spec(&task.job)
            .is_some_and(|it| it.addresses().next().is_some() && it.partition != Partition::Stop);
        match self.held.get_mut(&task) {
            Some(held) if hands_over && *held.stage() == Stage::Running => {
                held.advance(Stage::Stopping);
                self.workloads
                    .handovers
                    .insert((ctx.now + HANDOVER, task, held.epoch));
            }
            _ => self.stop(task, Outcome::Stopped, ctx),
        }
    }

    pub(in crate::host) fn end_handovers(&mut self, ctx: &mut Ctx<'_>) {
        while let Some((task, epoch)) = pop_due(&mut self.workloads.handovers, ctx.now) {
            if self
                .held
                .get(&task)
                .is_some_and(|it| it.epoch == epoch && *it.stage() == Stage::Stopping)
            {
                let outcome = Outcome::Stopped;
                ctx.fx.now.push(Effect::StopTask {
                    task,
                    epoch,
                    outcome,
                });
            }
        }
    }

    pub(in crate::host) fn on_halt(
        &mut self,
        from: NodeId,
        tasks: Vec<(TaskId, Epoch)>,
        ctx: &mut Ctx<'_>,
    ) {
        let mut gone = Vec::new();
        for (task, epoch) in tasks.into_iter().take(MAX_TASKS) {
            match self.held.get(&task) {
                Some(held)
                    if held.epoch <= epoch
                        && self.is_owner(from, task)
                        && !self.is_outranked(from, task, ctx) =>
                {
                    if held.is_finished() {
                        self.reporting.queue(held.owner(), task);
                    } else {
                        self.halt(task, ctx);
                    }
                }
                Some(_) => {}
                None => {
                    self.scheduler.add_tombstone(from, task, epoch);
                    let phase = Phase::Ended {
                        outcome: Outcome::Stopped,
                        ran_us: 0,
                    };
                    gone.push(Report::ended(task, epoch, phase));
                }
            }
        }
        if !gone.is_empty() {
            let load = self.unoffered_load(ctx);
            let (items, heir) = (gone, false);
            ctx.send(from, JobMessage::Reports { items, load, heir });
        }
    }
}
