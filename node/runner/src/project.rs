//! The settings of a task of an isolated project.

use std::net::SocketAddrV4;
use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The user IDs of isolated projects. Each is also a group ID, and has no entry in the user database.
pub const PROJECT_USERS: Range<u32> = 1_879_048_192..2_147_352_576;

/// The project of an isolated task, and the parts of the node that the task may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Project {
    /// The project's user ID.
    pub user: u32,
    pub limits: ProjectLimits,
    /// The directories that appear empty to a process, except for its `paths`.
    pub hidden: Vec<PathBuf>,
    /// The files and directories that a process reaches, wherever they are. A job must not be able to choose them.
    pub paths: Vec<PathBuf>,
    /// The volumes of a process, whose files the project's user must own.
    #[serde(skip)]
    pub volumes: Vec<PathBuf>,
    /// The addresses of the services that a process has declared.
    #[serde(skip)]
    pub services: Vec<SocketAddrV4>,
}

/// The settings of the parent control group of a project's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectLimits {
    /// Memory limit in bytes.
    pub memory: u64,
    /// Maximum number of processes and threads.
    pub pids: u32,
    /// CPU weight in millicores.
    pub weight: u32,
}
