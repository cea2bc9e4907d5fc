use starling_sorted::SortedMap;
use starling_wire::quorum::QuorumMessage;
use starling_wire::{Digest, VolumePart};

use super::*;
use crate::context::context;
use crate::context::tests::Shared;
use crate::effect::{Effect, VolumeEffect};
use crate::input::{VolumeCheck, VolumeContent};
use crate::testing::{A, at};

const PART: VolumePart = VolumePart {
    in_engine: false,
    content: Digest([7; 32]),
    size: 10_000,
};

impl OwnedJobs for SortedMap<JobId, Job> {
    fn records(&self) -> Values<'_, JobId, Job> {
        self.values()
    }

    fn homes_changed(&mut self, _: &[VolumeHome], _: &mut Ctx<'_>) {}
}

/// Handles one input and the maintenance after it. Returns the operations on data.
fn step(node: &mut Shared, input: impl FnOnce(&mut Manager<'_>)) -> Vec<VolumeEffect> {
    step_at(node, at(2), input)
}

fn step_at(
    node: &mut Shared,
    now: Time,
    input: impl FnOnce(&mut Manager<'_>),
) -> Vec<VolumeEffect> {
    let mut manager = Manager {
        now,
        gossip: &node.gossip,
        volumes: &mut node.volumes,
        host: &mut Host::default(),
        owner: &mut SortedMap::new(),
        ctx: context!(node, now, &mut node.fx, ()),
        touched: &mut false,
    };
    input(&mut manager);
    manager.maintain_volumes();
    let effects = node.fx.now.drain(..).filter_map(|effect| match effect {
        Effect::Volume(effect) => Some(effect),
        _ => None,
    });
    effects.collect()
}

fn home(node: NodeId, term: u32) -> Vec<VolumeHome> {
    vec![VolumeHome {
        volume: "db".into(),
        term,
        node: Some(node),
        host: "other".into(),
    }]
}

fn vote(manager: &mut Manager<'_>, old: NodeId) {
    for voter in manager.gossip.live() {
        manager.quorum_message(voter, QuorumMessage::Vote(at(2), home(old, 1).remove(0)));
    }
}

/// Gives the node a copy, and asks it to replace `old` as the home. Returns whether it unpacks the copy.
fn fail_over(node: &mut Shared, old: NodeId) -> bool {
    let me = node.gossip.me();
    let copy = VolumeCopy {
        volume: "db".into(),
        term: 1,
        node: me,
        host: "n1".into(),
        taken: at(1),
        parts: vec![PART],
        is_default: false,
    };
    let effects = step(node, |manager| {
        manager.on_volumes(old, home(old, 1));
        manager.learn_copies(vec![copy], Some(old));
        manager.take_volume(me, ("db", 1));
        vote(manager, old);
    });
    matches!(effects[..], [VolumeEffect::Unpack(_)])
}

fn unpacked(node: &mut Shared, problem: Option<&str>) -> Vec<VolumeEffect> {
    step(node, |it| {
        it.volume_unpacked("db", problem.map(Into::into));
        vote(it, A);
    })
}

fn check(has_data: bool) -> VolumeCheck {
    VolumeCheck::new(
        "db".into(),
        false,
        Ok(has_data.then(|| VolumeContent::new(Some(1), false))),
    )
}

fn new_home() -> Shared {
    let mut node = Shared::new();
    assert!(fail_over(&mut node, A));
    unpacked(&mut node, None);
    step(&mut node, |it| it.volumes.next = Some(at(2)));
    step(&mut node, |it| it.volume_checked(check(true)));
    assert_eq!(node.volumes.home("db"), Some(node.gossip.me()));
    node
}

#[test]
fn a_live_home_is_not_replaced() {
    let mut node = Shared::new();
    let peer = node.peer;
    assert!(!fail_over(&mut node, peer));
}

#[test]
fn a_copy_that_cannot_be_unpacked_is_not_promoted() {
    let mut node = Shared::new();
    assert!(fail_over(&mut node, A));
    unpacked(&mut node, Some("the disk is full"));
    assert_eq!(node.volumes.home("db"), Some(A));
}

#[test]
fn a_promotion_that_loses_a_race_is_discarded() {
    let mut node = Shared::new();
    let peer = node.peer;
    assert!(fail_over(&mut node, A));
    step(&mut node, |it| it.on_volumes(peer, home(peer, 2)));
    let effects = unpacked(&mut node, None);
    assert!(matches!(
        effects[..],
        [VolumeEffect::Clear { aside: None, .. }]
    ));
    assert_eq!(node.volumes.home("db"), Some(peer));
}

#[test]
fn an_unpacked_copy_without_the_final_vote_is_discarded() {
    let mut node = Shared::new();
    assert!(fail_over(&mut node, A));
    let after = |seconds| at(2) + Duration::from_secs(seconds);
    assert!(step_at(&mut node, after(1), |it| it.volume_unpacked("db", None)).is_empty());
    step_at(&mut node, after(10), |it| it.continue_failovers());
    assert!(node.volumes.copies.promotion("db").is_some());
    let effects = step_at(&mut node, after(11), |it| it.continue_failovers());
    assert!(matches!(
        effects[..],
        [VolumeEffect::Clear { aside: None, .. }]
    ));
    assert_eq!(node.volumes.home("db"), Some(A));
}

#[test]
fn a_former_home_sets_its_data_aside() {
    let mut node = new_home();
    let peer = node.peer;
    let effects = step(&mut node, |it| it.on_volumes(peer, home(peer, 9)));
    assert!(matches!(
        effects[..],
        [VolumeEffect::Clear { aside: Some(_), .. }]
    ));
}

#[test]
fn a_copy_counts_only_if_the_data_was_still_there() {
    for has_data in [true, false] {
        let mut node = new_home();
        let peer = node.peer;
        step(&mut node, |manager| {
            manager.copy_volume("db", peer).unwrap();
            manager.volumes_captured(vec![check(has_data)]);
            manager.volume_copied("db", peer, Ok(vec![PART]));
        });
        assert_eq!(
            node.volumes.copies_of("db").any(|it| it.node == peer),
            has_data
        );
    }
}
