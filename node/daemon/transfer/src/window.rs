//! Delay-based congestion control for content transfers, after LEDBAT (RFC 6817). TCP fills the queue of the slowest
//! link, and heartbeats would wait behind that data. A window grows only while the queueing delay is below a target.

use std::time::Duration;

/// The smallest and initial window, in bytes. It takes 65 ms at 1 Mbit/s.
pub(crate) const MIN_WINDOW: u32 = 8 << 10;
/// The largest window, in bytes.
const MAX_WINDOW: u32 = 32 << 20;
/// The queueing delay at which a window stops growing. A fraction of the failure detector's ping timeout.
pub(crate) const TARGET_DELAY: Duration = Duration::from_millis(100);
/// On a path with a shorter round trip than this, a window grows by at most this part of the delivered bytes. Fast
/// growth gains little there, and the burst that a traffic shaper lets through would turn into a queue of the same size.
const SHORT_PATH: Duration = Duration::from_millis(25);
const SHORT_PATH_GAIN: f64 = 0.2;

/// The number of bytes that may be in flight on one path.
#[derive(Debug)]
pub(crate) struct Window {
    bytes: u32,
    /// The shortest round trip, which is assumed to have met no queue.
    base: Option<Duration>,
    /// Whether the window still doubles with each round trip.
    is_slow_start: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: MIN_WINDOW,
            base: None,
            is_slow_start: true,
        }
    }
}

impl Window {
    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }

    /// Records a round trip, and returns its queueing delay.
    pub(crate) fn measure(&mut self, round_trip: Duration) -> Duration {
        let base = self.base.get_or_insert(round_trip);
        *base = round_trip.min(*base);
        // A delay that persists at the smallest window has another cause, such as a longer route.
        if self.bytes == MIN_WINDOW {
            *base += (round_trip - *base) / 32;
        }
        self.delay_of(round_trip)
    }

    /// The queueing delay of a round trip that is not recorded. Half of the base is not counted, because TCP spreads a
    /// burst over that time even on an empty link.
    pub(crate) fn delay_of(&self, round_trip: Duration) -> Duration {
        round_trip.saturating_sub(self.base.unwrap_or(round_trip) * 3 / 2)
    }

    /// Adapts the window after `bytes` were delivered with this queueing delay.
    pub(crate) fn adapt(&mut self, bytes: u32, delay: Duration) {
        self.is_slow_start &= delay < TARGET_DELAY / 2;
        let gain = if self.is_slow_start {
            1.0
        } else if delay.is_zero() {
            0.25
        } else {
            // Each round trip corrects half of the error. A full correction would oscillate, because it acts late.
            let error = TARGET_DELAY.as_secs_f64() - delay.as_secs_f64();
            let round_trip = self.base.unwrap_or_default() + TARGET_DELAY;
            (error / round_trip.as_secs_f64() / 2.0).max(-0.75)
        };
        let is_short = self.base.is_some_and(|base| base < SHORT_PATH);
        let gain = gain.min(if is_short { SHORT_PATH_GAIN } else { 1.0 });
        let adapted = f64::from(self.bytes) + gain * f64::from(bytes);
        self.bytes = (adapted as u32).clamp(MIN_WINDOW, MAX_WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one window per round trip over a link of `rate` bytes per second. Returns the last queueing delay in
    /// seconds, which is negative if the link is not full.
    fn run(window: &mut Window, rate: f64, round_trip: f64, rounds: usize) -> f64 {
        let queue = |window: &Window| f64::from(window.bytes()) / rate - round_trip;
        for _ in 0..rounds {
            let measured = Duration::from_secs_f64(round_trip + queue(window).max(0.0));
            let delay = window.measure(measured);
            window.adapt(window.bytes(), delay);
        }
        queue(window)
    }

    #[test]
    fn slow_and_long_links_are_filled_with_a_short_queue() {
        for rate in [125e3, 1.25e6, 12.5e6] {
            for round_trip in [0.001, 0.03, 0.16, 0.6] {
                let queue = run(&mut Window::default(), rate, round_trip, 30);
                let short = 0.0..0.2 + round_trip / 2.0;
                assert!(short.contains(&queue), "{rate} {round_trip}: {queue}");
            }
        }
    }

    #[test]
    fn the_burst_of_a_traffic_shaper_leaves_a_small_window() {
        let mut window = Window::default();
        for _ in 0..(256 << 10) / MIN_WINDOW {
            let delay = window.measure(Duration::from_millis(1));
            window.adapt(MIN_WINDOW, delay);
        }
        assert!(window.bytes() < 64 << 10, "{window:?}");
    }

    #[test]
    fn the_window_follows_a_slower_link_and_a_longer_route() {
        let mut window = Window::default();
        run(&mut window, 12.5e6, 0.03, 30);
        let queue = run(&mut window, 125e3, 0.03, 8);
        assert!((0.0..0.2).contains(&queue), "{queue}");
        let queue = run(&mut window, 125e3, 0.2, 300);
        assert!(window.bytes() > MIN_WINDOW && queue < 0.3, "{queue}");
    }
}
