//! Checks whether this machine can isolate projects.

use std::{fs, io, thread};

use nix::sched::{CloneFlags, unshare};
use starling_runner::project::PROJECT_USERS;
use starling_runner::{cgroup, private_mounts};
use starling_sorted::SortedMap;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::rules::{self, Access};
use super::{IsolationError, programs};

/// The machine's support for isolation.
#[derive(Debug)]
pub struct IsolationSupport {
    /// The result for the parts that all tasks need: limits and the firewall.
    pub common: Result<(), IsolationError>,
    /// The result for the users and mounts of processes.
    pub processes: Result<(), IsolationError>,
}

impl IsolationSupport {
    /// Tries each part in new namespaces, so that the machine's firewall and mounts remain untouched.
    pub async fn probe() -> Self {
        let (sender, receiver) = oneshot::channel();
        // The namespaces end with this thread.
        let _ = thread::Builder::new().spawn(move || {
            // The thread can outlive the caller's runtime, for example after a failed start.
            let common = Builder::new_current_thread().enable_all().build();
            let common = common.map_err(IsolationError::Namespace);
            let common = common.and_then(|runtime| runtime.block_on(probe_common()));
            let processes = probe_processes();
            let _ = sender.send(Self { common, processes });
        });
        receiver.await.unwrap_or_else(|error| Self {
            common: Err(IsolationError::Namespace(io::Error::other(error))),
            processes: Ok(()),
        })
    }
}

async fn probe_common() -> Result<(), IsolationError> {
    if !rustix::process::geteuid().is_root() {
        return Err(IsolationError::NotRoot);
    }
    cgroup::check_project_limits()?;
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| IsolationError::Namespace(error.into()))?;
    let access = Access {
        has_processes: true,
        bridges: ["bridge".to_owned()].into(),
        ..Access::default()
    };
    let chains = rules::chains(&SortedMap::from([(PROJECT_USERS.start, access)]), None);
    let script = crate::firewall::script("starling", &chains);
    programs::run("nft", &["--check", "-f", "-"], &script)
        .await
        .map(drop)
}

fn probe_processes() -> Result<(), IsolationError> {
    let has_users = |file| fs::read_to_string(file).map_or(true, |map| covers_projects(&map));
    if !["/proc/self/uid_map", "/proc/self/gid_map"]
        .into_iter()
        .all(has_users)
    {
        return Err(IsolationError::UsersNotMapped);
    }
    private_mounts::enter(&[], &[]).map_err(IsolationError::Namespace)
}

/// Whether the ID map of a user namespace has the users of all projects.
fn covers_projects(map: &str) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
        let (start, end) = (PROJECT_USERS.start.into(), PROJECT_USERS.end.into());
        matches!(numbers[..], [first, _, count] if first <= start && first + count >= end)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_container_s_user_namespace_lacks_the_users_of_projects() {
        assert!(super::covers_projects("         0          0 4294967295\n"));
        assert!(!super::covers_projects("0 1000 1\n1 100000 65536\n"));
    }
}
