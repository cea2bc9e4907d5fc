//! Accepting a job.

use std::sync::Arc;

use rand::RngExt;
use starling_placement::{Amounts, Miss, NodeFacts, Priority, could_ever};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::declared::Version;
use starling_wire::job::{MAX_SPEC_BYTES, MIN_GRANTORS, Partition};
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{MAX_OWNERS, MAX_REPLICAS_PER_MESSAGE};
use starling_wire::{JobId, JobSpec, NodeId, SpecError, Time, codec};

use super::schedule::cluster_date;
use crate::context::Ctx;
use crate::demand::need_of;
use crate::effect::{CommandError, Effect, Event, EventKind, NearMiss};
use crate::groups::{may_miss_nodes, view_is_partial};
use crate::input::RequestId;
use crate::invariant::invariant;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::leases::grants::choose_grantors;
use crate::owner::replication::owner_set::can_own;
use crate::owner::targets::choose_first_size;
use crate::proofs::facts::digest;
use crate::replicas::tasks_per_node;
use crate::schedule::Times;
use crate::table::short_hash;
use crate::trust::check_isolatable;
use crate::{epoch, saved, text};

/// Maximum number of near misses in an error.
const MAX_MISSES: usize = 32;

impl Owner {
    /// Accepts a job if it is valid and some node could run its tasks. The reply is sent when a majority of its owners
    /// has stored it.
    pub(crate) fn submit(
        &mut self,
        request: RequestId,
        spec: JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        self.submit_after(request, spec, None, ctx)
    }

    /// Like [`Self::submit`], for a job that may continue a stopped service.
    pub(super) fn submit_after(
        &mut self,
        request: RequestId,
        mut spec: JobSpec,
        stopped: Option<JobId>,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        normalize(&mut spec)?;
        self.check_not_scheduled(&spec)?;
        self.check_keeps_stages(&spec)?;
        check_feasible(&spec, spec.replaces.is_some(), None, ctx)?;
        let stopped = stopped
            .and_then(|id| self.jobs.get(&id))
            .filter(|job| job.spec.partition == Partition::Stop || self.takes_orders(job, ctx));
        let lineage = stopped.map(|job| (Some(job.service()), self.after_commands(job, ctx)));
        let grantors = stopped
            .filter(|job| job.spec.partition == Partition::Stop)
            .and_then(|job| self.binding_grantors(job, ctx));
        self.make_space(&spec, ctx)?;
        let id = if grantors.is_none() && self.will_declare(&spec, ctx) {
            self.submit_declared(spec, ctx)?
        } else {
            let mut job = self.new_job(spec, grantors, ctx)?;
            if let Some(lineage) = lineage {
                (job.first_version, job.submitted) = lineage;
                if self.takes_orders(&job, ctx) {
                    // The later of two starts stops the job of the earlier one, so they must not derive one ID.
                    job.id = JobId(ctx.rng.random());
                }
            }
            let id = job.id;
            self.take(job, ctx);
            id
        };
        self.reply_when_stored(request, id, ctx);
        Ok(())
    }

    /// Checks this node's limits for one more job, and deletes results if that is necessary.
    pub(in crate::owner) fn make_space(
        &mut self,
        spec: &JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        let own = self.jobs.values().filter(|job| job.actor == ctx.me);
        if self.jobs.len() >= ctx.config.max_jobs && own.count() >= ctx.config.max_jobs {
            self.retire_oldest(ctx);
        }
        self.check_limits(1, spec.count as usize, &[], ctx)?;
        self.evict_results(spec, ctx)
    }

    /// This node, and the other owners of a job that it accepts.
    pub(in crate::owner) fn first_owners(&mut self, spec: &JobSpec, ctx: &Ctx<'_>) -> Vec<NodeId> {
        let mut others = self.choose_owners(ctx.config.owners.clamp(1, MAX_OWNERS) - 1, spec, ctx);
        if spec.waits_for_host(ctx.config.owners) && others.len() + 1 < MIN_GRANTORS {
            // Unreachable members count, or one side of a partition would pass for a pair.
            let mut absent = choose_grantors(spec, ctx);
            absent.retain(|node| *node != ctx.me && !others.contains(node));
            if others.len() + absent.len() + 1 >= MIN_GRANTORS {
                others.extend(absent);
            }
        }
        led_by_me(others, spec, ctx)
    }

