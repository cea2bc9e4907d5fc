//! Machines on a private network, which `.ci/machines` runs.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::{required_path, source};

/// Maximum time for an awaited condition.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The network. Dropping it removes its machines and, if the test failed, prints their logs.
pub(super) struct Lan {
    directory: tempfile::TempDir,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) name: &'static str,
    /// The last part of its IPv4 address.
    pub(super) number: u8,
}

/// Repeats an attempt until it succeeds.
#[track_caller]
pub(super) fn until<T>(condition: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(state) => assert!(
                begun.elapsed() < TIMEOUT,
                "timed out until {condition}: {state}"
            ),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns a command's standard output, or all its output if it fails.
fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(printed);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(format!("{printed}{errors}[{}]", output.status))
}

impl Lan {
    pub(super) fn create() -> Self {
        let lan = Self {
            directory: tempfile::tempdir().unwrap(),
        };
        output_of(lan.script("up").arg(required_path("STARLING_MACHINE_ROOT"))).unwrap();
        lan
    }

    fn lab(&self) -> PathBuf {
        self.directory.path().join("lab")
    }

    fn script(&self, action: &str) -> Command {
        let mut script = Command::new(source(".ci/machines"));
        script.arg(self.lab()).arg(action);
        script
    }

    /// The directory that all machines have at `/mnt`.
    pub(super) fn shared(&self) -> PathBuf {
        self.lab().join("shared")
    }

    pub(super) fn switch_on(&self, machine: Machine) {
        let number = machine.number.to_string();
        output_of(self.script("start").args([machine.name, &number])).unwrap();
        self.await_boot(machine);
    }

    pub(super) fn unplug(&self, machine: Machine) {
        output_of(self.script("unplug").arg(machine.name)).unwrap();
    }

    /// Reboots a machine, and returns the time until all its units have started again.
    pub(super) fn reboot(&self, machine: Machine) -> Duration {
        let boots = self.boots(machine);
        let begun = Instant::now();
        // The shutdown may end the command before it reports its success.
        let requested = self.try_run(machine, "sudo systemctl reboot");
        until("the machine has shut down", || {
            match self.boots(machine) > boots {
                true => Ok(()),
                false => Err(format!("{requested:?}")),
            }
        });
        let shutdown = begun.elapsed();
        self.await_boot(machine);
        let total = begun.elapsed();
        eprintln!(
            "{} shut down in {shutdown:.1?}, and was up after {total:.1?}",
            machine.name
        );
        total
    }

    fn boots(&self, machine: Machine) -> usize {
        let console = fs::read_to_string(self.lab().join(machine.name).join("console")).unwrap();
        console
            .lines()
            .filter(|line| line.ends_with(" boot"))
            .count()
    }

    fn await_boot(&self, machine: Machine) {
        until("the machine has booted", || {
            self.try_run(
                machine,
                "systemctl is-system-running --wait || { systemctl --failed; false; }",
            )
        });
    }

    /// Runs commands in a new login shell of the user `ann`, who may use sudo.
    pub(super) fn try_run(&self, machine: Machine, commands: &str) -> Result<String, String> {
        let commands = format!("set -e\n{commands}");
        output_of(self.script("run").args([
            machine.name,
            "su",
            "--login",
            "ann",
            "--command",
            &commands,
        ]))
    }

    /// Like [`Self::try_run`], but logs the commands and asserts that they succeed.
    #[track_caller]
    pub(super) fn run(&self, machine: Machine, commands: &str) -> String {
        eprintln!("{}$ {commands}", machine.name);
        let begun = Instant::now();
        let output = self.try_run(machine, commands);
        let output = output.unwrap_or_else(|output| panic!("the commands failed: {output}"));
        eprintln!("{output}[{:.1?}]", begun.elapsed());
        output
    }

    /// Runs a `starling` command with `--json`.
    pub(super) fn query<T: DeserializeOwned>(
        &self,
        machine: Machine,
        arguments: &str,
    ) -> Result<T, String> {
        let output = self.try_run(machine, &format!("starling {arguments} --json"))?;
        Ok(serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error}: {output}")))
    }

    /// Runs a program of the host as a client in the network.
    pub(super) fn client(&self, command: &[&str]) -> Result<String, String> {
        output_of(self.script("client").args(command))
    }

    fn print_logs(&self) {
        let entries = fs::read_dir(self.lab()).into_iter().flatten().flatten();
        let names = entries.filter(|entry| entry.path().join("console").exists());
        for name in names.map(|entry| entry.file_name()) {
            let log = "journalctl --no-pager --output short-precise --lines 150 --unit starling; starling status; starling ps";
            let log = output_of(self.script("run").arg(&name).args(["sh", "-c", log]));
            eprintln!(
                "== {}\n{}",
                name.display(),
                log.unwrap_or_else(|output| output)
            );
        }
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let has_failed = std::thread::panicking();
        if has_failed {
            self.print_logs();
        }
        let removed = output_of(&mut self.script("down"));
        assert!(has_failed || removed.is_ok(), "{removed:?}");
    }
}
