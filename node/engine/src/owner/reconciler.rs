//! Brings the jobs of projects to their declarations. The acting owner of a service's current job does that, and other
//! admins step in if it has no owner.

mod actions;
mod commands;
mod lost;
mod orders;
mod status;
mod sync;

use std::collections::BTreeSet;
use std::time::Duration;

use starling_gossip::Gossip;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::{Entry, Name};
use starling_wire::trust::NodeRole;
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::Owner;
use super::timers::Timer;
use crate::context::Ctx;
use crate::declared::{Declarations, Key, name_of};
use crate::input::RequestId;
use crate::job::Job;
pub(super) use orders::scale_version;
use sync::PendingCommand;

/// Interval at which a service is checked while it waits for something.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of actions for one service at one instant.
const MAX_ACTIONS: usize = 6;

/// A condition that must last for some time before this node acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// Another node should create the job.
    Creation,
    /// No admin seems to have the record of this job, and its row still has this serial number.
    Loss(JobId, u32),
    /// Leases from removed grantors may still be valid.
    Leases,
    /// Other services should stop first.
    Dependents,
}

/// When a service needs its next check.
enum Next {
    Now,
    Soon,
    /// Soon, and the condition has held until now.
    Waiting(Wait),
    /// With the next change or sweep.
    Later,
}

#[derive(Default)]
pub(super) struct Reconciler {
    table: Declarations,
    /// The local records of each name.
    versions: SortedMap<Name, SortedSet<JobId>>,
    /// The local records that belong to sets.
    members: SortedSet<JobId>,
    due: SortedSet<Name>,
    polled: SortedSet<Name>,
    /// Since when each condition has held.
    waits: SortedMap<Name, (Wait, Time)>,
    /// Services that another owner has changed, and until when the command for that may still arrive.
    unconfirmed: SortedMap<Name, Time>,
    /// Rows that this node has written and not yet pushed.
    unsent: SortedSet<Key>,
    commands: SortedMap<RequestId, PendingCommand>,
    /// The nodes that must stay in a partial view, and until when.
    contacts: SortedMap<NodeId, Time>,
    has_new_contacts: bool,
    has_new_orders: bool,
    started: Time,
    /// The earliest time for another comparison in a large cluster.
    next_comparison: Time,
}

/// The state of one pass over the services that are due.
#[derive(Default)]
struct Pass {
    is_sweep: bool,
    /// Whether this node has just accepted a command for the services.
    is_command: bool,
    /// The jobs to ask other admins about.
    missing: Vec<JobId>,
    /// [`Declarations::needed_by_stopping`] by project.
    needed: SortedMap<String, BTreeSet<String>>,
}

impl Reconciler {
    pub(super) fn add_job(&mut self, job: &Job) {
        if job.spec.is_declarable() {
            self.versions
                .entry(name_of(&job.spec))
                .or_default()
                .insert(job.id);
            self.members
                .extend(job.spec.sharing.set.as_ref().map(|_| job.id));
            self.note_change(job);
        }
    }

    pub(super) fn forget_job(&mut self, job: &Job) {
        if job.spec.is_declarable()
            && let Some(ids) = self.versions.get_mut(&name_of(&job.spec))
        {
            ids.remove(&job.id);
            self.members.remove(&job.id);
            if ids.is_empty() {
                self.versions.remove(&name_of(&job.spec));
            }
            self.note_change(job);
        }
    }

    pub(super) fn note_change(&mut self, job: &Job) {
        if job.spec.is_declarable() {
            self.due.insert(name_of(&job.spec));
        }
    }

    /// A job has finished. If it may have succeeded, the next `apply` must know that, or it would run it again.
    pub(super) fn note_success(&mut self, job: &Job) {
        if job.spec.ends_on_success() {
            self.note_change(job);
        }
    }

    pub(super) fn contacts(&self) -> impl Iterator<Item = NodeId> {
        self.contacts.keys().copied()
    }

    pub(super) const fn take_peers_changed(&mut self) -> bool {
        std::mem::replace(&mut self.has_new_contacts, false)
    }

    fn keep_in_view(&mut self, node: NodeId, ctx: &Ctx<'_>) {
        if node != ctx.me && !ctx.gossip.sees_all() {
            self.has_new_contacts |= self
                .contacts
                .insert(node, ctx.now + ctx.config.audit * 3)
                .is_none();
        }
    }

    /// The time for which a condition has held.
    fn waited(&self, name: &Name, wait: Wait, now: Time) -> Duration {
        self.waits
            .get(name)
            .filter(|it| it.0 == wait)
            .map_or(Duration::ZERO, |it| now.since(it.1))
    }

    /// Merges rows, and marks their services as due.
    fn merge(&mut self, rows: Vec<Entry>, ctx: &mut Ctx<'_>) -> SortedSet<Key> {
        let changed = self.table.merge(rows, &mut ctx.fx.saves);
        for entry in changed.iter().filter_map(|key| self.table.get(key)) {
            match entry {
                Entry::Project(it) => self.due.extend(
                    self.table
                        .services(Some(&it.name))
                        .map(|it| it.name.clone()),
                ),
                Entry::Service(it) => drop(self.due.insert(it.name.clone())),
                Entry::Definition(_, spec) => drop(self.due.insert(name_of(spec))),
                Entry::Orders(_) => self.has_new_orders = true,
                Entry::Revision(_) | Entry::Follow(_) => {}
            }
        }
        changed
    }

    fn write(&mut self, rows: Vec<Entry>, ctx: &mut Ctx<'_>) {
        let changed = self.merge(rows, ctx);
        self.unsent.extend(changed);
    }
}

/// Whether a node is known to store the table.
pub(crate) fn is_holder(node: &NodeId, gossip: &Gossip) -> bool {
    gossip.roster().is_admin(node) && gossip.member(node).and_then(|it| it.fixed).is_some()
}

