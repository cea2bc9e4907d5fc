//! Wall-clock times for users and other machines.

use std::time::Duration;

use starling_wire::Time;

/// Converts the daemon's times to wall-clock times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dates {
    /// Offset of the wall clock. Whole seconds, so that repeated conversions give the same result.
    pub ahead: i64,
}

impl Dates {
    pub fn new(wall: Duration, daemon: Duration) -> Self {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        Self {
            ahead: (millis(wall) - millis(daemon)) / 1_000,
        }
    }

    /// The wall-clock time in milliseconds since 1970.
    pub const fn millis(self, time: Time) -> u64 {
        self.of_millis(time.as_millis())
    }

    /// The inverse of [`Dates::of_millis`].
    pub const fn to_millis(self, date: u64) -> u64 {
        date.saturating_add_signed(self.ahead.saturating_mul(-1_000))
    }

    /// Converts a daemon time in milliseconds since 1970 to wall-clock time.
    pub const fn of_millis(self, millis: u64) -> u64 {
        millis.saturating_add_signed(self.ahead.saturating_mul(1_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_follow_the_current_wall_clock() {
        let days = |days: u64| Duration::from_secs(days * 86_400);
        let time = Time::ZERO + days(20_000);
        let millis = time.as_millis();
        let set = Dates::new(days(20_009), days(20_001));
        assert_eq!(set.millis(time), millis + 8 * 86_400_000);
        let back = Dates::new(days(20_001), days(20_002));
        assert_eq!(back.of_millis(millis), millis - 86_400_000);
        // Corrections below one second change no date.
        let trimmed = Dates::new(days(1) + Duration::from_millis(700), days(1));
        assert_eq!(trimmed.millis(time), millis);
    }
}
