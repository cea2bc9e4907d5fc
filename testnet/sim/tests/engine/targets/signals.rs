//! Learning from programs that report no progress.

use std::sync::Arc;

use starling_engine::Input;
use starling_engine::sizing::SizingInput;
use starling_placement::{ClassId, Classes as _};
use starling_sim::load::Program;
use starling_sim::truth::Truth;

use super::*;

/// Two machines and their names. The platform `fast` of the first is 1.5 times as fast as `slow`.
fn unequal() -> (World, NodeId, [String; 2]) {
    let mut options = Options::new(2);
    options.enable_sizing(1);
    options.truth = Arc::new(Truth {
        platforms: vec!["fast".into(), "slow".into()],
        speed: vec![vec![1.0, 1.0 / 1.5]],
        ..Truth::uniform()
    });
    options.machines[1].platform = 1;
    let names = [0, 1].map(|at| options.machines[at].name.clone());
    let mut world = World::new(1, options);
    assert!(world.run_until(MINUTE, World::is_formed));
    let node = world.nodes()[0];
    (world, node, names)
}

/// Submits a job without sizing settings, whose class is its name.
fn run_on(world: &mut World, name: &str, workload: Workload, machine: Option<&str>) -> JobId {
    let mut spec = job_for(world, name, workload, Sizing::default());
    (spec.class, spec.constraints) = (name.into(), machine.map(on).into_iter().collect());
    world.submit(world.nodes()[0], spec).unwrap()
}

/// The factor by which a node estimates `fast` to be faster for a class.
fn speedup(world: &World, node: NodeId, class: &str) -> f64 {
    let learned = world.engine(node).unwrap().learned();
    let [fast, slow] =
        ["fast", "slow"].map(|it| learned.speed(ClassId::of(class), it).unwrap().relative);
    fast / slow
}

#[test]
fn large_inputs_do_not_hide_the_faster_platform() {
    for (input_rate, expected) in [(2e6, 1.2..1.7), (0.0, 0.0..0.5)] {
        let (mut world, node, names) = unequal();
        for (at, work) in [
            (0, 25.0),
            (1, 2.0),
            (0, 60.0),
            (1, 5.0),
            (0, 12.0),
            (1, 3.0),
        ] {
            let mut workload = Workload::compute(Program::linear(1.0, work));
            workload.input_rate = input_rate;
            run_on(&mut world, "pack", workload, Some(&names[at]));
            world.run_for(2 * MINUTE);
        }
        let speedup = speedup(&world, node, "pack");
        assert!(expected.contains(&speedup), "{speedup}");
    }
}

#[test]
fn a_deadline_without_progress_is_met_with_twice_the_usual_work() {
    let (mut world, nodes) = cluster(1, 0);
    let sizing = Sizing {
        target: Some(PerformanceTarget::Finish(300_000)),
        cpu: range(100, 4_000),
        ..Sizing::default()
    };
    for (done, work) in [(1, 100.0), (2, 220.0)] {
        let spec = job_for(
            &mut world,
            "pack",
            Workload::compute(Program::linear(4.0, work)),
            sizing.clone(),
        );
        world.submit(nodes[0], spec).unwrap();
        world.run_for(5 * MINUTE);
        assert_eq!(world.load("pack").finished.len(), done);
    }
}

#[test]
fn an_ordinary_service_is_timed_by_its_requests_without_its_idle_use() {
    let (mut world, node, names) = unequal();
    for (name, rate) in names.iter().zip([1.0, 50.0]) {
        let mut workload = Workload::requests(App::new(0.001, 0.0, 8, 0.5), rate);
        workload.idle_cpu = 0.005;
        let job = run_on(&mut world, "cache", workload, Some(name));
        world.run_for(20 * MINUTE);
        command(
            &mut world,
            job,
            Command::Stop(starling_engine::Target::Job(job)),
        );
    }
    let speedup = speedup(&world, node, "cache");
    assert!((1.2..1.9).contains(&speedup), "{speedup}");
}

#[test]
fn a_noisy_backup_is_found_yields_and_runs_elsewhere() {
    let (mut world, nodes) = cluster(2, 1);
    let [here, there] = [0, 1].map(|at| world.machines[&nodes[at]].fixed.name.clone());
    let endless = |cores| Workload::compute(Program::linear(cores, 1e9));
    run_on(&mut world, "web", Workload::requests(APP, 3.0), Some(&here));
    run_on(&mut world, "steady", endless(0.5), Some(&here));
    // By load alone, the first node is the better one.
    for name in ["a", "b", "c"] {
        run_on(&mut world, name, endless(0.9), Some(&there));
    }
    world.run_for(MINUTE);
    let mut backup = Workload::compute(Program::linear(1.0, 120.0));
    backup.is_noisy = true;
    let mut back_up = |machine| {
        run_on(&mut world, "backup", backup.clone(), machine);
        world.run_for(8 * SECOND);
        let (task, node, _) = world.load("backup").sizes[0];
        let yields = world.engine(node).unwrap().guard_step(task).is_some();
        world.run_for(3 * MINUTE);
        (node, yields)
    };
    assert_eq!(
        [None, None, Some(&*here)].map(&mut back_up),
        [(nodes[0], true), (nodes[1], false), (nodes[0], true)]
    );
    let learned = world.engine(nodes[1]).unwrap().learned();
    assert_eq!(
        ["backup", "steady"].map(|it| learned.victims(ClassId::of(it)).count()),
        [1, 0]
    );
    let last = world.load("web").minutes.iter().rev().take(3);
    assert!(last.map(|it| it.slow).sum::<u64>() < 20);
}

#[test]
fn the_first_job_prefers_the_machine_with_the_faster_calibration() {
    for fast in [0, 1] {
        let (mut world, ..) = unequal();
        let nodes = world.nodes();
        for (at, node) in nodes.iter().enumerate() {
            let time = if at == fast { SECOND } else { 4 * SECOND };
            world.input(*node, Input::Sizing(SizingInput::Calibration(time)));
        }
        world.run_for(MINUTE);
        for name in ["a", "b"] {
            run_on(
                &mut world,
                name,
                Workload::compute(Program::linear(1.0, 100.0)),
                None,
            );
            world.run_for(5 * SECOND);
            assert_eq!(world.load(name).sizes[0].1, nodes[fast]);
        }
    }
}
