//! A control group beside those of the daemons, which the scripts of tasks join.

use std::fs;
use std::path::{Path, PathBuf};

use super::BenchError;

/// The group is removed on drop.
pub(super) struct CpuGroup {
    dir: PathBuf,
    is_v1: bool,
}

impl CpuGroup {
    fn new() -> Result<Self, BenchError> {
        let v1 = Path::new("/sys/fs/cgroup/cpu");
        let is_v1 = v1.exists();
        let root = if is_v1 {
            v1
        } else {
            Path::new("/sys/fs/cgroup")
        };
        let dir = root.join(format!("starling-bench-{}", std::process::id()));
        fs::create_dir(&dir).map_err(BenchError::io("cannot create a control group"))?;
        Ok(Self { dir, is_v1 })
    }

    /// A group that yields to every other program.
    pub(super) fn idle() -> Result<Self, BenchError> {
        let group = Self::new()?;
        group.set("cpu.idle", 1)?;
        Ok(group)
    }

    /// A group with a multiple of the default weight.
    pub(super) fn heavy(factor: u32) -> Result<Self, BenchError> {
        let group = Self::new()?;
        match group.is_v1 {
            true => group.set("cpu.shares", factor * 1_024)?,
            false => group.set("cpu.weight", factor * 100)?,
        }
        Ok(group)
    }

    fn set(&self, file: &str, value: u32) -> Result<(), BenchError> {
        fs::write(self.dir.join(file), value.to_string())
            .map_err(BenchError::io("cannot change a control group"))
    }

    pub(super) fn allow(&self, cores: f64) -> Result<(), BenchError> {
        let file = if self.is_v1 {
            "cpu.cfs_quota_us"
        } else {
            "cpu.max"
        };
        // Both versions have a period of 100 ms.
        self.set(file, (1e5 * cores).round() as u32)
    }

    /// A script that runs in this group.
    pub(super) fn around(&self, script: &str) -> String {
        format!("echo $$ >{}/cgroup.procs; {script}", self.dir.display())
    }
}

impl Drop for CpuGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}
