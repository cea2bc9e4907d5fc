//! The settings by which the cluster chooses the size and count of a job's tasks.

use serde::{Deserialize, Serialize};
pub use starling_placement::sizing::Bounds;
use starling_types::newer::extensible;
use starling_types::time::Time;

use crate::container::MIN_MEMORY;
use crate::error::SpecError;
use crate::job::{JobSpec, MAX_COUNT, Restart};
use crate::target_source::TargetSource;

/// The range of `cpu = "auto"`, in millicores.
pub const AUTO_CPU: Bounds<u32> = Bounds::new(10, None);
/// The range of `memory = "auto"`, in bytes.
pub const AUTO_MEMORY: Bounds<u64> = Bounds::new(16 << 20, None);
/// Maximum value of a deadline and of `sleep_after`, in milliseconds (a year).
const MAX_SPAN_MS: u64 = 365 * 24 * 3_600_000;
/// Maximum length of the path in `progress.file`, in bytes.
const MAX_PATH: usize = 4_096;

/// The performance that a job should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum PerformanceTarget {
    /// 95% of the requests through the ingress are answered within this many microseconds.
    #[serde(rename = "p")]
    P95(u64),
    /// All tasks together make this much progress, in thousandths of a unit per second.
    #[serde(rename = "r")]
    Rate(u64),
    /// Each task finishes within this many milliseconds after the submission or the scheduled start.
    #[serde(rename = "f")]
    Finish(u64),
    /// A queue has at most this many items per task.
    #[serde(rename = "b")]
    Backlog(u32),
}

// A node that does not know a target is neither an owner nor a host of the job.
extensible!(PerformanceTarget, PerformanceTarget::Rate(0));

/// A job's target, and the ranges in which its tasks are sized and counted.
///
/// Where a range is set, [`JobSpec::count`] and [`JobSpec::need`] are the values with which tasks are placed, which the
/// engine chooses. The top of a range is the task's hard limit. Use [`JobSpec::set_sizing`] to keep them consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sizing {
    /// The target.
    #[serde(rename = "t", skip_serializing_if = "Option::is_none")]
    pub target: Option<PerformanceTarget>,
    /// The range of the number of tasks. `None` keeps the count.
    #[serde(rename = "n", skip_serializing_if = "Option::is_none")]
    pub count: Option<Bounds<u32>>,
    /// The range of a task's CPU in millicores. `None` keeps the request.
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Bounds<u32>>,
    /// The range of a task's memory in bytes. `None` keeps the request.
    #[serde(rename = "m", skip_serializing_if = "Option::is_none")]
    pub memory: Option<Bounds<u64>>,
    /// Idle time in milliseconds after which all tasks are stopped until the next connection.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub sleep_after_ms: Option<u64>,
    /// The progress at which a task is complete, in thousandths of a unit.
    #[serde(rename = "w", skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// Whether the task is declared to write its progress to `STARLING_PROGRESS`.
    #[serde(rename = "i", skip_serializing_if = "std::ops::Not::not")]
    pub pipe: bool,
    /// A file whose read position is the task's progress. A relative path starts in its working directory.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The count that a user chose with `scale`. The engine sets it.
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub pinned: Option<u32>,
    /// The date from which a deadline counts. The engine sets it.
    #[serde(rename = "b", skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// The date of the last change while the job ran; the later change wins. The engine sets it.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    pub changed: Option<Time>,
    /// The source of the target's measurements, unless it is the default.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<TargetSource>>,
}

impl Sizing {
    /// Whether nothing was specified.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the target is a backlog, which sets only the count.
    pub const fn has_backlog(&self) -> bool {
        matches!(self.target, Some(PerformanceTarget::Backlog(_)))
    }

    /// The target that sets the CPU of tasks, if any does.
    pub fn cpu_target(&self) -> Option<PerformanceTarget> {
        self.target.filter(|_| !self.has_backlog())
    }

    /// Whether the service stops all its tasks while it has no connections or no backlog.
    pub fn may_sleep(&self) -> bool {
        self.sleep_after_ms.is_some() || self.count.is_some_and(|it| it.min == 0)
    }

    /// The settings without the fields that the engine sets.
    #[must_use]
    pub fn specified(&self) -> Self {
        Self {
            pinned: None,
            since: None,
            changed: None,
            ..self.clone()
        }
    }
}

impl JobSpec {
    /// Whether the job has a deadline, and several tasks that may run one after another.
    pub fn runs_in_waves(&self) -> bool {
        matches!(self.sizing.target, Some(PerformanceTarget::Finish(_)))
            && self.count > 1
            && !self.sharing.gang
            && !self.batch.offers
    }

