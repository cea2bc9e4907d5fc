//! End-to-end tests of the command: the examples run, a seed gives the same run in every build, and scenario errors are
//! reported in one line with their location.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

pub(crate) fn testnet(words: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_starling-testnet"))
        .args(words)
        .output()
        .unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn example_writes_its_report_and_has_a_stable_digest() {
    let dir = tempfile::tempdir().unwrap();
    let (out, trace) = (dir.path().join("out"), dir.path().join("trace.log"));
    let scenario = examples().join("three-pis.toml");
    let ran = testnet(&[
        "sim",
        scenario.to_str().unwrap(),
        "--policy",
        "starling,starling:-live,-bounce,p2c",
        "--out",
        out.to_str().unwrap(),
        "--trace",
        trace.to_str().unwrap(),
    ]);
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let shown = text(&ran.stdout);
    // Update this digest deliberately when the engine, the scenario or the simulator changes.
    assert!(
        shown.contains("starling, seed 1: 9747 events, digest 18fca268aa1165d8"),
        "{shown}"
    );
    assert!(shown.contains("starling:-live,-bounce"));
    for file in ["report.html", "report.json", "report.csv", "scenario.toml"] {
        assert!(out.join(file).is_file(), "{file}");
    }
    let page = std::fs::read_to_string(out.join("report.html")).unwrap();
    assert!(page.contains("<svg") && page.contains("starling:-live,-bounce"));
    let trace = std::fs::read_to_string(trace).unwrap();
    assert!(trace.lines().count() > 1_000 && trace.contains("Submit"));
}

#[test]
fn two_node_scenario_meets_its_expectations() {
    let scenario = examples().join("two-nodes.toml");
    let ran = testnet(&["sim", scenario.to_str().unwrap(), "--json"]);
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let json: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert!(json["policies"][0]["runs"].as_array().unwrap().len() >= 3);
}

#[test]
fn unmet_expectation_fails_with_a_replay_command() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("missed.toml");
    let good = std::fs::read_to_string(examples().join("two-nodes.toml")).unwrap();
    let bad = good.replace("[expect]", "[expect]\nresponse_mean_below = \"1ms\"");
    std::fs::write(&file, bad).unwrap();
    let ran = testnet(&["sim", file.to_str().unwrap(), "--seed", "1"]);
    assert_eq!(ran.status.code(), Some(1));
    let stderr = text(&ran.stderr);
    assert!(
        stderr.contains("response_mean is") && stderr.contains("replay: "),
        "{stderr}"
    );
}

#[test]
fn invalid_input_names_its_location_and_writes_no_output() {
    let dir = tempfile::tempdir().unwrap();
    let good = std::fs::read_to_string(examples().join("two-nodes.toml")).unwrap();
    let out = dir.path().join("out");
    for (name, from, to, place) in [
        ("key", "[cluster]", "[cluster]\nnods = 3", "nods"),
        (
            "policy",
            "[cluster]",
            "policies = [\"p2d\"]\n[cluster]",
            "p2d",
        ),
        ("rate", "[workload]", "[workload]\nlimit = -3", "limit"),
    ] {
        let file = dir.path().join(format!("{name}.toml"));
        let mut text_of = good.replacen(from, to, 1);
        if name == "policy" {
            text_of = good.replacen("policies = [\"starling\"", "policies = [\"p2d\"", 1);
        }
        std::fs::write(&file, text_of).unwrap();
        let ran = testnet(&[
            "sim",
            file.to_str().unwrap(),
            "--out",
            out.to_str().unwrap(),
        ]);
        let stderr = text(&ran.stderr);
        assert_eq!(ran.status.code(), Some(2), "{name}: {stderr}");
        assert!(
            stderr.contains(&format!("{name}.toml:")) && stderr.contains(place),
            "{stderr}"
        );
        assert!(!out.exists());
    }
    let ran = testnet(&["sim", "no-such.toml"]);
    assert_eq!(ran.status.code(), Some(2));
    assert!(text(&ran.stderr).contains("no-such.toml"));
    let scenario = examples().join("two-nodes.toml");
    let ran = testnet(&[
        "sim",
        scenario.to_str().unwrap(),
        "--policy",
        "starling:-speed",
    ]);
    assert_eq!(ran.status.code(), Some(2));
    assert!(text(&ran.stderr).contains("-PART"));
}

/// Runs a scenario and returns its measures by policy and name, and its trace.
fn study(text_of: &str) -> (impl Fn(&str, &str) -> f64 + use<>, String) {
    let dir = tempfile::tempdir().unwrap();
    let [file, out, trace] = ["study.toml", "out", "trace.log"]
        .map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&file, text_of).unwrap();
    let ran = testnet(&[
        "sim", &file, "--seed", "1", "--out", &out, "--trace", &trace,
    ]);
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let table = std::fs::read_to_string(Path::new(&out).join("report.csv")).unwrap();
    let measure = move |policy: &str, name: &str| {
        let begin = format!("{policy},1,{name},");
        let line = table.lines().find(|line| line.starts_with(&begin));
        let value = line.and_then(|line| line.rsplit(',').next()?.parse().ok());
        value.unwrap_or_else(|| panic!("no {name} of {policy} in\n{table}"))
    };
    (measure, std::fs::read_to_string(trace).unwrap())
}

