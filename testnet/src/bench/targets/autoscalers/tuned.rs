//! Autoscalers with the settings that prove best for a case, in hindsight.

use std::collections::VecDeque;

use super::{Hpa, MIN_TASKS, Policy, Replicas, serve};
use crate::bench::targets::service::{Case, MINUTES_MET, Served, TICKS_PER_MINUTE};
use crate::bench::targets::table::mean;

/// The cores of a task.
const SIZES: [f64; 3] = [0.25, 0.5, 1.0];

/// Knative's pod autoscaler, written from its documentation. It divides the mean number of open requests in the last
/// minute by a target. If the last 6 seconds ask for twice the ready tasks, it follows those and removes none for a minute.
struct Knative {
    concurrency: f64,
    size: f64,
    /// The open requests in the last ticks, newest first.
    open: VecDeque<f64>,
    /// The tick at which the panic mode ends.
    calm_from: usize,
}

impl Policy for Knative {
    fn step(&mut self, replicas: &mut Replicas<'_>) {
        self.open.push_front(replicas.service.open() as f64);
        self.open.truncate(TICKS_PER_MINUTE);
        let [stable, panic] = [TICKS_PER_MINUTE, 3].map(|ticks| {
            (mean(self.open.iter().take(ticks).copied()) / self.concurrency).ceil() as usize
        });
        let ready = replicas
            .tasks
            .iter()
            .filter(|task| task.ready <= replicas.now())
            .count();
        if panic >= 2 * ready.max(1) {
            self.calm_from = replicas.tick + TICKS_PER_MINUTE;
        }
        let least = if replicas.tick < self.calm_from {
            panic.max(replicas.tasks.len())
        } else {
            ready / 2
        };
        let slots = replicas.slots(self.size);
        replicas.occupy(&slots[..stable.max(least).max(MIN_TASKS).min(slots.len())]);
    }
}

/// The cheapest run that meets enough minutes, or else the one that meets most.
fn best<P: Policy>(
    case: &Case,
    settings: &[f64],
    policy: impl Fn(f64, f64) -> P,
) -> Option<Served> {
    let all = settings
        .iter()
        .flat_map(|setting| SIZES.map(|size| serve(case, &mut policy(*setting, size))));
    let met = |it: &Served| it.met(case).min(MINUTES_MET);
    all.max_by(|a, b| {
        met(a)
            .total_cmp(&met(b))
            .then_with(|| b.core_hours(case).total_cmp(&a.core_hours(case)))
    })
}

pub(in crate::bench::targets) fn tuned_hpa(case: &Case) -> Option<Served> {
    best(case, &[0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9], Hpa::new)
}

pub(in crate::bench::targets) fn tuned_knative(case: &Case) -> Option<Served> {
    best(
        case,
        &[0.5, 0.7, 1.0, 1.4, 2.0, 2.8, 4.0, 5.6, 8.0],
        |concurrency, size| Knative {
            concurrency,
            size,
            open: VecDeque::new(),
            calm_from: 0,
        },
    )
}
