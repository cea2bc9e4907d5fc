//! The project table, which every node has: each project's weight and quota, and the node that is its ledger.
//!
//! An entry without settings only names a ledger. It is not stored, and expires unless an owner renews it.

use std::time::Duration;

use starling_gossip::{Gossip, MemberState};
use starling_placement::Amounts;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_placement::items::{self, WHOLE, is_resource_name};
use starling_sorted::SortedMap;
use starling_wire::ids::rendezvous;
use starling_wire::jobs::JobMessage;
use starling_wire::route::IpRange;
use starling_wire::sharing::ProjectEntry;
use starling_wire::sharing::SharingMessage;
use starling_wire::{NodeId, SpecError, Time, codec};

use crate::table::{Row, Table};

/// Maximum number of entries.
const MAX_PROJECTS: usize = 1_024;
/// Maximum length of a project's name, in bytes.
const MAX_NAME: usize = 128;
/// Maximum number of resources in a quota.
const MAX_RESOURCES: usize = 19;
/// Maximum number of address ranges.
const MAX_RANGES: usize = 16;
/// Maximum weight, in thousandths.
const MAX_WEIGHT: u32 = 1_000_000_000;
/// Lifetime of an entry without settings. It is renewed after half of this.
const LIFETIME: Duration = Duration::from_secs(600);

/// How long the capacity of the mean node is used before it is computed again.
const UNIT_LIFETIME: Duration = Duration::from_secs(5);

/// The capacity of the mean live node in the view. Shares are counted in this unit, so that a partial view is enough.
#[derive(Debug, Default)]
pub(crate) struct MeanNode {
    capacity: Amounts,
    expires: Time,
}

impl MeanNode {
    pub(crate) fn get(&mut self, gossip: &Gossip, now: Time) -> &Amounts {
        if self.expires <= now {
            let (mut sum, mut nodes) = (Amounts::default(), 0);
            for fixed in gossip
                .members()
                .filter(|it| it.state.is_live())
                .filter_map(|it| it.fixed)
            {
                sum.add_tasks(&fixed.capacity, &SortedMap::new(), 1);
                for (resource, ids) in items::published(&fixed.labels) {
                    sum.add_one(resource, ids.count() as u64 * u64::from(WHOLE));
                }
                nodes += 1;
            }
            self.capacity = sum.map(|_, amount| amount.div_ceil(u64::max(nodes, 1)));
            self.expires = now + UNIT_LIFETIME;
        }
        &self.capacity
    }
}

/// A project's settings, and the part of its usage for which one node is the acting owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectStatus {
    /// The project's name. Empty for the jobs without a project.
    pub name: String,
    /// The weight, in thousandths.
    pub weight: u32,
    /// The quota. Resources that it does not list are unlimited.
    pub quota: Amounts,
    /// The requests of the placed tasks above the priority `best-effort`.
    pub usage: Amounts,
    /// The requests of the placed best-effort tasks.
    pub best_effort: Amounts,
    /// Number of tasks that wait for capacity or quota.
    pub waiting: u32,
    /// The node that adds up the project's usage, if one is needed.
    pub ledger: Option<NodeId>,
    /// The ranges from which deployers may choose floating addresses.
    pub addresses: Vec<IpRange>,
}

#[derive(Debug, Default)]
pub(crate) struct Projects {
    pub(crate) entries: Table<ProjectEntry>,
    stable_since: SortedMap<String, Time>,
}

