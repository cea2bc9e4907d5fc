//! Spawns a task's process. The common case uses std's `posix_spawn` path, with no fork of the runner's memory and no
//! pre-exec closure. Tasks with limits, devices or a lease go through the `enter` step (`enter.rs`), and the other tasks
//! of another user through that user's spawner (`user_spawners.rs`).

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::Mode;
use rustix::io::ioctl_fionbio;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Resource, Rlimit, getegid, getrlimit, setrlimit};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

use super::progress::{self, ProgressPipe};
use super::status_pipe::StatusPipe;
use super::tokens;
use super::user_spawners::UserSpawners;
use crate::context::{TaskContext, UserIds};
use crate::enter::Plan;
use crate::launch::Launch;
use crate::oom_score::OwnScore;
use crate::runner::marks;
use crate::runner::program::{is_transient, needs_shell, reason, resolve};
use crate::runner::streams::Stream;
use crate::runner::users::{self, User, UserCache};
use crate::runner::work::Workspace;
use crate::user_spawner::Start;
use crate::vms::VARIABLE;
use crate::{paths, procfs};

/// Where programs are looked for when neither the task nor the runner has a `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The `LANG` of tasks if the runner has none.
const DEFAULT_LANG: &str = "C.UTF-8";
/// The runner's umask, which makes its files private.
const PRIVATE: Mode = Mode::from_raw_mode(0o077);

/// The standard input, output and error of a child. The default input is `/dev/null`.
type Ends<'a> = (Option<&'a OwnedFd>, &'a OwnedFd, &'a OwnedFd);

/// Why a process could not be spawned.
#[derive(Debug)]
pub(super) enum Failure {
    /// A resource was temporarily exhausted. A retry may succeed.
    Transient(String),
    /// A retry would not help. The reason is a message for users.
    Permanent(String),
}

/// A newly spawned task process.
#[derive(Debug)]
pub(super) struct Child {
    /// Its pid, which is its process group too.
    pub(super) pid: Pid,
    /// Its start time in ticks since boot, or 0 if it exited before that could be read.
    pub(super) start: u64,
    /// Standard output and error.
    pub(super) streams: [Stream; 2],
    /// The status pipe of the `enter` step.
    pub(super) status_pipe: Option<StatusPipe>,
    /// The progress pipe, if requested.
    pub(super) progress: Option<ProgressPipe>,
    pub(super) context: SpawnContext,
}

/// A task's context, without the variables that it inherits from the runner.
#[derive(Debug)]
pub(super) struct SpawnContext {
    own: TaskContext,
    inherits: bool,
}

/// Parameters of the `enter` step.
#[derive(Debug)]
pub(super) struct EnterStep<'a> {
    /// The arguments that make this binary run the step.
    pub(super) enter: &'a [OsString],
    /// The control groups to enter.
    pub(super) cgroup_files: Vec<PathBuf>,
    /// Whether the task's main process is killed when the runner dies.
    pub(super) is_leashed: bool,
}

/// Spawns task processes.
#[derive(Debug)]
pub(super) struct Spawner {
    pub(super) of_users: UserSpawners,
    null: OwnedFd,
    /// A copy of the runner's standard error, which is redirected during a spawn.
    stderr: OwnedFd,
    /// Variables of the runner that tasks never inherit.
    hidden: Vec<OsString>,
    /// Whether tasks inherit all other variables.
    inherits: bool,
    path: OsString,
    lang: OsString,
    uid: u32,
    /// The runner's user, if it is in the user database.
    me: Option<User>,
    users: UserCache,
    /// The umask of tasks. The runner itself uses `PRIVATE`.
    umask: Mode,
    /// The original open file limit, which tasks get, and the runner's raised limit.
    files: (Rlimit, Rlimit),
    own_score: OwnScore,
}

