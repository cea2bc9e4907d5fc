//! Scheduled jobs: each planned run happens once, despite failures of their owners.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, CommandError, EventKind, Target};
use starling_placement::Resources;
use starling_sim::sim::{Options, World};
use starling_sorted::SortedMap;
use starling_wire::job::Partition;
use starling_wire::schedule::Overlap;
use starling_wire::{JobId, JobSpec, NodeId, Schedule, labels};

use crate::acting_owner::acting_job;
use crate::common::set_label;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn every(pattern: &str, millis: u64) -> JobSpec {
    JobSpec {
        name: "backup".into(),
        count: 1,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        attempts: 1,
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        schedule: Some(Box::new(Schedule {
            pattern: pattern.into(),
            time_zone: "UTC".into(),
            overlap: Overlap::Skip,
            late_ms: 1_800_000,
            each_node: false,
        })),
        ..JobSpec::default()
    }
}

pub(crate) fn formed(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let mut world = World::new(seed, Options::new(nodes));
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    (world, nodes)
}

/// The starts of tasks, in seconds, by job.
fn runs(world: &World) -> SortedMap<JobId, Vec<u64>> {
    let starts = world.starts.iter();
    starts
        .map(|(id, starts)| {
            let at = starts.iter().map(|(at, _)| at.as_micros() / 1_000_000);
            (id.job, at.collect())
        })
        .collect()
}

/// The planned time of each run, to the quarter of an hour before its start.
fn quarters(world: &World) -> Vec<u64> {
    let mut all: Vec<u64> = runs(world).values().map(|starts| starts[0] / 900).collect();
    all.sort_unstable();
    all
}

#[test]
fn each_run_begins_at_its_time_and_is_a_job_of_its_own() {
    let (mut world, nodes) = formed(1, 3);
    let job = world
        .submit(nodes[1], every("*/15 * * * *", 60_000))
        .unwrap();
    world.run_for(24 * HOUR + MINUTE);
    let runs = runs(&world);
    assert_eq!(runs.len(), 96);
    assert!(!runs.contains_key(&job), "the job itself ran");
    for starts in runs.values() {
        assert!(starts.len() == 1 && starts[0] % 900 == 0, "{starts:?}");
    }
    let first = world.job(nodes[1], *runs.keys().next().unwrap()).unwrap();
    assert!(
        first.spec.name.starts_with("backup-1970010"),
        "{}",
        first.spec.name
    );
    assert_eq!(first.spec.class_name(), "process:sim/backup");
    world.command(nodes[1], Command::Stop(Target::Job(job)));
    world.run_for(HOUR);
    assert_eq!(quarters(&world).len(), 96, "it was stopped");
}

#[test]
fn runs_wait_while_most_clocks_are_not_synchronized() {
    let (mut world, nodes) = formed(1, 3);
    for node in &nodes {
        set_label(&mut world, *node, labels::CLOCK_SYNC, true);
    }
    world.submit(nodes[0], every("* * * * *", 100)).unwrap();
    world.run_for(2 * MINUTE);
    set_label(&mut world, nodes[0], labels::CLOCK_SYNC, false);
    world.run_for(2 * MINUTE);
    assert!(runs(&world).is_empty());
    set_label(&mut world, nodes[1], labels::CLOCK_SYNC, false);
    world.run_for(5 * SECOND);
    assert_eq!(runs(&world).len(), 1, "the latest run starts late");
}

