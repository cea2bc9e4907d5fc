//! The baselines for a `p95` target. They run the simulator's request model without an engine, know the usual speed of
//! each node, and place tasks on the fastest node with free capacity.

mod tuned;

use std::collections::VecDeque;

use starling_sim::load::Service;

use super::cluster::START;
use super::inputs::{interpolate, peak};
use super::service::{Case, Fault, PEAK, Served, TICK, TICKS_PER_MINUTE};

pub(super) use tuned::{tuned_hpa, tuned_knative};

/// The least number of tasks.
const MIN_TASKS: usize = 2;
/// Tasks are resized in steps of this many cores, as by the engine.
const STEP: f64 = 0.01;

struct Task {
    id: usize,
    node: usize,
    cores: f64,
    /// The time at which it becomes ready.
    ready: f64,
}

/// The state that a policy sees and changes.
pub(super) struct Replicas<'a> {
    case: &'a Case,
    service: Service,
    tick: usize,
    tasks: Vec<Task>,
    started: usize,
    lost: Option<usize>,
}

pub(super) trait Policy {
    /// Called at the start of each tick.
    fn step(&mut self, replicas: &mut Replicas<'_>);
}

impl Replicas<'_> {
    fn now(&self) -> f64 {
        self.tick as f64 * TICK
    }

    fn speed(&self, node: usize) -> f64 {
        let node = &self.case.nodes[node];
        node.speed * node.drift[self.tick / TICKS_PER_MINUTE]
    }

    fn reserved(&self, node: usize) -> f64 {
        self.tasks
            .iter()
            .filter(|task| task.node == node)
            .map(|task| task.cores)
            .sum()
    }

    /// Divides the live nodes into slots of at most `size` cores, each with its node. The fastest come first.
    fn slots(&self, size: f64) -> Vec<(usize, f64)> {
        let mut slots = Vec::new();
        for (at, node) in self.case.nodes.iter().enumerate() {
            let cores = f64::from(node.cores);
            let count = (cores / size - 1e-9).ceil();
            let count = if size < 1.0 {
                (cores / size + 1e-9).floor()
            } else {
                count
            };
            if self.lost != Some(at) {
                slots.extend(std::iter::repeat_n(
                    (at, size.min(cores / count)),
                    count as usize,
                ));
            }
        }
        slots
    }

    /// Starts and stops tasks until each of `slots` has one. New tasks get at most a core.
    fn occupy(&mut self, slots: &[(usize, f64)]) {
        let mut others = std::mem::take(&mut self.tasks);
        for (node, cores) in slots {
            let running = others.iter().position(|task| task.node == *node);
            let task = running.map(|at| others.remove(at)).unwrap_or_else(|| {
                self.started += 1;
                Task {
                    id: self.started,
                    node: *node,
                    cores: cores.min(1.0),
                    ready: self.now() + START,
                }
            });
            self.tasks.push(task);
        }
        for task in others {
            self.service.remove(task.id);
        }
    }

    fn lose_busiest_node(&mut self) {
        let nodes = 0..self.case.nodes.len();
        self.lost = nodes
            .rev()
            .max_by(|a, b| self.reserved(*a).total_cmp(&self.reserved(*b)));
        for task in self
            .tasks
            .extract_if(.., |task| Some(task.node) == self.lost)
        {
            self.service.kill(task.id);
        }
    }
}

/// Runs a case under a policy.
pub(super) fn serve(case: &Case, policy: &mut dyn Policy) -> Served {
    let mut replicas = Replicas {
        case,
        service: Service::new(case.app, case.seed),
        tick: 0,
        tasks: Vec::new(),
        started: 0,
        lost: None,
    };
    let (mut cores, mut early_starts) = (Vec::new(), 0);
    for (tick, rate) in case.rates.iter().enumerate() {
        replicas.tick = tick;
        if case.begins(Fault::NodeLost, tick) {
            replicas.lose_busiest_node();
        }
        policy.step(&mut replicas);
        let now = replicas.now();
        for task in replicas.tasks.iter().filter(|task| task.ready <= now) {
            let speed = replicas.speed(task.node);
            replicas.service.set(task.id, task.cores, speed);
        }
        (replicas.service.rate, replicas.service.app.wait) =
            (case.open_rate(*rate), case.wait(tick));
        replicas.service.clients = case.clients(tick);
        replicas.service.advance(now + TICK);
        cores.push(replicas.tasks.iter().map(|task| task.cores).sum());
        if tick / TICKS_PER_MINUTE < case.judged_from {
            early_starts = replicas.started;
        }
    }
    Served {
        minutes: replicas.service.minutes,
        cores,
        starts: (replicas.started - early_starts) as f64,
    }
}

