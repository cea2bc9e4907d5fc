//! The membership log in a cluster: joining, expulsion, partitions and the upgrade from a shared secret.

mod clocks;
mod removals;

use std::time::Duration;

use starling_engine::trust::{Conflict, Mode, Roster, Suspension, TrustCommand, TrustError};
use starling_engine::{Command, CommandError, Input};
use starling_sim::sim::{Options, World};
use starling_wire::jobs::JobMessage;
use starling_wire::trust::{Action, GrantedLabels, Invite, InviteProof, NodeRole};
use starling_wire::{Message, NodeId, Time, encode_frame};

use crate::common::{plain_service, running};
use crate::signed_jobs::grant;

const SECOND: Duration = Duration::from_secs(1);
const TOKEN: NodeId = NodeId([1; 32]);
const RECOVERY: NodeId = NodeId([2; 32]);

/// A locked cluster of the first `admins` nodes. The others have not joined, and are off.
fn locked(seed: u64, nodes: usize, admins: usize) -> (World, Vec<NodeId>) {
    let mut world = World::new(seed, Options::new(nodes));
    let nodes = world.nodes();
    for node in &nodes[admins..] {
        world.lose(*node);
    }
    world.lock(&nodes[..admins], &[]);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    (world, nodes)
}

fn append(world: &mut World, at: NodeId, action: Action) {
    world.trust(at, TrustCommand::Append(action)).unwrap();
}

fn expel(node: NodeId) -> Action {
    let name = String::new();
    Action::Expel { node, name }
}

fn promote(node: NodeId) -> Action {
    Action::Grant {
        node,
        role: NodeRole::Admin,
        labels: GrantedLabels::new(),
    }
}

fn enable(admins: &[NodeId]) -> Action {
    Action::Genesis {
        cluster: [0; 8],
        proof: None,
        admins: admins.to_vec(),
        locked: false,
    }
}

fn invite(world: &mut World, at: NodeId, role: NodeRole, uses: Option<u32>) {
    let mut invite = Invite::new(TOKEN.into(), role);
    invite.uses = uses;
    append(world, at, Action::Invite(invite));
    world.run_for(SECOND);
}

fn roster(world: &World, at: NodeId) -> &Roster {
    world.engine(at).unwrap().roster()
}

fn admit(world: &mut World, at: NodeId, node: NodeId, token: NodeId) -> Result<(), CommandError> {
    let genesis = roster(world, at).genesis().unwrap();
    let proof = InviteProof::sign(&world.signer(token), genesis, node.into());
    let name = "new".to_owned();
    world.trust(at, TrustCommand::Admit { proof, name })
}

/// Joins as the daemon does: the newcomer adopts the log of the node that admitted it, and dials that node.
fn join(world: &mut World, at: NodeId, node: NodeId) {
    admit(world, at, node, TOKEN).unwrap();
    let log = world.engine(at).unwrap().trust_log().signed();
    world.boot(node);
    world.trust(node, TrustCommand::Adopt(log)).unwrap();
    let addr = world.machines[&at].fixed.addrs[0].clone();
    world.input(node, Input::Discovered { peer: at, addr });
}

/// Whether exactly these nodes are in each other's views, and they agree on the roster.
fn are_cluster(world: &World, nodes: &[NodeId]) -> bool {
    nodes.iter().all(|at| {
        let gossip = world.engine(*at).unwrap().gossip();
        let is_linked = |node: &NodeId| node != at && gossip.is_linked(node);
        gossip.live().eq(nodes.iter().copied())
            && world.nodes().into_iter().filter(is_linked).count() == nodes.len() - 1
            && roster(world, *at) == roster(world, nodes[0])
    })
}

fn settle(world: &mut World, nodes: &[NodeId]) {
    let is_formed = world.run_until(90 * SECOND, |world| are_cluster(world, nodes));
    assert!(is_formed, "{}", world.views());
}

