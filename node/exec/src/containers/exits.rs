//! Determines whether a container exited by itself or was stopped by a runtime shutdown.
//!
//! Without `live-restore`, Docker stops its containers on shutdown with their stop signals. A container that handles
//! the signal exits with 0, as if it had finished. The runtime's event history distinguishes the two cases: it contains
//! the exits that the runtime saw, and is lost when the runtime restarts.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use bollard::errors::Error;
use bollard::models::{ContainerState, ContainerStateStatusEnum as Status, EventMessage};
use bollard::query_parameters::{
    EventsOptions, InspectContainerOptions, KillContainerOptions, WaitContainerOptions,
};
use futures::{StreamExt, TryStreamExt};
use starling_wire::Outcome;
use tokio::time::sleep;

use super::client::{RuntimeClient, is_missing, is_response, is_unparsable};
use super::labels::Labels;

/// Delay between polls for state that the runtime may report late.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The exit code after SIGKILL.
const KILLED: i32 = 137;
/// Podman's exit code of a container whose monitor, conmon, has ended without recording one.
const UNRECORDED: i32 = -1;
/// Number of polls for state that the runtime may report late.
const MAX_POLLS: u32 = 5;
/// Number of polls for the restart of a manually stopped container (five seconds in total).
const MAX_RESTART_POLLS: u32 = 25;
/// Size of the runtime's event history. A full history may have dropped events.
const EVENT_HISTORY_SIZE: usize = 256;

/// The result of inspecting a container.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// `None` if the response cannot be parsed.
    pub(super) state: Option<ContainerState>,
    /// `None` if the labels are incomplete.
    pub(super) labels: Option<Labels>,
    /// PID of the main process, or 0 if it is not visible on this system.
    pub(super) pid: u32,
    /// Its present name.
    pub(super) name: String,
}

impl Found {
    fn running(&self) -> Option<bool> {
        self.state.as_ref().and_then(|state| state.running)
    }

    pub(super) fn runs(&self) -> bool {
        self.running() == Some(true)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.running() == Some(false)
    }

    /// Whether the container is running or has an exit to report: one that is `known`, or that happened during this
    /// boot.
    pub(super) fn is_worth_keeping(&self, boot: &str, known: bool) -> bool {
        let Some(state) = &self.state else {
            return true;
        };
        match state.status {
            Some(Status::RUNNING | Status::PAUSED | Status::RESTARTING) => true,
            // A clean machine shutdown may have stopped the container before it had finished.
            Some(Status::EXITED) => {
                known
                    || self
                        .labels
                        .as_ref()
                        .is_some_and(|labels| labels.boot == boot)
            }
            _ => false,
        }
    }
}

/// The exit status of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exit {
    code: i32,
    out_of_memory: bool,
}

impl Exit {
    /// Whether the runtime does not know how the container has ended.
    pub(super) fn is_unrecorded(self, client: &RuntimeClient) -> bool {
        client.is_podman() && self.code == UNRECORDED
    }

    /// The corresponding task outcome.
    pub(super) const fn outcome(self) -> Outcome {
        match self.code {
            // A child may have been OOM-killed while the task itself recovered.
            0 => Outcome::Exited(0),
            _ if self.out_of_memory => Outcome::OutOfMemory,
            code => Outcome::Exited(code),
        }
    }
}

/// The result of waiting for a container.
#[derive(Debug)]
pub(super) enum WaitResult {
    Exit(Exit),
    /// The container exited and was restarted externally.
    Restarted,
    /// The runtime has no such container.
    Missing,
    /// The runtime does not respond.
    Unreachable,
}

/// The cause of an exit that this daemon did not request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Itself,
    /// The runtime shut down, or a user stopped the container while no daemon was watching.
    Runtime,
    /// The container was restarted externally and is running again.
    None,
}

/// Inspects a container of `node`.
pub(super) async fn inspect(
    client: &RuntimeClient,
    name: &str,
    node: &str,
) -> Result<Found, Error> {
    let container = client
        .docker
        .inspect_container(name, None::<InspectContainerOptions>)
        .await;
    match container {
        Ok(container) => {
            let config = container.config.unwrap_or_default();
            let state = container.state.unwrap_or_default();
            let pid = state.pid.and_then(|pid| u32::try_from(pid).ok());
            let id = container.id.unwrap_or_default();
            Ok(Found {
                pid: pid.filter(|pid| is_process_of(*pid, &id)).unwrap_or(0),
                name: container
                    .name
                    .unwrap_or_default()
                    .trim_start_matches('/')
                    .to_owned(),
                state: Some(state),
                labels: Labels::read(&config.labels.unwrap_or_default(), node),
            })
        }
        Err(error) if is_unparsable(&error) => Ok(Found::default()),
        Err(error) => Err(error),
    }
}

/// Whether a process is in this container's control group. A runtime in another PID namespace reports unrelated PIDs.
pub(super) fn is_process_of(pid: u32, id: &str) -> bool {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"));
    !id.is_empty() && groups.is_ok_and(|groups| groups.contains(id))
}

