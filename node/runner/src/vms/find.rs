//! Finds and probes QEMU, so that the node advertises only features that work. `/dev/kvm` may exist and still not work,
//! for example under nested virtualization. The probe therefore runs a diskless machine with KVM, whose firmware finds
//! nothing to boot and reboots.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use starling_wire::VmMonitor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::timeout;

use super::qmp::{self, Message};
use super::{Found, Qemu, arguments};
use crate::procfs;

/// The QEMU program for this architecture, or `None` if it is unsupported.
const PROGRAM: Option<&str> = if cfg!(target_arch = "x86_64") {
    Some("qemu-system-x86_64")
} else {
    None
};
/// The oldest QEMU version that supports the options used.
const MIN_VERSION: [u32; 3] = [6, 0, 0];
/// Timeout of the version probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the KVM probe, which takes tenths of a second if KVM works.
const KVM_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes read from QEMU.
const MAX_OUTPUT: u64 = 64 << 10;

/// The reason why this node cannot run virtual machines.
#[derive(Debug, thiserror::Error)]
pub enum QemuError {
    /// The processor architecture is not supported.
    #[error("virtual machines are supported only on x86_64")]
    UnsupportedArchitecture,
    /// The program failed its test run.
    #[error("`{}`: {source}; virtual machines are disabled on this node", program.display())]
    Unusable {
        program: PathBuf,
        source: ProbeError,
    },
}

/// A failed test run of QEMU.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("{reason}")]
    Start { reason: String },
    #[error("cannot open pipes to the process")]
    NoPipes,
    #[error(transparent)]
    Io(std::io::Error),
    #[error("the test run timed out after {0:?}")]
    Timeout(Duration),
    #[error("the program did not send a QMP greeting")]
    NotQemu,
    #[error("QEMU {0} is too old; version 6.0 or later is required")]
    TooOld(String),
}

/// Finds and probes QEMU. Returns `None` if it is disabled or not installed, and an error if it is unusable. A failed
/// KVM probe is cached in the file `probe_cache` until a reboot or a change of QEMU, which keeps daemon restarts fast.
pub async fn find(wanted: &Qemu, probe_cache: &Path) -> Result<Option<Found>, QemuError> {
    let program = match (wanted, PROGRAM) {
        (Qemu::Off, _) | (Qemu::Usual, None) => return Ok(None),
        (Qemu::Only(_), None) => {
            return Err(QemuError::UnsupportedArchitecture);
        }
        (Qemu::Only(path), _) => path.clone(),
        (Qemu::Usual, Some(name)) => match on_path(name) {
            Some(path) => path,
            None => return Ok(None),
        },
    };
    let facts = probe(&program, probe_cache)
        .await
        .map_err(|source| QemuError::Unusable {
            program: program.clone(),
            source,
        })?;
    Ok(Some(Found { program, facts }))
}

fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&path).map(|dir| dir.join(name));
    found
        .filter(|path| path.is_absolute())
        .find(|path| super::supervisor::is_program(path))
}

async fn probe(program: &Path, probe_cache: &Path) -> Result<VmMonitor, ProbeError> {
    let tried = tried(program);
    let failed_before = fs::read_to_string(probe_cache).is_ok_and(|text| text == tried);
    if has_kvm() && !failed_before {
        // The firmware fails to boot at once, and QEMU exits.
        let diskless = [
            "-accel",
            "kvm",
            "-m",
            "16M",
            "-boot",
            "reboot-timeout=0",
            "-no-reboot",
        ];
        let args = [&arguments::BOARD[..], &diskless].concat();
        let messages = run_qemu(program, &args, &[qmp::BEGIN], KVM_PROBE_TIMEOUT).await;
        if let Ok((version, true)) = messages.as_deref().map(interpret) {
            return monitor(version, true);
        }
        tracing::debug!(said = ?messages, "KVM is present, but QEMU cannot run a guest with it");
        if let Err(error) = fs::write(probe_cache, tried) {
            tracing::debug!(%error, "cannot cache the failed KVM probe");
        }
    }
    let args = ["-machine", "none", "-accel", "tcg"];
    let messages = run_qemu(program, &args, &[qmp::BEGIN, qmp::QUIT], PROBE_TIMEOUT).await?;
    monitor(interpret(&messages).0, false)
}

