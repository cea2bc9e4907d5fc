//! Workload classes: the keys under which speed and contention are learned. Placement queries the [`Classes`] trait,
//! which a learner implements.

use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use crate::origin::Origin;
use crate::resources::Pressure;

/// Compact class ID, sent in load records. Two classes may collide, which only costs accuracy.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ClassId(pub u16);

impl ClassId {
    /// Hashes a class name with FNV-1a (Fowler, Noll, Vo), folded to 16 bits. Never returns 0, which means no class.
    pub fn of(name: &str) -> Self {
        let mut hash = 0x811c_9dc5_u32;
        for byte in name.bytes() {
            hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        }
        let [a, b, c, d] = hash.to_be_bytes();
        Self(u16::from_be_bytes([a ^ c, b ^ d]).max(1))
    }
}

/// Maximum number of classes listed in a load record.
pub const MIX: usize = 4;

/// The classes of up to [`MIX`] tasks that run on a node. Unused slots are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mix(pub [u16; MIX]);

impl Serialize for Mix {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.map(u16::to_be_bytes).as_flattened())
    }
}

impl<'de> Deserialize<'de> for Mix {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;
        impl serde::de::Visitor<'_> for Pairs {
            type Value = Mix;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{} bytes", 2 * MIX)
            }

            fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Mix, E> {
                if bytes.len() != 2 * MIX {
                    return Err(E::invalid_length(bytes.len(), &self));
                }
                let mut mix = [0; MIX];
                for (class, pair) in mix.iter_mut().zip(bytes.as_chunks().0) {
                    *class = u16::from_be_bytes(*pair);
                }
                Ok(Mix(mix))
            }
        }
        deserializer.deserialize_bytes(Pairs)
    }
}

impl Mix {
    /// Builds a mix from the first [`MIX`] running tasks.
    pub fn of(residents: impl IntoIterator<Item = ClassId>) -> Self {
        let mut mix = [0; MIX];
        for (slot, class) in mix.iter_mut().zip(residents) {
            *slot = class.0;
        }
        Self(mix)
    }

    /// Whether the mix lists no class: the node is idle or its tasks are unknown.
    pub const fn is_empty(&self) -> bool {
        self.0[0] == 0
    }

    /// Adds a task's class. Does nothing if the mix is full.
    pub fn add(&mut self, class: ClassId) {
        if let Some(slot) = self.0.iter_mut().find(|slot| **slot == 0) {
            *slot = class.0;
        }
    }

    /// The listed classes.
    pub fn classes(&self) -> impl Iterator<Item = ClassId> {
        let named = self.0.into_iter().filter(|class| *class != 0);
        named.map(ClassId)
    }
}

/// Speed of a class on an idle node of a platform.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Speed {
    /// Speed relative to the class's best platform, up to 1. 0 if the class cannot run on this platform.
    pub relative: f64,
    /// Run time of one task on an idle node, in seconds. `None` if only ratios are known.
    pub seconds: Option<f64>,
    /// The standard deviation of the logarithm of that time, at least 0.
    pub deviation: f64,
    /// Source of the estimate.
    pub origin: Origin,
}

/// The tasks and load that a new task would share a node with.
#[derive(Clone, Copy, Debug, Default)]
pub struct Company {
    /// Classes of a sample of the running tasks.
    pub mix: Mix,
    /// Total number of running tasks.
    pub running: u32,
    /// Measured pressure, including that of the running tasks.
    pub pressure: Pressure,
    /// Number of CPUs, or 0 if unknown.
    pub cpus: f64,
    /// Number of CPUs in use.
    pub busy_cpus: f64,
}

impl Company {
    /// Number of tasks that each entry of the mix represents, at least 1.
    #[allow(clippy::cast_precision_loss)]
    pub fn each(&self) -> f64 {
        let named = self.mix.classes().count().max(1) as f64;
        (f64::from(self.running) / named).max(1.0)
    }
}

/// Predicted contention between a new task and the running tasks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Contention {
    /// Slowdown factor of the new task, at least 1. Infinite if the tasks cannot run together.
    pub slowdown: f64,
    /// The standard deviation of its logarithm, at least 0.
    pub deviation: f64,
    /// Total speed that the running tasks lose, each as a fraction of its speed on its best platform. At least 0, and
    /// infinite if one of them could not keep running.
    pub harm: f64,
    /// Source of the slowdown estimate.
    pub origin: Origin,
    /// Whether the slowdown includes time spent waiting for the CPU.
    pub shares_cpu: bool,
}

/// Speed and contention estimates for classes. Speeds are relative: only their ratios matter.
pub trait Classes: Send + Sync + Debug {
    /// Speed of the class on an idle node of the platform. `None` if the class is unknown.
    fn speed(&self, class: ClassId, platform: &str) -> Option<Speed>;

    /// Contention between a task of the class and the tasks on a node of the platform. `None` without a contention
    /// model.
    fn contention(&self, class: ClassId, platform: &str, company: &Company) -> Option<Contention>;

    /// Speed of a platform relative to the average platform, for a typical class. Used to weight nodes with equal core
    /// counts. 1 if unknown.
    fn platform(&self, platform: &str) -> f64;

    /// Whether any contention has been measured, so that nodes of the same platform can differ in fit.
    fn disturbs(&self) -> bool;
}

/// Weight of the prior, in observations.
pub const PRIOR: f64 = 2.0;

/// Aggregated observations of one class in one column. Most values are logarithms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CellEstimate {
    /// The mean of the values.
    pub mean: f64,
    /// Number of observations, above 0.
    pub count: f64,
}
