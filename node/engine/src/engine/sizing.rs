//! The engine's entry points for performance targets, right-sizing and sleep.

use starling_placement::guard::Step;
use starling_wire::sizing::SizingMessage;
use starling_wire::{JobId, JobSpec, NodeId, TaskId, Time};

use super::Engine;
use crate::effect::Effects;
use crate::host::GuardNote;
use crate::sizing::estimate::estimate;
use crate::sizing::{SizeEstimate, SizingInput, TargetStatus, TaskSize};

impl Engine {
    /// The state of a job with sizing settings. Only the acting owner knows it.
    pub fn target_status(&self, job: JobId) -> Option<TargetStatus> {
        self.owner.target_status(job)
    }

    /// The size and the measurements of a running task on this node.
    pub fn task_size(&self, task: TaskId) -> Option<TaskSize> {
        self.host.task_size(task)
    }

    /// The step that the guard has taken against a task on this node.
    pub fn guard_step(&self, task: TaskId) -> Option<Step> {
        self.host.guard_step(task)
    }

    /// The jobs that are restrained or starved on this node.
    pub fn guard_notes(&self) -> Vec<GuardNote> {
        self.host.guard_notes()
    }

    /// The size and duration of a job's tasks, if its class is known.
    pub fn estimate_size(&self, spec: &JobSpec) -> Option<SizeEstimate> {
        estimate(spec, &self.gossip, &self.knowledge)
    }

    pub(super) fn sizing_input(&mut self, input: SizingInput, now: Time, fx: &mut Effects) {
        let (was_touched, reserved) = (self.touched, self.host.requested());
        let (owner, host, mut ctx) = self.split(now, fx);
        match input {
            SizingInput::Backlog(job, items) => {
                owner.on_backlog(job, items, &ctx);
            }
            SizingInput::Usage(usage) => host.on_usage(usage, &mut ctx),
            SizingInput::Reads(reads) => host.on_reads(reads, now),
            SizingInput::Traffic(traffic) => host.forward_traffic(traffic, &mut ctx),
            SizingInput::Calibration(time) => self.learn_calibration(time, now),
        }
        // Most readings change nothing that a tick would act on.
        self.touched = was_touched || reserved != self.host.requested();
        self.learn_sizes(now);
    }

    pub(super) fn sizing_message(
        &mut self,
        from: NodeId,
        message: SizingMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        let (owner, host, mut ctx) = self.split(now, fx);
        match message {
            SizingMessage::Traffic(traffic) => host.on_traffic(from, traffic, now),
            SizingMessage::Usage {
                job,
                changed,
                items,
            } => owner.on_usage(from, (job, changed), items, &mut ctx),
            SizingMessage::Resize {
                task,
                epoch,
                seq,
                size,
            } => host.on_resize(from, (task, epoch), (seq, size), &mut ctx),
            SizingMessage::Settings(job, sizing) => host.on_settings(job, &sizing, &mut ctx),
            SizingMessage::Reserve(class, size) => host.on_reserve(class, size, &mut ctx),
            SizingMessage::Waking(class) => host.on_waking(class, ctx.now),
            SizingMessage::Measure(job) => host.on_measure(from, job, &mut ctx),
            SizingMessage::Wake(job) => owner.wake(job, &mut ctx),
        }
    }

    /// Publishes the sizes that were measured for classes.
    pub(super) fn learn_sizes(&mut self, now: Time) {
        let mut local = self.host.take_size_measurements();
        local.retain(|_| !self.is_throttled());
        let measured = local.into_iter().chain(self.owner.take_size_measurements());
        for (class, column, value) in measured.filter(|(.., value)| value.is_finite()) {
            self.gossip
                .measured(now, &class, &column.name(&self.gossip), value);
        }
    }
}
