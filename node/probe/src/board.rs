//! Properties of single-board computers, read from `/sys`, `/proc` and `/run`. A board is a machine whose device tree
//! names a model, which excludes PCs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_sorted::SortedMap;

/// The temperature at which a Raspberry Pi's firmware starts to lower the clock, in thousandths of a degree Celsius.
const PI_THROTTLE_TEMPERATURE: u32 = 80_000;
/// Maximum time after boot for which the clock is expected to be set. A site may have no time server.
const CLOCK_SYNC_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A single-board computer.
#[derive(Clone, Debug)]
pub struct Board {
    root: PathBuf,
    model: String,
}

impl Board {
    /// Detects the board whose system directories are below `root`. Returns `None` for other machines.
    pub fn detect(root: &Path) -> Option<Self> {
        let model = read(&root.join("sys/firmware/devicetree/base/model"))?;
        // Revisions of a board perform alike.
        let model = model.split(" Rev ").next().filter(|it| !it.is_empty())?;
        Some(Self {
            root: root.to_owned(),
            model: model.to_owned(),
        })
    }

    /// The model without its revision, for example `Raspberry Pi 4 Model B`.
    pub fn model(&self) -> &str {
        &self.model
    }

    /// The speed of each CPU by number, in thousandths of the fastest. Empty if all CPUs are alike.
    pub fn cpu_speeds(&self) -> SortedMap<usize, u32> {
        let capacity = |dir: PathBuf| {
            let cpu = dir.file_name()?.to_str()?.strip_prefix("cpu")?;
            Some((cpu.parse().ok()?, number(&dir.join("cpu_capacity"))?))
        };
        let cpus = self.entries("sys/devices/system/cpu");
        let mut speeds: SortedMap<usize, u32> = cpus.filter_map(capacity).collect();
        let fastest = speeds.values().copied().max().unwrap_or(0);
        if speeds.values().all(|capacity| *capacity == fastest) {
            return SortedMap::new();
        }
        for speed in speeds.values_mut() {
            *speed = speed.saturating_mul(1_000) / fastest;
        }
        speeds
    }

    /// The numbers of the big cores. Empty if all CPUs are alike.
    pub fn big_cpus(&self) -> Vec<usize> {
        let speeds = self.cpu_speeds().into_iter();
        let fastest = speeds.filter(|(_, speed)| *speed == 1_000);
        fastest.map(|(cpu, _)| cpu).collect()
    }

    /// The reason why the CPU is throttled now: `voltage` or `temperature`. The current frequency cannot show this,
    /// because an idle CPU is slow too, and a Raspberry Pi's firmware lowers the clock without notifying the kernel.
    pub fn throttling(&self) -> Option<&'static str> {
        let is_positive = |file: PathBuf| number(&file).is_some_and(|value| value > 0);
        let is_undervolted = self.entries("sys/class/hwmon").any(|dir| {
            read(&dir.join("name")).is_some_and(|name| name == "rpi_volt")
                && is_positive(dir.join("in0_lcrit_alarm"))
        });
        if is_undervolted {
            return Some("voltage");
        }
        let is_cooling = self.entries("sys/class/thermal").any(|dir| {
            read(&dir.join("type")).is_some_and(|kind| kind.contains("cpufreq"))
                && is_positive(dir.join("cur_state"))
        });
        let temperature = || number(&self.root.join("sys/class/thermal/thermal_zone0/temp"));
        let is_hot_pi = self.model.starts_with("Raspberry Pi")
            && temperature() >= Some(PI_THROTTLE_TEMPERATURE);
        (is_cooling || is_hot_pi).then_some("temperature")
    }

    /// Whether the board has booted recently, and systemd-timesyncd runs but has not set the clock yet. Most boards have
    /// no battery, and boot with the time of their last shutdown.
    pub fn awaits_clock_sync(&self) -> bool {
        let timesync = self.root.join("run/systemd/timesync");
        let uptime = || {
            let text = read(&self.root.join("proc/uptime"))?;
            Some(Duration::from_secs(text.split('.').next()?.parse().ok()?))
        };
        timesync.exists()
            && !timesync.join("synchronized").exists()
            && uptime().is_some_and(|uptime| uptime < CLOCK_SYNC_TIMEOUT)
    }

    fn entries(&self, dir: &str) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(self.root.join(dir)).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    }
}