    /// The record of a new job. An update gets the owners of the job that it replaces, and not the `grantors`.
    pub(in crate::owner) fn new_job(
        &mut self,
        mut spec: JobSpec,
        grantors: Option<Vec<NodeId>>,
        ctx: &mut Ctx<'_>,
    ) -> Result<Job, CommandError> {
        let random = loop {
            let id = JobId(ctx.rng.random());
            if !self.jobs.contains(&id) {
                break id;
            }
        };
        let mut owners = match (spec.replaces, grantors) {
            (Some(before), _) => {
                let (before, owners) = self.begin_update(before, ctx)?;
                spec.replaces = Some(before);
                match spec.partition == Partition::Stop && self.is_leasing(before) {
                    true => check_grantors(owners, &spec, ctx)?,
                    false => led_by_me(owners, &spec, ctx),
                }
            }
            (None, Some(grantors)) => check_grantors(grantors, &spec, ctx)?,
            (None, None) => self.first_owners(&spec, ctx),
        };
        owners.order_by_key(|node| *node != ctx.me);
        let calibration =
            choose_first_size(&self.jobs, &mut spec, ctx.gossip.date_at(ctx.now), ctx);
        let derived = self.derived_id(&spec, &owners, ctx);
        let mut job = Job::new(
            derived.unwrap_or(random),
            Arc::new(spec),
            ctx.me,
            owners,
            ctx.now,
        );
        if derived.is_some() {
            job.term = epoch::first_term_of(ctx.me, &job.owners);
        }
        job.sizes.calibration = calibration;
        self.continue_lineage(&mut job, ctx);
        Ok(job)
    }

    /// The ID of a job with a declaration or an idempotency key. Nodes that create it at once get the same ID, so their
    /// records merge. The ID covers all that a merge cannot change.
    fn derived_id(&self, spec: &JobSpec, owners: &[NodeId], ctx: &Ctx<'_>) -> Option<JobId> {
        let period = match spec.version() {
            Some(_) => 0,
            None if spec.key.is_empty() => return None,
            // A key may be used again when its job has expired, although other nodes still have the tombstone.
            None => {
                cluster_date(ctx).as_micros() / 1_000_000 / ctx.config.retention.as_secs().max(1)
            }
        };
        let grantors: SortedSet<_> = owners
            .iter()
            .filter(|_| spec.partition == Partition::Stop)
            .collect();
        let content = codec::encode(&(digest(spec), spec.count, grantors, period));
        let ids = std::iter::successors(Some(short_hash(&content)), |id| {
            Some(short_hash(&id.to_be_bytes()))
        });
        ids.map(JobId)
            .find(|id| !self.remembers(*id) && !self.replication.has_tombstone(*id))
    }

