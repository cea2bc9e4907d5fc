//! Offers of free capacity to the owners on this host's waitlist: by priority, then by the bids of their projects, then in
//! turn.

use std::time::Duration;

use rand::RngExt;
use starling_gossip::MemberState;
use starling_placement::fairness::next_bidder;
use starling_placement::order::Waiter;
use starling_placement::{Capacity, NodeLoad, Priority, Share, Terms};
use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{NodeId, Time};

use super::offers::Offer;
use crate::config::{PROBE_TIMEOUT, RESEND_DELAY};
use crate::context::Ctx;
use crate::demand::{Demand, sends_terms, to_wire};
use crate::host::Host;

/// Number of random members that are searched for one with waiting tasks.
const SAMPLE_SIZE: usize = 16;
/// Maximum number of tasks that one offer reserves capacity for.
const MAX_OFFERED_TASKS: u32 = 64;
/// A task that smaller ones have bypassed for this time is offered a hold.
const BYPASS_TIMEOUT: Duration = Duration::from_secs(30);

type Entry = Waiter<NodeId, Demand<'static>>;

impl Host {
    /// An owner joins or leaves the waitlist, with its project's share if it knows of rivals.
    pub(in crate::host) fn on_bid(
        &mut self,
        owner: NodeId,
        demand: Demand<'static>,
        tasks: u32,
        share: Option<Share>,
        ctx: &mut Ctx<'_>,
    ) {
        let terms = demand.terms.clone();
        if let Some(share) = share {
            self.scheduler
                .bids
                .insert(terms.priority, &terms.project, share, ctx.now);
        }
        self.scheduler.on_wait(owner, demand, tasks);
        if tasks > 0 {
            self.notify_rivals(owner, &terms, ctx);
        }
    }

    /// Notifies the owners of all waiting and running tasks if a task on these terms competes with another project.
    pub(super) fn notify_rivals(&mut self, owner: NodeId, terms: &Terms, ctx: &mut Ctx<'_>) {
        let is_rival =
            |priority, project: &str| priority == terms.priority && project != terms.project;
        let mut waiting = self
            .scheduler
            .waitlist
            .iter()
            .map(|waiter| &waiter.demand.terms);
        // Only batch tasks are preempted for fairness.
        let specs = self.jobs.iter().filter_map(|(_, job)| job.spec.as_ref());
        let mut running = specs.filter(|_| terms.priority == Priority::Batch);
        if !waiting.any(|other| is_rival(other.priority, &other.project))
            && !running.any(|spec| is_rival(spec.priority(), &spec.project))
        {
            return;
        }
        let waiting = self.scheduler.waitlist.iter().map(|waiter| waiter.owner);
        for owner in waiting
            .chain(self.held.owners())
            .chain([owner])
            .collect::<SortedSet<_>>()
        {
            if self.scheduler.bids.take_notice(owner, ctx.now) {
                ctx.send(owner, SharingMessage::Contested.into());
            }
        }
    }

    /// Notes the waiting tasks that did not fit into the `free` capacity that a task of this priority is about to take.
    pub(super) fn note_bypassed(&mut self, priority: Priority, free: &Capacity, now: Time) {
        for waiter in self.scheduler.waitlist.iter_mut() {
            let is_bypassed =
                waiter.demand.terms.priority >= priority && priority > Priority::BestEffort;
            if is_bypassed && free.tasks_for(&waiter.demand, 1) == 0 {
                waiter.bypassed_at.get_or_insert(now.as_micros());
            }
        }
    }

