//! One controller, in either version of control groups.

use std::io;
use std::path::{Path, PathBuf};

use super::{v1, v2};

/// The parent directory for the task groups of one controller.
#[derive(Clone, Debug)]
pub(super) enum Controller {
    V1(PathBuf),
    V2(PathBuf),
}

impl Controller {
    pub(super) fn base(&self) -> &Path {
        let (Self::V1(base) | Self::V2(base)) = self;
        base
    }

    pub(super) fn weigh_cpu(&self, dir: &Path, millis: u32) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::weigh_cpu(dir, millis),
            Self::V2(_) => v2::weigh_cpu(dir, millis),
        }
    }

    pub(super) fn limit_cpu(&self, dir: &Path, millis: Option<u32>) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::limit_cpu(dir, millis),
            Self::V2(_) => v2::limit_cpu(dir, millis),
        }
    }

    pub(super) fn limit_memory(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::limit_memory(dir, bytes),
            Self::V2(_) => v2::limit_memory(dir, bytes),
        }
    }

    pub(super) fn raise_memory(&self, dir: &Path, bytes: Option<u64>) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::raise_memory(dir, bytes),
            Self::V2(_) => v2::raise_memory(dir, bytes),
        }
    }

    /// The name of the file that counts OOM kills.
    pub(super) const fn kills(&self) -> &'static str {
        match self {
            Self::V1(_) => v1::KILLS,
            Self::V2(_) => v2::KILLS,
        }
    }
}
