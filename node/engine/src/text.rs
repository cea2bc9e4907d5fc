//! Names, counts and durations in events, errors and the reasons that `why` shows.

use std::time::Duration;

use starling_placement::Amounts;
use starling_wire::{JobId, JobSpec, TaskId};

/// Formats a duration in its largest unit or two, as the command line does: `250ms`, `2.5s`, `2m8s`, `5h2m`, `3d4h`.
pub(crate) fn duration(duration: Duration) -> String {
    let (seconds, millis) = (duration.as_secs(), duration.subsec_millis());
    match seconds {
        0 => format!("{millis}ms"),
        1..=9 => format!("{seconds}.{}s", millis / 100),
        10..=59 => format!("{seconds}s"),
        60..=3_599 => format!("{}m{}s", seconds / 60, seconds % 60),
        3_600..=86_399 => format!("{}h{}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// `PROJECT/NAME`, or only the name outside a project.
pub(crate) fn qualified(project: &str, name: &str) -> String {
    match project {
        "" => name.to_owned(),
        _ => format!("{project}/{name}"),
    }
}

/// A job's qualified name, or its ID if it has no name.
pub(crate) fn job_name(id: JobId, spec: &JobSpec) -> String {
    match spec.name.as_str() {
        "" => id.to_string(),
        name => qualified(&spec.project, name),
    }
}

/// A task's name, such as `home/web.1`, or its ID if the job's spec is unknown or has no name.
pub(crate) fn task_name(id: TaskId, spec: Option<&JobSpec>) -> String {
    match spec {
        Some(spec) => format!("{}.{}", job_name(id.job, spec), id.index),
        None => id.to_string(),
    }
}

/// Formats amounts as `starling project set` takes them: `cpu=1.5,gpu=2,memory=512MiB`.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn amounts(amounts: &Amounts) -> String {
    let texts = amounts.iter().map(|(name, amount)| match name {
        "memory" | "disk" if amount > 0 && amount % (1 << 30) == 0 => {
            format!("{name}={}GiB", amount >> 30)
        }
        "memory" | "disk" => format!("{name}={}MiB", amount.div_ceil(1 << 20)),
        _ => format!("{name}={}", amount as f64 / 1e3),
    });
    texts.collect::<Vec<_>>().join(",")
}

/// Formats millicores as cores: `0.25`, `1.5`, `2`.
pub(crate) fn cores(millis: u32) -> String {
    (f64::from(millis.div_ceil(10)) / 100.0).to_string()
}

/// `project NAME`, or a description of the jobs without one.
pub(crate) fn project(name: &str) -> String {
    match name {
        "" => "the jobs without a project".to_owned(),
        _ => format!("project {name}"),
    }
}

/// `1 task` or `N tasks`.
pub(crate) fn tasks(count: u32) -> String {
    match count {
        1 => "1 task".to_owned(),
        _ => format!("{count} tasks"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::task;

    #[test]
    fn durations_use_their_largest_units() {
        let texts = [250, 2_500, 15_000, 128_000, 18_120_000, 273_600_000]
            .map(|millis| duration(Duration::from_millis(millis)));
        assert_eq!(texts, ["250ms", "2.5s", "15s", "2m8s", "5h2m", "3d4h"]);
    }

    #[test]
    fn a_task_is_named_after_its_job_or_else_by_its_id() {
        let (id, mut spec) = (task(7, 1), JobSpec::default());
        assert_eq!(task_name(id, None), id.to_string());
        assert_eq!(task_name(id, Some(&spec)), id.to_string());
        spec.name = "web".into();
        assert_eq!(task_name(id, Some(&spec)), "web.1");
        spec.project = "home".into();
        assert_eq!(task_name(id, Some(&spec)), "home/web.1");
    }
}
