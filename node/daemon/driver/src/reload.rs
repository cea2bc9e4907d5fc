//! Re-executes the daemon in its own process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// Maximum time for the new program to check the configuration.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The variables that pass a [`Fallback`] to the next daemon.
const FALLBACK_FILE: &str = "STARLING_RELOAD_FALLBACK";
const FALLBACK_CAUSE: &str = "STARLING_RELOAD_ERROR";

/// The configuration before a reload. Some values, such as a port that is in use, fail only when the daemon starts.
#[derive(Debug)]
pub struct Fallback {
    pub file: PathBuf,
    /// Why the new configuration has failed. If set, the file applies instead.
    pub cause: Option<String>,
}

impl Fallback {
    /// The fallback that the previous daemon of this process has left.
    pub fn inherited() -> Option<Self> {
        Some(Self {
            file: std::env::var_os(FALLBACK_FILE)?.into(),
            cause: std::env::var(FALLBACK_CAUSE).ok(),
        })
    }
}

fn command(exe: &Path, fallback: Option<Fallback>) -> std::process::Command {
    let mut command = std::process::Command::new(exe);
    command.env_remove(FALLBACK_FILE).env_remove(FALLBACK_CAUSE);
    if let Some(Fallback { file, cause }) = fallback {
        command
            .env(FALLBACK_FILE, file)
            .envs(cause.map(|it| (FALLBACK_CAUSE, it)));
    }
    command
}

/// Executes the binary now at `exe`.
/// Returns only on failure; the service manager then restarts the daemon.
pub fn begin_anew(exe: &Path, fallback: Option<Fallback>) -> io::Error {
    let error = command(exe, fallback).args(arguments()).exec();
    io::Error::other(format!("{}: {error}", exe.display()))
}

/// The current arguments, except the one-time flags for joining and recovery.
fn arguments() -> Vec<OsString> {
    let mut args = Vec::new();
    let mut given = std::env::args_os().skip(1);
    while let Some(arg) = given.next() {
        let text = arg.to_string_lossy();
        match &*text {
            "--join" | "--join-file" => drop(given.next()),
            "--recover" => {}
            text if text.starts_with("--join=") || text.starts_with("--join-file=") => {}
            _ => args.push(arg),
        }
    }
    args
}

/// Asks the binary now at `exe` whether it accepts the configuration.
pub async fn check(exe: &Path) -> io::Result<()> {
    let run = async |flags: Vec<OsString>| {
        let mut command = tokio::process::Command::from(command(exe, None));
        command
            .args(["config", "check"])
            .args(flags)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        tokio::time::timeout(CHECK_TIMEOUT, command.output()).await?
    };
    let flags = arguments().into_iter().skip_while(|it| it != "up").skip(1);
    let checked = run(std::iter::once("--".into()).chain(flags).collect()).await?;
    // Versions up to 0.3.0 lack the command, and exit with a usage error.
    if checked.status.success() || run(vec!["--help".into()]).await?.status.code() == Some(2) {
        return Ok(());
    }
    let problem = String::from_utf8_lossy(&checked.stderr);
    Err(io::Error::other(format!(
        "{} ({})",
        problem.trim(),
        checked.status
    )))
}