/// The other live nodes that store the table.
fn other_holders(gossip: &Gossip) -> impl Iterator<Item = NodeId> {
    gossip
        .live()
        .filter(|node| *node != gossip.me() && is_holder(node, gossip) && gossip.has_route(node))
}

impl Owner {
    pub(crate) const fn declarations(&self) -> &Declarations {
        &self.reconciler.table
    }

    pub(crate) fn restore_declarations(&mut self, rows: Vec<Entry>, ctx: &Ctx<'_>) {
        self.reconciler.table.merge(rows, &mut Vec::new());
        self.reconciler.started = ctx.now;
        self.schedule_sweep(ctx);
    }

    /// A worker learns of no later command. After a promotion, its outdated rows would restart stopped services.
    pub(super) fn drop_declarations_if_demoted(&mut self, ctx: &mut Ctx<'_>) {
        if ctx.gossip.roster().role(&ctx.me) == Some(NodeRole::Worker) {
            self.reconciler.table.clear(&mut ctx.fx.saves);
            self.reconciler.waits.clear();
        }
    }

    /// Whether the table decides between this job and others of its name.
    pub(super) fn is_declared(&self, spec: &JobSpec) -> bool {
        spec.version().is_some()
            || (spec.is_declarable() && self.declarations().service(&name_of(spec)).is_some())
    }

    /// The local records of a name. An update from another name belongs to that one until it is complete.
    fn versions(&self, name: &Name) -> impl Iterator<Item = &Job> + use<'_> {
        let ids = self.reconciler.versions.get(name).into_iter().flatten();
        ids.filter_map(|id| self.jobs.get(id))
            .filter(|job| job.update.complete || !self.renames(&job.spec))
    }

    /// Whether an update gives a job another name, or makes it another kind of job.
    fn renames(&self, new: &JobSpec) -> bool {
        let old = new.replaces.and_then(|id| self.jobs.get(&id));
        old.is_some_and(|old| {
            name_of(&old.spec) != name_of(new) || old.spec.is_declarable() != new.is_declarable()
        })
    }

    fn schedule_sweep(&mut self, ctx: &Ctx<'_>) {
        if !self.reconciler.table.is_empty() || !self.reconciler.versions.is_empty() {
            self.workloads
                .set_timer(ctx.now + ctx.config.audit, Timer::Sweep, &mut self.timers);
        }
    }

    /// Checks all services, because failures and changes of owners mark none as due.
    pub(super) fn sweep(&mut self, ctx: &mut Ctx<'_>) {
        self.correct_late_polls(ctx);
        let state = &mut self.reconciler;
        state.has_new_contacts |= state
            .contacts
            .extract_if(.., |_, until| *until <= ctx.now)
            .count()
            > 0;
        state.unconfirmed.retain(|_, until| *until > ctx.now);
        state.due.extend(state.versions.keys().cloned());
        state.due.extend(
            state
                .table
                .services(None)
                .filter(|it| it.run.value)
                .map(|it| it.name.clone()),
        );
        self.run_pass(
            Pass {
                is_sweep: true,
                ..Pass::default()
            },
            ctx,
        );
        self.follow_orders(ctx);
        self.compare_with_unlinked(ctx);
    }

    pub(super) fn on_poll_due(&mut self) {
        self.reconciler.due.append(&mut self.reconciler.polled);
    }

    /// Reconciles the services that have changed.
    pub(super) fn reconcile(&mut self, ctx: &mut Ctx<'_>) {
        if std::mem::take(&mut self.reconciler.has_new_orders) {
            self.follow_orders(ctx);
            self.schedule_sweep(ctx);
        }
        let outdated: Vec<Name> = self
            .reconciler
            .members
            .iter()
            .filter_map(|id| self.outdated_member(*id, ctx))
            .collect();
        self.reconciler.due.extend(outdated);
        if !self.reconciler.due.is_empty() {
            self.run_pass(Pass::default(), ctx);
        }
    }

    /// The name of a set's member whose row does not show the state of its tasks.
    fn outdated_member(&self, id: JobId, ctx: &Ctx<'_>) -> Option<Name> {
        let job = self
            .jobs
            .get(&id)
            .filter(|it| it.actor == ctx.me && !it.state.is_over())?;
        let name = name_of(&job.spec);
        let row = self.declarations().service(&name)?.current.as_ref()?;
        let job = self.jobs.get(&row.job)?;
        (row.member != self.member_status(job) || row.is_gated != job.is_gated()).then_some(name)
    }

    fn run_pass(&mut self, mut pass: Pass, ctx: &mut Ctx<'_>) {
        let names = std::mem::take(&mut self.reconciler.due);
        self.schedule_sweep(ctx);
        if !is_holder(&ctx.me, ctx.gossip) {
            return;
        }
        for name in names {
            let mut steps = (0..MAX_ACTIONS).map(|_| self.reconcile_service(&name, &mut pass, ctx));
            let next = steps
                .find(|next| !matches!(next, Next::Now))
                .unwrap_or(Next::Soon);
            let state = &mut self.reconciler;
            state.due.remove(&name);
            let before = state.waits.remove(&name);
            if let Next::Waiting(wait) = next {
                state.waits.insert(
                    name.clone(),
                    before.filter(|it| it.0 == wait).unwrap_or((wait, ctx.now)),
                );
            }
            if !matches!(next, Next::Later) {
                state.polled.insert(name);
                self.workloads.set_timer(
                    ctx.now + POLL_INTERVAL,
                    Timer::Reconcile,
                    &mut self.timers,
                );
            }
        }
        self.locate(&pass.missing, ctx);
        self.push_declarations(ctx);
    }
}
