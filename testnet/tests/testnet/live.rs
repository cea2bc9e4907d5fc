//! End-to-end test of a scenario on real daemons.

use std::path::Path;
use std::process::Command;

const SCENARIO: &str = r#"
name = "a plug is pulled"
[[cluster.machines]]
count = 3
cpu = 2
zone = ["a", "b", "c"]
[workload]
length = "12s"
[[workload.services]]
tasks = 3
need = { cpu = "500m" }
[[fault]]
at = "3s"
kind = "crash"
machines = [1]
for = "6s"
[expect]
converged = true
check = "true"
"#;

#[test]
fn crash_recovery_is_measured_on_real_and_simulated_daemons() {
    let program = Path::new(env!("CARGO_BIN_EXE_starling-testnet"));
    let Some(daemon) =
        starling_testing::built_beside(env!("CARGO_BIN_EXE_starling-testnet"), "starling")
    else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("plug.toml");
    std::fs::write(&file, SCENARIO).unwrap();
    let played = Command::new(program)
        .args(["live", "--json", "--exe"])
        .args([&daemon, &file])
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&played.stderr);
    assert!(played.status.success(), "{stderr}");
    assert!(stderr.contains("the check succeeded"), "{stderr}");
    let report: serde_json::Value = serde_json::from_slice(&played.stdout).unwrap();
    for (policy, name) in report["policies"]
        .as_array()
        .unwrap()
        .iter()
        .zip(["simulated", "real"])
    {
        assert_eq!(policy["name"], name);
        let measure = |name: &str| policy["summary"][name]["mean"].as_f64();
        // Three replicas in three zones: one was on the machine that lost its power.
        let noticed = measure("noticed_p50").unwrap();
        let again = measure("again_p50").unwrap();
        assert!(
            (0.3..10.0).contains(&noticed) && again < 20.0,
            "{name}: {noticed} {again}"
        );
        assert!(measure("service_fewest").unwrap() < 1.0, "{name}");
    }
    // The outage lasts about 2 of 13 seconds. Time after the end of the scenario does not count.
    let full = &report["policies"][0]["summary"]["service_full"]["mean"];
    assert!(full.as_f64().is_some_and(|full| full < 0.93), "{full}");
}
