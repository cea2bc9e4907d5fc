//! Volumes that share a job form a group. A group is copied at one point in time, to the same nodes, and is promoted as
//! a whole. The home remembers how jobs use its volumes, because the final copy is made after their tasks have ended.

use crate::demand::{Demand, least_need_of};
use crate::trust::Restrictions;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_gossip::{Gossip, Member};
use starling_placement::Constraint;
use starling_placement::{Need, Resources};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::volume_copies::DEFAULT_INTERVAL_MS;
use starling_wire::{CopyPolicy, JobSpec, Restart};

/// How one job uses volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Usage {
    #[serde(rename = "v")]
    pub(crate) volumes: BTreeSet<String>,
    #[serde(rename = "p")]
    pub(crate) policies: SortedMap<String, CopyPolicy>,
    /// Constraints that a node must meet to run the job.
    #[serde(rename = "c")]
    constraints: Vec<Constraint>,
    /// Whether the job names its node, and so cannot follow its volumes.
    #[serde(rename = "n")]
    pinned: bool,
    /// Whether the job also keeps state in a host path, which cannot follow its volumes.
    #[serde(rename = "h", skip_serializing_if = "std::ops::Not::not")]
    has_state_path: bool,
    /// The size of a task. Earlier versions did not record it.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    size: Option<Resources>,
    /// Whether its tasks keep running in a minority.
    #[serde(rename = "k", skip_serializing_if = "std::ops::Not::not")]
    runs_in_minority: bool,
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    restrictions: Option<Restrictions>,
    /// The volumes that get no default copy.
    #[serde(rename = "u", skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_copies: Vec<String>,
    #[serde(rename = "b", skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_backup: Vec<String>,
}

impl Usage {
    /// The usage of a job, under a key that its later versions and runs share. `kept` includes its anonymous volumes.
    pub(crate) fn of<'a>(
        spec: &JobSpec,
        kept: impl IntoIterator<Item = &'a str>,
    ) -> (String, Self) {
        let volumes: BTreeSet<String> = kept.into_iter().map(str::to_owned).collect();
        let key = if spec.name.is_empty() || spec.run_of.is_some() {
            let names: Vec<&str> = volumes.iter().map(String::as_str).collect();
            format!(":{}", names.join(","))
        } else {
            format!("{}/{}", spec.project, spec.name)
        };
        let pinned = spec.is_pinned();
        let mut constraints = spec.constraints.clone();
        constraints.retain(|constraint| !pinned || constraint.key != "name");
        let usage = Self {
            // Each node has its own volume of that name.
            without_copies: match spec.sharing.each_node {
                true => volumes.iter().cloned().collect(),
                false => spec.volumes_listed(spec.volumes_without_copies()),
            },
            without_backup: spec.volumes_listed(spec.volumes_without_backup()),
            volumes,
            policies: spec.volume_copies.clone(),
            constraints,
            pinned,
            has_state_path: spec.state_paths().next().is_some(),
            restrictions: Restrictions::of(spec),
            runs_in_minority: spec.writes_in_minority(),
            size: Some(least_need_of(spec).resources).filter(|it| *it != Resources::default()),
        };
        (key, usage)
    }

    /// The time after which the job's owner replaces the home, if the home must stop the tasks before that.
    pub(crate) fn lease(&self) -> Option<Duration> {
        let longest = self
            .policies
            .values()
            .filter_map(|it| it.lost_after_ms)
            .max();
        longest
            .filter(|_| self.is_exclusive() && !self.has_state_path)
            .map(Duration::from_millis)
    }

    /// Whether the job has copied volumes that no other node may use at the same time.
    pub(crate) fn is_exclusive(&self) -> bool {
        !self.policies.is_empty() && !self.pinned && !self.runs_in_minority
    }

    /// Whether a job's usage matters after its tasks have ended. A one-off job without copy options leaves no trace. Nor
    /// does a one-off container, whose options would outlast a change of those of its service.
    pub(crate) fn is_lasting(spec: &JobSpec) -> bool {
        if spec.is_one_off() {
            return false;
        }
        !spec.volume_copies.is_empty()
            || !spec.volumes_without_copies().is_empty()
            || spec.restart == Restart::Always
            || spec.run_of.is_some()
            || spec.may_have_local_data()
    }
}

