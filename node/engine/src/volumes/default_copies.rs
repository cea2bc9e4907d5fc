//! A volume without a policy gets one copy where that does no harm, and a drain moves it.
//!
//! The default copy takes no part in leases, confirmations or the comparison of ages. It therefore delays no task, and
//! only a user or a drain promotes it.

use std::cmp::Reverse;
use std::time::Duration;

use starling_gossip::{Gossip, is_metered};
use starling_placement::select::Purpose;
use starling_sorted::{Order as _, SortedSet};
use starling_wire::{NodeId, StaticHash, Time};

use super::groups::{Group, SharedVolumes};
use super::{Volumes, nodes};

/// Time for which a task runs before the first copy. A database is busiest while it initialises itself.
const WARMUP: Duration = Duration::from_secs(60);

/// Whether a member runs 0.4.0, which would take a default copy for a requested one. Remove in 0.6.0.
fn has_old_member(gossip: &Gossip) -> bool {
    let members = gossip.members().filter(|it| !gossip.has_left(&it.node));
    let mut records = members.filter_map(|it| it.fixed);
    records.any(|it| it.version.starts_with("0.4."))
}

impl Volumes {
    fn shared_volumes(&self) -> Vec<SharedVolumes<'_>> {
        SharedVolumes::all(&self.local.usages, |name| self.local.is_home(name))
    }

    /// The groups that have a policy.
    pub(crate) fn requested_groups(&self) -> Vec<Group> {
        let sets = self.shared_volumes();
        sets.iter().filter_map(SharedVolumes::requested).collect()
    }

    /// The groups as they are copied, or as a drain that `hands_over` moves them.
    pub(crate) fn arrange(&self, hands_over: bool) -> Vec<Group> {
        let mut sets = self.shared_volumes();
        let used = SortedSet::from_iter(sets.iter().flat_map(|set| &set.names).copied());
        let others =
            self.local.all.iter().filter(|(name, volume)| {
                volume.record.term.is_some() && !used.contains(name.as_str())
            });
        // One-off jobs have left no trace of the volumes that they use together, so a drain moves these to one node.
        let mut unused = SharedVolumes::default();
        let mut groups = Vec::new();
        for (name, volume) in others {
            if hands_over && !volume.record.pinned {
                unused.names.insert(name);
            } else {
                groups.push(unused.by_default(vec![name.clone()]));
            }
        }
        sets.push(unused);
        for set in sets {
            let requested = set.requested();
            let names = set.names.iter().map(|name| (*name).to_owned());
            let is_requested = |name: &String| requested.iter().any(|it| it.volumes.contains(name));
            let mut defaults = Vec::from_iter(names.filter(|name| !is_requested(name)));
            // A volume that does not fit elsewhere must not prevent the requested copies beside it.
            let has_error = |name| {
                self.local
                    .all
                    .get(name)
                    .is_some_and(|it| it.error.is_some())
            };
            let is_obstacle = requested.is_some() && defaults.iter().any(has_error);
            if hands_over && !defaults.is_empty() && !is_obstacle && set.can_follow() {
                let mut group = set.for_move(requested, defaults);
                let records = self.members(&group).map(|volume| &volume.record);
                let constraints = records.flat_map(|record| &record.constraints);
                group.preferred = constraints.cloned().collect();
                groups.push(group);
                continue;
            }
            groups.extend(requested);
            defaults.retain(|name| !set.declines_copy(name));
            if !defaults.is_empty() {
                groups.push(set.by_default(defaults));
            }
        }
        groups
    }

    /// The volumes that have `copies=0`, and no policy from another job.
    pub(crate) fn declining(&self, groups: &[Group]) -> Vec<String> {
        let names = self.local.usages.values().flat_map(|it| &it.without_copies);
        let names = names.filter(|name| {
            self.local.is_home(name) && !groups.iter().any(|it| it.volumes.contains(name))
        });
        names.cloned().collect()
    }

    /// Whether a job has set `copies=0` on a volume, so that its data may be lost.
    pub(crate) fn is_dispensable(&self, volume: &str) -> bool {
        let mut names = self.local.usages.values().flat_map(|it| &it.without_copies);
        names.any(|name| name == volume)
    }

    /// Whether a drain has copied a volume while its tasks run. It then fits elsewhere, so they may be stopped.
    pub(crate) fn is_ready_to_move(&self, volume: &str) -> bool {
        self.groups().iter().any(|group| {
            group.is_movable
                && group.volumes.iter().any(|name| name == volume)
                && self.members(group).all(|it| !it.is_urgent)
                && !self.holders(group).is_empty()
        })
    }

    /// The nodes that may get the copy of a default group, the best first.
    fn default_candidates(&self, group: &Group, gossip: &Gossip) -> Vec<NodeId> {
        let holders = self.holders(group);
        let has_copy = |node: &NodeId| holders.contains_key(node);
        let mut tiers = if group.is_movable {
            vec![nodes::homes(group, gossip)]
        } else {
            // A worker may be a machine that others can reach, and a user's own copy must not be overwritten.
            let requested = group.volumes.iter().flat_map(|name| self.copies_of(name));
            let requested = SortedSet::from_iter(requested.map(|copy| copy.node));
            let peers = nodes::peers(gossip).filter(|it| {
                gossip.roster().is_admin(&it.node)
                    && !is_metered(gossip.my_fixed())
                    && !gossip.is_metered(&it.node)
                    && !requested.contains(&it.node)
                    && group.is_allowed_on(it, gossip)
            });
            nodes::tiers(Purpose::Copy, group.need(), peers, has_copy, gossip)
        };
        for tier in &mut tiers {
            tier.order_by_cached_key(|node| {
                let rank = StaticHash::of(&[group.volumes[0].as_bytes(), &node.0].concat());
                let mut volumes = self.members(group);
                let has_failed = volumes.any(|volume| volume.failed_holders.contains_key(node));
                (has_failed, Reverse(holders.get(node)), rank.0)
            });
        }
        tiers.concat()
    }

    /// The node that is to get a new copy of a default group, if one is due.
    pub(super) fn default_target(
        &self,
        group: &Group,
        is_final: bool,
        gossip: &Gossip,
        now: Time,
    ) -> Option<NodeId> {
        let date = gossip.date_at(now);
        let is_new = |written: Time| written <= date && date.since(written) < WARMUP;
        let is_warming_up = self.members(group).any(|it| is_new(it.record.written));
        if has_old_member(gossip) || (is_warming_up && !is_final && !group.is_movable) {
            return None;
        }
        let candidates = self.default_candidates(group, gossip);
        let is_satisfied = self.holders(group).iter().any(|(node, taken)| {
            // A holder that is briefly unreachable is not replaced before its copy is old.
            let is_awaited = !group.is_movable && self.is_recent(group, *taken, gossip, now);
            (candidates.contains(node) || is_awaited)
                && self.is_up_to_date(group, *taken, is_final, gossip, now)
        });
        let mut candidates = candidates.into_iter().filter(|_| !is_satisfied);
        candidates.find(|node| !self.has_failed_at(group, node, is_final, now))
    }

    /// Why a default group gets no copy, if that is known.
    pub(super) fn default_problem(&self, group: &Group, gossip: &Gossip) -> Option<String> {
        let problem = if has_old_member(gossip) {
            group.is_movable.then_some("a member still runs 0.4.0")
        } else if self.default_candidates(group, gossip).is_empty() {
            Some(match group.is_movable {
                true => nodes::NO_HOME,
                false => {
                    "no other admin node with an unmetered link is reachable and could run its jobs"
                }
            })
        } else {
            None
        };
        let error = self.members(group).find_map(|it| it.error.clone());
        problem.map(str::to_owned).or(error)
    }
}