pub(super) async fn state_of(client: &RuntimeClient, name: &str) -> Result<ContainerState, Error> {
    let container = client
        .docker
        .inspect_container(name, None::<InspectContainerOptions>)
        .await?;
    Ok(container.state.unwrap_or_default())
}

/// Whether a container runs although it has exited before, as after an external restart.
pub(super) async fn runs_again(client: &RuntimeClient, name: &str) -> bool {
    let state = state_of(client, name).await.unwrap_or_default();
    // Until the first exit, the time is in the year 1.
    let finished = state.finished_at.and_then(|at| at.parse().ok());
    state.running == Some(true) && finished > Some(jiff::Timestamp::UNIX_EPOCH)
}

/// The container's stop signal, SIGTERM by default.
pub(super) async fn stop_signal(client: &RuntimeClient, name: &str) -> String {
    let container = client
        .docker
        .inspect_container(name, None::<InspectContainerOptions>)
        .await;
    let config = container.ok().and_then(|container| container.config);
    config
        .and_then(|config| config.stop_signal)
        .filter(|signal| !signal.is_empty())
        .unwrap_or_else(|| "SIGTERM".to_owned())
}

pub(super) async fn signal(client: &RuntimeClient, name: &str, signal: &str) {
    let options = KillContainerOptions {
        signal: signal.to_owned(),
    };
    // The container may have exited already. The waiting worker detects an unreachable runtime.
    if let Err(error) = client.docker.kill_container(name, Some(options)).await {
        tracing::debug!(container = %name, %error, "cannot signal container");
    }
}

/// Waits for a container to exit and reads its exit status.
pub(super) async fn exit_of(client: &RuntimeClient, name: &str) -> WaitResult {
    let options = WaitContainerOptions {
        condition: "not-running".to_owned(),
    };
    let mut waited = std::pin::pin!(client.docker.wait_container(name, Some(options)));
    let wait_code = match waited.next().await {
        Some(Ok(response)) => response.status_code,
        Some(Err(Error::DockerContainerWaitError { code, .. })) => code,
        Some(Err(error)) if is_missing(&error) => return WaitResult::Missing,
        Some(Err(_)) | None => return WaitResult::Unreachable,
    };
    let state = match state_of(client, name).await {
        Ok(state) => state,
        Err(error) if is_missing(&error) => return WaitResult::Missing,
        // The container has exited even if its state cannot be parsed.
        Err(error) if is_unparsable(&error) => ContainerState {
            exit_code: Some(wait_code),
            ..ContainerState::default()
        },
        Err(_) => return WaitResult::Unreachable,
    };
    if state.running == Some(true) {
        sleep(POLL_INTERVAL).await;
        return WaitResult::Restarted;
    }
    let code = state.exit_code.and_then(|code| i32::try_from(code).ok());
    let mut killed = state.oom_killed == Some(true);
    // The runtime may learn of an OOM kill shortly after the exit.
    for _ in 0..MAX_POLLS {
        if killed || code != Some(KILLED) {
            break;
        }
        sleep(POLL_INTERVAL).await;
        let now = state_of(client, name).await.unwrap_or_default();
        if now.running == Some(true) {
            return WaitResult::Restarted;
        }
        killed = now.oom_killed == Some(true);
    }
    WaitResult::Exit(Exit {
        code: code.unwrap_or(-1),
        out_of_memory: killed,
    })
}

