//! Detects cloned data directories, for example on a copied memory card. Two daemons then share one node ID and replace
//! each other in every view. Neither can detect this, but other nodes see a record that alternates between two values.

use std::time::Duration;

use starling_gossip::Member;
use starling_net::{is_observed_addr, is_relay_addr};
use starling_sorted::SortedMap;
use starling_wire::{NodeId, NodeStatic, Time};

/// Number of reversions that indicate a clone. A node that changes networks may revert once or twice.
const MIN_REVERSIONS: u32 = 3;
/// The period in which reversions are counted.
const REVERSION_PERIOD: Duration = Duration::from_mins(5);

/// A node's name and addresses, which differ between two daemons.
type Identity = (String, Vec<String>);

/// Relay and observed addresses are omitted, because they disappear and return with every restart.
fn own_addrs(fixed: &NodeStatic) -> impl Iterator<Item = &String> {
    let addrs = fixed.addrs.iter();
    addrs.filter(|addr| !is_relay_addr(addr) && !is_observed_addr(addr))
}

/// Tracks the names and addresses of the cluster's members.
#[derive(Debug, Default)]
pub(crate) struct CloneDetector {
    nodes: SortedMap<NodeId, Changes>,
}

#[derive(Debug)]
struct Changes {
    now: Identity,
    before: Option<Identity>,
    returns: u32,
    /// The start of the current counting period.
    since: Time,
}

impl CloneDetector {
    /// Updates the tracked members. Returns the newly detected clones, with both names.
    pub(crate) fn observe<'a>(
        &mut self,
        now: Time,
        members: impl Iterator<Item = Member<'a>>,
    ) -> Vec<(NodeId, [String; 2])> {
        let mut found = Vec::new();
        let mut there = Vec::new();
        for member in members {
            let Some(fixed) = member.fixed else { continue };
            there.push(member.node);
            if self.is_clone(now, member.node, fixed)
                && let Some(changes) = self.nodes.get(&member.node)
                && let Some((other, _)) = &changes.before
            {
                found.push((member.node, [changes.now.0.clone(), other.clone()]));
            }
        }
        if there.len() < self.nodes.len() {
            self.nodes.retain(|node, _| there.contains(node));
        }
        found
    }

    fn is_clone(&mut self, now: Time, node: NodeId, fixed: &NodeStatic) -> bool {
        let Some(changes) = self.nodes.get_mut(&node) else {
            let changes = Changes {
                now: (fixed.name.clone(), own_addrs(fixed).cloned().collect()),
                before: None,
                returns: 0,
                since: now,
            };
            self.nodes.insert(node, changes);
            return false;
        };
        if changes.now.0 == fixed.name && own_addrs(fixed).eq(&changes.now.1) {
            return false;
        }
        let next = (fixed.name.clone(), own_addrs(fixed).cloned().collect());
        let returns = changes.before.as_ref() == Some(&next);
        changes.before = Some(std::mem::replace(&mut changes.now, next));
        if !returns || now.since(changes.since) > REVERSION_PERIOD {
            (changes.returns, changes.since) = (0, now);
        }
        changes.returns += u32::from(returns);
        // Reset the count, so that the warning repeats only after as many further reversions.
        let is_clone = changes.returns >= MIN_REVERSIONS;
        if is_clone {
            changes.returns = 0;
        }
        is_clone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> NodeStatic {
        NodeStatic {
            name: name.to_owned(),
            ..NodeStatic::default()
        }
    }

    #[test]
    fn an_alternating_record_indicates_a_clone() {
        let node = NodeId([1; 32]);
        let mut clones = CloneDetector::default();
        let mut observe =
            |at: u64, name: &str| clones.is_clone(Time::from_millis(at), node, &named(name));
        // Changes to new names do not count.
        for (at, name) in [(0, "a"), (1, "b"), (2, "c"), (3, "c"), (4, "d")] {
            assert!(!observe(at, name), "{name}");
        }
        let names = ["c", "d", "c", "d"];
        let detected = (5..).zip(names).filter(|(at, name)| observe(*at, name));
        assert_eq!(detected.count(), 1);
        // A node that changes networks twice a day is not a clone.
        let half_day = 12 * 3_600_000;
        let names = ["home", "work", "home", "work", "home", "work"];
        assert!(
            (1..)
                .zip(names)
                .all(|(day, name)| !observe(day * half_day, name))
        );
    }
}
