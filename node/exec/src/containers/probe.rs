//! Runs one check or hook against a container.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use starling_runner::runner::Key;
use starling_wire::HealthCheck;
use starling_wire::options::{Hook, HookCommand};
use tokio::time::{sleep, timeout};

use super::exits::state_of;
use super::{Containers, Shared};
use crate::group::port_responds;

/// Number of consecutive failures after which a check counts as failed, unless it sets another.
const FAILURES: u32 = 3;
/// Default interval and timeout of a health check, in milliseconds.
pub(super) const HEALTH_INTERVAL_MS: u32 = 30_000;

pub(super) fn millis(value: u32, default: u32) -> Duration {
    Duration::from_millis(if value == 0 { default } else { value }.into())
}

pub(super) const fn failures(most: u32) -> u32 {
    if most == 0 { FAILURES } else { most }
}

/// A container to which checks and hooks apply.
pub(super) struct Probe {
    containers: Containers,
    key: Key,
    name: String,
}

impl Probe {
    pub(super) fn new(shared: &Arc<Shared>, key: Key, name: &str) -> Self {
        Self {
            containers: Containers {
                shared: Arc::clone(shared),
            },
            key,
            name: name.to_owned(),
        }
    }

    /// Like [`Probe::passes`], for a health check.
    pub(super) async fn is_healthy(&self, check: &HealthCheck) -> Option<bool> {
        let limit = millis(check.timeout_ms, HEALTH_INTERVAL_MS);
        self.passes(check.port, &check.path, &check.command(), limit)
            .await
    }

    /// Whether one check passes. `None` if the container is paused or the runtime is unreachable.
    pub(super) async fn passes(
        &self,
        port: u16,
        path: &str,
        command: &[String],
        limit: Duration,
    ) -> Option<bool> {
        let passes = async {
            match command.is_empty() {
                true => self.responds(port, path).await,
                false => self
                    .containers
                    .run_in(&self.name, &command.to_vec().into())
                    .await
                    .is_ok(),
            }
        };
        if timeout(limit, passes).await == Ok(true) {
            return Some(true);
        }
        self.is_running().await.then_some(false)
    }

    /// Whether the container is known to run, so that a failure is its own.
    pub(super) async fn is_running(&self) -> bool {
        let Some(client) = self.containers.shared.client.borrow().clone() else {
            return false;
        };
        let state = state_of(&client, &self.name).await;
        state.is_ok_and(|it| it.running == Some(true) && it.paused != Some(true))
    }

    /// Runs hooks until one fails. The error is a message for users.
    pub(super) async fn run(&self, hooks: &[Hook]) -> Result<(), String> {
        for hook in hooks {
            match hook {
                Hook::Run(command) => self.run_command(command).await?,
                Hook::SleepMs(millis) => sleep(Duration::from_millis((*millis).into())).await,
                Hook::Get { port, path } if self.responds(*port, path).await => {}
                Hook::Get { port, path } => {
                    return Err(format!("GET {path} failed at port {port}"));
                }
            }
        }
        Ok(())
    }

    async fn run_command(&self, command: &HookCommand) -> Result<(), String> {
        let result = self.containers.run_in(&self.name, command).await;
        result.map_err(|error| error.to_string())
    }

    async fn responds(&self, port: u16, path: &str) -> bool {
        match self.address(port).await {
            Some(address) => port_responds(address, path).await,
            None => false,
        }
    }

    /// The address of a port of the task. A published port is preferred, because a rootless runtime offers no other.
    async fn address(&self, port: u16) -> Option<SocketAddr> {
        let shared = &self.containers.shared;
        let client = shared.client.borrow().clone()?;
        let leader = shared.leader_name(self.key);
        let found = client.docker.inspect_container(&leader, None).await.ok()?;
        if found.host_config.and_then(|it| it.network_mode).as_deref() == Some("host") {
            return Some((Ipv4Addr::LOCALHOST, port).into());
        }
        let settings = found.network_settings?;
        let bindings = settings
            .ports
            .and_then(|mut it| it.remove(&format!("{port}/tcp"))?);
        let published = bindings.into_iter().flatten().find_map(|it| {
            let address = it.host_ip.and_then(|it| it.parse::<IpAddr>().ok());
            let address = address.filter(|it| !it.is_unspecified());
            Some(SocketAddr::new(
                address.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()),
                it.host_port?.parse().ok()?,
            ))
        });
        let mut own = settings.networks.into_iter().flatten();
        published.or_else(|| {
            own.find_map(|it| Some(SocketAddr::new(it.1.ip_address?.parse().ok()?, port)))
        })
    }
}
