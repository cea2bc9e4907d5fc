//! The `enter` step of a task that has limits, devices, a lease or its own user. This hidden subcommand joins the task's
//! control groups, switches user, and then executes the task's program or supervises its virtual machine. `pre_exec`
//! would save one program start, but needs unsafe code.
//!
//! Its standard input is the status pipe to the runner. A reason written there means that the program did not start, or
//! that the virtual machine failed. The pipe closes without data when the program starts. Complete lines before the
//! reason go to the node's log.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Gid, Signal, Uid, getppid, set_parent_process_death_signal};
use rustix::thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::context::{self, UserIds};
use crate::runner::reason;
use crate::user_spawner::{self, SPAWNER_ARG};
use crate::vms::{End, Machine, supervise};
use crate::watchdog;
use crate::{isolation, private_mounts};

/// The exit code of a task whose program did not start.
pub(crate) const NOT_STARTED: i32 = 127;
/// The argument that precedes the plan of a command run inside an existing task. Such a command keeps its standard
/// input, and reports a start failure on standard error.
pub(crate) const INSIDE: &str = "inside";
/// The argument that selects supervision of a virtual machine.
const SUPERVISE: &str = "supervise";
/// Options that precede the other arguments. They are optional, because after an upgrade the old daemon runs the new
/// executable until it is reloaded.
const BEST_EFFORT: &str = "best-effort";
const DEVICE: &str = "device";
const DENIED_DEVICE: &str = "denied-device";
const MOUNTS_OF: &str = "mounts-of";
const ISOLATED: &str = "isolated";
const HIDDEN: &str = "hidden";
const OWN_PATH: &str = "own-path";
/// The exit code of a task whose virtual machine failed.
const FAILED: i32 = 1;

/// The command-line arguments of the step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The `cgroup.procs` files of the groups to join.
    pub(crate) cgroup_files: Vec<PathBuf>,
    /// Whether to take the lowest priority.
    pub(crate) is_best_effort: bool,
    /// The device files to grant.
    pub(crate) devices: Vec<PathBuf>,
    /// The device files to deny.
    pub(crate) denied_devices: Vec<PathBuf>,
    /// The PID of the process whose mount namespace to join.
    pub(crate) mounts_of: Option<u32>,
    /// Whether the task belongs to an isolated project. Without `mounts_of`, it gets a new mount namespace.
    pub(crate) is_isolated: bool,
    /// The directories that are empty in that namespace.
    pub(crate) hidden: Vec<PathBuf>,
    /// The paths that remain in it.
    pub(crate) own_paths: Vec<PathBuf>,
    /// The PID of the parent whose death kills this process.
    pub(crate) leash: Option<u32>,
    /// The user, primary group and supplementary groups to switch to.
    pub(crate) user: Option<UserIds>,
    /// Whether to supervise the virtual machine described in the environment, instead of executing the program.
    pub(crate) supervise: bool,
    /// The program's file.
    pub(crate) program: PathBuf,
    /// The program's own name and its arguments.
    pub(crate) arguments: Vec<OsString>,
}

impl Plan {
    /// The plan as arguments.
    pub(crate) fn to_args(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = Vec::new();
        args.extend(self.is_best_effort.then(|| BEST_EFFORT.into()));
        args.extend(self.is_isolated.then(|| ISOLATED.into()));
        for (option, files) in [
            (HIDDEN, &self.hidden),
            (OWN_PATH, &self.own_paths),
            (DEVICE, &self.devices),
            (DENIED_DEVICE, &self.denied_devices),
        ] {
            args.extend(files.iter().flat_map(|file| [option.into(), file.into()]));
        }
        if let Some(pid) = self.mounts_of {
            args.extend([MOUNTS_OF.into(), pid.to_string().into()]);
        }
        args.push(self.cgroup_files.len().to_string().into());
        args.extend(
            self.cgroup_files
                .iter()
                .map(|path| path.clone().into_os_string()),
        );
        args.push(
            self.user
                .as_ref()
                .map_or_else(OsString::new, |(uid, gid, groups)| {
                    let numbers: Vec<String> = [uid, gid]
                        .into_iter()
                        .chain(groups)
                        .map(u32::to_string)
                        .collect();
                    numbers.join(",").into()
                }),
        );
        args.push(
            self.leash
                .map_or_else(OsString::new, |pid| pid.to_string().into()),
        );
        let what = if self.supervise { SUPERVISE } else { "" };
        args.push(what.into());
        args.push(self.program.clone().into_os_string());
        args.extend(self.arguments.iter().cloned());
        args
    }

