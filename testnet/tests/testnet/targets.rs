//! Runs short parts of `bench targets` with generated inputs.

use std::process::Command;

use serde_json::Value;

/// Runs the benchmark, and returns its exit code, its output and the parts in its JSON.
fn bench(args: &[&str]) -> (Option<i32>, String, Value) {
    // The default data directory is relative, and does not exist here.
    let dir = tempfile::tempdir().unwrap();
    let ran = Command::new(env!("CARGO_BIN_EXE_starling-testnet"))
        .env_remove("STARLING_DATA")
        .args(["bench", "targets", "--quick", "--json", "results.json"])
        .args(args)
        .current_dir(&dir)
        .output()
        .unwrap();
    let json = std::fs::read(dir.path().join("results.json")).unwrap();
    let json: Value = serde_json::from_slice(&json).unwrap();
    let shown = String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap();
    (ran.status.code(), shown, json["parts"].clone())
}

fn value(part: &Value, policy: &str, column: &str) -> f64 {
    let mut rows = part["rows"].as_array().unwrap().iter();
    let row = rows.find(|row| row["policy"] == policy).unwrap();
    row[column].as_f64().unwrap()
}

#[test]
fn a_target_survives_its_owner_and_costs_less_than_a_cautious_autoscaler() {
    let (code, shown, parts) = bench(&["faults", "--only", "owner killed"]);
    assert!(
        code == Some(0) && shown.contains("1 aims, 0 missed"),
        "{shown}"
    );
    let [ours, theirs] = ["starling", "HPA 50%"].map(|it| value(&parts[0], it, "core-hours"));
    assert!(ours < 0.8 * theirs, "{shown}");
}

#[test]
fn generated_inputs_are_named_and_an_unknown_case_is_an_error() {
    let (_, shown, parts) = bench(&["size", "--only", "cpu"]);
    assert!(shown.contains("the inputs are generated"), "{shown}");
    let [ours, theirs] = ["starling", "VPA"].map(|it| value(&parts[0], it, "time covered"));
    assert!(ours > theirs && theirs > 0.9, "{shown}");
    let (code, shown, _) = bench(&["faults", "--only", "flood"]);
    assert!(code == Some(2) && shown.contains("--only"), "{shown}");
}