/// Kubernetes' Horizontal Pod Autoscaler, written from its documentation. It has the default
/// settings: a period of 15 s, a tolerance of 10%, growth by at most 100% or 4 tasks, and 5 minutes to scale in.
pub(super) struct Hpa {
    utilisation: f64,
    /// The cores of a task, at most one.
    size: f64,
    pub(super) count: usize,
    /// The start of the current period.
    since: f64,
    /// The CPU time of each task that was ready then.
    cpu: Vec<(usize, f64)>,
    /// The counts that it computed in the last 5 minutes.
    recommendations: VecDeque<usize>,
}

impl Hpa {
    const PERIOD: f64 = 15.0;

    pub(super) const fn new(utilisation: f64, size: f64) -> Self {
        Self {
            utilisation,
            size,
            count: MIN_TASKS,
            since: 0.0,
            cpu: Vec::new(),
            recommendations: VecDeque::new(),
        }
    }

    /// Applies the rule to the mean CPU use of the `measured` tasks.
    pub(super) fn scale(&mut self, used: f64, measured: usize) {
        let used = used / self.size;
        let count = self.count as f64;
        let mut ratio = used / self.utilisation;
        if ratio > 1.0 {
            // Tasks without a measurement count as idle.
            ratio = (ratio * measured as f64 / count).max(1.0);
        }
        let is_tolerated = (ratio - 1.0).abs() <= 0.1;
        let desired = if is_tolerated {
            self.count
        } else {
            (measured as f64 * used / self.utilisation).ceil() as usize
        };
        self.recommendations.push_front(desired);
        self.recommendations.truncate(20);
        let highest = self
            .recommendations
            .iter()
            .copied()
            .fold(MIN_TASKS, usize::max);
        self.count = match desired > self.count {
            true => desired.min((2 * self.count).max(self.count + 4)),
            false => highest.min(self.count),
        };
    }
}

impl Policy for Hpa {
    fn step(&mut self, replicas: &mut Replicas<'_>) {
        let (now, slots) = (replicas.now(), replicas.slots(self.size));
        if (now / Self::PERIOD).floor() > (self.since / Self::PERIOD).floor() {
            let ready = replicas.tasks.iter().filter(|task| task.ready <= now);
            let cpu: Vec<_> = ready
                .map(|task| (task.id, replicas.service.cpu(task.id)))
                .collect();
            let before = |id: &usize| Some(self.cpu.iter().find(|it| it.0 == *id)?.1);
            let used: Vec<f64> = cpu
                .iter()
                .filter_map(|(id, cpu)| Some(cpu - before(id)?))
                .collect();
            if !used.is_empty() {
                self.scale(
                    used.iter().sum::<f64>() / used.len() as f64 / (now - self.since),
                    used.len(),
                );
            }
            (self.since, self.cpu) = (now, cpu);
        }
        self.count = self.count.min(slots.len());
        replicas.occupy(&slots[..self.count]);
    }
}

/// The cheapest way to serve a steady rate with at most 1% slow requests, found by trial.
pub(super) struct Calibration {
    /// The best maximum size of a task, in cores.
    task_size: f64,
    /// For some rates, the capacity in cores of speed 1.
    capacities: Vec<(f64, f64)>,
}

impl Calibration {
    const SLOW: f64 = 0.01;
    /// The share of minutes that the oracle must meet.
    const MET: f64 = 0.98;
    /// The step of the oracle's extra margin, in square roots of the capacity.
    const MARGIN_STEP: f64 = 0.025;

    /// Runs the oracle. The trials are short and have steady rates, so their capacities may meet too few minutes of the
    /// case. It then gets the least extra margin that is enough, in hindsight.
    pub(super) fn serve(&self, case: &Case) -> Served {
        let run = |steps: u32| {
            let margin = f64::from(steps) * Self::MARGIN_STEP;
            let capacities = self
                .capacities
                .iter()
                .map(|(rate, it)| (*rate, it + margin * it.sqrt()));
            let raised = Self {
                capacities: capacities.collect(),
                ..*self
            };
            serve(case, &mut Oracle::new(&raised))
        };
        let (mut steps, mut best) = (0..31, None);
        while !steps.is_empty() {
            let middle = u32::midpoint(steps.start, steps.end);
            let served = run(middle);
            if served.met(case) >= Self::MET {
                (steps.end, best) = (middle, Some(served));
            } else {
                steps.start = middle + 1;
            }
        }
        best.unwrap_or_else(|| run(steps.end))
    }