#[test]
fn overlapping_runs_are_skipped_allowed_or_replaced() {
    // Each takes 20 minutes.
    for (overlap, expected) in [
        (Overlap::Skip, 6),
        (Overlap::Allow, 12),
        (Overlap::Replace, 12),
    ] {
        let (mut world, nodes) = formed(2, 2);
        let mut spec = every("*/15 * * * *", 1_200_000);
        if let Some(schedule) = &mut spec.schedule {
            schedule.overlap = overlap;
        }
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(3 * HOUR + MINUTE);
        assert_eq!(quarters(&world).len(), expected, "{overlap:?}");
        let missed = world
            .events
            .iter()
            .filter(|(_, _, event)| event.kind == EventKind::RunMissed && event.job == Some(job));
        assert_eq!(missed.count(), 12 - expected, "{overlap:?}");
        let most = if overlap == Overlap::Allow { 2 } else { 1 };
        let running = world.machines.iter().map(|machine| machine.tasks.len());
        assert!(running.sum::<usize>() <= most, "{overlap:?}");
    }
}

#[test]
fn a_missed_run_starts_once_unless_it_is_too_late() {
    let (mut world, nodes) = formed(3, 2);
    world.submit(nodes[0], every("0 * * * *", 1_000)).unwrap();
    world.run_for(HOUR / 2);
    let off = |world: &mut World, length: Duration| {
        for node in &nodes {
            world.kill(*node, true);
        }
        world.run_for(length);
        for node in &nodes {
            world.boot(*node);
        }
        world.run_for(MINUTE);
    };
    // Down from 00:30 to 04:10. The runs of 01:00 to 03:00 are too old.
    off(&mut world, 3 * HOUR + 40 * MINUTE);
    assert_eq!(runs(&world).len(), 1);
    assert_eq!(quarters(&world), [16], "the run of four o'clock");
    // Down until 04:45. The 04:00 run is done, and nothing else is due.
    off(&mut world, 34 * MINUTE);
    assert_eq!(runs(&world).len(), 1);
    // Down until about 05:40. The 05:00 run is too late.
    off(&mut world, 55 * MINUTE);
    assert_eq!(runs(&world).len(), 1);
}

/// A machine that was off at the time gets its run when it is back, if that is not too late.
#[test]
fn each_node_has_its_run_and_has_it_once() {
    let (mut world, nodes) = formed(5, 4);
    let mut spec = every("0 * * * *", 5_000);
    if let Some(schedule) = &mut spec.schedule {
        schedule.each_node = true;
    }
    world.submit(nodes[0], spec).unwrap();
    world.run_for(HOUR / 2);
    let offline = nodes[3];
    world.kill(offline, true);
    world.run_for(HOUR / 2 + 5 * MINUTE);
    assert_eq!(quarters(&world), [4; 3]);
    let owner = nodes[0];
    world.kill(owner, false);
    world.run_for(MINUTE);
    world.boot(owner);
    world.boot(offline);
    world.run_for(10 * MINUTE);
    let hosts = |world: &World| -> Vec<NodeId> {
        let starts = world.starts.values().flatten();
        starts.map(|(_, host)| *host).collect()
    };
    let had = hosts(&world);
    assert_eq!(had.len(), 4, "{had:?}");
    assert!(nodes.iter().all(|node| had.contains(node)), "{had:?}");
    // This time the node returns too late.
    world.kill(offline, true);
    world.run_for(HOUR + HOUR / 2);
    world.boot(offline);
    world.run_for(10 * MINUTE);
    assert_eq!(hosts(&world).len(), 7);
}

/// One machine's clock is wrong, and another one's is set while it acts: the schedule follows the others.
#[test]
fn runs_follow_the_clocks_of_most_machines() {
    for (seed, ahead) in [(0, 2_400), (1, -2_400)] {
        let (mut world, nodes) = formed(seed, 4);
        world.set_clock(nodes[0], ahead);
        world.run_for(5 * SECOND);
        let job = world.submit(nodes[0], every("0 * * * *", 1_000)).unwrap();
        world.run_for(3 * HOUR);
        world.kill(nodes[0], false);
        world.run_for(MINUTE);
        world.boot(nodes[0]);
        world.run_for(3 * HOUR);
        assert!(acting_job(&world, job).is_some());
        let starts: Vec<u64> = runs(&world).values().map(|starts| starts[0]).collect();
        assert_eq!(starts.len(), 6, "{starts:?}");
        assert!(starts.iter().all(|at| at % 3_600 < 5), "{starts:?}");
        let wrong = world.engine(nodes[1]).unwrap().gossip();
        let off = wrong.clock_off(&nodes[0]).unwrap();
        assert!((off - ahead).abs() <= 1, "{off}");
        assert_eq!(wrong.clock_off(&nodes[1]), None);
    }
}

