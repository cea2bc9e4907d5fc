//! Announcing the results of jobs and tasks: exactly once, and only after another owner has stored them.
//!
//! Each owner tracks which one announced the job's end, see `job::completion`. An acting owner that is about to
//! announce counts as having done so. After a crash it asks the others, or the next acting owner asks it.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::replicas::JobReplica;
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::context::Ctx;
use crate::effect::{Effect, Event, EventKind};
use crate::invariant::{invariant, violated};
use crate::job::Job;
use crate::owner::Owner;
use crate::saved;

impl Owner {
    /// Announces a job's end, once, when all its results are on another owner's disk.
    pub(in crate::owner) fn announce_job(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if job.actor != ctx.me || !job.state.is_over() || self.replication.uncommitted.has_job(id) {
            return;
        }
        if let Some(announcer) = job.completion.announcer() {
            if announcer != ctx.me && job.completion.ask(announcer) {
                // It may have failed before it announced the end.
                self.replication.send_state(announcer, id, None);
            }
            return;
        }
        let pauses = job.role.paused_until().is_some();
        if job.role.awaited().any(|node| pauses || ctx.is_alive(node)) {
            return;
        }
        job.completion.announce(ctx.me);
        ctx.fx.saves.push(saved::save_job(job));
        let counts = job.counts;
        let detail = format!(
            "{} succeeded, {} failed, {} stopped",
            counts.succeeded, counts.failed, counts.stopped
        );
        ctx.fx.after.push(Effect::Event(Event {
            kind: EventKind::JobFinished,
            job: Some(id),
            task: None,
            node: None,
            detail,
        }));
    }

    /// Repeats the queries that pending announcements wait for. The queried owner may be gone or have deleted the job.
    pub(in crate::owner) fn announce_late(&mut self, ctx: &mut Ctx<'_>) {
        let over = |job: &&Job| job.actor == ctx.me && job.state.is_over();
        let owing = |job: &Job| match job.completion.announcer() {
            None => Some(job.role.awaited().copied().collect()),
            Some(node) if node != ctx.me && !job.completion.is_confirmed() => {
                Some(SortedSet::from([node]))
            }
            Some(_) => None,
        };
        let late = self.jobs.values().filter(over);
        let late: Vec<(JobId, SortedSet<NodeId>)> =
            late.filter_map(|job| Some((job.id, owing(job)?))).collect();
        for (id, owing) in late {
            for node in owing {
                self.replication.send_state(node, id, None);
            }
            self.announce_job(id, ctx);
        }
    }

    /// Another owner names the one that announced a job's end. Returns whether it is wrong and must be corrected.
    pub(super) fn merge_completion(
        &mut self,
        from: NodeId,
        copy: &JobReplica,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&copy.job) else {
            return false;
        };
        if copy.generation != job.generation {
            // The replica describes the end of another generation.
            return false;
        }
        let over = copy.finished.is_some();
        let is_follower = job.actor != ctx.me;
        let wrong = match (job.completion.announcer(), copy.teller) {
            (Some(known), None) => over && known != from,
            (known, Some(named)) => named == ctx.me && known != Some(named) && is_follower,
            (None, None) => false,
        };
        let asks = copy.teller == Some(ctx.me) && is_follower;
        let is_next = over && copy.actor.is_none() && copy.term == job.term;
        if job.completion.merge(ctx.me, from, copy.teller, is_next) {
            ctx.fx.saves.push(saved::save_job(job).lazy());
        }
        if wrong || asks {
            self.replication.send_state(from, copy.job, None);
        }
        wrong
    }

    /// Announces results that another owner has stored, and lets their hosts delete them.
    pub(super) fn commit(&mut self, id: JobId, tasks: &SortedSet<u32>, ctx: &mut Ctx<'_>) {
        if !self.replication.uncommitted.has_job(id) {
            return;
        }
        let done = self
            .replication
            .uncommitted
            .take(id, |index| tasks.contains(index));
        self.announce_tasks(id, &done, ctx);
        self.announce_job(id, ctx);
    }

    /// Commits all results with the local disk alone, because no other owner is reachable.
    pub(in crate::owner) fn commit_all(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        self.acknowledge_alone(id, ctx);
        let waiting = self.replication.uncommitted.take(id, |_| true);
        self.announce_tasks(id, &waiting, ctx);
        self.announce_job(id, ctx);
    }

    fn announce_tasks(&self, id: JobId, tasks: &[u32], ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            invariant!(
                tasks.is_empty(),
                "cannot announce results of {id}: unknown job"
            );
            return;
        };
        let mut noted: SortedMap<NodeId, Vec<(TaskId, Epoch, bool)>> = SortedMap::new();
        for index in tasks {
            let task_id = job.task_id(*index);
            let Some(task) = job.task(*index) else {
                violated!("cannot announce the result of {task_id}: unknown task");
                continue;
            };
            self.announce_task(task_id, ctx);
            if let Some(node) = task.node {
                noted
                    .entry(node)
                    .or_default()
                    .push((task_id, task.epoch, true));
            }
        }
        for (node, ends) in noted {
            for chunk in ends.chunks(MAX_TASKS) {
                ctx.send_after(node, JobMessage::Noted(chunk.to_vec()));
            }
        }
    }

    /// Announces a task's end.
    pub(in crate::owner) fn announce_task(&self, id: TaskId, ctx: &mut Ctx<'_>) {
        let Some(task) = self.jobs.task(id) else {
            return violated!("cannot announce the result of {id}: unknown task");
        };
        invariant!(
            task.state.is_over(),
            "cannot announce the result of {id}: it is {:?}",
            task.state
        );
        let detail = task
            .outcome
            .as_ref()
            .map_or_else(|| "stopped".to_owned(), ToString::to_string);
        ctx.fx.after.push(Effect::Event(Event {
            kind: EventKind::TaskEnded,
            job: Some(id.job),
            task: Some(id),
            node: task.node,
            detail,
        }));
    }

    /// Once all owners have a finished job's whole record, a restart need not send it again.
    pub(super) fn mark_replicated(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let acts = job.actor == ctx.me && job.state.is_over() && !job.fully_replicated;
        if acts
            && job.refused_by.is_empty()
            && job
                .owners
                .iter()
                .all(|owner| *owner == ctx.me || self.replication.is_up_to_date(owner, id))
        {
            job.fully_replicated = true;
            ctx.fx.saves.push(saved::save_job(job).lazy());
            let owners = job.owners.clone();
            self.replication.co_owners.close(id, &owners);
        }
    }
}