impl Spawner {
    /// Raises the runner's open file limit to the hard limit, since each running task needs two to five descriptors.
    /// Tasks get the original limit, because some programs close every possible descriptor one by one.
    pub(super) fn new(epoll: &OwnedFd) -> io::Result<Self> {
        let before = getrlimit(Resource::Nofile);
        let mut raised = Rlimit {
            current: before.maximum,
            maximum: before.maximum,
        };
        if setrlimit(Resource::Nofile, raised).is_err() {
            raised = before;
        }
        let starling = |key: &OsString| key.as_encoded_bytes().starts_with(b"STARLING_");
        let uid = rustix::process::geteuid().as_raw();
        let null = OwnedFd::from(File::open("/dev/null")?);
        dup2_stdin(&null)?;
        dup2_stdout(&null)?;
        Ok(Self {
            of_users: UserSpawners::new(epoll)?,
            null,
            stderr: io::stderr().as_fd().try_clone_to_owned()?,
            hidden: std::env::vars_os()
                .map(|(key, _)| key)
                .filter(starling)
                .collect(),
            inherits: true,
            path: std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into()),
            lang: std::env::var_os("LANG").unwrap_or_else(|| DEFAULT_LANG.into()),
            uid,
            me: users::find(&uid.to_string()).ok(),
            users: UserCache::default(),
            umask: rustix::process::umask(PRIVATE),
            files: (before, raised),
            own_score: OwnScore::open(),
        })
    }

    /// Whether tasks inherit the runner's environment, or begin with a clean one.
    pub(super) const fn inherit(&mut self, inherits: bool) {
        self.inherits = inherits;
    }

    /// Spawns a task's process. `mark` identifies the task's processes.
    pub(super) fn spawn(
        &mut self,
        launch: &Launch,
        mark: &str,
        step: EnterStep<'_>,
        work: &mut Workspace,
    ) -> Result<Child, Failure> {
        let user = self.user(launch)?;
        let has_project = launch.isolation.project.is_some();
        // The daemon's variables may be confidential.
        let inherits = self.inherits && !has_project;
        let dir = work
            .enter(launch, user.as_ref())
            .map_err(Failure::Permanent)?;
        let words = command(launch)?;
        let Some((name, arguments)) = words.split_first() else {
            return Err(Failure::Permanent("the command is empty".to_owned()));
        };
        let path = launch
            .env
            .get("PATH")
            .map_or(self.path.as_os_str(), |path| path.as_ref());
        let program = resolve(name, path, &dir).map_err(Failure::Permanent)?;
        let failed = |error: io::Error| {
            let reason = reason(&error, &program, &dir);
            if is_transient(&error) {
                Failure::Transient(reason)
            } else {
                Failure::Permanent(reason)
            }
        };

        let enter = step.enter;
        let step = Some(step).filter(|step| {
            // A user without supplementary groups needs no `enter` step, unless the task specifies a directory, which
            // the user may be unable to enter.
            let special = |user: &User| user.has_groups() || launch.dir.is_some();
            let is_special = user.as_ref().is_some_and(special) || launch.machine.is_some();
            let is_isolated =
                launch.isolation.is_best_effort || launch.isolation.has_devices() || has_project;
            is_special || is_isolated || step.is_leashed || !step.cgroup_files.is_empty()
        });
        let (mut command, status_pipe) = match step {
            None => (Command::new(&program), None),
            Some(step) => {
                let status_pipe = pipe().map_err(failed)?;
                (
                    enter_command(step, launch, &words, user.as_ref(), &program)?,
                    Some(status_pipe),
                )
            }
        };
        if status_pipe.is_none() {
            command.arg0(name).args(arguments);
            if let Some(user) = &user {
                command.uid(user.uid).gid(user.gid);
            }
        }
        command.current_dir(&dir).process_group(0);
        let mut context = self.base_context(user.as_ref(), inherits);
        if has_project {
            context.set("HOME", std::path::absolute(&dir).map_err(failed)?);
        }
        // These come from the node, so the `enter` step and QEMU get them too.
        self.environment(&mut command, &context, inherits);
        command.env(marks::VARIABLE, mark);
        for (name, value) in &launch.env {
            context.set(name, value);
        }
        context.set(marks::VARIABLE, mark);

        let key = (launch.task, launch.epoch);
        if launch.fence {
            let token = tokens::write(key, launch.epoch, user.as_ref());
            let token = token.map_err(|error| {
                Failure::Permanent(format!("cannot write the token file: {error}"))
            })?;
            context.set(tokens::VARIABLE, token);
        }
        // A task can run without the pipe, for example on a file system without FIFOs.
        let progress = launch
            .progress
            .then(|| ProgressPipe::new(key, user.as_ref()));
        let progress = progress.and_then(Result::ok);
        if let Some(progress_pipe) = &progress {
            context.set(progress::VARIABLE, progress_pipe.path());
        }
        if status_pipe.is_some() {
            context.pass_to_step(&mut command);
        } else {
            command.envs(&context.variables);
        }
        if let Some(machine) = &launch.machine {
            command.env(VARIABLE, machine.to_text().map_err(Failure::Permanent)?);
        }

        let (out, out_child) = pipe().map_err(failed)?;
        let (err, err_child) = pipe().map_err(failed)?;
        let stdin = status_pipe.as_ref().map(|(_, child)| child);
        let ends = (stdin, &out_child, &err_child);
        let mark = marks::number(mark);
        let oom_score = launch.isolation.oom_score();
        let by_spawner = user.as_ref().filter(|_| stdin.is_none()).and_then(|user| {
            let bytes = |text: &OsStr| text.as_encoded_bytes().to_vec().into();
            let variables = command.get_envs();
            let start = Start {
                program: bytes(program.as_os_str()),
                arguments: words.to_vec(),
                dir: bytes(dir.as_os_str()),
                inherits,
                variables: variables.map(|it| (bytes(it.0), it.1.map(bytes))).collect(),
                mark,
                oom_score,
            };
            let user = (user.uid, user.gid);
            self.add_spawner(enter, user).ok()?;
            self.of_users
                .spawn(user, &start, &[out_child.as_fd(), err_child.as_fd()])
        });
        let pid =
            by_spawner.unwrap_or_else(|| self.spawn_directly(&mut command, ends, mark, oom_score));
        let pid = match pid {
            Err(error) if needs_shell(&error, &dir.join(&program)) => {
                // Setting the group, even to the same one, makes std use `fork` and `execvp`.
                command.gid(
                    user.as_ref()
                        .map_or_else(|| getegid().as_raw(), |it| it.gid),
                );
                self.spawn_directly(&mut command, ends, mark, oom_score)
            }
            pid => pid,
        };
        let pid = pid.map_err(failed)?;
        let start = procfs::stat(pid).map_or(0, |stat| stat.start);
        Ok(Child {
            pid: procfs::pid(pid).ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?,
            start,
            streams: [Stream::new(out), Stream::new(err)],
            status_pipe: status_pipe.map(|(ours, _)| StatusPipe::new(ours)),
            progress,
            context: SpawnContext {
                own: context,
                inherits,
            },
        })
    }

    fn spawn_directly(
        &self,
        command: &mut Command,
        ends: Ends<'_>,
        mark: u64,
        oom_score: i16,
    ) -> io::Result<u32> {
        let spawn = || self.own_score.raised(oom_score, || command.spawn());
        self.with_stdio_of_task(ends, || Ok(marks::mark(mark, spawn)?.id()))
    }

    /// Starts the spawner of a user, unless it runs or cannot be had.
    fn add_spawner(&mut self, enter: &[OsString], user: (u32, u32)) -> io::Result<()> {
        if enter.is_empty() || !self.of_users.lacks(user) {
            return Ok(());
        }
        let (socket, theirs) = UnixStream::pair()?;
        let ends = (Some(&theirs.into()), &self.null, &self.stderr);
        let child = self.with_stdio_of_task(ends, || UserSpawners::command(enter, user).spawn())?;
        self.of_users.add(user, Pid::from_child(&child), socket)
    }

    /// The part of a task's context that its job does not specify. `user` is given if the task runs as another user.
    fn base_context(&self, user: Option<&User>, inherits: bool) -> TaskContext {
        let mut context = TaskContext {
            user: user.map(ids),
            ..TaskContext::default()
        };
        if !inherits {
            context.set("PATH", &self.path);
            context.set("LANG", &self.lang);
        }
        let me = self.me.as_ref().filter(|_| !inherits);
        if let Some(user) = user.or(me) {
            context.set("HOME", &user.home);
            context.set("USER", &user.name);
            context.set("LOGNAME", &user.name);
        }
        context
    }

    /// Limits a command's environment to the inherited variables and those of `base`.
    fn environment(&self, command: &mut Command, base: &TaskContext, inherits: bool) {
        if inherits {
            for key in &self.hidden {
                command.env_remove(key);
            }
        } else {
            command.env_clear();
        }
        command.envs(&base.variables);
    }

    /// The context of a task, including the inherited variables.
    pub(super) fn whole_context(&self, spawned: &SpawnContext) -> TaskContext {
        let mut context = spawned.own.clone();
        for (name, value) in std::env::vars_os() {
            if spawned.inherits && !self.hidden.contains(&name) {
                context.variables.entry(name).or_insert(value);
            }
        }
        context
    }

    /// Runs `action` with the task's standard descriptors and open file limit, so that the spawned process inherits
    /// them. Passing the descriptors to `posix_spawn` would fail, because the C library rejects descriptors above the
    /// limit.
    fn with_stdio_of_task<T>(
        &self,
        (stdin, out, err): Ends<'_>,
        action: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let (before, raised) = self.files;
        let give = || {
            if let Some(stdin) = stdin {
                dup2_stdin(stdin)?;
            }
            dup2_stdout(out)?;
            dup2_stderr(err)
        };
        let result = give().map_err(io::Error::from).and_then(|()| {
            let lowered = before != raised && setrlimit(Resource::Nofile, before).is_ok();
            rustix::process::umask(self.umask);
            let result = action();
            rustix::process::umask(PRIVATE);
            if lowered {
                let _ = setrlimit(Resource::Nofile, raised);
            }
            result
        });
        // These cannot fail, because both descriptors exist.
        let _ = dup2_stdin(&self.null);
        let _ = dup2_stdout(&self.null);
        let _ = dup2_stderr(&self.stderr);
        result
    }

    /// The user to become; none if that is the runner's own.
    fn user(&mut self, launch: &Launch) -> Result<Option<User>, Failure> {
        let Some(wanted) = &launch.user else {
            return Ok(None);
        };
        let user = self
            .users
            .find(wanted)
            .map_err(|error| Failure::Permanent(error.to_string()))?;
        if user.uid == self.uid {
            return Ok(None);
        }
        if self.uid != 0 {
            return Err(Failure::Permanent(format!(
                "cannot run as user `{wanted}`: the daemon of this node does not run as root"
            )));
        }
        Ok(Some(user))
    }
}

