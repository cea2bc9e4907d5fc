//! Learning of classes across the cluster: on nodes that never ran them, through partitions and restarts, and despite
//! false observations.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{all_succeeded, finished, set_label, starts};
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, Config, Effects, Engine, HostSample, Input, Saved};
use starling_placement::{ClassId, Classes as _, Column, Resources};
use starling_sim::sim::{Options, SimSigner, World};
use starling_sim::truth::Truth;
use starling_wire::gossip::GossipMessage;
use starling_wire::observation::{ImportedCell, column_name};
use starling_wire::{
    JobSpec, Message, NodeId, Observation, Outcome, Restart, SignedObservation, labels,
};

const SECOND: Duration = Duration::from_secs(1);

/// Tasks of a class that run for `millis` on the named machine.
fn spec(class: &str, machine: &str, count: u32, millis: u32) -> JobSpec {
    JobSpec {
        class: class.into(),
        count,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        constraints: vec![format!("name={machine}").parse().unwrap()],
        need: Resources {
            cpu: 1_000,
            memory: 64 << 20,
            disk: 0,
        },
        attempts: 3,
        ..JobSpec::default()
    }
}

/// Machines n0, n1 and so on, in that order, with the platforms `slow` and `fast` alternating.
fn formed(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(nodes);
    options.truth = Arc::new(Truth {
        platforms: vec!["slow".into(), "fast".into()],
        classes: vec!["any".into()],
        speed: vec![vec![1.0, 1.0]],
        ..Truth::uniform()
    });
    for (at, machine) in options.machines.iter_mut().enumerate() {
        machine.platform = u16::try_from(at % 2).unwrap();
    }
    let mut world = World::new(seed, options);
    assert!(world.run_until(20 * SECOND, World::is_formed));
    let mut nodes = world.nodes();
    nodes.sort_by_key(|node| {
        let gossip = world.engine(*node).unwrap().gossip();
        gossip.my_fixed().name.clone()
    });
    (world, nodes)
}

fn run(world: &mut World, owner: NodeId, spec: JobSpec) {
    let job = world.submit(owner, spec).unwrap();
    assert!(world.run_until(60 * SECOND, |w| finished(w, owner, job)));
    assert!(all_succeeded(world.job(owner, job).unwrap()));
}

fn sums(world: &World, nodes: &[NodeId]) -> Vec<(u32, usize)> {
    let engines = nodes.iter().filter_map(|node| world.engine(*node));
    let tables = engines.map(|engine| engine.gossip().observations());
    tables.map(|table| (table.sum(), table.len())).collect()
}

fn are_equal(world: &World, nodes: &[NodeId]) -> bool {
    let sums = sums(world, nodes);
    sums.iter().all(|sum| *sum == sums[0])
}

/// The mean of a cell at a node, in seconds.
fn seconds(world: &World, node: NodeId, class: &str, platform: &str) -> Option<f64> {
    let gossip = world.engine(node)?.gossip();
    let column = column_name(Column::Platform(platform));
    let known = gossip
        .observations()
        .summary(class, &column, gossip.now())?;
    Some(known.mean.exp())
}

fn speed(world: &World, node: NodeId, class: &str, platform: &str) -> Option<f64> {
    let learned = world.engine(node)?.learned();
    let speed = learned.speed(ClassId::of(class), platform)?;
    Some(speed.relative)
}

#[test]
fn a_node_that_never_ran_a_class_predicts_it() {
    for seed in 0..5 {
        let (mut world, nodes) = formed(seed, 5);
        let stranger = nodes[4];
        assert_eq!(speed(&world, stranger, "encode", "fast"), None);
        for machine in ["n0", "n1", "n2", "n3"] {
            let millis = if machine == "n0" || machine == "n2" {
                4_000
            } else {
                1_000
            };
            run(&mut world, nodes[0], spec("encode", machine, 8, millis));
        }
        let known = |w: &World| {
            nodes.iter().all(|node| {
                speed(w, *node, "encode", "fast") > Some(0.99)
                    && speed(w, *node, "encode", "slow").is_some_and(|s| s < 0.4)
            })
        };
        assert!(world.run_until(60 * SECOND, known), "seed {seed}");
        let slow = seconds(&world, stranger, "encode", "slow").unwrap();
        assert!((slow - 4.0).abs() < 0.2, "seed {seed}: {slow} s");
        assert!(world.run_until(60 * SECOND, |w| are_equal(w, &nodes)));
        // A class that ran on only one platform is predicted from other classes' speed ratios.
        run(&mut world, nodes[0], spec("backup", "n1", 2, 500));
        let expected = |w: &World| speed(w, stranger, "backup", "slow").is_some_and(|s| s < 0.7);
        assert!(world.run_until(60 * SECOND, expected), "seed {seed}");
    }
}

