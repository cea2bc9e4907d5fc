//! Accepting a job.

use std::sync::Arc;

use rand::RngExt;
use starling_placement::{NodeFacts, Priority, could_ever};
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{MAX_OWNERS, MAX_REPLICAS_PER_MESSAGE};
use starling_wire::{JobId, JobSpec, NodeId, SpecError};

use super::schedule::agreed_date;
use crate::context::Ctx;
use crate::demand::need_of;
use crate::effect::{CommandError, Effect, Event, EventKind, NearMiss};
use crate::groups::{may_miss_nodes, view_is_partial};
use crate::input::RequestId;
use crate::invariant::invariant;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::replication::owner_set::can_own;
use crate::owner::targets::choose_first_size;
use crate::replicas::tasks_per_node;
use crate::schedule::Times;
use crate::{saved, text};

/// Maximum number of near misses in an error.
const MAX_MISSES: usize = 32;

impl Owner {
    /// Accepts a job if it is valid and some node could run its tasks. The reply is sent when a majority of its owners
    /// has stored it.
    pub(crate) fn submit(
        &mut self,
        request: RequestId,
        mut spec: JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        if !spec.sizing.is_default() {
            spec.set_sizing(spec.sizing.specified());
        }
        spec.imply_constraints();
        spec.sharing.preemptible = true;
        spec.check()?;
        if let Some(schedule) = &spec.schedule {
            Times::check(schedule)?;
        }
        self.check_not_scheduled(&spec)?;
        let own = self.jobs.values().filter(|job| job.actor == ctx.me);
        if self.jobs.len() >= ctx.config.max_jobs && own.count() >= ctx.config.max_jobs {
            self.retire_oldest(ctx);
        }
        self.check_limits(&spec, ctx)?;
        check_possible(&spec, ctx)?;
        check_quota(&spec, ctx)?;
        check_gang(&spec, ctx)?;
        check_each_node(&spec, ctx)?;
        self.evict_results(&spec, ctx)?;
        let id = loop {
            let id = JobId(ctx.rng.random());
            if !self.jobs.contains(&id) {
                break id;
            }
        };
        let (replaces, others) = match spec.replaces {
            Some(before) => {
                let (before, owners) = self.begin_update(before, ctx)?;
                (Some(before), owners)
            }
            None => {
                let others = ctx.config.owners.clamp(1, MAX_OWNERS) - 1;
                (None, self.choose_owners(others, ctx))
            }
        };
        spec.replaces = replaces;
        let calibration =
            choose_first_size(&self.jobs, &mut spec, ctx.gossip.date_at(ctx.now), ctx);
        let others = others.into_iter().filter(|node| *node != ctx.me);
        let mut owners = vec![ctx.me];
        owners.extend(others.filter(|node| can_own(&spec, node, ctx)));
        // An interim owner that accepts an update may not be among the earlier job's owners.
        owners.truncate(MAX_OWNERS);
        let mut job = Job::new(id, Arc::new(spec), ctx.me, owners, ctx.now);
        job.sizes.calibration = calibration;
        self.continue_lineage(&mut job);
        self.take(job, ctx);
        self.reply_when_stored(request, id, ctx);
        Ok(())
    }

    /// Stores a new job and replicates it to its other owners. Its tasks are placed once it is on the local disk.
    pub(super) fn take(&mut self, mut job: Job, ctx: &mut Ctx<'_>) {
        let (id, count) = (job.id, job.spec.count);
        let is_scheduled = job.spec.schedule.is_some();
        let waits = is_scheduled || job.spec.replaces.is_some();
        if is_scheduled {
            let date = agreed_date(ctx).unwrap_or_else(|| ctx.gossip.date_at(ctx.now));
            job.planned = date.as_micros() / 1_000_000;
        }
        ctx.fx.saves.push(saved::save_job(&job));
        ctx.fx.after.push(Effect::Confirm(id));
        ctx.fx.after.push(Effect::Event(Event {
            kind: EventKind::JobSubmitted,
            job: Some(id),
            task: None,
            node: None,
            detail: text::tasks(count),
        }));
        invariant!(job.wanted() == count, "{id} has the wrong number of tasks");
        self.jobs.add_open(job.tasks.len());
        job.batch.keep_alive.renewed = Some(ctx.now);
        let key = job.queue_key();
        self.replication.add_job(&job, ctx.me);
        for owner in job.owners.iter().filter(|owner| **owner != ctx.me) {
            self.replication.send_head(*owner, id);
        }

        self.workloads.add_job(&job);
        self.jobs.insert(job);
        if !is_scheduled {
            self.watch_batch(id, ctx);
        }
        if !waits && count > 0 {
            self.scheduler.enqueue(key, 0..count);
        }
        self.ensure_audit(ctx);
        self.watch_schedule(id, ctx.now);
        self.watch_update(id, ctx.now);
        self.supervise_soon(id, ctx);
        self.watch_target(id, ctx);
    }

