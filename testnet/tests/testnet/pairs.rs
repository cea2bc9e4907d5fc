//! Engines that start without estimates learn effects of pairs of classes that no sensor shows.

use std::path::Path;
use std::sync::Arc;

use starling_placement::Policy;
use starling_testnet::outcome::{Outcome, TaskFate};
use starling_testnet::scenario::parse;
use starling_testnet::sim::{Watch, run};
use starling_testnet::truth::{Contention, Truth};

/// Runs four classes on ten machines. `keeps` gives the share of its speed that a class keeps next to another.
fn play(slots: u32, load: f64, keeps: fn(usize, usize) -> f64) -> Outcome {
    let text = format!(
        r#"name = "pairs"
[cluster]
nodes = 10
[[cluster.machines]]
share = 1
cpu = {slots}
memory = "8GiB"
[truth]
classes = [{{ name = "a" }}, {{ name = "b" }}, {{ name = "c" }}, {{ name = "d" }}]
noise = 0.05
[beliefs]
kind = "learned"
[workload]
load = {load}
exact = true
duration = "30s"
need = {{ cpu = 1 }}
class = "uniform"
progress = true
length = "600s"
[sim]
drain = "5m"
"#
    );
    let mut case = parse(&text, "pairs.toml", Path::new(""))
        .unwrap()
        .case(1)
        .unwrap();
    let row = |class| (0..4).map(|other| keeps(class, other)).collect();
    case.truth = Arc::new(Truth {
        contention: Contention::Pairs {
            keeps: vec![(0..4).map(row).collect()],
        },
        ..Truth::clone(&case.truth)
    });
    let outcome = run(&case, "starling", Policy::default(), Watch::default());
    assert_eq!(outcome.violations, Vec::<String>::new());
    outcome
}

fn second_half(outcome: &Outcome) -> &[TaskFate] {
    &outcome.tasks[outcome.tasks.len() / 2..]
}

#[test]
fn classes_that_slow_only_each_other_are_kept_apart() {
    let performance = |slots, load| {
        // All classes cause the same pressure, and are equally sensitive on average.
        let outcome = play(
            slots,
            load,
            |class, other| {
                if class % 2 == other % 2 { 1.0 } else { 0.5 }
            },
        );
        let tasks = second_half(&outcome);
        let speed = |task: &TaskFate| {
            task.ideal
                .div_duration_f64(task.ended.unwrap().saturating_sub(task.started.unwrap()))
        };
        tasks.iter().map(speed).sum::<f64>() / f64::from(u32::try_from(tasks.len()).unwrap())
    };
    // Placement that ignores contention reaches about 0.73 and 0.36.
    for (slots, load) in [(2, 0.65), (4, 0.4)] {
        let learned = performance(slots, load);
        assert!(learned > 0.85, "{slots} slots: {learned}");
    }
}

#[test]
fn classes_that_cannot_run_together_stop_failing() {
    let outcome = play(
        2,
        0.6,
        |class, other| if class + other == 1 { 0.0 } else { 1.0 },
    );
    let restarted = |tasks: &[TaskFate]| tasks.iter().filter(|task| task.starts > 1).count();
    assert!(outcome.tasks.iter().all(|task| task.ended.is_some()));
    assert!(restarted(&outcome.tasks) > 0, "the pair never met");
    assert_eq!(restarted(second_half(&outcome)), 0);
}
