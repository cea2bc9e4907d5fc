//! Baseline measurements of the kernels and the canary on the idle machine. They are measured once, stored in a file,
//! and repeated when the hardware changes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_replace::{Durability, replace};

use crate::canary::Idle;
use crate::{Hardware, Kernel, Kind, ProbeError, clock};

/// Incremented when the workloads change, which invalidates older measurements.
const VERSION: u32 = 1;
/// Duration and number of the measurement rounds of each kernel.
const ROUND_DURATION: Duration = Duration::from_millis(80);
const ROUNDS: usize = 5;
/// Maximum size of a calibration file, in bytes.
const MAX_FILE: u64 = 64 << 10;

/// Steps per second of each kernel, alone and at its full intensity, on one thread.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rates([f64; Kind::ALL.len()]);

impl Rates {
    /// The rate of one kernel, or 0 if it does not work on this machine.
    pub fn of(&self, kind: Kind) -> f64 {
        let at = Kind::ALL.iter().position(|other| *other == kind);
        at.map_or(0.0, |at| self.0[at])
    }

    /// Measures all kernels, which takes two seconds. The best round counts, because interference can only slow a
    /// kernel down. A kernel that fails gets a rate of 0.
    pub fn measure(hardware: &Hardware, dir: &Path) -> Self {
        Self(Kind::ALL.map(|kind| {
            Kernel::new(kind, hardware, dir)
                .and_then(|mut kernel| {
                    let rounds = (0..ROUNDS).map(|_| measure_round(&mut kernel));
                    rounds
                        .into_iter()
                        .try_fold(0.0_f64, |best, rate| Ok(best.max(rate?)))
                })
                .unwrap_or(0.0)
        }))
    }
}

#[allow(clippy::cast_precision_loss)]
fn measure_round(kernel: &mut Kernel) -> Result<f64, ProbeError> {
    let begin = clock::now();
    let mut steps = 0_u64;
    while begin.elapsed() < ROUND_DURATION {
        kernel.step()?;
        steps += 1;
    }
    Ok(steps as f64 / begin.elapsed().as_secs_f64())
}

/// The stored calibration of a machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    version: u32,
    hardware: Hardware,
    /// The canary's workload and its idle timings. `None` until measured.
    #[serde(default)]
    pub idle: Option<Idle>,
    /// The kernels' rates. `None` until measured.
    #[serde(default)]
    pub rates: Option<Rates>,
}

impl Calibration {
    /// An empty calibration for this hardware.
    pub const fn new(hardware: Hardware) -> Self {
        Self {
            version: VERSION,
            hardware,
            idle: None,
            rates: None,
        }
    }

    /// Loads a calibration. Returns an empty one if the file is unreadable, or is for other hardware or another
    /// version.
    pub fn load(path: &Path, hardware: Hardware) -> Self {
        let small = fs::metadata(path).is_ok_and(|file| file.len() <= MAX_FILE);
        let text = if small { fs::read(path).ok() } else { None };
        let saved = text.and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        let same = |saved: &Self| saved.version == VERSION && saved.hardware == hardware;
        saved
            .filter(same)
            .filter(|saved| saved.idle.as_ref().is_none_or(Idle::is_usable))
            .unwrap_or_else(|| Self::new(hardware))
    }

    /// Saves the calibration atomically.
    pub fn save(&self, path: &Path) -> Result<(), ProbeError> {
        let written = serde_json::to_vec_pretty(self)
            .map_err(std::io::Error::other)
            .and_then(|text| replace(path, &text, Durability::Cached));
        written.map_err(|source| ProbeError::Save {
            path: path.to_owned(),
            source,
        })
    }

    /// The hardware that was measured.
    pub const fn hardware(&self) -> &Hardware {
        &self.hardware
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn hardware(cores: usize) -> Hardware {
        Hardware {
            cpu: "Some processor".to_owned(),
            cores,
            memory_mib: 1024,
            cache_kib: 512,
        }
    }

    #[test]
    fn a_saved_calibration_applies_only_to_the_same_hardware() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("probe.json");
        let mut calibration = Calibration::load(&path, hardware(2));
        assert_eq!(calibration, Calibration::new(hardware(2)));
        calibration.rates = Some(Rates::measure(&Hardware::default(), dir.path()));
        let rates = calibration.rates.unwrap();
        assert!(
            Kind::ALL.iter().all(|kind| rates.of(*kind) > 0.0),
            "{rates:?}"
        );
        calibration.save(&path).unwrap();
        let again = Calibration::load(&path, hardware(2));
        assert!(again.rates.is_some() && again.hardware() == &hardware(2));
        assert_eq!(Calibration::load(&path, hardware(4)).rates, None);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_invalid_calibration_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("probe.json");
        let mut calibration = Calibration::new(hardware(2));
        calibration.idle = Some(Idle::invalid());
        calibration.save(&path).unwrap();
        assert_eq!(Calibration::load(&path, hardware(2)).idle, None);
        for text in [b"{".to_vec(), b"[]".to_vec(), vec![b' '; 70_000]] {
            fs::write(&path, text).unwrap();
            assert_eq!(
                Calibration::load(&path, hardware(2)),
                Calibration::new(hardware(2))
            );
        }
    }
}
