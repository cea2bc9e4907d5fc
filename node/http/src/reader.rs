//! Reads pasted files, one at a time.
//!
//! The readers have a budget, but a fault in one of them must not end the daemon. So a child process with limits reads
//! each file first. Reading pasted text is deterministic, so the daemon can then do the same within those limits.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Deserialize as _;
use starling_api::{ApiError, DeployRequest, codes};
use starling_deploy::source::{Draft, Needs, Source};
use starling_deploy::{Asked, ClusterState, DeployError};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::Mutex;

use crate::extract::MAX_BODY;

/// The name of a pasted file in messages.
const FILE_NAME: &str = "file";
/// The internal command that calls [`trial_main`].
const COMMAND: &str = "read-file";
/// Maximum memory of the child, in bytes.
const MAX_MEMORY: u64 = 128 << 20;
/// Maximum CPU time of the child, in seconds.
const MAX_CPU: u64 = 10;
/// Maximum size of the cluster's state as JSON, in bytes.
const MAX_STATE: u64 = 16 << 20;
/// The child's stack, in bytes. It is half that of the daemon's threads.
const STACK: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct Reader {
    /// The `starling` program. Without it, there is no trial.
    program: Option<PathBuf>,
    turn: Arc<Mutex<()>>,
}

impl Reader {
    pub(crate) fn new(program: Option<PathBuf>) -> Self {
        let turn = Arc::default();
        Self { program, turn }
    }

    /// The parts of the cluster's state that a file may build on.
    pub(crate) async fn needs(&self, request: &Arc<DeployRequest>) -> Result<Needs, ApiError> {
        let (own, state) = (Arc::clone(request), ClusterState::default());
        self.run((request, Some(&state)), move || needs(&own)).await
    }

    /// Follows [`Reader::needs`]. The inner error is a problem of the file.
    pub(crate) async fn read(
        &self,
        request: &Arc<DeployRequest>,
        state: ClusterState,
    ) -> Result<Result<Source, DeployError>, ApiError> {
        let (own, state) = (Arc::clone(request), Arc::new(state));
        let (tried, own_state) = ((state.size() > 0).then_some(&*state), Arc::clone(&state));
        self.run((request, tried), move || parse(&own, &own_state))
            .await
    }

    /// Runs `work`, after a trial with the state if one is given.
    async fn run<T: Send + 'static>(
        &self,
        (request, state): (&DeployRequest, Option<&ClusterState>),
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        if let Some((program, state)) = self.program.as_ref().zip(state) {
            let has_passed = trial(program, request, state).await.map_err(|error| {
                ApiError::new(
                    codes::UNAVAILABLE,
                    format!("cannot start the file reader: {error}"),
                )
                .with_remedy("retry, or run `starling apply`")
            })?;
            if !has_passed {
                let text = format!(
                    "the file could not be read within {} MiB and {MAX_CPU} s of CPU time",
                    MAX_MEMORY >> 20
                );
                return Err(ApiError::new(codes::INVALID, text)
                    .with_remedy("apply fewer jobs at a time, or run `starling apply`"));
            }
        }
        // The turn lasts while the reader runs, even if the client disconnects.
        let read = starling_spawn::spawn_blocking(move || (work(), drop(turn)).0);
        read.await
            .map_err(|error| ApiError::internal(error.to_string()))
    }
}

fn draft(request: &DeployRequest) -> (Draft, Asked<'_>) {
    let asked = Asked {
        project: request.project.as_deref().filter(|name| !name.is_empty()),
        on: request.on.as_deref().filter(|name| !name.is_empty()),
        ignore: &request.ignore,
        pasted: true,
        ..Asked::default()
    };
    (
        Draft::of_text(
            FILE_NAME,
            request.text.trim_start_matches('\u{feff}'),
            asked,
        ),
        asked,
    )
}

fn needs(request: &DeployRequest) -> Needs {
    let (draft, asked) = draft(request);
    draft.needs(asked, request.prune)
}

fn parse(request: &DeployRequest, state: &ClusterState) -> Result<Source, DeployError> {
    let (draft, asked) = draft(request);
    draft.parse(Asked {
        cluster: Some(state),
        ..asked
    })
}

/// Returns whether a child accepted or refused the file within its limits. Dropping the future kills the child.
async fn trial(program: &Path, request: &DeployRequest, state: &ClusterState) -> io::Result<bool> {
    let mut command = Command::new(program);
    command.arg(COMMAND).kill_on_drop(true);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // The exit status shows if the child did not get the request.
        let _ = input.write_all(&serde_json::to_vec(request)?).await;
        if state.size() > 0 {
            let _ = input.write_all(&serde_json::to_vec(state)?).await;
        }
    }
    Ok(child.wait().await?.success())
}

/// Limits this process to `factor` times the memory and the CPU time for reading a file.
pub fn limit_process(factor: u64) -> io::Result<()> {
    for (resource, limit) in [
        (Resource::Data, factor * MAX_MEMORY),
        (Resource::Cpu, factor * MAX_CPU),
        (Resource::Core, 0),
    ] {
        let limit = Some(
            getrlimit(resource)
                .maximum
                .map_or(limit, |it| it.min(limit)),
        );
        setrlimit(
            resource,
            Rlimit {
                current: limit,
                maximum: limit,
            },
        )?;
    }
    Ok(())
}

/// The child. It limits itself, reads the request and any state from standard input, and discards the result.
pub fn trial_main() -> io::Result<()> {
    limit_process(1)?;
    let mut input = Vec::new();
    io::stdin()
        .take(2 * MAX_BODY as u64 + MAX_STATE)
        .read_to_end(&mut input)?;
    let mut values = serde_json::Deserializer::from_slice(&input);
    let request = DeployRequest::deserialize(&mut values)?;
    let state = values.into_iter().next().transpose()?.unwrap_or_default();
    let thread = std::thread::Builder::new().stack_size(STACK);
    let reading = thread.spawn(move || {
        drop(needs(&request));
        drop(parse(&request, &state));
    })?;
    reading
        .join()
        .map_err(|_| io::Error::other("the reader failed"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_daemon_reads_only_a_file_that_its_child_has_survived() {
        let read = async |program: &str| {
            let request = Arc::new(DeployRequest::new("command = ['true']"));
            let reader = Reader::new(Some(program.into()));
            reader.needs(&request).await.map_err(|error| error.code)?;
            let read = reader.read(&request, ClusterState::default()).await;
            read.map(|source| source.unwrap().wanted.jobs.len())
                .map_err(|error| error.code)
        };
        assert_eq!(read("true").await, Ok(1));
        assert_eq!(read("false").await.unwrap_err(), codes::INVALID);
        assert_eq!(read("/nonexistent").await.unwrap_err(), codes::UNAVAILABLE);
    }
}
