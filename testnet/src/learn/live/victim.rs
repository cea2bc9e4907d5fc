//! The measured programs. Each is a thread that is pinned to a core and works in steps.

use std::fmt;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use starling_probe::{Hardware, Kernel, Kind, ProbeError, now};

use super::LiveError;

/// A kind of program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Victim {
    /// A latency-bound server that answers one small request every 0.5 ms.
    Server,
    /// Streams through memory.
    Stream,
    /// Follows pointers through the caches.
    Cache,
    /// Computes.
    Cpu,
    /// Writes to the disk, block by block.
    Disk,
    /// Sends blocks through the loopback interface.
    Network,
    /// Computes for half of the time.
    HalfCpu,
    /// Streams through memory for half of the time.
    HalfStream,
    /// Alternates between computing and writing a block.
    Batch,
    /// Alternates between following pointers and streaming.
    Scan,
}

impl Victim {
    /// All kinds, with the most distinct first.
    pub const ALL: [Self; 10] = [
        Self::Server,
        Self::Stream,
        Self::Cache,
        Self::Cpu,
        Self::Disk,
        Self::Network,
        Self::HalfCpu,
        Self::HalfStream,
        Self::Batch,
        Self::Scan,
    ];
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Server => "server",
            Self::Stream => "stream",
            Self::Cache => "cache",
            Self::Cpu => "cpu",
            Self::Disk => "disk",
            Self::Network => "network",
            Self::HalfCpu => "half-cpu",
            Self::HalfStream => "half-stream",
            Self::Batch => "batch",
            Self::Scan => "scan",
        })
    }
}

/// Delay between two requests of the server. `DUTY_INTERVAL` is the work and sleep period of the half-time programs.
const THINK_DELAY: Duration = Duration::from_micros(500);
const DUTY_INTERVAL: Duration = Duration::from_millis(5);
/// Warm-up time before a measurement.
const WARM_UP_DELAY: Duration = Duration::from_millis(60);
/// A measurement is retried, up to `TRIES` attempts, if other processes use this share of a core.
const DISTURBED: f64 = 0.1;
const TRIES: usize = 3;
/// No measurement is retried after this total run time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(240);
/// The highest priority.
const TOP_PRIORITY: i32 = -20;
/// Steps of arithmetic between two block writes.
const COMPUTES: usize = 40;

/// A running program.
struct Program {
    victim: Victim,
    kernels: Vec<Kernel>,
    /// Start of a half-time program's current work period.
    turn: Instant,
}

impl Program {
    fn new(victim: Victim, hardware: &Hardware, dir: &std::path::Path) -> Result<Self, ProbeError> {
        let kernel = |kind| Kernel::new(kind, hardware, dir);
        let kernels = match victim {
            Victim::Server => vec![Kernel::requests()?],
            Victim::Stream | Victim::HalfStream => vec![kernel(Kind::Memory)?],
            Victim::Cache => vec![kernel(Kind::Cache)?],
            Victim::Cpu | Victim::HalfCpu => vec![kernel(Kind::Cpu)?],
            Victim::Disk => vec![kernel(Kind::Disk)?],
            Victim::Network => vec![kernel(Kind::Network)?],
            Victim::Batch => vec![kernel(Kind::Cpu)?, kernel(Kind::Disk)?],
            Victim::Scan => vec![kernel(Kind::Cache)?, kernel(Kind::Memory)?],
        };
        let turn = now();
        Ok(Self {
            victim,
            kernels,
            turn,
        })
    }

    fn step(&mut self) -> Result<(), ProbeError> {
        match self.victim {
            Victim::Server => thread::sleep(THINK_DELAY),
            Victim::HalfCpu | Victim::HalfStream => {
                let worked = self.turn.elapsed();
                if worked >= DUTY_INTERVAL {
                    thread::sleep(DUTY_INTERVAL);
                    self.turn = now();
                }
            }
            Victim::Batch => {
                for _ in 0..COMPUTES {
                    self.kernels[0].step()?;
                }
                return self.kernels[1].step();
            }
            _ => {}
        }
        self.kernels.iter_mut().try_for_each(Kernel::step)
    }
}

