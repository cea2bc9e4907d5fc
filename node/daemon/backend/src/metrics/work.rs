//! Metrics of this node's resources and tasks.

use std::time::Duration;

use starling_api::ResidentView;
use starling_engine::Engine;
use starling_local::latency::{BOUNDS, Latency};
use starling_placement::Resources;

use super::Page;

/// Maximum number of jobs, of tasks and of projects with their own series.
pub(super) const MAX_SERIES: usize = 1_000;

const fn cores(millis: u32) -> f64 {
    millis as f64 / 1e3
}

/// The node's capacity and resource pressure.
pub(super) fn machine(page: &mut Page, engine: &Engine) {
    let capacity: Resources = engine.gossip().my_fixed().capacity;
    let load = engine.gossip().my_load();
    page.one(
        "node_cpu_cores",
        "gauge",
        "CPU cores available to tasks.",
        cores(capacity.cpu),
    );
    page.one(
        "node_cpu_idle_cores",
        "gauge",
        "CPU cores that were recently idle, counting all processes on the machine.",
        cores(load.idle_cpu),
    );
    for (name, has, free) in [
        ("memory", capacity.memory, load.free.memory),
        ("disk", capacity.disk, load.free.disk),
    ] {
        page.one(
            &format!("node_{name}_bytes"),
            "gauge",
            "Capacity available to tasks.",
            has,
        );
        page.one(
            &format!("node_{name}_free_bytes"),
            "gauge",
            "Capacity that is neither reserved by tasks nor used by other processes.",
            free,
        );
    }
    page.head(
        "node_pressure_ratio",
        &["resource"],
        "gauge",
        "Contention for each shared resource, from 0 (idle) to 1 (saturated).",
    );
    let pressure = <[u8; 4]>::from(load.pressure);
    for (resource, value) in ["cpu", "memory", "io", "network"].into_iter().zip(pressure) {
        let share = f64::from(value) / 255.0;
        page.line(
            "node_pressure_ratio",
            &[("resource", resource)],
            format!("{share:.3}"),
        );
    }
    let ages = engine.gossip().members().map(|member| member.age);
    page.one(
        "view_oldest_record_age_seconds",
        "gauge",
        "Age of the oldest node record that this node uses for placement.",
        ages.max().unwrap_or(Duration::ZERO).as_secs_f64(),
    );
}

/// The time from submission to first placement.
pub(super) fn placements(page: &mut Page, latency: &Latency) {
    let name = "placement_duration_seconds";
    page.head(
        name,
        &[],
        "histogram",
        "Time from a job's submission to the first placement of each of its tasks.",
    );
    let (counts, sum) = latency.read();
    let mut total = 0;
    for (count, bound) in counts.iter().zip(BOUNDS) {
        total += count;
        let bound = bound.as_secs_f64().to_string();
        page.line(&format!("{name}_bucket"), &[("le", &bound)], total);
    }
    let total = counts.iter().sum::<u64>();
    page.line(&format!("{name}_bucket"), &[("le", "+Inf")], total);
    page.line(&format!("{name}_sum"), &[], sum.as_secs_f64());
    page.line(&format!("{name}_count"), &[], total);
}

/// Metrics of each task on this node.
pub(super) fn tasks(page: &mut Page, residents: &[ResidentView]) {
    type Value = fn(&ResidentView) -> Option<f64>;
    #[allow(clippy::cast_precision_loss)]
    let series: [(&str, &str, &str, Value); 4] = [
        (
            "task_cpu_cores",
            "gauge",
            "CPU cores used by a task.",
            |task| task.cpu_millis.map(cores),
        ),
        (
            "task_memory_bytes",
            "gauge",
            "Memory that a task uses, with shared pages counted once.",
            |task| task.memory.map(|bytes| bytes as f64),
        ),
        (
            "task_slowdown_ratio",
            "gauge",
            "Factor by which CPU contention slows a task.",
            |task| task.slowdown,
        ),
        (
            "task_progress_total",
            "counter",
            "Units of work that a task has reported as done.",
            |task| task.progress.as_ref().map(|progress| progress.done),
        ),
    ];
    for (name, kind, help, value) in series {
        page.head(name, &["task", "job", "name", "class"], kind, help);
        for task in residents.iter().take(MAX_SERIES) {
            let Some(value) = value(task) else {
                continue;
            };
            let job = task.task.split_once('.').map_or("", |(job, _)| job);
            let labels = [
                ("task", &*task.task),
                ("job", job),
                ("name", &task.name),
                ("class", &task.class),
            ];
            page.line(name, &labels, value);
        }
    }
}
