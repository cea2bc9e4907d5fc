//! Formats the settings by which the cluster sizes a job.

use starling_api::JobRequest;
use starling_api::text::bytes;
use starling_request::spec_from_request;
use starling_spec::sizing::{AUTO_CPU, AUTO_MEMORY, Bounds};
use starling_spec::{PerformanceTarget, Sizing};

/// A job's sizing settings.
pub fn sizing(job: &JobRequest) -> Sizing {
    let spec = spec_from_request(job.clone());
    spec.map(|spec| spec.sizing).unwrap_or_default()
}

/// Formats a duration without rounding, in the largest unit that divides it.
fn exact(millis: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")].into_iter();
    let mut units = units.filter(|(size, _)| millis.is_multiple_of(*size));
    let (size, unit) = units.next().unwrap_or((1, "ms"));
    format!("{}{unit}", millis / size)
}

fn range<T: Copy + PartialEq>(range: Bounds<T>, auto: Bounds<T>, end: fn(T) -> String) -> String {
    let max = range.max.map(end).unwrap_or_default();
    match range == auto {
        true => "auto".to_owned(),
        false => format!("{}..{max}", end(range.min)),
    }
}

/// The settings that can change without a restart, by key. A value is empty if it is not set.
#[allow(clippy::cast_precision_loss)]
pub fn settings(job: &JobRequest) -> [(&'static str, String); 6] {
    let sizing = sizing(job);
    let target = sizing.target.map(|target| match target {
        PerformanceTarget::P95(micros) => format!("p95 {}", exact(micros / 1_000)),
        PerformanceTarget::Rate(rate) => format!("rate {}/s", rate as f64 / 1e3),
        PerformanceTarget::Finish(millis) => format!("finish {}", exact(millis)),
        PerformanceTarget::Backlog(items) => format!("backlog {items}"),
    });
    let end = job.max_count.map(|max| format!("..{max}"));
    let count = format!("{}{}", job.count, end.unwrap_or_default());
    let cores = |millis| (f64::from(millis) / 1e3).to_string();
    let cpu = sizing.cpu.map(|cpu| range::<u32>(cpu, AUTO_CPU, cores));
    let memory = sizing.memory.map(|it| range(it, AUTO_MEMORY, bytes));
    let total = job.progress_total.map(|total| total.to_string());
    [
        ("target", target),
        ("count", Some(count)),
        ("cpu", cpu),
        ("memory", memory),
        ("sleep_after", sizing.sleep_after_ms.map(exact)),
        ("progress.total", total),
    ]
    .map(|(key, value)| (key, value.unwrap_or_default()))
}

/// Describes changed settings: `target p95 200ms -> 150ms, count 2..8 -> 2..4`.
pub(crate) fn changes(before: &JobRequest, after: &JobRequest) -> String {
    let pairs = settings(before).into_iter().zip(settings(after));
    let changed = pairs.filter(|(old, new)| old != new);
    let changed = changed.map(|((key, old), (_, new))| {
        let kind = old.find(' ').map_or("", |space| &old[..=space]);
        let [old, new] = [&old[..], new.strip_prefix(kind).unwrap_or(&new)]
            .map(|value| if value.is_empty() { "none" } else { value });
        format!("{key} {old} -> {new}")
    });
    changed.collect::<Vec<_>>().join(", ")
}