    /// Parses the output of `to_args`.
    pub(crate) fn from_args(args: impl IntoIterator<Item = OsString>) -> Option<Self> {
        let mut args = args.into_iter();
        let mut options = Self::default();
        let count: usize = loop {
            match args.next()?.to_str()? {
                BEST_EFFORT => options.is_best_effort = true,
                ISOLATED => options.is_isolated = true,
                HIDDEN => options.hidden.push(args.next()?.into()),
                OWN_PATH => options.own_paths.push(args.next()?.into()),
                DEVICE => options.devices.push(args.next()?.into()),
                DENIED_DEVICE => options.denied_devices.push(args.next()?.into()),
                MOUNTS_OF => options.mounts_of = Some(args.next()?.to_str()?.parse().ok()?),
                count => break count.parse().ok()?,
            }
        };
        let cgroup_files: Vec<PathBuf> = args.by_ref().take(count).map(PathBuf::from).collect();
        let user = args.next()?;
        let user = match user.to_str()? {
            "" => None,
            text => {
                let numbers: Result<Vec<u32>, _> = text.split(',').map(str::parse).collect();
                let numbers = numbers.ok()?;
                let (&[uid, gid], groups) = numbers.split_first_chunk::<2>()?;
                Some((uid, gid, groups.to_vec()))
            }
        };
        let leash = match args.next()?.to_str()? {
            "" => None,
            pid => Some(pid.parse().ok()?),
        };
        let supervise = match args.next()?.to_str()? {
            "" => false,
            SUPERVISE => true,
            _ => return None,
        };
        let program = PathBuf::from(args.next()?);
        Some(Self {
            cgroup_files,
            leash,
            user,
            supervise,
            program,
            arguments: args.collect(),
            ..options
        })
    }
}

/// Runs the hidden subcommand with the arguments after it. It executes the task's program or runs the runner's
/// watchdog or a spawner. If the program cannot start, it reports that to the runner and exits with 127. Call it before any thread
/// is started.
pub fn enter_main(args: impl IntoIterator<Item = OsString>) -> ! {
    let mut args = args.into_iter().peekable();
    if args
        .next_if(|word| word == watchdog::WATCHDOG_ARG)
        .is_some()
    {
        let watched = watchdog::watch();
        if let Err(error) = &watched {
            eprintln!("the watchdog failed: {error}");
        }
        std::process::exit(i32::from(watched.is_err()));
    }
    if args.next_if(|word| word == SPAWNER_ARG).is_some() {
        let served = user_spawner::serve(args);
        if let Err(error) = &served {
            eprintln!("a spawner failed: {error}");
        }
        std::process::exit(i32::from(served.is_err()));
    }
    if args.next_if(|word| word == INSIDE).is_some() {
        let plan = Plan::from_args(args);
        let why = plan.map_or_else(
            || "invalid arguments for the enter step".to_owned(),
            |plan| join(&plan),
        );
        eprintln!("{why}");
        std::process::exit(NOT_STARTED);
    }
    let status_pipe = io::stdin().as_fd().try_clone_to_owned().map(File::from);
    let null = File::open("/dev/null").and_then(|null| Ok(rustix::stdio::dup2_stdin(&null)?));
    let end = match (null, Plan::from_args(args)) {
        (Err(error), _) => End::NotStarted(format!("cannot open /dev/null: {error}")),
        (_, None) => End::NotStarted("invalid arguments for the enter step".to_owned()),
        (Ok(()), Some(plan)) => execute(&plan, status_pipe.as_ref().ok()),
    };
    let (code, reason) = match end {
        End::Down => (0, String::new()),
        End::NotStarted(reason) => (NOT_STARTED, reason),
        End::Failed(reason) => (FAILED, reason),
        End::Killed => (FAILED, "QEMU was killed".to_owned()),
    };
    if let Ok(mut status_pipe) = status_pipe {
        let _ = status_pipe.write_all(reason.as_bytes());
    }
    std::process::exit(code)
}

/// Executes a command inside a task. If standard input is a terminal, it becomes the controlling terminal. Returns only
/// on failure.
fn join(plan: &Plan) -> String {
    let input = io::stdin();
    if rustix::termios::isatty(&input) {
        let taken = rustix::process::setsid();
        let taken = taken.and_then(|_| rustix::process::ioctl_tiocsctty(&input));
        if let Err(error) = taken {
            return format!("cannot set the controlling terminal: {error}");
        }
    }
    become_program(plan)
}

/// Moves this process into a task, for a step that [`Inside::run_step`](crate::inside::Inside::run_step) has started.
/// Returns the step's arguments, or a message for users. Call it before any thread is started.
pub fn join_task(args: impl IntoIterator<Item = OsString>) -> Result<Vec<OsString>, String> {
    let plan = Plan::from_args(args).ok_or("invalid arguments for the enter step")?;
    prepare(&plan).map(|()| plan.arguments)
}

