//! Re-executes the daemon in its own process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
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

/// The variable with the installed program, in a daemon that tries another one.
const INSTALLED: &str = "STARLING_INSTALLED_PROGRAM";
/// The program that the next reload tries.
static TRIAL: OnceLock<PathBuf> = OnceLock::new();
static HAS_ENDED: AtomicBool = AtomicBool::new(false);
/// The path of this program. An upgrade replaces the file, after which it cannot be read.
static OWN: OnceLock<PathBuf> = OnceLock::new();

/// Whether this program runs on trial, in place of the installed one.
pub fn is_on_trial() -> bool {
    std::env::var_os(INSTALLED).is_some()
}

/// The program that the service manager starts.
pub fn installed_program() -> io::Result<&'static Path> {
    if let Some(known) = OWN.get() {
        return Ok(known);
    }
    let path =
        std::env::var_os(INSTALLED).map_or_else(std::env::current_exe, |it| Ok(it.into()))?;
    Ok(OWN.get_or_init(|| path))
}

/// Makes the next reload execute another program. Any later start runs the installed one again.
pub fn try_next(program: PathBuf) {
    TRIAL.get_or_init(|| program);
}

/// Makes the next reload return to the installed program. Until then, a program on trial reloads itself.
pub fn end_trial() {
    HAS_ENDED.store(true, Ordering::Relaxed);
}

/// The program that a reload executes.
pub fn next_program() -> io::Result<&'static Path> {
    if is_on_trial() {
        if HAS_ENDED.load(Ordering::Relaxed) {
            return installed_program();
        }
        installed_program()?;
        try_next(std::env::current_exe()?);
    }
    TRIAL.get().map_or_else(installed_program, |it| Ok(it))
}

fn command(exe: &Path, fallback: Option<Fallback>) -> std::process::Command {
    let mut command = std::process::Command::new(exe);
    command
        .env_remove(FALLBACK_FILE)
        .env_remove(FALLBACK_CAUSE)
        .env_remove(INSTALLED);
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
    let installed = OWN.get().filter(|it| *it != exe).map(|it| (INSTALLED, it));
    let error = command(exe, fallback)
        .envs(installed)
        .args(arguments())
        .exec();
    io::Error::other(format!("{}: {error}", exe.display()))
}

/// The current arguments, except the one-time flags for joining and recovery.
pub fn arguments() -> Vec<OsString> {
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
    let flags = arguments().into_iter().skip_while(|it| it != "up").skip(1);
    let mut check = tokio::process::Command::from(command(exe, None));
    check
        .args(["config", "check", "--"])
        .args(flags)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let checked = tokio::time::timeout(CHECK_TIMEOUT, check.output()).await??;
    if checked.status.success() {
        return Ok(());
    }
    let problem = String::from_utf8_lossy(&checked.stderr);
    Err(io::Error::other(format!(
        "{} ({})",
        problem.trim(),
        checked.status
    )))
}