    /// The job is on disk, so its tasks may be claimed.
    pub(crate) fn on_durable(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        self.leases.on_saved(id);
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.durable = true;
        if job.spec.sharing.gang {
            self.scheduler.wake(id);
        }
        let round = self.scheduler.round_of(&job.queue_key());
        self.acknowledge(id, ctx);
        if let Some(round) = round {
            self.placer().advance_round(round, ctx);
        }
    }

    /// The job could not be written. It counts as never accepted, and none of its tasks has started.
    pub(crate) fn on_not_durable(&mut self, id: JobId, reason: String, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.durable) else {
            return;
        };
        let owners = job.owners.iter().chain(&job.former);
        let others: Vec<NodeId> = owners.copied().filter(|node| *node != ctx.me).collect();
        for other in others {
            ctx.send(other, JobMessage::Disown(vec![id]));
        }
        if let Some(request) = self.replication.cancel_submit(id) {
            let reply = Err(CommandError::Storage(reason));
            ctx.fx.now.push(Effect::Reply { request, reply });
        }
        self.close(id, ctx);
    }

    /// The acting owner withdraws these jobs, so their replicas are deleted. A submit that has failed is withdrawn even if
    /// another owner has taken the job over meanwhile.
    pub(in crate::owner) fn on_disown(&mut self, from: NodeId, jobs: &[JobId], ctx: &mut Ctx<'_>) {
        for id in jobs.iter().take(MAX_REPLICAS_PER_MESSAGE) {
            let may_withdraw = |job: &Job| {
                job.actor == from
                    || (job.taker == from && job.generation == 0 && !job.state.is_over())
            };
            if self.jobs.get(id).is_some_and(may_withdraw) && from != ctx.me {
                self.finished_elsewhere(*id, ctx);
            }
        }
    }

    /// Whether the tasks of one more job fit the limit. Each task uses memory until its job is deleted, finished or
    /// not.
    pub(in crate::owner) fn can_store(&self, spec: &JobSpec, ctx: &Ctx<'_>) -> bool {
        self.jobs.held_tasks().saturating_add(spec.count as usize) <= max_stored_tasks(ctx)
    }

    /// Deletes the oldest results until one more job fits. Deletes none if that would not be enough.
    fn evict_results(&mut self, spec: &JobSpec, ctx: &mut Ctx<'_>) -> Result<(), CommandError> {
        if self.can_store(spec, ctx) {
            return Ok(());
        }
        let results: usize = self.results(ctx.me).map(|job| job.tasks.len()).sum();
        let rest = self.jobs.held_tasks() - results;
        let limit = max_stored_tasks(ctx);
        if rest.saturating_add(spec.count as usize) > limit {
            return Err(CommandError::Full {
                what: "tasks, including those of other owners' jobs".to_owned(),
                held: rest,
                limit,
            });
        }
        while !self.can_store(spec, ctx) && self.retire_oldest(ctx) {}
        Ok(())
    }

    fn check_limits(&self, spec: &JobSpec, ctx: &Ctx<'_>) -> Result<(), CommandError> {
        let full = |what: &str, held, limit| {
            Err(CommandError::Full {
                what: what.to_owned(),
                held,
                limit,
            })
        };
        // Counting visits every job, which below the limit no submit should pay for.
        if self.jobs.len() >= ctx.config.max_jobs {
            let own = self.jobs.values().filter(|job| job.actor == ctx.me);
            let (over, open): (Vec<_>, Vec<_>) = own.partition(|job| job.state.is_over());
            // Results are deleted to admit new jobs, unless they are still to be announced.
            if open.len() >= ctx.config.max_jobs
                || over.len() >= ctx.config.max_jobs.saturating_mul(2)
            {
                let held = open.len().max(over.len());
                return full("unfinished jobs", held, ctx.config.max_jobs);
            }
        }
        if self.jobs.open_tasks() + spec.count as usize > ctx.config.max_tasks {
            return full(
                "unfinished tasks",
                self.jobs.open_tasks(),
                ctx.config.max_tasks,
            );
        }
        Ok(())
    }
}