    /// Offers free capacity to waiting owners. Offered capacity stays reserved until its owner has had time to claim it.
    pub(in crate::host) fn offer_capacity(&mut self, ctx: &mut Ctx<'_>) {
        self.scheduler
            .waitlist
            .retain(|waiter| ctx.is_alive(&waiter.owner));
        let mut offered = false;
        for priority in Priority::ALL.into_iter().rev() {
            if self.scheduler.is_contested(priority) {
                self.offer_to_lowest_bid(priority, ctx);
                offered = true;
            } else if self
                .scheduler
                .waitlist
                .iter()
                .any(|waiter| waiter.demand.terms.priority == priority)
            {
                offered |= self.offer_in_turn(priority, ctx);
            }
        }
        let load = self.unoffered_load(ctx);
        if !offered && self.drain.accepts_tasks() && load.free.cpu > 0 {
            self.steal(load, ctx);
        }
    }

    /// Serves the entries of one priority, which all belong to one project. Returns whether it made an offer.
    fn offer_in_turn(&mut self, priority: Priority, ctx: &mut Ctx<'_>) -> bool {
        let mut free = self.offerable(None, priority, ctx);
        let mut offered = false;
        for _ in 0..self.scheduler.waitlist.len() {
            let Some(waiter) = self.scheduler.waitlist.pop() else {
                break;
            };
            // An owner must answer its last offer first.
            let is_due = waiter.demand.terms.priority == priority
                && !self.scheduler.offers.contains(&waiter.owner);
            let tasks = is_due.then(|| {
                self.admit(&waiter.demand, None, &free, MAX_OFFERED_TASKS, ctx)
                    .tasks()
            });
            let deserves_hold = || {
                free.resources.cpu > 0
                    && is_overdue(&waiter, ctx.now)
                    && self.can_hold(&waiter, ctx)
            };
            let Some(tasks) = tasks.filter(|tasks| *tasks > 0 || deserves_hold()) else {
                self.scheduler.waitlist.requeue(waiter);
                continue;
            };
            self.send_offer(&waiter, tasks, None, ctx);
            let offer = Offer::new(
                waiter.demand,
                tasks.max(1),
                ctx.reply_deadline(PROBE_TIMEOUT),
            );
            self.scheduler.offers.insert(waiter.owner, offer);
            free = self.offerable(None, priority, ctx);
            offered = true;
        }
        offered
    }

    fn can_hold(&self, waiter: &Entry, ctx: &Ctx<'_>) -> bool {
        waiter.demand.terms.priority > Priority::BestEffort
            && !self.scheduler.holds.is_full()
            && self.possible(&waiter.demand, ctx) > 0
    }

    /// The entry that gets the next contested offer, how many of its tasks fit, and the share up to which it may accept.
    fn lowest_bidder(
        &self,
        priority: Priority,
        free: &Capacity,
        ctx: &Ctx<'_>,
    ) -> Option<(Entry, u32, Option<Share>)> {
        let entries = self
            .scheduler
            .waitlist
            .iter()
            .filter(|waiter| waiter.demand.terms.priority == priority);
        let tasks = |waiter: &Entry| {
            self.admit(&waiter.demand, None, free, MAX_OFFERED_TASKS, ctx)
                .tasks()
        };
        let entries: Vec<(&Entry, u32)> = entries.map(|waiter| (waiter, tasks(waiter))).collect();
        if entries.iter().all(|(_, tasks)| *tasks == 0) {
            return None;
        }
        let mut seen = SortedSet::new();
        let projects = entries
            .iter()
            .map(|(waiter, _)| &waiter.demand.terms.project);
        let representatives =
            projects
                .filter(|project| seen.insert(*project))
                .filter_map(|project| {
                    let own = || {
                        entries
                            .iter()
                            .filter(|(waiter, _)| waiter.demand.terms.project == *project)
                    };
                    let freed_by = self.scheduler.bids.freed_by(&own().next()?.0.demand.terms);
                    let fitting = own()
                        .filter(|(_, tasks)| *tasks > 0)
                        .min_by_key(|(waiter, _)| Some(waiter.owner) != freed_by);
                    let needs_hold = |(waiter, tasks): &&(&Entry, u32)| {
                        *tasks == 0
                            && (fitting.is_none() || is_overdue(waiter, ctx.now))
                            && self.can_hold(waiter, ctx)
                    };
                    let entry = own().find(needs_hold).or(fitting)?;
                    Some((
                        *entry,
                        self.scheduler
                            .bids
                            .bidder(&entry.0.demand.terms, fitting.is_some()),
                    ))
                });
        let (entries, bidders): (Vec<_>, Vec<_>) = representatives.unzip();
        let (at, limit) = next_bidder(&bidders)?;
        Some((entries[at].0.clone(), entries[at].1, limit))
    }

