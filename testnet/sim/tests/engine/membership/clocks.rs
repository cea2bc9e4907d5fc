//! Tokens stay expired whatever the clocks show.

use super::*;

const DAY: i64 = 86_400;

/// A cluster on its tenth day, with a token that is valid for 30 seconds.
fn with_token(admins: usize, workers: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(admins + workers);
    for machine in &mut options.machines {
        machine.clock_ahead = Duration::from_hours(240);
    }
    let mut world = World::new(1, options);
    let nodes = world.nodes();
    world.lock(&nodes[..admins], &nodes[admins..]);
    world.run_for(10 * SECOND);
    let engine = world.engine(nodes[0]).unwrap();
    let mut token = Invite::new(TOKEN.into(), NodeRole::Admin);
    token.expires = Some(engine.cluster_time(engine.gossip().now()) + 30 * SECOND);
    append(&mut world, nodes[0], Action::Invite(token));
    (world, nodes)
}

fn uses(world: &mut World, at: NodeId) -> Result<(), CommandError> {
    admit(world, at, NodeId([9; 32]), TOKEN)
}

#[test]
fn a_token_that_expires_while_the_clock_is_far_behind_is_refused() {
    let (mut world, nodes) = with_token(1, 0);
    world.set_clock(nodes[0], -9 * DAY);
    world.run_for(60 * SECOND);
    assert_eq!(
        uses(&mut world, nodes[0]),
        Err(TrustError::ClockBehind.into())
    );
}

#[test]
fn a_token_stays_expired_if_the_clock_goes_back_a_little() {
    let (mut world, nodes) = with_token(1, 0);
    world.run_for(60 * SECOND);
    world.kill(nodes[0], true);
    world.boot(nodes[0]);
    world.set_clock(nodes[0], -120);
    world.run_for(2 * SECOND);
    assert_eq!(
        uses(&mut world, nodes[0]),
        Err(TrustError::TokenExpired.into())
    );
}

#[test]
fn workers_cannot_outvote_the_clock_of_an_admin() {
    for (offset, wait, expected) in [
        (-200, 60, Err(TrustError::TokenExpired.into())),
        (DAY, 20, Ok(())),
    ] {
        let (mut world, nodes) = with_token(1, 3);
        for worker in &nodes[1..] {
            world.set_clock(*worker, offset);
        }
        world.run_for(wait * SECOND);
        assert_eq!(uses(&mut world, nodes[0]), expected);
    }
}