/// The number of pair cells of the class `encode` at each node.
fn pair_cells(world: &World) -> Vec<usize> {
    let engines = world
        .nodes()
        .into_iter()
        .filter_map(|node| world.engine(node));
    engines
        .map(|engine| engine.learned().pair_cells(ClassId::of("encode")).len())
        .collect()
}

#[test]
fn another_cluster_starts_from_exported_cells_until_they_are_forgotten() {
    let (mut world, nodes) = formed(1, 3);
    run(&mut world, nodes[0], spec("encode", "n0", 2, 8_000));
    run(&mut world, nodes[0], spec("encode", "n1", 1, 4_000));
    assert!(world.run_until(120 * SECOND, |w| pair_cells(w) == [2; 3]));
    let gossip = world.engine(nodes[2]).unwrap().gossip();
    let totals = gossip.observations().export("encode", gossip.date());
    let cells: Vec<_> = totals
        .into_iter()
        .map(|total| ImportedCell::new("encode", total).unwrap())
        .collect();
    // The larger cluster reports all cells to aggregators.
    for size in [2, 70] {
        let (mut world, nodes) = formed(2, size);
        world.command(nodes[0], Command::ImportClasses(cells.clone()));
        let is_known = |w: &World| {
            let is_slow =
                |node: &NodeId| speed(w, *node, "encode", "slow").is_some_and(|speed| speed < 0.8);
            pair_cells(w) == vec![2; size] && nodes.iter().all(is_slow)
        };
        assert!(world.run_until(60 * SECOND, is_known), "{size} nodes");
        world.run_for(2 * SECOND);
        world.command(nodes[1], Command::ForgetClass("encode".into()));
        assert!(
            world.run_until(60 * SECOND, |w| pair_cells(w) == vec![0; size]),
            "{size} nodes"
        );
    }
}

#[test]
fn an_overdue_task_is_learned_before_it_exits() {
    let (mut world, nodes) = formed(1, 2);
    run(&mut world, nodes[0], spec("encode", "n1", 2, 20_000));
    let job = world.submit(nodes[0], spec("encode", "n0", 1, 900_000));
    world.run_for(25 * SECOND);
    assert_eq!(seconds(&world, nodes[1], "encode", "slow"), None);
    let is_slow = |w: &World| speed(w, nodes[1], "encode", "slow").is_some_and(|it| it < 0.4);
    assert!(world.run_until(300 * SECOND, is_slow));
    assert!(!finished(&world, nodes[0], job.unwrap()));
}

/// Submits a job of a class that takes 40 s on n0 and 2 s on n1, while n1 is full for `busy_millis`. Returns the index
/// of the machine on which it starts, and the whole seconds until then.
fn start_beside_busy_machine(busy_millis: u32, change: impl FnOnce(&mut JobSpec)) -> (usize, u64) {
    start_after_fault(busy_millis, change, |_, _| {})
}

