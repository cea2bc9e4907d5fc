//! Changes the CPU weight and the limits of a running container.

use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{ContainerUpdateBody, HostConfig};
use starling_runner::launch::TaskLimits;
use starling_runner::oom_score;
use starling_runner::runner::Key;
use tokio::sync::watch;
use tokio::time::timeout;

use super::client::{Capabilities, RuntimeClient, describe_error};
use super::{Containers, create};

/// Delay before a failed update is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The value that removes a CPU quota or a swap limit.
const UNLIMITED: i64 = -1;
/// Runtimes cannot remove a memory limit, so it is raised to this many bytes.
const MAX_MEMORY: i64 = 1 << 60;

impl Containers {
    /// Requests new limits, which apply as soon as the container runs. Requests that wait are merged.
    pub(crate) fn resize(&self, key: Key, limits: TaskLimits) {
        if let Some(entry) = self.shared.tracked.lock().get(&key) {
            entry.limits.send_if_modified(|wanted| {
                let limits = limits.after(*wanted);
                wanted.replace(limits) != Some(limits)
            });
        }
    }
}

/// Applies the requested limits and each change of them, and retries after failures.
pub(super) async fn follow(
    client: &RuntimeClient,
    name: &str,
    mut wanted: watch::Receiver<Option<TaskLimits>>,
) -> ! {
    let mut has_warned = false;
    loop {
        let limits = *wanted.borrow_and_update();
        let result = match limits {
            Some(limits) => update(client, name, limits).await,
            None => Ok(()),
        };
        let changed = match result {
            Ok(()) => wanted.changed().await,
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    let error = describe_error(&error);
                    tracing::warn!(%name, %error, "cannot resize a container; retrying (an older Podman cannot update containers)");
                }
                let changed = timeout(RETRY_DELAY, wanted.changed()).await;
                changed.unwrap_or(Ok(()))
            }
        };
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn update(client: &RuntimeClient, name: &str, limits: TaskLimits) -> Result<(), Error> {
    let container = client.docker.inspect_container(name, None).await?;
    let mut present = container.host_config.unwrap_or_default();
    // Podman derives this value from the quota, so it does not indicate a fixed limit.
    if client.is_podman() {
        present.nano_cpus = None;
    }
    let body = body(limits, &present, client.can);
    if body != ContainerUpdateBody::default() {
        client.docker.update_container(name, body).await?;
    }
    // This comes last, because systemd rewrites the group's files at an update.
    let pid = container
        .state
        .and_then(|state| u32::try_from(state.pid?).ok());
    if let Some((pid, id)) = pid.zip(container.id) {
        // The kernel may reclaim memory before the write returns.
        let throttle = move || limits.throttle.apply_to_container(pid, &id);
        let _ = starling_spawn::spawn_blocking(throttle).await;
    }
    Ok(())
}

/// The settings that differ from the `present` ones.
fn body(limits: TaskLimits, present: &HostConfig, can: Capabilities) -> ContainerUpdateBody {
    let mut body = ContainerUpdateBody::default();
    let is_best_effort = present.oom_score_adj == Some(oom_score::BEST_EFFORT.into());
    let shares = create::shares(Some(limits.cpu_request), is_best_effort, can);
    body.cpu_shares = shares.filter(|_| shares != present.cpu_shares);
    let quota = limits.cpu_limit.map(|millis| create::quota(millis, can));
    // Such a limit cannot be removed, and excludes a quota.
    if let Some(nanos) = present.nano_cpus.filter(|nanos| *nanos > 0) {
        let wanted = quota.map(|quota| quota * 1_000_000_000 / create::CPU_PERIOD);
        body.nano_cpus = wanted.filter(|wanted| *wanted != nanos);
    } else if can.limit_cpu && quota != present.cpu_quota.filter(|quota| *quota > 0) {
        body.cpu_quota = quota.or(Some(UNLIMITED));
        body.cpu_period = Some(create::CPU_PERIOD);
    }
    let wanted = limits.memory_limit.and_then(|it| i64::try_from(it).ok());
    let wanted = wanted.map_or(MAX_MEMORY, |bytes| bytes.min(MAX_MEMORY));
    if let Some(memory) = present.memory.filter(|bytes| (1..wanted).contains(bytes)) {
        // The swap limit includes the memory, and grows by the same amount.
        let swap = present.memory_swap.filter(|both| *both > 0);
        body.memory = Some(wanted);
        body.memory_swap =
            Some(swap.map_or(UNLIMITED, |both| both.saturating_add(wanted - memory)));
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_has_only_the_changes_and_never_lowers_the_memory_limit() {
        let can = Capabilities {
            limit_cpu: true,
            limit_memory: true,
            limit_pids: true,
            cgroups: None,
            use_own_slice: false,
            relabel: false,
            processors: 2,
        };
        let limited = HostConfig {
            cpu_shares: Some(1_024),
            cpu_quota: Some(100_000),
            memory: Some(64),
            memory_swap: Some(70),
            ..HostConfig::default()
        };
        let changes = |present, request, cpu, memory| {
            let body = body(TaskLimits::new(request, cpu, memory), present, can);
            [
                body.cpu_shares,
                body.cpu_quota,
                body.memory,
                body.memory_swap,
            ]
        };
        assert_eq!(changes(&limited, 1_000, Some(1_000), Some(32)), [None; 4]);
        assert_eq!(
            changes(&limited, 500, Some(8_000), Some(100)),
            [512, 200_000, 100, 106].map(Some)
        );
        assert_eq!(
            changes(&limited, 500, None, None),
            [512, UNLIMITED, MAX_MEMORY, MAX_MEMORY + 6].map(Some)
        );
        let best_effort = HostConfig {
            oom_score_adj: Some(oom_score::BEST_EFFORT.into()),
            memory: Some(0),
            ..HostConfig::default()
        };
        assert_eq!(
            changes(&best_effort, 500, None, Some(100)),
            [Some(2), None, None, None]
        );
    }
}
