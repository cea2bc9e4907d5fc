//! Reads the queues of the jobs with a `backlog` target. The acting owner asks a host of the queue's service.

use std::time::Duration;

use starling_api::{ApiError, clipped, codes};
use starling_engine::sizing::SizingInput;
use starling_engine::{Engine, JobState};
use starling_exec::{CommandOutput, Dialogue, Typed};
use starling_peer::PeerRequest;
use starling_sorted::SortedMap;
use starling_wire::sizing::TargetSource;
use starling_wire::{Epoch, JobId, TaskId};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::Cluster;
use crate::node_service::NodeService;

starling_peer::calls! { PeerRequest: pub(crate) Backlog(key: (TaskId, Epoch), source: Box<TargetSource>) -> u32; }

const READ_INTERVAL: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval after a timeout. A container runtime cannot stop a command, so those that hang would accumulate.
const TIMEOUT_PAUSE: Duration = Duration::from_secs(30);
/// Maximum output of a command that is kept, in bytes.
const MAX_OUTPUT: usize = 4_096;

fn failure(text: impl ToString) -> ApiError {
    ApiError::new(codes::IMPOSSIBLE, text.to_string())
}

/// The sum of the numbers in a command's output, if it consists of nothing else.
fn sum(output: &str) -> Option<f64> {
    let numbers = output.split_whitespace().map(|word| {
        word.parse()
            .ok()
            .filter(|it: &f64| it.is_finite() && *it >= 0.0)
    });
    numbers.reduce(|sum, number| Some(sum? + number?))?
}

impl NodeService {
    /// Reads a backlog from a task on this node.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The cast saturates.
    pub(crate) async fn backlog(
        &self,
        key: (TaskId, Epoch),
        source: TargetSource,
    ) -> Result<u32, ApiError> {
        let read = async {
            let Some(metric) = source.metric else {
                return self.count_by_command(key, source.command).await;
            };
            let stream = self
                .services
                .connect_local(key, metric.port)
                .await
                .map_err(failure)?;
            let value = starling_driver::scrape::read_from(stream, &metric).await;
            value.ok_or_else(|| {
                failure(format!(
                    "GET {} did not return {}",
                    metric.path(),
                    metric.name
                ))
            })
        };
        let items = timeout(READ_TIMEOUT, read)
            .await
            .map_err(|_| failure(format!("no answer within {READ_TIMEOUT:?}")))??;
        Ok(items.ceil() as u32)
    }

    async fn count_by_command(
        &self,
        key: (TaskId, Epoch),
        command: Vec<String>,
    ) -> Result<f64, ApiError> {
        if !self.sessions.allows {
            return Err(failure(
                "exec is disabled on the node of the service; use `metric`",
            ));
        }
        let ((typed, input), (output, mut received)) = (mpsc::channel(1), mpsc::channel(1));
        typed.send(Typed::End).await.map_err(failure)?;
        let collect = async {
            let mut streams = [Vec::new(), Vec::new()];
            while let Some(piece) = received.recv().await {
                let (stream, bytes) = match piece {
                    CommandOutput::Out(bytes) => (&mut streams[0], bytes),
                    CommandOutput::Err(bytes) => (&mut streams[1], bytes),
                };
                stream.extend(bytes);
                stream.truncate(MAX_OUTPUT);
            }
            streams.map(|it| String::from_utf8_lossy(&it).trim().to_owned())
        };
        let run = self.sessions.executors.run_interactive(
            key,
            Dialogue {
                command,
                terminal: None,
                input,
                output,
            },
        );
        let (code, [out, err]) = tokio::join!(run, collect);
        match code.map_err(failure)? {
            0 => sum(&out).ok_or_else(|| {
                failure(format!(
                    "the command printed `{}` instead of a number",
                    clipped(&out)
                ))
            }),
            code => Err(failure(format!(
                "the command exited with {code}: {}",
                clipped(if err.is_empty() { &out } else { &err })
            ))),
        }
    }
}

/// The project and the source of each job whose backlog this node reads.
fn due(engine: &Engine) -> SortedMap<JobId, (String, Box<TargetSource>)> {
    let jobs = engine.jobs().filter(|job| {
        job.state == JobState::Active
            && job.spec.sizing.has_backlog()
            && job.actor == engine.gossip().me()
            && !job.is_scaled_to_zero()
    });
    jobs.filter_map(|job| {
        Some((
            job.id,
            (job.spec.project.clone(), job.spec.sizing.source.clone()?),
        ))
    })
    .collect()
}

impl Cluster {
    /// Gives the engine the backlogs of its jobs. Never returns.
    pub async fn watch_backlogs(self) {
        let (mut readers, mut pace) = (SortedMap::new(), self.local.handle.pace());
        loop {
            pace.next(READ_INTERVAL, false).await;
            let Ok(due) = self.local.read(due).await else {
                continue;
            };
            readers.retain(|job, _| due.contains_key(job));
            for (job, source) in due {
                readers.entry(job).or_insert_with(|| {
                    AbortOnDropHandle::new(starling_spawn::spawn(
                        self.clone().watch_backlog(job, source),
                    ))
                });
            }
        }
    }

    async fn watch_backlog(self, job: JobId, (project, source): (String, Box<TargetSource>)) {
        self.local.services.settle().await;
        // Another replica is asked after each failure.
        let mut failures = 0_usize;
        loop {
            let began = tokio::time::Instant::now();
            let items = self.read_backlog(&project, source.clone(), failures).await;
            failures = failures.wrapping_add(items.is_err().into());
            self.local
                .handle
                .measure(SizingInput::Backlog(job, items.map_err(|it| it.message)));
            sleep(if began.elapsed() < READ_TIMEOUT {
                READ_INTERVAL
            } else {
                TIMEOUT_PAUSE
            })
            .await;
        }
    }

    async fn read_backlog(
        &self,
        project: &str,
        mut source: Box<TargetSource>,
        turn: usize,
    ) -> Result<u32, ApiError> {
        let tasks = self
            .local
            .services
            .endpoints(|it| it.project == project && it.name == source.service);
        let task = tasks.get(turn % tasks.len().max(1));
        let task = task.ok_or_else(|| {
            failure(format!(
                "service {} has no ready task that listens on a port",
                source.service
            ))
        })?;
        if let Some(metric) = source.metric.as_mut().filter(|it| it.port == 0) {
            metric.port = task.endpoint.ports.first().copied().unwrap_or(0);
        }
        match task.node == starling_peer::Peers::node(&self.net) {
            true => self.local.backlog(task.endpoint.key(), *source).await,
            false => {
                starling_peer::ask(&self.net, task.node, &Backlog(task.endpoint.key(), source))
                    .await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_error_message_is_not_an_empty_queue() {
        let sums = ["7\n", " 2\n3\n", "", "NOAUTH 0", "-1", "inf"].map(super::sum);
        assert_eq!(sums, [Some(7.0), Some(5.0), None, None, None, None]);
    }
}