/// The two cores that act as nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cores(pub(super) [usize; 2]);

impl Cores {
    pub(super) fn find() -> Result<Self, LiveError> {
        let may = sched_getaffinity(None).map_err(|error| LiveError::Pin {
            core: 0,
            why: error.to_string(),
        })?;
        let usable: Vec<usize> = (0..CpuSet::MAX_CPU)
            .filter(|core| may.is_set(*core))
            .collect();
        match usable[..] {
            [one, other, ..] => Ok(Self([one, other])),
            _ => Err(LiveError::Cores(usable.len())),
        }
    }
}

/// CPU time of other processes on some cores: the kernel's total for those cores minus this process's own.
struct ExternalCpu {
    cores: Vec<usize>,
    busy: f64,
    own: f64,
}

impl ExternalCpu {
    fn now(cores: Vec<usize>) -> Self {
        let own = clock_gettime(ClockId::ProcessCPUTime);
        #[allow(clippy::cast_precision_loss)]
        let own = own.tv_sec as f64 + own.tv_nsec as f64 / 1e9;
        let busy = cores.iter().copied().map(busy).sum();
        Self { cores, busy, own }
    }

    /// Returns the CPU seconds that other processes have used since this reading.
    fn since(&self) -> f64 {
        let now = Self::now(self.cores.clone());
        ((now.busy - self.busy) - (now.own - self.own)).max(0.0)
    }
}

/// Returns the busy time of a core since boot, in seconds.
#[allow(clippy::cast_precision_loss)]
fn busy(core: usize) -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let name = format!("cpu{core}");
    let line = stat
        .lines()
        .find(|line| line.split(' ').next() == Some(&name));
    let fields = line.map(|line| {
        line.split(' ')
            .skip(1)
            .map(|field| field.parse::<u64>().unwrap_or(0))
    });
    // user nice system idle iowait irq softirq steal
    let ticks: u64 = fields.map_or(0, |fields| {
        let at = |(at, ticks)| {
            if at == 3 || at == 4 || at > 7 {
                0
            } else {
                ticks
            }
        };
        fields.enumerate().map(at).sum()
    });
    ticks as f64 / rustix::param::clock_ticks_per_second().max(1) as f64
}

/// Runs and measures programs.
pub(super) struct Bench {
    cores: Cores,
    hardware: Hardware,
    dir: tempfile::TempDir,
    begin: Instant,
    /// Share of one core that other processes used, per measurement.
    noise: Mutex<Vec<f64>>,
}

/// A program and the core that it is pinned to.
pub(super) type PinnedProgram = (Victim, usize);

impl Bench {
    pub(super) fn new(cores: Cores) -> Result<Self, LiveError> {
        let dir = tempfile::tempdir().map_err(|source| ProbeError::Kernel {
            kind: Kind::Disk,
            source,
        })?;
        Ok(Self {
            cores,
            hardware: Hardware::here(),
            dir,
            begin: now(),
            noise: Mutex::default(),
        })
    }

    pub(super) const fn cores(&self) -> [usize; 2] {
        self.cores.0
    }

    /// Runs programs concurrently and returns the steps per second of each. Retries if other processes used these
    /// cores, and keeps the least disturbed attempt.
    pub(super) fn rates(
        &self,
        places: &[PinnedProgram],
        window: Duration,
    ) -> Result<Vec<f64>, LiveError> {
        let mut best: Option<(f64, Vec<f64>)> = None;
        for _ in 0..TRIES {
            let (rates, foreign) = self.try_rates(places, window)?;
            if best.as_ref().is_none_or(|(least, _)| foreign < *least) {
                best = Some((foreign, rates));
            }
            if foreign < DISTURBED || self.begin.elapsed() > RETRY_TIMEOUT {
                break;
            }
        }
        let (foreign, rates) = best.unwrap_or_default();
        self.noise_so_far().push(foreign);
        Ok(rates)
    }

