//! Describes the members of the cluster to the proxy.

use std::time::Duration;

use starling_engine::Engine;
use starling_engine::trust::Mode;
use starling_gossip::MemberState;
use starling_net::{Net, Route, tcp_socket};
use starling_proxy::protocol::{Cluster, Member};
use starling_sorted::SortedMap;
use starling_wire::NodeId;
use tokio::time::{sleep, timeout};

use crate::directory::Directory;

/// The shortest and the longest interval between two descriptions. Not every change of a link is signalled.
const INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(5));
/// Maximum time for the engine to respond. An injected fault may have paused it.
const READ_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of addresses of a member that are dialed.
const MAX_ADDRESSES: usize = 8;

fn members(engine: &Engine) -> SortedMap<NodeId, Member> {
    let members = engine.gossip().members().map(|it| {
        let addresses = it.fixed.iter().flat_map(|fixed| &fixed.addrs);
        let member = Member {
            addresses: addresses.filter_map(|text| tcp_socket(text)).collect(),
            is_at_other_site: engine.gossip().is_remote(&it.node),
            is_lost: !matches!(it.state, MemberState::Alive | MemberState::Suspect),
            ..Member::default()
        };
        (it.node, member)
    });
    members.collect()
}

/// Never returns.
pub(super) async fn describe(directory: &Directory, net: &Net) {
    let (engine, faults) = (directory.engine(), directory.faults());
    let (mut changes, mut rosters) = (engine.member_changes(), engine.roster());
    let (mut fault_changes, mut known) = (faults.map(|it| it.changes()), SortedMap::new());
    loop {
        match timeout(READ_TIMEOUT, engine.read(members)).await {
            Ok(Ok(members)) => known = members,
            _ => changes.mark_changed(),
        }
        let (mut members, roster) = (known.clone(), rosters.borrow_and_update().clone());
        for node in roster.members().keys() {
            members.entry(*node).or_default();
        }
        members.retain(|node, _| roster.is_member(node) && *node != net.node());
        for link in net.peers().await.unwrap_or_default() {
            if let Some(member) = members.get_mut(&link.peer) {
                let advertised = std::mem::replace(&mut member.addresses, link.sockets);
                let further = Vec::from_iter(
                    advertised
                        .into_iter()
                        .filter(|it| !member.addresses.contains(it)),
                );
                member.addresses.extend(further);
                member.is_indirect = link.route.is_some_and(|it| it != Route::Direct);
                member.addresses.truncate(MAX_ADDRESSES);
            }
        }
        for (node, member) in &mut members {
            member.is_blocked = faults.is_some_and(|it| it.silences(*node));
        }
        directory.proxy().publish(
            |it| &mut it.cluster,
            Cluster {
                members,
                is_open: roster.mode() != Mode::Locked,
                isolated_projects: roster.isolated().keys().cloned().collect(),
                impairment: faults.and_then(|it| it.current()),
            },
        );
        let fault = async { fault_changes.as_mut()?.changed().await.ok() };
        tokio::select! {
            _ = changes.changed() => sleep(INTERVAL.0).await,
            _ = rosters.changed() => {}
            Some(()) = fault => {}
            () = sleep(INTERVAL.1) => {}
        }
    }
}
