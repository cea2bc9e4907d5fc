//! Runs `nft` and `systemctl`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{env, io};

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::IsolationError;

const TIMEOUT: Duration = Duration::from_secs(15);
/// The directories that `PATH` may lack.
const SYSTEM_PATH: [&str; 2] = ["/usr/sbin", "/sbin"];

/// Runs a program with this input, and returns its output. It starts at the first poll, in that thread's namespaces.
pub(crate) async fn run(
    program: &'static str,
    args: &[&str],
    input: &str,
) -> Result<String, IsolationError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(SYSTEM_PATH.map(PathBuf::from));
    let file = dirs
        .map(|dir| dir.join(program))
        .find(|file| file.is_file());
    let file = file.ok_or(IsolationError::NotInstalled(program))?;
    let finished = async {
        let mut child = Command::new(file)
            .args(args)
            .env_remove(starling_runner::NOTIFY_SOCKET)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // The exit status explains why the program stopped reading.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
        };
        tokio::join!(write, child.wait_with_output()).1
    };
    let output = timeout(TIMEOUT, finished).await;
    let cause = match output.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(output) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stderr);
            text.lines()
                .next()
                .map_or_else(|| output.status.to_string(), str::to_owned)
        }
        Err(error) => error.to_string(),
    };
    Err(IsolationError::Program { program, cause })
}
