//! Services without an owner. The first admins in rendezvous order create their jobs or rebuild their records.

use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use starling_sorted::Order as _;
use starling_wire::declared::{Current, DeclaredMessage, Name, Orphan, Phase, Service};
use starling_wire::ids::rendezvous;
use starling_wire::replicas::{Acting, MAX_OWNERS, MAX_REPLICAS_PER_MESSAGE};
use starling_wire::{JobId, NodeId, Scale, codec};

use super::actions::{has_lost_grantors, next_after};
use super::{Next, Pass, Wait, is_holder, other_holders};
use crate::config::SEEK_TIMEOUT;
use crate::context::Ctx;
use crate::declared::{name_of, plan};
use crate::effect::EventKind;
use crate::input::Target;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::workloads::planned_before_loss;
use crate::owner::workloads::updates::emit_job_event;
use crate::replicas::is_service;
use crate::table::short_hash;

/// Time that each admin leaves to the one before it.
const STAGGER: Duration = Duration::from_secs(5);
/// Time without a reachable owner after which a record is rebuilt.
const LOSS_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a node that reaches less than a quarter of the members. It is probably isolated.
const ISOLATED_LOSS_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of admins that are asked for a record.
const MAX_ASKED: usize = 64;
/// Maximum number of orphans in one message.
const MAX_ORPHANS: usize = 64;

/// The number of admins that step in for a service before this one. `None` if there are enough of them.
fn position(name: &Name, ctx: &Ctx<'_>) -> Option<u32> {
    let key = short_hash(&codec::encode(name));
    let rank = |node: &NodeId| {
        (
            ctx.gossip.member(node).is_some_and(|it| !it.load.draining),
            rendezvous(key, node.head()),
        )
    };
    let own = rank(&ctx.me);
    let before = other_holders(ctx.gossip)
        .filter(|node| rank(node) > own)
        .take(MAX_OWNERS)
        .count();
    (before < MAX_OWNERS).then_some(before as u32)
}

/// Like [`position`], for a lost owner in an incomplete view. Most live nodes are absent from such a view too, but never the
/// next admin in the ring of IDs.
fn ring_position(owner: NodeId, ctx: &Ctx<'_>) -> Option<u32> {
    let limit = if ctx.gossip.state(&owner).is_some() {
        MAX_OWNERS
    } else {
        1
    };
    let order = |node: NodeId| (node < ctx.me, node);
    let between = ctx
        .gossip
        .live()
        .filter(|it| *it != ctx.me && order(*it) < order(owner) && is_holder(it, ctx.gossip));
    let before = between.take(limit).count();
    (before < limit).then_some(before as u32)
}

/// The time that this node leaves to others. With partial views, several admins take themselves to be first.
fn stagger(turn: u32, ctx: &Ctx<'_>) -> Duration {
    let share = if ctx.gossip.sees_all() {
        0
    } else {
        (ctx.me.head() % 64) as u32
    };
    STAGGER * turn + STAGGER * share / 16
}

impl Owner {
    pub(super) fn reconcile_without_record(
        &mut self,
        service: &Service,
        pass: &mut Pass,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        match &service.current {
            Some(current)
                if current.phase == Phase::Active
                    && self.replication.has_tombstone(current.job) =>
            {
                self.discard_rollback(current.job, ctx);
                if self.replication.has_tombstone(current.job) {
                    self.set_current(
                        service,
                        Current {
                            phase: Phase::Stopped,
                            ..current.clone()
                        },
                        None,
                        ctx,
                    );
                }
                Next::Now
            }
            _ if !self.declarations().should_run(service) => Next::Later,
            Some(current) if current.phase == Phase::Active => {
                self.recover_if_lost(service, current, pass, ctx)
            }
            Some(current)
                if current.phase == Phase::Finished && !self.runs_again(service, current) =>
            {
                Next::Later
            }
            _ => self.create_in_turn(service, pass.is_command, pass, ctx),
        }
    }

    fn runs_again(&self, service: &Service, finished: &Current) -> bool {
        let table = self.declarations();
        match table.definition(finished.spec).zip(table.goal(service)) {
            Some((spec, goal)) => plan::runs_again(service, spec, &goal),
            None => service.run.stamp.at > finished.settled,
        }
    }