/// The only machine's clock is temporarily a day ahead. Runs resume as soon as it is corrected.
#[test]
fn a_corrected_clock_does_not_delay_runs() {
    let (mut world, nodes) = formed(5, 1);
    world.submit(nodes[0], every("0 * * * *", 1_000)).unwrap();
    world.run_for(10 * MINUTE);
    world.set_clock(nodes[0], 24 * 3_600);
    world.run_for(10 * MINUTE);
    world.set_clock(nodes[0], 0);
    world.run_for(2 * HOUR);
    let mut starts: Vec<u64> = runs(&world).values().map(|starts| starts[0]).collect();
    starts.sort_unstable();
    assert_eq!(starts.len(), 3, "{starts:?}");
    assert!(starts[1..].iter().all(|at| at % 3_600 < 5), "{starts:?}");
}

#[test]
fn an_invalid_schedule_is_refused() {
    let (mut world, nodes) = formed(4, 1);
    for (pattern, zone, field) in [
        ("* * * *", "UTC", "schedule"),
        ("0 0 30 2 *", "UTC", "schedule"),
        ("@daily", "Nowhere/Land", "time_zone"),
    ] {
        let mut spec = every(pattern, 1);
        if let Some(schedule) = &mut spec.schedule {
            schedule.time_zone = zone.into();
        }
        match world.submit(nodes[0], spec) {
            Err(CommandError::Spec(error)) => assert_eq!(error.field, field),
            other => panic!("{other:?}"),
        }
    }
}

/// No run is skipped or duplicated while machines crash one after another.
#[test]
fn runs_happen_once_while_owners_crash() {
    for seed in 0..2 {
        let (mut world, nodes) = formed(seed, 4);
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        world
            .submit(nodes[0], every("*/15 * * * *", 5_000))
            .unwrap();
        world.run_for(SECOND);
        let quarters_run = 24 * 4;
        for quarter in 0..quarters_run {
            // One machine is down at a time, either across a planned time or between two.
            let node = nodes[rng.random_range(0..nodes.len())];
            if quarter % 3 == 1 {
                world.kill(node, rng.random());
                world.run_for(SECOND * rng.random_range(1..880));
                world.boot(node);
            }
            let next = (world.now().as_micros() / 900_000_000 + 1) * 900_000_000;
            let left = Duration::from_micros(next - world.now().as_micros());
            world.run_for(left);
        }
        world.run_for(MINUTE);
        let planned = quarters(&world);
        let expected: Vec<u64> = (1..=quarters_run).collect();
        assert_eq!(planned, expected, "seed {seed}");
    }
}

/// Injects a random fault that ends before or after the next planned time. Returns whether a partition spanned that
/// time.
fn random_fault(world: &mut World, rng: &mut ChaCha12Rng, nodes: &[NodeId]) -> bool {
    let node = nodes[rng.random_range(0..nodes.len())];
    let spans_run = rng.random_ratio(1, 4);
    let for_seconds = rng.random_range(if spans_run { 890..1_500 } else { 1..870 });
    match rng.random_range(0..6) {
        0 => {
            world.kill(node, rng.random());
            world.run_for(SECOND * for_seconds);
            world.boot(node);
            false
        }
        1 => {
            let split = rng.random_range(1..nodes.len());
            world.cut(&nodes[..split], &nodes[split..]);
            world.run_for(SECOND * for_seconds);
            world.heal();
            spans_run
        }
        2 => {
            // Set only one clock, so that the majority stays correct.
            for node in nodes {
                world.set_clock(*node, 0);
            }
            world.set_clock(node, rng.random_range(-100_000..100_000));
            false
        }
        _ => false,
    }
}