/// Volumes that are copied together, with the strictest of their policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// Sorted, and never empty.
    pub(crate) volumes: Vec<String>,
    /// Those of them whose copies no policy asks for.
    pub(crate) defaults: Vec<String>,
    pub(crate) count: u32,
    pub(crate) every: Duration,
    constraints: Vec<Constraint>,
    /// The constraints of one-off jobs. They may have tasks left or may have ended long ago, so a drain only prefers a
    /// node that meets them.
    pub(crate) preferred: Vec<Constraint>,
    restrictions: Vec<Restrictions>,
    /// The size of the largest task.
    size: Resources,
    /// Whether all jobs that use these volumes could follow them to another node.
    pub(crate) is_movable: bool,
    /// Whether a copy is promoted without a user's command when the home is lost.
    pub(crate) fails_over: bool,
    /// The shortest [`Usage::lease`].
    pub(crate) lease: Option<Duration>,
    /// Whether [`Usage::is_exclusive`] holds for any job.
    pub(crate) is_exclusive: bool,
}

impl Group {
    /// Whether no policy applies to it.
    pub(crate) const fn is_default(&self) -> bool {
        self.defaults.len() == self.volumes.len()
    }

    /// The need that a home of the group must meet.
    pub(crate) fn need(&self) -> Need<'_> {
        Demand::new(self.size)
            .with_constraints(&self.constraints)
            .need()
    }

    /// Whether the membership log lets a member run the group's jobs.
    pub(crate) fn is_allowed_on(&self, member: &Member<'_>, gossip: &Gossip) -> bool {
        member.fixed.is_some_and(|fixed| {
            let mut all = self.restrictions.iter();
            all.all(|it| it.allow(gossip, &member.node, &fixed.labels))
        })
    }
}

/// Volumes that jobs share, also through several jobs.
#[derive(Debug, Default)]
pub(crate) struct SharedVolumes<'a> {
    pub(crate) names: SortedSet<&'a str>,
    /// By the key of [`Usage::of`].
    pub(crate) usages: SortedMap<&'a str, &'a Usage>,
}

impl<'a> SharedVolumes<'a> {
    /// Partitions the used volumes for which `is_here` holds.
    pub(crate) fn all(
        usages: &'a SortedMap<String, Usage>,
        is_here: impl Fn(&str) -> bool,
    ) -> Vec<Self> {
        let mut sets: Vec<Self> = Vec::new();
        for (key, usage) in usages {
            let names = usage.volumes.iter().map(String::as_str);
            let mut set = Self {
                names: names.filter(|name| is_here(name)).collect(),
                usages: [(key.as_str(), usage)].into(),
            };
            let overlaps = |other: &mut Self| !other.names.is_disjoint(&set.names);
            for other in Vec::from_iter(sets.extract_if(.., overlaps)) {
                set.names.extend(other.names);
                set.usages.extend(other.usages);
            }
            sets.push(set);
        }
        sets
    }

    /// Whether all jobs could follow the volumes to another node.
    pub(crate) fn can_follow(&self) -> bool {
        let mut usages = self.usages.values();
        usages.all(|usage| !usage.pinned && !usage.has_state_path)
    }

    pub(crate) fn declines_copy(&self, name: &str) -> bool {
        let mut declined = self.usages.values().flat_map(|it| &it.without_copies);
        declined.any(|other| other == name)
    }

    /// The volumes that policies ask copies of.
    ///
    /// A volume without a policy is among them only if the group fails over: the jobs could not start without it.
    /// Otherwise a large media volume would prevent the copies of the small database beside it.
    pub(crate) fn requested(&self) -> Option<Group> {
        let (names, usages) = (&self.names, || self.usages.values().copied());
        let policies = usages().flat_map(|usage| &usage.policies);
        // A former home may learn of a failover one volume at a time. The rest of the group keeps needing its lease, also
        // if the volume with the policy went first. Otherwise their stale data would pass for the current one.
        let policies: Vec<_> = policies
            .filter(|(name, policy)| {
                names.contains(name.as_str()) || policy.lost_after_ms.is_some()
            })
            .collect();
        let fails_over = policies.iter().any(|(_, p)| p.lost_after_ms.is_some());
        let is_copied =
            |name: &&&str| fails_over || policies.iter().any(|(other, _)| other == *name);
        let volumes = names.iter().filter(is_copied);
        let volumes: Vec<String> = volumes.map(|name| (*name).to_owned()).collect();
        if volumes.is_empty() {
            return None;
        }
        let copying = usages().filter(|usage| !usage.policies.is_empty());
        Some(Group {
            defaults: Vec::new(),
            count: policies.iter().map(|(_, policy)| policy.count).max()?,
            every: Duration::from_millis(policies.iter().map(|(_, p)| p.every_ms).min()?),
            is_movable: volumes.len() == names.len() && self.can_follow(),
            lease: usages().filter_map(Usage::lease).min(),
            is_exclusive: usages().any(Usage::is_exclusive),
            fails_over,
            ..default_group(volumes, copying)
        })
    }

