//! The name, unit and description of each measure in [`super::Measures`].

/// Metadata of a measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// The key used in scenarios, JSON and CSV.
    pub name: &'static str,
    /// Its unit; empty for a count or a pure ratio.
    pub unit: &'static str,
    /// One-line description.
    pub meaning: &'static str,
    /// Whether lower values are better. `None` if neither direction is.
    pub less_is_better: Option<bool>,
}

impl Name {
    /// The name for readers, without the unit.
    pub fn label(&self) -> String {
        let label = match self.name {
            "noticed_p50" => "detection time p50",
            "noticed_max" => "detection time max",
            "again_p50" => "recovery time p50",
            "again_max" => "recovery time max",
            "service_full" => "all replicas up",
            "service_fewest" => "minimum replica share",
            "service_gap_max" => "longest replica downtime",
            "duplicate_seconds" => "duplicate run time",
            "lost" => "lost tasks",
            "live_per_task" => "probes per task",
            "placement_per_task" => "placement messages per task",
            "spread_per_machine_second" => "gossip messages per machine",
            "spread_bytes_per_machine_second" => "gossip per machine",
            "bounces_per_task" => "forwards per task",
            "length" => "duration",
            key => key,
        };
        label.replace('_', " ")
    }

    /// The label followed by the unit, if there is one.
    pub(super) fn with_unit(&self) -> String {
        match self.unit {
            "" => self.label(),
            unit => format!("{}, {unit}", self.label()),
        }
    }
}

/// Returns all measures in report order. Task and job measures cover measured jobs only
/// ([`crate::case::Case::is_measured`]). Services never finish, so they count only for `waiting`, `lost` and
/// `reserved`.
pub fn names() -> &'static [Name] {
    &NAMES
}

/// Looks up a measure by name.
pub fn named(name: &str) -> Option<&'static Name> {
    NAMES.iter().find(|known| known.name == name)
}

const fn less(name: &'static str, unit: &'static str, meaning: &'static str) -> Name {
    Name {
        name,
        unit,
        meaning,
        less_is_better: Some(true),
    }
}

const fn more(name: &'static str, unit: &'static str, meaning: &'static str) -> Name {
    Name {
        name,
        unit,
        meaning,
        less_is_better: Some(false),
    }
}

const fn plain(name: &'static str, unit: &'static str, meaning: &'static str) -> Name {
    Name {
        name,
        unit,
        meaning,
        less_is_better: None,
    }
}

