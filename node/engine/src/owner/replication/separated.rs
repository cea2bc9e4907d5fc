//! The search for other groups of owners. After a partition, two groups may have no live node in common. Both would run
//! the job, or show different results. A node that gets a job's state and has a record merges the two.
//!
//! With partial views, the groups meet at the members whose IDs are nearest to that of the node that accepted the job.
//! Every view has its ring neighbours, so each referral leads nearer, as in a lookup in a distributed hash table.

use std::time::Duration;

use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::update::Versions;
use starling_wire::{NodeId, Time};

use crate::config::REPLACE_OWNER_DELAY;
use crate::context::Ctx;
use crate::epoch::is_later_term;
use crate::job::Job;
use crate::owner::Owner;

/// Number of members at which owners meet. Some may be unreachable.
const MEETING_NODES: usize = 3;
/// Number of successive audits that ask about the jobs of one taker. Each follows one referral.
const LOOKUP_AUDITS: u32 = 6;
const MAX_CONTACTS: usize = 64;
const CONTACT_TTL: Duration = Duration::from_secs(1_800);

/// Nodes that stay in the view for a search: by taker and node, the time of the last mention.
#[derive(Default)]
struct Contacts {
    mentions: SortedMap<(NodeId, NodeId), Time>,
    is_changed: bool,
}

impl Contacts {
    fn insert(&mut self, taker: NodeId, node: NodeId, now: Time) {
        self.is_changed |= self.mentions.insert((taker, node), now).is_none();
        if self.mentions.len() > MAX_CONTACTS
            && let Some((&oldest, _)) = self.mentions.iter().min_by_key(|(_, at)| **at)
        {
            self.mentions.remove(&oldest);
        }
    }

    fn expire(&mut self, now: Time, ttl: Duration) {
        let before = self.mentions.len();
        self.mentions.retain(|_, at| now.since(*at) < ttl);
        self.is_changed |= self.mentions.len() < before;
    }

    fn live(&self, taker: NodeId, ctx: &Ctx<'_>) -> Vec<NodeId> {
        let all = self.mentions.keys();
        all.filter(|it| it.0 == taker && ctx.is_alive(&it.1))
            .map(|it| it.1)
            .collect()
    }
}

/// This node's part in the searches.
#[derive(Default)]
pub(super) struct OwnerSearch {
    /// The taker whose jobs this node has last asked about.
    taker: Option<NodeId>,
    referrals: Contacts,
    /// The owners that have asked this node.
    seekers: Contacts,
    /// The members that have recently joined or returned, and when.
    arrivals: SortedMap<NodeId, Time>,
}

impl OwnerSearch {
    pub(super) fn contacts(&self) -> impl Iterator<Item = NodeId> {
        let all = self
            .referrals
            .mentions
            .keys()
            .chain(self.seekers.mentions.keys());
        all.map(|it| it.1)
    }

    pub(super) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.referrals.is_changed, false)
            | std::mem::replace(&mut self.seekers.is_changed, false)
    }
}

/// The members in the view that are nearest to `taker` in the ring. They may include it, and this node.
fn meeting_nodes(taker: NodeId, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let members = ctx.gossip.members().filter(|it| {
        let is_spared = it.node != taker && ctx.gossip.is_metered(&it.node);
        it.state.is_live() && it.fixed.is_some() && !is_spared
    });
    let mut nodes: Vec<NodeId> = members.map(|it| it.node).collect();
    nodes.order_by_cached_key(|node| {
        node.head()
            .wrapping_sub(taker.head())
            .cast_signed()
            .unsigned_abs()
    });
    nodes.truncate(MEETING_NODES);
    nodes
}

/// Whether a job's results could be replaced by those of other owners, or replace them.
const fn has_open_result(job: &Job) -> bool {
    job.state.is_over() && (job.counts.failed > 0 || job.generation > 0)
}

/// Of two groups that run a job, at least one has taken it over, or both have accepted its idempotency key.
fn may_run_twice(job: &Job) -> bool {
    !job.state.is_over() && (is_later_term(job.term) || !job.spec.key.is_empty())
}

impl Owner {
    /// Asks a node that has returned. A partial view changes too often to ask every new member.
    pub(super) fn seek_owners_at(&mut self, node: NodeId, ctx: &Ctx<'_>) {
        if node != ctx.me && (ctx.gossip.sees_all() || self.replication.co_owners.contains(&node)) {
            if self.jobs.values().any(|job| !job.state.is_over()) {
                self.replication.search.arrivals.insert(node, ctx.now);
            }
            let is_due =
                |job: &&Job| has_open_result(job) || (may_run_twice(job) && !job.lists(&node));
            for job in self.jobs.values().filter(is_due) {
                self.replication.send_state(node, job.id, None);
            }
        }
    }