    /// A group of some of the volumes, with the default copy.
    pub(crate) fn by_default(&self, volumes: Vec<String>) -> Group {
        default_group(volumes, self.usages.values().copied())
    }

    /// All volumes as one group that a drain moves. `requested` has the policy for those that are not in `defaults`.
    pub(crate) fn for_move(&self, requested: Option<Group>, defaults: Vec<String>) -> Group {
        let whole = self.by_default(self.names.iter().map(|it| (*it).to_owned()).collect());
        let policy = requested.unwrap_or_else(|| whole.clone());
        Group {
            defaults,
            count: policy.count,
            every: policy.every,
            is_exclusive: policy.is_exclusive,
            is_movable: true,
            ..whole
        }
    }
}

/// The group with the default copy, for nodes that could run these jobs.
fn default_group<'a>(volumes: Vec<String>, usages: impl Iterator<Item = &'a Usage>) -> Group {
    let mut group = Group {
        defaults: volumes.clone(),
        volumes,
        count: 1,
        every: Duration::from_millis(DEFAULT_INTERVAL_MS),
        constraints: Vec::new(),
        preferred: Vec::new(),
        restrictions: Vec::new(),
        size: Resources::default(),
        is_movable: false,
        fails_over: false,
        lease: None,
        is_exclusive: false,
    };
    for usage in usages {
        let size = usage.size.unwrap_or_default();
        group.size = group.size.plus(&size.minus(&group.size));
        group.constraints.extend(usage.constraints.iter().cloned());
        group.restrictions.extend(usage.restrictions.clone());
    }
    group
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn usage(volumes: &[&str]) -> Usage {
        let mut spec = JobSpec::default();
        for text in volumes {
            let (name, policy) = CopyPolicy::split(text).unwrap();
            spec.volume_copies.extend(policy.map(|p| (name.clone(), p)));
            spec.volumes.push(name);
        }
        Usage::of(&spec, spec.kept_volumes()).1
    }

    fn groups(usages: &[Usage], is_here: fn(&str) -> bool) -> Vec<Group> {
        let keys = (0..).map(|at: u32| at.to_string());
        let usages = keys.zip(usages.iter().cloned()).collect();
        let sets = SharedVolumes::all(&usages, is_here);
        sets.iter().filter_map(SharedVolumes::requested).collect()
    }

    #[test]
    fn jobs_that_share_a_volume_make_one_group_with_the_strictest_policy() {
        let usages = [
            usage(&["aa:copies=1,every=1m", "bb:copies=1"]),
            usage(&["cc:copies=2", "dd:copies=1"]),
            usage(&["ee:copies=1"]),
            usage(&["bb", "cc"]),
            usage(&["ff"]),
        ];
        let groups = groups(&usages, |name| name != "dd");
        assert_eq!(groups.len(), 2, "{groups:?}");
        assert_eq!(groups[0].volumes, ["ee"]);
        assert_eq!(groups[1].volumes, ["aa", "bb", "cc"]);
        assert_eq!((groups[1].count, groups[1].every.as_secs()), (2, 60));
    }

    #[test]
    fn a_volume_without_a_policy_is_copied_only_for_a_failover() {
        let of = |volumes: &[&str]| groups(&[usage(volumes)], |_| true).remove(0);
        let backup = of(&["db:copies=1", "media"]);
        assert!(backup.volumes == ["db"] && !backup.is_movable);
        let failover = of(&["db:lost_after=1m", "media"]);
        assert!(failover.volumes == ["db", "media"] && failover.is_movable);
    }
}