    /// Makes one offer among the projects that wait with this priority.
    fn offer_to_lowest_bid(&mut self, priority: Priority, ctx: &mut Ctx<'_>) {
        if !self.scheduler.offers.is_empty() {
            return;
        }
        let free = self.offerable(None, priority, ctx);
        let Some((waiter, tasks, limit)) = self.lowest_bidder(priority, &free, ctx) else {
            return;
        };
        let Some(waiter) = self
            .scheduler
            .waitlist
            .remove(&waiter.owner, &waiter.demand)
        else {
            return;
        };
        self.send_offer(&waiter, tasks, Some(limit), ctx);
        let offer = Offer::new(waiter.demand.clone(), tasks, ctx.now + RESEND_DELAY);
        self.scheduler.offers.insert(
            waiter.owner,
            offer.contested(free.resources, limit.is_none()),
        );
        let mut waiter = waiter;
        waiter.bypassed_at = waiter
            .bypassed_at
            .filter(|_| tasks == 0 && !is_overdue(&waiter, ctx.now));
        self.scheduler.waitlist.requeue(waiter);
    }

    /// Sends an offer for `tasks` tasks, or of a hold with 0. `contest` has the limit if projects compete.
    fn send_offer(
        &self,
        waiter: &Entry,
        tasks: u32,
        contest: Option<Option<Share>>,
        ctx: &mut Ctx<'_>,
    ) {
        let priority = waiter.demand.terms.priority.max(Priority::Batch);
        let load = self.load_with(&self.offerable(None, priority, ctx), ctx);
        // The owner must not give lent CPU to a service.
        let lends = load.free != self.capacity_for(None, priority, ctx).resources;
        let is_specific = lends || contest.is_some() || sends_terms(&waiter.demand);
        let message = match tasks == 0 || is_specific {
            true => {
                let (demand, limit, is_contested) = (
                    to_wire(&waiter.demand),
                    contest.flatten(),
                    contest.is_some(),
                );
                SharingMessage::Offer {
                    demand,
                    tasks,
                    load,
                    limit,
                    is_contested,
                }
                .into()
            }
            false => JobMessage::Room {
                request: 0,
                room: tasks,
                load,
                taken: 0,
            },
        };
        ctx.send(waiter.owner, message);
    }

    /// Work stealing for an empty waitlist: offers capacity to an owner with waiting tasks, from a small random sample
    /// of the view.
    fn steal(&mut self, load: NodeLoad, ctx: &mut Ctx<'_>) {
        let start = NodeId(ctx.rng.random());
        // The tasks of an owner on the waitlist do not fit. It would decline, join again and get the next offer at once.
        let is_listed = |node| self.scheduler.waitlist.iter().any(|it| it.owner == node);
        let needy = ctx
            .gossip
            .members_from(&start)
            .take(SAMPLE_SIZE)
            .filter(|m| !is_listed(m.node))
            .find(|m| m.state == MemberState::Alive && m.node != ctx.me && m.load.waiting > 0)
            .map(|member| member.node);
        if let Some(owner) = needy {
            self.scheduler.stealing_offers += 1;
            let (request, room, taken) = (0, 1, 0);
            ctx.send(
                owner,
                JobMessage::Room {
                    request,
                    room,
                    load,
                    taken,
                },
            );
        }
    }
}

fn is_overdue(waiter: &Entry, now: Time) -> bool {
    waiter
        .bypassed_at
        .is_some_and(|at| Time(at) + BYPASS_TIMEOUT <= now)
}
