//! Pipelines: steps that run once, each after earlier steps have succeeded. A step runs again whenever an earlier step
//! does.

use starling_api::{Client, JobDetail, JobRequest, PlanAction as Action};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::Condition;
use starling_spec::pipeline::Input;

use super::{Plan, Step, UpdateStrategy, differences, is_done, runs};
use crate::DeployError;

/// Whether a job runs once and finishes.
pub fn is_step(job: &JobRequest) -> bool {
    !job.is_service() && job.schedule.is_none()
}

/// The position in the file of the job `name` in the project of `one`.
pub fn position(wanted: &[DesiredJob], one: &DesiredJob, name: &str) -> Option<usize> {
    let is_named =
        |other: &DesiredJob| other.name() == name && other.job.project == one.job.project;
    wanted.iter().position(is_named)
}

/// The positions of the steps whose success `one` waits for. Empty unless it is a step itself.
pub(crate) fn earlier(wanted: &[DesiredJob], one: &DesiredJob) -> Vec<usize> {
    awaited(wanted, one, |name| position(wanted, one, name))
}

/// Finds what [`position`] finds, without a search through all jobs.
struct Positions<'a>(SortedMap<(Option<&'a str>, &'a str), usize>);

impl<'a> Positions<'a> {
    fn new(wanted: &'a [DesiredJob]) -> Self {
        let named = wanted.iter().enumerate().rev();
        Self(
            named
                .map(|(at, one)| ((one.job.project.as_deref(), one.name()), at))
                .collect(),
        )
    }

    fn get(&self, one: &DesiredJob, name: &str) -> Option<usize> {
        let positions: &SortedMap<(Option<&str>, &str), usize> = &self.0;
        positions.get(&(one.job.project.as_deref(), name)).copied()
    }
}

/// [`earlier`] for each job.
fn all_earlier(wanted: &[DesiredJob]) -> Vec<Vec<usize>> {
    let positions = Positions::new(wanted);
    wanted
        .iter()
        .map(|one| awaited(wanted, one, |name| positions.get(one, name)))
        .collect()
}

fn awaited(
    wanted: &[DesiredJob],
    one: &DesiredJob,
    position: impl Fn(&str) -> Option<usize>,
) -> Vec<usize> {
    let after = one.after.iter();
    after
        .filter(|after| after.condition == Condition::Succeeded && is_step(&one.job))
        .filter_map(|after| position(&after.name))
        .filter(|at| is_step(&wanted[*at].job))
        .collect()
}

/// The inputs of a job. Invalid ones were rejected when the file was read.
pub fn inputs(job: &JobRequest) -> impl Iterator<Item = Input> {
    job.inputs.iter().flat_map(|text| text.parse())
}

/// The positions of the jobs in file order, except that a step follows its earlier steps.
pub fn order(wanted: &[DesiredJob]) -> Result<Vec<usize>, DeployError> {
    let earlier = all_earlier(wanted);
    let mut waits: Vec<usize> = earlier.iter().map(Vec::len).collect();
    let mut later = vec![Vec::new(); wanted.len()];
    for (at, steps) in earlier.iter().enumerate() {
        steps.iter().for_each(|on| later[*on].push(at));
    }
    let mut free: SortedSet<usize> = (0..wanted.len()).filter(|at| waits[*at] == 0).collect();
    let mut order = Vec::new();
    while let Some(next) = free.pop_first() {
        order.push(next);
        for &at in &later[next] {
            waits[at] -= 1;
            free.extend((waits[at] == 0).then_some(at));
        }
    }
    if order.len() < wanted.len() {
        let left = wanted.iter().zip(waits).filter(|(_, waits)| *waits > 0);
        let names: Vec<_> = left.map(|(one, _)| one.name()).collect();
        return Err(DeployError::Usage(format!(
            "the steps `{}` cannot start, because their `after` and `inputs` form a cycle",
            names.join("`, `")
        )));
    }
    Ok(order)
}

