//! A mock container runtime on its own socket, and tests that use it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use starling_runner::client::ExecConfig;
use starling_runner::executor::Executor;
use starling_runner::launch::{ExecEvent, Launch};
use starling_runner::logs::file::{LogFile, LogLocation};
use starling_wire::{Container, Outcome, Pull, Step};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::group::Plan;
use super::labels::{self, Origin};
use super::notes::{Note, Notes};
use super::tests::launch;
use super::{Containers, ContainersConfig, Lookup, Sockets};

/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between the end of a container's output and the report of its exit.
const LATE_EXIT: Duration = Duration::from_secs(3);
/// The output that an attached client gets.
const ATTACHED: &str = "one\ntwo\n";

/// A response: status, body and delay.
type Response = (u16, String, Duration);

struct Mock {
    path: PathBuf,
    serving: JoinHandle<()>,
}

/// A manual restart of a container, by SIGKILL or by a signal that the container handles.
#[derive(Clone, Copy)]
struct Restart {
    code: i64,
    /// Number of inspections that report the container as exited before it runs again.
    inspections: usize,
    /// Whether the runtime has crashed instead, and its successor has stopped the container.
    is_crash: bool,
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Mock {
    /// A runtime with one container, which always reports the JSON `state` and exits with `code` after a short delay.
    fn of_container(dir: &Path, name: &'static str, state: &'static str, code: i64) -> Self {
        Self::new(dir, move |method, path| {
            let now = |status, body: &str| (status, body.to_owned(), Duration::ZERO);
            match (method, path) {
                ("GET", "/version") => {
                    let version = format!(
                        r#"{{"Version":"5.5.0","ApiVersion":"1.41","Components":[{{"Name":"{name}","Version":"5.5.0"}}]}}"#
                    );
                    (200, version, Duration::ZERO)
                }
                ("GET", "/containers/json") => now(200, "[]"),
                ("POST", "/containers/create") => now(201, r#"{"Id":"c","Warnings":[]}"#),
                ("POST", path) if path.ends_with("/start") => now(204, ""),
                ("POST", path) if path.ends_with("/wait") => {
                    let body = format!(r#"{{"StatusCode":{code}}}"#);
                    (200, body, Duration::from_millis(300))
                }
                ("GET", path) if path.starts_with("/containers/") && path.ends_with("/json") => {
                    now(200, &format!(r#"{{"Id":"c","State":{state}}}"#))
                }
                ("GET", "/networks") => now(200, "[]"),
                ("GET", "/events") => (200, String::new(), TIMEOUT),
                ("GET", path) if path.ends_with("/logs") => now(200, ""),
                ("GET", _) => now(200, "{}"),
                _ => now(404, r#"{"message":"no such thing"}"#),
            }
        })
    }

    /// Docker with one container that is restarted manually during the first wait, and then exits with 7.
    fn of_restarted(dir: &Path, restart: Restart) -> Self {
        let (waits, inspections) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self::new(dir, move |method, path| {
            let now = |status, body: String| (status, body, Duration::ZERO);
            let ends = waits.load(Ordering::SeqCst);
            let event = |action: &&str| format!(r#"{{"Action":"{action}"}}"#) + "\n";
            match (method, path) {
                ("GET", "/version") => now(200, r#"{"ApiVersion":"1.41"}"#.to_owned()),
                ("GET", "/containers/json" | "/networks") => now(200, "[]".to_owned()),
                ("POST", "/containers/create") => {
                    now(201, r#"{"Id":"c","Warnings":[]}"#.to_owned())
                }
                ("POST", path) if path.ends_with("/start") => now(204, String::new()),
                ("POST", path) if path.ends_with("/wait") => {
                    waits.fetch_add(1, Ordering::SeqCst);
                    let code = if ends == 0 { restart.code } else { 7 };
                    now(200, format!(r#"{{"StatusCode":{code}}}"#))
                }
                ("GET", path) if path.starts_with("/containers/") && path.ends_with("/json") => {
                    let runs = match ends {
                        0 => true,
                        1 => inspections.fetch_add(1, Ordering::SeqCst) >= restart.inspections,
                        _ => false,
                    };
                    let (status, code) = match (runs, ends) {
                        (true, _) => ("running", 0),
                        (false, 1) => ("exited", restart.code),
                        (false, _) => ("exited", 7),
                    };
                    now(
                        200,
                        format!(
                            r#"{{"Id":"c","State":{{"Status":"{status}","Running":{runs},"ExitCode":{code}}}}}"#
                        ),
                    )
                }
                ("GET", "/events") if restart.is_crash => {
                    now(200, ["kill", "die"].iter().map(event).collect())
                }
                ("GET", "/events") => {
                    let all = ["start", "kill", "die", "start", "die"];
                    let known = if ends > 1 { all.len() } else { all.len() - 1 };
                    now(200, all[..known].iter().map(event).collect())
                }
                ("GET", path) if path.ends_with("/logs") => now(200, String::new()),
                ("GET", _) => now(200, "{}".to_owned()),
                _ => now(404, r#"{"message":"no such thing"}"#.to_owned()),
            }
        })
    }

    /// A runtime whose container prints `ATTACHED` to the attached client, and whose exit is reported late. If it
    /// `has_restarted`, it runs until its `log` is read.
    fn of_late_exit(dir: &Path, log: &'static [&'static str], has_restarted: bool) -> Self {
        let runs = AtomicBool::new(has_restarted);
        Self::new(dir, move |method, path| {
            let now = |status, body: &str| (status, body.to_owned(), Duration::ZERO);
            match (method, path.rsplit('/').next().unwrap_or_default()) {
                ("GET", "version") => now(200, r#"{"ApiVersion":"1.41"}"#),
                ("GET", _) if ["/containers/json", "/networks"].contains(&path) => now(200, "[]"),
                ("POST", "create") => now(201, r#"{"Id":"c","Warnings":[]}"#),
                ("POST", "attach") => now(101, &stdout_frame(ATTACHED)),
                ("POST", "start") => now(204, ""),
                ("POST", "wait") => (200, r#"{"StatusCode":0}"#.to_owned(), LATE_EXIT),
                ("GET", "json") => {
                    let runs = runs.load(Ordering::SeqCst);
                    let state = json!({
                        "Status": if runs { "running" } else { "exited" },
                        "Running": runs,
                        "ExitCode": 0,
                        "FinishedAt": "2023-11-14T22:13:20Z",
                    });
                    now(200, &json!({"Id": "c", "State": state}).to_string())
                }
                ("GET", "events") => now(200, "{\"Action\":\"start\"}\n{\"Action\":\"die\"}\n"),
                ("GET", "logs") => {
                    runs.store(false, Ordering::SeqCst);
                    let frames = log.iter().copied().map(stdout_frame);
                    now(200, &frames.collect::<String>())
                }
                _ => now(200, "{}"),
            }
        })
    }

    fn new(dir: &Path, answer: impl Fn(&str, &str) -> Response + Send + Sync + 'static) -> Self {
        let path = dir.join("engine.sock");
        let listener = UnixListener::bind(&path).expect("a socket");
        let answer = Arc::new(answer);
        let serving = starling_spawn::spawn(async move {
            let mut all = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                all.spawn(serve(stream, Arc::clone(&answer)));
            }
        });
        Self { path, serving }
    }
}

/// A short message of standard output, as the runtime frames it.
fn stdout_frame(text: &str) -> String {
    let length = char::from(u8::try_from(text.len()).expect("a short text"));
    format!("\x01\0\0\0\0\0\0{length}{text}")
}

async fn serve(
    stream: UnixStream,
    answer: Arc<impl Fn(&str, &str) -> Response + Send + Sync>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let (mut first, mut length) = (String::new(), 0);
        if stream.read_line(&mut first).await? == 0 {
            return Ok(());
        }
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            let line = line.trim().to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap_or(0);
            }
            if line.is_empty() {
                break;
            }
        }
        stream.read_exact(&mut vec![0; length]).await?;
        let mut words = first.split(' ');
        let (method, target) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        let path = target.split('?').next().unwrap_or("");
        // Strip the optional API version prefix.
        let path = match path.strip_prefix("/v1.") {
            Some(rest) => rest.find('/').map_or("", |at| &rest[at..]),
            None => path,
        };
        let (status, body, after) = answer(method, path);
        sleep(after).await;
        let length = body.len();
        let text = match status {
            101 => format!(
                "HTTP/1.1 101 Upgraded\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n{body}"
            ),
            204 => "HTTP/1.1 204 No Content\r\n\r\n".to_owned(),
            status => format!(
                "HTTP/1.1 {status} Mock\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
            ),
        };
        stream.get_mut().write_all(text.as_bytes()).await?;
        if status == 101 {
            return Ok(());
        }
    }
}

async fn open(dir: &Path, mock: &Mock) -> (Containers, Receiver<ExecEvent>) {
    let config = ContainersConfig {
        node: "node".into(),
        sockets: Sockets::Only(mock.path.clone()),
        image_cache: 0,
        docker_config: None,
    };
    let opened = Containers::open(config, &ExecConfig::new(dir, "/bin/false")).await;
    let (containers, _, events) = opened.expect("it opens");
    (containers, events)
}

/// Runs one container in a mock runtime and returns its outcome.
async fn end(name: &'static str, state: &'static str, code: i64) -> Outcome {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::of_container(dir.path(), name, state, code);
    end_in(dir.path(), &mock, launch()).await
}

async fn end_in(dir: &Path, mock: &Mock, task: Launch) -> Outcome {
    let (containers, mut events) = open(dir, mock).await;
    containers.start(vec![task]);
    let ended = async {
        loop {
            match events.recv().await {
                Some(ExecEvent::Ended { outcome, .. }) => return outcome,
                Some(_) => {}
                None => panic!("the event channel closed"),
            }
        }
    };
    timeout(TIMEOUT, ended).await.expect("it ends")
}

/// The removal of an acknowledged container may still be pending when the daemon exits.
#[tokio::test]
async fn a_shutdown_removes_containers_that_are_no_longer_tracked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // The number of removal requests until the container is gone.
    let needed = Arc::new(AtomicUsize::new(0));
    let left = Arc::clone(&needed);
    let mock = Mock::new(dir.path(), move |method, path| {
        let (status, body) = match (method, path) {
            ("GET", "/version") => (200, r#"{"ApiVersion":"1.41"}"#),
            ("GET", "/containers/json") if left.load(Ordering::SeqCst) > 0 => {
                (200, r#"[{"Id":"c"}]"#)
            }
            ("GET", "/containers/json" | "/networks") => (200, "[]"),
            ("DELETE", "/containers/c") => match left.fetch_sub(1, Ordering::SeqCst) {
                1 => (204, ""),
                _ => (409, r#"{"message":"removal is in progress"}"#),
            },
            _ => (200, "{}"),
        };
        (status, body.to_owned(), Duration::ZERO)
    });
    let (containers, _events) = open(dir.path(), &mock).await;
    needed.store(2, Ordering::SeqCst);
    containers.shutdown(TIMEOUT).await;
    assert_eq!(needed.load(Ordering::SeqCst), 0);
}

/// Docker reports an exited container with a health check as unhealthy, which is seen before the exit is.
#[tokio::test]
async fn the_exit_code_decides_the_outcome_of_a_health_checked_container() {
    let state = r#"{"Status":"exited","Running":false,"ExitCode":0,
        "Health":{"Status":"unhealthy","FailingStreak":0,"Log":[{"ExitCode":0,"Output":""}]}}"#;
    assert_eq!(end("Podman Engine", state, 0).await, Outcome::Exited(0));
}

/// Podman reports a non-standard health status for a container that exited during a check.
#[tokio::test]
async fn an_exit_is_reported_when_the_state_cannot_be_parsed() {
    let state = r#"{"Status":"exited","Running":false,"ExitCode":7,"Health":{"Status":"stopped"}}"#;
    assert_eq!(end("Podman Engine", state, 7).await, Outcome::Exited(7));
}

/// The runtime reports an exit, and then a new start while the cause of the exit is being determined.
#[tokio::test]
async fn a_manually_restarted_container_is_tracked_until_it_exits() {
    for restart in [(137, 1), (137, 2), (143, 1), (143, 2)] {
        let (code, inspections) = restart;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mock = Mock::of_restarted(
            dir.path(),
            Restart {
                code,
                inspections,
                is_crash: false,
            },
        );
        let outcome = end_in(dir.path(), &mock, launch()).await;
        assert_eq!(outcome, Outcome::Exited(7), "{restart:?}");
    }
}

/// Runs a task to its end, and returns its standard output.
async fn output_in(dir: &Path, mock: &Mock) -> String {
    let task = launch();
    let location = LogLocation {
        root: dir,
        key: (task.task, task.epoch),
        is_error: false,
    };
    assert_eq!(end_in(dir, mock, task).await, Outcome::Exited(0));
    let file = LogFile::resume(location).expect("a log");
    let output = file.tail(location).bytes;
    assert_eq!(file.end(), output.len() as u64, "the output has a gap");
    String::from_utf8(output).expect("text")
}

/// On a busy machine, Docker's log lags behind the attached stream, and may never get the last lines.
#[tokio::test]
async fn attached_output_is_whole_when_the_exit_is_reported_late() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::of_late_exit(dir.path(), &["2099-01-01T00:00:00Z one\n"], false);
    assert_eq!(output_in(dir.path(), &mock).await, ATTACHED);
}

/// Podman polls for an exit, and so can miss one that a restart follows at once.
#[tokio::test]
async fn output_continues_after_a_restart_that_is_not_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = &[
        "2023-11-14T22:13:19Z one\n",
        "2023-11-14T22:13:19Z two\n",
        "2023-11-14T22:13:21Z three\n",
    ];
    let mock = Mock::of_late_exit(dir.path(), log, true);
    let output = output_in(dir.path(), &mock).await;
    assert_eq!(output, "one\ntwo\nthree\n");
}

/// An attached stream ends in the same way at an outage as at the container's exit.
#[tokio::test]
async fn output_continues_after_an_outage_just_after_the_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (is_down, has_exited) = (AtomicBool::new(false), AtomicBool::new(false));
    let mock = Mock::new(dir.path(), move |method, path| {
        let now = |status, body: &str| (status, body.to_owned(), Duration::ZERO);
        match (method, path.rsplit('/').next().unwrap_or_default()) {
            ("GET", _) if ["/containers/json", "/networks"].contains(&path) => now(200, "[]"),
            ("POST", "create") => now(201, r#"{"Id":"c","Warnings":[]}"#),
            ("POST", "attach") => now(101, &stdout_frame("one\n")),
            ("POST", "start") => {
                is_down.store(true, Ordering::SeqCst);
                now(204, "")
            }
            ("POST", "wait") => {
                has_exited.store(true, Ordering::SeqCst);
                now(200, r#"{"StatusCode":0}"#)
            }
            // The outage lasts until the worker has noticed it, and has the runtime checked.
            ("GET", "json") if is_down.load(Ordering::SeqCst) => {
                (500, "{}".to_owned(), Duration::ZERO)
            }
            ("GET", "_ping") => {
                is_down.store(false, Ordering::SeqCst);
                now(200, "OK")
            }
            ("GET", "json") if !has_exited.load(Ordering::SeqCst) => now(
                200,
                r#"{"Id":"c","State":{"Status":"running","Running":true}}"#,
            ),
            ("GET", "json") => now(
                200,
                r#"{"Id":"c","State":{"Status":"exited","Running":false,"ExitCode":0}}"#,
            ),
            ("GET", "events") => now(200, "{\"Action\":\"start\"}\n{\"Action\":\"die\"}\n"),
            ("GET", "logs") => {
                let lines = ["2023-11-14T22:13:19Z one\n", "2023-11-14T22:13:21Z two\n"];
                now(200, &lines.map(stdout_frame).concat())
            }
            _ => now(200, "{}"),
        }
    });
    assert_eq!(output_in(dir.path(), &mock).await, "one\ntwo\n");
}

/// No request fails, because the runtime crashes between two of them.
#[tokio::test]
async fn a_container_that_a_restarted_runtime_stops_is_lost() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let crash = Restart {
        code: 0,
        inspections: usize::MAX,
        is_crash: true,
    };
    let mock = Mock::of_restarted(dir.path(), crash);
    assert_eq!(end_in(dir.path(), &mock, launch()).await, Outcome::Lost);
}

/// An adopted task counts as running, and without steps also as ready.
#[tokio::test]
async fn a_sandbox_is_adopted_only_if_its_main_container_exists() {
    for has_main in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut task = launch();
        let main = task.container.as_mut().expect("a container");
        main.fs_group = Some(7);
        main.volumes = vec!["data:/data".parse().expect("a volume")];
        let key = (task.task, task.epoch);
        let notes = Notes::open(dir.path()).expect("a directory");
        notes.begin(key, &Note::default()).expect("a note");
        notes
            .write_plan(key, &Plan::of(&task).expect("a group"))
            .expect("a plan");

        let origin = Origin {
            node: "node",
            home: "home",
            boot: "boot",
        };
        let mut listed = vec![json!({"Id": "sandbox", "Labels": labels::of(&task, origin)})];
        if has_main {
            labels::mark_member(task.container.as_mut().expect("a container"), None);
            listed.push(json!({"Id": "main", "Labels": labels::of(&task, origin)}));
        }
        let mock = Mock::new(dir.path(), move |_, path| {
            let body = match path {
                "/version" => json!({"ApiVersion": "1.41"}),
                "/containers/json" => json!(listed),
                "/networks" => json!([]),
                _ => json!({"State": {"Status": "running", "Running": true}}),
            };
            (200, body.to_string(), Duration::ZERO)
        });
        let (containers, _events) = open(dir.path(), &mock).await;
        assert_eq!(containers.knows(key), has_main);
    }
}

/// The start of the sandbox is the start of the task.
#[tokio::test]
async fn a_sandbox_is_not_created_before_the_images_of_all_steps_are_present() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::new(dir.path(), |_, path| {
        let (status, body) = match path {
            "/version" => (200, r#"{"ApiVersion":"1.41"}"#),
            "/containers/json" | "/networks" => (200, "[]"),
            "/containers/create" => (400, r#"{"message":"too early"}"#),
            path if path.contains("absent") => (404, r#"{"message":"no such image"}"#),
            _ => (200, "{}"),
        };
        (status, body.to_owned(), Duration::ZERO)
    });
    let step = Step {
        name: "first".into(),
        container: Some(Box::new(Container {
            image: "absent".into(),
            pull: Pull::Never,
            ..Container::default()
        })),
        ..Step::default()
    };
    let task = Launch {
        steps: vec![step],
        ..launch()
    };
    let outcome = end_in(dir.path(), &mock, task).await.to_string();
    assert!(
        outcome.contains("first") && outcome.contains("absent"),
        "{outcome}"
    );
}

#[tokio::test]
async fn a_runtime_is_found_although_its_handshake_is_slow() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::new(dir.path(), |_, path| match path {
        "/version" => (200, "{}".to_owned(), Duration::from_secs(4)),
        "/containers/json" | "/networks" => (200, "[]".to_owned(), Duration::ZERO),
        _ => (200, "{}".to_owned(), Duration::ZERO),
    });
    let (_containers, mut events) = open(dir.path(), &mock).await;
    let event = timeout(TIMEOUT, events.recv()).await.expect("it connects");
    assert!(
        matches!(event, Some(ExecEvent::Containers(Some(_)))),
        "{event:?}"
    );
}

#[tokio::test]
async fn the_cause_of_a_failing_runtime_is_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::new(dir.path(), |_, _| {
        (
            500,
            r#"{"message":"database is locked"}"#.to_owned(),
            Duration::ZERO,
        )
    });
    let (containers, _events) = open(dir.path(), &mock).await;
    assert_eq!(
        containers.problem(),
        Some(format!("{}: database is locked", mock.path.display()))
    );
}

/// Podman cannot ask a registry, and lists a digest also for an image that no registry has.
#[tokio::test]
async fn podmans_image_is_a_registrys_once_the_registry_has_confirmed_it() {
    let registry = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let host = registry.local_addr().expect("an address");
    let digest = format!("sha256:{}", "1".repeat(64));
    let response = format!("HTTP/1.1 200 OK\r\nDocker-Content-Digest: {digest}\r\n\r\n");
    starling_spawn::spawn(async move {
        while let Ok((mut stream, _)) = registry.accept().await {
            let mut request = [0; 4_096];
            if stream.read(&mut request).await.is_ok()
                && request.starts_with(b"HEAD /v2/web/manifests/1 ")
            {
                let _ = stream.write_all(response.as_bytes()).await;
            }
        }
    });
    let (name, repo_digest) = (format!("{host}/web:1"), format!("{host}/web@{digest}"));
    let image = json!({"Id": "sha256:2", "RepoDigests": [&repo_digest]}).to_string();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = Mock::new(dir.path(), move |_, path| {
        let (status, body) = match path {
            "/version" => (
                200,
                r#"{"Components":[{"Name":"Podman Engine","Version":"5.8.2"}]}"#,
            ),
            "/containers/json" | "/networks" => (200, "[]"),
            _ if path.starts_with("/images/") => (200, &*image),
            _ if path.starts_with("/distribution/") => (404, r#"{"message":"not supported"}"#),
            _ => (200, "{}"),
        };
        (status, body.to_owned(), Duration::ZERO)
    });
    let (containers, _events) = open(dir.path(), &mock).await;
    let recorded = async || {
        containers
            .image_details(&name)
            .await
            .expect("it exists")
            .1
            .repo_digest
    };
    assert_eq!(recorded().await, "");
    let latest = containers.latest_image(&name, Lookup::Check, None).await;
    assert_eq!(
        latest.expect("the registry responds").repo_digest,
        repo_digest
    );
    assert_eq!(recorded().await, repo_digest);
}

/// A lease that stays in force keeps the guard alive, and systemd waits for that at a shutdown.
#[tokio::test]
async fn a_shutdown_cancels_the_lease_under_each_name_of_a_container() {
    use std::io::Read as _;

    use rustix::fs::{CWD, Mode, OFlags};

    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(starling_runner::paths::LEASES);
    rustix::fs::mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).expect("a pipe");
    let pipe = rustix::fs::open(&path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty());
    let mut pipe = std::fs::File::from(pipe.expect("it opens"));
    let state = r#"{"Status":"exited","Running":false,"ExitCode":0}"#;
    let mock = Mock::of_container(dir.path(), "Podman Engine", state, 0);
    let mut task = launch();
    task.lease = Some(starling_runner::monotonic() + 600_000_000_000);
    let labels = &mut task.container.as_mut().expect("a container").runtime.labels;
    labels.insert(labels::NAME.to_owned(), "shop-db-1".to_owned());
    let (containers, mut events) = open(dir.path(), &mock).await;
    containers.start(vec![task]);
    while !matches!(
        timeout(TIMEOUT, events.recv()).await.expect("it ends"),
        Some(ExecEvent::Ended { .. })
    ) {}
    containers.shutdown(TIMEOUT).await;
    let mut lines = String::new();
    pipe.read_to_string(&mut lines)
        .expect("the pipe has no writer");
    let leases = lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("a renewal"));
    let mut last = std::collections::BTreeMap::<super::ContainerAddress, u64>::new();
    last.extend(leases.collect::<Vec<(_, _)>>());
    assert!(
        last.len() > 1 && last.values().copied().all(starling_runner::is_cancelled),
        "{lines}"
    );
}
