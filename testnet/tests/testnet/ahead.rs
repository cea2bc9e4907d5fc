//! Parallel simulation with lookahead must not change the result of a run.

use std::path::Path;

use starling_placement::Policy;
use starling_testnet::scenario::parse;
use starling_testnet::sim::{Watch, run};

/// Includes many kinds of faults, because each is another way for machines to interact.
const SCENARIO: &str = r#"
name = "ahead"
[cluster]
nodes = 20
[[cluster.machines]]
share = 1
cpu = 4
memory = "8GiB"
[network]
latency = LATENCY
duplication = 0.01
reordering = 0.02
gossip_period = "200ms"
[workload]
load = 0.6
tasks = { geometric = 3 }
duration = { exponential = "1s" }
need = { cpu = 1, memory = "64MiB" }
length = "12s"
[churn]
rate = "60%/min"
downtime = { exponential = "3s" }
from = "3s"
until = "10s"
[[fault]]
at = "3s"
kind = "loss"
loss = 0.2
for = "2s"
[[fault]]
at = "5s"
kind = "cut"
share = 0.5
for = "2s"
[[fault]]
at = "8s"
kind = "pause"
count = 5
for = "2s"
"#;

#[test]
fn run_is_identical_for_any_number_of_cores() {
    // With a fixed latency, many events are simultaneous.
    for latency in ["\"1ms\"", "{ uniform = [\"0.3ms\", \"3ms\"] }"] {
        let text = SCENARIO.replace("LATENCY", latency);
        let scenario = parse(&text, "ahead.toml", Path::new("")).unwrap();
        let case = scenario.case(7).unwrap();
        let runs = [0, 1, 2].map(|helpers| {
            let watch = Watch {
                helpers,
                ..Watch::default()
            };
            run(&case, "starling", Policy::default(), watch)
        });
        assert!(runs[0].events > 5_000 && runs[0].violations.is_empty());
        let [alone, one, two] = runs.map(|run| format!("{run:?}"));
        assert!(alone == one && alone == two, "{latency}");
    }
}
