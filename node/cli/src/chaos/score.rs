//! Measures the recovery from a crash, and compares it with the prediction.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use serde::Serialize;
use starling_api::text::{qualified, span};
use starling_api::whatif::{Experiment, PredictedOutcome, Question, Snapshot};
use starling_api::{Client, NodeState, TaskState, TaskView};
use tokio::time::{sleep, timeout};

use crate::error::CliError;
use crate::output::{Style, Tone};
use crate::table::Rows;
use crate::whatif::predict;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time for one query. One that goes to a crashed owner gets no response.
const POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// Times in milliseconds after the crash. A time is missing if the event does not happen during the fault.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Score {
    predicted_ms: Option<u64>,
    measured_ms: Option<u64>,
}

/// A job that loses tasks, or is predicted to be down for another reason.
#[derive(Debug, Serialize)]
struct JobScore {
    job: String,
    id: String,
    /// Number of its tasks before the crash.
    tasks: usize,
    /// The indices of those on the crashed nodes.
    lost: Vec<u32>,
    /// The time until all of them are ready on other nodes.
    recovery: Score,
    /// The predicted reason why they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Scorecard {
    /// The IDs of the crashed nodes.
    nodes: BTreeSet<String>,
    /// The time until the first of them is marked dead.
    detection: Score,
    jobs: Vec<JobScore>,
}

impl Scorecard {
    /// Predicts a power failure of these nodes. Returns `None` after Ctrl-C.
    pub(super) async fn predict(
        client: &Client,
        nodes: BTreeSet<String>,
    ) -> Result<Option<Self>, CliError> {
        let me = client.health().await?.node;
        if nodes.contains(&me.id) {
            return Err(CliError::Usage(format!(
                "node {} would crash, so it cannot measure the recovery; use another node, or name one task",
                me.label()
            )));
        }
        let snapshot = client.snapshot().await?;
        let lost = snapshot
            .nodes
            .iter()
            .filter(|node| nodes.contains(&node.id));
        let targets = lost.map(|node| node.name.clone()).collect();
        let question = Question::Down {
            targets,
            killed: false,
        };
        let experiment = Experiment { snapshot, question };
        let outcome = predict(&experiment)
            .await?
            .map(|it| it.outcome.unwrap_or_default());
        Ok(outcome.map(|outcome| Self::new(nodes, &experiment.snapshot, &outcome)))
    }

    fn new(nodes: BTreeSet<String>, snapshot: &Snapshot, outcome: &PredictedOutcome) -> Self {
        let predicted = |predicted_ms| Score {
            predicted_ms,
            measured_ms: None,
        };
        let jobs = snapshot.jobs.iter().map(|job| {
            let [project, name] =
                [&job.spec.project, &job.spec.name].map(|it| it.as_deref().unwrap_or_default());
            let label = qualified(project, name).unwrap_or_else(|| job.id.clone());
            let lost = job
                .tasks
                .iter()
                .filter(|task| outcome.lost.contains(&task.node));
            let is_ours =
                |task: &str| task == label || task.rsplit_once('.').is_some_and(|it| it.0 == label);
            let moves = outcome.moves.iter().filter(|it| is_ours(&it.task));
            let outage = outcome.down.iter().find(|it| it.job == label);
            JobScore {
                id: job.id.clone(),
                tasks: job.tasks.len(),
                lost: lost.map(|task| task.index).collect(),
                recovery: predicted(
                    moves
                        .map(|it| it.ready_ms)
                        .max()
                        .filter(|_| outage.is_none()),
                ),
                reason: outage.map(|it| it.reason.clone()),
                job: label,
            }
        });
        Self {
            nodes,
            detection: predicted(outcome.detected_ms),
            jobs: jobs
                .filter(|job| !job.lost.is_empty() || job.reason.is_some())
                .collect(),
        }
    }

    /// Watches the cluster until it has recovered, or for the `length` of a fault that begins now.
    pub(super) async fn measure(&mut self, client: &Client, length: Duration) {
        let (began, nodes) = (Instant::now(), &self.nodes);
        let detection = self.detection.measure(began, async || {
            let all = client.nodes().await.map(|it| it.items).unwrap_or_default();
            all.iter()
                .any(|node| node.state == NodeState::Dead && nodes.contains(&node.id))
        });
        let jobs = self
            .jobs
            .iter_mut()
            .filter(|job| !job.lost.is_empty())
            .map(|job| {
                let (id, lost) = (&job.id, &job.lost);
                job.recovery.measure(began, async move || {
                    client.job(id).await.is_ok_and(|job| {
                        let mut tasks = job.tasks.iter().filter(|task| lost.contains(&task.index));
                        tasks.all(|task| has_recovered(task, nodes))
                    })
                })
            });
        // Scores that are still open at the end of the fault stay empty.
        let _ = timeout(length, async { tokio::join!(detection, join_all(jobs)) }).await;
    }

    pub(super) fn render(&self, length: Duration, style: Style) -> String {
        let late = format!("not within {}", span(millis(length)));
        let mut rows = Rows::new(&["MEASURE", "LOST TASKS", "MEASURED", "~PREDICTED"]);
        let mut row =
            |name: String, lost: String, score: Score, reason: Option<&str>, missing: &str| {
                let never =
                    || reason.map_or_else(|| "never".to_owned(), |it| format!("stays down: {it}"));
                let measured = score.measured_ms.map_or_else(|| missing.to_owned(), span);
                rows.row(
                    Tone::Plain,
                    [
                        name,
                        lost,
                        measured,
                        score.predicted_ms.map_or_else(never, span),
                    ],
                );
            };
        row(
            "detection time".to_owned(),
            String::new(),
            self.detection,
            None,
            &late,
        );
        for job in &self.jobs {
            let lost = format!("{} of {}", job.lost.len(), job.tasks);
            row(
                format!("recovery of {}", job.job),
                lost,
                job.recovery,
                job.reason.as_deref(),
                if job.lost.is_empty() {
                    "not measured"
                } else {
                    &late
                },
            );
        }
        rows.render(style)
    }
}

impl Score {
    /// Waits until the condition holds, and records the time.
    async fn measure(&mut self, began: Instant, holds: impl AsyncFn() -> bool) {
        while timeout(POLL_TIMEOUT, holds()).await != Ok(true) {
            sleep(POLL_INTERVAL).await;
        }
        self.measured_ms = Some(millis(began.elapsed()));
    }
}

fn has_recovered(task: &TaskView, crashed: &BTreeSet<String>) -> bool {
    let is_elsewhere = task
        .node
        .as_ref()
        .is_some_and(|node| !crashed.contains(&node.id));
    let is_ready = task.state == TaskState::Running && task.ready != Some(false);
    task.state == TaskState::Succeeded || (is_elsewhere && is_ready)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