    /// Creates a service's job: at once if this node `is_first`, and otherwise unless another node does so in time.
    pub(super) fn create_in_turn(
        &mut self,
        service: &Service,
        is_first: bool,
        pass: &Pass,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        let turn = if is_first {
            Some(0)
        } else {
            position(&service.name, ctx).map(|it| it + 1)
        };
        // With partial views, every admin may see others before it.
        let is_involved = service.run.stamp.node == Some(ctx.me)
            || self.reconciler.versions.contains_key(&service.name);
        let Some(turn) = turn.or_else(|| is_involved.then_some(MAX_OWNERS as u32 + 1)) else {
            return Next::Later;
        };
        let (wait, delay) = match &service.current {
            Some(it) if it.phase != Phase::Vacated && has_lost_grantors(it, ctx) => {
                (Wait::Leases, ctx.config.lease * 2)
            }
            _ => (Wait::Creation, Duration::ZERO),
        };
        let delay = if is_first {
            delay
        } else {
            delay + stagger(turn, ctx)
        };
        let is_failing = ctx.gossip.my_fixed().storage_fault.is_some() && !pass.is_command;
        if is_failing || self.reconciler.waited(&service.name, wait, ctx.now) < delay {
            return Next::Waiting(wait);
        }
        let Some(goal) = self.declarations().goal(service) else {
            return Next::Later;
        };
        next_after(
            service,
            self.create_version(service, &goal, None, ctx).map(drop),
        )
    }

    /// Rebuilds the record of the current job if no admin has had it for some time.
    pub(super) fn recover_if_lost(
        &mut self,
        service: &Service,
        current: &Current,
        pass: &mut Pass,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        let (gossip, wait) = (ctx.gossip, Wait::Loss(current.job, current.serial));
        let listed = || current.owners.iter().chain([&current.actor]);
        let waited = self.reconciler.waited(&service.name, wait, ctx.now);
        let is_listed = listed().any(|it| *it == ctx.me);
        // A live admin among the owners notices by itself that it lacks the record.
        if !is_listed && listed().any(|it| ctx.is_alive(it) && ctx.is_admin(it)) {
            return Next::Later;
        }
        let turn = if gossip.sees_all() && gossip.state(&current.actor).is_some() {
            position(&service.name, ctx)
        } else {
            ring_position(current.actor, ctx)
        };
        let Some(turn) = turn.or_else(|| is_listed.then_some(MAX_OWNERS as u32)) else {
            return Next::Later;
        };
        if waited >= STAGGER {
            listed().for_each(|node| self.reconciler.keep_in_view(*node, ctx));
            pass.missing.extend(pass.is_sweep.then_some(current.job));
        }
        let is_isolated = 4 * gossip.live_count()
            < gossip
                .members()
                .filter(|it| !gossip.has_left(&it.node))
                .count();
        let timeout = if is_isolated {
            ISOLATED_LOSS_TIMEOUT
        } else {
            LOSS_TIMEOUT
        };
        let search = if gossip.sees_all() {
            Duration::ZERO
        } else {
            SEEK_TIMEOUT
        };
        if waited < timeout.max(ctx.config.audit * 3) + search + STAGGER * turn
            || gossip.my_fixed().storage_fault.is_some()
        {
            return Next::Waiting(wait);
        }
        self.rebuild(service, current, waited, ctx)
    }

    /// The record has the job's ID, so its tasks keep running, and it merges with those of owners that return.
    fn rebuild(
        &mut self,
        service: &Service,
        current: &Current,
        lost_for: Duration,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        let (table, id) = (self.declarations(), current.job);
        let Some(goal) = table.goal(service) else {
            return Next::Later;
        };
        let Some(spec) = table.definition(current.spec).cloned() else {
            return next_after(
                service,
                self.create_version(service, &goal, None, ctx).map(drop),
            );
        };
        if let Err(error) = self.make_space(&spec, ctx) {
            return next_after(service, Err(error));
        }
        let owners = if current.is_leased {
            current.owners.clone()
        } else {
            self.first_owners(&spec, ctx)
        };
        let mut job = Job::new(
            id,
            Arc::clone(&spec),
            current.taker,
            owners,
            current.submitted,
        );
        for node in current.owners.iter().filter(|it| **it != ctx.me) {
            if !job.owners.contains(node) {
                job.remember(*node);
            }
        }
        (job.first_version, job.term) = (current.first_version, current.term);
        job.planned = planned_before_loss(&job, lost_for, ctx);
        job.update.complete = spec.replaces.is_some();
        job.update.released = u32::from(!current.is_gated);
        if let Some(count) = goal
            .count
            .filter(|it| *it != spec.count && is_service(&spec) && !spec.sharing.each_node)
        {
            job.rescale(Scale { version: 1, count });
        }
        self.take_rebuilt(job, ctx);
        let detail =
            "its owners are lost, so its record was rebuilt from the declaration".to_owned();
        emit_job_event(EventKind::JobUpdated, id, detail, ctx);
        Next::Now
    }