#[test]
fn a_new_node_gets_all_volumes_although_one_row_precedes_the_checksum() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 2, 1);
        let (old, new) = (nodes[0], nodes[1]);
        for volume in ["first", "second"] {
            world.command(old, Command::AdoptVolume(volume.to_owned()));
        }
        invite(&mut world, old, NodeRole::Admin, None);
        join(&mut world, old, new);
        let has_record = |world: &World| {
            let member = world.engine(new).unwrap().gossip().member(&old);
            member.is_some_and(|member| member.fixed.is_some())
        };
        assert!(world.run_until(5 * SECOND, has_record));
        let first = world.engine(old).unwrap().volumes().next().unwrap().clone();
        let bytes = encode_frame(&Message::Jobs(JobMessage::Volumes(vec![first])));
        world.input(new, Input::Frame { from: old, bytes });
        world.run_for(SECOND);
        let known = world.engine(new).unwrap().volumes();
        assert_eq!(known.count(), 2, "seed {seed}");
    }
}

#[test]
fn an_expulsion_reaches_the_half_that_had_not_heard_of_it() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 6, 5);
        let (thief, accomplice) = (nodes[4], nodes[5]);
        let job = world.submit(nodes[0], plain_service(5)).unwrap();
        invite(&mut world, nodes[2], NodeRole::Admin, None);
        world.cut(&nodes[..2], &nodes[2..]);
        append(&mut world, nodes[0], expel(thief));
        join(&mut world, thief, accomplice);
        world.run_for(20 * SECOND);
        assert!(roster(&world, nodes[2]).is_admin(&accomplice));
        world.heal();
        settle(&mut world, &nodes[..4]);
        for node in &nodes[..4] {
            world.kill(*node, false);
            world.boot(*node);
        }
        world.run_for(60 * SECOND);
        assert!(are_cluster(&world, &nodes[..4]), "{}", world.views());
        let suspended = &roster(&world, nodes[1]).suspended()[&accomplice];
        assert_eq!(suspended.reason, Suspension::SignerRemoved);
        let mut hosts = running(&world, job);
        hosts.retain(|host| nodes[..4].contains(host));
        assert_eq!(hosts.len(), 5, "seed {seed}");
        let refusal = admit(&mut world, nodes[3], thief, TOKEN);
        assert_eq!(refusal, Err(TrustError::Expelled(thief).into()));
    }
}

#[test]
fn an_expelled_node_is_sent_nothing_and_its_tasks_and_jobs_move() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 4, 4);
        let mut spec = plain_service(4);
        spec.need.cpu = 1_900;
        let job = world.submit(nodes[3], spec).unwrap();
        world.run_for(5 * SECOND);
        append(&mut world, nodes[0], expel(nodes[3]));
        world.run_for(Duration::from_millis(100));
        assert!(are_cluster(&world, &nodes[..3]), "{}", world.views());
        world.run_for(10 * SECOND);
        let hosts = running(&world, job);
        assert!(
            hosts.len() == 4 && !hosts.contains(&nodes[3]),
            "seed {seed}: {hosts:?}"
        );
        assert_eq!(world.job(nodes[0], job).unwrap().owners.len(), 3);
        assert!(!world.job(nodes[0], job).unwrap().owners.contains(&nodes[3]));
        world.loses = Some(Box::new(move |from, to, _| {
            assert!(to != nodes[3], "{from:?} sends to the expelled node");
            false
        }));
        world.run_for(60 * SECOND);
    }
}

#[test]
fn a_recovery_key_that_an_expelled_admin_set_unseen_opens_nothing() {
    let (mut world, nodes) = locked(1, 4, 3);
    let (thief, stranger, key) = (nodes[2], nodes[3], RECOVERY.into());
    world.cut(&nodes[..1], &nodes[1..]);
    append(&mut world, nodes[0], expel(thief));
    append(&mut world, thief, Action::RecoveryKey { key });
    let mut log = world.engine(thief).unwrap().trust_log().clone();
    world.run_for(SECOND);
    world.heal();
    settle(&mut world, &nodes[..2]);
    for action in [expel(nodes[0]), promote(stranger)] {
        let appended = log.append(&world.signer(RECOVERY), Time(1), action);
        appended.unwrap();
    }
    world.boot(stranger);
    let adopt = TrustCommand::Adopt(log.signed());
    world.trust(stranger, adopt).unwrap();
    let (peer, addr) = (nodes[1], world.machines[&nodes[1]].fixed.addrs[0].clone());
    world.input(stranger, Input::Discovered { peer, addr });
    world.run_for(30 * SECOND);
    assert!(are_cluster(&world, &nodes[..2]), "{}", world.views());
    assert!(roster(&world, nodes[1]).is_expelled(&thief));
}

