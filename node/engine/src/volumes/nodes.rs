//! Chooses the holders of copies and the next home of a volume through [`select`].

use starling_gossip::{Gossip, Member, MemberState, is_metered};
use starling_placement::select::{Exclusion, Purpose, Standing, is_free, select};
use starling_placement::{MeasuredFit, Need, site};
use starling_sorted::SortedMap;
use starling_wire::{JobSpec, NodeId, Time, VolumeHome};

use super::Volumes;
use super::groups::Group;
use crate::context::as_cached_node;
use crate::demand::least_need_of;
use crate::members::disk_hangs;
use crate::trust::could_run;

/// Why a drain cannot move a group.
pub(crate) const NO_HOME: &str = "no other node is reachable and could run its jobs";

/// The eligible nodes among `members`, in tiers.
pub(crate) fn tiers<'a>(
    purpose: Purpose,
    need: Need<'_>,
    members: impl Iterator<Item = Member<'a>>,
    has_copy: impl Fn(&NodeId) -> bool,
    gossip: &Gossip,
) -> Vec<Vec<NodeId>> {
    let zone = gossip.my_fixed().labels.get("zone");
    let entries = members.filter_map(|member| {
        let (fixed, has_data) = (member.fixed?, has_copy(&member.node));
        let standing = Standing {
            obstacle: fixed.storage_fault.as_ref().map(|_| Exclusion::Storage),
            has_data,
            is_metered: is_metered(fixed),
            replicas: zone
                .filter(|_| purpose == Purpose::Copy && !has_data)
                .map(|zone| (fixed.labels.get("zone") == Some(zone)).into()),
            distance: site::penalty(
                purpose == Purpose::Home && !has_data && gossip.is_remote(&member.node),
                0,
            ),
            ..Standing::default()
        };
        // The caller decides whether a suspected member counts.
        Some((
            as_cached_node(Member {
                state: MemberState::Alive,
                ..member
            })?,
            standing,
        ))
    });
    let tiers = select(need, purpose, entries)
        .tiers(1, &MeasuredFit)
        .into_iter();
    tiers
        .map(|tier| tier.iter().map(|it| it.node).collect())
        .collect()
}

/// The other members that are alive.
pub(crate) fn peers(gossip: &Gossip) -> impl Iterator<Item = Member<'_>> {
    gossip
        .members()
        .filter(|it| it.state == MemberState::Alive && it.node != gossip.me())
}

/// The peers that can hold a copy, in any order.
pub(crate) fn holders(need: Need<'_>, gossip: &Gossip) -> Vec<NodeId> {
    tiers(Purpose::Copy, need, peers(gossip), |_| true, gossip).concat()
}

/// Like [`holders`], including the peers that are draining.
pub(crate) fn holders_of_last_resort(need: Need<'_>, gossip: &Gossip) -> Vec<NodeId> {
    let peers = peers(gossip).map(|mut member| {
        member.load.draining = false;
        member
    });
    tiers(Purpose::Copy, need, peers, |_| true, gossip).concat()
}

/// The peers to which a volume may be handed over. Full ones count only if all are full.
pub(crate) fn homes(group: &Group, gossip: &Gossip) -> Vec<NodeId> {
    let peers = peers(gossip).filter(|it| group.is_allowed_on(it, gossip));
    let mut tiers = tiers(Purpose::Home, group.need(), peers, |_| true, gossip);
    let is_preferred = |node: &NodeId| {
        let fixed = gossip.member(node).and_then(|member| member.fixed);
        let mut preferred = group.preferred.iter();
        fixed.is_some_and(|fixed| preferred.all(|constraint| constraint.met_by(&fixed.labels)))
    };
    if tiers.iter().flatten().any(is_preferred) {
        tiers.iter_mut().for_each(|tier| tier.retain(is_preferred));
    }
    let best = tiers.into_iter().find(|tier| !tier.is_empty());
    best.unwrap_or_default()
}

/// Those of the [`homes`] at which a group's jobs are better off than waiting for this node to return.
pub(crate) fn homes_during_reboot(group: &Group, gossip: &Gossip) -> Vec<NodeId> {
    let has_room = |node: &NodeId| {
        let known = gossip.member(node).and_then(as_cached_node);
        known.is_some_and(|known| is_free(&group.need(), &known))
    };
    let mut homes = homes(group, gossip);
    homes.retain(|node| has_room(node) && !gossip.is_remote(node));
    homes
}

impl Volumes {
    /// The one node that is to take all lost volumes of a job. None if one of them has no reachable copy, or if no
    /// node could run the job.
    pub(crate) fn successor(
        &self,
        spec: &JobSpec,
        owners: &[NodeId],
        lost: &[&VolumeHome],
        gossip: &Gossip,
    ) -> Option<NodeId> {
        let is_live = |node: &NodeId| gossip.state(node).is_some_and(MemberState::is_live);
        let mut holders: SortedMap<NodeId, (usize, Time)> = SortedMap::new();
        for home in lost {
            self.copies.newest(home, is_live)?;
            let copies = self.all_copies_of(&home.volume);
            for copy in copies.filter(|copy| is_live(&copy.node)) {
                let (count, taken) = holders.entry(copy.node).or_insert((0, copy.taken));
                (*count, *taken) = (*count + 1, copy.taken.min(*taken));
            }
        }
        // A node fetches the copies that it lacks.
        let can_take = |node: &NodeId| {
            let has_all = holders.get(node).is_some_and(|(n, _)| *n == lost.len());
            let has_record = gossip
                .member(node)
                .is_some_and(|member| member.fixed.is_some());
            is_live(node) && !disk_hangs(node, gossip) && (has_all || has_record)
        };
        // If some volumes of the job are promoted already, the others follow them.
        let mut homes = spec.binding_volumes().filter_map(|n| self.home(n));
        // Other nodes accept a worker as the home only if it has a copy or owns the job.
        let has_copy = |node: &NodeId| holders.contains_key(node);
        let is_entitled = |node: &NodeId| {
            has_copy(node) || gossip.roster().is_admin(node) || owners.contains(node)
        };
        let members = gossip
            .members()
            .filter(|it| can_take(&it.node) && is_entitled(&it.node))
            .filter(|it| {
                it.fixed
                    .is_some_and(|fixed| could_run(gossip, &it.node, &fixed.labels, spec))
            });
        let tiers = tiers(
            Purpose::Home,
            least_need_of(spec),
            members,
            has_copy,
            gossip,
        );
        let best = tiers
            .into_iter()
            .take(1)
            .flatten()
            .max_by_key(|node| (holders.get(node), *node));
        homes.find(can_take).or(best)
    }
}