impl Projects {
    pub(crate) fn get(&self, name: &str) -> Option<&ProjectEntry> {
        self.entries.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ProjectEntry> {
        self.entries.values()
    }

    pub(crate) fn weight(&self, name: &str) -> u32 {
        self.get(name)
            .and_then(|entry| entry.weight)
            .unwrap_or(DEFAULT_WEIGHT)
    }

    pub(crate) fn quota(&self, name: &str) -> Option<&Amounts> {
        Some(&self.get(name)?.quota).filter(|quota| !quota.is_empty())
    }

    pub(crate) fn has_quotas(&self) -> bool {
        self.iter().any(|entry| !entry.quota.is_empty())
    }

    /// Since when a project's ledger and the resources that its quota limits have been unchanged.
    pub(crate) fn stable_since(&self, name: &str) -> Option<Time> {
        self.stable_since.get(name).copied()
    }

    /// Checks that an entry is valid and has space in the table.
    pub(crate) fn check(&self, entry: &ProjectEntry) -> Result<(), SpecError> {
        let wrong =
            |field, problem: &str, remedy: &str| Err(SpecError::new(field, problem, remedy));
        let is_resource =
            |(name, _)| is_resource_name(name) || ["cpu", "memory", "disk"].contains(&name);
        if entry.name.len() > MAX_NAME || entry.name.contains(char::is_control) {
            wrong(
                "project",
                "the name is too long or contains control characters",
                "use the name that `starling ps` shows",
            )
        } else if entry
            .weight
            .is_some_and(|weight| !(1..=MAX_WEIGHT).contains(&weight))
        {
            wrong("weight", "it is out of range", "specify 0.001 to 1000000")
        } else if entry.quota.iter().count() > MAX_RESOURCES || !entry.quota.iter().all(is_resource)
        {
            wrong(
                "quota",
                "it lists an invalid name or too many resources",
                "list cpu, memory, disk and up to 16 named resources",
            )
        } else if entry.addresses.len() > MAX_RANGES {
            wrong("addresses", "there are too many ranges", "list at most 16")
        } else if self.entries.len() >= MAX_PROJECTS && self.get(&entry.name).is_none() {
            wrong(
                "project",
                "the cluster has 1024 projects with settings",
                "use an existing project",
            )
        } else {
            Ok(())
        }
    }

    /// Merges an entry. Returns the result if it changes the table.
    pub(crate) fn merge(&mut self, news: &ProjectEntry, now: Time) -> Option<&ProjectEntry> {
        if has_expired(news, now) || self.check(news).is_err() {
            return None;
        }
        let terms = |it: &ProjectEntry| (it.ledger, it.quota.map(|_, _| 0));
        let before = self.get(&news.name).map(terms);
        let has_changed = self.entries.merge(news);
        if self.get(&news.name).map(terms) != before {
            self.stable_since.insert(news.name.clone(), now);
        }
        self.get(&news.name).filter(|_| has_changed)
    }

    /// A project's entry with a newly appointed ledger: the first live node in rendezvous order, except `avoided`. Admins
    /// come first.
    pub(crate) fn appoint(
        &self,
        name: &str,
        avoided: Option<NodeId>,
        gossip: &Gossip,
        now: Time,
    ) -> ProjectEntry {
        let mut entry = self.get(name).cloned().unwrap_or_default();
        let able = gossip.members().filter(|member| {
            member.state == MemberState::Alive
                && member.fixed.is_some()
                && Some(member.node) != avoided
        });
        let key = checksum(name.as_bytes());
        let node = able
            .map(|member| member.node)
            .max_by_key(|node| (gossip.roster().is_admin(node), rendezvous(key, node.head())));
        let at = entry
            .ledger
            .map_or(now, |(last, _)| now.max(last + Duration::from_micros(1)));
        name.clone_into(&mut entry.name);
        entry.ledger = Some((at, node.unwrap_or_else(|| gossip.me())));
        entry
    }

    /// Whether a project needs an appointment: it has no ledger, that is dead or must yield to an admin, or the entry is
    /// about to expire.
    pub(crate) fn needs_ledger(&self, name: &str, gossip: &Gossip, now: Time) -> bool {
        let entry = self
            .get(name)
            .filter(|entry| !has_expired(entry, now + LIFETIME / 2));
        let ledger = entry.and_then(|entry| entry.ledger);
        ledger.is_none_or(|(_, node)| {
            gossip.state(&node).is_some_and(|state| !state.is_live())
                || (!gossip.roster().is_admin(&node) && has_live_admin(gossip))
        })
    }

    pub(crate) fn sum(&self) -> u64 {
        self.iter()
            .fold(0, |sum, entry| sum ^ checksum(&codec::encode(entry)))
    }

    /// Removes expired entries.
    pub(crate) fn expire(&mut self, now: Time) {
        for entry in self
            .entries
            .rows()
            .iter()
            .filter(|entry| has_expired(entry, now))
        {
            self.entries.remove(&entry.name);
            self.stable_since.remove(&entry.name);
        }
    }
}

/// Whether an admin could be appointed as a ledger.
pub(crate) fn has_live_admin(gossip: &Gossip) -> bool {
    let mut members = gossip.members();
    members.any(|it| it.state == MemberState::Alive && gossip.roster().is_admin(&it.node))
}

fn has_expired(entry: &ProjectEntry, now: Time) -> bool {
    entry.version == 0 && entry.ledger.is_none_or(|(at, _)| at + LIFETIME <= now)
}

/// FNV-1a.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl Row for ProjectEntry {
    type Key = String;
    const CAPACITY: usize = MAX_PROJECTS;
    const PER_MESSAGE: usize = 32;

    fn key(&self) -> Self::Key {
        self.name.clone()
    }

    fn join(&self, other: &Self) -> Self {
        let order = |it: &&Self| {
            (
                it.version,
                it.weight,
                codec::encode(&it.quota),
                codec::encode(&it.addresses),
            )
        };
        Self {
            ledger: self.ledger.max(other.ledger),
            ..std::cmp::max_by_key(other, self, order).clone()
        }
    }

    fn message(rows: Vec<Self>) -> JobMessage {
        SharingMessage::Projects(rows).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, B, at, cpu_amount};

    fn entry(version: u64, cpu: u64, ledger: (Time, NodeId)) -> ProjectEntry {
        ProjectEntry {
            name: "lab".into(),
            version,
            weight: None,
            quota: cpu_amount(cpu),
            ledger: Some(ledger),
            addresses: Vec::new(),
        }
    }

    #[test]
    fn settings_and_ledger_merge_separately_in_any_order() {
        let entries = [
            entry(2, 8, (at(1), A)),
            entry(1, 4, (at(2), B)),
            entry(2, 9, (at(1), B)),
        ];
        let sums = [[0, 1, 2], [2, 1, 0], [1, 0, 2]].map(|order| {
            let mut projects = Projects::default();
            for at_index in order {
                projects.merge(&entries[at_index], at(3));
            }
            assert_eq!(projects.get("lab"), Some(&entry(2, 9, (at(2), B))));
            assert_eq!(projects.merge(&entries[0], at(3)), None);
            projects.sum()
        });
        assert_eq!(sums, [sums[0]; 3]);
    }

    #[test]
    fn only_a_new_ledger_or_a_newly_limited_resource_restarts_the_wait() {
        let mut projects = Projects::default();
        let mut since = |news, now| {
            projects.merge(&news, at(now));
            projects.stable_since("lab")
        };
        assert_eq!(since(entry(1, 4, (at(1), A)), 1), Some(at(1)));
        assert_eq!(since(entry(2, 8, (at(1), A)), 2), Some(at(1)));
        assert_eq!(since(entry(2, 8, (at(3), B)), 3), Some(at(3)));
    }
}
