//! Runs the simulator, which is a separate program so that the daemon stays small.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use starling_api::text::plain;
use starling_api::whatif::{Experiment, Prediction, SimulatorLine};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

const PROGRAM: &str = "starling-testnet";
/// Maximum size of the simulator's output, in bytes.
const MAX_OUTPUT: u64 = 256 << 20;
/// Maximum size of its error message, in bytes.
const MAX_ERROR: u64 = 4 << 10;

/// The simulator gave no prediction.
#[derive(Debug, thiserror::Error)]
pub enum SimulatorError {
    #[error(
        "the simulator `{PROGRAM}` is neither next to `starling` nor on the PATH; install Starling's package, \
         install both programs with `cargo install --locked --git URL {PROGRAM} --features daemon`, or \
         build it in a checkout with `cargo build --release -p {PROGRAM}`"
    )]
    Missing,
    #[error("cannot run the simulator `{PROGRAM}`: {0}")]
    Io(io::Error),
    /// The snapshot or the question is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "the simulator `{PROGRAM}` failed: {0}; check that it has the same version as `starling`"
    )]
    Failed(String),
}

impl SimulatorError {
    /// The error of a failed start.
    pub fn of_start(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Missing,
            _ => Self::Io(error),
        }
    }
}

/// The simulator next to this program, or else its name for a search of the PATH.
pub fn program() -> PathBuf {
    let beside = std::env::current_exe().map(|exe| exe.with_file_name(PROGRAM));
    let beside = beside.ok().filter(|path| path.is_file());
    beside.unwrap_or_else(|| PROGRAM.into())
}

/// Answers a question. `progress` gets the numbers of finished and of all simulations. In the `background` they use one
/// thread of low priority. Dropping the future kills the simulator.
pub async fn predict(
    experiment: &Experiment,
    background: bool,
    mut progress: impl FnMut(usize, usize),
) -> Result<Prediction, SimulatorError> {
    let input = serde_json::to_vec(experiment).map_err(|it| SimulatorError::Io(it.into()))?;
    let mut child = Command::new(program())
        .arg("whatif")
        .args(background.then_some("--background"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(SimulatorError::of_start)?;
    let (Some(mut stdin), Some(stdout), Some(stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(SimulatorError::Io(io::ErrorKind::BrokenPipe.into()));
    };
    let answer = async {
        // A simulator that exits early gives the reason on standard error.
        let _ = stdin.write_all(&input).await;
        drop(stdin);
        let mut lines = BufReader::new(stdout.take(MAX_OUTPUT)).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match serde_json::from_slice(line.as_bytes()).ok()? {
                SimulatorLine::Progress { done, total } => progress(done, total),
                SimulatorLine::Prediction(prediction) => return Some(Ok(*prediction)),
                SimulatorLine::Invalid(text) => return Some(Err(plain(&text))),
            }
        }
        None
    };
    let (mut stderr, mut message) = (stderr.take(MAX_ERROR), Vec::new());
    let (answer, message) = tokio::join!(answer, async move {
        let _ = stderr.read_to_end(&mut message).await;
        message
    });
    let status = child.wait().await.map_err(SimulatorError::Io)?;
    match answer {
        Some(answer) => answer.map_err(SimulatorError::Invalid),
        None => {
            let message = String::from_utf8_lossy(&message);
            let text = format!("{} ({status})", plain(message.trim()));
            Err(SimulatorError::Failed(text.trim_start().to_owned()))
        }
    }
}
