use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};
use starling_exec::logs::Stream;
use starling_sorted::SortedSet;
use starling_wire::JobId;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use super::queue::{CAPACITY, Line, STALL_TIME};
use super::*;

const KEY: Key = (
    TaskId {
        job: JobId(5),
        index: 3,
    },
    1,
);

fn origin() -> Origin {
    Origin {
        project: "shop".into(),
        job: "web".into(),
    }
}

fn settings(dir: &Path, receiver: &str) -> Settings {
    Settings {
        receiver: receiver.parse().unwrap(),
        node: "attic".into(),
        logs: dir.into(),
        offsets: dir.join("offsets"),
    }
}

fn write(dir: &Path, text: &str) {
    let dir = dir.join(format!("logs/{}", KEY.0.job));
    std::fs::create_dir_all(&dir).unwrap();
    let file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(dir.join("3.1.out"));
    file.unwrap().write_all(text.as_bytes()).unwrap();
}

/// Reads the log, and empties the queue.
async fn lines(sources: &mut Sources<'_>, queue: &Mutex<Queue>) -> Vec<String> {
    sources.read(queue).await;
    let batch = queue.lock().batch(Instant::now());
    queue.lock().sent(batch.len());
    batch.into_iter().map(|it| it.text).collect()
}

#[tokio::test]
async fn the_next_daemon_continues_at_the_first_line_that_was_not_sent() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, queue) = (
        settings(dir.path(), "udp://127.0.0.1:1"),
        Mutex::new(Queue::default()),
    );
    let mut sources = Sources::open(&settings).await;
    sources.add(vec![(KEY, origin())]);
    assert_eq!(lines(&mut sources, &queue).await, [""; 0]);
    write(dir.path(), "one\r\n\ntw");
    assert_eq!(lines(&mut sources, &queue).await, ["one", ""]);
    write(dir.path(), "o\nlast");
    sources.read(&queue).await;
    sources.save(&queue).await;

    let (mut sources, queue) = (Sources::open(&settings).await, Mutex::new(Queue::default()));
    sources.end_all_but(&SortedSet::new());
    assert_eq!(lines(&mut sources, &queue).await, ["two", "last"]);
    sources.save(&queue).await;
    assert!(Sources::open(&settings).await.is_empty());
}

#[tokio::test]
async fn a_long_line_is_split_between_characters() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), "udp://127.0.0.1:1");
    let (mut sources, limit) = (Sources::open(&settings).await, settings.receiver.max_line());
    sources.add(vec![(KEY, origin())]);
    let (exact, long) = ("x".repeat(limit), "€".repeat(30_000));
    write(dir.path(), &format!("{exact}\n{long}\n"));
    let lines = lines(&mut sources, &Mutex::new(Queue::default())).await;
    assert!(lines[0] == exact && lines[1..].concat() == long);
    assert!(lines.iter().all(|it| (1..=limit).contains(&it.len())));
}

#[tokio::test(start_paused = true)]
async fn output_waits_in_its_file_until_a_stalled_receiver_continues() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, queue) = (
        settings(dir.path(), "udp://127.0.0.1:1"),
        Mutex::new(Queue::default()),
    );
    let (mut sources, count) = (Sources::open(&settings).await, 2 * CAPACITY / 1_024);
    sources.add(vec![(KEY, origin())]);
    write(
        dir.path(),
        &format!("{}\n", "x".repeat(1_023)).repeat(count),
    );
    while !queue.lock().is_full() {
        assert!(sources.read(&queue).await);
    }
    queue.lock().batch(Instant::now());
    assert!(sources.read(&queue).await);
    assert_eq!(queue.lock().totals, Totals::default());
    assert_eq!(queue.lock().problem(Instant::now()), None);

    tokio::time::advance(STALL_TIME).await;
    while sources.read(&queue).await {}
    let problem = queue.lock().problem(Instant::now()).unwrap();
    assert!(problem.contains("no response"), "{problem}");
    while !lines(&mut sources, &queue).await.is_empty() {}
    assert_eq!(queue.lock().totals.shipped_lines, count as u64);
    assert_eq!(queue.lock().problem(Instant::now()), None);

    // The list of the tasks that wait is bounded.
    write(
        dir.path(),
        &format!("{}\n", "x".repeat(1_023)).repeat(count),
    );
    while !queue.lock().is_full() {
        sources.read(&queue).await;
    }
    let epochs = (2..).take(sources::MAX_WAITING);
    sources.add(epochs.map(|epoch| ((KEY.0, epoch), origin())).collect());
    sources.end_all_but(&SortedSet::new());
    sources.read(&queue).await;
    let problem = queue.lock().problem(Instant::now()).unwrap();
    assert!(problem.ends_with("skipped tasks: 1"), "{problem}");
}