/// The newest existing job with the name of `one`.
fn newest<'a>(existing: &'a [JobDetail], one: &DesiredJob, name: &str) -> Option<&'a JobDetail> {
    let project = one.job.project.as_deref().unwrap_or_default();
    let mut jobs = existing.iter();
    jobs.find(|job| job.summary.name == name && job.summary.project == project)
}

/// Checks that each input refers to a step with output files.
fn check_inputs(wanted: &[DesiredJob], existing: &[JobDetail]) -> Result<(), DeployError> {
    let positions = Positions::new(wanted);
    for one in wanted {
        for Input { name, .. } in inputs(&one.job) {
            let in_file = positions.get(one, &name).map(|at| &wanted[at].job);
            let problem = match in_file.or_else(|| Some(&newest(existing, one, &name)?.spec)) {
                None => "neither the file nor the project has that job",
                Some(job) if !is_step(job) => "that job does not finish",
                Some(job) if job.collect.is_empty() => {
                    "that job has no output files; set its `collect`"
                }
                Some(_) => continue,
            };
            let step = one.name();
            return Err(DeployError::Usage(format!(
                "step `{step}` has the input `{name}`, but {problem}"
            )));
        }
    }
    Ok(())
}

impl Plan {
    /// Reruns the steps whose earlier steps run again, and those whose output files are needed but gone.
    pub(super) async fn plan_pipelines(
        &mut self,
        client: &Client,
        wanted: &[DesiredJob],
        existing: &[JobDetail],
    ) -> Result<(), DeployError> {
        check_inputs(wanted, existing)?;
        let (order, positions, mut checked) =
            (order(wanted)?, Positions::new(wanted), SortedSet::new());
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            self.rerun_later_steps(wanted, &order, existing);
            // In this order, one pass also reaches the inputs of the steps that it reruns.
            for &later in order.iter().rev() {
                let one = &wanted[later];
                let needed = inputs(&one.job).filter(|_| self.steps[later].is_submitted());
                let needed: Vec<_> = needed
                    .filter_map(|it| positions.get(one, &it.name))
                    .collect();
                for at in needed.into_iter().filter(|at| checked.insert(*at)) {
                    let step = &mut self.steps[at];
                    let Some(job) = step.current(existing).filter(|job| is_done(&job.summary))
                    else {
                        continue;
                    };
                    let tasks = client.job_results(&job.summary.id, None).await?;
                    if tasks.iter().any(|task| task.hash.is_none()) {
                        step.rerun(job, "its output files are lost or have expired".to_owned());
                        has_changed = true;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn rerun_later_steps(
        &mut self,
        wanted: &[DesiredJob],
        order: &[usize],
        existing: &[JobDetail],
    ) {
        let earlier = all_earlier(wanted);
        for &at in order.iter().filter(|at| !earlier[**at].is_empty()) {
            let (one, current) = (&wanted[at], self.steps[at].current(existing));
            for &on in &earlier[at] {
                self.steps[on].explain(&wanted[on], existing);
                let Some(job) = current.filter(|_| !self.steps[at].is_submitted()) else {
                    self.steps[at].explain(one, existing);
                    continue;
                };
                let first = &self.steps[on];
                // An interrupted `apply` leaves a step that refers to a previous run of the earlier step.
                let used = job.spec.after_jobs.get(&first.name);
                if first.is_submitted() || used.is_some_and(|id| Some(id) != first.job.as_ref()) {
                    let cause = format!("it depends on a new run of `{}`", first.name);
                    self.steps[at].rerun(job, cause);
                    self.changes = true;
                }
            }
        }
    }
}

impl Step {
    /// Whether `apply` submits a new job for a step of a pipeline.
    fn is_submitted(&self) -> bool {
        self.action == Action::New || self.how == Some(UpdateStrategy::Replaced)
    }

    fn current<'a>(&self, existing: &'a [JobDetail]) -> Option<&'a JobDetail> {
        let id = self.job.as_ref()?;
        existing.iter().find(|job| job.summary.id == *id)
    }

    fn rerun(&mut self, job: &JobDetail, cause: String) {
        self.rerun = Some(cause);
        if runs(&job.summary) {
            (self.action, self.how) = (Action::Changed, Some(UpdateStrategy::Replaced));
            (self.fields, self.values) = (vec!["after".to_owned()], None);
            self.before = Some(Box::new(job.spec.clone()));
        } else {
            (self.action, self.job) = (Action::New, None);
        }
    }

    /// States why a step that has already run is submitted again.
    fn explain(&mut self, one: &DesiredJob, existing: &[JobDetail]) {
        let last = newest(existing, one, one.name());
        if let Some(last) = last.filter(|_| self.action == Action::New && self.rerun.is_none()) {
            self.rerun = Some(match differences(&last.spec, &one.job).join(", ") {
                fields if fields.is_empty() => "its last run did not succeed".to_owned(),
                fields => format!("{fields} changed"),
            });
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_api::JobState;
    use starling_fixtures::samples;

    use super::*;

    /// `report` is listed before the steps that it needs, and `other` is independent.
    fn file() -> Vec<DesiredJob> {
        let steps = [
            ("report", "work"),
            ("split", ""),
            ("work", "split"),
            ("other", ""),
        ];
        let step = |(name, input): (&str, &str)| {
            let mut job = JobRequest::new(["true"]);
            (job.name, job.project) = (Some(name.into()), Some("p".into()));
            job.inputs
                .extend(input.split_whitespace().map(String::from));
            let after = inputs(&job).map(|input| input.after()).collect();
            DesiredJob {
                after,
                ..DesiredJob::alone(job)
            }
        };
        steps.map(step).into()
    }

    /// The steps of the file after they have succeeded. Their IDs are made of their first letters.
    fn finished() -> Vec<JobDetail> {
        let id = |name: &str| format!("{}000000000000", &name[..1]).replace('o', "a");
        let job = |one: DesiredJob| {
            let mut job = samples::detail();
            let summary = &mut job.summary;
            (summary.id, summary.name, summary.project) =
                (id(one.name()), one.name().into(), "p".into());
            (summary.state, summary.count, summary.succeeded) = (JobState::Finished, 1, 1);
            job.spec = one.job;
            let pins = one
                .after
                .into_iter()
                .map(|it| (it.name.clone(), id(&it.name)));
            job.spec.after_jobs = pins.collect();
            job
        };
        file().into_iter().map(job).collect()
    }

    fn plan(wanted: &[DesiredJob], existing: &[JobDetail]) -> Vec<String> {
        let mut plan = Plan::of(wanted, &[], existing, false);
        plan.rerun_later_steps(wanted, &order(wanted).unwrap(), existing);
        let all: Vec<_> = plan.steps.iter().map(Step::description).collect();
        assert_eq!(plan.changes, all != ["unchanged"; 4]);
        all
    }

    #[test]
    fn a_new_run_of_a_step_reruns_the_later_steps() {
        let after = |name: &str| format!("runs again: it depends on a new run of `{name}`");
        let (mut wanted, mut existing) = (file(), finished());
        assert_eq!(plan(&wanted, &existing), ["unchanged"; 4]);
        wanted[1].job.command.push("changed".into());
        let changed = "runs again: command changed";
        assert_eq!(
            plan(&wanted, &existing),
            [&after("work"), changed, &after("split"), "unchanged"]
        );
        existing[1].summary.id = "b000000000000".into();
        assert_eq!(
            plan(&file(), &existing),
            [&after("work"), "unchanged", &after("split"), "unchanged"]
        );
    }

    #[test]
    fn steps_are_ordered_and_impossible_inputs_are_rejected() {
        let mut wanted = file();
        assert_eq!(order(&wanted).unwrap(), [1, 2, 0, 3]);
        let error = check_inputs(&wanted, &[]).unwrap_err().to_string();
        assert!(
            error.contains("`work`") && error.contains("collect"),
            "{error}"
        );
        let error = check_inputs(&wanted[..1], &[]).unwrap_err().to_string();
        assert!(error.contains("neither"), "{error}");
        wanted[1].after = wanted[0].after.clone();
        assert!(order(&wanted).unwrap_err().to_string().contains("cycle"));
    }
}
