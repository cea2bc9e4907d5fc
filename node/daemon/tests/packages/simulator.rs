//! The simulator, which is the packages' second program, and the manual beside it.

use std::process::{Command, Output};

use crate::package;

/// One node, on which a service has its only replica.
pub(crate) const SNAPSHOT: &str = r#"{"format": 1, "nodes": [{"name": "nas", "cpu": 1000}], "jobs": [{"owners": ["nas"],
    "spec": {"name": "web", "command": ["x"], "restart": "always"}, "tasks": [{"index": 0, "node": "nas"}]}]}"#;

#[track_caller]
pub(crate) fn assert_finds_the_weakness(output: &Output) {
    let text = String::from_utf8_lossy(&output.stdout);
    let is_found = output.status.code() == Some(4) && text.contains("web stays down");
    assert!(is_found, "{output:?}");
}

#[test]
fn whatif_works_from_the_deb_and_the_archive_and_names_a_missing_simulator() {
    let (Some(deb), Some(archive)) = (package(".deb"), package(".tar.gz")) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("snapshot"), SNAPSHOT).unwrap();
    let unpack =
        "dpkg-deb -x \"$0\" deb && mkdir tar && tar -xzf \"$1\" -C tar --strip-components 1";
    let mut shell = Command::new("sh");
    shell.args(["-c", unpack]).args([deb, archive]);
    assert!(shell.current_dir(dir.path()).status().unwrap().success());
    for root in ["deb", "tar"] {
        let bin = dir.path().join(root).join("usr/bin");
        let run = |args: &[&str]| {
            let mut command = Command::new(bin.join("starling"));
            command.args(args).env_clear().env("PATH", dir.path());
            command.env("STARLING_DATA_DIR", dir.path());
            command.current_dir(dir.path()).output().unwrap()
        };
        let page = String::from_utf8(run(&["docs", "installing"]).stdout).unwrap();
        assert!(page.starts_with("# Installing"), "{page}");
        for file in [
            "book/reference/commands.html",
            "docs/job.schema.json",
            "docs/grafana.json",
            "scenarios/storm.toml",
        ] {
            assert!(bin.join("../share/starling").join(file).exists(), "{file}");
        }
        let whatif = ["whatif", "--snapshot", "snapshot"];
        assert_finds_the_weakness(&run(&whatif));
        std::fs::remove_file(bin.join("starling-testnet")).unwrap();
        for args in [whatif, ["chaos", "run", "storm.toml"]] {
            let error = String::from_utf8(run(&args).stderr).unwrap();
            assert!(error.contains("install Starling's package"), "{error}");
        }
    }
}