    pub(super) fn find(case: &Case) -> Self {
        let sizes = [0.5, 0.6, 0.8, 1.0, 2.0, 4.0]
            .map(|size| (size, Self::least(case, size, PEAK / 2.0).1));
        let task_size = sizes
            .into_iter()
            .min_by(|a, b| a.1.total_cmp(&b.1))
            .map_or(1.0, |best| best.0);
        let rates = [0.5, 2.0, 4.0, 10.0, 20.0, PEAK];
        Self {
            task_size,
            capacities: rates
                .map(|rate| (rate, Self::least(case, task_size, rate).0))
                .into(),
        }
    }

    /// The least capacity for a rate, by bisection, and its cost. The cost is infinite if no capacity is enough.
    fn least(case: &Case, task_size: f64, rate: f64) -> (f64, f64) {
        let ticks = ((20_000.0 / rate / TICK) as usize).min(120 * TICKS_PER_MINUTE);
        let trial = Case {
            judged_from: 1,
            ..Case::new(case.seed, &case.app, &vec![rate; ticks])
        };
        let load = rate * case.app.cpu;
        let (mut too_low, mut enough) = (load, (1.5 * load + 4.0, f64::INFINITY));
        while enough.0 - too_low > 0.05 {
            let capacity = f64::midpoint(too_low, enough.0);
            let calibration = Self {
                task_size,
                capacities: vec![(rate, capacity)],
            };
            let served = serve(&trial, &mut Oracle::new(&calibration));
            if served.slow(&trial) <= Self::SLOW {
                enough = (capacity, served.core_hours(&trial));
            } else {
                too_low = capacity;
            }
        }
        enough
    }
}

/// Knows the request rate in advance, the present speed of each node, and the capacity that each rate needs.
pub(super) struct Oracle<'a> {
    calibration: &'a Calibration,
    /// If set, it is sized for this rate at all times, on nodes that are 15% slower than usual.
    fixed: Option<f64>,
}

impl<'a> Oracle<'a> {
    const fn new(calibration: &'a Calibration) -> Self {
        Self {
            calibration,
            fixed: None,
        }
    }

    pub(super) const fn fixed(calibration: &'a Calibration, rate: f64) -> Self {
        Self {
            calibration,
            fixed: Some(rate),
        }
    }
}

impl Policy for Oracle<'_> {
    fn step(&mut self, replicas: &mut Replicas<'_>) {
        let (case, now) = (replicas.case, replicas.now());
        let ahead = &case.rates[replicas.tick
            ..case
                .rates
                .len()
                .min(replicas.tick + (START / TICK) as usize + 2)];
        let need = interpolate(
            &self.calibration.capacities,
            self.fixed.unwrap_or_else(|| peak(ahead)),
        );
        let speeds: Vec<f64> = match self.fixed {
            Some(_) => case.nodes.iter().map(|node| node.speed / 1.15).collect(),
            None => (0..case.nodes.len())
                .map(|node| replicas.speed(node))
                .collect(),
        };
        let mut slots = replicas.slots(self.calibration.task_size);
        let (mut count, mut capacity) = (0, 0.0);
        while count < slots.len() && (count < MIN_TASKS || capacity < need) {
            capacity += slots[count].1 * speeds[slots[count].0];
            count += 1;
        }
        slots.truncate(count);
        replicas.occupy(&slots);
        // A request runs on one core, so tasks are smaller than that only if all are. Further cores go to the fastest.
        let mut ready: Vec<_> = replicas
            .tasks
            .iter_mut()
            .zip(slots)
            .filter(|(task, _)| task.ready <= now)
            .collect();
        let base: f64 = ready
            .iter()
            .map(|(_, (node, most))| most.min(1.0) * speeds[*node])
            .sum();
        let mut missing = need;
        for (task, (node, most)) in &mut ready {
            task.cores = whole_steps(most.min(1.0) * (need / base).min(1.0));
            missing -= task.cores * speeds[*node];
        }
        for (task, (node, most)) in &mut ready {
            let more = whole_steps(missing.max(0.0) / speeds[*node]).min(*most - task.cores);
            task.cores += more;
            missing -= more * speeds[*node];
        }
    }
}

/// Rounds cores up to a multiple of [`STEP`].
fn whole_steps(cores: f64) -> f64 {
    (cores / STEP - 1e-9).ceil() * STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hpa_limits_growth_tolerates_ten_percent_and_scales_in_after_five_minutes() {
        let mut hpa = Hpa::new(0.125, 1.0);
        hpa.scale(1.0, 2);
        assert_eq!(hpa.count, 6);
        hpa.scale(0.135, 6);
        assert_eq!(hpa.count, 6);
        for _ in 0..19 {
            hpa.scale(0.0625, 6);
        }
        assert_eq!(hpa.count, 6);
        hpa.scale(0.0625, 6);
        assert_eq!(hpa.count, 3);
    }
}
