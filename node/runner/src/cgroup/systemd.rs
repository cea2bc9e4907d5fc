//! systemd scopes. systemd cannot start a process in a service's group once that group has child groups. The runner
//! must outlive the daemon and create groups, so it gets a scope, which is how systemd delegates a subtree to a process
//! that it did not start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::hierarchy::{Hierarchies, Hierarchy};
use super::v2;
use crate::clock;

/// Exists if the machine was booted with systemd (`sd_booted(3)`).
const BOOTED: &str = "/run/systemd/system";
/// The program that requests a scope and then executes the command in it.
const PROGRAM: &str = "systemd-run";
/// The default slice of scopes.
const SLICE: &str = "system.slice";

/// Name prefix of the scopes of one directory's runners.
fn prefix(tag: &str) -> String {
    format!("starling-tasks-{tag}-")
}

/// Whether systemd runs this machine.
pub fn has_systemd() -> bool {
    Path::new(BOOTED).is_dir()
}

/// Whether this is the group of a systemd service. systemd may start processes in it again, so it must not be split.
pub(super) fn is_service(group: &Path) -> bool {
    group.extension().is_some_and(|end| end == "service") && has_systemd()
}

/// The command that runs `program` in its own delegated scope, or `None` if systemd cannot provide one.
pub(crate) fn in_scope(tag: &str, program: &Path) -> Option<Command> {
    if !has_systemd() {
        return None;
    }
    let hierarchies = Hierarchies::of_this_process();
    let hierarchy = hierarchies
        .v2()
        .filter(|hierarchy| v2::has_controllers(hierarchy))?;
    let mut command = Command::new(PROGRAM);
    if !rustix::process::geteuid().is_root() {
        // A user has a systemd instance only while logged in, or with lingering enabled.
        let runtime = std::env::var_os("XDG_RUNTIME_DIR")?;
        let private = Path::new(&runtime).join("systemd/private");
        private.exists().then(|| command.arg("--user"))?;
    } else if let Some(slice) = slice_of_service(hierarchy) {
        command.arg(format!("--slice={slice}"));
        // Units stop in reverse order: at shutdown, systemd must not signal the tasks while the daemon is moving them.
        let service = hierarchy
            .own
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        command.arg(format!("--property=Before={service}"));
    }
    // In `systemd-run`, `/proc/self/exe` would refer to `systemd-run` itself.
    let own = Path::new("/proc/self/exe");
    let program = match program == own {
        true => PathBuf::from(format!("/proc/{}/exe", std::process::id())),
        false => program.to_owned(),
    };
    let unit = format!("--unit={}{:x}", prefix(tag), clock::monotonic());
    command
        .args(["--scope", "--quiet", "--collect", &unit])
        .args(["--property=Delegate=yes", "--property=TasksMax=infinity"])
        .args(["--description=Starling tasks", "--"])
        .arg(program);
    Some(command)
}

/// Whether a runner that this process starts could set limits as well as the runner `pid`. It could not if root has
/// provided the scope of that runner.
pub(crate) fn is_replaceable(tag: &str, program: &Path, pid: u32) -> bool {
    let hierarchies = Hierarchies::of(pid);
    let has_scope = hierarchies.v2().is_some_and(|it| is_scope(&it.own, tag));
    !has_scope || in_scope(tag, program).is_some()
}

/// The slice of this process's service. The slice's limits should also apply to the tasks.
fn slice_of_service(hierarchy: &Hierarchy) -> Option<String> {
    let parent = hierarchy
        .own
        .parent()
        .filter(|_| is_service(&hierarchy.own))?;
    let name = parent.file_name()?.to_str()?;
    name.ends_with(".slice").then(|| name.to_owned())
}

/// Whether a group is the scope of a runner of this directory.
pub(super) fn is_scope(group: &Path, tag: &str) -> bool {
    let name = group.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(&prefix(tag)))
}

/// The scopes of this directory's earlier runners. Those runners are dead, but leftover task processes keep the scopes
/// alive.
pub(super) fn stale_scopes(hierarchy: &Hierarchy, tag: &str) -> Vec<PathBuf> {
    let usual = hierarchy.mount.join(SLICE);
    let near = hierarchy.ancestors().map(Path::to_owned).chain([usual]);
    let mut found: Vec<PathBuf> = near
        .filter_map(|dir| fs::read_dir(dir).ok())
        .flat_map(|entries| entries.flatten().map(|entry| entry.path()))
        .filter(|path| is_scope(path, tag) && *path != hierarchy.own)
        .collect();
    found.sort();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scopes_of_earlier_runners_are_found() {
        let mount = tempfile::tempdir().unwrap();
        let slice = mount.path().join("starling.slice");
        let scope = |name: &str| slice.join(format!("starling-tasks-{name}.scope"));
        for name in ["aa-1", "aa-2", "bb-1"] {
            fs::create_dir_all(scope(name)).unwrap();
        }
        let hierarchy = Hierarchy::of_v2(mount.path().to_owned(), scope("aa-2"));
        assert_eq!(stale_scopes(&hierarchy, "aa"), [scope("aa-1")]);
        assert!(is_scope(&hierarchy.own, "aa") && !is_scope(&hierarchy.own, "bb"));
        let elsewhere = Hierarchy::of_v2(mount.path().to_owned(), slice.join("starling.service"));
        assert_eq!(stale_scopes(&elsewhere, "bb"), [scope("bb-1")]);
    }
}