/// Returns only if the program does not start, or when a virtual machine has ended.
fn execute(plan: &Plan, status_pipe: Option<&File>) -> End {
    if plan.supervise {
        if let Err(reason) = prepare(plan) {
            return End::NotStarted(reason);
        }
        return match Machine::from_environment() {
            Ok(machine) => supervise(&machine, status_pipe),
            Err(error) => End::NotStarted(format!(
                "cannot read the virtual machine's configuration: {error}"
            )),
        };
    }
    End::NotStarted(become_program(plan))
}

/// Joins the plan's groups, switches user, and executes the program. Returns only on failure, with a message for users.
pub(crate) fn become_program(plan: &Plan) -> String {
    if let Err(reason) = prepare(plan) {
        return reason;
    }
    let mut command = Command::new(&plan.program);
    if let Some((name, rest)) = plan.arguments.split_first() {
        command.arg0(name).args(rest);
    }
    context::pass_to_program(&mut command);
    let error = command.exec();
    reason(&error, &plan.program, Path::new("."))
}

/// Joins the control groups, restricts mounts and devices, and switches user.
fn prepare(plan: &Plan) -> Result<(), String> {
    for cgroup_file in &plan.cgroup_files {
        if let Err(error) = fs::write(cgroup_file, "0") {
            return Err(format!(
                "cannot enter the control group `{}`: {error}",
                cgroup_file.display()
            ));
        }
    }
    if let Some(pid) = plan.mounts_of {
        isolation::join_mounts(pid)
            .map_err(|error| format!("cannot enter the task's mount namespace: {error}"))?;
    }
    let mut dir = None;
    if plan.is_isolated {
        let failed = |error| format!("cannot isolate the task: {error}");
        if plan.mounts_of.is_none() {
            dir = Some(std::env::current_dir().map_err(failed)?);
            private_mounts::enter(&plan.hidden, &plan.own_paths).map_err(failed)?;
        }
        set_no_new_privs(true).map_err(|error| failed(error.into()))?;
    }
    if !plan.devices.is_empty() || !plan.denied_devices.is_empty() {
        let user = plan.user.as_ref().map(|(uid, ..)| *uid);
        isolation::restrict_devices(&plan.devices, &plan.denied_devices, user).map_err(|error| {
            format!("cannot restrict the task's device files: {error}; allow the daemon to create mount namespaces")
        })?;
    }
    if plan.is_best_effort {
        isolation::become_best_effort();
    }
    if let Some((uid, gid, groups)) = &plan.user {
        become_user(*uid, *gid, groups)
            .map_err(|error| format!("cannot become user {uid}: {error}"))?;
    }
    if let Some(dir) = dir {
        // Root entered it, before the mounts. From there, relative paths would lead to the hidden directories.
        std::env::set_current_dir(&dir).map_err(|error| {
            format!(
                "`{}`: an isolated project cannot enter the directory: {error}; omit `dir`",
                dir.display()
            )
        })?;
    }
    if let Some(parent) = plan.leash {
        // Last, because a change of the user undoes it.
        if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
            return Err(format!("cannot set the parent-death signal: {error}"));
        }
        if getppid().map(|pid| pid.as_raw_pid().unsigned_abs()) != Some(parent) {
            return Err("the runner died".to_owned());
        }
    }
    Ok(())
}

/// Switches the user of a process that has only one thread.
pub(crate) fn become_user(uid: u32, gid: u32, groups: &[u32]) -> rustix::io::Result<()> {
    let groups: Vec<Gid> = groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    set_thread_groups(&groups)?;
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_round_trips_through_arguments() {
        let plan = Plan {
            is_isolated: true,
            hidden: vec!["/data".into()],
            own_paths: vec!["/data/a".into(), "hidden".into()],
            cgroup_files: vec!["/a/cgroup.procs".into(), "/b".into()],
            is_best_effort: true,
            devices: vec!["/dev/a".into()],
            denied_devices: vec!["/dev/b".into(), "/dev/c".into()],
            mounts_of: Some(5),
            leash: Some(77),
            user: Some((7, 8, vec![9, 10])),
            supervise: false,
            program: "/bin/sh".into(),
            arguments: vec!["sh".into(), "-c".into(), "".into()],
        };
        assert_eq!(Plan::from_args(plan.to_args()), Some(plan));
        let plain = Plan {
            supervise: true,
            program: "x".into(),
            ..Plan::default()
        };
        assert_eq!(Plan::from_args(plain.to_args()), Some(plain));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for args in [
            &[][..],
            &["x"],
            &["1"],
            &["0", "7", "", "p"],
            &["0", "a,b", "", "", "p"],
            &["0", "", "x", "", "p"],
            &["0", "", "", "x", "p"],
            &["0", "", ""],
        ] {
            assert_eq!(Plan::from_args(args.iter().map(OsString::from)), None);
        }
    }
}
