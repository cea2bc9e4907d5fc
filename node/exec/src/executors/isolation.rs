//! Prepares the tasks of isolated projects.

use std::net::SocketAddr;

use starling_runner::launch::Launch;

use super::Executors;
use crate::containers::isolated;
use crate::projects::IsolationError;

/// The device that a virtual machine's user needs.
const KVM: &str = "/dev/kvm";

impl Executors {
    /// Keeps the firewall and the limits of isolated tasks in force. They may reach the API at this address.
    pub fn maintain_isolation(&self, api: Option<SocketAddr>) {
        self.containers
            .isolated()
            .maintain(api, self.processes.task_pids());
    }

    /// Whether the runner can isolate processes. One that an earlier version started cannot.
    pub fn can_isolate_processes(&self) -> bool {
        self.processes.can_isolate()
    }

    /// Prepares a launch if its project is isolated. Without that, its start fails. Whatever the result, the task must
    /// later be passed to [`Self::release_rules`].
    pub async fn isolate(&self, launch: &mut Launch) -> Result<(), IsolationError> {
        let Some(project) = launch.isolation.project.as_deref().cloned() else {
            return Ok(());
        };
        if launch.container.is_some() {
            isolated::restrict(launch, project.user);
        } else if !self.can_isolate_processes() {
            return Err(IsolationError::OldRunner);
        }
        if launch.machine.is_some() {
            launch.isolation.devices.push(KVM.into());
        }
        let assigned = self.ports.assign(launch);
        assigned.map_err(|error| IsolationError::Port(error.to_string()))?;
        self.containers.isolated().admit(launch, project).await
    }

    /// Refuses a launch of an isolated project that has not been prepared.
    pub(super) fn check_isolation(&self, launch: &Launch) -> Result<(), IsolationError> {
        let key = (launch.task, launch.epoch);
        match launch.isolation.project.is_none() || self.containers.isolated().is_admitted(key) {
            true => Ok(()),
            false => Err(IsolationError::Unprepared),
        }
    }
}
