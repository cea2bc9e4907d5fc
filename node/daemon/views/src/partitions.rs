//! Combines the members' reports of network partitions.

use std::ops::RangeInclusive;

use crate::dates::Dates;
use crate::views::node_ref;
use serde::{Deserialize, Serialize};
use starling_api::{
    DuplicateView, NodeRef, PartitionView, ReconcilePolicy, SideView, Silence, SilentView,
};
use starling_engine::{Duplicate, Engine, MAX_NAMED, PartitionRecord};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::job::Reconcile;

/// Tolerance for differences in the members' clocks and detection times, in milliseconds.
const SLACK_MS: u64 = 10_000;

/// The partitions that one member observed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionReport {
    pub node: NodeRef,
    /// When its daemon started.
    pub started_at_ms: u64,
    pub cuts: Vec<PartitionEntry>,
}

/// One member's report of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionEntry {
    began_at_ms: u64,
    ended_at_ms: Option<u64>,
    away: Vec<NodeRef>,
    /// When each node in `away` returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    back_at_ms: Vec<Option<u64>>,
    accepted: u32,
    jobs: Vec<String>,
    replaced: u32,
    tasks: Vec<String>,
    duplicated: u32,
    duplicate_ms: u64,
    duplicates: Vec<DuplicateView>,
}

impl PartitionEntry {
    /// The period in which a node was unreachable, extended by the slack.
    fn absence(&self, node: &NodeRef) -> Option<RangeInclusive<u64>> {
        let at = self.away.iter().position(|away| away.id == node.id)?;
        let back = self.back_at_ms.get(at).copied().unwrap_or(self.ended_at_ms);
        Some(self.began_at_ms..=back.unwrap_or(u64::MAX).saturating_add(SLACK_MS))
    }
}

/// This node's report.
pub fn account(engine: &Engine, dates: Dates) -> PartitionReport {
    PartitionReport {
        node: node_ref(engine, &engine.gossip().me()),
        started_at_ms: dates.millis(engine.started()),
        cuts: engine
            .cuts()
            .map(|entry| partition_entry(engine, entry, dates))
            .collect(),
    }
}

fn partition_entry(engine: &Engine, entry: &PartitionRecord, dates: Dates) -> PartitionEntry {
    PartitionEntry {
        began_at_ms: dates.millis(entry.began),
        ended_at_ms: entry.ended().map(|at| dates.millis(at)),
        away: entry
            .away
            .keys()
            .map(|node| node_ref(engine, node))
            .collect(),
        back_at_ms: entry
            .away
            .values()
            .map(|back| back.map(|at| dates.millis(at)))
            .collect(),
        accepted: entry.accepted,
        jobs: entry.jobs.iter().map(ToString::to_string).collect(),
        replaced: entry.replaced,
        tasks: entry.tasks.iter().map(ToString::to_string).collect(),
        duplicated: entry.duplicated,
        duplicate_ms: u64::try_from(entry.duplicate.as_millis()).unwrap_or(u64::MAX),
        duplicates: entry
            .duplicates
            .iter()
            .map(|two| duplicate(engine, two))
            .collect(),
    }
}

fn duplicate(engine: &Engine, two: &Duplicate) -> DuplicateView {
    let both = two.until.since(two.since);
    let job = engine.job(two.task.job);
    DuplicateView {
        volume: job.and_then(|job| job.spec.binding_volumes().next().map(str::to_owned)),
        task: two.task.to_string(),
        kept: node_ref(engine, &two.kept),
        stopped: node_ref(engine, &two.stopped),
        reconcile: match two.policy {
            Reconcile::Original => ReconcilePolicy::Original,
            Reconcile::Replacement => ReconcilePolicy::Replacement,
            Reconcile::LongestRunning => ReconcilePolicy::LongestRunning,
        },
        both_ms: u64::try_from(both.as_millis()).unwrap_or(u64::MAX),
    }
}

/// One member's part in a partition.
type Part<'a> = (&'a PartitionReport, &'a PartitionEntry);

/// Partitions, the latest first.
pub fn partitions(accounts: &[PartitionReport]) -> Vec<PartitionView> {
    let mut parts: Vec<Part<'_>> = accounts
        .iter()
        .flat_map(|account| account.cuts.iter().map(move |entry| (account, entry)))
        .collect();
    parts.order_by_key(|(_, entry)| entry.began_at_ms);
    let mut groups: Vec<Vec<Part<'_>>> = Vec::new();
    for part in parts {
        let mut joined = vec![part];
        // A report that fits two partitions belongs to the later one.
        for at in (0..groups.len()).rev() {
            let group = &groups[at];
            let repeats = |one: &Part<'_>| group.iter().any(|other| is_repetition(*one, *other));
            if group.iter().any(|other| is_same_partition(part, *other))
                && !joined.iter().any(repeats)
            {
                joined.extend(groups.remove(at));
            }
        }
        groups.push(joined);
    }
    let found = groups.iter().map(|parts| partition(parts, accounts));
    let mut found: Vec<PartitionView> = found.collect();
    found.order_by_key(|partition| std::cmp::Reverse(partition.began_at_ms));
    found
}

