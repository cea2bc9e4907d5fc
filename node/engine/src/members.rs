//! The members that count for majorities: those of the membership log, and those seen in any run of this daemon. The
//! view cannot serve, because it starts empty and never learns of a dead node.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_gossip::{Gossip, LINK_LABEL, Member, MemberState};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobSpec, Load, NodeId, NodeStatic, Time};

use crate::effect::Save;
use crate::saved::members::save_member;
use crate::trust::could_run;

/// Time after its start in which a node finds the live members of a fully linked cluster.
pub(crate) const DISCOVERY_TIME: Duration = Duration::from_secs(5);
/// Interval at which the stored members are compared with the view, because static parts change without an event.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of members that are counted without being in the view.
const MAX_MEMBERS: usize = 255;

/// A member as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberRow {
    /// The parts that seldom change: name, version, zone and kind of link.
    #[serde(rename = "f")]
    pub(crate) fixed: NodeStatic,
    /// The date since which it is not live.
    #[serde(rename = "g")]
    gone: Option<Time>,
    #[serde(rename = "l")]
    pub(crate) has_left: bool,
    /// It saw this node shut down, and has not asked it for a confirmation since.
    #[serde(rename = "s")]
    saw_shutdown: bool,
    /// In a cluster of two, its incarnation when both clocks were last equal.
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    equal_clock: Option<u32>,
    /// All labels. Those of a worker decide which jobs it may own while it is away, and a replacement gets them.
    #[serde(rename = "w", skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    rows: SortedMap<NodeId, MemberRow>,
    next_refresh: Time,
    started: Time,
    /// Whether those clocks have been equal since this daemon's start.
    had_equal_clock: bool,
    /// The nodes that this one was started to join, until it has seen a member.
    seeds: Vec<NodeId>,
}

impl Members {
    pub(crate) const fn restored(
        rows: SortedMap<NodeId, MemberRow>,
        seeds: Vec<NodeId>,
        now: Time,
    ) -> Self {
        Self {
            seeds,
            rows,
            next_refresh: now,
            started: now,
            had_equal_clock: false,
        }
    }

    /// Whether this node has never seen a member of the cluster that it joins, so that it cannot count majorities.
    pub(crate) fn is_joining(&self, gossip: &Gossip) -> bool {
        self.seeds
            .iter()
            .any(|it| *it != gossip.me() && counts(it, gossip))
            && self.all(gossip).nth(1).is_none()
    }

    /// Whether a node may have a job's record: it is an admin, or a worker that could run the job.
    pub(crate) fn may_know(&self, node: &NodeId, spec: &JobSpec, gossip: &Gossip) -> bool {
        if gossip.roster().is_admin(node) {
            return true;
        }
        match self.labels(node, gossip) {
            Some(labels) => could_run(gossip, node, labels, spec),
            None => spec.constraints.is_empty() && could_run(gossip, node, &BTreeMap::new(), spec),
        }
    }

