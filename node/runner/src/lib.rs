//! Processes and virtual machines as tasks. One *runner* process per node holds them (the daemon's binary, with a hidden
//! subcommand: [`runner_main`]), so that they outlive a daemon that is killed or upgraded. One shim process per task would
//! cost a second program start, which is most of the cost of a short task. [`logs`] reads the output of tasks, and [`sense`]
//! measures the host.
//!
//! Use this package through `starling-exec`.

pub mod cgroup;
pub mod client;
pub mod clock;
pub mod context;
mod enter;
mod error;
pub mod executor;
mod for_user;
pub mod inside;
pub mod isolation;
pub mod launch;
pub mod listening;
pub mod logs;
pub mod oom_score;
mod open_files;
pub mod paths;
pub mod private_mounts;
pub mod procfs;
pub mod project;
pub mod protocol;
pub mod runner;
pub mod sense;
pub mod task_pids;
pub mod terminal;
pub mod user_spawner;
pub mod vms;
mod watchdog;

pub use cgroup::{Throttle, has_systemd};
pub use client::{ExecConfig, Processes, RunnerPid};
pub use clock::{is_cancelled, monotonic};
pub use enter::{enter_main, join_task};
pub use error::{ExecError, InsideError, UserError};
pub use executor::Executor;
pub use for_user::{become_owner, start_for_owner};
pub use inside::{CommandOutput, Dialogue, Typed, forward_port};
pub use isolation::Isolation;
pub use launch::{Allocation, ExecEvent, Launch, TaskLimits};
pub use open_files::raise_open_files;
pub use paths::PASSABLE;
pub use runner::{clear_groups, group_number, runner_main, user_ids};
pub use starling_placement::items;
pub use task_pids::TaskPids;
pub use terminal::Size;
pub use vms::{Machine, Qemu};

/// The variable by which systemd asks a service for notifications. Only the daemon itself may send them.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
