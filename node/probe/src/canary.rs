//! The canary: a periodic burst of known work. Its slowdown relative to the idle machine measures contention from any
//! source.
//!
//! Arithmetic, dependent loads and a memory stream are timed in CPU time, which excludes waiting for the processor.
//! Arithmetic is slowed by a throttled clock, a sibling thread or a busy hypervisor. Loads and the stream are slowed by
//! contention for caches and memory. If a burst is preempted, its data leaves the caches, so its remaining memory
//! timings are discarded.

use std::time::Duration;

use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, gettid, sched_setaffinity};
use serde::{Deserialize, Serialize};
use starling_placement::Pressure;

use crate::clock;
use crate::memory::{Arena, arithmetic};

/// Bytes that the loads and the stream traverse. This exceeds the private caches of most cores.
const ARENA: usize = 4 << 20;
/// Target duration of each piece of work on the idle machine.
const PIECE_DURATION: Duration = Duration::from_millis(1);
/// Number of bursts in a calibration, and the interval between them.
const BURSTS: usize = 21;
const CALIBRATION_INTERVAL: Duration = Duration::from_millis(50);
/// Index of the baseline among the sorted calibration times. It is low because interference can only slow a burst down.
const IDLE: usize = BURSTS / 5;
/// Relative slowdown below which a reading is noise.
const NOISE: f64 = 0.1;
/// Number of consecutive faster readings after which they become the new baseline.
const READINGS_TO_CORRECT: u8 = 3;
/// Relative improvement at which a new baseline is worth saving.
const MIN_IMPROVEMENT: f64 = 0.05;
/// Preemption time after which a burst's data is assumed to have left the caches. The remaining pieces would then
/// measure cold caches rather than memory contention.
const PREEMPTION_THRESHOLD: Duration = Duration::from_micros(200);
/// The lowest priority.
const NICE: i32 = 19;

/// Pieces of a burst: arithmetic, loads, stream.
const PIECES: usize = 3;

/// A burst's work, and how long each piece of it takes on the idle machine, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Idle {
    work: [u64; PIECES],
    seconds: [f64; PIECES],
}

/// The measurements of one burst.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Burst {
    /// CPU time of each piece, in seconds.
    seconds: [f64; PIECES],
    /// Number of pieces completed before the burst was preempted.
    undisturbed: usize,
    /// The share of time spent waiting for the processor.
    waiting: f64,
    /// The total CPU time of the burst.
    cost: Duration,
}

fn burst(work: [u64; PIECES]) -> Burst {
    let (wall, cpu) = (clock::now(), clock::cpu_of_thread());
    let mut arena = Arena::new(ARENA);
    let mut seconds = [0.0; PIECES];
    let mut last = clock::cpu_of_thread();
    let (begun, cpu_then) = (clock::now(), last);
    let mut undisturbed = 0;
    for (piece, seconds) in seconds.iter_mut().enumerate() {
        match piece {
            0 => arithmetic(work[0]),
            1 => arena.chase(work[1]),
            _ => arena.stream(work[2]),
        }
        let now = clock::cpu_of_thread();
        *seconds = now.saturating_sub(last).as_secs_f64();
        last = now;
        let preempted = begun.elapsed().saturating_sub(now.saturating_sub(cpu_then));
        if undisturbed == piece && preempted < PREEMPTION_THRESHOLD {
            undisturbed += 1;
        }
    }
    drop(arena);
    let cost = clock::cpu_of_thread().saturating_sub(cpu);
    let passed = wall.elapsed();
    let waiting = 1.0 - cost.as_secs_f64() / passed.as_secs_f64().max(1e-9);
    Burst {
        seconds,
        undisturbed,
        waiting: waiting.clamp(0.0, 1.0),
        cost,
    }
}

impl Idle {
    /// Sizes each piece to about a millisecond of work and measures its exact duration. Takes about two seconds, of
    /// which a tenth is CPU time.
    pub fn measure() -> Self {
        let mut work = [1_000; PIECES];
        for _ in 0..24 {
            let seconds = burst(work).seconds;
            let mut grown = false;
            for (work, seconds) in work.iter_mut().zip(seconds) {
                if seconds < PIECE_DURATION.as_secs_f64() / 2.0 {
                    *work *= 2;
                    grown = true;
                }
            }
            if !grown {
                break;
            }
        }
        let bursts: Vec<Burst> = (0..BURSTS)
            .map(|_| {
                std::thread::sleep(CALIBRATION_INTERVAL);
                burst(work)
            })
            .collect();
        let seconds = std::array::from_fn(|piece| {
            let mut times: Vec<f64> = bursts.iter().map(|burst| burst.seconds[piece]).collect();
            times.sort_by(f64::total_cmp);
            times[IDLE].max(1e-9)
        });
        Self { work, seconds }
    }

