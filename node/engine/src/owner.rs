//! The owner role: this node's jobs, from submission until all their tasks have finished.

mod batch;
mod check;
mod events;
mod jobs;
mod leases;
mod liveness;
mod reconciler;
mod replication;
mod scheduler;
mod sets;
mod targets;
mod timers;
mod workloads;
mod zones;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{JobId, NodeId, Outcome, TaskId, Time};

use crate::context::Ctx;
use crate::counters::Counters;
use crate::demand::from_wire;
use crate::invariant::violated;
use crate::job::{Job, TaskState};
use crate::partitions::PartitionLog;
use crate::projects::ProjectStatus;
use jobs::Jobs;
use leases::Leases;
use liveness::Liveness;
use reconciler::Reconciler;
pub(crate) use reconciler::is_holder;
use replication::Replication;
use scheduler::Scheduler;
use scheduler::claim::Claimed;
use scheduler::offers::Offer;
pub use scheduler::predictions::Predictions;
use targets::Targets;
use timers::{Timer, Timers};
use workloads::Workloads;
pub use workloads::rebalance::Imbalance;

/// This node as an owner of jobs.
///
/// Each part keeps its own state private. Handlers that involve several parts are methods of `Owner`, in the directory
/// of the part that they mainly concern.
#[derive(Default)]
pub(crate) struct Owner {
    jobs: Jobs,
    timers: Timers,
    counters: Counters,
    scheduler: Scheduler,
    replication: Replication,
    leases: Leases,
    liveness: Liveness,
    workloads: Workloads,
    targets: Targets,
    reconciler: Reconciler,
}

impl Owner {
    /// Number of nodes that are known to have the job's record on disk, including this one.
    pub(crate) fn copies_of(
        &self,
        job: &Job,
        is_alive: impl Fn(&NodeId) -> bool,
        me: NodeId,
    ) -> u32 {
        self.replication.copies_of(job, is_alive, me)
    }

    pub(crate) const fn partitions(&self) -> &PartitionLog {
        self.liveness.partitions()
    }

    pub(crate) const fn counters(&self) -> Counters {
        self.counters
    }

    pub(crate) const fn predictions(&self) -> Predictions {
        self.scheduler.predictions()
    }

    /// Approximate number of tasks that wait for capacity.
    pub(crate) fn waiting(&self) -> u32 {
        self.scheduler.waiting()
    }

    /// Whether a query to this scout is unanswered.
    pub(crate) fn has_asked(&self, request: u64, scout: &NodeId) -> bool {
        self.scheduler.has_asked(request, scout)
    }

    pub(crate) const fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    pub(crate) fn message(&mut self, from: NodeId, message: JobMessage, ctx: &mut Ctx<'_>) {
        match message {
            JobMessage::Room {
                request: 0, load, ..
            } => self.placer().on_offer(from, &load, ctx),
            JobMessage::Room {
                request,
                room,
                load,
                taken,
            } => {
                self.placer()
                    .on_room(from, request, (load, room, taken), ctx);
            }
            JobMessage::Claimed {
                request,
                job,
                accepted,
                refused,
                load,
                ..
            } => {
                let all_taken = refused.is_empty();
                let answer = Claimed {
                    job,
                    accepted,
                    refused,
                    free: load.free,
                };
                self.on_claimed(from, request, answer, ctx);
                // A node that has just refused a claim lacks the capacity that its load suggests.
                if all_taken {
                    self.placer().pull(from, &load, ctx);
                }
            }
            JobMessage::Reports { items, load, heir } => {
                self.on_reports(from, items, heir, ctx);
                self.placer().pull(from, &load, ctx);
            }
            JobMessage::Copy { seq, items } => self.on_copy(from, seq, items, Vec::new(), ctx),
            JobMessage::Copied {
                seq,
                owing,
                unknown,
                over,
                lacking,
            } => self.on_copied(from, seq, [&owing, &unknown, &over, &lacking], ctx),
            JobMessage::Lease { round, tasks } => self.on_lease(from, round, tasks, ctx),
            JobMessage::Released(tasks) => self.leases.release(from, &tasks, ctx.now),
            JobMessage::Disown(jobs) => self.on_disown(from, &jobs, ctx),
            JobMessage::Evacuate { tasks, urgent } => self.on_evacuate(from, tasks, urgent, ctx),
            JobMessage::AuditMismatch => self.audit(from, ctx),
            JobMessage::Found(tasks) => self.on_found(from, &tasks),
            JobMessage::Places { request, items, .. } => {
                self.placer().on_places(from, request, &items, ctx)
            }
            JobMessage::Await {
                job,
                project,
                items,
                pinned,
            } => self.on_await(from, (job, &project), (&items, &pinned), ctx),
            JobMessage::Versions(versions) => {
                self.on_owner_search(from, &versions, ctx);
                self.on_versions(from, &versions, ctx);
            }
            JobMessage::Awaited { job, items } => self.on_awaited(from, job, &items),
            _ => {}
        }
    }

