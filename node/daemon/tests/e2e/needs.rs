//! Starts test daemons without the parts that their test does not use, which saves processor time for the other tests.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

/// An optional part of the daemon.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Containers,
    VirtualMachines,
    /// Measures how busy the machine is.
    Canary,
    /// Marks a silent node as dead after about 2 s, as on a wired LAN. A daemon on a busy machine can stall for that
    /// long. Killed daemons are detected at once in any case.
    FastFailureDetection,
}

thread_local! {
    /// Each test has a thread of its own.
    static NEEDED: RefCell<BTreeSet<Part>> = const { RefCell::new(BTreeSet::new()) };
}

/// Enables a part in the clusters that the calling test starts from now on.
pub(crate) fn need(part: Part) {
    NEEDED.with_borrow_mut(|needed| needed.insert(part));
}

/// Writes a configuration that disables all other parts, and returns its path. A test's flags override it.
pub(crate) fn configuration(directory: &Path) -> String {
    let disabled = [
        (Part::Containers, "no_containers = true\n"),
        (Part::VirtualMachines, "no_vms = true\n"),
        (Part::Canary, "probe_budget = 0\n"),
        (Part::FastFailureDetection, "failure_timeout = \"15s\"\n"),
    ];
    let text: String = disabled
        .into_iter()
        .filter(|(part, _)| !NEEDED.with_borrow(|needed| needed.contains(part)))
        .map(|(_, line)| line)
        .collect();
    let path = directory.join("daemons.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}
