//! Workloads whose performance depends on the size of their tasks. The models need no engine, so other policies can be
//! run against them too.
//!
//! CPU is in cores and time in seconds. Work is in seconds at speed 1.

mod service;

use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use starling_placement::Resources;
use starling_wire::{JobSpec, NodeId, Readiness, Restart, TaskId, Time};

pub use self::service::{App, Minute, Service};
use crate::truth::log_normal;

/// The length of a writer's burst.
const FLUSH_SECONDS: f64 = 2.0;

/// The behaviour of the tasks of a job. See [`World::set_workload`](crate::sim::World::set_workload).
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// The model of the tasks.
    pub kind: Kind,
    /// Requests per second, for [`Kind::Requests`].
    pub rate: f64,
    /// Number of further clients, each of which sends its next request when it has the answer.
    pub clients: usize,
    /// The cores that each task of [`Kind::Requests`] uses without requests.
    pub idle_cpu: f64,
    /// The part of its time in which such a task reports a wait for a CPU, as servers that share a core do.
    pub wait_share: f64,
    /// The bytes per second that each task reads or writes.
    pub io_rate: u64,
    /// The bytes that a task of [`Kind::Compute`] reads per second of work.
    pub input_rate: f64,
    /// Whether the services on a machine wait for half of their time beside these tasks, unless those have the lowest
    /// weight.
    pub is_noisy: bool,
    /// The seconds that a task of [`Kind::Compute`] adds to each request on its machine, by writing `io_rate` to its disk.
    /// Both fall in proportion if the task is slowed.
    pub disk_wait: f64,
    /// The seconds between the bursts in which that data reaches the disk. By default it does so steadily.
    pub flush_interval: Option<f64>,
    /// The items in a queue, each of which is a second of work. Tasks of [`Kind::Compute`] idle while it is empty.
    pub queue: Option<f64>,
    /// The working set of each task, in bytes.
    pub memory: u64,
    /// Whether a task may also use the unreserved CPU of its machine. Otherwise it gets exactly its reservation.
    pub can_burst: bool,
    /// The seed of its [`Service`]. By default it follows from the seed of the world.
    pub seed: Option<u64>,
}

/// The model of a workload's tasks.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// The tasks answer requests from the ingress nodes.
    Requests(App),
    /// The tasks compute as fast as they can.
    Compute(Program),
}

impl Workload {
    /// A service that receives `rate` requests per second.
    pub const fn requests(app: App, rate: f64) -> Self {
        Self::new(Kind::Requests(app), rate)
    }

    /// A batch job, or a service with an endless backlog.
    pub const fn compute(program: Program) -> Self {
        Self::new(Kind::Compute(program), 0.0)
    }

    /// Whether the data of its tasks reaches the disk in this second.
    pub(crate) fn is_flushing(&self, second: f64) -> bool {
        self.flush_interval
            .is_none_or(|interval| second % interval < FLUSH_SECONDS)
    }

    const fn new(kind: Kind, rate: f64) -> Self {
        Self {
            kind,
            rate,
            clients: 0,
            idle_cpu: 0.0,
            wait_share: 0.0,
            io_rate: 0,
            input_rate: 0.0,
            is_noisy: false,
            disk_wait: 0.0,
            flush_interval: None,
            queue: None,
            memory: 50 << 20,
            can_burst: false,
            seed: None,
        }
    }

    /// A job with one task of one core. The tasks of a service are ready after `start`.
    pub fn spec(&self, name: &str, start: Duration) -> JobSpec {
        let mut spec = JobSpec {
            name: name.to_owned(),
            count: 1,
            command: vec![name.to_owned()],
            need: Resources {
                cpu: 1_000,
                memory: 64 << 20,
                disk: 0,
            },
            attempts: 1,
            ..JobSpec::default()
        };
        match &self.kind {
            Kind::Compute(program) if program.work_of(0).is_finite() => return spec,
            Kind::Compute(_) => {}
            Kind::Requests(_) => {
                // A dynamic port lets replicas share a node.
                spec.expose.push(0);
                spec.publish.extend(format!("{name}.test=auto").parse());
            }
        }
        (spec.restart, spec.attempts) = (Restart::Always, u32::MAX);
        spec.ready = Some(Box::new(Readiness {
            command: vec!["sim".into(), start.as_millis().to_string()],
            interval_ms: 1_000,
            timeout_ms: 1_000,
            ..Readiness::default()
        }));
        spec
    }
}

/// The true record of a workload.
#[derive(Clone, Debug)]
pub struct Load<'a> {
    /// Its requests in each minute of the world's time.
    pub minutes: &'a [Minute],
    /// The core-seconds that its tasks have reserved.
    pub reserved: f64,
    /// The core-seconds that its tasks have used.
    pub used: f64,
    /// Number of task starts.
    pub starts: u32,
    /// The tasks that run and are not being stopped, with their hosts and sizes.
    pub sizes: Vec<(TaskId, NodeId, Resources)>,
    /// The tasks that have completed their work.
    pub finished: &'a [(TaskId, Time)],
}

