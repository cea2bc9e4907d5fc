//! The table of the homes of named volumes. The first task that uses a volume makes its node the volume's home. Every
//! node stores the whole table, so a home is remembered while it is unreachable and across restarts.

pub(crate) mod copies;
pub(crate) mod data;
mod default_copies;
pub(crate) mod groups;
pub(crate) mod local_data;
pub(crate) mod manager;
pub(crate) mod nodes;
pub(crate) mod quorum;

use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::constraint::replaced_names;
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::local_data::{is_anonymous, is_host_path};
use starling_wire::volumes::{MAX_HOMES, MAX_NAME, leftover_name};
use starling_wire::{JobSpec, NodeId, StaticHash, Time, VolumeCopy, VolumeHome};

use crate::job::Job;
use crate::table::{Row, Table};
use crate::volumes::copies::VolumeCopies;
use crate::volumes::data::{Fault, LocalVolume, LocalVolumes};
use crate::volumes::groups::Group;
use crate::volumes::quorum::Quorum;

/// Maximum number of volumes in the table. Further volumes do not bind their tasks.
const MAX_VOLUMES: usize = 16_384;
/// Two nodes that create a volume within this interval have raced, and the loser's tasks move. Data that has diverged
/// for longer is left in place.
const RACE_WINDOW: Duration = Duration::from_secs(60);

/// How long an owner sends no claims for a volume after its home has reported it as unavailable.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(2);
/// Maximum number of characters of that reason.
const MAX_REFUSAL: usize = 1_024;

/// The object of a new volume's wait, with the remedies.
pub(crate) const NO_MAJORITY: &str =
    "a majority of the members; start them, run `starling nodes rm`, or add `partition=keep`";

/// The table of homes, and the local state of volumes.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    pub(crate) homes: Table<VolumeHome>,
    /// Homes that workers have reported without a proof. They keep tasks from starting with an empty volume, but replace
    /// no home, and are neither stored nor forwarded.
    unconfirmed: SortedMap<String, VolumeHome>,
    /// Volumes that a local task has recently created, and when.
    made: SortedMap<String, Time>,
    /// Volumes of this node that no task may use for now, and until when.
    reserved: SortedMap<String, Time>,
    /// Why homes refused tasks, and when.
    refusals: SortedMap<String, (String, Time)>,
    pub(crate) copies: VolumeCopies,
    pub(crate) local: LocalVolumes,
    pub(crate) quorum: Quorum,
    /// When volume maintenance is next due.
    pub(crate) next: Option<Time>,
}