/// Injects crashes, partitions and clock changes. Each run must happen once, or at most once if it was due during a
/// partition.
fn run_with_faults(seed: u64, days: u64) {
    let (mut world, nodes) = formed(seed, 5);
    let spec = JobSpec {
        partition: Partition::Stop,
        ..every("*/15 * * * *", 5_000)
    };
    world.submit(nodes[0], spec).unwrap();
    world.run_for(SECOND);
    let mut rng = ChaCha12Rng::seed_from_u64(seed);
    let quarter = |world: &World| world.now().as_micros() / 900_000_000;
    let mut cut = Vec::new();
    while quarter(&world) < days * 96 {
        let first = quarter(&world) + 1;
        let partitioned = random_fault(&mut world, &mut rng, &nodes);
        if partitioned {
            cut.extend(first..=quarter(&world));
        }
        let next = (quarter(&world) + 1) * 900_000_000;
        world.run_for(Duration::from_micros(next - world.now().as_micros()));
        // A partition lasts until the sides have redialled, up to half a minute after it is healed.
        if partitioned && !world.is_formed() {
            cut.push(quarter(&world));
        }
    }
    world.run_for(HOUR);
    let planned = quarters(&world);
    let twice = planned.windows(2).find(|pair| pair[0] == pair[1]);
    let missed = (1..=days * 96).find(|at| !cut.contains(at) && !planned.contains(at));
    assert_eq!(twice, None, "seed {seed}");
    assert_eq!(missed, None, "seed {seed}");
}

#[test]
fn no_run_is_lost_in_a_day_of_faults() {
    run_with_faults(0, 1);
}

#[test]
#[ignore = "takes minutes"]
fn no_run_is_lost_in_weeks_of_faults() {
    for seed in 1..4 {
        run_with_faults(seed, 14);
    }
}

/// With `partition = "stop"`, the two sides of a partition never both start the same run.
#[test]
fn a_partition_does_not_duplicate_at_most_once_runs() {
    for seed in 0..3 {
        let (mut world, nodes) = formed(seed, 5);
        let spec = JobSpec {
            partition: Partition::Stop,
            ..every("*/15 * * * *", 10_000)
        };
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(SECOND);
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        for _ in 0..12 {
            let split = rng.random_range(1..nodes.len());
            world.cut(&nodes[..split], &nodes[split..]);
            world.run_for(HOUR / 2 + SECOND * rng.random_range(0..600));
            world.heal();
            world.run_for(MINUTE * rng.random_range(1..40));
        }
        let planned = quarters(&world);
        let twice = planned.windows(2).find(|pair| pair[0] == pair[1]);
        assert_eq!(twice, None, "seed {seed}: {planned:?}");
        assert!(
            runs(&world).values().all(|starts| starts.len() == 1),
            "seed {seed}"
        );
        assert!(acting_job(&world, job).is_some_and(|job| !job.state.is_over()));
    }
}

#[test]
fn one_of_two_that_restarts_with_a_wrong_clock_follows_the_other() {
    for (restarted, ahead) in [(0, 2_400), (0, -2_400), (1, 2_400)] {
        let (mut world, nodes) = formed(1, 2);
        world.submit(nodes[0], every("0 * * * *", 1_000)).unwrap();
        world.run_for(5 * MINUTE);
        world.kill(nodes[restarted], false);
        world.set_clock(nodes[restarted], ahead);
        world.boot(nodes[restarted]);
        world.run_for(2 * HOUR);
        let starts: Vec<u64> = runs(&world).values().map(|starts| starts[0]).collect();
        assert!(
            starts.len() == 2 && starts.iter().all(|at| at % 3_600 < 5),
            "{starts:?}"
        );
    }
}
