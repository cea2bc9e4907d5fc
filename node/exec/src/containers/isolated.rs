//! The settings of the containers of isolated projects.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use starling_runner::launch::Launch;
use starling_wire::runtime::POD_NETWORK;
use starling_wire::{Container, Runtime};
use tokio::net::UnixStream;

use super::client::{CgroupDriver, RuntimeClient, StartError};
use super::{Containers, Shared, networks, slices};
use crate::projects::{IsolatedTasks, IsolationError};

/// The default capabilities with which a container could forge packets or create device files.
const DROPPED: [&str; 2] = ["NET_RAW", "MKNOD"];

/// Restricts all containers of a task. A task without networks gets its project's bridge instead of the shared one.
pub(crate) fn restrict(launch: &mut Launch, user: u32) {
    if let Some(Container { runtime, .. }) = launch.container.as_deref_mut()
        && runtime.networks.is_empty()
        && !runtime.host_network
        && !runtime.options.no_network
    {
        // The name of a job's network cannot end with a dash.
        runtime
            .networks
            .insert(format!("project-{user}-"), Vec::new());
    }
    let steps = launch.steps.iter_mut().map(|step| &mut step.container);
    for container in steps.chain([&mut launch.container]).flatten() {
        drop_privileges(&mut container.runtime);
    }
}

fn drop_privileges(runtime: &mut Runtime) {
    if runtime.privileged {
        return;
    }
    runtime.no_new_privileges = true;
    // A deployer may write `no-new-privileges:false`.
    let options = &mut runtime.options.security;
    options.retain(|option| !option.starts_with("no-new-privileges"));
    let is_in = |list: &[String], name: &str| {
        let mut names = list.iter().map(|it| it.to_ascii_uppercase());
        names.any(|it| it == "ALL" || it.trim_start_matches("CAP_") == name)
    };
    for name in DROPPED {
        if !is_in(&runtime.cap_add, name) && !is_in(&runtime.cap_drop, name) {
            runtime.cap_drop.push(name.to_owned());
        }
    }
}

/// Applies the firewall and the limits to a container whose networks exist. Returns its parent control group, or `None`
/// if its project is not isolated.
pub(super) async fn confine(
    shared: &Shared,
    client: &RuntimeClient,
    launch: &Launch,
    container: &Container,
) -> Result<Option<String>, StartError> {
    if launch.isolation.project.is_none() {
        return Ok(None);
    }
    let refused =
        |error: IsolationError| StartError::Refused(format!("cannot isolate the task: {error}"));
    if !client.can_isolate() {
        return Err(refused(IsolationError::Runtime));
    }
    let mut bridges = BTreeSet::new();
    // Rules apply to a whole bridge, and the pods of other projects use that one.
    let own = networks::own(&container.runtime).into_iter();
    for network in own.filter(|it| it != POD_NETWORK) {
        bridges.insert(networks::bridge(shared, client, &network).await?);
    }
    let has_systemd = client.can.cgroups == Some(CgroupDriver::Systemd);
    let parent = slices::of(launch.isolation.is_best_effort, client.can);
    let slice = shared
        .isolated
        .confine(launch, bridges, parent, has_systemd)
        .await;
    Ok(Some(slice.map_err(refused)?.parent()))
}

/// Whether the server of a socket shares this process's network and control group namespaces.
pub(super) async fn is_beside(socket: &Path) -> bool {
    let peer = UnixStream::connect(socket)
        .await
        .and_then(|it| it.peer_cred());
    let Some(pid) = peer.ok().and_then(|it| it.pid()) else {
        return false;
    };
    ["net", "cgroup"].into_iter().all(|kind| {
        let of = |process: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
        of(&pid.to_string()).is_some_and(|other| Some(other) == of("thread-self"))
    })
}

impl Containers {
    /// The isolated tasks of this node, including its processes.
    pub fn isolated(&self) -> &std::sync::Arc<IsolatedTasks> {
        &self.shared.isolated
    }

    /// Whether the current container runtime can run isolated containers. `None` if there is none.
    pub fn can_isolate(&self) -> Option<bool> {
        Some(self.shared.client.borrow().as_ref()?.can_isolate())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::tests::launch;

    fn restricted(change: impl FnOnce(&mut Runtime)) -> Runtime {
        let mut launch = launch();
        change(&mut launch.container.as_mut().unwrap().runtime);
        restrict(&mut launch, 7);
        launch.container.unwrap().runtime
    }

    #[test]
    fn only_explicit_privileges_remain() {
        let plain = restricted(|it| it.options.security = vec!["no-new-privileges:false".into()]);
        assert!(plain.no_new_privileges && plain.options.security.is_empty());
        assert_eq!(plain.cap_drop, DROPPED);
        assert_eq!(networks::own(&plain), ["project-7-"]);
        assert_eq!(
            restricted(|it| it.cap_add = vec!["cap_net_raw".into()]).cap_drop,
            ["MKNOD"]
        );
        let privileged = restricted(|it| it.privileged = true);
        assert!(!privileged.no_new_privileges && privileged.cap_drop.is_empty());
        assert!(
            restricted(|it| it.options.no_network = true)
                .networks
                .is_empty()
        );
    }
}
