//! Removals stay in force, and the owner cannot be locked out.

use starling_engine::Command;
use starling_wire::trust::{Credential, CredentialKind, KeyId, UserRole};

use super::*;
use crate::common::ask;

const USER: KeyId = KeyId([3; 32]);

fn demote(node: NodeId) -> Action {
    Action::Grant {
        node,
        role: NodeRole::Worker,
        labels: GrantedLabels::new(),
    }
}

fn add_user(world: &mut World, at: NodeId) {
    let user = Credential::new(USER, CredentialKind::Bearer, "u".into(), UserRole::Viewer);
    append(world, at, Action::Credential(user));
    world.run_for(SECOND);
}

fn remove_both(world: &mut World, at: NodeId, node: NodeId) {
    append(world, at, Action::Revoke { key: USER });
    append(world, at, expel(node));
}

/// Whether a node refuses the removed node, and the user.
fn refuses(world: &World, at: NodeId, node: NodeId) -> [bool; 2] {
    let roster = roster(world, at);
    [
        !roster.is_member(&node),
        roster.user_by_bearer(&USER, Time(0)).is_none(),
    ]
}

fn restart(world: &mut World, node: NodeId) {
    world.kill(node, false);
    world.boot(node);
}

#[test]
fn removals_survive_the_demotion_of_an_admin_that_was_off() {
    for seed in 0..10 {
        let (mut world, nodes) = locked(seed, 3, 3);
        let [attic, nas, lost] = nodes[..] else {
            unreachable!()
        };
        add_user(&mut world, attic);
        world.kill(lost, true);
        world.kill(attic, true);
        remove_both(&mut world, nas, lost);
        world.kill(nas, true);
        world.boot(attic);
        append(&mut world, attic, demote(nas));
        restart(&mut world, attic);
        world.boot(nas);
        world.run_for(20 * SECOND);
        world.boot(lost);
        settle(&mut world, &[attic, nas]);
        for node in [attic, nas] {
            assert_eq!(refuses(&world, node, lost), [true; 2], "seed {seed}");
            assert_eq!(
                roster(&world, node).suspended()[&lost].reason,
                Suspension::Removed
            );
        }
        append(&mut world, attic, promote(lost));
        settle(&mut world, &nodes);
    }
}

#[test]
fn a_witness_upholds_the_removals_of_an_expelled_admin_if_it_is_an_admin() {
    for (seed, is_admin) in (0..10).zip([true, false].into_iter().cycle()) {
        let (mut world, nodes) = locked(seed, 4, 4);
        let [attic, nas, witness, lost] = nodes[..] else {
            unreachable!()
        };
        if !is_admin {
            append(&mut world, attic, demote(witness));
        }
        add_user(&mut world, attic);
        world.lose(lost);
        world.cut(&[attic], &[nas, witness]);
        remove_both(&mut world, nas, lost);
        append(&mut world, attic, expel(nas));
        world.run_for(5 * SECOND);
        world.heal();
        world.run_for(40 * SECOND);
        restart(&mut world, witness);
        world.run_for(20 * SECOND);
        assert!(roster(&world, witness).is_expelled(&nas), "seed {seed}");
        assert_eq!(refuses(&world, witness, lost), [true; 2], "seed {seed}");
        // A worker's word is not enough, so it only reports the removals.
        assert_eq!(refuses(&world, attic, lost), [is_admin; 2], "seed {seed}");
        assert_eq!(
            roster(&world, witness).conflicts().len(),
            if is_admin { 0 } else { 2 }
        );
        remove_both(&mut world, attic, lost);
        settle(&mut world, &[attic, witness]);
    }
}

#[test]
fn a_demoted_admin_removes_nothing_by_backdating() {
    for was_off in [false, true] {
        let (mut world, nodes) = locked(1, 3, 3);
        let [attic, nas, other] = nodes[..] else {
            unreachable!()
        };
        add_user(&mut world, attic);
        let mut old = world.engine(nas).unwrap().trust_log().clone();
        if was_off {
            world.kill(nas, true);
            world.run_for(10 * SECOND);
        }
        append(&mut world, attic, demote(nas));
        if was_off {
            world.boot(nas);
            world.run_for(30 * SECOND);
        }
        for action in [Action::Revoke { key: USER }, expel(other)] {
            old.append(&world.signer(nas), Time(1), action).unwrap();
        }
        world
            .trust(attic, TrustCommand::Merge(old.signed()))
            .unwrap();
        world.run_for(30 * SECOND);
        assert!(are_cluster(&world, &nodes), "{}", world.views());
        assert_eq!(refuses(&world, attic, other), [false; 2]);
    }
}

#[test]
fn an_admin_demotes_itself_only_while_another_is_reachable() {
    let (mut world, nodes) = locked(1, 2, 2);
    let [me, other] = nodes[..] else {
        unreachable!()
    };
    let resign = |world: &mut World| world.trust(me, TrustCommand::Append(demote(me)));
    world.kill(other, true);
    world.run_for(30 * SECOND);
    assert_eq!(resign(&mut world), Err(TrustError::NoOtherAdmin.into()));
    ask(
        &mut world,
        me,
        Command::RemoveNode {
            node: other,
            force: false,
        },
    )
    .unwrap();
    assert_eq!(resign(&mut world), Err(TrustError::LastAdmin(me).into()));
    world.boot(other);
    settle(&mut world, &nodes);
    assert_eq!(resign(&mut world), Ok(()));
}
