//! The holds that this owner has on hosts. A task stays pending while it has holds, and takes the first capacity that it gets,
//! unless others are already being preempted for it.

use std::time::Duration;

use rand::RngExt;
use starling_placement::FitScore;
use starling_placement::select::Purpose;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sharing::{HoldMode, HoldRequest, HoldState, SharingMessage};
use starling_wire::{JobId, NodeId, Time};

use super::claim::ClaimSource;
use super::offers::offer_decision;
use super::{Placer, Scheduler};
use crate::context::{Ctx, as_candidate};
use crate::demand::{named_demand_of, to_wire};
use crate::job::Job;
use crate::owner::timers::Timer;
use crate::text;

/// Interval at which holds are renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of holds in one message, so that it fits into a frame.
const MAX_PER_MESSAGE: usize = 4;

/// A job and the ID of one of its holds.
pub(super) type HoldKey = (JobId, u64);

#[derive(Debug)]
pub(super) struct Hold {
    pub(super) node: NodeId,
    pub(super) tasks: u32,
    pub(super) mode: HoldMode,
    /// The last state that the host reported.
    pub(super) state: Option<HoldState>,
    /// Whether that state belongs to the present version.
    is_confirmed: bool,
    version: u64,
    rank: Time,
    /// When this version was first sent.
    since: Time,
}

impl Hold {
    pub(super) fn is_younger(&self, age: Duration, now: Time) -> bool {
        now < self.since + age
    }

    /// The state of the present version, once the host has reported it.
    pub(super) fn confirmed(&self) -> Option<HoldState> {
        self.state.filter(|_| self.is_confirmed)
    }
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    all: SortedMap<HoldKey, Hold>,
    is_timer_set: bool,
    /// Whether holds were added or renewed since their hosts were last taken.
    has_changed: bool,
}

impl Scheduler {
    /// The hosts of holds, if they have changed. Closing their links would lose locks.
    pub(in crate::owner) fn take_hold_hosts(&mut self) -> Option<SortedSet<NodeId>> {
        let hosts = || self.holds.all.values().map(|hold| hold.node).collect();
        std::mem::take(&mut self.holds.has_changed).then(hosts)
    }
}

impl Holds {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&HoldKey, &Hold)> {
        self.all.iter()
    }

    pub(super) fn of_job(&self, job: JobId) -> impl Iterator<Item = (&HoldKey, &Hold)> + Clone {
        self.all.range((job, 0)..=(job, u64::MAX))
    }

    /// Number of a job's holds for which tasks are being preempted.
    pub(super) fn preempting(&self, job: JobId) -> usize {
        self.of_job(job)
            .filter(|(_, hold)| {
                matches!(
                    hold.mode,
                    HoldMode::Preempt(_) | HoldMode::Reclaim(_) | HoldMode::ReclaimReplicas(_)
                )
            })
            .count()
    }

    /// Sets the mode that the next renewal carries, for a change that needs no reply.
    pub(super) fn set_mode(&mut self, key: &HoldKey, mode: HoldMode) {
        if let Some(hold) = self.all.get_mut(key) {
            hold.mode = mode;
        }
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.all.retain(|_, hold| hold.node != node);
    }
}