/// A file's text without the final newline, or the final zero byte of a device tree string.
fn read(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim_end_matches(['\0', '\n']).to_owned())
}

fn number(path: &Path) -> Option<u32> {
    read(path)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn board(model: &str) -> (tempfile::TempDir, Board) {
        let root = tempfile::tempdir().unwrap();
        assert!(Board::detect(root.path()).is_none());
        put(root.path(), "sys/firmware/devicetree/base/model", model);
        let board = Board::detect(root.path()).unwrap();
        (root, board)
    }

    #[test]
    fn the_model_omits_the_revision() {
        let (_root, pi) = board("Raspberry Pi 4 Model B Rev 1.4\0");
        assert_eq!(pi.model(), "Raspberry Pi 4 Model B");
        assert_eq!(board("Radxa ROCK 5B\0").1.model(), "Radxa ROCK 5B");
    }

    #[test]
    fn speeds_are_reported_only_for_unequal_cores() {
        let (root, board) = board("Radxa ROCK 5B\0");
        let set = |cpu: usize, capacity: &str| {
            let file = format!("sys/devices/system/cpu/cpu{cpu}/cpu_capacity");
            put(root.path(), &file, capacity);
        };
        put(root.path(), "sys/devices/system/cpu/cpufreq/boost", "0\n");
        set(0, "512\n");
        set(1, "512\n");
        assert!(board.cpu_speeds().is_empty() && board.big_cpus().is_empty());
        set(2, "1024\n");
        set(3, "garbage\n");
        assert_eq!(board.cpu_speeds(), [(0, 500), (1, 500), (2, 1_000)].into());
        assert_eq!(board.big_cpus(), [2]);
    }

    #[test]
    fn a_pi_is_throttled_by_heat_or_low_voltage() {
        let (root, pi) = board("Raspberry Pi 5 Model B Rev 1.0\0");
        let put = |file, text| put(root.path(), file, text);
        put("sys/class/hwmon/hwmon1/name", "rpi_volt\n");
        put("sys/class/hwmon/hwmon1/in0_lcrit_alarm", "0\n");
        put("sys/class/thermal/thermal_zone0/temp", "79500\n");
        assert_eq!(pi.throttling(), None);
        put("sys/class/thermal/thermal_zone0/temp", "82000\n");
        assert_eq!(pi.throttling(), Some("temperature"));
        put("sys/class/hwmon/hwmon1/in0_lcrit_alarm", "1\n");
        assert_eq!(pi.throttling(), Some("voltage"));
    }

    #[test]
    fn other_boards_are_throttled_by_the_kernel_and_not_by_a_fan() {
        let (root, board) = board("Radxa ROCK 5B\0");
        let put = |file, text| put(root.path(), file, text);
        put("sys/class/thermal/thermal_zone0/temp", "82000\n");
        put("sys/class/thermal/cooling_device0/type", "pwm-fan\n");
        put("sys/class/thermal/cooling_device0/cur_state", "3\n");
        put("sys/class/thermal/cooling_device1/type", "cpufreq-cpu4\n");
        put("sys/class/thermal/cooling_device1/cur_state", "0\n");
        assert_eq!(board.throttling(), None);
        put("sys/class/thermal/cooling_device1/cur_state", "2\n");
        assert_eq!(board.throttling(), Some("temperature"));
    }

    #[test]
    fn the_clock_is_awaited_until_it_is_set_or_the_timeout_expires() {
        let (root, pi) = board("Raspberry Pi 4 Model B\0");
        let put = |file, text| put(root.path(), file, text);
        put("proc/uptime", "20.51 70.02\n");
        assert!(!pi.awaits_clock_sync(), "no time service runs");
        fs::create_dir_all(root.path().join("run/systemd/timesync")).unwrap();
        assert!(pi.awaits_clock_sync());
        put("proc/uptime", "900.00 70.02\n");
        assert!(!pi.awaits_clock_sync());
        put("proc/uptime", "20.51 70.02\n");
        put("run/systemd/timesync/synchronized", "");
        assert!(!pi.awaits_clock_sync());
    }
}
