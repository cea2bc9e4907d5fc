//! Tests of the release packages, on Debian machines with systemd that follow the manual's steps.
//! `.ci/long` builds the packages and sets the environment variables.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod cgroups;
mod fleet;
mod guest;
mod image;
mod lookups;
mod machines;
mod manual;
mod service;
mod simulator;
#[path = "../common/tutorial_steps.rs"]
mod tutorial_steps;

use std::path::{Path, PathBuf};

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

/// A file of the repository.
fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// A path that `.ci/long` supplies together with the packages.
fn required_path(variable: &str) -> PathBuf {
    let value = std::env::var_os(variable).map(PathBuf::from);
    value.unwrap_or_else(|| panic!("{variable} is not set; `.ci/long` sets it"))
}