const FIVE: &str = "[[cluster.machines]]\ncount = 5\nname = \"m\"\ncpu = 4\n";

#[test]
fn crash_is_traced_by_machine_name_and_recovery_is_measured() {
    let (measure, trace) = study(&format!(
        "name = \"plug\"\n[cluster]\n{FIVE}[workload]\nrate = 10\njobs = 1\ntasks = 10\nduration = \"5m\"\n\
         home = \"m0\"\n[[fault]]\nat = \"1m\"\nkind = \"crash\"\nmachines = [\"m3\"]\n"
    ));
    assert!(trace.contains("\n60.000000s fault: crash of m3\n"));
    // After the crash, m3 logs nothing and appears only in the events of other machines.
    let after = trace.split("fault: crash of m3").nth(1).unwrap();
    assert!(!after.contains("s m3: ") && after.contains("m3"));
    let noticed = measure("starling", "noticed_p50");
    let again = measure("starling", "again_max");
    assert!(
        (0.3..3.0).contains(&noticed) && (noticed..5.0).contains(&again),
        "{noticed} {again}"
    );
}

#[test]
fn duplicated_tasks_are_measured_by_the_surviving_instance() {
    let (measure, _) = study(&format!(
        "name = \"halves\"\n[cluster]\n{FIVE}[[cluster.machines]]\ncount = 3\nname = \"right\"\nzone = \"right\"\ncpu = 4\n\
         [workload]\njobs = 10\nrate = 0.5\nduration = \"4m\"\nneed = {{ cpu = 1 }}\n\
         [[fault]]\nat = \"1m\"\nkind = \"cut\"\nzone = \"right\"\nfor = \"1m\"\n"
    ));
    assert!(
        measure("starling", "duplicate_seconds") > 0.0,
        "nothing ran twice"
    );
    assert!(measure("starling", "performance_mean") <= 1.0);
    assert!(measure("starling", "waiting_mean") < 1.0);
}

#[test]
fn service_availability_is_measured_by_replicas() {
    let (measure, _) = study(&format!(
        "name = \"reboots\"\n[cluster]\n{FIVE}[workload]\nlength = \"5m\"\n[[workload.services]]\ntasks = 10\n\
         [[fault]]\nat = \"1m\"\nkind = \"crash\"\nmachines = [\"m1\"]\nfor = \"1m\"\n"
    ));
    let full = measure("starling", "service_full");
    assert!((0.9..1.0).contains(&full), "{full}");
    assert!((0.3..5.0).contains(&measure("starling", "service_gap_max")));
}

#[test]
fn shortest_queue_policies_are_no_worse_than_random() {
    let (measure, _) = study(
        "name = \"batches\"\npolicies = [\"least-loaded\", \"jsq\", \"random\"]\n[cluster]\n[[cluster.machines]]\n\
         count = 60\ncpu = 4\n[workload]\nload = 0.8\ntasks = 100\nper = \"job\"\n\
         duration = { exponential = \"100ms\" }\njobs = 400\n",
    );
    let chance = measure("random", "response_mean");
    for policy in ["least-loaded", "jsq"] {
        let found = measure(policy, "response_mean");
        assert!(found <= chance, "{policy}: {found}, random: {chance}");
    }
}

#[test]
fn partition_policy_controls_duplicates() {
    let doubled = |partition: &str| {
        let (measure, _) = study(&format!(
            "name = \"halves\"\n[cluster]\n{FIVE}[[cluster.machines]]\ncount = 3\nname = \"right\"\nzone = \"right\"\n\
             cpu = 4\n[workload]\njobs = 10\nrate = 0.5\nduration = \"4m\"\nneed = {{ cpu = 1 }}\n\
             partition = \"{partition}\"\n[[fault]]\nat = \"1m\"\nkind = \"cut\"\nzone = \"right\"\nfor = \"1m\"\n"
        ));
        measure("starling", "duplicate_seconds")
    };
    assert!(doubled("keep") > 0.0);
    assert!(doubled("stop").abs() < 1e-9);
}

#[test]
fn baseline_policies_refuse_a_scenario_with_projects() {
    let scenario = examples().join("shared-lab.toml");
    let ran = testnet(&["sim", scenario.to_str().unwrap(), "--policy", "p2c"]);
    assert_eq!(ran.status.code(), Some(2));
    assert!(text(&ran.stderr).contains("`p2c` does not support projects"));
}

#[test]
fn sharing_benchmark_reports_its_targets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sharing.json");
    let json = file.to_str().unwrap();
    let ran = testnet(&[
        "bench", "sharing", "short", "quota", "--quick", "--nodes", "5", "--json", json,
    ]);
    let shown = text(&ran.stdout);
    assert!(
        ran.status.success() && shown.contains("2 targets, 0 missed"),
        "{shown}"
    );
    let json: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let mut rows = json["rows"].as_array().unwrap().iter();
    assert_eq!(
        rows.find(|row| row["part"] == "quota").unwrap()["starling"],
        1.0
    );
}