/// Like [`start_beside_busy_machine`], with a fault just after the submission.
fn start_after_fault(
    busy_millis: u32,
    change: impl FnOnce(&mut JobSpec),
    fault: impl FnOnce(&mut World, &[NodeId]),
) -> (usize, u64) {
    let (mut world, nodes) = formed(1, 2);
    run(&mut world, nodes[0], spec("encode", "n0", 4, 40_000));
    run(&mut world, nodes[0], spec("encode", "n1", 4, 2_000));
    let is_known = |w: &World| speed(w, nodes[0], "encode", "slow").is_some_and(|it| it < 0.1);
    assert!(world.run_until(60 * SECOND, is_known));
    // The first publication has only the first run.
    world.run_for(15 * SECOND);
    world
        .submit(nodes[0], spec("other", "n1", 4, busy_millis))
        .unwrap();
    world.run_for(SECOND);
    let mut anywhere = spec("encode", "n0", 1, 2_000);
    anywhere.constraints.clear();
    change(&mut anywhere);
    let submitted = world.now();
    let job = world.submit(nodes[0], anywhere).unwrap();
    world.run_for(SECOND / 10);
    fault(&mut world, &nodes);
    assert!(world.run_until(60 * SECOND, |w| !starts(w, job).is_empty()));
    let (_, starts) = world
        .starts
        .iter()
        .find(|(task, _)| task.job == job)
        .unwrap();
    let (at, node) = starts[0];
    let index = nodes.iter().position(|it| *it == node).unwrap();
    (index, at.since(submitted).as_secs())
}

#[test]
fn a_batch_task_waits_for_a_much_faster_machine() {
    assert_eq!(start_beside_busy_machine(5_500, |_| {}), (1, 4));
}

#[test]
fn a_slow_machine_is_accepted_after_a_quarter_of_the_predicted_run_time() {
    let (machine, waited) = start_beside_busy_machine(600_000, |_| {});
    assert!(
        machine == 0 && (8..=10).contains(&waited),
        "n{machine} after {waited} s"
    );
}

#[test]
fn a_task_stops_waiting_for_a_machine_that_drains_or_is_unreachable() {
    type Fault = fn(&mut World, &[NodeId]);
    let faults: [Fault; 3] = [
        |world, nodes| {
            let (on, deadline) = (true, None);
            world.command(nodes[1], Command::Drain { on, deadline });
        },
        |world, nodes| world.cut(&nodes[..1], &nodes[1..]),
        |world, nodes| world.kill(nodes[1], true),
    ];
    for (case, fault) in faults.into_iter().enumerate() {
        let (machine, waited) = start_after_fault(600_000, |_| {}, fault);
        assert!(
            machine == 0 && waited < 8,
            "case {case}: n{machine} after {waited} s"
        );
    }
}

#[test]
fn the_wait_for_a_faster_machine_stays_bounded_when_the_owner_restarts() {
    let (machine, waited) = start_after_fault(
        600_000,
        |_| {},
        |world, nodes| {
            world.kill(nodes[0], false);
            world.boot(nodes[0]);
        },
    );
    assert!(machine == 0 && waited < 15, "n{machine} after {waited} s");
}

#[test]
fn services_and_constrained_tasks_do_not_wait_for_a_faster_machine() {
    let service = |job: &mut JobSpec| job.restart = Restart::Always;
    assert_eq!(start_beside_busy_machine(5_500, service), (0, 0));
    let constrain = |job: &mut JobSpec| job.constraints.push("name!=n1".parse().unwrap());
    assert_eq!(start_beside_busy_machine(5_500, constrain), (0, 0));
}

#[test]
fn failed_runs_are_not_learned() {
    let (mut world, nodes) = formed(3, 3);
    let mut failing = spec("broken", "n1", 5, 200);
    failing.command[2] = "1".into();
    failing.attempts = 1;
    let job = world.submit(nodes[0], failing).unwrap();
    assert!(world.run_until(60 * SECOND, |w| finished(w, nodes[0], job)));
    assert_eq!(starts(&world, job), vec![1; 5]);
    world.run_for(20 * SECOND);
    assert_eq!(sums(&world, &nodes), vec![(0, 0); 3]);
}

#[test]
fn a_run_that_saw_a_restart_counts_from_its_start() {
    let (mut world, nodes) = formed(6, 3);
    // Models an image pull before the start.
    world.start_slowly(30 * SECOND);
    let mut job = spec("encode", "n1", 1, 20_000);
    job.timeout_ms = Some(25_000);
    job.attempts = 1;
    let job = world.submit(nodes[0], job).unwrap();
    world.run_for(40 * SECOND);
    world.kill(nodes[1], false);
    world.boot(nodes[1]);
    assert!(world.run_until(60 * SECOND, |w| finished(w, nodes[0], job)));
    let task = &world.job(nodes[0], job).unwrap().tasks[0];
    assert_eq!(task.outcome, Some(Outcome::Exited(0)));
    // The startup time does not inflate the class's estimate either.
    world.run_for(40 * SECOND);
    let known = seconds(&world, nodes[0], "encode", "fast");
    assert!(known.is_none_or(|known| known < 21.0), "{known:?}");
}

