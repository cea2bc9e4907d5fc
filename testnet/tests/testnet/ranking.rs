//! Custom ranking rules, through the public API that the example package uses.

#[path = "../../examples/ranking/src/main.rs"]
#[allow(dead_code)]
mod example;

use std::process::ExitCode;

use serde_json::Value;
use starling_testnet::Ranking;
use starling_testnet::play::command::run_with_rankings;

/// The first run of each policy: the default rule, and then the `rules`.
pub(crate) fn runs(scenario: &str, options: &[&str], rules: &[Ranking]) -> Vec<Value> {
    let out = tempfile::tempdir().unwrap();
    let args = [
        "ranking",
        scenario,
        "--seed",
        "1",
        "--out",
        out.path().to_str().unwrap(),
    ];
    assert_eq!(
        run_with_rankings([&args, options].concat(), rules),
        ExitCode::SUCCESS
    );
    let report = std::fs::read(out.path().join("report.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    let policies = report["policies"].as_array().unwrap();
    policies.iter().map(|it| it["runs"][0].clone()).collect()
}

#[test]
fn a_custom_rule_decides_under_faults() {
    let scenario = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/examples/ranking/batteries.toml"
    );
    let rules = [
        example::RULES[0],
        Ranking::new("same", |choice| choice.default.total()),
        Ranking::new("nan", |_| f64::NAN),
    ];
    let runs = runs(scenario, &[], &rules);
    let restarted = Vec::from_iter(
        runs.iter()
            .map(|it| it["measures"]["duplicates"].as_f64().unwrap()),
    );
    assert!(restarted[0] > 0.0 && restarted[1] == 0.0, "{restarted:?}");
    assert_eq!(runs[2]["response"], runs[0]["response"]);
    assert_eq!(runs[3]["measures"]["lost"], 0.0);
    let taken = [Ranking::new("p2c", |_| 0.0)];
    assert_eq!(
        run_with_rankings(["ranking", scenario], &taken),
        ExitCode::from(2)
    );
}