    /// The last known labels of a member.
    pub(crate) fn labels<'a>(
        &'a self,
        node: &NodeId,
        gossip: &'a Gossip,
    ) -> Option<&'a BTreeMap<String, String>> {
        let current = gossip.member(node).and_then(|member| member.fixed);
        let stored = || Some(&self.rows.get(node)?.labels).filter(|labels| !labels.is_empty());
        current.map(|fixed| &fixed.labels).or_else(stored)
    }

    pub(crate) const fn note_change(&mut self) {
        self.next_refresh = Time::ZERO;
    }

    /// Stores the changes of the view.
    pub(crate) fn refresh(&mut self, gossip: &Gossip, now: Time, saves: &mut Vec<Save>) {
        if now < self.next_refresh || !gossip.sees_all() {
            return;
        }
        self.next_refresh = now + REFRESH_INTERVAL;
        let removed = self.rows.extract_if(.., |node, _| !counts(node, gossip));
        saves.extend(removed.map(|(node, _)| save_member(node, None).lazy()));
        for member in gossip.members().filter(|it| it.node != gossip.me()) {
            let before = self.rows.get(&member.node);
            let Some(fixed) = member
                .fixed
                .filter(|_| before.is_some() || self.rows.len() < MAX_MEMBERS)
            else {
                continue;
            };
            let labels = fixed.labels.iter().filter(|(key, _)| {
                ["zone", LINK_LABEL, starling_wire::labels::UPGRADE].contains(&key.as_str())
            });
            let (is_gone, has_left) = (!member.state.is_live(), member.state == MemberState::Left);
            if before.is_some_and(|it| {
                (it.gone.is_some(), it.has_left) == (is_gone, has_left)
                    && (&it.fixed.name, &it.fixed.version, it.fixed.protocol)
                        == (&fixed.name, &fixed.version, fixed.protocol)
                    && labels.clone().eq(&it.fixed.labels)
                    && fixed.labels == it.labels
            }) {
                continue;
            }
            let row = MemberRow {
                fixed: NodeStatic {
                    name: fixed.name.clone(),
                    version: fixed.version.clone(),
                    protocol: fixed.protocol,
                    labels: labels
                        .map(|(key, value)| (key.clone(), value.clone()))
                        .collect(),
                    ..NodeStatic::default()
                },
                gone: is_gone.then(|| gossip.date_at(member.since)),
                has_left,
                saw_shutdown: before.is_some_and(|it| it.saw_shutdown),
                equal_clock: before.and_then(|it| it.equal_clock),
                labels: fixed.labels.clone(),
            };
            let save = save_member(member.node, Some(&row));
            saves.push(if before.is_some_and(|it| it.has_left != has_left) {
                save
            } else {
                save.lazy()
            });
            self.rows.insert(member.node, row);
            self.seeds.clear();
        }
        self.compare_clocks(gossip, now, saves);
    }

    /// The other member of a cluster of two.
    fn partner<'a>(&self, gossip: &'a Gossip) -> Option<Member<'a>> {
        gossip.member(self.rows.keys().next().filter(|_| self.rows.len() == 1)?)
    }

    fn compare_clocks(&mut self, gossip: &Gossip, now: Time, saves: &mut Vec<Save>) -> Option<()> {
        let partner = self.partner(gossip)?;
        let is_equal = !gossip.date_of(&partner.node, now)?.1;
        // The first sample of this node's clock may be late.
        self.had_equal_clock |= is_equal && now.since(self.started) >= DISCOVERY_TIME;
        let (row, equal_clock) = (
            self.rows.get_mut(&partner.node)?,
            is_equal.then_some(partner.incarnation),
        );
        if self.had_equal_clock && row.equal_clock != equal_clock {
            row.equal_clock = equal_clock;
            saves.push(save_member(partner.node, Some(row)).lazy());
        }
        Some(())
    }

    /// Two clocks have no majority. This is the time on the other one, if it kept running while this node restarted with
    /// another time.
    pub(crate) fn steady_date(&self, gossip: &Gossip, now: Time) -> Option<Time> {
        let partner = self.partner(gossip).filter(|_| !self.had_equal_clock)?;
        let (date, differs) = gossip.date_of(&partner.node, now)?;
        (differs && self.rows.get(&partner.node)?.equal_clock == Some(partner.incarnation))
            .then_some(date)
    }

    /// Whether half of the selected members are reachable. Those that were shut down do not count.
    pub(crate) fn reaches_half(&self, gossip: &Gossip, selects: impl Fn(&NodeId) -> bool) -> bool {
        let present = self
            .all(gossip)
            .filter(|it| it.state != MemberState::Left && selects(&it.node));
        present
            .map(|it| if it.state.is_live() { 1 } else { -1 })
            .sum::<i32>()
            >= 0
    }

    /// The members that are not in the view. A partial view lacks live members too, so there are none then.
    pub(crate) fn unseen<'a>(&'a self, gossip: &'a Gossip) -> impl Iterator<Item = Member<'a>> {
        let logged = gossip.roster().members();
        let mut nodes = SortedSet::new();
        if gossip.sees_all() && logged.len() <= MAX_MEMBERS {
            let all = self.rows.keys().chain(logged.keys());
            nodes.extend(all.filter(|it| gossip.state(it).is_none() && counts(it, gossip)));
        }
        nodes.into_iter().map(move |node: NodeId| {
            let (row, now) = (self.rows.get(&node), gossip.now());
            let gone = row.and_then(|it| it.gone);
            let admitted = logged.get(&node).filter(|_| row.is_none());
            let since = admitted.map(|it| now - gossip.date_at(now).since(it.since));
            Member {
                node,
                state: if row.is_some_and(|it| it.has_left) {
                    MemberState::Left
                } else {
                    MemberState::Dead
                },
                incarnation: 0,
                fixed: row.map(|it| &it.fixed),
                load: Load::default(),
                age: gone.map_or_else(
                    || now.since(self.started),
                    |at| gossip.date_at(now).since(at),
                ),
                linked: false,
                since: since.unwrap_or_default().max(self.started),
            }
        })
    }

    pub(crate) fn was_dead(&self, node: &NodeId) -> bool {
        self.rows
            .get(node)
            .is_some_and(|it| it.gone.is_some() && !it.has_left)
    }

    /// All members, including this node.
    pub(crate) fn all<'a>(&'a self, gossip: &'a Gossip) -> impl Iterator<Item = Member<'a>> {
        gossip.members().chain(self.unseen(gossip))
    }

    pub(crate) fn fixed<'a>(&'a self, node: &NodeId, gossip: &'a Gossip) -> Option<&'a NodeStatic> {
        let current = gossip.member(node).and_then(|it| it.fixed);
        current.or_else(|| self.rows.get(node).map(|it| &it.fixed))
    }

    /// This node announces its shutdown to the live members.
    pub(crate) fn on_shutdown(&mut self, gossip: &Gossip, now: Time, saves: &mut Vec<Save>) {
        self.note_change();
        self.refresh(gossip, now, saves);
        for node in gossip.live() {
            if let Some(row) = self.rows.get_mut(&node) {
                row.saw_shutdown = true;
                saves.push(save_member(node, Some(row)));
            }
        }
    }

    /// A home asks for a confirmation, so it knows that this node has returned. A connection would not prove that.
    pub(crate) fn on_contact(&mut self, node: NodeId, saves: &mut Vec<Save>) {
        if let Some(row) = self.rows.get_mut(&node).filter(|it| it.saw_shutdown) {
            row.saw_shutdown = false;
            saves.push(save_member(node, Some(row)));
        }
    }

    /// Whether a member may still rely on this node being shut down.
    pub(crate) fn saw_shutdown(&self, node: &NodeId) -> bool {
        self.rows.get(node).is_some_and(|it| it.saw_shutdown)
    }
}

pub(crate) fn counts(node: &NodeId, gossip: &Gossip) -> bool {
    gossip.roster().is_member(node) && !gossip.is_removed(node)
}

/// Whether a node is known to be down. One that a partial view lacks may be alive, unless it was removed or expelled.
pub(crate) fn is_down(node: &NodeId, gossip: &Gossip) -> bool {
    match gossip.state(node) {
        Some(state) => !state.is_live(),
        None => gossip.sees_all() || gossip.has_left(node),
    }
}

/// Whether a live member reports that its disk hangs. Its volumes then count as lost.
pub(crate) fn disk_hangs(node: &NodeId, gossip: &Gossip) -> bool {
    let member = gossip.member(node).filter(|member| member.state.is_live());
    member.is_some_and(|member| member.fixed.is_some_and(|fixed| fixed.disk_hangs))
}