/// The cache key of a KVM probe: the boot ID, and the program's path and modification time.
fn tried(program: &Path) -> String {
    let changed = fs::metadata(program).and_then(|meta| meta.modified());
    let changed = changed
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let changed = changed.map_or(0, |since| since.as_millis());
    format!("{} {} {changed}\n", procfs::boot_id(), program.display())
}

fn has_kvm() -> bool {
    let device = fs::File::options().read(true).write(true).open("/dev/kvm");
    device.is_ok()
}

fn monitor(version: Option<[u32; 3]>, kvm: bool) -> Result<VmMonitor, ProbeError> {
    let Some(version) = version else {
        return Err(ProbeError::NotQemu);
    };
    let [major, minor, micro] = version;
    let version = format!("{major}.{minor}.{micro}");
    if [major, minor, micro] < MIN_VERSION {
        return Err(ProbeError::TooOld(version));
    }
    Ok(VmMonitor { version, kvm })
}

/// The version, and whether a guest ran.
fn interpret(messages: &[Message]) -> (Option<[u32; 3]>, bool) {
    let version = messages.iter().find_map(|message| match message {
        Message::Version(version) => Some(*version),
        _ => None,
    });
    let ran = |message: &Message| matches!(message, Message::Shutdown(down) if down.reason == "guest-reset");
    (version, messages.iter().any(ran))
}

/// Runs QEMU to completion with these arguments and QMP commands, and returns its messages.
async fn run_qemu(
    program: &Path,
    args: &[&str],
    commands: &[&str],
    limit: Duration,
) -> Result<Vec<Message>, ProbeError> {
    let mut qemu = Command::new(program)
        .args(arguments::BARE)
        .args(args)
        .args(["-qmp", "stdio"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| ProbeError::Start {
            reason: crate::runner::reason(&error, program, Path::new("/")),
        })?;
    let (Some(mut to), Some(from)) = (qemu.stdin.take(), qemu.stdout.take()) else {
        return Err(ProbeError::NoPipes);
    };
    let mut bytes = Vec::new();
    let conversation = async {
        for command in commands {
            // If the write fails, the output may still give the reason.
            let _ = to.write_all(format!("{command}\n").as_bytes()).await;
        }
        from.take(MAX_OUTPUT).read_to_end(&mut bytes).await?;
        qemu.wait().await
    };
    let result = timeout(limit, conversation).await;
    let problem = match result {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(ProbeError::Io(error)),
        Err(_) => Some(ProbeError::Timeout(limit)),
    };
    match problem {
        None => Ok(bytes.split(|b| *b == b'\n').filter_map(qmp::read).collect()),
        Some(problem) => {
            let _ = qemu.kill().await;
            Err(problem)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_programs_are_not_accepted_as_qemu() {
        let dir = tempfile::tempdir().unwrap();
        let probe_cache = dir.path().join("qemu");
        assert_eq!(find(&Qemu::Off, &probe_cache).await.unwrap(), None);
        for (path, reason) in [
            ("/nonexistent/qemu", "no such program"),
            ("/bin/true", "QMP greeting"),
            ("/dev/null", "permission denied"),
        ] {
            let error = find(&Qemu::Only(path.into()), &probe_cache).await;
            let error = error.unwrap_err().to_string();
            let expected = PROGRAM.map_or("only on x86_64", |_| reason);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn old_versions_are_rejected_with_their_number() {
        assert!(
            monitor(Some([5, 2, 9]), true)
                .unwrap_err()
                .to_string()
                .contains("5.2.9")
        );
        assert!(monitor(None, false).is_err());
        let found = monitor(Some([6, 0, 0]), false).unwrap();
        assert_eq!((found.version.as_str(), found.kvm), ("6.0.0", false));
    }
}