impl Volumes {
    pub(crate) fn restore(&mut self, homes: Vec<VolumeHome>) {
        for home in homes {
            self.homes.merge(&home);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.homes.is_empty()
    }

    pub(crate) fn has_space(&self) -> bool {
        self.homes.len() < MAX_VOLUMES
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &VolumeHome> {
        self.homes.values()
    }

    /// The volume's home. `None` if the volume was never created, or was forgotten.
    pub(crate) fn home(&self, volume: &str) -> Option<NodeId> {
        self.get(volume).and_then(|home| home.node)
    }

    /// The entry for a volume.
    pub(crate) fn get(&self, volume: &str) -> Option<&VolumeHome> {
        let known = self.confirmed(volume);
        let is_open =
            |it: &&VolumeHome| known.is_none_or(|own| own.node.is_none() && it.replaces(own));
        self.unconfirmed.get(volume).filter(is_open).or(known)
    }

    /// The entry for a volume, unless it is only a worker's unproven report.
    pub(crate) fn confirmed(&self, volume: &str) -> Option<&VolumeHome> {
        self.homes.get(volume)
    }

    /// Records homes that a worker has reported without a proof.
    pub(crate) fn learn_unconfirmed(&mut self, homes: Vec<VolumeHome>, me: NodeId) {
        for home in homes {
            let known = self.get(&home.volume);
            let is_news = known.is_none_or(|known| home.replaces(known))
                && self
                    .confirmed(&home.volume)
                    .is_none_or(|it| it.node.is_none());
            let is_sane = home.volume.len().max(home.host.len()) <= MAX_NAME
                && home.node != Some(me)
                && self.unconfirmed.len() < MAX_VOLUMES;
            if is_news && is_sane {
                self.unconfirmed.insert(home.volume.clone(), home);
            }
        }
    }

    /// Notes a worker's unproven reports of newer copies, for the volumes that have not been confirmed since the start.
    pub(crate) fn note_objections(&mut self, from: NodeId, copies: &[VolumeCopy]) {
        for copy in copies {
            if copy.is_kept()
                && copy.taken > self.newest_taken(&copy.volume)
                && let Some(state) = self.quorum.confirmations.get_mut(&copy.volume)
                && !state.is_synced
                && state.term == copy.term
            {
                state.objector = Some(from);
            }
        }
    }

    /// Whether the table lists a copy of a volume on `node`.
    pub(crate) fn has_copy(&self, volume: &str, node: NodeId) -> bool {
        let copy = self.copies.at(volume, node);
        copy.is_some_and(|copy| !copy.parts.is_empty())
    }

    /// Whether other nodes would accept a worker as the home of a volume that no task of it uses.
    pub(crate) fn is_open_to(&self, volume: &str, node: NodeId, gossip: &Gossip) -> bool {
        self.home(volume).is_none_or(|home| home == node)
            || self.has_copy(volume, node)
            || self.is_left_to(volume, node, gossip)
    }

    /// The rows about local data that have a node and can concern a job.
    pub(crate) fn local_homes(&self, spec: &JobSpec) -> Vec<(&str, &VolumeHome)> {
        let rows = local_data::in_scope(&self.homes, spec).into_iter();
        let rows = rows.chain(local_data::in_scope(&self.unconfirmed, spec));
        let rows = rows.filter_map(|(name, _)| Some((name, self.get(name)?)));
        rows.filter(|(_, home)| home.node.is_some()).collect()
    }

    /// Whether one of the named volumes that bind a job has a home.
    pub(crate) fn has_named_home(&self, spec: &JobSpec) -> bool {
        spec.binding_volumes().any(|name| self.home(name).is_some())
    }

    /// The homes of the local data that ties a job to a node. Anonymous volumes do so only if it `has_one_replica` now.
    pub(crate) fn ties(&self, spec: &JobSpec, has_one_replica: bool) -> Vec<&VolumeHome> {
        let rows = self.local_homes(spec);
        if rows.is_empty() || spec.is_pinned() {
            return Vec::new();
        }
        let ties = local_data::ties(spec, rows, self.has_named_home(spec)).into_iter();
        let ties = ties.filter(|(name, _)| has_one_replica || !is_anonymous(name));
        ties.map(|(_, home)| home).collect()
    }

    /// The anonymous volumes of this node that a job's tasks may mount.
    pub(crate) fn anonymous_of(&self, spec: &JobSpec) -> Vec<&str> {
        let rows = local_data::in_scope(&self.local.all, spec).into_iter();
        let names = rows.map(|(name, _)| name);
        names
            .filter(|name| is_anonymous(name) && spec.uses_volume(name))
            .collect()
    }

    /// The volumes whose data a task of this job would continue with on this node.
    pub(crate) fn kept_by<'a>(&'a self, spec: &'a JobSpec) -> Vec<&'a str> {
        let mut anonymous = self.anonymous_of(spec);
        anonymous.retain(|name| spec.keeps_as_anonymous(name));
        spec.kept_volumes().chain(anonymous).collect()
    }

    /// The homes of all state that binds a job's tasks: named volumes, host paths and anonymous volumes.
    pub(crate) fn homes_of(&self, spec: &JobSpec, has_one_replica: bool) -> Vec<&VolumeHome> {
        let named = spec.binding_volumes().filter_map(|name| self.get(name));
        let named = named.filter(|home| home.node.is_some());
        named.chain(self.ties(spec, has_one_replica)).collect()
    }

    /// State that binds these tasks and is on another node than `node`. That omits anonymous volumes, because only the
    /// job's owners know whether it has been scaled.
    pub(crate) fn elsewhere(&self, spec: &JobSpec, node: NodeId) -> Option<&VolumeHome> {
        let mut homes = self.homes_of(spec, false).into_iter();
        homes.find(|home| home.node != Some(node))
    }

    /// Keeps tasks from using a local volume for `span`, or until it is released.
    pub(crate) fn reserve(&mut self, volume: String, now: Time, span: Duration) {
        self.reserved.retain(|_, until| *until > now);
        self.reserved.insert(volume, now + span);
    }

    pub(crate) fn release(&mut self, volume: &str) {
        self.reserved.remove(volume);
    }

    /// Whether tasks that use one of these volumes have to wait.
    pub(crate) fn is_reserved(&self, spec: &JobSpec, now: Time) -> bool {
        let mut reserved = self.reserved.iter();
        reserved.any(|(name, until)| *until > now && spec.uses_volume(name))
    }

    pub(crate) fn is_reserved_volume(&self, volume: &str, now: Time) -> bool {
        self.reserved.get(volume).is_some_and(|until| *until > now)
    }

    /// The copies of a volume's current data, including the default copy.
    pub(crate) fn all_copies_of<'a>(
        &'a self,
        volume: &str,
    ) -> impl Iterator<Item = &'a VolumeCopy> + use<'a> {
        let homes = self.homes.get(volume).into_iter();
        homes.flat_map(|home| self.copies.of(&home.volume).filter(|copy| copy.is_of(home)))
    }

    /// The copies that a policy or a user has asked for. Only these can delay a task, or replace the data of the home.
    pub(crate) fn copies_of<'a>(
        &'a self,
        volume: &str,
    ) -> impl Iterator<Item = &'a VolumeCopy> + use<'a> {
        self.all_copies_of(volume).filter(|copy| !copy.is_default)
    }