#[tokio::test(start_paused = true)]
async fn a_line_without_a_newline_is_shipped_after_a_pause() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), "udp://127.0.0.1:1");
    let (mut sources, queue) = (Sources::open(&settings).await, Mutex::default());
    sources.add(vec![(KEY, origin())]);
    write(dir.path(), "migrating...");
    assert_eq!(lines(&mut sources, &queue).await, [""; 0]);
    tokio::time::advance(sources::PARTIAL_DELAY).await;
    assert_eq!(lines(&mut sources, &queue).await, ["migrating..."]);
    write(dir.path(), "\n\nnext\n");
    assert_eq!(lines(&mut sources, &queue).await, ["", "next"]);
    assert_eq!(queue.lock().totals.missed_bytes, 0);
}

#[tokio::test]
async fn a_batch_that_the_server_has_not_read_is_sent_again() {
    let (dir, server) = (
        tempfile::tempdir().unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    );
    let shipper = Shipper::new(settings(
        dir.path(),
        &format!("tcp://{}", server.local_addr().unwrap()),
    ));
    shipper.follow(KEY, &JobSpec::default());
    write(dir.path(), "one\n");
    let mut text = String::new();
    let serve = async {
        server
            .accept()
            .await
            .unwrap()
            .0
            .read_exact(&mut [0])
            .await
            .unwrap();
        server
            .accept()
            .await
            .unwrap()
            .0
            .read_to_string(&mut text)
            .await
            .unwrap();
    };
    shipper.run_with(|| async { None }, serve).await;
    let (length, message) = text.split_once(' ').unwrap();
    assert!(
        length == message.len().to_string() && message.ends_with("] one"),
        "{text}"
    );
    assert_eq!(shipper.totals().shipped_lines, 1);
}

#[test]
fn lines_have_their_project_job_and_node() {
    let mut line = Line {
        key: KEY,
        origin: Arc::new(origin()),
        stream: Stream::Err,
        offset: 0,
        at_ms: 1_500,
        text: "a \"b\"".into(),
    };
    let body: Value =
        serde_json::from_str(&receiver::otlp("attic", &[line.clone(), line.clone()])).unwrap();
    let logs = &body["resourceLogs"][0];
    let values = logs["resource"]["attributes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["value"]["stringValue"].clone());
    assert_eq!(
        Value::from_iter(values),
        json!(["shop", "web", KEY.0.to_string(), "attic"])
    );
    let record = &logs["scopeLogs"][0]["logRecords"][1];
    assert_eq!(
        [&record["timeUnixNano"], &record["body"]["stringValue"]],
        ["1500000000", "a \"b\""]
    );

    Arc::make_mut(&mut line.origin).job = "x\"] /".into();
    let data = r#"[starling@32473 project="shop" job="x\"\] /" node="attic" stream="stderr"]"#;
    assert_eq!(
        receiver::syslog("attic", &line),
        format!(
            "<11>1 1970-01-01T00:00:01.500Z attic shop-x____ {} - {data} a \"b\"",
            KEY.0
        )
    );
}

#[test]
fn a_receiver_needs_a_protocol_and_a_port() {
    for text in [
        "logs:514",
        "tcp://logs",
        "udp://:514",
        "tcp://a b:1",
        "tcp://logs:0",
        "tls://logs:6514",
        "http://",
    ] {
        assert!(text.parse::<Receiver>().is_err(), "{text}");
    }
    assert_eq!(
        "tcp://[::1]:514".parse::<Receiver>().unwrap(),
        Receiver::Tcp("[::1]:514".into())
    );
    for text in ["http://a.test/", "http://a.test/v1/logs"] {
        assert_eq!(
            text.parse::<Receiver>().unwrap(),
            Receiver::Otlp("http://a.test/v1/logs".into())
        );
    }
}

#[test]
fn the_lines_that_a_collector_rejects_count_as_dropped() {
    use super::receiver::Rejection;

    assert_eq!(Rejection::of(br#"{"partialSuccess": {}}"#), None);
    for count in [r#""2""#, "2"] {
        let response = format!(
            r#"{{"partialSuccess": {{"rejectedLogRecords": {count}, "errorMessage": "too old"}}}}"#
        );
        let (mut queue, now) = (Queue::default(), Instant::now());
        let line = Line {
            key: (
                TaskId {
                    job: JobId(1),
                    index: 0,
                },
                1,
            ),
            origin: Arc::new(Origin {
                project: String::new(),
                job: "web".into(),
            }),
            stream: Stream::Out,
            offset: 0,
            at_ms: 0,
            text: "line".into(),
        };
        queue.extend(vec![line; 5], 0, now);
        let batch = queue.batch(now);
        queue.delivered(batch.len(), Rejection::of(response.as_bytes()), now);
        assert_eq!(
            (queue.totals.shipped_lines, queue.totals.dropped_lines),
            (3, 2)
        );
        assert!(queue.problem(now).unwrap().contains("too old"));
    }
}

#[test]
fn a_batch_is_retried_only_after_the_statuses_that_otlp_names() {
    let is_retried = |status: u16| {
        let error = starling_outbound::HttpError::Status(status.try_into().unwrap());
        receiver::SendError::from(error).retry_after().is_some()
    };
    assert_eq!(
        [400, 429, 500, 503].map(is_retried),
        [false, true, false, true]
    );
}
