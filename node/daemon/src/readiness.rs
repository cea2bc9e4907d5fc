//! Reports to systemd and to clients when the daemon responds, after a start and after a reload.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use sd_notify::NotifyState;
use starling_api::RELOAD_FILE;

/// Interval at which `systemctl reload` checks whether the reload has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of those checks. They take five minutes, which is also the limit of a start.
const MAX_POLLS: u32 = 15_000;

/// Why a requested reload has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error("cannot reload the daemon: {0}")]
    Io(#[from] io::Error),
    #[error("the reload failed, so the previous configuration applies: {0}")]
    Failed(String),
    #[error("the daemon exited during the reload; see `journalctl -u starling`")]
    Exited,
    #[error("the daemon has not finished its reload; see `journalctl -u starling`")]
    Timeout,
}

fn write(dir: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options
        .open(dir.join(RELOAD_FILE))?
        .write_all(text.as_bytes())
}

/// Makes clients wait for the next daemon of this process.
pub(crate) fn begin_reload(dir: &Path) {
    if let Err(error) = write(dir, "") {
        tracing::warn!(%error, "cannot announce the reload, so clients fail during it");
    }
}

/// Ends a reload, with the cause if it was refused or undone.
pub(crate) fn end_reload(dir: &Path, failure: Option<&str>) {
    // On a full disk, the wait must end even if the cause is lost.
    if failure.is_none_or(|cause| write(dir, &format!("{cause}\n")).is_err()) {
        let _ = fs::remove_file(dir.join(RELOAD_FILE));
    }
}

/// Reports that the API accepts requests.
pub(crate) fn report_ready() {
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot report readiness to systemd");
    }
}

/// Reloads a daemon, and waits until it responds again.
pub(crate) fn reload(dir: &Path, daemon: Pid) -> Result<(), ReloadError> {
    write(dir, "")?;
    kill_process(daemon, Signal::USR2).map_err(io::Error::from)?;
    for _ in 0..MAX_POLLS {
        let text = match fs::read_to_string(dir.join(RELOAD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            text => text?,
        };
        // The further lines of a syntax error quote the configuration, which may hold credentials.
        if let Some((cause, _)) = text.split_once('\n') {
            return Err(ReloadError::Failed(cause.to_owned()));
        }
        test_kill_process(daemon).map_err(|_| ReloadError::Exited)?;
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(ReloadError::Timeout)
}
