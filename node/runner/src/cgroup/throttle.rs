//! The limits on disk bandwidth and file cache that the engine's guard sets for a while.
//!
//! Version 1 limits only direct and synchronous I/O, and reclaims the cache only when memory is short. There the CPU
//! limit that comes with them slows a writer, and [`write_behind`] spreads its data over time.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Hierarchies;
use super::write_behind::{self, WRITE_LIMITS};

/// The name of the version 1 controller for disks.
pub(super) const BLKIO: &str = "blkio";

/// Temporary limits of a task. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Throttle {
    /// The bytes per second that may be read from each disk, and written to it.
    pub disk: Option<u64>,
    /// The memory in bytes above which the kernel reclaims the task's file cache.
    pub cache: Option<u64>,
}

/// The numbers of the machine's block devices, as `MAJOR:MINOR`.
fn disks() -> Vec<String> {
    let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let numbers = devices.flat_map(|device| fs::read_to_string(device.path().join("dev")));
    numbers.map(|number| number.trim().to_owned()).collect()
}

impl Throttle {
    /// Sets the limits that a group has files for. Errors are ignored: some devices cannot be limited, and the guard
    /// takes its next step if these limits do not help.
    pub(super) fn apply(self, group: &Path) {
        let was_limited = write_behind::is_limited(group);
        self.apply_to(group, &disks());
        if !was_limited && write_behind::is_limited(group) {
            write_behind::start(group);
        }
    }

    fn apply_to(self, group: &Path, disks: &[String]) {
        let write = |name: &str, text: String| {
            let file = group.join(name);
            if file.exists() {
                let _ = fs::write(file, text);
            }
        };
        let or = |limit: Option<u64>, none: &str| {
            limit.map_or_else(|| none.to_owned(), |value| value.to_string())
        };
        write("memory.high", or(self.cache, "max"));
        write("memory.soft_limit_in_bytes", or(self.cache, "-1"));
        let (v1, v2) = (or(self.disk, "0"), or(self.disk, "max"));
        for disk in disks {
            write("io.max", format!("{disk} rbps={v2} wbps={v2}"));
            write("blkio.throttle.read_bps_device", format!("{disk} {v1}"));
            write(WRITE_LIMITS, format!("{disk} {v1}"));
        }
    }

    /// Limits a container, which no runtime can do while it runs. The groups must have the container's ID in their path,
    /// because `pid` is another process if the runtime is in another PID namespace.
    pub fn apply_to_container(self, pid: u32, id: &str) {
        let hierarchies = Hierarchies::of(pid);
        let groups = hierarchies.all().iter().flat_map(|it| &it.current);
        for group in groups.filter(|group| group.to_string_lossy().contains(id)) {
            self.apply(group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_each_version_get_and_lose_their_limits() {
        let versions = [
            (
                ["io.max", "memory.high"],
                ["8:0 rbps=5 wbps=5,7", "8:0 rbps=max wbps=max,max"],
            ),
            (
                [
                    "blkio.throttle.write_bps_device",
                    "memory.soft_limit_in_bytes",
                ],
                ["8:0 5,7", "8:0 0,-1"],
            ),
        ];
        let limited = Throttle {
            disk: Some(5),
            cache: Some(7),
        };
        for (files, expected) in versions {
            let dir = tempfile::tempdir().unwrap();
            let files = files.map(|name| dir.path().join(name));
            files.iter().for_each(|file| fs::write(file, "").unwrap());
            let seen = [limited, Throttle::default()].map(|throttle| {
                throttle.apply_to(dir.path(), &["8:0".to_owned()]);
                let texts = files
                    .each_ref()
                    .map(|file| fs::read_to_string(file).unwrap());
                texts.join(",")
            });
            assert_eq!(seen, expected);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        }
    }
}
