//! Scrapes the counters through which tasks report progress, with limited concurrency, a timeout and a size limit.
//! Missing or invalid counters are ignored.

use std::net::SocketAddr;
use std::time::Duration;

use futures::{StreamExt, stream};
use hyper::StatusCode;
use starling_engine::Engine;
use starling_engine::sizing::MEASUREMENT_INTERVAL;
use starling_exec::{ExecEvent, Executors};
use starling_local::handle::Handle;
use starling_services::task_port::Port;
use starling_sorted::SortedMap;
use starling_wire::jobs::Progress;
use starling_wire::readiness::DEFAULT_HOST;
use starling_wire::{Epoch, Metric, TaskId};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// Interval between readings, except for jobs with a target.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a response body in bytes.
const MAX_RESPONSE: usize = 4 << 20;
/// Maximum number of scraped tasks, and of concurrent requests.
const MAX_TASKS: usize = 256;
const MAX_CONCURRENT: usize = 8;
/// Larger progress values are clamped.
const MAX_UNITS: f64 = 1e15;

type Key = (TaskId, Epoch);

/// The counter of a job's tasks.
#[derive(Clone)]
struct Counter {
    metric: Metric,
    port: Port,
    has_target: bool,
    /// Whether the value is compared with a total, so that it counts from zero.
    is_absolute: bool,
}