    /// The CPU time of a million steps of arithmetic.
    #[allow(clippy::cast_precision_loss)]
    pub fn arithmetic_time(&self) -> Duration {
        Duration::try_from_secs_f64(1e6 * self.seconds[0] / self.work[0] as f64).unwrap_or_default()
    }

    /// Whether the values are in a plausible range.
    pub(crate) fn is_usable(&self) -> bool {
        let some = |work: &u64| (1..=1 << 40).contains(work);
        let short = |seconds: &f64| (1e-9..1.0).contains(seconds);
        self.work.iter().all(some) && self.seconds.iter().all(short)
    }

    #[cfg(test)]
    pub(crate) const fn invalid() -> Self {
        Self {
            work: [0; PIECES],
            seconds: [-1.0; PIECES],
        }
    }
}

/// The contention measured by the canary.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PressureReading {
    /// Slowdown factor of arithmetic relative to the idle machine, in CPU time.
    pub arithmetic: f64,
    /// Slowdown factor of dependent loads.
    pub loads: f64,
    /// Slowdown factor of the memory stream.
    pub stream: f64,
    /// The share of time spent waiting for the processor, from 0 to 1.
    pub waiting: f64,
}

impl PressureReading {
    /// Converts the reading to pressure. The canary does not measure disks or networks, and run-queue waiting is left
    /// to the host sensors.
    pub fn pressure(&self) -> Pressure {
        let slower = |times: f64| (times - 1.0 - NOISE).max(0.0);
        Pressure {
            cpu: pressure(slower(self.arithmetic)),
            memory: pressure(slower(self.loads.max(self.stream))),
            io: 0,
            network: 0,
        }
    }

    /// The minimum of each field.
    fn least(&self, other: &Self) -> Self {
        Self {
            arithmetic: self.arithmetic.min(other.arithmetic),
            loads: self.loads.min(other.loads),
            stream: self.stream.min(other.stream),
            waiting: self.waiting.min(other.waiting),
        }
    }
}

/// Converts an excess slowdown to pressure: a share of the time, in units of 1/255.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn pressure(excess: f64) -> u8 {
    (excess / (1.0 + excess) * 255.0).round() as u8
}

/// Measures contention and tracks its own CPU cost.
#[derive(Debug)]
pub struct Canary {
    idle: Idle,
    /// The baseline that was last loaded or returned for saving.
    saved: Idle,
    last: Option<PressureReading>,
    /// For each piece, the number of consecutive readings faster than the baseline, and the slowest of them.
    faster: [(u8, f64); PIECES],
    cost: Duration,
    bursts: u64,
}

impl Canary {
    /// Creates a canary with a baseline.
    pub const fn new(idle: Idle) -> Self {
        Self {
            idle,
            saved: idle,
            last: None,
            faster: [(0, 0.0); PIECES],
            cost: Duration::ZERO,
            bursts: 0,
        }
    }

    /// Gives the calling thread the lowest priority.
    pub fn humble() {
        // On failure the thread keeps its normal priority.
        let _ = setpriority_process(Some(gettid()), NICE);
    }

    /// Restricts the calling thread to `cpus`, unless the list is empty. On a machine with big and little cores, a move
    /// to a little one would otherwise look like contention.
    pub fn pin_to(cpus: &[usize]) {
        let mut set = CpuSet::new();
        for cpu in cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU) {
            set.set(*cpu);
        }
        // This fails if the process may use none of them, and the thread then keeps its CPUs.
        let _ = sched_setaffinity(None, &set);
    }

    /// Runs one burst. Returns the minimum of this reading and the previous one, so that a single slow burst is not
    /// reported as pressure.
    pub fn feel(&mut self) -> PressureReading {
        let burst = burst(self.idle.work);
        self.cost = self.cost.saturating_add(burst.cost);
        self.bursts = self.bursts.saturating_add(1);
        self.take(&burst)
    }

    fn take(&mut self, burst: &Burst) -> PressureReading {
        let mut times = [1.0; PIECES];
        for (piece, times) in times.iter_mut().enumerate() {
            let seconds = burst.seconds[piece];
            if piece > 0 && piece >= burst.undisturbed {
                continue;
            }
            *times = seconds / self.idle.seconds[piece];
            let (count, slowest) = &mut self.faster[piece];
            if *times < 1.0 && seconds > 0.0 {
                *count += 1;
                *slowest = slowest.max(seconds);
                if *count >= READINGS_TO_CORRECT {
                    // The machine was not idle during calibration.
                    self.idle.seconds[piece] = *slowest;
                    (*count, *slowest) = (0, 0.0);
                }
            } else {
                (*count, *slowest) = (0, 0.0);
            }
        }
        let [arithmetic, loads, stream] = times;
        let now = PressureReading {
            arithmetic,
            loads,
            stream,
            waiting: burst.waiting,
        };
        let reading = self.last.as_ref().map_or(now, |last| now.least(last));
        self.last = Some(now);
        reading
    }

    /// Returns the corrected baseline if it has improved enough to be saved. That happens if the machine was busy
    /// during calibration.
    pub fn corrected(&mut self) -> Option<Idle> {
        let pieces = self.idle.seconds.iter().zip(self.saved.seconds);
        let mut faster = pieces.map(|(now, saved)| *now < saved * (1.0 - MIN_IMPROVEMENT));
        faster.any(|faster| faster).then(|| {
            self.saved = self.idle;
            self.idle
        })
    }

    /// The CPU time of all bursts so far, and how many there were.
    pub const fn cost(&self) -> (Duration, u64) {
        (self.cost, self.bursts)
    }

    /// The delay before the next burst: at least `pause`, and long enough to keep the cost within `budget`, a share of
    /// one CPU.
    pub fn pause(&self, pause: Duration, budget: f64) -> Duration {
        let each = self.cost.as_secs_f64()
            / f64::from(u32::try_from(self.bursts.max(1)).unwrap_or(u32::MAX));
        let least = each / budget.max(1e-6);
        pause
            .max(Duration::try_from_secs_f64(least).unwrap_or(MAX_INTERVAL))
            .min(MAX_INTERVAL)
    }
}