#[rustfmt::skip]
static NAMES: [Name; 67] = [
    plain("tasks", "", "measured tasks"),
    plain("jobs", "", "measured jobs"),
    less("lost", "", "measured tasks that never finished (services: that never started)"),
    less("unfinished_jobs", "", "measured jobs with a lost task"),
    less("duplicates", "", "measured tasks that were started more than once"),
    less("noticed_p50", "s", "time from a machine's power failure until it is marked dead, median"),
    less("noticed_max", "s", "detection time, maximum"),
    less("again_p50", "s", "time from a machine's power failure until each of its tasks runs again, median"),
    less("again_max", "s", "recovery time, maximum"),
    more("service_full", "", "share of time with all service replicas running, after they first all ran"),
    more("service_fewest", "", "minimum share of a service's replicas running at any time"),
    less("service_gap_max", "s", "longest downtime of a service replica"),
    less("duplicate_seconds", "task s", "time during which two instances of a task ran, summed over tasks"),
    more("converged", "", "1 if all views matched the actual cluster state at the end"),
    less("violations", "", "invariant violations"),
    less("response_mean", "s", "task response time, from submission to completion, mean"),
    less("response_p50", "s", "task response time, median"),
    less("response_p90", "s", "task response time, 90th percentile"),
    less("response_p99", "s", "task response time, 99th percentile"),
    less("response_max", "s", "task response time, maximum"),
    less("waiting_mean", "s", "waiting time: from a task's submission to its last start, mean"),
    less("waiting_p99", "s", "waiting time, 99th percentile"),
    less("slowdown_mean", "", "response time divided by the run time alone on the best platform, mean"),
    less("slowdown_p99", "", "slowdown, 99th percentile"),
    more("performance_mean", "", "run time alone on the best platform divided by the actual run time, mean"),
    more("performance_at_80", "", "share of tasks whose performance is at least 0.8"),
    more("performance_at_90", "", "share of tasks whose performance is at least 0.9"),
    less("job_response_mean", "s", "job response time: from submission until the last task finishes, mean"),
    less("job_response_p50", "s", "job response time, median"),
    less("job_response_p90", "s", "job response time, 90th percentile"),
    less("job_response_p99", "s", "job response time, 99th percentile"),
    less("job_stretch_mean", "", "job response time divided by the ideal run time of its longest task, mean"),
    less("short_response_mean", "s", "task response time of short jobs (the first of several groups), mean"),
    less("short_response_p50", "s", "task response time of short jobs, median"),
    less("short_response_p90", "s", "task response time of short jobs, 90th percentile"),
    less("short_response_p99", "s", "task response time of short jobs, 99th percentile"),
    less("short_response_max", "s", "task response time of short jobs, maximum"),
    less("short_job_response_mean", "s", "response time of short jobs, mean"),
    less("short_job_response_p50", "s", "response time of short jobs, median"),
    less("short_job_response_p90", "s", "response time of short jobs, 90th percentile"),
    less("short_job_response_p99", "s", "response time of short jobs, 99th percentile"),
    less("long_response_mean", "s", "task response time of long jobs (the second group), mean"),
    less("long_response_p50", "s", "task response time of long jobs, median"),
    less("long_response_p90", "s", "task response time of long jobs, 90th percentile"),
    less("long_response_p99", "s", "task response time of long jobs, 99th percentile"),
    less("long_response_max", "s", "task response time of long jobs, maximum"),
    less("long_job_response_mean", "s", "response time of long jobs, mean"),
    less("long_job_response_p50", "s", "response time of long jobs, median"),
    less("long_job_response_p90", "s", "response time of long jobs, 90th percentile"),
    less("long_job_response_p99", "s", "response time of long jobs, 99th percentile"),
    plain("utilisation", "", "work done in the measured window (core-seconds at speed 1) as a share of fleet capacity"),
    plain("reserved", "", "CPU reserved by running tasks in the measured window, as a share of fleet capacity"),
    more("throughput", "tasks/s", "tasks finished per second in the measured window"),
    less("live_per_task", "", "requests for a machine's current state, per task"),
    less("placement_per_task", "", "placement messages per task"),
    less("placement_bytes_per_task", "B", "placement traffic per task"),
    less("spread_per_machine_second", "1/s", "gossip or push messages per second per running machine"),
    less("spread_bytes_per_machine_second", "B/s", "gossip or push traffic per second per running machine"),
    less("bounces_per_task", "", "times that a machine forwarded a task, per task"),
    plain("steals_per_task", "", "times that an idle machine stole a task, per task"),
    less("view_age_mean", "s", "age of cached state about other machines, mean over the measured window"),
    plain("waiting_tasks_mean", "", "waiting tasks, mean over the measured window"),
    plain("waiting_tasks_max", "", "waiting tasks, maximum in the measured window"),
    plain("running_tasks_mean", "", "running tasks, mean over the measured window"),
    plain("machines_up_mean", "", "machines that are up, mean over the measured window"),
    plain("length", "s", "duration of the run"),
    plain("events", "", "events handled"),
];

#[cfg(test)]
mod tests {

    use starling_sorted::SortedSet;

    use super::*;

    #[test]
    fn names_are_unique_bare_keys() {
        let mut seen = SortedSet::new();
        for Name { name, meaning, .. } in names() {
            assert!(seen.insert(name), "{name}");
            let bare = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
            assert!(name.bytes().all(bare) && !meaning.is_empty(), "{name}");
        }
        assert_eq!(
            named("lost").map(|name| name.less_is_better),
            Some(Some(true))
        );
        assert_eq!(named("no_such"), None);
    }
}
