//! Runs commands against the real HTTP server with a fake backend.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use starling_fixtures::fake::FakeBackend;
use starling_http::{HttpConfig, Listeners};
use tokio_util::sync::CancellationToken;

#[derive(Parser)]
enum Cli {
    Token(crate::tokens::TokenArgs),
    #[command(flatten)]
    Client(crate::Command),
}

/// Starts a fake daemon in a temporary directory.
async fn daemon(backend: FakeBackend) -> (tempfile::TempDir, Arc<FakeBackend>) {
    let data_dir = tempfile::tempdir().unwrap();
    let config = HttpConfig {
        data_dir: data_dir.path().to_owned(),
        tcp: None,
    };
    let listeners = Listeners::open(&config).await.unwrap();
    let backend = Arc::new(backend);
    tokio::spawn(listeners.serve(backend.clone(), CancellationToken::new()));
    (data_dir, backend)
}

/// Runs `line` against the daemon. An error is returned as its exit code.
async fn run(data_dir: &tempfile::TempDir, line: &str) -> Result<ExitCode, u8> {
    let dir = data_dir.path().display();
    let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
    let line = format!("starling {command} --data-dir {dir} {rest}");
    let result = match Cli::try_parse_from(line.split_whitespace()).unwrap() {
        Cli::Token(args) => crate::tokens::token(args).await,
        Cli::Client(command) => command.run().await,
    };
    result.map_err(|error| error.code())
}

#[tokio::test]
async fn commands_call_the_daemon() {
    let (data_dir, backend) = daemon(FakeBackend::default()).await;
    for line in [
        "run --count 3 --cpu 0.5 -- true",
        "run --json -- true",
        "ps",
        "ps --json",
        "ps 28t5",
        "inspect 28t5",
        "inspect 28t5.2 --json",
        "logs 28t5.0 --tail 3",
        "logs 28t5",
        "stop 28t5",
        "retry 28t5",
        "retry 28t5 --json",
        "scale 28t5 1 --remove 0,2",
        "events",
        "events --json --job 28t5",
        "nodes",
        "nodes --json",
        "classes",
        "classes process: --json",
        "interference",
        "interference process: --limit 1",
        "interference --json",
        "partitions",
        "partitions --limit 1",
        "partitions --json",
        "drain attic --deadline 2s",
        "undrain attic",
        "why 28t5",
        "why 28t5.1",
        "token",
        "trust",
        "trust --json",
    ] {
        assert_eq!(run(&data_dir, line).await, Ok(ExitCode::SUCCESS), "{line}");
    }
    let submitted = backend.submitted.lock().clone();
    assert_eq!((submitted[0].count, submitted[0].cpu_limit), (3, Some(500)));
    for (line, code) in [
        ("ps zzz", 1),
        ("inspect 28t5.9", 1),
        ("logs 28t5.9", 1),
        ("stop 28t5.0", 1),
        ("retry 28t5.0", 2),
        ("wait 28t5 zzz", 1),
        ("scale 28t5 auto --remove 1", 2),
        ("drain nosuch", 1),
        ("expel attic --recovery-key /no/such/file", 2),
        ("run --memory 900TiB -- true", 1),
        ("apply -f /no/such/file", 2),
    ] {
        assert_eq!(run(&data_dir, line).await, Err(code), "{line}");
    }
    let nowhere = tempfile::tempdir().unwrap();
    assert_eq!(run(&nowhere, "ps").await, Err(3));
}

#[tokio::test]
async fn apply_reads_a_job_file() {
    let (data_dir, backend) = daemon(FakeBackend::default()).await;
    let file = data_dir.path().join("job.toml");
    let line = format!("apply -f {}", file.display());
    std::fs::write(&file, "command = ['true']\ncount = 5\n").unwrap();
    assert_eq!(run(&data_dir, &line).await, Ok(ExitCode::SUCCESS));
    assert_eq!(backend.submitted.lock()[0].count, 5);
    for text in [
        "command = ['true']\ncuont = 5\n",
        "command = ['x']\ncpu = 0\n",
        "",
    ] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(run(&data_dir, &line).await, Err(2), "{text}");
    }
    std::fs::write(&file, "command = ['true']\nmemory = '900TiB'\n").unwrap();
    assert_eq!(run(&data_dir, &line).await, Err(1));
    assert_eq!(backend.submitted.lock().len(), 1);
}

#[tokio::test]
async fn wait_returns_the_exit_code_of_the_task() {
    for code in [0, 7] {
        let delay = Duration::from_millis(100);
        let (data_dir, _) = daemon(FakeBackend::ending(delay, code)).await;
        let start = tokio::time::Instant::now();
        let expected = ExitCode::from(u8::try_from(code).unwrap());
        assert_eq!(run(&data_dir, "run --wait -- true").await, Ok(expected));
        assert!(
            start.elapsed() >= delay,
            "it returned before the task's exit"
        );
    }
}

#[tokio::test]
async fn wait_times_out_or_returns_the_exit_code_of_the_job() {
    let (data_dir, _) = daemon(FakeBackend::ending(Duration::ZERO, 7)).await;
    let timed_out = run(&data_dir, "wait 28t5 --timeout 1ms").await;
    assert_eq!(timed_out, Ok(ExitCode::from(124)));
    assert_eq!(run(&data_dir, "run -- true").await, Ok(ExitCode::SUCCESS));
    let finished = run(&data_dir, "wait 28t5 28t5 --json").await;
    assert_eq!(finished, Ok(ExitCode::from(7)));
}
