//! The order in which nodes install the upgrade of the membership log. Each publishes its state as a label, and decides
//! its own turn from the labels of the others. The driver installs.

use starling_gossip::{Gossip, MemberState};
use starling_sorted::Order as _;
use starling_wire::trust::EntryHash;
use starling_wire::{NodeId, labels};

use crate::members::Members;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Waiting,
    Installing,
    Done,
    /// The new version does not work on the node. That halts the upgrade.
    Failed,
    /// The node does not take part, or not at present.
    Skipped,
}

impl State {
    const ALL: [Self; 5] = [
        Self::Waiting,
        Self::Installing,
        Self::Done,
        Self::Failed,
        Self::Skipped,
    ];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Installing => "installing",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }

    pub fn label(self, upgrade: EntryHash) -> String {
        format!("{:.8}-{}", upgrade.to_string(), self.word())
    }
}

/// A member's part in an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Participant {
    /// Workers precede admins, so that a bad version first meets a node that the cluster needs less.
    pub is_admin: bool,
    pub node: NodeId,
    pub is_live: bool,
    pub has_left: bool,
    pub state: State,
}

/// The members, in the order in which they are upgraded.
pub(crate) fn participants(
    upgrade: EntryHash,
    members: &Members,
    gossip: &Gossip,
) -> Vec<Participant> {
    let labels = State::ALL.map(|it| (it.label(upgrade), it));
    let all = members.all(gossip).map(|member| {
        let label = member.fixed.and_then(|it| it.labels.get(labels::UPGRADE));
        let state = labels.iter().find(|it| Some(&it.0) == label).map(|it| it.1);
        Participant {
            is_admin: gossip.roster().is_admin(&member.node),
            node: member.node,
            is_live: member.state.is_live(),
            has_left: member.state == MemberState::Left,
            state: state.unwrap_or_default(),
        }
    });
    let mut all = Vec::from_iter(all);
    all.order_by_key(|it| (it.is_admin, it.node));
    all
}

/// Whether a node may begin, or continue after it has announced that. A node that disappears while it installs holds up
/// all others, because the new version may be the cause.
pub fn has_turn(me: NodeId, all: &[Participant]) -> bool {
    let is_mine = |it: &&Participant| it.node == me;
    let has_announced = all
        .iter()
        .find(is_mine)
        .is_some_and(|it| it.state == State::Installing);
    let mut earlier = all.iter().take_while(|it| it.node != me);
    let mut others = all.iter().filter(|it| !is_mine(it));
    let present = all.iter().filter(|it| !it.has_left);
    let sees_half = present
        .map(|it| if it.is_live { 1 } else { -1 })
        .sum::<i32>()
        >= 0;
    // Until the version has worked somewhere, only one side of a partition tries it.
    (sees_half || all.iter().any(|it| it.is_live && it.state == State::Done))
        && !others.any(|it| matches!(it.state, State::Installing | State::Failed))
        && (has_announced || !earlier.any(|it| it.is_live && it.state == State::Waiting))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha12Rng;

    use super::*;

    /// Upgrades nine nodes that go offline at random, and finally return. Each announces its turn, and confirms it later.
    fn play(seed: u64, result: State) -> Vec<State> {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let node = |at: u8| Participant {
            is_admin: at > 5,
            node: NodeId([at; 32]),
            is_live: true,
            has_left: false,
            state: State::Waiting,
        };
        let (mut all, mut installing) = (Vec::from_iter((0..9).map(node)), None);
        let mut delayed = all.clone();
        for step in 0..3_000 {
            let at = rng.random_range(0..all.len());
            all[at].is_live = step > 1_000 || rng.random_bool(0.7);
            let me = all[at];
            delayed[at] = me;
            all[at].state = match me.state {
                _ if !me.is_live => me.state,
                State::Waiting if has_turn(me.node, &delayed) => State::Installing,
                State::Installing if installing == Some(at) => {
                    installing.take().map_or(me.state, |_| result)
                }
                State::Installing if has_turn(me.node, &all) => {
                    assert_eq!(installing.replace(at), None, "seed {seed}");
                    State::Installing
                }
                State::Installing => State::Waiting,
                state => state,
            };
        }
        all.iter().map(|it| it.state).collect()
    }

    #[test]
    fn one_node_installs_at_a_time_and_a_failure_reaches_no_second() {
        for seed in 0..100 {
            assert_eq!(play(seed, State::Done), [State::Done; 9], "seed {seed}");
            let failed = play(seed, State::Failed)
                .into_iter()
                .filter(|it| *it == State::Failed);
            assert_eq!(failed.count(), 1, "seed {seed}");
        }
    }
}
