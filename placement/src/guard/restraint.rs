//! The weight and the limits that the guard gives to the tasks of a class.

use super::Neighbour;
use crate::sizing::millis;

/// Beside a service, the CPU weight of a batch task is its request divided by this.
const BATCH_DIVISOR: u32 = 20;
/// The level from which disks and memory are limited too, and the highest level.
const DISK_LEVEL: u32 = 3;
pub(super) const MAX_LEVEL: u32 = 5;
/// The levels by which limits are tightened after a proof.
pub(super) const LEVELS_AFTER_PROOF: u32 = 4;
/// The lowest limits of a task, in millicores and in bytes per second.
const MIN_CPU: u32 = 10;
const MIN_DISK: f64 = 128e3;
/// The memory that a limited task may use beyond its working set, which bounds the unwritten data in its file cache.
const CACHE_ALLOWANCE: u64 = 64 << 20;

/// The CPU weight of a batch task that shares its host with a service, in millicores.
pub const fn batch_weight(request: u32) -> u32 {
    request.div_ceil(BATCH_DIVISOR)
}

/// The steps by which the guard restrains a class, mildest first. Each step includes the lowest CPU weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The tasks get only CPU time that no other task uses.
    #[default]
    Weight,
    /// Their CPU is limited.
    CpuLimit,
    /// Their CPU, their disk bandwidth and their memory are limited.
    DiskLimit,
    /// They are frozen for a moment.
    Frozen,
    /// They were evicted, and the host accepts no others.
    Evicted,
}

/// The latest symptom that has put a service at risk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Risk {
    /// It waited for a CPU.
    #[default]
    Waits,
    /// Too many of its requests were late.
    LateRequests,
}

/// The restraint of one class.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Restraint {
    /// Each level halves the limits. Level 0 has none.
    pub(super) level: u32,
    /// The cores and the disk bytes per second of one task before it was limited.
    cores: f64,
    disk: f64,
    pub(super) is_frozen: bool,
    pub(super) is_evicted: bool,
    /// Whether it only serves to find out whether the class slows the service.
    pub is_trial: bool,
    /// The reason for the restraint.
    pub risk: Risk,
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
impl Restraint {
    /// The step that has been reached.
    pub const fn step(&self) -> Step {
        match self.level {
            _ if self.is_evicted => Step::Evicted,
            _ if self.is_frozen => Step::Frozen,
            0 => Step::Weight,
            1..DISK_LEVEL => Step::CpuLimit,
            _ => Step::DiskLimit,
        }
    }

    /// Whether the limits can be tightened no further.
    pub const fn is_tightest(&self) -> bool {
        self.level == MAX_LEVEL
    }

    pub(super) const fn tightness(&self) -> (Step, u32) {
        (self.step(), self.level)
    }

    /// Raises the level. The first limits are relative to the present activity of the class.
    pub(super) fn tighten(&mut self, levels: u32, neighbour: &Neighbour) {
        if self.level == 0 {
            let tasks = f64::from(neighbour.tasks.max(1));
            self.cores = neighbour.assumed_cores() / tasks;
            self.disk = neighbour.disk / tasks;
        }
        self.level = (self.level + levels).min(MAX_LEVEL);
    }

    fn share(&self) -> f64 {
        1.0 / f64::from(1_u32 << self.level)
    }

    /// The CPU limit of each task, in millicores.
    pub fn cpu_limit(&self) -> Option<u32> {
        (self.level > 0).then(|| millis(self.share() * self.cores).max(MIN_CPU))
    }

    /// The disk bandwidth of each task, in bytes per second.
    pub fn disk_limit(&self) -> Option<u64> {
        (self.level >= DISK_LEVEL).then(|| (self.share() * self.disk).max(MIN_DISK) as u64)
    }

    /// The memory above which the kernel reclaims the file cache of a task with this working set, in bytes.
    pub fn cache_limit(&self, working_set: u64) -> Option<u64> {
        let steps = working_set.div_ceil(CACHE_ALLOWANCE) + 1;
        (self.level >= DISK_LEVEL).then(|| steps.saturating_mul(CACHE_ALLOWANCE))
    }
}