/// Scrapes until the event channel closes.
pub async fn scrape(engine: Handle, executors: Executors, events: mpsc::Sender<ExecEvent>) {
    // Each counter's first value is its baseline, because the counter may predate the task.
    let mut first: SortedMap<Key, f64> = SortedMap::new();
    let mut reported: SortedMap<Key, u64> = SortedMap::new();
    let (mut interval, mut waited) = (SCRAPE_INTERVAL, Duration::ZERO);
    let executors = &executors;
    let (mut pace, mut has_work) = (engine.pace(), false);
    loop {
        pace.next(interval, has_work).await;
        let Ok(mut due) = engine.read(due).await else {
            continue;
        };
        has_work = !due.is_empty();
        first.retain(|key, _| due.iter().any(|(known, _)| known == key));
        reported.retain(|key, _| first.contains_key(key));
        waited += interval;
        if waited < SCRAPE_INTERVAL {
            due.retain(|(_, counter)| counter.has_target);
        } else {
            waited = Duration::ZERO;
        }
        interval = match due.iter().any(|(_, counter)| counter.has_target) {
            true => MEASUREMENT_INTERVAL,
            false => SCRAPE_INTERVAL,
        };
        let read = stream::iter(due).map(|(key, counter)| async move {
            let at = counter.port.address(&executors.network(), key).await.ok()?;
            Some((key, read(at, &counter.metric).await?, counter.is_absolute))
        });
        let mut read = read.buffer_unordered(MAX_CONCURRENT);
        while let Some(reading) = read.next().await {
            let Some((key, shown, is_absolute)) = reading else {
                continue;
            };
            let base = first
                .entry(key)
                .or_insert(if is_absolute { 0.0 } else { shown });
            // A counter that was reset counts from zero.
            *base = if shown < *base { 0.0 } else { *base };
            let done = thousandths(shown - *base);
            if reported.insert(key, done).unwrap_or_default() == done {
                continue;
            }
            let event = ExecEvent::Progress {
                task: key.0,
                epoch: key.1,
                progress: Progress {
                    done,
                    ..Progress::default()
                },
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn thousandths(units: f64) -> u64 {
    (units.clamp(0.0, MAX_UNITS) * 1e3) as u64
}

/// This node's allocations whose jobs name a progress counter.
fn due(engine: &Engine) -> Vec<(Key, Counter)> {
    let named = engine.hosted().filter_map(|hosted| {
        let spec = hosted.spec?;
        let metric = spec.progress.as_deref()?;
        let counter = Counter {
            metric: metric.clone(),
            port: Port::of_metrics(spec, metric.port),
            has_target: spec.sizing.target.is_some(),
            is_absolute: spec.sizing.total.is_some(),
        };
        Some((hosted.job, counter))
    });
    let named: SortedMap<_, _> = named.collect();
    if named.is_empty() {
        return Vec::new();
    }
    let held = engine.held().filter(|held| held.runs);
    let due = held.filter_map(|held| {
        let counter = named.get(&held.task.job)?.clone();
        Some(((held.task, held.epoch), counter))
    });
    due.take(MAX_TASKS).collect()
}

/// The counter's value, if the task serves it.
async fn read(at: SocketAddr, metric: &Metric) -> Option<f64> {
    let read = async { read_from(TcpStream::connect(at).await.ok()?, metric).await };
    tokio::time::timeout(REQUEST_TIMEOUT, read).await.ok()?
}

/// The value of a metric that is served on a connection.
pub async fn read_from(stream: TcpStream, metric: &Metric) -> Option<f64> {
    let (status, body) =
        starling_outbound::get(stream, DEFAULT_HOST, metric.path(), MAX_RESPONSE).await?;
    let fine = status == StatusCode::OK;
    fine.then(|| value(&String::from_utf8_lossy(&body), &metric.name))?
}

/// The sum of a metric over its labels, from the Prometheus text format. `None` if it is absent. The name may
/// select labels, as in `length{queue="mail"}`.
fn value(text: &str, name: &str) -> Option<f64> {
    let (name, selector) = name
        .trim_end_matches('}')
        .split_once('{')
        .unwrap_or((name, ""));
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        let blank = [' ', '\t'];
        if !rest.starts_with(['{', ' ', '\t']) {
            return None;
        }
        let rest = rest.trim_start_matches(blank);
        let (labels, rest) = match rest.strip_prefix('{') {
            Some(labels) => labels.split_at(labels.len() - after_labels(labels)?.len()),
            None => ("", rest),
        };
        let has = |wanted: &str| {
            labels
                .trim_end_matches('}')
                .split(',')
                .any(|it| it.trim() == wanted.trim())
        };
        if !selector.split_terminator(',').all(has) {
            return None;
        }
        let value: f64 = rest.split_ascii_whitespace().next()?.parse().ok()?;
        (value.is_finite() && value >= 0.0).then_some(value)
    });
    values.reduce(|sum, value| sum + value)
}

/// The rest of a line after its labels. Label values may contain any character, and a trailing exemplar may have labels
/// too.
fn after_labels(labels: &str) -> Option<&str> {
    let (mut quoted, mut escaped) = (false, false);
    let end = labels.find(|c| {
        match c {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            '}' => return !quoted,
            _ => {}
        }
        false
    });
    labels.get(end? + 1..)
}

#[cfg(test)]
#[allow(clippy::float_cmp)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Python's `http.server` and many small programs do this.
    #[tokio::test]
    async fn the_server_may_close_right_after_responding() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let serves = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = Vec::new();
            while !asked.ends_with(b"\r\n\r\n") {
                assert_ne!(stream.read_buf(&mut asked).await.unwrap(), 0);
            }
            let response = b"HTTP/1.0 200 OK\r\n\r\ndone_total 7\n";
            stream.write_all(response).await.unwrap();
        };
        let metric = Metric {
            name: "done_total".to_owned(),
            port: at.port(),
            path: String::new(),
        };
        let (shown, ()) = tokio::join!(read(at, &metric), serves);
        assert_eq!(shown, Some(7.0));
    }

    #[test]
    fn a_counter_is_summed_over_its_labels() {
        let text = "# HELP done_total work\n# TYPE done_total counter\n\
                    done_total{path=\"/a b}\",code=\"200\"} 12 1700000000\n\
                    done_total{code=\"500\"} 3.5\ndone_total_created 1e9\n\
                    apart {of=\"a\\\"}b\"} 2 # {trace=\"x\"} 9 1.5\n\
                    plain 7\nbad NaN\nworse -1\n";
        assert_eq!(value(text, "done_total"), Some(15.5));
        assert_eq!(value(text, "plain"), Some(7.0));
        assert_eq!(value(text, "apart"), Some(2.0));
        for none in ["done", "bad", "worse", "absent"] {
            assert_eq!(value(text, none), None, "{none}");
        }
        assert_eq!((thousandths(-1.0), thousandths(f64::NAN)), (0, 0));
        assert_eq!(thousandths(1e300), 1_000_000_000_000_000_000);
    }

    #[test]
    fn labels_select_series() {
        let text =
            "len{db=\"0\",key=\"a\"} 1\nlen{db=\"1\",key=\"a\"} 2\nlen{subkey=\"a\"} 4\nlen 8\n";
        let names = [
            "len",
            r#"len{key="a"}"#,
            r#"len{key="a", db="1"}"#,
            r#"len{key="b"}"#,
        ];
        assert_eq!(
            names.map(|name| value(text, name)),
            [Some(15.0), Some(3.0), Some(2.0), None]
        );
    }
}