    fn noise_so_far(&self) -> MutexGuard<'_, Vec<f64>> {
        self.noise.lock()
    }

    /// Returns the median share of one core that other processes used, and the share of measurements in which it
    /// exceeded 10%.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn noise(&self) -> (f64, f64) {
        let noise = self.noise_so_far().clone();
        let over = noise
            .iter()
            .filter(|foreign| **foreign >= DISTURBED)
            .count();
        let share = over as f64 / noise.len().max(1) as f64;
        (super::judge::median(noise), share)
    }

    /// Returns the rates, and the share of one core that other processes used.
    #[allow(clippy::cast_precision_loss)]
    fn try_rates(
        &self,
        places: &[PinnedProgram],
        window: Duration,
    ) -> Result<(Vec<f64>, f64), LiveError> {
        let stop = AtomicBool::new(false);
        let counts: Vec<AtomicU64> = places.iter().map(|_| AtomicU64::new(0)).collect();
        let ready = Barrier::new(places.len() + 1);
        let (steps, seconds, foreign) = thread::scope(|scope| {
            let threads: Vec<_> = places
                .iter()
                .zip(&counts)
                .map(|(place, count)| {
                    let (stop, ready) = (&stop, &ready);
                    scope.spawn(move || -> Result<(), LiveError> {
                        let program = self.set_up(*place);
                        ready.wait();
                        let mut program = program?;
                        while !stop.load(Ordering::Relaxed) {
                            program.step()?;
                            count.fetch_add(1, Ordering::Relaxed);
                        }
                        Ok(())
                    })
                })
                .collect();
            ready.wait();
            thread::sleep(WARM_UP_DELAY);
            let read = || -> Vec<u64> {
                counts
                    .iter()
                    .map(|count| count.load(Ordering::Relaxed))
                    .collect()
            };
            let mut cores: Vec<usize> = places.iter().map(|(_, core)| *core).collect();
            cores.sort_unstable();
            cores.dedup();
            let (begin, before, others) = (now(), read(), ExternalCpu::now(cores));
            thread::sleep(window);
            let (seconds, after) = (begin.elapsed().as_secs_f64(), read());
            let foreign = others.since() / seconds;
            stop.store(true, Ordering::Relaxed);
            for thread in threads {
                thread.join().unwrap_or(Ok(()))?;
            }
            let steps: Vec<u64> = after.iter().zip(before).map(|(a, b)| a - b).collect();
            Ok::<_, LiveError>((steps, seconds, foreign))
        })?;
        // A disk step may outlast the window. Count it as half done.
        let rates = steps.iter().map(|steps| (*steps as f64).max(0.5) / seconds);
        Ok((rates.collect(), foreign))
    }

    /// Runs programs concurrently, each for a given number of steps. Returns the seconds that each took.
    pub(super) fn times(&self, places: &[(PinnedProgram, u64)]) -> Result<Vec<f64>, LiveError> {
        let ready = Barrier::new(places.len());
        thread::scope(|scope| {
            let threads: Vec<_> = places
                .iter()
                .map(|(place, steps)| {
                    let ready = &ready;
                    scope.spawn(move || -> Result<f64, LiveError> {
                        let program = self.set_up(*place);
                        ready.wait();
                        let begin = now();
                        let mut program = program?;
                        for _ in 0..*steps {
                            program.step()?;
                        }
                        Ok(begin.elapsed().as_secs_f64())
                    })
                })
                .collect();
            let each = threads.into_iter().map(|thread| thread.join());
            each.map(|took| took.unwrap_or(Ok(f64::NAN))).collect()
        })
    }

    /// Pins this thread and its future children to a core, and sets up a program.
    fn set_up(&self, (victim, core): PinnedProgram) -> Result<Program, LiveError> {
        let mut only = CpuSet::new();
        only.set(core);
        sched_setaffinity(None, &only).map_err(|error| LiveError::Pin {
            core,
            why: error.to_string(),
        })?;
        // Raise the priority, if permitted, to reduce noise from other processes.
        let _ = setpriority_process(Some(gettid()), TOP_PRIORITY);
        Ok(Program::new(victim, &self.hardware, self.dir.path())?)
    }
}
