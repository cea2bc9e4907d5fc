//! The rules that decide which nodes store a secret, and which versions remain. They are pure functions.

use std::cmp::Reverse;

use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::{Order as _, SortedMap};
use starling_spec::SecretVersion;
use starling_spec::secrets::TLS_PREFIX;
use starling_types::ids::{NodeId, rendezvous};

/// Number of admin nodes that store a secret.
pub(crate) const HOLDERS: usize = 3;
/// Number of the newest versions of a secret that remain although no job uses them.
const RETAINED_VERSIONS: usize = 10;

/// Orders `admins` for a secret. The first [`HOLDERS`] store all of its versions. All TLS keys have the same holders,
/// so that an ingress node follows only those.
pub(crate) fn rank(project: &str, name: &str, admins: &[NodeId]) -> Vec<NodeId> {
    let (project, name) = match name.starts_with(TLS_PREFIX) {
        true => ("", TLS_PREFIX),
        false => (project, name),
    };
    let hash = blake3::hash(format!("{project}/{name}").as_bytes());
    let key = NodeId(*hash.as_bytes()).head();
    let mut ranked = admins.to_vec();
    ranked.order_by_key(|node| (Reverse(rendezvous(key, node.head())), *node));
    ranked
}

/// The nodes that should store a version.
pub(crate) fn holders(id: &SecretId, admins: &[NodeId]) -> Vec<NodeId> {
    let mut ranked = rank(&id.project, &id.name, admins);
    ranked.truncate(HOLDERS);
    ranked
}

/// Whether a holder's entry makes `own` redundant.
pub(crate) fn covers(theirs: &Entry, own: &Entry) -> bool {
    let mut merged = theirs.clone();
    merged.merge(own);
    merged == *theirs
}

/// Whether `me` may delete its entry, given the entries that other nodes have confirmed. A node defers only to nodes
/// that rank higher, so nodes with different views never all delete a value. An admin keeps its removals, because its
/// backup may be the only one that lists them.
pub(crate) fn may_drop(
    me: NodeId,
    own: &Entry,
    admins: &[NodeId],
    confirmed: &SortedMap<NodeId, Entry>,
) -> bool {
    let holders = holders(&own.id, admins);
    let has_it = |node| confirmed.get(node).is_some_and(|it| covers(it, own));
    let is_needed = holders.contains(&me) || own.is_removed && admins.contains(&me);
    !holders.is_empty() && !is_needed && holders.iter().all(has_it)
}

/// The versions of a secret that are too old to remain. `versions` lists the oldest first.
pub(crate) fn obsolete(
    versions: &[SecretVersion],
    is_used: impl Fn(SecretVersion) -> bool,
) -> Vec<SecretVersion> {
    let old = versions.iter().rev().skip(RETAINED_VERSIONS).copied();
    old.filter(|version| !is_used(*version)).collect()
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;
    use starling_sorted::SortedSet;

    use super::*;
    use crate::catalog::tests::{entry, id};

    fn nodes(mask: u8) -> Vec<NodeId> {
        let present = (0..8_u8).filter(|bit| mask >> bit & 1 == 1);
        present.map(|bit| NodeId([bit + 1; 32])).collect()
    }

    /// One repair by `me`, whose offers reach only `reachable`.
    fn repair(
        stored: &mut SortedMap<NodeId, Entry>,
        me: NodeId,
        (admins, reachable): (&[NodeId], &[NodeId]),
    ) {
        let Some(mut own) = stored.get(&me).cloned() else {
            return;
        };
        let mut confirmed = SortedMap::new();
        for node in holders(&own.id, admins) {
            if reachable.contains(&node) {
                let theirs = stored.entry(node).or_insert_with(|| own.clone());
                theirs.merge(&own);
                own.merge(theirs);
                confirmed.insert(node, theirs.clone());
            }
        }
        match may_drop(me, &own, admins, &confirmed) {
            true => stored.remove(&me),
            false => stored.insert(me, own),
        };
    }

    #[test]
    fn the_loss_of_a_holder_replaces_only_that_holder() {
        let (mut admins, mut chosen) = (nodes(0xff), SortedSet::new());
        for name in 0..40 {
            chosen.extend(holders(&id(&name.to_string(), 1), &admins));
        }
        assert_eq!(chosen.len(), admins.len());
        let before = holders(&id("db", 1), &admins);
        assert_eq!(before, holders(&id("db", 2), &admins));
        admins.retain(|node| *node != before[0]);
        let after = holders(&id("db", 1), &admins);
        assert_eq!((&after[..2], after.len()), (&before[1..], HOLDERS));
        assert_eq!(
            holders(&id("tls:a", 1), &admins),
            holders(&id("tls:b", 1), &admins)
        );
    }

    #[test]
    fn old_versions_remain_only_while_a_job_uses_them() {
        let version = |number| SecretVersion::new(number, 0);
        let versions = Vec::from_iter((1..=13).map(version));
        let removed = obsolete(&versions, |it| it.number == 2);
        assert_eq!(removed, [version(3), version(1)]);
    }

    proptest! {
        #[test]
        fn repairs_with_any_views_lose_nothing_and_converge(
            steps in prop::collection::vec((0..8_usize, any::<u8>(), any::<u8>()), 0..60),
            removal in prop::option::of(0..60_usize),
        ) {
            let all = nodes(0xff);
            let mut stored = SortedMap::from([(all[0], entry("db", 1))]);
            let mut is_removed = false;
            for (step, (node, view, reachable)) in steps.into_iter().enumerate() {
                if removal == Some(step) && let Some(mut one) = stored.last_entry() {
                    one.get_mut().is_removed = true;
                    is_removed = true;
                }
                let before = stored.len();
                repair(&mut stored, all[node], (&nodes(view | 1 << node), &nodes(reachable)));
                prop_assert!(stored.len() >= before.min(HOLDERS));
            }
            for node in all.iter().chain(&all) {
                repair(&mut stored, *node, (&all, &all));
            }
            let expected = SortedSet::from_iter(holders(&id("db", 1), &all));
            let nodes = SortedSet::from_iter(stored.keys().copied());
            prop_assert!(nodes == expected || is_removed && nodes.is_superset(&expected));
            prop_assert!(stored.values().all(|it| it.is_removed == is_removed));
        }
    }
}