    pub(crate) fn sharing_message(
        &mut self,
        from: NodeId,
        message: SharingMessage,
        ctx: &mut Ctx<'_>,
    ) {
        match message {
            SharingMessage::Unfit(request, load, reason) => {
                self.placer().on_unfit(from, request, (load, reason), ctx)
            }
            SharingMessage::Offer {
                demand,
                tasks,
                load,
                limit,
                is_contested,
            } => {
                let offer = Offer {
                    demand: from_wire(demand),
                    tasks,
                    load,
                    limit,
                    is_contested,
                };
                self.placer().on_specific_offer(from, &offer, ctx);
            }
            SharingMessage::Contested => self.scheduler.on_contest(ctx.now),
            SharingMessage::HoldStates(states) => self.placer().on_hold_states(from, &states, ctx),
            SharingMessage::Costs { request, items, .. } => {
                self.placer().on_costs(from, request, &items, ctx)
            }
            SharingMessage::Preempted(tasks, reason) => {
                self.on_preempted(from, &tasks, reason, ctx)
            }
            SharingMessage::Yield {
                request,
                tasks,
                claimant,
            } => self
                .placer()
                .on_yield(from, request, (&tasks, claimant), ctx),
            SharingMessage::Allowance {
                project,
                others,
                allowance,
                version,
                ceiling,
            } => {
                let is_current =
                    self.placer()
                        .on_allowance(from, &project, others, (allowance, version), ctx);
                if let Some(ceiling) = ceiling.filter(|_| is_current && ctx.is_admin(&from)) {
                    self.preempt_in_project(&project, &ceiling, ctx);
                }
            }
            _ => {}
        }
    }

    /// Reports the usage of projects to their ledgers, if that is due. Returns whether it was.
    pub(crate) fn report_usage(&mut self, ctx: &mut Ctx<'_>) -> bool {
        self.placer().report_usage(ctx)
    }

    pub(crate) fn on_projects_changed(&mut self) {
        self.scheduler.on_projects_changed();
    }

    /// The usage and the waiting tasks of the jobs for which this node acts, by project.
    pub(crate) fn project_usage(&self, me: NodeId) -> SortedMap<String, ProjectStatus> {
        self.scheduler.project_usage(&self.jobs, me)
    }

    /// The numbers of gangs that were started and of replicas that were rebalanced.
    pub(crate) const fn gangs_and_moves(&self) -> (u64, u64) {
        (self.scheduler.gangs_started(), self.workloads.rebalanced())
    }

    pub(crate) fn tick(&mut self, ctx: &mut Ctx<'_>) {
        self.run_timers(ctx);
        self.reconcile(ctx);
        // A changed count must take effect before tasks are placed.
        self.run_timers(ctx);
    }