/// The task's command, or the QEMU executable for a virtual machine.
fn command(launch: &Launch) -> Result<Cow<'_, [String]>, Failure> {
    let Some(machine) = &launch.machine else {
        return Ok(Cow::Borrowed(&launch.command));
    };
    let program = machine.program().map_err(Failure::Permanent)?;
    let program = program.to_str().ok_or_else(|| {
        let reason = format!(
            "`{}`: the path of QEMU is not valid UTF-8",
            program.display()
        );
        Failure::Permanent(reason)
    })?;
    Ok(Cow::Owned(vec![program.to_owned()]))
}

/// The command that runs the program through the `enter` step.
fn enter_command(
    step: EnterStep<'_>,
    launch: &Launch,
    command: &[String],
    user: Option<&User>,
    program: &Path,
) -> Result<Command, Failure> {
    if step.enter.is_empty() {
        let reason = "this node's daemon cannot run tasks as other users, as virtual machines, with devices or as best-effort";
        return Err(Failure::Permanent(reason.to_owned()));
    }
    let project = launch.isolation.project.as_deref();
    let mut own_paths = project.map(|it| it.paths.clone()).unwrap_or_default();
    if project.is_some() {
        // A token file is replaced during the run, so it needs its directory. Each of these files has mode 0600.
        let dirs = [
            launch
                .dir
                .is_none()
                .then(|| paths::work(launch.task, launch.epoch)),
            launch.fence.then(|| paths::TOKENS.into()),
            launch.progress.then(|| paths::PROGRESS.into()),
        ];
        own_paths.extend(dirs.into_iter().flatten().flat_map(std::path::absolute));
    }
    let plan = Plan {
        is_isolated: project.is_some(),
        hidden: project.map(|it| it.hidden.clone()).unwrap_or_default(),
        own_paths,
        cgroup_files: step.cgroup_files,
        is_best_effort: launch.isolation.is_best_effort,
        devices: launch.isolation.devices.clone(),
        denied_devices: launch.isolation.denied_devices.clone(),
        mounts_of: None,
        leash: step.is_leashed.then(std::process::id),
        user: user.map(ids),
        program: program.to_owned(),
        supervise: launch.machine.is_some(),
        arguments: command.iter().map(OsString::from).collect(),
    };
    // This link stays valid even after an upgrade replaces the file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("starling-enter")
        .args(step.enter)
        .args(plan.to_args());
    Ok(command)
}

fn ids(user: &User) -> UserIds {
    (user.uid, user.gid, user.groups.clone())
}

/// A pipe whose reading end does not block and whose ends are closed in children.
fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    ioctl_fionbio(&reader, true)?;
    Ok((reader, writer))
}