#[test]
fn the_founder_can_be_lost_and_then_all_admins() {
    let (mut world, nodes) = locked(1, 4, 3);
    let key = RECOVERY.into();
    append(&mut world, nodes[0], Action::RecoveryKey { key });
    invite(&mut world, nodes[0], NodeRole::Worker, None);
    world.lose(nodes[0]);
    join(&mut world, nodes[1], nodes[3]);
    append(&mut world, nodes[2], expel(nodes[0]));
    settle(&mut world, &nodes[1..]);
    let refusal = world.trust(nodes[3], TrustCommand::Append(promote(nodes[3])));
    assert_eq!(refusal, Err(TrustError::NotAdmin.into()));
    world.lose(nodes[1]);
    world.lose(nodes[2]);
    let mut log = world.engine(nodes[3]).unwrap().trust_log().clone();
    let entry = log.append(&world.signer(RECOVERY), Time(1), promote(nodes[3]));
    let merge = TrustCommand::Merge(vec![entry.unwrap()]);
    world.trust(nodes[3], merge).unwrap();
    append(&mut world, nodes[3], expel(nodes[1]));
    append(&mut world, nodes[3], expel(nodes[2]));
    let job = world.submit(nodes[3], plain_service(1)).unwrap();
    assert!(world.run_until(10 * SECOND, |world| running(world, job) == [nodes[3]]));
}

#[test]
fn a_use_that_both_sides_spent_is_suspended_until_confirmed() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 4, 2);
        invite(&mut world, nodes[0], NodeRole::Worker, Some(1));
        world.cut(&[nodes[0], nodes[2]], &[nodes[1], nodes[3]]);
        join(&mut world, nodes[0], nodes[2]);
        join(&mut world, nodes[1], nodes[3]);
        let refusal = admit(&mut world, nodes[0], NodeId([9; 32]), TOKEN);
        assert_eq!(refusal, Err(TrustError::TokenUsedUp.into()));
        world.run_for(10 * SECOND);
        world.heal();
        world.run_for(40 * SECOND);
        let suspended = roster(&world, nodes[0]).suspended().clone();
        let (surplus, state) = suspended.first_key_value().unwrap();
        assert_eq!((suspended.len(), state.reason), (1, Suspension::SurplusUse));
        let others: Vec<NodeId> = nodes.iter().copied().filter(|it| it != surplus).collect();
        settle(&mut world, &others);
        append(&mut world, nodes[1], promote(*surplus));
        settle(&mut world, &nodes);
    }
}

#[test]
fn a_token_expires_by_the_clock_of_the_majority() {
    let mut options = Options::new(3);
    for machine in &mut options.machines {
        machine.clock_ahead = 10_000 * SECOND;
    }
    let mut world = World::new(1, options);
    let nodes = world.nodes();
    world.lock(&nodes, &[]);
    let mut token = Invite::new(TOKEN.into(), NodeRole::Worker);
    token.expires = Some(Time::ZERO + 10_030 * SECOND);
    append(&mut world, nodes[0], Action::Invite(token));
    world.set_clock(nodes[1], -3_600);
    world.run_for(20 * SECOND);
    admit(&mut world, nodes[1], NodeId([8; 32]), TOKEN).unwrap();
    world.run_for(20 * SECOND);
    let refusals = [TOKEN, RECOVERY].map(|key| admit(&mut world, nodes[1], NodeId([9; 32]), key));
    let expected = [TrustError::TokenExpired, TrustError::UnknownToken];
    assert_eq!(refusals, expected.map(|it| Err(it.into())));
}

#[test]
fn a_node_that_was_off_learns_of_a_newcomer_from_the_newcomer() {
    let (mut world, nodes) = locked(1, 3, 2);
    world.kill(nodes[1], true);
    // More entries than fit into one frame.
    for key in 0..400_u16 {
        let mut node = NodeId([7; 32]);
        node.0[..2].copy_from_slice(&key.to_be_bytes());
        append(&mut world, nodes[0], promote(node));
    }
    invite(&mut world, nodes[0], NodeRole::Worker, None);
    join(&mut world, nodes[0], nodes[2]);
    world.run_for(5 * SECOND);
    world.lose(nodes[0]);
    world.boot(nodes[1]);
    let (peer, addr) = (nodes[1], world.machines[&nodes[1]].fixed.addrs[0].clone());
    world.input(nodes[2], Input::Discovered { peer, addr });
    settle(&mut world, &nodes[1..]);
}

