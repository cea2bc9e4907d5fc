//! `starling service`: runs Starling as a systemd service.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::{Args, Subcommand};
use rustix::process::Pid;
use starling_api::text::report;
use starling_cli::{CliError, output};
use starling_driver::task_rules::TASK_USER;

use crate::cli;

/// The unit, as packages install it.
const UNIT: &str = include_str!("../package/starling.service");
/// The program's path in that unit.
const PACKAGED: &str = "/usr/bin/starling";
/// The unit's path in an installation without a package.
const UNIT_FILE: &str = "/etc/systemd/system/starling.service";
/// The settings of the slices that hold tasks, and their paths in an installation without a package.
const SLICES: &str = include_str!("../package/slices.conf");
const SLICE_FILES: [&str; 4] = [
    "/etc/systemd/system/starling.slice.d/starling.conf",
    "/etc/systemd/system/starling-.slice.d/starling.conf",
    "/etc/systemd/system/starling_idle.slice.d/starling.conf",
    "/etc/systemd/system/starling_idle-.slice.d/starling.conf",
];
/// Members of this group may use the daemon.
pub(crate) const GROUP: &str = "starling";

/// Manage Starling's systemd service
#[derive(Args, Debug)]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Subcommand, Debug)]
enum ServiceCommand {
    /// Install and start the service, and enable it at boot
    ///
    /// Writes the unit and, if there is none, an empty configuration file. Creates the group `starling`, whose members
    /// may use the daemon, and the user `starling-task`, which tasks run as. The packages do the same.
    Install,
    /// Stop and remove the service, keeping its data and configuration
    Uninstall,
    /// Print the systemd unit
    Unit,
    /// Create the group and the user
    #[command(hide = true)]
    Accounts,
    /// Run the privileged steps before the daemon starts as another user
    #[command(hide = true)]
    Prepare,
    /// Reload the daemon with this process ID, and wait until it responds
    #[command(hide = true)]
    Reload { pid: u32 },
}

pub(crate) fn service(args: &ServiceArgs) -> Result<ExitCode, CliError> {
    match args.command {
        ServiceCommand::Install => install()?,
        ServiceCommand::Uninstall => uninstall()?,
        ServiceCommand::Unit => output::line(&unit()?)?,
        ServiceCommand::Accounts => accounts()?,
        ServiceCommand::Prepare => prepare()?,
        ServiceCommand::Reload { pid } => reload(pid)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The unit, with the path of this program.
fn unit() -> Result<String, CliError> {
    let exe = std::env::current_exe()?;
    let exe = exe
        .to_str()
        .filter(|exe| !exe.contains(char::is_whitespace));
    let exe = exe.ok_or_else(|| {
        CliError::Other(
            "the program's path contains spaces; move it, for example to /usr/local/bin".to_owned(),
        )
    })?;
    Ok(UNIT.replace(PACKAGED, exe))
}

fn must_be_root(what: &str) -> Result<(), CliError> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let text = format!("this requires root; run `sudo starling service {what}`");
    Err(CliError::Other(text))
}

fn install() -> Result<(), CliError> {
    must_be_root("install")?;
    if !starling_exec::has_systemd() {
        let text = "this machine does not run systemd; configure your init system to run `starling up` and to stop it with SIGTERM";
        return Err(CliError::Other(text.to_owned()));
    }
    accounts()?;
    let config = Path::new(cli::SYSTEM_CONFIG);
    if !config.exists() {
        write(config, &cli::config_example())?;
    }
    write(Path::new(UNIT_FILE), &unit()?)?;
    for file in SLICE_FILES {
        write(Path::new(file), SLICES)?;
    }
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--quiet", "starling.service"])?;
    systemctl(&["restart", "starling.service"])?;
    output::line(&format!(
        "starling is running and starts at boot. Its configuration is {}. To use it without sudo, run \
         `sudo usermod -aG {GROUP} USER`",
        config.display()
    ))?;
    Ok(())
}

fn uninstall() -> Result<(), CliError> {
    must_be_root("uninstall")?;
    if !Path::new(UNIT_FILE).exists() {
        let text = format!(
            "{UNIT_FILE} does not exist; if Starling was installed as a package, run `apt remove starling`"
        );
        return Err(CliError::Other(text));
    }
    systemctl(&["disable", "--quiet", "--now", "starling.service"])?;
    fs::remove_file(UNIT_FILE)?;
    for file in SLICE_FILES
        .map(Path::new)
        .into_iter()
        .filter(|file| file.exists())
    {
        fs::remove_file(file)?;
    }
    systemctl(&["daemon-reload"])?;
    output::line("removed the service; its data remains in /var/lib/starling")?;
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    let failed = |error: io::Error| CliError::Other(format!("{}: {error}", path.display()));
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .map_err(failed)?;
    let mut file = fs::File::create(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    // The caller's umask must not hide the file from the service.
    let permissions = fs::Permissions::from_mode(0o644);
    file.set_permissions(permissions).map_err(failed)
}

fn systemctl(args: &[&str]) -> Result<(), CliError> {
    run("systemctl", args)
}

fn run(program: &str, args: &[&str]) -> Result<(), CliError> {
    let status = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(CliError::Other(format!(
            "`{program} {}`: {status}",
            args.join(" ")
        ))),
        Err(error) => Err(CliError::Other(format!("`{program}`: {error}"))),
    }
}

/// Creates the group and the user if they do not exist.
fn accounts() -> Result<(), CliError> {
    must_be_root("install")?;
    if starling_exec::group_number(GROUP).is_none() {
        run("groupadd", &["--system", GROUP])?;
    }
    if starling_exec::user_ids(TASK_USER).is_err() {
        let home = ["--no-create-home", "--home-dir", "/nonexistent"];
        let shell = ["--shell", "/usr/sbin/nologin", TASK_USER];
        run("useradd", &[&["--system"], &home[..], &shell].concat())?;
    }
    Ok(())
}

/// The data directory that the unit names.
fn data_dir() -> Result<PathBuf, CliError> {
    let dir = std::env::var_os("STARLING_DATA_DIR").map(PathBuf::from);
    dir.ok_or_else(|| CliError::Usage("STARLING_DATA_DIR is not set".to_owned()))
}

fn reload(pid: u32) -> Result<(), CliError> {
    let daemon = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let daemon = daemon.ok_or_else(|| CliError::Usage(format!("{pid} is not a process ID")))?;
    crate::readiness::reload(&data_dir()?, daemon)
        .map_err(|error| CliError::Other(error.to_string()))
}

/// Starts the runner for a daemon that does not run as root.
fn prepare() -> Result<(), CliError> {
    let dir = data_dir()?;
    // On a first start the directory exists only if systemd has created it.
    if fs::metadata(&dir).is_ok_and(|meta| meta.uid() != 0) {
        let exe = crate::runner_program::beside(std::env::current_exe()?);
        let started =
            starling_exec::start_for_owner(&dir.join("tasks"), &exe, &["runner", "--for-owner"]);
        // The daemon also works without this runner, and then logs that tasks have no limits.
        if let Err(error) = started {
            output::line(&report(&error))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_names_the_program_that_runs() {
        let unit = unit().unwrap();
        let exe = std::env::current_exe().unwrap();
        let starts = format!("\nExecStart={} up\n", exe.display());
        assert!(unit.contains(&starts) && !unit.contains(PACKAGED), "{unit}");
        assert!(unit.contains("\n[Install]\nWantedBy=multi-user.target\n"));
    }
}