    /// The time of a volume's newest copy; zero if it has none.
    pub(crate) fn newest_taken(&self, volume: &str) -> Time {
        self.copies_of(volume)
            .map(|it| it.taken)
            .max()
            .unwrap_or_default()
    }

    /// Whether a volume of this node has a copy that may be newer than its data.
    pub(crate) fn is_behind(&self, volume: &str) -> bool {
        let local = self
            .local
            .all
            .get(volume)
            .filter(|it| it.record.term.is_some() && !it.is_current);
        local
            .and_then(|it| it.record.taken)
            .is_some_and(|taken| taken < self.newest_taken(volume))
    }

    /// The groups of this node's volumes that are copied.
    pub(crate) fn groups(&self) -> Vec<Group> {
        self.arrange(self.local.hands_over)
    }

    /// A volume of this node and those that its policy copies with it.
    pub(crate) fn group_of(&self, volume: &str) -> Vec<String> {
        let mut groups = self.requested_groups().into_iter().map(|it| it.volumes);
        let group = groups.find(|names| names.iter().any(|name| name == volume));
        group.unwrap_or_else(|| vec![volume.to_owned()])
    }

    pub(crate) fn members(&self, group: &Group) -> impl Iterator<Item = &LocalVolume> {
        let names = group.volumes.iter();
        names.filter_map(|name| self.local.all.get(name))
    }

    /// Whether the data of a volume on this node is being replaced or set aside.
    pub(crate) fn is_changing(&self, volume: &str) -> bool {
        let local = self.local.all.get(volume);
        self.copies.promotion(volume).is_some() || local.is_some_and(|local| local.is_clearing)
    }

    /// Whether something on this node needs attention even if no volume is copied.
    pub(crate) fn has_work(&self) -> bool {
        let is_active = |volume: &LocalVolume| {
            volume.in_use || volume.record.term.is_none() || volume.fault().is_some()
        };
        let copies = &self.copies;
        !(copies.promotions.is_empty() && copies.older.is_empty())
            || self.local.all.values().any(is_active)
            || self
                .quorum
                .confirmations
                .keys()
                .any(|name| self.home(name).is_none())
    }

    /// Why no task may use a volume on this node, with the remedy.
    pub(crate) fn unavailable(&self, volume: &str) -> Option<String> {
        if self.copies.promotion(volume).is_some() {
            return Some("a copy is being unpacked".to_owned());
        }
        let local = self.local.all.get(volume);
        if self.quorum.is_fenced(volume) && local.is_none_or(|it| it.fault().is_none()) {
            return Some(
                match self
                    .get(volume)
                    .filter(|it| it.node.is_some() && local.is_none_or(|it| !it.record.is_unborn))
                {
                    Some(_) if self.local.disk_hangs => "the disk of its node hangs".to_owned(),
                    Some(home) => format!(
                        "its node is in a minority, and the other members may promote a copy; if they are switched off, run `starling volume adopt {volume} {}`",
                        home.host
                    ),
                    None => format!("it needs {NO_MAJORITY}"),
                },
            );
        }
        let local = local?;
        if self
            .quorum
            .confirmations
            .get(volume)
            .is_some_and(|it| it.objector.is_some())
        {
            return Some(format!(
                "a worker reports a newer copy, and no admin node is reachable to confirm that; start one, or keep this data with `starling volume adopt {volume} {}`",
                self.get(volume)?.host
            ));
        }
        let Some(fault) = local.fault() else {
            return local.error.clone().filter(|_| local.record.invalid);
        };
        let adopt = format!(
            "`starling volume adopt {volume} {}`",
            self.get(volume)?.host
        );
        let remedy = if self.all_copies_of(volume).next().is_none() {
            format!(
                "no copy exists, so put the data back, repeat an interrupted import or restore, adopt a leftover that `starling volume ls` lists, or accept the loss with {adopt}"
            )
        } else if fault == Fault::Replaced || self.copies_of(volume).next().is_none() {
            format!(
                "restore a copy with `starling volume promote {volume}`, or keep this data with {adopt}"
            )
        } else if fault == Fault::Outdated {
            format!(
                "that copy will be restored when it is reachable, or keep this data with {adopt}"
            )
        } else {
            "the newest reachable copy will be restored".to_owned()
        };
        Some(format!("{}; {remedy}", fault.text()))
    }

