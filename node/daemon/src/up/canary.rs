//! The thread that probes contention on this machine, from any source, for the sensors.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use starling_api::text::report;
use starling_driver::pressure::SharedPressure;
use starling_probe::canary::{Canary, Idle};
use starling_probe::{Calibration, Hardware, on_battery};

/// The interval between probes on a busy machine, and on an idle one.
const PROBE_INTERVALS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// Delay before the first calibration.
const START_DELAY: Duration = Duration::from_secs(2);

/// Starts the thread, which runs until the process exits. `budget` is its maximum share of one core; 0 starts nothing.
/// The calibration of the idle machine is stored in `file`. The probe runs on `cpus`, or on any CPU if that is empty.
pub(super) fn start(
    felt: Arc<SharedPressure>,
    file: PathBuf,
    budget: f64,
    cpus: Vec<usize>,
) -> std::io::Result<()> {
    if budget <= 0.0 {
        return Ok(());
    }
    let thread = std::thread::Builder::new().name("canary".to_owned());
    let run = move || {
        Canary::pin_to(&cpus);
        watch(&felt, &file, budget);
    };
    thread.spawn(run).map(drop)
}

fn watch(felt: &SharedPressure, file: &Path, budget: f64) {
    Canary::humble();
    let known = Calibration::load(file, Hardware::here()).idle;
    let idle = known.unwrap_or_else(|| {
        std::thread::sleep(START_DELAY);
        let idle = Idle::measure();
        keep(file, idle);
        idle
    });
    felt.calibration.get_or_init(|| idle.arithmetic_time());
    let mut canary = Canary::new(idle);
    loop {
        let usual = if felt.is_busy() {
            PROBE_INTERVALS.0
        } else {
            PROBE_INTERVALS.1
        };
        let pause = canary.pause(usual, budget);
        // Probe sooner if the machine becomes busy.
        let mut slept = Duration::ZERO;
        while slept < pause && !(felt.is_busy() && slept >= canary.pause(PROBE_INTERVALS.0, budget))
        {
            std::thread::sleep(PROBE_INTERVALS.0.min(pause - slept));
            slept += PROBE_INTERVALS.0;
        }
        if on_battery() {
            felt.clear();
        } else {
            let feeling = canary.feel();
            felt.set(&feeling, canary.cost());
        }
        if let Some(idle) = canary.corrected() {
            keep(file, idle);
        }
    }
}

/// Stores the idle calibration, and keeps anything that a profile has added to the file.
fn keep(file: &Path, idle: Idle) {
    let mut calibration = Calibration::load(file, Hardware::here());
    calibration.idle = Some(idle);
    if let Err(error) = calibration.save(file) {
        tracing::warn!("cannot store the probe calibration: {}", report(&error));
    }
}
