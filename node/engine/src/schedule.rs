//! The names and IDs of a schedule's runs.

pub use starling_wire::schedule::{Times, schedule_name};
use starling_wire::{JobId, JobSpec, RunOf};

/// The name of a run: `NAME-DATE-TIME`, followed by `@NODE` if each node has its own run.
pub(crate) fn run_name(schedule: &str, stamp: &str, host: Option<&str>) -> String {
    let name = match schedule {
        "" => stamp.to_owned(),
        name => format!("{name}-{stamp}"),
    };
    match host {
        Some(host) => format!("{name}@{host}"),
        None => name,
    }
}

/// The spec that the runs of a scheduled job have in common.
pub(crate) fn run_template(schedule: &JobSpec) -> JobSpec {
    let mut template = JobSpec {
        class: schedule.class_name(),
        schedule: None,
        run_of: None,
        replaces: None,
        after: Vec::new(),
        key: String::new(),
        original: None,
        ..schedule.clone()
    };
    template.set_version(None);
    template
}

/// The [`run_template`] from which a run was made. `None` unless its name and its last constraint are those of a run.
pub(crate) fn template_of(run: &JobSpec) -> Option<JobSpec> {
    let mut template = run.clone();
    let mut name = run.name.as_str();
    if run.run_of?.node.is_some() {
        let pin = template.constraints.pop().filter(|it| it.key == "name")?;
        name = name.strip_suffix(pin.values.first()?)?.strip_suffix('@')?;
    }
    let mut parts = name.rsplitn(3, '-');
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
    let has_stamp = is_number(parts.next()?) && is_number(parts.next()?);
    parts
        .next()
        .unwrap_or_default()
        .clone_into(&mut template.name);
    (template.run_of, template.after, template.original) = (None, Vec::new(), None);
    has_stamp.then_some(template)
}

/// The ID of a run, which is the same on every owner.
pub(crate) fn run_id(run: &RunOf) -> JobId {
    let mut named = [run.job.0.to_be_bytes(), run.planned.to_be_bytes()].concat();
    named.extend(run.node.iter().flat_map(|node| node.0));
    JobId(crate::table::short_hash(&named))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_sorted::SortedSet;
    use starling_wire::Schedule;

    use super::*;

    use starling_wire::NodeId;

    fn schedule(pattern: &str, time_zone: &str) -> Schedule {
        Schedule {
            pattern: pattern.into(),
            time_zone: time_zone.into(),
            ..Schedule::default()
        }
    }

    #[test]
    fn the_name_of_a_run_contains_that_of_its_schedule() {
        let utc = Times::of(&schedule("@daily", "UTC")).unwrap();
        for name in ["", "backup", "db-dump-1", "agent@nas"] {
            for (planned, host) in [(60, None), (61, None), (60, Some("nas-1"))] {
                let run = JobSpec {
                    name: run_name(name, &utc.stamp(planned), host),
                    run_of: Some(RunOf {
                        job: JobId(1),
                        planned,
                        node: host.map(|_| NodeId([1; 32])),
                    }),
                    ..JobSpec::default()
                };
                assert_eq!(schedule_name(&run), name, "{}", run.name);
            }
        }
    }

    #[test]
    fn a_run_is_named_by_its_job_and_time() {
        let run = |job, planned, node: Option<u8>| {
            run_id(&RunOf {
                job: JobId(job),
                planned,
                node: node.map(|tag| NodeId([tag; 32])),
            })
        };
        let all = [
            run(1, 60, None),
            run(1, 120, None),
            run(2, 60, None),
            run(1, 60, Some(1)),
            run(1, 60, Some(2)),
        ];
        assert_eq!(SortedSet::from(all).len(), all.len());
        assert_eq!(run(1, 60, None), all[0]);
    }
}