/// Whether two reports describe the same partition: at the same time, their members missed each other or the same node.
fn is_same_partition((a, entry): Part<'_>, (b, other): Part<'_>) -> bool {
    let overlap = |one: &NodeRef, another: &NodeRef| {
        let both = entry.absence(one).zip(other.absence(another));
        both.is_some_and(|(x, y)| x.start() <= y.end() && y.start() <= x.end())
    };
    overlap(&b.node, &a.node) || entry.away.iter().any(|node| overlap(node, node))
}

/// Whether one member lost the same node in both reports. The node returned in between, so they are two partitions.
fn is_repetition((a, entry): Part<'_>, (b, other): Part<'_>) -> bool {
    a.node.id == b.node.id && entry.away.iter().any(|node| other.absence(node).is_some())
}

fn partition(parts: &[Part<'_>], accounts: &[PartitionReport]) -> PartitionView {
    // Group by member, because a member may have lost its peers in several steps.
    let mut away: SortedMap<&str, SortedSet<&str>> = SortedMap::new();
    for (account, entry) in parts {
        let missed = away.entry(account.node.id.as_str()).or_default();
        missed.extend(entry.away.iter().map(|node| node.id.as_str()));
    }
    let apart = |a: &str, b: &str| {
        let misses = |a: &str, b: &str| away.get(a).is_some_and(|missed| missed.contains(b));
        misses(a, b) || misses(b, a)
    };
    let mut left: Vec<&str> = away.keys().copied().collect();
    let mut sides = Vec::new();
    while !left.is_empty() {
        let mut together = vec![left.remove(0)];
        let mut next = 0;
        while let Some(one) = together.get(next).copied() {
            let (same, other): (Vec<_>, Vec<_>) =
                left.into_iter().partition(|other| !apart(one, other));
            together.extend(same);
            left = other;
            next += 1;
        }
        sides.push(side(&together, parts));
    }
    list_duplicates_once(&mut sides);
    let began = parts.iter().map(|(_, entry)| entry.began_at_ms).min();
    let began = began.unwrap_or_default();
    let ends: Option<Vec<u64>> = parts.iter().map(|(_, entry)| entry.ended_at_ms).collect();
    PartitionView {
        began_at_ms: began,
        ended_at_ms: ends.and_then(|ends| ends.into_iter().max()),
        sides,
        silent: silent(parts, &away, accounts, began),
    }
}

/// Each owner of a job records an instance that has finished on the other side.
fn list_duplicates_once(sides: &mut [SideView]) {
    let mut seen = SortedSet::new();
    for side in sides {
        for duplicate in std::mem::take(&mut side.duplicates) {
            let (kept, stopped) = (&duplicate.kept.id, &duplicate.stopped.id);
            if seen.insert(format!(
                "{} {} {}",
                duplicate.task,
                kept.min(stopped),
                kept.max(stopped)
            )) {
                side.duplicates.push(duplicate);
            } else {
                side.duplicated = side.duplicated.saturating_sub(1);
                side.duplicate_ms = side.duplicate_ms.saturating_sub(duplicate.both_ms);
            }
        }
    }
}

fn side(together: &[&str], parts: &[Part<'_>]) -> SideView {
    let mut side = SideView::default();
    let mut missed: SortedMap<&str, &NodeRef> = SortedMap::new();
    for (account, entry) in parts {
        if !together.contains(&account.node.id.as_str()) {
            continue;
        }
        if !side.nodes.contains(&account.node) {
            side.nodes.push(account.node.clone());
        }
        missed.extend(entry.away.iter().map(|node| (node.id.as_str(), node)));
        side.accepted += entry.accepted;
        side.replaced += entry.replaced;
        side.duplicated += entry.duplicated;
        side.duplicate_ms = side.duplicate_ms.saturating_add(entry.duplicate_ms);
        side.jobs.extend(entry.jobs.iter().cloned());
        side.tasks.extend(entry.tasks.iter().cloned());
        side.duplicates.extend(entry.duplicates.iter().cloned());
    }
    side.nodes.order_by(|a, b| a.name.cmp(&b.name));
    side.missed = missed.into_values().cloned().collect();
    side.missed.order_by(|a, b| a.name.cmp(&b.name));
    side.jobs.truncate(MAX_NAMED);
    side.tasks.truncate(MAX_NAMED);
    side.duplicates.truncate(MAX_NAMED);
    side
}

/// Members that were unreachable for others but did not report the partition themselves.
fn silent(
    parts: &[Part<'_>],
    away: &SortedMap<&str, SortedSet<&str>>,
    accounts: &[PartitionReport],
    began: u64,
) -> Vec<SilentView> {
    let mut named: SortedMap<&str, &NodeRef> = SortedMap::new();
    for (_, entry) in parts {
        named.extend(entry.away.iter().map(|node| (node.id.as_str(), node)));
    }
    let mut silent: Vec<SilentView> = named
        .into_iter()
        .filter(|(id, _)| !away.contains_key(id))
        .map(|(id, node)| {
            let account = accounts.iter().find(|account| account.node.id == id);
            let why = match account {
                None => Silence::Unheard,
                Some(account) if account.started_at_ms + SLACK_MS > began => Silence::Restarted,
                Some(_) => Silence::Unaware,
            };
            let node = account.map_or(node, |account| &account.node).clone();
            SilentView { node, why }
        })
        .collect();
    silent.order_by(|a, b| a.node.name.cmp(&b.node.name));
    silent
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> NodeRef {
        NodeRef {
            id: name.repeat(8),
            name: name.into(),
        }
    }

    fn account(name: &str, started: u64, cuts: &[(u64, Option<u64>, &[&str])]) -> PartitionReport {
        let cuts = cuts.iter().map(|(began, ended, away)| PartitionEntry {
            began_at_ms: *began,
            ended_at_ms: *ended,
            away: away.iter().map(|name| node(name)).collect(),
            accepted: 1,
            jobs: vec![format!("job-of-{name}")],
            ..PartitionEntry::default()
        });
        PartitionReport {
            node: node(name),
            started_at_ms: started,
            cuts: cuts.collect(),
        }
    }

    fn names(nodes: &[NodeRef]) -> Vec<&str> {
        nodes.iter().map(|node| node.name.as_str()).collect()
    }

    #[test]
    fn a_split_cluster_has_two_sides_with_their_activity() {
        let accounts = [
            account("a", 0, &[(50_000, Some(90_000), &["c", "d"])]),
            // This member lost its peers one after the other.
            account(
                "b",
                0,
                &[
                    (50_900, Some(90_000), &["c"]),
                    (56_500, Some(91_000), &["d"]),
                ],
            ),
            account("c", 0, &[(51_000, Some(90_500), &["a", "b"])]),
            account("d", 0, &[(51_000, Some(90_500), &["a", "b"])]),
        ];
        let found = partitions(&accounts);
        assert_eq!(found.len(), 1);
        let one = &found[0];
        assert_eq!((one.began_at_ms, one.ended_at_ms), (50_000, Some(91_000)));
        assert_eq!(one.sides.len(), 2);
        let mut sides: Vec<_> = one.sides.iter().map(|side| names(&side.nodes)).collect();
        sides.sort();
        assert_eq!(sides, [["a", "b"], ["c", "d"]]);
        let left = one.sides.iter().find(|side| names(&side.nodes)[0] == "a");
        assert_eq!(left.map(|side| side.accepted), Some(3));
        assert_eq!(left.map(|side| names(&side.missed)), Some(vec!["c", "d"]));
        assert!(one.silent.is_empty());
    }

    #[test]
    fn partitions_at_other_times_or_of_other_nodes_are_separate() {
        let accounts = [
            account(
                "a",
                0,
                &[(50_000, Some(60_000), &["b"]), (500_000, None, &["b"])],
            ),
            account("c", 0, &[(52_000, Some(61_000), &["d"])]),
        ];
        let found = partitions(&accounts);
        assert_eq!(found.len(), 3);
        assert_eq!(
            (found[0].began_at_ms, found[0].ended_at_ms),
            (500_000, None)
        );
    }

    #[test]
    fn a_dead_node_does_not_absorb_later_partitions() {
        let cuts = |other| -> [(u64, Option<u64>, &[&str]); 3] {
            [
                (50_000, None, &["dead"]),
                (55_000, Some(60_000), other),
                (65_000, Some(70_000), other),
            ]
        };
        let found = partitions(&[
            account("a", 0, &cuts(&["b"])),
            account("b", 0, &cuts(&["a"])),
        ]);
        let found = found
            .iter()
            .map(|it| (it.began_at_ms, it.ended_at_ms, it.sides.len()));
        let expected = [
            (65_000, Some(70_000), 2),
            (55_000, Some(60_000), 2),
            (50_000, None, 1),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn members_without_a_report_are_listed_with_the_reason() {
        let accounts = [
            account("a", 0, &[(50_000, Some(60_000), &["b", "c", "d"])]),
            account("b", 58_000, &[]),
            account("c", 0, &[]),
        ];
        let found = partitions(&accounts);
        let silent: Vec<_> = found[0]
            .silent
            .iter()
            .map(|s| (s.node.name.as_str(), s.why))
            .collect();
        let expected = [
            ("b", Silence::Restarted),
            ("c", Silence::Unaware),
            ("d", Silence::Unheard),
        ];
        assert_eq!(silent, expected);
    }
}
