//! HyperQueue as a baseline, if `hq` is installed: a server and single-core workers in a temporary directory run one
//! array of no-op tasks.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};

use super::BenchError;
use super::rate::NO_OP;
use super::world::find_program;

/// Maximum time for the server to start and the workers to connect.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time for the task array to finish.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// Path to the `hq` executable.
pub(crate) struct Hq(PathBuf);

impl Hq {
    /// Searches `PATH` for `hq`.
    pub(crate) fn find() -> Option<Self> {
        find_program("hq").map(Self)
    }

    /// Measures tasks per second with the given number of workers.
    pub(crate) async fn rate(&self, workers: usize, tasks: u32) -> Result<f64, BenchError> {
        let dir =
            tempfile::tempdir().map_err(BenchError::io("cannot create a temporary directory"))?;
        let mut running = vec![self.start(dir.path(), &["server", "start"])?];
        self.until(dir.path(), &["server", "info"], |_| true)
            .await?;
        for _ in 0..workers {
            running.push(self.start(dir.path(), &["worker", "start", "--cpus", "1"])?);
        }
        let listed = |text: &str| text.matches("RUNNING").count() >= workers;
        self.until(dir.path(), &["worker", "list"], listed).await?;
        let array = format!("1-{tasks}");
        let submit = [
            "submit", "--array", &array, "--stdout", "none", "--stderr", "none",
        ];
        let mut command = self.command(dir.path());
        command.args(submit).args(["--wait", "--", NO_OP]);
        let began = Instant::now();
        let ended = tokio::time::timeout(RUN_TIMEOUT, command.status()).await;
        let took = began.elapsed();
        for child in &mut running {
            // They have no state that needs a graceful shutdown.
            let _ = child.kill().await;
        }
        match ended {
            Ok(Ok(status)) if status.success() => Ok(f64::from(tasks) / took.as_secs_f64()),
            Ok(Err(source)) => Err(BenchError::Io {
                doing: "hq submit",
                source,
            }),
            Ok(Ok(status)) => Err(BenchError::Wrong(format!("hq submit: {status}"))),
            Err(_) => Err(BenchError::Wrong("hq submit timed out".to_owned())),
        }
    }

    fn command(&self, dir: &Path) -> Command {
        let mut command = Command::new(&self.0);
        command
            .arg("--server-dir")
            .arg(dir)
            .kill_on_drop(true)
            .current_dir(dir);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }

    fn start(&self, dir: &Path, args: &[&str]) -> Result<Child, BenchError> {
        self.command(dir)
            .args(args)
            .spawn()
            .map_err(BenchError::io("cannot start hq"))
    }

    async fn until(
        &self,
        dir: &Path,
        args: &[&str],
        enough: impl Fn(&str) -> bool,
    ) -> Result<(), BenchError> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            let output = self
                .command(dir)
                .args(args)
                .stdout(Stdio::piped())
                .output()
                .await;
            let output = output.map_err(BenchError::io("cannot start hq"))?;
            if output.status.success() && enough(&String::from_utf8_lossy(&output.stdout)) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(BenchError::Wrong(format!(
            "timed out waiting for `hq {}` to succeed",
            args.join(" ")
        )))
    }
}