    /// Stores a new job and replicates it to its other owners. Its tasks are placed once it is on the local disk.
    pub(in crate::owner) fn take(&mut self, mut job: Job, ctx: &mut Ctx<'_>) {
        let (id, count) = (job.id, job.spec.count);
        let is_scheduled = job.spec.schedule.is_some();
        let waits = is_scheduled || job.spec.replaces.is_some();
        if is_scheduled {
            job.planned = job.planned.max(cluster_date(ctx).as_micros() / 1_000_000);
            // The other owners cannot rely on the time of submission, which is from this node's clock.
            job.update.withdrawn = u32::try_from(job.planned / 60).unwrap_or(0);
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
        self.reconciler.add_job(&job);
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
        if job.spec.version().is_some() {
            // Its declaration has left this node, and would create it again. The write is retried.

            if let Some(request) = self.replication.cancel_submit(id) {
                let reply = Err(CommandError::Storage(format!(
                    "{reason}; it may still start, unless you stop it"
                )));
                ctx.fx.now.push(Effect::Reply { request, reply });
            }
            return self.on_durable(id, ctx);
        }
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

    /// Checks this node's limits for more jobs and tasks, after the jobs in `stops` have finished.
    pub(in crate::owner) fn check_limits(
        &self,
        jobs: usize,
        tasks: usize,
        stops: &[JobId],
        ctx: &Ctx<'_>,
    ) -> Result<(), CommandError> {
        let full = |what: &str, held, limit| {
            Err(CommandError::Full {
                what: what.to_owned(),
                held,
                limit,
            })
        };
        // Counting visits every job, which below the limit no submit should pay for.
        if self.jobs.len() + jobs > ctx.config.max_jobs {
            let own = self
                .jobs
                .values()
                .filter(|job| job.actor == ctx.me && !stops.contains(&job.id));
            let (over, open): (Vec<_>, Vec<_>) = own.partition(|job| job.state.is_over());
            // Results are deleted to admit new jobs, unless they are still to be announced.
            if open.len() + jobs > ctx.config.max_jobs
                || over.len() >= ctx.config.max_jobs.saturating_mul(2)
            {
                let held = open.len().max(over.len());
                return full("unfinished jobs", held, ctx.config.max_jobs);
            }
        }
        let stopping = stops
            .iter()
            .filter_map(|id| self.jobs.get(id))
            .filter(|job| job.actor == ctx.me);
        let freed: usize = stopping.map(|job| job.counts.open() as usize).sum();
        if self.jobs.open_tasks().saturating_add(tasks) > freed + ctx.config.max_tasks {
            return full(
                "unfinished tasks",
                self.jobs.open_tasks(),
                ctx.config.max_tasks,
            );
        }
        Ok(())
    }
}

/// Completes and validates a submitted spec.
pub(in crate::owner) fn normalize(spec: &mut JobSpec) -> Result<(), SpecError> {
    if !spec.sizing.is_default() {
        spec.set_sizing(spec.sizing.specified());
    }
    spec.imply_constraints();
    spec.sharing.preemptible = spec.may_be_interrupted();
    spec.set_version(None);
    spec.check()?;
    if spec.is_declarable() {
        // Each version must still be within the size limit.
        let (mut largest, last) = (
            JobSpec {
                replaces: Some(JobId(u64::MAX)),
                ..spec.clone()
            },
            Time(u64::MAX),
        );
        largest.set_version(Some(Version {
            definition: last,
            run: last,
            attempt: u32::MAX,
            is_ordered: true,
        }));
        if codec::encode(&largest).len() > MAX_SPEC_BYTES {
            largest.check()?;
        }
    }
    spec.schedule.as_deref().map_or(Ok(()), Times::check)
}

/// Refuses a job that the cluster could never run. A `planned_quota` replaces that of its project.
pub(in crate::owner) fn check_feasible(
    spec: &JobSpec,
    is_update: bool,
    planned_quota: Option<&Amounts>,
    ctx: &Ctx<'_>,
) -> Result<(), CommandError> {
    if (spec.partition == Partition::Stop || !spec.volume_copies.is_empty())
        && ctx.members.is_joining(ctx.gossip)
    {
        Err(SpecError::new(
            "job",
            "this node has not yet reached its cluster, which may already run the job or have its volume",
            "start another member, or submit the job there",
        ))?;
    }
    if ctx.gossip.roster().project_user(&spec.project).is_some() {
        check_isolatable(spec)?;
    }
    check_possible(spec, ctx)?;
    check_quota(
        spec,
        planned_quota.or_else(|| ctx.projects.quota(&spec.project)),
    )?;
    check_gang(spec, ctx)?;
    if !is_update {
        check_each_node(spec, ctx)?;
    }
    Ok(())
}

/// This node, and those of `others` that can own a job.
fn led_by_me(others: Vec<NodeId>, spec: &JobSpec, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let others = others
        .into_iter()
        .filter(|node| *node != ctx.me && can_own(spec, node, ctx));
    // An interim owner that accepts an update may not be among the earlier job's owners.
    std::iter::once(ctx.me)
        .chain(others)
        .take(MAX_OWNERS)
        .collect()
}

/// The grantors stay the same across versions, and get the new one's variables and files. So a worker must be able to run it.
pub(in crate::owner) fn check_grantors(
    grantors: Vec<NodeId>,
    spec: &JobSpec,
    ctx: &Ctx<'_>,
) -> Result<Vec<NodeId>, SpecError> {
    let members = grantors
        .iter()
        .filter(|it| ctx.gossip.roster().is_member(it));
    let mut members = members.filter(|it| !ctx.gossip.is_removed(it));
    let Some(worker) = members.find(|it| !ctx.members.may_know(it, spec, ctx.gossip)) else {
        return Ok(grantors);
    };
    let name = ctx.members.fixed(worker, ctx.gossip);
    let name = name.map_or_else(|| worker.short(), |it| it.name.clone());
    Err(SpecError::new(
        "constraints",
        format!(
            "the new version excludes worker {name}, which must stay an owner of this at-most-once job"
        ),
        "stop the job while that worker is connected, and submit it again after a minute",
    ))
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
        let port = spec.port_of_ingress(&fixed.labels);
        match could_ever(&need, &facts).and_then(|()| port.map_or(Ok(()), |it| Err(Miss::Port(it))))
        {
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
fn check_quota(spec: &JobSpec, quota: Option<&Amounts>) -> Result<(), SpecError> {
    let (what, tasks) = if spec.sharing.gang {
        ("the gang", spec.count)
    } else {
        ("each task", 1)
    };
    let needed = spec.amounts(tasks);
    let quota = quota.filter(|quota| !quota.is_empty());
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
    if !may_miss_nodes(spec, ctx.gossip) {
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
