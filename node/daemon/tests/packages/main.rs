//! Tests of the release packages, in Debian virtual machines with systemd and cgroup v2 that follow the manual's steps.
//! `.ci/run` builds the packages and sets the environment variables.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod fleet;
mod guest;
mod image;
mod lookups;
mod manual;
mod service;
mod simulator;

use std::path::PathBuf;

/// The directory with the packages. Without it these tests are skipped.
fn packages() -> Option<PathBuf> {
    starling_testing::path_from("STARLING_PACKAGES")
}

/// The package whose file name has this suffix.
fn package(ending: &str) -> Option<PathBuf> {
    let files = std::fs::read_dir(packages()?).unwrap();
    let mut files = files.map(|entry| entry.unwrap().path());
    let found = files.find(|path| path.to_str().is_some_and(|path| path.ends_with(ending)));
    Some(found.unwrap_or_else(|| panic!("there is no {ending} among the packages")))
}