    /// Asks other admins for records that seem to be lost.
    pub(super) fn locate(&self, jobs: &[JobId], ctx: &mut Ctx<'_>) {
        for chunk in jobs.chunks(MAX_REPLICAS_PER_MESSAGE) {
            let mut nodes: Vec<_> = other_holders(ctx.gossip).collect();
            nodes.order_by_key(|node| {
                (
                    !self.reconciler.contacts.contains_key(node),
                    !ctx.gossip.is_linked(node),
                )
            });
            for node in nodes.into_iter().take(MAX_ASKED) {
                ctx.send(node, DeclaredMessage::Locate(chunk.to_vec()).into());
            }
        }
    }

    pub(super) fn on_locate(&self, from: NodeId, mut jobs: Vec<JobId>, ctx: &mut Ctx<'_>) {
        jobs.retain(|id| {
            self.jobs
                .get(id)
                .is_some_and(|job| job.actor == ctx.me || job.owners.contains(&ctx.me))
        });
        if !jobs.is_empty() {
            ctx.send(from, DeclaredMessage::Located(jobs).into());
        }
        // The sender's row may be out of date.
        ctx.send(from, DeclaredMessage::Sum(self.declarations().sum()).into());
    }

    pub(super) fn on_located(&mut self, jobs: &[JobId]) {
        self.reconciler
            .waits
            .retain(|_, (wait, _)| !matches!(wait, Wait::Loss(id, _) if jobs.contains(id)));
    }

    /// Asks an admin about hosted jobs without an owner, and about the jobs that this node acts for as a worker.
    pub(crate) fn report_orphans(&mut self, mut orphans: Vec<Orphan>, ctx: &mut Ctx<'_>) {
        if !ctx.is_admin(&ctx.me) {
            let own = self.jobs.values().filter(|job| {
                job.actor == ctx.me && job.state == JobState::Active && job.spec.is_declarable()
            });
            orphans.extend(own.map(|job| Orphan {
                name: name_of(&job.spec),
                job: job.id,
                version: job.spec.version(),
            }));
        }
        if orphans.is_empty() {
            return;
        }
        let admin = if is_holder(&ctx.me, ctx.gossip) {
            Some(ctx.me)
        } else {
            other_holders(ctx.gossip).choose(ctx.rng)
        };
        let Some(admin) = admin else {
            return self.seek_admins(ctx);
        };
        for chunk in orphans.chunks(MAX_ORPHANS) {
            ctx.send(admin, DeclaredMessage::Orphans(chunk.to_vec()).into());
        }
    }

    pub(super) fn on_orphans(&self, from: NodeId, orphans: &[Orphan], ctx: &mut Ctx<'_>) {
        let (table, mut obsolete, mut owned) = (self.declarations(), Vec::new(), Vec::new());
        for orphan in orphans.iter().take(MAX_ORPHANS) {
            let (job, current) = (
                orphan.job,
                table
                    .service(&orphan.name)
                    .and_then(|it| it.current.as_ref()),
            );
            if table.is_obsolete(orphan) {
                obsolete.push(job);
            } else if let Some(it) = current.filter(|it| it.job == job || it.next == Some(job)) {
                let term = if it.job == job { it.term } else { 0 };
                owned.push(Acting {
                    job,
                    term,
                    actor: it.actor,
                    owners: it.owners.clone(),
                });
            }
        }
        if !obsolete.is_empty() || !owned.is_empty() {
            ctx.send(from, DeclaredMessage::Directions(obsolete, owned).into());
        }
    }

    /// Stops the obsolete jobs that this node acts for as a worker.
    pub(crate) fn stop_obsolete(&mut self, jobs: &[JobId], ctx: &mut Ctx<'_>) {
        for id in jobs {
            if !ctx.is_admin(&ctx.me) && self.is_acting(*id, ctx.me) {
                // A job that has already finished needs no stop.
                let _ = self.stop_alone(Target::Job(*id), ctx);
            }
        }
    }
}