#[test]
fn a_stranger_gets_no_entry_and_no_record() {
    let (mut world, nodes) = locked(1, 3, 2);
    let stranger = nodes[2];
    world.loses = Some(Box::new(move |_, to, message| {
        let is_request = matches!(message, Message::Jobs(JobMessage::Trust(it))
            if matches!(**it, starling_wire::trust::TrustMessage::Have { .. }));
        assert!(to != stranger || is_request, "{message:?}");
        false
    }));
    world.boot(stranger);
    world.run_for(60 * SECOND);
    assert!(are_cluster(&world, &nodes[..2]), "{}", world.views());
    assert_eq!(world.engine(stranger).unwrap().gossip().member_count(), 1);
}

#[test]
fn enabling_and_locking_the_log_restarts_no_task() {
    let mut world = World::new(1, Options::new(4));
    let nodes = world.nodes();
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let job = world.submit(nodes[0], plain_service(4)).unwrap();
    // Two nodes enable the log without knowing of each other.
    world.cut(&nodes[..1], &nodes[1..]);
    append(&mut world, nodes[0], enable(&nodes));
    append(&mut world, nodes[1], enable(&nodes));
    world.heal();
    world.run_for(30 * SECOND);
    settle(&mut world, &nodes);
    append(&mut world, nodes[3], Action::Lock);
    world.run_for(30 * SECOND);
    assert!(are_cluster(&world, &nodes) && roster(&world, nodes[0]).mode() == Mode::Locked);
    assert_eq!(crate::common::starts(&world, job), [1; 4]);
}

#[test]
fn two_logs_that_are_in_use_are_kept_and_reported() {
    let mut world = World::new(1, Options::new(2));
    let nodes = world.nodes();
    assert!(world.run_until(10 * SECOND, World::is_formed));
    world.cut(&nodes[..1], &nodes[1..]);
    for node in &nodes {
        append(&mut world, *node, enable(&nodes));
        invite(&mut world, *node, NodeRole::Admin, None);
    }
    world.heal();
    world.run_for(60 * SECOND);
    for (at, other) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])] {
        let genesis = roster(&world, other).genesis().unwrap();
        assert_eq!(
            roster(&world, at).conflicts(),
            [Conflict::OtherGenesis(genesis)]
        );
    }
}

#[test]
fn an_idle_log_costs_a_few_bytes_a_second() {
    let (mut world, nodes) = locked(1, 8, 8);
    invite(&mut world, nodes[0], NodeRole::Admin, None);
    let bytes = std::rc::Rc::new(std::cell::Cell::new(0));
    let counted = std::rc::Rc::clone(&bytes);
    world.loses = Some(Box::new(move |_, _, message| {
        if matches!(message, Message::Jobs(JobMessage::Trust(_))) {
            counted.set(counted.get() + encode_frame(message).len());
        }
        false
    }));
    world.run_for(100 * SECOND);
    assert!((1..=3 * 8 * 100).contains(&bytes.get()), "{}", bytes.get());
}

#[test]
fn a_job_survives_its_only_owner_soon_after_a_second_node_has_joined() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 2, 1);
        let job = world.submit(nodes[0], plain_service(1)).unwrap();
        invite(&mut world, nodes[0], NodeRole::Admin, None);
        join(&mut world, nodes[0], nodes[1]);
        world.run_for(2 * SECOND);
        world.lose(nodes[0]);
        assert!(
            world.run_until(30 * SECOND, |world| running(world, job) == [nodes[1]]),
            "seed {seed}"
        );
    }
}

#[test]
fn the_names_of_many_admins_are_recorded_once_although_the_first_is_lost() {
    let (mut world, mut nodes) = locked(3, 20, 20);
    nodes.sort_unstable();
    world.lose(nodes[0]);
    grant(&mut world, nodes[5], nodes[1], NodeRole::Worker);
    world.run_for(90 * SECOND);
    let log = world.engine(nodes[9]).unwrap().trust_log();
    let members = log.roster().members();
    assert!(nodes[1..].iter().all(|it| !members[it].name.is_empty()));
    // The first entry, the demotion, and eight names at a time.
    assert_eq!(log.len(), 5);
}
