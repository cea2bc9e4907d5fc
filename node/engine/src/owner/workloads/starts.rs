//! Tasks that could not start: that is the node's fault more often than the program's.

use starling_placement::select::Purpose;
use starling_wire::{NodeId, Outcome, TaskId};

use crate::context::Ctx;
use crate::context::as_candidate;
use crate::demand::need_of;
use crate::effect::EventKind;
use crate::invariant::violated;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::scheduler::claim::REFUSAL_DELAY;
use crate::trust::could_run;

/// Number of nodes on which a task must fail to start before it counts as failed.
const MAX_STARTS: u32 = 3;

/// Whether a node that is not backed off for this job could run its tasks.
fn another_could_run(job: &Job, ctx: &Ctx<'_>) -> bool {
    let need = need_of(&job.spec);
    let homes = ctx.volumes.homes_of(&job.spec, job.has_one_replica());
    let mut nodes = ctx.gossip.members().filter_map(as_candidate(ctx.gossip));
    nodes.any(|it| {
        Purpose::Place.admits(&need, &it)
            && could_run(ctx.gossip, &it.node, it.facts.labels, &job.spec)
            && !job.is_backed_off(&it.node, ctx.now)
            && homes.iter().all(|home| home.node == Some(it.node))
    })
}

impl Owner {
    /// Reschedules a task that could not start on another node, regardless of its restart policy. Returns whether it
    /// did.
    pub(super) fn start_elsewhere(
        &mut self,
        id: TaskId,
        from: NodeId,
        outcome: &Outcome,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            violated!("{id} failed to start: unknown job");
            return false;
        };
        job.note_end(from, Some(outcome), ctx.now);
        self.scheduler.on_failure(from, id.job, ctx.now);
        let Some(mut task) = job.task_mut(id.index) else {
            violated!("{id} failed to start: unknown task");
            return false;
        };
        if task.fail_to_start() >= MAX_STARTS || !another_could_run(job, ctx) {
            return false;
        }
        let Some(mut task) = job.task_mut(id.index) else {
            return false;
        };
        task.release_placement(from, outcome.to_string(), ctx.now);
        let detail = outcome.to_string();
        emit(ctx, EventKind::TaskDisplaced, id, Some(from), detail);
        self.replicate_task(id, ctx.me);
        self.reschedule(id, REFUSAL_DELAY, ctx);
        true
    }
}