    fn run_timers(&mut self, ctx: &mut Ctx<'_>) {
        while let Some(timer) = self.timers.pop_due(ctx.now) {
            self.workloads.on_timer(timer);
            match timer {
                Timer::Round(request) => self.placer().advance_round(request, ctx),
                Timer::Search(request) => self.placer().end_search(request, ctx),
                Timer::Claim(request) => self.on_claim_timeout(request, ctx),
                Timer::Delayed(task) => self.on_retry_due(task, ctx),
                Timer::Blocked(job) => self.scheduler.wake_if_due(job, &self.jobs, ctx.now),
                Timer::Halts(job) => self.send_halts(job, ctx),
                Timer::Audit => self.on_audit_due(ctx),
                Timer::Recovered => self.on_recovery_timeout(ctx),
                Timer::Resume(job) => self.on_resume_due(job, ctx),
                Timer::Stopped(task) => self.on_stop_timeout(task, ctx),
                Timer::Submit(job) => self.on_submit_timeout(job, ctx),
                Timer::Copy(peer, seq) => self.on_copy_timeout(peer, seq),
                Timer::Unresolved(node) => self.on_search_timeout(node, ctx),
                Timer::HandOver => self.retry_hand_over(ctx),
                Timer::Admins => self.on_admins_due(ctx),
                Timer::Absent(node) => self.on_absence_timeout(node, ctx),
                Timer::Retention(job) => self.on_retention_due(job, ctx),
                Timer::Schedule(job) => self.on_schedule_due(job, ctx),
                Timer::RunLookup(job) => self.end_lookup(job, ctx),
                Timer::Update(job) => self.on_update_due(job, ctx),
                Timer::Fill(job) | Timer::Supervise(job) => self.fill(job, ctx),
                Timer::Target(job) => self.on_target_due(job, ctx),
                Timer::KeepAlive(job) => self.on_keep_alive_due(job, ctx),
                Timer::Offer(task, epoch) => self.on_offer_due(task, epoch, ctx),
                Timer::Sweep => self.sweep(ctx),
                Timer::Reconcile => self.on_poll_due(),
                Timer::Declaration(request) => self.send_command_rows(request, ctx),
                Timer::Moves => self.on_moves_due(ctx),
                Timer::Holds => self.placer().renew_holds(ctx),
                Timer::Victims(job) => self.placer().on_costs_timeout(job, ctx),
                // Every tick ends with `report_usage`.
                Timer::Usage => {}
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.timers.next_deadline()
    }

    /// Peers whose failure this node must notice soon: the hosts of its jobs' tasks; and for each shared job, the
    /// acting owner and its successor monitor each other.
    pub(crate) fn monitored_peers(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        let minds = move |peer: &NodeId, id: &JobId| {
            self.jobs.get(id).is_some_and(|job| {
                let next = job.owners.iter().find(|owner| **owner != job.actor);
                let pair = (Some(job.actor), next.copied());
                let (one, other) = (Some(me), Some(*peer));
                pair == (one, other) || pair == (other, one) || job.role.successor() == other
            })
        };
        let owners = self.replication.co_owners().open();
        let owners = owners.filter(move |(peer, jobs)| jobs.iter().any(|id| minds(peer, id)));
        let owners = owners.map(|(peer, _)| *peer);
        owners.chain(self.scheduler.placements().nodes())
    }

    /// The hosts on which this node has holds, if they have changed.
    pub(crate) fn take_hold_hosts(&mut self) -> Option<SortedSet<NodeId>> {
        self.scheduler.take_hold_hosts()
    }

    /// The other owners of this node's unfinished jobs, the ledgers of their projects, and the contacts of a search for owners.
    pub(crate) fn partners(&self) -> impl Iterator<Item = NodeId> {
        let owners = self.replication.co_owners().open().map(|(peer, _)| *peer);
        owners
            .chain(self.scheduler.ledgers())
            .chain(self.replication.contacts())
            .chain(self.reconciler.contacts())
    }

    /// Whether all other owners that can be reached are up to date, and nothing remains to be handed over.
    pub(crate) fn is_synced(&self, ctx: &Ctx<'_>) -> bool {
        self.replication.is_idle(ctx)
    }

    /// Whether [`Owner::monitored_peers`] changed since the last call.
    pub(crate) const fn peers_changed(&mut self) -> bool {
        // No short-circuiting: each call also resets its flag.
        self.replication.take_peers_changed()
            | self.scheduler.take_peers_changed()
            | self.reconciler.take_peers_changed()
    }

    /// Queues a pending task for immediate placement. A launch that has lost its placement fails instead.
    fn ready(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id.job) else {
            return violated!("cannot queue {id}: unknown job");
        };
        if self.replica_limit(job).is_some() {
            self.fill_soon(id.job, ctx);
        } else if job.is_placeable(id.index, ctx.me) && job.is_launched(id.index) {
            self.finish_task(id, TaskState::Failed, Some(Outcome::Lost), ctx);
        } else if job.is_placeable(id.index, ctx.me) {
            self.scheduler.enqueue(job.queue_key(), [id.index]);
        }
    }
}
