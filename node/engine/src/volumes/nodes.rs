//! Collects the knowledge of each node by which [`select`] chooses the holders of copies and the next home of a volume.

use starling_gossip::{Gossip, Member, MemberState, is_metered};
use starling_placement::select::{Exclusion, Purpose, Standing, select};
use starling_placement::{MeasuredFit, Need, site};
use starling_wire::NodeId;

use crate::context::as_cached_node;
use crate::versions::knows_v4;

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
        let fault = fixed.storage_fault.as_ref().map(|_| Exclusion::Storage);
        let standing = Standing {
            obstacle: (!knows_v4(fixed)).then_some(Exclusion::Outdated).or(fault),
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

/// The peers to which a volume may be handed over. Full ones count only if all are full.
pub(crate) fn homes(need: Need<'_>, gossip: &Gossip) -> Vec<NodeId> {
    let tiers = tiers(Purpose::Home, need, peers(gossip), |_| true, gossip);
    tiers.into_iter().next().unwrap_or_default()
}
