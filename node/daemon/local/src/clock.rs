//! The daemon's only clock: microseconds since 1970. It is monotonic even if the wall clock is set, and keeps counting
//! while the machine is suspended.
//!
//! The wall clock is read once per boot. A restarted daemon reuses that reading, because it compares the time with
//! stored timestamps, such as when tasks started and results were stored. [`Dates`] converts to the current wall clock
//! for users and other machines.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use starling_views::dates::Dates;
use starling_wire::Time;

/// The file that records the boot ID and boot time for the next daemon.
const BOOT_FILE: &str = "clock";
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// A smaller offset of the wall clock, in seconds, is treated as drift.
const MAX_DRIFT_SECS: i64 = 60;

/// The daemon's clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Boot time, since 1970.
    booted: Duration,
    /// In a simulation, the boot on Tokio's clock.
    simulated: Option<tokio::time::Instant>,
}

impl Clock {
    /// Starts the clock. Reuses the boot time recorded in `dir` if the machine has not rebooted.
    pub fn start(dir: &Path) -> Self {
        // A wall clock before 1970 is clamped to 1970.
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let booted = wall.saturating_sub(since_boot());
        let Ok(boot) = fs::read_to_string(BOOT_ID_PATH) else {
            return Self {
                booted,
                simulated: None,
            };
        };
        Self {
            booted: load_or_record_boot_time(&dir.join(BOOT_FILE), boot.trim(), booted),
            simulated: None,
        }
    }

    /// A clock that starts at `booted` and follows Tokio's, which a test can pause.
    pub fn simulated(booted: Duration) -> Self {
        let simulated = Some(tokio::time::Instant::now());
        Self { booted, simulated }
    }

    pub fn now(&self) -> Time {
        Time::ZERO + self.booted + self.simulated.map_or_else(since_boot, |it| it.elapsed())
    }

    /// Seconds by which the wall clock has been set ahead of this clock. Negative if it was set back.
    pub fn behind(&self) -> i64 {
        let ahead = self.dates().ahead;
        // Ignore small corrections.
        if ahead.abs() < MAX_DRIFT_SECS {
            0
        } else {
            ahead
        }
    }

    /// The conversion from this clock to the current wall clock.
    pub fn dates(&self) -> Dates {
        if self.simulated.is_some() {
            return Dates::default();
        }
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Dates::new(wall, self.now().since(Time::ZERO))
    }

    /// Converts a future time to the machine's monotonic clock, in nanoseconds. Errs on the early side.
    pub fn monotonic(&self, time: Time) -> u64 {
        let now = starling_exec::monotonic();
        let left = u64::try_from(time.since(self.now()).as_nanos()).unwrap_or(u64::MAX);
        now.saturating_add(left)
    }

    /// Converts a time to a Tokio instant. Past times map to now.
    pub fn instant(&self, time: Time) -> tokio::time::Instant {
        tokio::time::Instant::now() + time.since(self.now())
    }
}

fn since_boot() -> Duration {
    Duration::from_nanos(starling_exec::monotonic())
}

/// Returns the boot time recorded in `path` if it belongs to this `boot`. Otherwise records and returns `booted`.
fn load_or_record_boot_time(path: &Path, boot: &str, booted: Duration) -> Duration {
    let noted = fs::read_to_string(path).unwrap_or_default();
    if let Some((known, micros)) = noted.trim().split_once(' ')
        && known == boot
        && let Ok(micros) = micros.parse()
    {
        return Duration::from_micros(micros);
    }
    if let Err(error) = fs::write(path, format!("{boot} {}\n", booted.as_micros())) {
        tracing::warn!(%error, "cannot record the boot time in the data directory");
    }
    booted
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn setting_the_wall_clock_has_no_effect_until_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(BOOT_FILE);
        let (first, set) = (Duration::from_secs(1_000), Duration::from_secs(90_000));
        assert_eq!(load_or_record_boot_time(&path, "a", first), first);
        assert_eq!(load_or_record_boot_time(&path, "a", set), first);
        assert_eq!(load_or_record_boot_time(&path, "b", set), set);
        fs::write(&path, "torn").unwrap();
        assert_eq!(load_or_record_boot_time(&path, "b", first), first);
    }
}
