//! Processes and virtual machines as tasks. One *runner* process per node holds them (the daemon's binary, with a hidden
//! subcommand: [`runner_main`]), so that they outlive a daemon that is killed or upgraded. One shim process per task would
//! cost a second program start, which is most of the cost of a short task. [`logs`] reads the output of tasks, and [`sense`]
//! measures the host.
//!
//! Use this package through `starling-exec`. The hidden modules are for that package only, and are not a stable API.

#[doc(hidden)]
pub mod cgroup;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod context;
mod enter;
mod error;
#[doc(hidden)]
pub mod executor;
mod for_user;
#[doc(hidden)]
pub mod inside;
#[doc(hidden)]
pub mod isolation;
#[doc(hidden)]
pub mod launch;
#[doc(hidden)]
pub mod listening;
pub mod logs;
mod open_files;
#[doc(hidden)]
pub mod paths;
#[doc(hidden)]
pub mod private_mounts;
#[doc(hidden)]
pub mod procfs;
#[doc(hidden)]
pub mod project;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod runner;
pub mod sense;
#[doc(hidden)]
pub mod task_pids;
#[doc(hidden)]
pub mod terminal;
#[doc(hidden)]
pub mod user_spawner;
#[doc(hidden)]
pub mod vms;
mod watchdog;

pub use cgroup::has_systemd;
pub use client::{ExecConfig, Processes, RunnerPid};
pub use clock::{is_cancelled, monotonic};
pub use enter::enter_main;
pub use error::{ExecError, InsideError, UserError};
pub use executor::Executor;
pub use for_user::{become_owner, start_for_owner};
pub use inside::{CommandOutput, Dialogue, Typed, forward_port};
pub use isolation::Isolation;
pub use launch::{Allocation, ExecEvent, Launch, TaskLimits};
pub use open_files::raise_open_files;
pub use paths::PASSABLE;
pub use runner::{clear_groups, group_number, runner_main, user_ids};
#[doc(hidden)]
pub use starling_placement::items;
pub use task_pids::TaskPids;
pub use terminal::Size;
pub use vms::{Machine, Qemu};
