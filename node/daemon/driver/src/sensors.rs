//! The thread that reads the sensors, and its connection to the driver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use starling_engine::sizing::{MEASUREMENT_INTERVAL, SizingInput, TaskUsage};
use starling_engine::{CpuTime, Engine, HostSample, Input};
use starling_exec::sense::{Sensor, SizedJobs};
use starling_local::clock::Clock;
use tokio::sync::{mpsc, watch};

use super::conditions::{self, ConditionLabels, Conditions};
use super::pressure::SharedPressure;

/// CPU use, in millicores, above which the machine counts as busy.
const BUSY_MILLICORES: u32 = 200;
/// Number of measurement intervals between readings while the machine is not busy and runs no task.
const IDLE_INTERVALS: u32 = 5;
/// Until this age, the input of a task is read at the shorter interval, so that short runs have a size too.
const NEW_TASK: Duration = Duration::from_secs(2);
const NEW_TASK_INTERVAL: Duration = Duration::from_millis(40);
/// The pause after such a reading is at least this multiple of its duration, which bounds the CPU use.
const PAUSE_FACTOR: u32 = 50;

/// The driver's side of the sensors. The thread exits at its next reading after this is dropped.
pub struct Sensors {
    samples: mpsc::Receiver<Vec<Input>>,
    sized: watch::Sender<SizedJobs>,
    labels: watch::Receiver<ConditionLabels>,
    thread: Thread,
}

impl Sensors {
    /// Starts the thread.
    pub fn start(
        mut sensor: Sensor,
        mut conditions: Conditions,
        pressure: Arc<SharedPressure>,
        clock: Clock,
    ) -> Self {
        let (sender, samples) = mpsc::channel(1);
        let (sized, wanted) = watch::channel(SizedJobs::new());
        let (latest, labels) = watch::channel(conditions.read(clock.now()));
        let handle = thread::spawn(move || {
            loop {
                let sized = wanted.borrow().clone();
                let sample = read(&mut sensor, &sized, &pressure, clock);
                latest.send_replace(conditions.read(clock.now()));
                if sender.blocking_send(sample).is_err() {
                    return;
                }
                let is_idle = !pressure.is_busy() && !sensor.has_tasks();
                for _ in 0..IDLE_INTERVALS {
                    follow_new_tasks(&sensor, &sender, clock);
                    if !is_idle || sensor.has_tasks() {
                        break;
                    }
                }
            }
        });
        Self {
            samples,
            sized,
            labels,
            thread: handle.thread().clone(),
        }
    }

    /// A task has started.
    pub(crate) fn on_start(&self) {
        self.thread.unpark();
    }

    /// Updates the labels that report conditions of the machine. Returns whether any has changed.
    pub fn update_labels(&self, labels: &mut BTreeMap<String, String>) -> bool {
        conditions::apply(*self.labels.borrow(), labels)
    }

    /// The inputs of the next sample. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Vec<Input>> {
        self.samples.recv().await
    }

    /// Selects the jobs whose memory is part of every sample.
    pub(crate) fn follow(&self, engine: &Engine) {
        let sized = engine.hosted().filter_map(|hosted| {
            let sizing = &hosted.spec?.sizing;
            (!sizing.is_default()).then(|| (hosted.job, sizing.file.clone()))
        });
        self.sized.send_replace(sized.collect());
    }
}

/// Waits for one measurement interval, and meanwhile reports the bytes that new tasks read.
fn follow_new_tasks(sensor: &Sensor, sender: &mpsc::Sender<Vec<Input>>, clock: Clock) {
    let until = clock.now() + MEASUREMENT_INTERVAL;
    let left = || until.since(clock.now());
    while !left().is_zero() {
        let began = clock.now();
        let reads = sensor.first_reads(NEW_TASK);
        let pause = NEW_TASK_INTERVAL.max(clock.now().since(began) * PAUSE_FACTOR);
        if reads.is_empty() {
            thread::park_timeout(left());
        } else {
            // A reading that waits for a busy driver would get the wrong time.
            let _ = sender.try_send(vec![Input::Sizing(SizingInput::Reads(reads))]);
        }
        thread::sleep(pause.min(left()));
    }
}

fn read(
    sensor: &mut Sensor,
    sized: &SizedJobs,
    pressure: &SharedPressure,
    clock: Clock,
) -> Vec<Input> {
    let sample = sensor.sense();
    pressure.set_busy(sample.cpu_used_millis > BUSY_MILLICORES);
    let times = sensor.tasks().into_iter().map(|task| {
        let time = CpuTime {
            over: task.over,
            lost: task.lost,
            wanted: task.wanted,
            disk_bytes: task.disk_bytes,
        };
        (task.task, task.epoch, time)
    });
    let mut inputs = vec![Input::CpuTimes(times.collect())];
    let usage = sensor.usage(sized).into_iter().map(|task| {
        let usage = TaskUsage {
            cpu: task.cpu,
            memory: task.memory,
            position: task.position,
            throttled: task.throttled,
            io_bytes: task.io_bytes,
            read_bytes: task.read_bytes,
        };
        (task.task, task.epoch, usage)
    });
    if usage.len() > 0 {
        inputs.push(Input::Sizing(SizingInput::Usage(usage.collect())));
    }
    inputs.extend(
        pressure
            .calibration
            .get()
            .map(|time| Input::Sizing(SizingInput::Calibration(*time))),
    );
    inputs.push(Input::Sample(HostSample {
        cpu_used: sample.cpu_used_millis,
        own_cpu_used: sample.own_cpu_used_millis,
        memory_available: sample.memory_available,
        disk_free: sample.disk_free,
        pressure: pressure.at_least(sample.pressure),
        clock_ahead: clock.behind(),
    }));
    inputs
}
