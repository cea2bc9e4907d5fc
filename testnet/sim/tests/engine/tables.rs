//! Every replicated table converges, however a node has missed a change.

use std::time::Duration;

use starling_engine::trust::TrustCommand;
use starling_engine::{Command, Engine};
use starling_gossip::MemberState;
use starling_placement::{Amounts, Capability};
use starling_sim::sim::{Options, World};
use starling_wire::trust::{Action, GrantedLabels, NodeRole};
use starling_wire::{CopyPolicy, Message, NodeId};

use crate::common::{ask, plain_service};

const SECOND: Duration = Duration::from_secs(1);

/// A change at the first node, and whether an engine has it. The last node is dead.
type Table = (
    &'static str,
    fn(&mut World, &[NodeId]),
    fn(&Engine, &[NodeId]) -> bool,
);

fn start_with_volume(world: &mut World, nodes: &[NodeId], volume: &str) {
    let (mut spec, (name, policy)) = (plain_service(1), CopyPolicy::split(volume).unwrap());
    spec.volume_copies
        .extend(policy.map(|it| (name.clone(), it)));
    spec.volumes.push(name);
    world.submit(nodes[0], spec).unwrap();
}

const TABLES: [Table; 5] = [
    (
        "homes",
        |world, nodes| start_with_volume(world, nodes, "db"),
        |engine, _| engine.volumes().count() == 1,
    ),
    (
        "copies",
        |world, nodes| start_with_volume(world, nodes, "db:copies=1,every=1h"),
        |engine, _| engine.volume_copies().count() == 1,
    ),
    (
        "projects",
        |world, nodes| {
            let (name, weight, quota) = ("lab".into(), Some(7), Amounts::default());
            ask(
                world,
                nodes[0],
                Command::SetProject {
                    name,
                    weight,
                    quota,
                },
            )
            .unwrap();
        },
        |engine, _| engine.projects().iter().any(|it| it.weight == 7),
    ),
    (
        "removals",
        |world, nodes| {
            ask(
                world,
                nodes[0],
                Command::RemoveNode {
                    node: nodes[4],
                    force: false,
                },
            )
            .unwrap();
        },
        |engine, nodes| engine.gossip().state(&nodes[4]) != Some(MemberState::Dead),
    ),
    (
        "log",
        |world, nodes| {
            let grant = Action::Grant {
                node: nodes[4],
                role: NodeRole::Worker,
                labels: GrantedLabels::new(),
            };
            world.trust(nodes[0], TrustCommand::Append(grant)).unwrap();
        },
        |engine, nodes| !engine.roster().is_admin(&nodes[4]),
    ),
];

#[test]
fn all_tables_converge_after_lost_pushes_and_partitions() {
    for (name, change, has_change) in TABLES {
        for seed in 0..6 {
            let mut options = Options::new(5);
            for machine in &mut options.machines {
                let labels = Capability::ALL
                    .iter()
                    .map(|it| (it.label.into(), it.value.into()));
                machine.labels.extend(labels);
            }
            let mut world = World::new(seed, options);
            assert!(world.run_until(10 * SECOND, World::is_formed));
            let nodes = world.nodes();
            if name == "log" {
                world.lock(&nodes, &[]);
            }
            let late = nodes[3];
            world.kill(nodes[4], true);
            match seed % 2 {
                0 => world.cut(&nodes[..3], &[late]),
                _ => {
                    world.loses = Some(Box::new(move |_, to, message| {
                        to == late && !matches!(message, Message::Gossip(_))
                    }))
                }
            }
            world.run_for(20 * SECOND);
            change(&mut world, &nodes);
            world.run_for(30 * SECOND);
            let has = |world: &World, node| has_change(world.engine(node).unwrap(), &nodes);
            assert!(
                has(&world, nodes[0]) && !has(&world, late),
                "{name}, seed {seed}"
            );

            world.heal();
            world.loses = None;
            let has_converged = |world: &World| nodes[..4].iter().all(|node| has(world, *node));
            assert!(
                world.run_until(90 * SECOND, has_converged),
                "{name}, seed {seed}"
            );
        }
    }
}