impl Placer<'_> {
    /// The nodes on which a job could have a hold, starting at a random one.
    pub(super) fn hosts_for(&self, job: &Job, most: usize, ctx: &mut Ctx<'_>) -> Vec<NodeId> {
        let start = NodeId(ctx.rng.random());
        let members = ctx
            .gossip
            .members_from(&start)
            .filter_map(as_candidate(ctx.gossip));
        let selector = self.selector(job, Purpose::Hold, ctx);
        members
            .filter(|known| selector.accepts(known))
            .map(|known| known.node)
            .take(most)
            .collect()
    }

    pub(super) fn request_hold(
        &mut self,
        job: JobId,
        node: NodeId,
        (tasks, mode): (u32, HoldMode),
        rank: Time,
        ctx: &mut Ctx<'_>,
    ) {
        let id = self.scheduler.request();
        let hold = Hold {
            node,
            tasks,
            mode,
            state: None,
            is_confirmed: false,
            version: id,
            rank,
            since: ctx.now,
        };
        self.send_hold((job, id), &hold, ctx);
        self.scheduler.holds.all.insert((job, id), hold);
        self.scheduler.holds.has_changed = true;
        self.ensure_renewal(ctx.now);
    }

    /// Changes a hold. With 0 `tasks` it is released.
    pub(super) fn change_hold(
        &mut self,
        key: HoldKey,
        (tasks, mode): (u32, HoldMode),
        ctx: &mut Ctx<'_>,
    ) {
        let Some(hold) = self.scheduler.holds.all.remove(&key) else {
            return;
        };
        let hold = Hold {
            tasks,
            mode,
            is_confirmed: false,
            version: self.scheduler.request(),
            since: ctx.now,
            ..hold
        };
        self.send_hold(key, &hold, ctx);
        if tasks > 0 {
            self.scheduler.holds.all.insert(key, hold);
        }
    }

    pub(super) fn release_holds(&mut self, job: JobId, ctx: &mut Ctx<'_>) {
        let keys: Vec<HoldKey> = self
            .scheduler
            .holds
            .of_job(job)
            .map(|(key, _)| *key)
            .collect();
        for key in keys {
            self.change_hold(key, (0, HoldMode::Wait), ctx);
        }
        self.scheduler.gangs.forget(job);
        self.scheduler.preemptions.forget_search(job);
    }

    /// Releases a job's holds if no task can use them. A task whose claim is refused needs them again.
    pub(super) fn release_unneeded_holds(&mut self, job: JobId, ctx: &mut Ctx<'_>) {
        let has_holds = self.scheduler.holds.of_job(job).next().is_some();
        if has_holds && self.claimable(job, ctx) == 0 && !self.scheduler.claims.has_job(job) {
            self.release_holds(job, ctx);
        }
    }

    /// Forgets a hold that is about to be claimed, which ends it on its host.
    pub(super) fn take_hold(&mut self, key: &HoldKey) -> Option<Hold> {
        self.scheduler.holds.all.remove(key)
    }

    fn send_hold(&self, key: HoldKey, hold: &Hold, ctx: &mut Ctx<'_>) {
        if let Some(request) = self.hold_request(key, hold) {
            ctx.send(hold.node, SharingMessage::Holds(vec![request]).into());
        }
    }

    /// The request for a hold. A hold whose job was deleted just expires.
    fn hold_request(&self, (job, id): HoldKey, hold: &Hold) -> Option<HoldRequest> {
        let spec = &self.jobs.get(&job)?.spec;
        Some(HoldRequest {
            job,
            id,
            version: hold.version,
            name: text::job_name(job, spec),
            demand: to_wire(&named_demand_of(spec)),
            tasks: hold.tasks,
            rank: hold.rank,
            mode: hold.mode.clone(),
            known: hold.confirmed(),
        })
    }

    fn ensure_renewal(&mut self, now: Time) {
        let holds = &mut self.scheduler.holds;
        if !holds.all.is_empty() && !std::mem::replace(&mut holds.is_timer_set, true) {
            self.timers.set(now + RENEW_INTERVAL, Timer::Holds);
        }
    }

    /// Number of a job's queued tasks that may be claimed now.
    pub(super) fn claimable(&self, id: JobId, ctx: &Ctx<'_>) -> u32 {
        self.jobs.get(&id).map_or(0, |job| {
            let queued = self
                .scheduler
                .queue
                .get(&job.queue_key())
                .map_or(0, |entry| entry.count());
            u32::try_from(queued)
                .unwrap_or(u32::MAX)
                .min(self.allowed(job, ctx))
        })
    }

    /// Releases the holds that are no longer needed or were never answered, and renews the others.
    pub(in crate::owner) fn renew_holds(&mut self, ctx: &mut Ctx<'_>) {
        self.scheduler.holds.is_timer_set = false;
        for job in self
            .scheduler
            .holds
            .iter()
            .map(|((job, _), _)| *job)
            .collect::<SortedSet<_>>()
        {
            self.release_unneeded_holds(job, ctx);
        }
        self.scheduler
            .holds
            .all
            .retain(|_, hold| hold.is_confirmed || hold.is_younger(RENEW_INTERVAL, ctx.now));
        self.scheduler.holds.has_changed = true;
        let mut by_host: SortedMap<NodeId, Vec<HoldRequest>> = SortedMap::new();
        for (key, hold) in self.scheduler.holds.iter() {
            by_host
                .entry(hold.node)
                .or_default()
                .extend(self.hold_request(*key, hold));
        }
        for (host, requests) in by_host {
            // A gang's addresses may need much of a frame.
            let is_large = requests
                .iter()
                .any(|request| matches!(request.mode, HoldMode::Clear(_)));
            for chunk in requests.chunks(if is_large { 1 } else { MAX_PER_MESSAGE }) {
                ctx.send(host, SharingMessage::Holds(chunk.to_vec()).into());
            }
        }
        self.ensure_renewal(ctx.now);
    }

    pub(in crate::owner) fn on_hold_states(
        &mut self,
        from: NodeId,
        states: &[(JobId, u64, u64, HoldState)],
        ctx: &mut Ctx<'_>,
    ) {
        for (job, id, version, state) in states.iter().take(2 * MAX_TASKS) {
            let hold = self.scheduler.holds.all.get_mut(&(*job, *id));
            let Some(hold) = hold.filter(|hold| hold.node == from && hold.version == *version)
            else {
                continue;
            };
            let was_granted = hold.state.is_some_and(|state| state.available > 0);
            (hold.state, hold.is_confirmed) = (Some(*state), true);
            match hold.mode.clone() {
                HoldMode::Gather(_) | HoldMode::Lock | HoldMode::Clear(_) => {
                    self.advance_gang(*job, ctx);
                    continue;
                }
                mode @ (HoldMode::Reclaim(_) | HoldMode::ReclaimReplicas(_))
                    if state.available > 0 && !was_granted =>
                {
                    self.on_reclaimed(*job, &mode, ctx)
                }
                // Brings the description of the job's wait up to date.
                HoldMode::Preempt(_)
                    if state.available > 0 && !was_granted && self.uncovered(*job, ctx) == 0 =>
                {
                    self.scheduler.wake(*job);
                }
                _ => {}
            }
            if state.ready > 0 {
                self.claim_hold((*job, *id), ctx);
            } else if state.possible == 0 {
                self.take_hold(&(*job, *id));
                self.preempt_next(*job, ctx);
            }
        }
    }

    /// Claims the capacity that a hold has for one task, or releases it if no task may use it.
    fn claim_hold(&mut self, key: HoldKey, ctx: &mut Ctx<'_>) {
        let node = self.scheduler.holds.all.get(&key).map(|hold| hold.node);
        let job = self
            .jobs
            .get(&key.0)
            .filter(|job| self.claimable(job.id, ctx) > 0);
        let Some((job, node)) = job
            .zip(node)
            .filter(|(job, node)| self.suits(job, *node, None, ctx))
        else {
            return self.change_hold(key, (0, HoldMode::Wait), ctx);
        };
        let (queue_key, decision) = (
            job.queue_key(),
            &offer_decision(node, FitScore::default(), 1, ctx.now),
        );
        self.take_hold(&key);
        self.bind(queue_key, node, ClaimSource::Hold { decision }, ctx);
    }

    /// Describes a job's holds, for `why`. Empty if it has none.
    pub(super) fn describe_holds(&self, job: JobId, ctx: &Ctx<'_>) -> String {
        let holds = self
            .scheduler
            .holds
            .of_job(job)
            .filter(|(_, hold)| hold.state.is_some());
        let name = |node: &NodeId| Some(ctx.gossip.member(node)?.fixed?.name.as_str());
        let names: SortedSet<&str> = holds.filter_map(|(_, hold)| name(&hold.node)).collect();
        let names = names.into_iter().take(4).collect::<Vec<_>>().join(", ");
        match self.scheduler.holds.preempting(job) {
            _ if names.is_empty() => names,
            0 => format!("; capacity is held for it on {names} as other tasks finish"),
            _ => format!("; tasks on {names} are being preempted for it"),
        }
    }
}