    /// Whether the home of a volume is another node with the name of `node`, or one that `node` has replaced.
    pub(crate) fn is_on_namesake(&self, volume: &str, node: NodeId, gossip: &Gossip) -> bool {
        let fixed = gossip.member(&node).and_then(|member| member.fixed);
        self.get(volume).zip(fixed).is_some_and(|(home, fixed)| {
            let mut names = replaced_names(&fixed.labels).chain([fixed.name.as_str()]);
            names.any(|name| name == home.host) && home.node.is_some_and(|home| home != node)
        })
    }

    /// The commands with which a volume continues if its unreachable home `host` is lost.
    pub(crate) fn remedy(&self, volume: &str, host: &str, gossip: &Gossip) -> String {
        let is_live = |node| gossip.state(node).is_some_and(|state| state.is_live());
        let replace = format!("`starling nodes replace {host} NEW`");
        let forget = format!("`starling volume forget {volume}`");
        let commands = if self.all_copies_of(volume).any(|copy| is_live(&copy.node)) {
            format!("run `starling volume promote {volume}` or {replace}")
        } else if is_host_path(volume) {
            format!(
                "put the data on another node and run `starling volume adopt {volume} NODE`, or give it up with {forget}"
            )
        } else {
            format!(
                "{replace} or `starling restore KEY --volume {volume} --force` continues from a backup that has it, and {forget} starts empty"
            )
        };
        format!("if {host} is lost, {commands}")
    }

    /// Whether the membership log makes a node the replacement of a volume's expelled home.
    pub(crate) fn is_left_to(&self, volume: &str, node: NodeId, gossip: &Gossip) -> bool {
        let roster = gossip.roster();
        let (Some(home), Some(member)) = (self.confirmed(volume), roster.member(&node)) else {
            return false;
        };
        home.node.is_some_and(|old| roster.is_expelled(&old))
            && replaced_names(&member.labels).any(|name| name == home.host)
    }

    /// Why a pinned job must not start on a node: its data was on another node with that name, such as the same
    /// machine before it was reinstalled.
    pub(crate) fn lost_with_namesake(
        &self,
        spec: &JobSpec,
        node: NodeId,
        gossip: &Gossip,
    ) -> Option<String> {
        if !spec.is_pinned() {
            return None;
        }
        // A service on each node begins empty on a new one, unless the user has asked for copies.
        let named = spec
            .kept_volumes()
            .filter(|name| !spec.sharing.each_node || spec.volume_copies.contains_key(*name));
        let local = self.local_homes(spec).into_iter();
        let local = local.filter(|(name, _)| local_data::is_own(spec, name));
        let mut names = named.chain(local.map(|(name, _)| name));
        let name = names.find(|name| self.is_on_namesake(name, node, gossip))?;
        let host = &gossip.member(&node)?.fixed?.name;
        let former = &self.get(name)?.host;
        let remedy = if self.all_copies_of(name).next().is_some() {
            format!("restore a copy with `starling volume promote {name} {host}`")
        } else if is_host_path(name) {
            format!("start empty with `starling volume forget {name}`")
        } else {
            format!(
                "run `starling restore KEY --volume {name} --force`, start empty with `starling volume forget {name}`"
            )
        };
        Some(format!(
            "its volume {name} was on an earlier node named {former}; {remedy}, or use this node's data with `starling volume adopt {name} {host}`"
        ))
    }

