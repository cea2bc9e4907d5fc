//! The container image.

use std::process::{Command, Output};

use starling_testing::has_programs;

use crate::package;
use crate::simulator::{SNAPSHOT, assert_finds_the_weakness};

fn docker(args: &[&str]) -> Output {
    Command::new("docker").args(args).output().unwrap()
}

/// Loads the image, runs it once without a network, and removes it.
fn run(flags: &[&str], args: &[&str]) -> Option<Output> {
    let image = package("-image.tar")?;
    if !has_programs(&["docker"]) {
        return None;
    }
    let loaded = docker(&["load", "--quiet", "--input", image.to_str().unwrap()]);
    let output = String::from_utf8_lossy(&loaded.stdout).into_owned();
    assert!(loaded.status.success(), "{loaded:?}");
    let name = output.trim().trim_start_matches("Loaded image: ");
    let ran = docker(&[&["run", "--rm", "--network", "none"], flags, &[name], args].concat());
    let removed = docker(&["rmi", name]);
    assert!(removed.status.success(), "{removed:?}");
    Some(ran)
}

#[test]
fn the_image_runs_without_dependencies() {
    if let Some(ran) = run(&[], &["--version"]) {
        assert!(ran.status.success(), "{ran:?}");
        let version = format!("starling {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(String::from_utf8_lossy(&ran.stdout), version);
    }
}

#[test]
#[ignore = "needs a static build of the simulator, which takes minutes"]
fn whatif_works_in_the_image() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, SNAPSHOT).unwrap();
    let mount = format!("--volume={}:/snapshot:ro", file.path().display());
    if let Some(ran) = run(&[&mount], &["whatif", "--snapshot", "/snapshot"]) {
        assert_finds_the_weakness(&ran);
    }
}