/// Determines why a container exited. `watched` is true if it was seen running until the exit. Fails if the runtime
/// does not respond.
pub(super) async fn cause(
    client: &RuntimeClient,
    name: &str,
    watched: bool,
) -> Result<Cause, Error> {
    if !client.stops_containers {
        return Ok(Cause::Itself);
    }
    // A runtime that is shutting down still serves open connections, but accepts no new ones.
    let fresh = client.reconnect()?;
    for _ in 0..MAX_POLLS {
        let events = match event_history(&fresh, Some(name)).await {
            Ok(events) => events,
            // The runtime is up but does not provide events.
            Err(error) if is_response(&error) => return Ok(Cause::Itself),
            Err(error) => return Err(error),
        };
        // After a crash, the next runtime stops the containers that it finds, and may answer a request that began before.
        let is_start = |event: &EventMessage| event.action.as_deref() == Some("start");
        if !events.iter().any(is_start) && has_all_events(&fresh).await? {
            return Ok(Cause::Runtime);
        }
        match last_exit(&events) {
            Some(Initiator::Itself) => return Ok(Cause::Itself),
            Some(Initiator::Manual) if !watched => return Ok(Cause::Runtime),
            Some(Initiator::Manual) => {
                // This may be a restart, which takes a while on a busy runtime.
                for _ in 0..MAX_RESTART_POLLS {
                    sleep(POLL_INTERVAL).await;
                    if state_of(&fresh, name).await?.running == Some(true) {
                        return Ok(Cause::None);
                    }
                }
                return Ok(Cause::Itself);
            }
            // The container was restarted before its events were read.
            None if state_of(&fresh, name).await?.running == Some(true) => return Ok(Cause::None),
            None => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(match has_all_events(&fresh).await? {
        true => Cause::Runtime,
        false => Cause::Itself,
    })
}

/// Whether the history certainly has all events since the runtime's start.
async fn has_all_events(client: &RuntimeClient) -> Result<bool, Error> {
    match event_history(client, None).await {
        Err(error) if !is_response(&error) => Err(error),
        events => Ok(events.is_ok_and(|events| events.len() < EVENT_HISTORY_SIZE)),
    }
}

/// The initiator of a container's exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Initiator {
    Itself,
    Manual,
}

/// The initiator of the last exit in `events`. An exit is manual if the container was signalled since its start.
fn last_exit(events: &[EventMessage]) -> Option<Initiator> {
    let (mut by, mut end) = (Initiator::Itself, None);
    for event in events {
        match event.action.as_deref() {
            Some("start") => (by, end) = (Initiator::Itself, None),
            // The runtime may record an exit before the signal that caused it. Exited containers are never signalled.
            Some("kill") => (by, end) = (Initiator::Manual, end.map(|_| Initiator::Manual)),
            Some("die") => end = Some(by),
            _ => {}
        }
    }
    end
}

/// The runtime's start, kill and exit events for one container, or all its events if `name` is `None`.
#[allow(clippy::disallowed_methods)] // Event times use the machine's wall clock.
async fn event_history(
    client: &RuntimeClient,
    name: Option<&str>,
) -> Result<Vec<EventMessage>, Error> {
    let until = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let until = until.unwrap_or_default();
    let filters = name.map(|name| {
        let events = ["start", "kill", "die"].map(str::to_owned).to_vec();
        HashMap::from([
            ("container".to_owned(), vec![name.to_owned()]),
            ("event".to_owned(), events),
        ])
    });
    let options = EventsOptions {
        since: Some("1".to_owned()),
        until: Some(format!("{}.{:09}", until.as_secs(), until.subsec_nanos())),
        filters,
    };
    let events = client.docker.events(Some(options));
    events.take(EVENT_HISTORY_SIZE).try_collect().await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use starling_wire::{JobId, TaskId};

    #[test]
    fn exit_statuses_map_to_outcomes() {
        let outcome = |code, out_of_memory| {
            let exit = Exit {
                code,
                out_of_memory,
            };
            exit.outcome()
        };
        assert_eq!(outcome(7, false), Outcome::Exited(7));
        assert_eq!(outcome(137, true), Outcome::OutOfMemory);
        // A child was OOM-killed and the task recovered.
        assert_eq!(outcome(0, true), Outcome::Exited(0));
    }

    #[test]
    fn containers_that_never_ran_or_were_stopped_by_a_reboot_are_discarded() {
        let task = TaskId {
            job: JobId(7),
            index: 3,
        };
        for (status, boot, known, kept) in [
            (Status::RUNNING, "now", false, true),
            (Status::RUNNING, "then", false, true),
            (Status::EXITED, "now", false, true),
            (Status::EXITED, "then", true, true),
            (Status::EXITED, "then", false, false),
            (Status::CREATED, "now", false, false),
            (Status::DEAD, "now", false, false),
        ] {
            let found = Found {
                state: Some(ContainerState {
                    status: Some(status),
                    exit_code: Some(0),
                    ..ContainerState::default()
                }),
                pid: 0,
                name: String::new(),
                labels: Some(Labels {
                    name: None,
                    options: starling_wire::options::ContainerOptions::default(),
                    key: (task, 1),
                    grace: Duration::ZERO,
                    boot: boot.to_owned(),
                    note: Vec::new(),
                    networks: Vec::new(),
                    is_member: false,
                }),
            };
            assert_eq!(found.is_worth_keeping("now", known), kept, "{found:?}");
        }
        // A container in an unknown state is never removed.
        assert!(Found::default().is_worth_keeping("now", false));
    }

    #[test]
    fn the_last_exit_determines_the_initiator() {
        let end = |actions: &[&str]| {
            let events: Vec<_> = actions
                .iter()
                .map(|action| EventMessage {
                    action: Some((*action).to_owned()),
                    ..EventMessage::default()
                })
                .collect();
            last_exit(&events)
        };
        assert_eq!(end(&["start", "die"]), Some(Initiator::Itself));
        assert_eq!(end(&["start", "kill", "die"]), Some(Initiator::Manual));
        assert_eq!(end(&["start", "die", "kill"]), Some(Initiator::Manual));
        assert_eq!(
            end(&["kill", "die", "start", "die"]),
            Some(Initiator::Itself)
        );
        assert_eq!(end(&["kill", "die", "start"]), None);
        // Older events have been dropped from the history.
        assert_eq!(end(&["die"]), Some(Initiator::Itself));
    }
}
