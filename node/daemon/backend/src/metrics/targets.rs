//! Metrics of the jobs with a target, a range or `sleep_after` whose acting owner is this node.

use starling_api::TargetKind;
use starling_engine::sizing::{TargetState, TargetStatus};
use starling_engine::{Engine, Job, JobState};
use starling_views::performance::kind_and_value;

use super::Page;
use super::work::MAX_SERIES;

type Value = fn(&Job, &TargetStatus) -> Option<f64>;

#[allow(clippy::cast_precision_loss)]
const SERIES: [(&str, &str, Value); 8] = [
    (
        "target_met",
        "0 if a job's target cannot be met, otherwise 1.",
        |job, status| {
            let is_met = status.state != TargetState::NotMet;
            job.spec.sizing.target.map(|_| is_met.into())
        },
    ),
    (
        "target_value",
        "A job's target: seconds for p95 and finish, units per second for rate, items per task for backlog.",
        |job, _| match kind_and_value(job.spec.sizing.target?) {
            (TargetKind::Rate | TargetKind::Backlog, count) => Some(count),
            (_, millis) => Some(millis / 1e3),
        },
    ),
    (
        "target_measured",
        "The measured value, or the forecast for finish, in the unit of the target.",
        |_, status| status.latest.measured.filter(|value| value.is_finite()),
    ),
    ("job_asleep", "1 if a service is asleep.", |job, _| {
        Some(job.is_asleep().into())
    }),
    ("job_tasks", "Placed tasks of a job.", |_, status| {
        Some(status.latest.tasks.into())
    }),
    (
        "job_cpu_reserved_cores",
        "CPU cores that a job's tasks reserve.",
        |_, status| Some(f64::from(status.latest.reserved) / 1e3),
    ),
    (
        "job_cpu_used_cores",
        "CPU cores that a job's tasks use.",
        |_, status| Some(f64::from(status.latest.used) / 1e3),
    ),
    (
        "job_memory_reserved_bytes",
        "Memory that a job's tasks reserve.",
        |_, status| {
            Some(
                status
                    .sizes
                    .iter()
                    .fold(0.0, |sum, it| sum + it.1.memory as f64),
            )
        },
    ),
];

pub(super) fn targets(page: &mut Page, engine: &Engine) {
    let active = engine.jobs().filter(|job| job.state == JobState::Active);
    let jobs = active.filter_map(|job| Some((job, engine.target_status(job.id)?)));
    let jobs: Vec<_> = jobs.take(MAX_SERIES).collect();
    for (name, help, value) in SERIES {
        page.head(name, &["job", "name"], "gauge", help);
        for (job, status) in &jobs {
            let id = job.id.to_string();
            if let Some(value) = value(job, status) {
                page.line(name, &[("job", &id), ("name", &job.spec.name)], value);
            }
        }
    }
}