    /// The first volume of a job that is unavailable on this node, and the reason.
    pub(crate) fn unavailable_for<'a>(&'a self, spec: &'a JobSpec) -> Option<(&'a str, String)> {
        let mut names = self.kept_by(spec).into_iter();
        names.find_map(|name| Some((name, self.unavailable(name)?)))
    }

    /// The home of a volume has refused a task for this reason.
    pub(crate) fn note_refusal(&mut self, from: NodeId, volume: String, reason: String, now: Time) {
        self.refusals
            .retain(|_, (_, at)| now.since(*at) < REFUSAL_BACKOFF);
        if self.home(&volume) == Some(from) {
            let reason = reason.chars().take(MAX_REFUSAL).collect();
            self.refusals.insert(volume, (reason, now));
        }
    }

    /// Why the home of a volume has refused a task recently.
    pub(crate) fn refusal(&self, volume: &str, now: Time) -> Option<&str> {
        let (reason, at) = self.refusals.get(volume)?;
        (now.since(*at) < REFUSAL_BACKOFF).then_some(reason)
    }

    /// The name under which this node keeps data of a volume that no longer counts.
    pub(crate) fn aside_name(&self, volume: &str) -> String {
        let term = self.get(volume).map_or(0, |home| home.term);
        leftover_name(volume, term)
    }

    /// A checksum of the table.
    pub(crate) fn sum(&self) -> StaticHash {
        StaticHash::of(&self.homes.encoded())
    }

    /// Makes `node` the home of a volume that has none. Returns the new entry.
    pub(crate) fn settle(
        &mut self,
        volume: &str,
        (node, host): (NodeId, &str),
        made: Option<Time>,
    ) -> Option<VolumeHome> {
        let known = self.homes.get(volume);
        if known.is_some_and(|home| home.node.is_some()) {
            return None;
        }
        let home = VolumeHome {
            volume: volume.to_owned(),
            term: known.map_or(1, |home| home.term.saturating_add(1)),
            node: Some(node),
            host: host.to_owned(),
        };
        if !self.learn(&home) {
            return None;
        }
        if let Some(now) = made {
            self.made.retain(|_, at| now.since(*at) < RACE_WINDOW);
            self.made.insert(volume.to_owned(), now);
        }
        Some(home)
    }

    /// Whether the instance on `node` has the job's data and the one on `other` does not. `None` if both or neither
    /// have it.
    pub(crate) fn decides(&self, job: &Job, node: NodeId, other: NodeId) -> Option<bool> {
        let homes = self.homes_of(&job.spec, job.has_one_replica());
        let [here, there] =
            [node, other].map(|node| homes.iter().all(|home| home.node == Some(node)));
        (here != there).then_some(here)
    }

    /// Makes `node` the new home of a volume.
    pub(crate) fn move_to(
        &mut self,
        (node, host): (NodeId, &str),
        volume: &str,
        now: Time,
    ) -> Option<VolumeHome> {
        let home = VolumeHome {
            volume: volume.to_owned(),
            term: self
                .confirmed(volume)
                .map_or(1, |home| home.term.saturating_add(1)),
            node: Some(node),
            host: host.to_owned(),
        };
        if !self.learn(&home) {
            return None;
        }
        self.made.insert(volume.to_owned(), now);
        Some(home)
    }

    /// Whether local tasks must leave a volume because `home` supersedes this node. Two nodes that created the volume
    /// independently at different times both keep their tasks.
    pub(crate) fn is_replaced_by(&self, home: &VolumeHome, me: NodeId) -> bool {
        let known = self.homes.get(&home.volume);
        let known = known.filter(|known| known.node == Some(me) && home.replaces(known));
        let elsewhere = home.node.is_some_and(|node| node != me);
        known.is_some_and(|known| {
            elsewhere && (home.term > known.term || self.copies.origin(known).is_some())
        })
    }

    /// Merges an entry into the table of copies. Returns whether the table changed.
    pub(crate) fn learn_copy(&mut self, copy: &VolumeCopy) -> bool {
        self.copies.learn(copy, self.homes.get(&copy.volume))
    }

    /// Forgets a volume's home. The next task that uses it may create it on any node.
    pub(crate) fn forget(&mut self, volume: &str) -> Option<VolumeHome> {
        self.unconfirmed.remove(volume);
        let known = self.homes.get(volume)?;
        let gone = VolumeHome {
            volume: volume.to_owned(),
            term: known.term.saturating_add(1),
            ..VolumeHome::default()
        };
        self.learn(&gone).then_some(gone)
    }

    /// Merges an entry into the table of homes. Returns whether the table changed.
    pub(crate) fn learn(&mut self, home: &VolumeHome) -> bool {
        let is_sane = (1..=MAX_NAME).contains(&home.volume.len()) && home.host.len() <= MAX_NAME;
        let news = is_sane && self.homes.merge(home);
        if news {
            self.unconfirmed.remove(&home.volume);
            self.copies.follow(home);
        }
        news
    }

    /// Whether a local task has just created this volume, and another node did too.
    pub(crate) fn lost_race(&mut self, home: &VolumeHome, me: NodeId, now: Time) -> bool {
        let elsewhere = home.node.is_some_and(|node| node != me);
        let made = self.made.remove(&home.volume).filter(|_| elsewhere);
        made.is_some_and(|at| now.since(at) < RACE_WINDOW)
    }
}