#[test]
fn islands_that_meet_hold_the_same_table() {
    for seed in 0..5 {
        let (mut world, nodes) = formed(seed, 6);
        let (some, others) = nodes.split_at(3);
        world.cut(some, others);
        world.run_for(10 * SECOND);
        for round in 0..10 {
            let class = format!("here-{round}");
            run(&mut world, nodes[0], spec(&class, "n1", 2, 300));
            let class = format!("there-{round}");
            run(&mut world, nodes[5], spec(&class, "n4", 2, 300));
            run(&mut world, nodes[0], spec("both", "n2", 2, 300));
            run(&mut world, nodes[5], spec("both", "n4", 2, 300));
        }
        world.run_for(20 * SECOND);
        assert_eq!(seconds(&world, nodes[0], "there-0", "slow"), None);
        assert!(!are_equal(&world, &nodes));
        world.network.heal();
        let equal = world.run_until(180 * SECOND, |w| are_equal(w, &nodes));
        assert!(equal, "seed {seed}: {:?}", sums(&world, &nodes));
        for node in &nodes {
            assert!(seconds(&world, *node, "there-0", "slow").is_some());
            assert!(seconds(&world, *node, "here-9", "fast").is_some());
        }
        assert_eq!(sums(&world, &nodes)[0].1, 22);
    }
}

#[test]
fn observations_survive_a_cluster_restart() {
    let (mut world, nodes) = formed(4, 3);
    for machine in ["n0", "n1", "n2"] {
        run(&mut world, nodes[0], spec("encode", machine, 4, 700));
    }
    world.run_for(40 * SECOND);
    let before = sums(&world, &nodes);
    assert!(before.iter().all(|(_, count)| *count == 3), "{before:?}");
    for node in &nodes {
        world.kill(*node, true);
    }
    world.run_for(5 * SECOND);
    for node in &nodes {
        world.boot(*node);
        world.run_for(SECOND / 100);
        assert_eq!(sums(&world, &[*node]), vec![before[0]]);
    }
}

#[test]
fn old_observations_decay() {
    let (mut world, nodes) = formed(8, 1);
    run(&mut world, nodes[0], spec("encode", "n0", 8, 700));
    world.run_for(40 * SECOND);
    let disk = world.machines[&nodes[0]].disk.rows.clone();
    let saved = Saved {
        rows: disk.into_iter().collect(),
        held: Vec::new(),
    };
    let (mut fx, start) = (Effects::default(), world.now());
    let signer = Box::new(SimSigner::new(nodes[0]));
    let rng = ChaCha12Rng::seed_from_u64(8);
    let engine = Engine::new(Config::default(), signer, &saved, rng, start, &mut fx);
    let mut engine = engine.unwrap();
    let mut known_after = |days: u32| {
        for hour in 0..24 {
            let now = start + 3_600 * SECOND * (days * 24 + hour);
            engine.handle(now, Input::Sample(HostSample::default()), &mut fx);
            engine.tick(now, &mut fx);
        }
        engine.learned().timed(ClassId::of("encode"))
    };
    let known = [0, 7, 70].map(&mut known_after);
    assert!((7.0..=8.0).contains(&known[0]), "{known:?}");
    assert!((known[1] / known[0] - 0.5).abs() < 0.05, "{known:?}");
    assert!(known[2] <= 0.0, "{known:?}");
}

