//! The runs of scheduled jobs as the API shows them.

use std::collections::BTreeSet;

use starling_api::{JobState, JobSummary, LastRun, RunOfView, RunResult};
use starling_engine::schedule::schedule_name;
use starling_sorted::SortedMap;
use starling_wire::JobSpec;

pub(crate) fn run_of(spec: &JobSpec) -> Option<RunOfView> {
    let of = spec.run_of?;
    Some(RunOfView {
        job: of.job.to_string(),
        name: schedule_name(spec).to_owned(),
        at_ms: of.planned.saturating_mul(1_000),
    })
}

/// Adds the last run to each scheduled job. This needs the jobs of all nodes, since each version has its own owners.
pub fn add_last_runs(jobs: &mut [JobSummary]) {
    let schedules = jobs.iter().filter(|job| job.schedule.is_some());
    let active = schedules.filter(|job| job.state == JobState::Active);
    let active: BTreeSet<String> = active.map(|job| job.id.clone()).collect();
    for at in 0..jobs.len() {
        if jobs[at].schedule.is_some() {
            let last = last_run(&jobs[at], jobs, &active);
            if let Some(schedule) = &mut jobs[at].schedule {
                schedule.last_run = last;
            }
        }
    }
}

fn last_run(
    schedule: &JobSummary,
    jobs: &[JobSummary],
    active: &BTreeSet<String>,
) -> Option<LastRun> {
    let mut by_time: SortedMap<u64, Vec<&JobSummary>> = SortedMap::new();
    for job in jobs {
        let Some(of) = &job.run_of else { continue };
        let is_of_earlier_version = !of.name.is_empty()
            && (&job.project, &of.name) == (&schedule.project, &schedule.name)
            && !active.contains(&of.job);
        if of.job == schedule.id || is_of_earlier_version {
            by_time.entry(of.at_ms).or_default().push(job);
        }
    }
    let (at_ms, runs) = by_time.last_key_value()?;
    let worst = |runs: &Vec<&JobSummary>| runs.iter().filter_map(|run| result(run)).max();
    Some(LastRun {
        at_ms: *at_ms,
        jobs: runs.iter().map(|run| run.id.clone()).collect(),
        active: runs.iter().any(|run| !run.state.is_over()),
        result: by_time.values().rev().find_map(worst),
    })
}

fn result(run: &JobSummary) -> Option<RunResult> {
    run.state.is_over().then_some(match run {
        _ if run.failed > 0 => RunResult::Failed,
        _ if run.succeeded < run.count => RunResult::Stopped,
        _ => RunResult::Succeeded,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_api::ScheduleView;
    use starling_fixtures::samples;

    use super::*;

    fn run(id: &str, (project, of): (&str, &str), at_ms: u64, ok: Option<bool>) -> JobSummary {
        let view = RunOfView {
            job: of.into(),
            name: "backup".into(),
            at_ms,
        };
        JobSummary {
            id: id.into(),
            project: project.into(),
            run_of: Some(view),
            state: ok.map_or(JobState::Active, |_| JobState::Finished),
            count: 1,
            succeeded: u32::from(ok == Some(true)),
            failed: u32::from(ok == Some(false)),
            ..samples::summary()
        }
    }

    #[test]
    fn the_last_result_is_the_worst_of_the_latest_finished_runs_of_any_version() {
        let schedule = JobSummary {
            id: "new".into(),
            name: "backup".into(),
            project: "home".into(),
            schedule: Some(ScheduleView {
                next_at_ms: Vec::new(),
                last_at_ms: None,
                last_run: None,
            }),
            ..samples::summary()
        };
        let last = |runs: &[JobSummary]| {
            let mut jobs = [std::slice::from_ref(&schedule), runs].concat();
            add_last_runs(&mut jobs);
            let last = jobs[0].schedule.take().unwrap().last_run?;
            Some((last.jobs.join(" "), last.active, last.result))
        };
        let runs = [
            run("other", ("shop", "old"), 9, Some(true)),
            run("a", ("home", "old"), 1, Some(true)),
            run("b", ("home", "old"), 2, Some(false)),
            run("c", ("home", "old"), 2, Some(true)),
            run("d", ("home", "new"), 3, None),
        ];
        let (ok, failed) = (Some(RunResult::Succeeded), Some(RunResult::Failed));
        assert_eq!(last(&runs[..1]), None);
        assert_eq!(last(&runs[..2]), Some(("a".into(), false, ok)));
        assert_eq!(last(&runs[..4]), Some(("b c".into(), false, failed)));
        assert_eq!(last(&runs), Some(("d".into(), true, failed)));
    }
}