impl Row for VolumeHome {
    type Key = String;
    const CAPACITY: usize = MAX_VOLUMES;
    const PER_MESSAGE: usize = MAX_HOMES;

    fn key(&self) -> Self::Key {
        self.volume.clone()
    }

    fn join(&self, other: &Self) -> Self {
        Self::clone(if other.replaces(self) { other } else { self })
    }

    fn message(rows: Vec<Self>) -> JobMessage {
        JobMessage::Volumes(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: (NodeId, &str) = (NodeId([1; 32]), "a");
    const B: (NodeId, &str) = (NodeId([2; 32]), "b");

    #[test]
    fn the_first_node_that_uses_a_volume_is_its_home_until_it_is_forgotten() {
        let mut volumes = Volumes::default();
        assert!(volumes.settle("db", A, None).is_some());
        assert_eq!(volumes.settle("db", B, None), None);
        assert_eq!(volumes.home("db"), Some(A.0));
        assert!(volumes.forget("db").is_some());
        assert_eq!(volumes.home("db"), None);
        assert!(volumes.settle("db", B, None).is_some());
        assert_eq!(volumes.home("db"), Some(B.0));
        assert_eq!(volumes.forget("other"), None);
    }

    #[test]
    fn an_unproven_home_binds_tasks_but_replaces_no_home_and_is_not_forwarded() {
        let (mut volumes, me) = (Volumes::default(), NodeId([3; 32]));
        let reported = |volume: &str| VolumeHome {
            volume: volume.to_owned(),
            term: 9,
            node: Some(B.0),
            host: String::new(),
        };
        volumes.settle("db", A, None);
        volumes.learn_unconfirmed(vec![reported("db"), reported("media")], me);
        assert_eq!(volumes.home("db"), Some(A.0));
        assert_eq!(volumes.home("media"), Some(B.0));
        assert_eq!(volumes.iter().count(), 1);
        volumes.settle("media", A, None);
        assert_eq!(volumes.home("media"), Some(A.0));
    }

    #[test]
    fn exchanged_tables_converge() {
        let (mut one, mut other) = (Volumes::default(), Volumes::default());
        one.settle("db", A, Some(Time::ZERO));
        other.settle("db", B, Some(Time::ZERO));
        other.settle("media", B, None);
        assert_ne!(one.sum(), other.sum());
        let (first, second): (Vec<_>, Vec<_>) = (
            one.iter().cloned().collect(),
            other.iter().cloned().collect(),
        );
        let news = second.iter().filter(|home| one.learn(home)).count();
        assert_eq!(news, 2);
        assert!(!first.iter().any(|home| other.learn(home)));
        assert_eq!(one.sum(), other.sum());
        let home = one.get("db").cloned().unwrap_or_default();
        let soon = Time::ZERO + RACE_WINDOW / 2;
        assert!(one.lost_race(&home, A.0, soon), "both made it at once");
        assert!(!other.lost_race(&home, B.0, soon));
    }

    #[test]
    fn long_diverged_volumes_are_not_a_race() {
        let mut volumes = Volumes::default();
        volumes.settle("db", A, Some(Time::ZERO));
        let home = VolumeHome {
            node: Some(B.0),
            ..volumes.get("db").cloned().unwrap_or_default()
        };
        assert!(volumes.learn(&home));
        assert!(!volumes.lost_race(&home, A.0, Time::ZERO + RACE_WINDOW));
    }
}