/// Maximum interval between bursts.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Idle = Idle {
        work: [10; PIECES],
        seconds: [1e-3; PIECES],
    };

    fn burst_of(seconds: [f64; PIECES], waiting: f64) -> Burst {
        Burst {
            seconds,
            undisturbed: PIECES,
            waiting,
            cost: Duration::from_millis(4),
        }
    }

    #[test]
    fn slowdown_is_pressure_and_noise_is_not() {
        let mut canary = Canary::new(IDLE);
        let quiet = canary.take(&burst_of([1.05e-3, 1.0e-3, 1.08e-3], 0.04));
        assert_eq!(quiet.pressure(), Pressure::default());
        // One slow burst may be chance.
        let slow = burst_of([1e-3, 1.2e-3, 4.1e-3], 1.0);
        assert_eq!(canary.take(&slow).pressure(), Pressure::default());
        let reading = canary.take(&slow).pressure();
        // Four times as slow: an excess of 3, three quarters of the time.
        assert_eq!((reading.cpu, reading.memory, reading.io), (0, 191, 0));
    }

    #[test]
    fn cold_caches_are_no_pressure() {
        let mut canary = Canary::new(IDLE);
        let cold = Burst {
            undisturbed: 1,
            ..burst_of([1e-3, 3e-3, 4e-3], 0.9)
        };
        canary.take(&cold);
        assert_eq!(canary.take(&cold).pressure(), Pressure::default());
    }

    #[test]
    fn a_baseline_from_a_busy_machine_is_corrected() {
        let mut canary = Canary::new(IDLE);
        let fast = burst_of([0.5e-3, 1e-3, 0.5e-3], 0.0);
        for _ in 0..READINGS_TO_CORRECT {
            canary.take(&fast);
        }
        // The correction is returned once.
        let idle = canary.corrected().map(|idle| idle.seconds);
        assert_eq!(idle, Some([0.5e-3, 1e-3, 0.5e-3]));
        assert_eq!(canary.corrected(), None);
        let slow = burst_of([1e-3, 1e-3, 1e-3], 0.0);
        canary.take(&slow);
        let reading = canary.take(&slow);
        assert!(
            reading.arithmetic > 1.9 && reading.stream > 1.9,
            "{reading:?}"
        );
        assert!((reading.loads - 1.0).abs() < 1e-9, "{reading:?}");
    }

    #[test]
    fn the_interval_grows_to_meet_the_cpu_budget() {
        let mut canary = Canary::new(IDLE);
        let usual = Duration::from_secs(2);
        assert_eq!(canary.pause(usual, 0.01), usual);
        canary.cost = Duration::from_secs(1);
        canary.bursts = 10;
        assert_eq!(canary.pause(usual, 0.01), Duration::from_secs(10));
        assert_eq!(canary.pause(usual, 0.0), MAX_INTERVAL);
    }

    #[test]
    fn a_real_burst_gives_a_plausible_reading() {
        let idle = Idle::measure();
        assert!(idle.is_usable(), "{idle:?}");
        let mut canary = Canary::new(idle);
        let reading = canary.feel();
        let (cost, bursts) = canary.cost();
        assert!(bursts == 1 && cost > Duration::ZERO, "{cost:?}");
        assert!(reading.arithmetic > 0.0 && reading.loads > 0.0 && reading.stream > 0.0);
    }
}
