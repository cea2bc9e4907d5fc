//! Starling's executors behind one interface, [`Executors`]: containers, which a container runtime runs, and the
//! processes and virtual machines of `starling-runner`, whose API this package re-exports.

mod containers;
mod copy;
mod devices;
mod error;
mod executors;
mod firewall;
mod floating_ports;
mod freeze;
mod group;
mod ports;
mod projects;

use std::ffi::OsString;

pub use containers::{
    Containers, ContainersConfig, ForeignContainer, ForeignMount, HostIdentity, ImageDetails,
    ImageFacts, ImageSource, Latest, Login, Logins, Lookup, LookupError, MountedVolumes,
    PrefetchError, RecordedImages, Resolvers, SharedNetwork, Sockets, VOLUME_ROOT, identify,
    image_runs, processors_for, secret_variable, share_with_group, shared_networks,
};
pub use copy::FileCopy;
pub use devices::{Declaration, DeclarationError, Devices};
pub use error::{CommandError, RuntimeError};
pub use executors::{ExecEvents, Executors, TaskNetwork};
pub use freeze::{FreezeError, Frozen};
pub use group::ReadyFilter;
pub use projects::{IsolatedTasks, IsolationError, IsolationSupport};
pub use starling_runner::listening::{listeners, senders};
pub use starling_runner::project::{PROJECT_USERS, Project, ProjectLimits};
pub use starling_runner::{
    Allocation, CommandOutput, Dialogue, ExecConfig, ExecError, ExecEvent, Executor, InsideError,
    Isolation, Launch, Machine, PASSABLE, Processes, Qemu, RunnerPid, Size, TaskLimits, TaskPids,
    Throttle, Typed, UserError, become_owner, clear_groups, forward_port, group_number,
    has_systemd, logs, monotonic, raise_open_files, runner_main, sense, start_for_owner, user_ids,
};

/// Runs the hidden subcommand with the arguments after it. It becomes the task's program, the runner's watchdog, the
/// supervisor of a task group, a guard or one end of a copy. If a task cannot start, it reports that to the runner and exits
/// with 127. Call it before any thread is started.
pub fn enter_main(args: impl IntoIterator<Item = OsString>) -> ! {
    let mut args = args.into_iter().peekable();
    if args.next_if(|word| word == freeze::GUARD_ARG).is_some() {
        std::process::exit(i32::from(freeze::guard_main(args).is_err()));
    }
    if args
        .next_if(|word| word == containers::leases::GUARD_ARG)
        .is_some()
    {
        std::process::exit(i32::from(containers::leases::guard_main().is_err()));
    }
    if args
        .next_if(|word| word == group::supervisor::SUPERVISOR_ARG)
        .is_some()
    {
        std::process::exit(
            group::supervisor::supervisor_main().unwrap_or_else(|error| {
                eprintln!("starling: cannot run the task's steps: {error}");
                1
            }),
        );
    }
    if args.next_if(|word| word == copy::STEP).is_some() {
        let copied = copy::step_main(args).inspect_err(|error| eprintln!("{error}"));
        std::process::exit(i32::from(copied.is_err()));
    }
    starling_runner::enter_main(args)
}
