//! The shares that projects have reported to this host.

use std::time::Duration;

use starling_placement::fairness::Bidder;
use starling_placement::{Priority, Share, Terms};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobSpec, NodeId, Time};

use crate::context::Ctx;
use crate::projects::MeanNode;

/// Minimum interval between notices to an owner that projects compete.
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);
/// A project that has not bid for this time is probably no longer waiting.
const BID_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of bids, and of owners whose last notice is remembered.
const MAX_ENTRIES: usize = 1_024;

#[derive(Clone, Copy, Debug)]
struct Bid {
    share: Share,
    at: Time,
    /// The value of [`Bids::accepted`] at that time.
    accepted: u32,
    /// The owner of a task of this project that has exited here since.
    freed_by: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Bids {
    all: SortedMap<(Priority, String), Bid>,
    /// Number of claims and holds that the host has accepted. It wraps around.
    accepted: u32,
    /// The projects that have declined an offer since the last one was accepted.
    passed: SortedSet<(Priority, String)>,
    notified: SortedMap<NodeId, Time>,
    unit: MeanNode,
}

impl Bids {
    pub(super) fn insert(&mut self, priority: Priority, project: &str, share: Share, now: Time) {
        if self.all.len() >= MAX_ENTRIES {
            self.all.retain(|_, bid| now.since(bid.at) < BID_TIMEOUT);
        }
        let key = (priority, project.to_owned());
        if self.all.len() < MAX_ENTRIES || self.all.contains_key(&key) {
            self.all.insert(
                key,
                Bid {
                    share,
                    at: now,
                    accepted: self.accepted,
                    freed_by: None,
                },
            );
        }
    }

    pub(super) fn get(&self, priority: Priority, project: &str) -> Option<Share> {
        self.all
            .get(&(priority, project.to_owned()))
            .map(|bid| bid.share)
    }

    /// Lowers a project's bid by the share of a task that has exited here. That project is asked first, because its share
    /// has most likely become the lowest.
    pub(super) fn on_exit(&mut self, owner: NodeId, spec: &JobSpec, ctx: &Ctx<'_>) {
        if !self.all.is_empty()
            && let Some(bid) = self.all.get_mut(&(spec.priority(), spec.project.clone()))
        {
            bid.freed_by = Some(owner);
            let unit = self.unit.get(ctx.gossip, ctx.now);
            bid.share = bid.share.minus(Share::of(
                &spec.amounts(1),
                unit,
                ctx.projects.weight(&spec.project),
            ));
        }
    }

    /// The lowest recent bid of the other projects with this priority.
    pub(super) fn lowest_rival(&self, terms: &Terms, now: Time) -> Option<Share> {
        let rivals = self.all.iter().filter(|((priority, project), bid)| {
            *priority == terms.priority
                && *project != terms.project
                && now.since(bid.at) < BID_TIMEOUT
        });
        rivals.map(|(_, bid)| bid.share).min()
    }

    /// The owner whose task has exited since its project's last bid. Only that owner knows the present share.
    pub(super) fn freed_by(&self, terms: &Terms) -> Option<NodeId> {
        self.all
            .get(&(terms.priority, terms.project.clone()))?
            .freed_by
    }

    /// A waiting project as a bidder. Without a bid it is asked first.
    pub(super) fn bidder(&self, terms: &Terms, fits: bool) -> Bidder {
        let key = (terms.priority, terms.project.clone());
        let (share, age) = match self.all.get(&key) {
            Some(bid) if bid.freed_by.is_some() => (bid.share, u32::MAX),
            Some(bid) => (bid.share, self.accepted.wrapping_sub(bid.accepted)),
            None => Default::default(),
        };
        let mut bidder = Bidder::new(share, age, fits);
        bidder.has_passed = self.passed.contains(&key);
        bidder
    }

    pub(super) fn pass(&mut self, terms: &Terms) {
        if self.passed.len() < MAX_ENTRIES {
            self.passed.insert((terms.priority, terms.project.clone()));
        }
    }

    /// The host has accepted a claim or a hold, so all bids are a little older.
    pub(super) fn on_accept(&mut self) {
        self.accepted = self.accepted.wrapping_add(1);
        self.passed.clear();
    }

    /// Whether an owner is to be notified now that projects compete.
    pub(super) fn take_notice(&mut self, owner: NodeId, now: Time) -> bool {
        let is_recent = |at: &Time| now.since(*at) < NOTICE_INTERVAL;
        if self.notified.get(&owner).is_some_and(is_recent) {
            return false;
        }
        self.notified.retain(|_, at| is_recent(at));
        let has_space = self.notified.len() < MAX_ENTRIES;
        if has_space {
            self.notified.insert(owner, now);
        }
        has_space
    }
}
