//! The hardware properties on which a calibration depends.

use std::fs;
use std::num::NonZero;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Board;

/// The parts of a machine on which the speed of the kernels depends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// The CPU model name.
    pub cpu: String,
    /// Number of CPUs available to this process.
    pub cores: usize,
    /// The machine's memory in MiB, in steps of 64.
    pub memory_mib: u64,
    /// Size of the last-level cache, in KiB; 0 if unknown.
    pub cache_kib: u64,
}

impl Hardware {
    /// Detects this machine's hardware.
    pub fn here() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let kib = field(&meminfo, "MemTotal").and_then(|text| number(&text));
        // The first CPU of a board is usually a little one.
        let big = Board::detect(Path::new("/")).and_then(|board| board.big_cpus().pop());
        let caches = format!("/sys/devices/system/cpu/cpu{}/cache", big.unwrap_or(0));
        Self {
            cpu: ["model name", "Model", "cpu model"]
                .iter()
                .find_map(|name| field(&cpuinfo, name))
                .unwrap_or_default(),
            cores: std::thread::available_parallelism().map_or(1, NonZero::get),
            memory_mib: kib.unwrap_or(0) / 1024 / 64 * 64,
            cache_kib: last_cache(Path::new(&caches)),
        }
    }
}

/// A line `NAME : VALUE`.
fn field(text: &str, name: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}

/// The number that a text begins with.
fn number(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit());
    text[..end.unwrap_or(text.len())].parse().ok()
}

fn last_cache(dir: &Path) -> u64 {
    let levels = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = levels.filter_map(|level| {
        let read = |name| fs::read_to_string(level.path().join(name)).ok();
        let size = read("size")?;
        let size = size.trim();
        let scale = if size.ends_with('M') { 1024 } else { 1 };
        Some((number(read("level")?.trim())?, number(size)? * scale))
    });
    sizes.max().map_or(0, |(_, size)| size)
}

/// Whether the machine runs on battery.
pub fn on_battery() -> bool {
    discharges(Path::new("/sys/class/power_supply"))
}

fn discharges(dir: &Path) -> bool {
    let supplies = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut supplies = supplies.filter(|supply| {
        let read = |name| fs::read_to_string(supply.path().join(name)).unwrap_or_default();
        // A mouse has a battery too.
        read("type").trim() == "Battery"
            && read("scope").trim() != "Device"
            && read("status").trim() == "Discharging"
    });
    supplies.next().is_some()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn put(dir: &Path, name: &str, files: &[(&str, &str)]) {
        fs::create_dir_all(dir.join(name)).unwrap();
        for (file, text) in files {
            fs::write(dir.join(name).join(file), text).unwrap();
        }
    }

    #[test]
    fn detection_is_repeatable() {
        let here = Hardware::here();
        assert!(here.cores > 0 && here.memory_mib > 0);
        assert_eq!(here, Hardware::here());
    }

    #[test]
    fn the_last_level_cache_is_used() {
        let dir = tempfile::tempdir().unwrap();
        put(dir.path(), "index0", &[("level", "1\n"), ("size", "48K\n")]);
        put(
            dir.path(),
            "index2",
            &[("level", "2\n"), ("size", "2048K\n")],
        );
        put(
            dir.path(),
            "index3",
            &[("level", "3\n"), ("size", "300M\n")],
        );
        put(dir.path(), "power", &[]);
        assert_eq!(last_cache(dir.path()), 300 * 1024);
        assert_eq!(last_cache(&dir.path().join("nowhere")), 0);
    }

    #[test]
    fn only_the_machines_own_battery_counts() {
        let dir = tempfile::tempdir().unwrap();
        put(dir.path(), "AC", &[("type", "Mains\n")]);
        let mouse = [
            ("type", "Battery\n"),
            ("scope", "Device\n"),
            ("status", "Discharging\n"),
        ];
        put(dir.path(), "mouse", &mouse);
        assert!(!discharges(dir.path()));
        put(
            dir.path(),
            "BAT0",
            &[("type", "Battery\n"), ("status", "Charging\n")],
        );
        assert!(!discharges(dir.path()));
        fs::write(dir.path().join("BAT0/status"), "Discharging\n").unwrap();
        assert!(discharges(dir.path()));
    }
}