/// A computation whose speed depends on its number of cores.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// Points of cores and speed, in ascending order. A task uses at most the cores of the last point.
    pub curve: Vec<(f64, f64)>,
    /// The work of each task by its index, repeated cyclically. It is infinite for a service.
    pub work: Vec<f64>,
    /// The relative costs of equal parts of a task's progress.
    pub phases: Vec<f64>,
    /// The work per unit of progress, if the job specifies no total. With 0, no progress is reported.
    pub unit: f64,
}

impl Program {
    /// A program whose speed equals its cores, up to `max_cores`.
    pub fn linear(max_cores: f64, work: f64) -> Self {
        Self {
            curve: vec![(max_cores, max_cores)],
            work: vec![work],
            phases: vec![1.0],
            unit: 0.0,
        }
    }

    /// A program of which the share `serial` runs on one core.
    pub fn amdahl(serial: f64, max_cores: f64, work: f64) -> Self {
        let cores = (1..).map(f64::from).take_while(|cores| *cores < max_cores);
        let point = |cores: f64| (cores, 1.0 / (serial + (1.0 - serial) / cores));
        Self {
            curve: cores.chain([max_cores]).map(point).collect(),
            ..Self::linear(max_cores, work)
        }
    }

    /// The work per second. It is proportional below the curve, and interpolated logarithmically on it.
    pub fn speed(&self, cores: f64) -> f64 {
        let above = self.curve.partition_point(|(at, _)| *at < cores);
        match (self.curve[..above].last(), self.curve.get(above)) {
            (Some((x0, y0)), Some((x1, y1))) => {
                y0 * libm::pow(y1 / y0, libm::log(cores / x0) / libm::log(x1 / x0))
            }
            (None, Some((x, y))) => y * cores / x,
            (Some((_, y)), None) => *y,
            (None, None) => 0.0,
        }
    }

    pub(crate) fn max_cores(&self) -> f64 {
        self.curve.last().map_or(0.0, |(cores, _)| *cores)
    }

    pub(crate) fn work_of(&self, index: u32) -> f64 {
        let at = (index as usize).checked_rem(self.work.len());
        at.map_or(0.0, |at| self.work[at])
    }

    /// For each phase that is not complete at `done`, the progress that is left in it and the work per whole progress.
    fn phases_after(&self, index: u32, done: f64) -> impl Iterator<Item = (f64, f64)> {
        let count = self.phases.len() as f64;
        let scale = self.work_of(index) * count / self.phases.iter().sum::<f64>();
        let phases = self.phases.iter().zip(1..).map(move |(cost, number)| {
            (
                (f64::from(number) / count - done).min(1.0 / count),
                cost * scale,
            )
        });
        phases.filter(|(left, _)| *left > 0.0)
    }

    /// The progress of a task, from 0 to 1, after it has done `work` more.
    pub fn advance(&self, index: u32, done: f64, mut work: f64) -> f64 {
        let mut reached = done;
        for (left, cost) in self.phases_after(index, done) {
            if work < left * cost {
                return reached + work / cost;
            }
            work -= left * cost;
            reached += left;
        }
        1.0
    }

    /// The work that a task has left at a progress from 0 to 1.
    pub fn remaining(&self, index: u32, done: f64) -> f64 {
        self.phases_after(index, done)
            .map(|(left, cost)| left * cost)
            .sum()
    }
}

/// Speed factors around 1 that change gradually, as interference by neighbours does.
#[derive(Clone, Debug)]
pub struct Drift {
    rng: ChaCha12Rng,
    factor: f64,
    /// The share of the factor's logarithm that remains after a step.
    keep: f64,
    deviation: f64,
}

impl Drift {
    /// Factors whose logarithm has this standard deviation, and which change over about `memory` steps.
    pub fn new(seed: u64, deviation: f64, memory: f64) -> Self {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let factor = log_normal(deviation, &mut rng);
        Self {
            rng,
            factor,
            keep: libm::exp(-1.0 / memory),
            deviation,
        }
    }
}

impl Iterator for Drift {
    type Item = f64;

    fn next(&mut self) -> Option<f64> {
        let shock = self.deviation * libm::sqrt(1.0 - self.keep * self.keep);
        self.factor = libm::pow(self.factor, self.keep) * log_normal(shock, &mut self.rng);
        Some(self.factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_follows_its_curve_and_its_phases() {
        let mut program = Program::linear(8.0, 100.0);
        (program.curve, program.phases) = (vec![(2.0, 2.0), (8.0, 4.5)], vec![1.0, 3.0]);
        for (found, expected) in [
            (program.speed(0.5), 0.5),
            (program.speed(4.0), 3.0),
            (program.speed(16.0), 4.5),
            (program.remaining(0, 0.25), 87.5),
            (program.advance(0, 0.25, 50.0), 0.75),
            (program.advance(0, 0.75, 50.0), 1.0),
        ] {
            assert!((found - expected).abs() < 1e-9, "{found} is not {expected}");
        }
    }
}