#[test]
fn false_observations_cannot_move_estimates_outside_the_honest_range() {
    let (mut world, nodes) = formed(5, 7);
    // Honest machines of the platform `slow`: n0, n2, n4; the liar is n6.
    for (machine, millis) in [("n0", 2_000), ("n2", 2_200), ("n4", 2_400)] {
        run(&mut world, nodes[0], spec("encode", machine, 4, millis));
    }
    world.run_for(40 * SECOND);
    let honest = 1.9..2.5;
    let (liar, signer) = (nodes[6], SimSigner::new(nodes[6]));
    for (step, mean) in [20.0, -20.0, 3.0, f32::NAN, f32::INFINITY, -500.0]
        .into_iter()
        .enumerate()
    {
        let now = world.engine(nodes[0]).unwrap().gossip().now();
        let seen = Observation {
            node: liar,
            class: "encode".into(),
            column: column_name(Column::Platform("slow")),
            mean,
            variance: 0.0,
            count: 1_000_000,
            // About the latest timestamp that is accepted.
            at: u32::try_from(now.as_micros() / 1_000_000).unwrap()
                + 500
                + u32::try_from(step).unwrap(),
            totals: Vec::new(),
        };
        let cells = vec![Arc::new(SignedObservation::sign(&seen, &signer))];
        let wants = Vec::new();
        let message = Message::Gossip(GossipMessage::Seen { cells, wants });
        for node in &nodes[..6] {
            world.inject(liar, *node, &message);
        }
        world.run_for(20 * SECOND);
        for node in &nodes {
            let seconds = seconds(&world, *node, "encode", "slow").unwrap();
            assert!(honest.contains(&seconds), "lie {mean}: {seconds} s");
        }
    }
    let gossip = world.engine(nodes[0]).unwrap().gossip();
    assert!(
        gossip
            .quarantined()
            .get(&liar)
            .is_some_and(|count| *count >= 3)
    );
    // The liar also cannot evict real classes by inventing many others.
    let now = gossip.now().as_micros() / 1_000_000;
    for batch in 0..200 {
        let cells = (0..16).map(|at| {
            let seen = Observation {
                node: liar,
                class: format!("invented-{batch}-{at}"),
                column: column_name(Column::Platform("slow")),
                mean: 1.0,
                variance: 0.0,
                count: 1,
                at: u32::try_from(now).unwrap(),
                totals: Vec::new(),
            };
            Arc::new(SignedObservation::sign(&seen, &signer))
        });
        let (cells, wants) = (cells.collect(), Vec::new());
        world.inject(
            liar,
            nodes[0],
            &Message::Gossip(GossipMessage::Seen { cells, wants }),
        );
        world.run_for(SECOND / 100);
    }
    let table = world.engine(nodes[0]).unwrap().gossip().observations();
    assert!(table.len() <= 1_024 + 4, "{}", table.len());
    assert!(seconds(&world, nodes[0], "encode", "slow").is_some());
}

#[test]
fn a_run_that_was_partly_throttled_is_not_learned() {
    let (mut world, nodes) = formed(1, 1);
    let host = nodes[0];
    let job = world.submit(host, spec("hot", "n0", 1, 10_000)).unwrap();
    world.run_for(2 * SECOND);
    set_label(&mut world, host, labels::CPU_THROTTLED, true);
    world.run_for(SECOND);
    world.input(
        host,
        Input::Sample(HostSample {
            memory_available: 1 << 30,
            disk_free: 1 << 30,
            ..HostSample::default()
        }),
    );
    world.run_for(SECOND);
    set_label(&mut world, host, labels::CPU_THROTTLED, false);
    assert!(world.run_until(60 * SECOND, |w| finished(w, host, job)));
    world.run_for(120 * SECOND);
    assert_eq!(seconds(&world, host, "hot", "slow"), None);
    run(&mut world, host, spec("hot", "n0", 1, 10_000));
    world.run_for(120 * SECOND);
    assert!(seconds(&world, host, "hot", "slow").is_some());
}

#[test]
fn one_long_run_does_not_make_a_task_wait() {
    let (mut world, nodes) = formed(1, 2);
    run(&mut world, nodes[0], spec("encode", "n0", 1, 40_000));
    run(&mut world, nodes[0], spec("encode", "n1", 4, 2_000));
    let is_known = |w: &World| speed(w, nodes[0], "encode", "slow").is_some_and(|it| it < 0.25);
    assert!(world.run_until(60 * SECOND, is_known));
    let mut anywhere = spec("encode", "n0", 5, 30_000);
    anywhere.constraints.clear();
    let job = world.submit(nodes[0], anywhere).unwrap();
    assert!(world.run_until(
        SECOND,
        |w| w.starts.keys().filter(|it| it.job == job).count() == 5
    ));
}