    /// Replaces the sizing settings, and brings count, requests and limits into their ranges.
    pub fn set_sizing(&mut self, sizing: Sizing) {
        if let Some(count) = sizing.count {
            self.count = count.limit(self.count).max(1);
        }
        if let Some(cpu) = sizing.cpu {
            (self.need.cpu, self.cpu_limit) = (cpu.limit(self.need.cpu), cpu.max);
        }
        if let Some(memory) = sizing.memory {
            (self.need.memory, self.memory_limit) = (memory.limit(self.need.memory), memory.max);
        }
        (self.sizing, self.original) = (sizing, None);
    }

    /// Whether `next` can take effect without a restart, because it differs at most in its target, its ranges and
    /// `sleep_after`. Fields that belong to a submission, such as `key` and `replaces`, must already be equal.
    pub fn is_retargeted_by(&self, next: &Self) -> bool {
        let (old, new) = (&self.sizing, &next.sizing);
        let mut same = next.clone();
        (same.sizing, same.count, same.original) = (old.clone(), self.count, self.original.clone());
        if new.cpu.is_some() {
            (same.need.cpu, same.cpu_limit) = (self.need.cpu, self.cpu_limit);
        }
        if new.memory.is_some() {
            (same.need.memory, same.memory_limit) = (self.need.memory, self.memory_limit);
        }
        let shape = |it: &Sizing| {
            (
                it.cpu.is_some(),
                it.memory.is_some(),
                it.file.clone(),
                it.source.clone(),
            )
        };
        !old.is_default() && !new.is_default() && shape(old) == shape(new) && same == *self
    }

    /// A network in which other containers connect to the job's tasks without a proxy, if it joins one.
    pub fn direct_network(&self) -> Option<&String> {
        let options = &self.container.as_ref()?.runtime.options;
        options
            .external_networks
            .iter()
            .chain(&options.internal_networks)
            .next()
    }

