//! Delivery of a notification to a command.

use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// Maximum run time of the command.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a program with `input` on its standard input. The error includes its error output.
pub(crate) async fn feed(mut program: Command, input: &str) -> Result<(), String> {
    let mut child = program
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot start the command: {error}"))?;
    let ended = async {
        if let Some(mut stdin) = child.stdin.take() {
            // The command need not read all of its input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let ended = tokio::time::timeout(TIMEOUT, ended).await;
    let ended = ended.map_err(|_| format!("the command timed out after {}s", TIMEOUT.as_secs()))?;
    let Output { status, stderr, .. } = ended.map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(());
    }
    Err(format!(
        "{status}: {}",
        String::from_utf8_lossy(&stderr).trim()
    ))
}
