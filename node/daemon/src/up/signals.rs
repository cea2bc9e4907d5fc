//! The conditions that stop a daemon: signals, and a refused first join.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use starling_cli::CliError;
use starling_driver::driver::JoinState;
use starling_driver::faults::Faults;
use starling_engine::Command;
use starling_local::handle::Handle;
use starling_services::Directory;
use starling_sorted::SortedMap;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::readiness;

/// Time after a refused first join in which another member may still admit the node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a shutdown waits for the connections that this node forwards.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for a signal, and then for the graceful shutdown. A second signal exits at once. SIGHUP stops the daemon but
/// not its tasks, and SIGUSR2 reloads it.
pub(super) async fn until_left(
    mut driver: tokio::task::JoinHandle<ExitCode>,
    handle: Handle,
    faults: Faults,
    directory: Directory,
    data_dir: &Path,
) -> Result<ExitCode, CliError> {
    let cannot = |error| CliError::Other(format!("cannot wait for signals: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
    let mut hang_up = signal(SignalKind::hangup()).map_err(cannot)?;
    let mut reload = signal(SignalKind::user_defined2()).map_err(cannot)?;
    let exe = starling_driver::reload::installed_program()?;
    // Only now, because a signal without its handler would end the process.
    let reload_error = handle.notes().reload_error.clone();
    readiness::end_reload(data_dir, reload_error.as_deref());
    readiness::report_ready();
    let (mut asked, mut keeps_tasks) = (false, false);
    loop {
        tokio::select! {
            ended = &mut driver => {
                return match ended {
                    Ok(code) if code == ExitCode::SUCCESS && !asked && !keeps_tasks => {
                        Ok(leave_status())
                    }
                    Ok(code) => Ok(code),
                    Err(error) => Err(CliError::Other(format!("the daemon failed: {error}"))),
                };
            }
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = reload.recv() => {
                if let Err(error) = starling_driver::reload::check(exe).await {
                    tracing::error!(%error, "reload refused; the previous program and configuration keep running");
                    handle.notes().reload_error = Some(error.to_string());
                    readiness::end_reload(data_dir, Some(&error.to_string()));
                    continue;
                }
                tracing::info!("reloading; tasks keep running");
                keeps_tasks = true;
                handle.restart().await;
                continue;
            }
            _ = hang_up.recv() => {
                tracing::info!("exiting; tasks keep running, and the next start adopts them");
                keeps_tasks = true;
                handle.end().await;
                continue;
            }
        }
        if asked {
            tracing::warn!(
                "second signal received, exiting now; tasks keep running, and the next start adopts them"
            );
            std::process::exit(130);
        }
        asked = true;
        faults.leave();
        tracing::info!(
            "leaving: services move to other nodes, and other tasks are stopped; signal again to exit at once"
        );
        starling_spawn::spawn(leave(handle.clone(), directory.clone()));
    }
}

/// The exit status after `starling leave`. The systemd unit chooses one for which it does not restart the daemon.
fn leave_status() -> ExitCode {
    let status = std::env::var("STARLING_LEAVE_STATUS").ok();
    ExitCode::from(status.and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Begins to leave. A node without tasks is gone at once, so requests through its ingress or proxies first get time to finish.
async fn leave(handle: Handle, directory: Directory) {
    let finished = async {
        while !directory.totals().await.tasks.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(CONNECTIONS_TIMEOUT, finished).await;
    // An error means that the driver has ended already.
    let _ = handle.command(Command::Leave).await;
}

/// Returns an error if a new node's first join is refused and no member admits it. Calls `joined` once a member does.
/// Until then, logs why each member is unreachable.
pub(super) async fn refused(
    mut joining: watch::Receiver<JoinState>,
    fresh_join: bool,
    joined: impl Fn(),
) -> CliError {
    if !fresh_join {
        std::future::pending::<()>().await;
    }
    let mut logged = SortedMap::new();
    loop {
        let state = joining.borrow_and_update().clone();
        if state.linked {
            tracing::info!("admitted to the cluster");
            joined();
            std::future::pending::<()>().await;
        }
        for (node, error) in state.unreachable {
            if logged.insert(node, error.clone()).as_ref() != Some(&error) {
                tracing::warn!(node = %node.short(), %error, "cannot reach a member to join the cluster; retrying");
            }
        }
        if let Some(reason) = state.refused {
            tokio::time::sleep(JOIN_TIMEOUT).await;
            if !joining.borrow().linked {
                return CliError::Other(format!(
                    "--join: the cluster did not admit this node: {reason}; get a new token with `starling token` \
                     on a member"
                ));
            }
        } else if joining.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