    pub(crate) fn check_sizing(&self) -> Result<(), SpecError> {
        let sizing = &self.sizing;
        let (target, sleeps) = (sizing.target, sizing.sleep_after_ms.is_some());
        let is_service = self.restart == Restart::Always && self.schedule.is_none();
        let is_rate = matches!(target, Some(PerformanceTarget::Rate(_)));
        let is_finish = matches!(target, Some(PerformanceTarget::Finish(_)));
        let is_span = |ms: u64| (1..=MAX_SPAN_MS).contains(&ms);
        let is_valid = target.is_none_or(|target| match target {
            PerformanceTarget::P95(micros) => (1..=3_600_000_000).contains(&micros),
            PerformanceTarget::Rate(rate) => rate > 0,
            PerformanceTarget::Backlog(items) => items > 0,
            PerformanceTarget::Finish(ms) => is_span(ms),
        });
        let is_count = |it: Bounds<u32>| {
            (it.min > 0 || sizing.has_backlog())
                && it
                    .max
                    .is_some_and(|max| (it.min.max(1)..=MAX_COUNT).contains(&max))
        };
        let is_cpu = |it: Bounds<u32>| it.min > 0 && it.max.is_none_or(|max| max >= it.min);
        let is_memory = |it: Bounds<u64>| it.max.is_none_or(|max| max >= it.min.max(MIN_MEMORY));
        let is_path = |path: &String| (1..=MAX_PATH).contains(&path.len()) && !path.contains('\0');
        let resizes = sizing.cpu.is_some() || sizing.memory.is_some();
        let has_ports = !self.ports().is_empty();
        let is_reachable =
            self.container.is_some() || self.is_published() || !self.expose.is_empty();
        let is_process = self.container.is_none() && self.vm.is_none();
        let is_measured =
            self.progress.is_some() || (is_process && (sizing.pipe || sizing.total.is_some()));
        #[rustfmt::skip]
        let rules = [
            (!is_valid, "target", "the value is zero or too large", "specify, for example, `p95 = \"200ms\"`, `rate = 500`, `backlog = 10` or `finish = \"2h\"`"),
            (!sizing.count.is_none_or(is_count), "count", "the range is empty or outside 1..100000", "specify, for example, `2..8`; a service has no tasks only with `sleep_after` or a `backlog` target"),
            (!sizing.cpu.is_none_or(is_cpu), "cpu", "the range is empty or starts at zero", "specify, for example, `0.1..4` or `auto`"),
            (!sizing.memory.is_none_or(is_memory), "memory", "the range is empty or ends below 6MiB", "specify, for example, `64MiB..2GiB` or `auto`"),
            (!sizing.sleep_after_ms.is_none_or(is_span), "sleep_after", "the duration is zero or longer than a year", "specify, for example, `15m`"),
            (sizing.total == Some(0), "progress.total", "the total is zero", "specify the units of progress after which a task is complete"),
            (!sizing.file.iter().all(is_path), "progress.file", "the path is empty or invalid", "name the file that the task reads from start to end"),
            (sizing.file.is_some() && (sizing.total.is_some() || self.progress.is_some()), "progress.file", "a task has one source of progress", "omit `file`, or `total` and `metric`"),
            (sizing.file.is_some() && self.vm.is_some(), "progress.file", "files in a virtual machine are not visible", "use `progress.metric` with `progress.total`"),
            (target.is_some() && !is_finish && !is_service, "target", "`p95`, `rate` and `backlog` apply only to services", "add `restart = \"always\"`, or use `finish`"),
            (is_rate && !is_measured, "progress", "`rate` is measured by progress, which the job does not report", "add `progress` with the `metric` that counts completed work, or with `pipe = true` if a process writes to $STARLING_PROGRESS"),
            (sizing.pipe && !is_process, "progress.pipe", "only processes have the progress pipe", "use `progress.metric`"),
            (is_finish && self.restart == Restart::Always, "target", "a service does not finish", "use `p95` or `rate`, or omit `restart`"),
            (is_finish && (self.sharing.gang || self.vm.is_some()), "target", "a gang or a virtual machine cannot be resized to meet a deadline", "omit `target`"),
            (is_finish && sizing.cpu.is_none(), "cpu", "`finish` is met by changing the CPU of tasks, which is fixed", "omit `cpu`, or specify `auto` or a range"),
            (sizing.count.is_some() && (target.is_none() || is_finish), "target", "a range in `count` needs a target by which tasks are added", "add `target` with `p95`, `rate` or `backlog`, or specify one number"),
            (resizes && self.vm.is_some(), "cpu", "a virtual machine cannot be resized", "specify numbers for `cpu` and `memory`; a range in `count` scales it"),
            (resizes && self.sharing.gang, "gang", "the members of a gang cannot be resized", "specify numbers for `cpu` and `memory`"),
            ((sleeps || sizing.count.is_some()) && self.sharing.each_node, "on", "a service on each node has one replica per node", "omit `on`, or `count` and `sleep_after`"),
            (sleeps && (!is_service || self.name.is_empty()), "sleep_after", "only a service with a name can sleep", "add `name` and `restart = \"always\"`"),
            (sleeps && is_rate, "sleep_after", "a service with a `rate` is never idle", "omit `sleep_after` or `target`"),
            (sleeps && has_ports, "sleep_after", "connections to `ports` are not seen, so they could not wake the service", "use `publish` or the service's name instead of `ports`"),
            (sleeps && !is_reachable, "sleep_after", "no connection could wake the service", "add `publish` or `expose`"),
        ];
        match rules.into_iter().find(|(is_broken, ..)| *is_broken) {
            Some((_, field, problem, remedy)) => Err(SpecError::new(field, problem, remedy)),
            None => crate::target_source::check(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> JobSpec {
        let mut spec = JobSpec {
            name: "web".into(),
            command: vec!["serve".into()],
            restart: Restart::Always,
            attempts: 1,
            publish: "web.lan=80".parse().into_iter().collect(),
            ..JobSpec::default()
        };
        spec.set_sizing(Sizing {
            target: Some(PerformanceTarget::P95(200_000)),
            count: Some(Bounds::new(2, Some(8))),
            cpu: Some(AUTO_CPU),
            ..Sizing::default()
        });
        spec
    }

    #[test]
    fn errors_name_the_missing_or_invalid_key() {
        assert_eq!(service().check(), Ok(()));
        type Mutation = fn(&mut JobSpec);
        let cases: [(&str, Mutation); 7] = [
            ("publish", |s| s.publish.clear()),
            ("target", |s| s.restart = Restart::Never),
            ("target", |s| s.sizing.target = None),
            ("count", |s| s.sizing.count = Some(Bounds::new(3, Some(2)))),
            ("cpu", |s| s.sizing.cpu = Some(Bounds::new(0, None))),
            ("sleep_after", |s| s.sizing.sleep_after_ms = Some(0)),
            ("progress", |s| {
                s.sizing.target = Some(PerformanceTarget::Rate(1))
            }),
        ];
        for (field, mutate) in cases {
            let mut spec = service();
            mutate(&mut spec);
            assert_eq!(
                spec.check().map_err(|error| error.field),
                Err(field.to_owned())
            );
        }
    }

    #[test]
    fn only_a_changed_target_or_range_needs_no_restart() {
        let (mut running, mut next) = (service(), service());
        running.need.cpu = 1_500;
        next.set_sizing(Sizing {
            target: Some(PerformanceTarget::P95(100_000)),
            cpu: Some(Bounds::new(100, Some(1_000))),
            ..Sizing::default()
        });
        assert!(running.is_retargeted_by(&next));
        next.command.push("--fast".into());
        assert!(!running.is_retargeted_by(&next));
    }
}
