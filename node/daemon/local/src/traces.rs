//! OpenTelemetry traces of jobs: one span per job, with a child span for each step of its tasks. Spans are derived from
//! the acting owner's events and sent to a collector as OTLP/JSON, which needs no library.

use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use starling_api::{Event, EventKind, TaskState};
use starling_sorted::SortedMap;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Capacity of the event queue.
const QUEUE_CAPACITY: usize = 8_192;
/// Spans are sent when a batch has this size, or when its first span has waited for [`BATCH_DELAY`].
const BATCH: usize = 500;
const BATCH_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of open spans. At the limit, all open spans are discarded.
const MAX_OPEN_SPANS: usize = 100_000;

/// Exports events to a collector. Events are dropped while the queue is full.
#[derive(Clone, Debug)]
pub struct Tracer(mpsc::Sender<(Event, Option<TaskState>)>);

impl Tracer {
    /// Sends to the collector at `url`, for example `http://localhost:4318`.
    pub fn start(url: &str, node: &str) -> Self {
        let (events, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let url = format!("{}/v1/traces", url.trim_end_matches('/'));
        starling_spawn::spawn(export(url, node.to_owned(), receiver));
        Self(events)
    }

    pub(crate) fn record(&self, event: &Event, state: Option<TaskState>) {
        let _ = self.0.try_send((event.clone(), state));
    }
}

async fn export(
    url: String,
    node: String,
    mut receiver: mpsc::Receiver<(Event, Option<TaskState>)>,
) {
    let mut spans = Spans::default();
    let mut failing = false;
    // When the first span of the current batch was completed.
    let mut first: Option<Instant> = None;
    loop {
        let waits = async {
            match first {
                Some(first) => tokio::time::sleep_until(first + BATCH_DELAY).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = receiver.recv() => match event {
                Some((event, state)) => spans.observe(&event, state),
                None => return,
            },
            () = waits => {}
        }
        if spans.done.is_empty() {
            continue;
        }
        let since = *first.get_or_insert_with(Instant::now);
        if spans.done.len() < BATCH && since + BATCH_DELAY > Instant::now() {
            continue;
        }
        first = None;
        let body = request(&node, std::mem::take(&mut spans.done));
        let sent = starling_outbound::post(&url, &[starling_outbound::JSON], body).await;
        if let Err(error) = &sent
            && !failing
        {
            tracing::warn!(%error, "cannot send traces to the collector");
        }
        failing = sent.is_err();
    }
}

/// The OTLP request body.
fn request(node: &str, spans: Vec<Value>) -> String {
    let attributes = [("service.name", "starling"), ("host.name", node)];
    json!({ "resourceSpans": [{
        "resource": { "attributes": attributes.map(|(key, value)| text(key, value)) },
        "scopeSpans": [{ "scope": { "name": "starling" }, "spans": spans }],
    }] })
    .to_string()
}

pub(crate) fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// A hexadecimal ID of `bytes` bytes, derived from `of` so that all nodes compute the same one.
fn id(of: &str, bytes: usize) -> String {
    let digest = Sha256::digest(of.as_bytes());
    data_encoding::HEXLOWER.encode(&digest[..bytes])
}

/// Open steps, keyed by job or task ID, and completed spans.
#[derive(Debug, Default)]
struct Spans {
    open: SortedMap<String, Step>,
    done: Vec<Value>,
}

#[derive(Debug)]
struct Step {
    name: String,
    since_ms: u64,
}

impl Spans {
    fn observe(&mut self, event: &Event, state: Option<TaskState>) {
        let Some(job) = &event.job else { return };
        let of = event.task.as_ref().unwrap_or(job);
        match event.kind {
            EventKind::JobSubmitted => self.begin(job, "job", event),
            EventKind::TaskPlaced => {
                if !self.open.contains_key(of) {
                    let since_ms = self.open.get(job).map_or(event.at_ms, |it| it.since_ms);
                    self.open.insert(
                        of.clone(),
                        Step {
                            name: "place".into(),
                            since_ms,
                        },
                    );
                }
                self.end(job, of, event, false);
                self.begin(of, "start", event);
            }
            EventKind::TaskStarted => {
                self.end(job, of, event, false);
                self.begin(of, "run", event);
            }
            EventKind::TaskEnded => self.end(job, of, event, state == Some(TaskState::Failed)),
            EventKind::TaskRetried | EventKind::TaskDisplaced => {
                self.end(job, of, event, true);
                self.begin(of, "place", event);
            }
            EventKind::JobFinished => self.end(job, job, event, false),
            _ => {}
        }
    }

    fn begin(&mut self, of: &str, name: &str, event: &Event) {
        if self.open.len() >= MAX_OPEN_SPANS {
            self.open.clear();
        }
        let step = Step {
            name: name.to_owned(),
            since_ms: event.at_ms,
        };
        self.open.insert(of.to_owned(), step);
    }

    fn end(&mut self, job: &str, of: &str, event: &Event, failed: bool) {
        let Some(mut step) = self.open.remove(of) else {
            return;
        };
        // A task that exits immediately has no `TaskStarted` event.
        if step.name == "start" && event.kind != EventKind::TaskStarted {
            "run".clone_into(&mut step.name);
        }
        let nanos = |ms: u64| ms.saturating_mul(1_000_000).to_string();
        let is_job = of == job;
        let mut attributes = vec![text("starling.job", job), text("message", &event.message)];
        if !is_job {
            attributes.push(text("starling.task", of));
        }
        if let Some(node) = &event.subject {
            attributes.push(text("starling.node", node.label()));
        }
        let own = match is_job {
            true => id(job, 8),
            false => id(&format!("{of} {} {}", step.name, step.since_ms), 8),
        };
        let mut span = json!({
            "traceId": id(job, 16),
            "spanId": own,
            "name": if is_job { "job".to_owned() } else { step.name },
            "kind": 1,
            "startTimeUnixNano": nanos(step.since_ms),
            "endTimeUnixNano": nanos(event.at_ms.max(step.since_ms)),
            "attributes": attributes,
            "status": { "code": if failed { 2 } else { 1 } },
        });
        if !is_job {
            span["parentSpanId"] = id(job, 8).into();
        }
        self.done.push(span);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    #[test]
    fn each_step_of_a_task_is_a_span_of_its_jobs_trace() {
        let mut spans = Spans::default();
        let mut observe = |at, kind, task: bool, state| {
            let event = Event {
                task: task.then(|| format!("{}.0", samples::JOB)),
                subject: task.then(samples::node_ref),
                ..samples::event(at, kind)
            };
            spans.observe(&event, state);
        };
        observe(0, EventKind::JobSubmitted, false, None);
        observe(2, EventKind::TaskPlaced, true, None);
        observe(3, EventKind::TaskStarted, true, None);
        observe(9, EventKind::TaskRetried, true, None);
        observe(10, EventKind::TaskPlaced, true, None);
        observe(11, EventKind::TaskStarted, true, None);
        observe(20, EventKind::TaskEnded, true, Some(TaskState::Succeeded));
        observe(21, EventKind::JobFinished, false, None);
        assert!(spans.open.is_empty());
        let actual: Vec<(&str, u64, u64)> = spans
            .done
            .iter()
            .map(|span| {
                let at = |key: &str| span[key].as_str().unwrap().parse::<u64>().unwrap();
                let took = (at("endTimeUnixNano") - at("startTimeUnixNano")) / 1_000_000;
                let name = span["name"].as_str().unwrap();
                (name, took, span["status"]["code"].as_u64().unwrap())
            })
            .collect();
        let expected = [
            ("place", 2, 1),
            ("start", 1, 1),
            ("run", 6, 2),
            ("place", 1, 1),
            ("start", 1, 1),
            ("run", 9, 1),
            ("job", 21, 1),
        ];
        assert_eq!(actual, expected);
        let root = spans.done[6]["spanId"].clone();
        assert!(
            spans.done[..6]
                .iter()
                .all(|span| span["parentSpanId"] == root)
        );
        let ids: std::collections::BTreeSet<String> = spans
            .done
            .iter()
            .map(|span| span["spanId"].to_string())
            .collect();
        assert_eq!(ids.len(), 7);
    }
}
