//! Projects, named resources and placement rules reach the engine.

use starling_placement::Policy;

use super::super::*;
use super::{example, small};
use crate::outcome::TaskFate;
use crate::sim::{Watch, run};

#[test]
fn the_engine_obeys_the_rules_of_the_example() {
    let case = load(&example("shared-lab")).unwrap().case(1).unwrap();
    let outcome = run(&case, "starling", Policy::default(), Watch::default());
    assert_eq!(outcome.violations, Vec::<String>::new());
    let tasks_of = |selects: fn(&crate::case::JobOptions) -> bool| -> Vec<&TaskFate> {
        let tasks = outcome.tasks.iter();
        tasks
            .filter(|task| selects(case.sim.sharing.options(task.job)))
            .collect()
    };
    let machine = |task: &&TaskFate| case.machines[task.machine.unwrap() as usize].name.as_str();

    let vision = tasks_of(|job| job.project == "vision");
    assert!(
        vision
            .iter()
            .all(|task| task.ended.is_some() && machine(task).starts_with("gpu"))
    );
    let running = |at| {
        vision
            .iter()
            .filter(|task| task.started <= at && at < task.ended)
            .count()
    };
    let peak = vision.iter().map(|task| running(task.started)).max();
    assert_eq!(peak, Some(6), "the GPUs fit eight tasks, and the quota six");

    let starts: Vec<Duration> = tasks_of(|job| job.sharing.gang)
        .iter()
        .map(|task| task.started.unwrap())
        .collect();
    assert_eq!(starts.len(), 3);
    assert!(
        starts
            .iter()
            .all(|start| start.abs_diff(starts[0]) < Duration::from_millis(100)),
        "{starts:?}"
    );

    let machines = |tasks: Vec<&TaskFate>| {
        tasks
            .iter()
            .map(machine)
            .collect::<starling_sorted::SortedSet<_>>()
    };
    assert_eq!(machines(tasks_of(|job| job.name == "agent")).len(), 6);
    let web = machines(tasks_of(|job| job.name == "web"));
    assert!(web.len() == 4 && !web.contains("cpu0"), "{web:?}");
}

#[test]
fn invalid_sharing_keys_are_located() {
    const WORK: &str = "[workload]\nrate = 1\nduration = \"1s\"\njobs = 5\n";
    for (rest, start) in [
        (
            "priority = \"high\"",
            "10: workload.priority: `high` is not a priority",
        ),
        (
            "resources = { gpu = 1 }",
            "10: workload.resources: no machine has",
        ),
        (
            "gang = true\nspread = \"rack\"",
            "11: workload.spread: a gang starts",
        ),
        (
            "[[workload.services]]\ngang = true",
            "11: workload.services[0].gang: a gang cannot",
        ),
        (
            "[[workload.services]]\nname = \"a\"\ncount = 2",
            "11: workload.services[0].name: several jobs",
        ),
        (
            "[[workload.batches]]\ntasks = 2",
            "10: workload.batches[0].duration: required",
        ),
        (
            "[[project]]\nname = \"a\"\nweight = 0",
            "12: project[0].weight: 0 is out of range",
        ),
        (
            "[[project]]\nname = \"a\"\nquota = { GPU = 1 }",
            "12: project[0].quota.GPU: `GPU` is not",
        ),
        (
            "[[drain]]\nat = \"1s\"\ndeadline = \"1s\"\nmachine = \"m1\"",
            "13: drain[0].machine: unknown machine",
        ),
    ] {
        let case = small(&format!("{WORK}{rest}\n")).and_then(|scenario| scenario.case(1));
        let error = case
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        assert!(
            error.starts_with(&format!("scenarios/x.toml:{start}")),
            "{rest}: {error}"
        );
    }
}

#[test]
fn a_gang_above_its_quota_never_starts() {
    let text = "[[project]]\nname = \"a\"\nquota = { cpu = 2 }\n\
        [[workload.batches]]\nproject = \"a\"\ngang = true\ntasks = 3\nduration = \"1s\"\n";
    let case = small(text).unwrap().case(1).unwrap();
    let outcome = run(&case, "starling", Policy::default(), Watch::default());
    let starts: Vec<u32> = outcome.tasks.iter().map(|task| task.starts).collect();
    assert_eq!((starts, outcome.violations), (vec![0; 3], Vec::new()));
}