/// Maximum number of tasks in all local records. It allows as many finished and replicated tasks as unfinished ones.
pub(super) const fn max_stored_tasks(ctx: &Ctx<'_>) -> usize {
    ctx.config.max_tasks.saturating_mul(2)
}

/// Refuses a job that no known node could ever hold, with each node's reason. A node that is offline may return.
fn check_possible(spec: &JobSpec, ctx: &Ctx<'_>) -> Result<(), CommandError> {
    let need = need_of(spec);
    let mut misses = Vec::new();
    for member in ctx.gossip.members() {
        let Some(fixed) = member.fixed else { continue };
        let facts = NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        };
        match could_ever(&need, &facts) {
            Ok(()) => return Ok(()),
            Err(miss) if misses.len() < MAX_MISSES => {
                misses.push(NearMiss {
                    node: member.node,
                    name: fixed.name.clone(),
                    miss,
                });
            }
            Err(_) => {}
        }
    }
    Err(CommandError::Impossible(misses))
}

/// Refuses a task or a gang that is larger than its project's quota.
fn check_quota(spec: &JobSpec, ctx: &Ctx<'_>) -> Result<(), SpecError> {
    let (what, tasks) = if spec.sharing.gang {
        ("the gang", spec.count)
    } else {
        ("each task", 1)
    };
    let (needed, quota) = (spec.amounts(tasks), ctx.projects.quota(&spec.project));
    let Some(quota) =
        quota.filter(|quota| spec.priority() > Priority::BestEffort && quota.times(&needed) == 0)
    else {
        return Ok(());
    };
    let (needed, project) = (
        text::amounts(&quota.map(|name, _| needed.get(name))),
        text::project(&spec.project),
    );
    let problem = format!(
        "{what} requests {needed}, but the quota of {project} is {}",
        text::amounts(quota)
    );
    Err(SpecError::new(
        "project",
        problem,
        "request less, or raise the quota with `starling project set`",
    ))
}

/// Refuses a new job for each node if the view cannot hold all nodes. An existing one can still be updated.
fn check_each_node(spec: &JobSpec, ctx: &Ctx<'_>) -> Result<(), SpecError> {
    if spec.replaces.is_some() || !may_miss_nodes(spec, ctx.gossip) {
        return Ok(());
    }
    let problem = format!(
        "`each-node` needs a cluster of fewer than {} nodes",
        ctx.config.gossip.view_limit
    );
    Err(SpecError::new(
        "on",
        problem,
        "remove `on`, and set `count` instead",
    ))
}

/// Refuses a gang for which all known nodes together are too small, and an update from or to a gang.
fn check_gang(spec: &JobSpec, ctx: &Ctx<'_>) -> Result<(), SpecError> {
    if !spec.sharing.gang {
        return Ok(());
    }
    if spec.replaces.is_some() {
        return Err(SpecError::new(
            "gang",
            "a gang cannot be restarted or updated task by task",
            "stop the job, and submit it again",
        ));
    }
    let nodes = ctx.gossip.members().filter_map(|member| member.fixed);
    let facts = nodes.map(|fixed| NodeFacts {
        capacity: fixed.capacity,
        labels: &fixed.labels,
        platform: &fixed.platform,
    });
    let possible = facts
        .map(|facts| tasks_per_node(spec, &facts))
        .fold(0, u32::saturating_add);
    if possible >= spec.count || view_is_partial(ctx.gossip) {
        return Ok(());
    }
    let problem = format!(
        "the gang has {} members, but the cluster can run at most {possible} of them at a time",
        spec.count
    );
    Err(SpecError::new(
        "gang",
        problem,
        "lower `count` or the size of each member, or add nodes",
    ))
}
