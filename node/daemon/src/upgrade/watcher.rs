//! The process of the old version that watches the trial of a new one, and then installs its package or ends it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use starling_cli::CliError;
use starling_driver::reload;

use super::package::Staged;
use super::record::{Phase, Record};

/// The new daemon appends a byte to this file for each second in which it works.
const HEALTH_FILE: &str = "health";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time for the new daemon to start and to reach another node.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Time in which a service manager restarts the daemon. Without one, the watcher does.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for another user of dpkg.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
const PROGRAMS: [&str; 3] = ["starling-runner", "starling-testnet", "starling"];

#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    dir: PathBuf,
    staged: PathBuf,
    daemon: i32,
    seconds: u64,
    #[arg(action = clap::ArgAction::Set)]
    uses_dpkg: bool,
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Starts the watcher, which is not a child of the daemon.
pub(super) fn start(dir: &Path, staged: &Staged, trial: Duration) -> io::Result<()> {
    File::create(dir.join(HEALTH_FILE))?;
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", r#""$@" &"#, "sh"])
        .arg(reload::installed_program()?)
        .arg("watch-upgrade")
        .args([dir, &staged.dir]);
    shell.args([
        std::process::id().to_string(),
        trial.as_secs().to_string(),
        staged.uses_dpkg.to_string(),
    ]);
    shell
        .arg("--")
        .args(reload::arguments())
        .stdin(Stdio::null())
        .process_group(0)
        .status()
        .map(drop)
}

pub(super) fn note_health(dir: &Path) {
    // Without it the trial fails, which is safe.
    let _ = File::options()
        .append(true)
        .open(dir.join(HEALTH_FILE))
        .and_then(|mut it| it.write_all(b"."));
}

/// The start time of a process that has not exited. It distinguishes the process from a later one with its ID.
fn start_time(pid: i32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.nth(18).map(str::to_owned)
}

pub(crate) fn watch(args: &WatchArgs) -> Result<ExitCode, CliError> {
    let (installed, daemon) = (reload::installed_program()?, start_time(args.daemon));
    let is_running = || daemon.is_some() && start_time(args.daemon) == daemon;
    let deadline = Instant::now() + START_TIMEOUT + Duration::from_secs(args.seconds);
    let (id, problem) = loop {
        // A daemon that shuts down removes the record before it exits.
        let has_exited = !is_running();
        // The old daemon ends the trial itself when it is back.
        let Some(Record {
            id,
            phase: Phase::Trial { .. },
        }) = Record::read(&args.dir)
        else {
            return Ok(ExitCode::SUCCESS);
        };
        if has_exited {
            break (
                id,
                "the new daemon did not keep running; see the node's log",
            );
        } else if fs::metadata(args.dir.join(HEALTH_FILE))?.len() > args.seconds {
            Record {
                id,
                phase: Phase::Installing,
            }
            .write(&args.dir)?;
            let result = if args.uses_dpkg {
                install_package(&args.staged)
            } else {
                install_programs(&args.staged, installed)
            };
            let phase = result.map_or_else(
                |error| Phase::Failed(format!("cannot install the package: {error}")),
                |()| Phase::Done,
            );
            Record { id, phase }.write(&args.dir)?;
            return Ok(ExitCode::SUCCESS);
        } else if deadline < Instant::now() {
            break (
                id,
                "the new daemon did not respond, or did not reach another node",
            );
        }
        sleep(POLL_INTERVAL);
    };
    let written = Record {
        id,
        phase: Phase::Failed(problem.to_owned()),
    }
    .write(&args.dir);
    if let Some(pid) = Pid::from_raw(args.daemon).filter(|_| is_running()) {
        // Its tasks and its proxy keep running.
        kill_process(pid, Signal::KILL).map_err(io::Error::from)?;
    }
    written?;
    // systemd restarts the daemon, unless a user has stopped it.
    if std::env::var_os("STARLING_LEAVE_STATUS").is_none() {
        sleep(RESTART_TIMEOUT);
        let data_dir = args.dir.parent().filter(|it| it.exists());
        if data_dir.is_some_and(|it| {
            std::os::unix::net::UnixStream::connect(it.join(starling_api::SOCKET_FILE)).is_err()
        }) {
            return Err(Command::new(installed).args(&args.arguments).exec().into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The package's script reloads the daemon.
fn install_package(staged: &Path) -> io::Result<()> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let mut dpkg = Command::new("dpkg");
        dpkg.args(["--force-confold", "--install"])
            .arg(staged.join("package"));
        let output = dpkg
            .env("DEBIAN_FRONTEND", "noninteractive")
            .env("LC_ALL", "C")
            .output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            return Ok(());
        } else if !error.contains("locked") || deadline < Instant::now() {
            return Err(io::Error::other(format!(
                "dpkg: {:.300}",
                error.trim().replace('\n', " ")
            )));
        }
        sleep(Duration::from_secs(5));
    }
}

/// Replaces the manual and the examples, if the program has them.
fn install_manual(staged: &Path, installed: &Path) -> io::Result<()> {
    let from = staged.join("root/usr/share/starling");
    let to = installed.with_file_name("../share/starling");
    if from.is_dir() && to.is_dir() {
        fs::remove_dir_all(&to)?;
        let copy = Command::new("cp")
            .args(["-R", "--preserve=mode"])
            .args([from, to])
            .status()?;
        if !copy.success() {
            return Err(io::Error::other(format!("cp: {copy}")));
        }
    }
    Ok(())
}

/// Replaces each program in one step, the daemon last.
fn install_programs(staged: &Path, installed: &Path) -> io::Result<()> {
    // The manual is no reason to give up a version that works.
    if let Err(error) = install_manual(staged, installed) {
        eprintln!("cannot install the manual: {error}");
    }
    for name in PROGRAMS {
        let from = staged.join("root/usr/bin").join(name);
        let to = if name == "starling" {
            installed.to_owned()
        } else {
            installed.with_file_name(name)
        };
        if from.exists() {
            let part = to.with_extension("new");
            fs::copy(from, &part)?;
            File::open(&part)?.sync_all()?;
            fs::rename(part, to)?;
        }
    }
    installed
        .parent()
        .map_or(Ok(()), |it| File::open(it)?.sync_all())
}