    /// An acting owner that reconnects may have been restored from a backup, and no longer list this node.
    pub(crate) fn on_reconnected(&mut self, node: NodeId) {
        for job in self
            .jobs
            .values()
            .filter(|job| job.actor == node && has_open_result(job))
        {
            self.replication.send_state(node, job.id, None);
        }
    }

    /// Announces jobs to recent arrivals, which may host tasks of other owners that are all gone. The delay lets live
    /// owners merge first, and lets hosts detect the dead ones.
    fn seek_hosts(&mut self, ctx: &mut Ctx<'_>) {
        let arrivals = &mut self.replication.search.arrivals;
        let due = arrivals.extract_if(.., |_, at| ctx.now.since(*at) >= REPLACE_OWNER_DELAY);
        let nodes: Vec<NodeId> = due.map(|it| it.0).filter(|it| ctx.is_alive(it)).collect();
        for node in nodes {
            // The first question may have been lost, or have preceded a takeover.
            for job in self
                .jobs
                .values()
                .filter(|job| job.actor == ctx.me && may_run_twice(job) && !job.lists(&node))
            {
                self.replication.send_state(node, job.id, None);
            }
            let jobs = self.jobs.values().filter(|job| {
                let has_lost_owner =
                    !job.former.is_empty() || !job.owners.iter().all(|it| ctx.is_alive(it));
                job.actor == ctx.me && !job.state.is_over() && has_lost_owner
            });
            let jobs: Vec<_> = jobs.map(|job| job.id).collect();
            self.announce_to(node, jobs.into_iter(), ctx);
        }
    }

    /// Continues the search for the other owners of the jobs that were retried or have changed their owners.
    pub(in crate::owner) fn seek_owners(&mut self, ctx: &mut Ctx<'_>) {
        self.seek_hosts(ctx);
        let (search, audits, me) = (&mut self.replication.search, self.liveness.audits(), ctx.me);
        // Earlier steps of a lookup would fill a small view, and keep nearer nodes out. A metered node seldom asks again.
        let ttl = if ctx.gossip.is_metered(&me) {
            CONTACT_TTL
        } else {
            ctx.config.audit * 3
        };
        search.referrals.expire(ctx.now, ttl);
        search.seekers.expire(ctx.now, CONTACT_TTL);
        if ctx.gossip.sees_all() {
            return;
        }
        let jobs = self.jobs.values().filter(|job| {
            let has_changed =
                is_later_term(job.term) || !job.former.is_empty() || job.generation > 0;
            has_changed && (job.actor == me || job.state.is_over())
        });
        let takers: SortedSet<NodeId> = jobs.clone().map(|job| job.taker).collect();
        let turn = (audits / LOOKUP_AUDITS) as usize % takers.len().max(1);
        search.taker = takers.into_iter().nth(turn);
        let Some(taker) = search.taker else {
            return;
        };
        let query = Versions {
            taker: Some(taker),
            ..Versions::default()
        };
        for node in ctx.spare_metered(meeting_nodes(taker, ctx), audits) {
            ctx.send(node, JobMessage::Versions(query.clone()));
        }
        let nodes = ctx.spare_metered(search.referrals.live(taker, ctx), audits);
        for job in
            jobs.filter(|job| job.taker == taker && (has_open_result(job) || may_run_twice(job)))
        {
            for node in nodes.iter().filter(|node| **node != me) {
                self.replication.send_state(*node, job.id, None);
            }
        }
    }

    /// Answers another owner's search, or receives an answer. A false referral only causes a needless question.
    pub(in crate::owner) fn on_owner_search(
        &mut self,
        from: NodeId,
        message: &Versions,
        ctx: &mut Ctx<'_>,
    ) {
        let search = &mut self.replication.search;
        if let Some((taker, nodes)) = &message.referral
            && search.taker == Some(*taker)
        {
            // Gossip requests the records of the others from the sender.
            for node in nodes.iter().take(MAX_CONTACTS - 1).chain([&from]) {
                search.referrals.insert(*taker, *node, ctx.now);
            }
        }
        if let Some(taker) = message.taker {
            let mut nodes = meeting_nodes(taker, ctx);
            nodes.extend(search.seekers.live(taker, ctx));
            search.seekers.insert(taker, from, ctx.now);
            let reply = Versions {
                referral: Some((taker, nodes)),
                ..Versions::default()
            };
            ctx.send(from, JobMessage::Versions(reply));
            self.ensure_audit(ctx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, at};

    #[test]
    fn the_oldest_contacts_are_evicted_and_all_expire() {
        let mut contacts = Contacts::default();
        for number in 0..100 {
            contacts.insert(A, NodeId([100 - number; 32]), at(number.into()));
        }
        assert_eq!(contacts.mentions.len(), MAX_CONTACTS);
        assert_eq!(contacts.mentions.values().min(), Some(&at(36)));
        contacts.is_changed = false;
        contacts.expire(at(99) + CONTACT_TTL, CONTACT_TTL);
        assert!(contacts.is_changed && contacts.mentions.is_empty());
    }
}
