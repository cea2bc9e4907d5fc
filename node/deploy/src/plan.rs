//! Compares a file with the cluster's jobs.

pub mod pipeline;
mod values;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use serde::Serialize;
use starling_api::text::plain;
use starling_api::{
    ApiError, ClientError, DeclaredService, DeclaredState, Difference, EstimateView, JobCondition,
    JobDetail, JobRequest, JobState, JobSummary, PlanAction as Action, PlanView, RestartPolicy,
    RunsOn, StepView, TargetState, UpdateState, codes,
};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_request::spec_from_request;
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::version::Transition;

use crate::quotas::QuotaChange;
use crate::source::Source;
use crate::watch::describe_health;
use crate::{DeployError, Deployer, addresses, images, renames, sizing};

/// The name under which a service's missing replicas are reported as a difference.
const REPLICAS: &str = "replicas";

/// The way in which a running job is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateStrategy {
    /// Tasks are added or removed; the others keep running.
    Scaled,
    /// Stopped replicas are restarted; the others keep running.
    Restored,
    /// The target, the ranges or `sleep_after` change; the tasks keep running.
    Retargeted,
    /// Only the declared update settings change; the tasks keep running.
    Redeclared,
    /// A rolling update replaces the tasks.
    Updated,
    /// The job is stopped, and resubmitted once it has finished.
    Replaced,
}

impl UpdateStrategy {
    /// Chooses the strategy for changing `before` to `after`, which differ in `fields`.
    fn of(before: &JobRequest, after: &JobRequest, fields: &[String]) -> Self {
        let is_fixed = before.max_count.is_none() && after.max_count.is_none();
        let specs = [before, after].map(|job| spec_from_request(job.clone()));
        let transition = match &specs {
            [Ok(before), Ok(after)] => before.transition_to(after),
            _ => Transition::Replace,
        };
        let are_services = before.is_service() && after.is_service();
        match transition {
            Transition::Replace => Self::Replaced,
            Transition::Retarget => Self::Retargeted,
            Transition::Keep if fields == ["count"] && is_fixed => Self::Scaled,
            Transition::Keep if fields == [REPLICAS] && after.on != Some(RunsOn::EachNode) => {
                Self::Restored
            }
            Transition::Keep if fields == ["count"] => Self::Retargeted,
            Transition::Keep if !are_services => Self::Replaced,
            Transition::Keep | Transition::Update => Self::Updated,
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Scaled => "existing tasks keep running",
            Self::Restored => "missing replicas are restarted",
            Self::Retargeted | Self::Redeclared => "no restart",
            Self::Updated => "rolling update",
            Self::Replaced => "stop and resubmit",
        }
    }
}

/// One job of a plan.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Step {
    /// Job name; empty if it has none.
    pub name: String,
    pub action: Action,
    /// ID of the existing job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The fields that differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// Their old and new values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
    /// Other running jobs with the same name, which are stopped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub twins: Vec<String>,
    /// The update strategy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub how: Option<UpdateStrategy>,
    /// State of an unfinished update to the version in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateState>,
    /// The old and new values of a change without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<String>,
    /// The health label and reason of an unchanged service that is down or crash-looping.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Why a step of a pipeline runs again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rerun: Option<String>,
    /// The predicted size and duration of the new tasks of a job with a target or a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimate: Option<EstimateView>,
    /// Index of the step for the service on each node that replaces this job.
    #[serde(skip)]
    pub(crate) successor: Option<usize>,
    /// The request of the running job, if it is changed or has a successor.
    #[serde(skip)]
    pub(crate) before: Option<Box<JobRequest>>,
}

/// The steps for the jobs in the file, in file order, followed by those for jobs that are not in it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Plan {
    /// Whether `apply` would change anything.
    pub changes: bool,
    #[serde(rename = "jobs")]
    pub steps: Vec<Step>,
    /// The quotas that change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaChange>,
    #[serde(skip)]
    pub(crate) prunes: bool,
}

impl Plan {
    /// Compares a file with the cluster's jobs of the same projects.
    pub fn make<'f>(
        deployer: Deployer<'f>,
        source: &'f Source,
        prune: bool,
    ) -> BoxFuture<'f, Result<Self, DeployError>> {
        Box::pin(async move {
            let (client, wanted) = (deployer.client, &source.wanted);
            addresses::check_distinct(wanted)?;
            // Jobs without a project are unrelated, so only those that the file names are compared.
            let is_compared = |job: &JobSummary| match job.project.as_str() {
                "" => {
                    let is_named = |one: &DesiredJob| {
                        one.job.project.as_deref() == Some("") && one.name() == job.name
                    };
                    !job.name.is_empty() && wanted.jobs.iter().any(is_named)
                }
                project => source.projects.contains(project),
            };
            let jobs = client.jobs().await?;
            deployer.silent(&jobs.silent);
            let (mut existing, mut seen) = (Vec::new(), SortedSet::new());
            // Ignore versions that an update is replacing. They stay active for a moment after it is complete.
            let replaced: BTreeSet<String> = jobs
                .items
                .iter()
                .filter_map(|job| job.update.as_ref())
                .filter(|update| update.state != UpdateState::TakenBack)
                .map(|update| update.replaces.clone())
                .collect();
            // Jobs are listed newest first. Of the finished jobs with one name, only the newest counts.
            for summary in jobs.items {
                let key = (summary.project.clone(), summary.name.clone());
                if !replaced.contains(&summary.id)
                    && summary.run_of.is_none()
                    && is_compared(&summary)
                    && (seen.insert(key) || runs(&summary))
                {
                    existing.push(client.job_without_tasks(&summary.id).await?);
                }
            }
            let mut declarations = Vec::new();
            for project in source.projects.iter().filter(|name| !name.is_empty()) {
                let declared = client.declared(project).await?.services;
                existing.retain(|job| !is_taken_down(job, project, &declared));
                declarations.push((project, declared));
            }
            for one in &wanted.jobs {
                choose_namesake(one, &mut existing)?;
            }
            let jobs = images::with_newer_ids(client, &wanted.jobs, &existing).await?;
            let mut plan = Self::of(&jobs, &wanted.off, &existing, prune);
            plan.plan_pipelines(client, &jobs, &existing).await?;

            if jobs.iter().any(|one| one.job.on == Some(RunsOn::EachNode)) {
                plan.replace_per_node_jobs(&jobs, &existing);
            }
            renames::check(&plan, wanted, &existing)?;
            for (project, declared) in declarations {
                plan.compare_update_settings(&jobs, project, &declared);
            }
            plan.quotas = QuotaChange::plan(client, &wanted.quotas).await?;
            plan.changes |= !plan.quotas.is_empty();
            Ok(plan)
        })
    }

    /// Adds the changes of `update` in a project. They reach the declaration of a service, but not its running job.
    fn compare_update_settings(
        &mut self,
        wanted: &[DesiredJob],
        project: &str,
        declared: &[DeclaredService],
    ) {
        let settings = declared
            .iter()
            .filter_map(|service| Some((service.name.as_str(), service.update.as_ref()?)));
        let settings: SortedMap<_, _> = settings.collect();
        for (one, step) in wanted.iter().zip(&mut self.steps) {
            let is_compared =
                one.job.project.as_deref() == Some(project) && step.action != Action::New;
            let Some(old) = settings.get(one.name()).filter(|_| is_compared) else {
                continue;
            };
            let differences = values::update_differences(old, &one.job);
            if !differences.is_empty() {
                step.action = Action::Changed;
                step.how.get_or_insert(UpdateStrategy::Redeclared);
                step.fields.push("update".to_owned());
                step.differences.extend(differences);
                self.changes = true;
            }
        }
    }

    /// Replaces the jobs `NAME@NODE`, which older versions created for a service on each node, by the service `NAME`.
    fn replace_per_node_jobs(&mut self, wanted: &[DesiredJob], existing: &[JobDetail]) {
        let (services, others) = self.steps.split_at_mut(wanted.len());
        for step in others {
            let job = existing
                .iter()
                .find(|job| Some(&job.summary.id) == step.job.as_ref());
            let (Some(job), Some((name, _))) = (job, step.name.rsplit_once('@')) else {
                continue;
            };
            let is_successor = |one: &DesiredJob| {
                one.job.on == Some(RunsOn::EachNode)
                    && one.name() == name
                    && one.job.project == job.spec.project
            };
            let Some(index) = wanted.iter().position(is_successor) else {
                continue;
            };
            (step.action, step.successor) = (Action::Removed, Some(index));
            step.before = Some(Box::new(job.spec.clone()));
            let service = &mut services[index];
            if service.action == Action::New {
                (service.action, service.how) = (Action::Changed, Some(UpdateStrategy::Replaced));
                service.fields = vec!["on".to_owned()];
            }
            self.changes = true;
        }
    }

    /// `off` lists the jobs that must not run.
    pub fn of(
        wanted: &[DesiredJob],
        off: &[DesiredJob],
        existing: &[JobDetail],
        prune: bool,
    ) -> Self {
        let mut by_name: SortedMap<(&str, &str), Vec<&JobDetail>> = SortedMap::new();
        for job in existing {
            let key = (job.summary.project.as_str(), job.summary.name.as_str());
            by_name.entry(key).or_default().push(job);
        }
        let mut steps = Vec::new();
        for one in wanted {
            let project = one.job.project.as_deref().unwrap_or_default();
            let same = by_name.remove(&(project, one.name())).unwrap_or_default();
            steps.push(step(one, &same));
        }
        let off: SortedSet<_> = off
            .iter()
            .map(|it| (it.job.project.as_deref(), it.name()))
            .collect();
        for ((project, name), jobs) in by_name {
            let is_off = off.contains(&(Some(project), name));
            for job in jobs.into_iter().filter(|job| runs(&job.summary)) {
                steps.push(Step {
                    name: name.to_owned(),
                    action: if prune || is_off {
                        Action::Removed
                    } else {
                        Action::Kept
                    },
                    job: Some(job.summary.id.clone()),
                    fields: Vec::new(),
                    differences: Vec::new(),
                    twins: Vec::new(),
                    how: None,
                    update: None,
                    values: None,
                    problem: None,
                    rerun: None,
                    estimate: None,
                    successor: None,
                    before: None,
                });
            }
        }
        let quiet = |step: &Step| {
            matches!(step.action, Action::Unchanged | Action::Kept)
                && step.twins.is_empty()
                && step.update != Some(UpdateState::Paused)
        };
        Self {
            changes: !steps.iter().all(quiet),
            steps,
            quotas: Vec::new(),
            prunes: prune,
        }
    }

    /// Counts the steps by action.
    pub fn summary(&self) -> String {
        let count = |action| {
            self.steps
                .iter()
                .filter(|step| step.action == action)
                .count()
        };
        if self.changes {
            format!(
                "{} new, {} changed, {} removed, {} unchanged",
                count(Action::New),
                count(Action::Changed) + self.quotas.len(),
                count(Action::Removed),
                count(Action::Unchanged)
            )
        } else {
            "nothing to do".to_owned()
        }
    }

    /// Converts the plan to the API's response.
    pub fn view(&self, source: &Source, warnings: Vec<String>) -> PlanView {
        let steps = self.steps.iter().map(|step| StepView {
            name: step.name.clone(),
            action: step.action,
            job: step.job.clone(),
            changes: step.fields.clone(),
            description: step.description(),
            differences: step.differences.clone(),
        });
        PlanView {
            project: source.projects.first().cloned().unwrap_or_default(),
            changes: self.changes,
            warnings,
            steps: steps.collect(),
            quotas: self.quotas.iter().map(QuotaChange::description).collect(),
        }
    }
}

impl Step {
    /// Describes the step without the job's name.
    pub fn description(&self) -> String {
        let fields = self.fields.join(", ");
        let mut text = match (self.action, self.how, &self.values) {
            _ if self.rerun.is_some() => {
                format!("runs again: {}", self.rerun.as_deref().unwrap_or_default())
            }
            (Action::Changed, Some(how), Some(values)) => {
                format!("{values}, {}", how.description())
            }
            (Action::Changed, Some(how), None) => {
                format!("changed: {fields}; {}", how.description())
            }
            (Action::Changed, None, _) => format!("changed: {fields}"),
            (Action::Unchanged, ..) => match (self.update, &self.problem) {
                (Some(UpdateState::Paused), _) => {
                    "the update to this version is paused; `starling rollback` ends it".to_owned()
                }
                (Some(_), _) => "unchanged; update in progress".to_owned(),
                (None, Some(problem)) => format!("unchanged, but {problem}"),
                (None, None) => "unchanged".to_owned(),
            },
            (Action::Removed, ..) if self.is_superseded() => {
                "replaced by the service on each node".to_owned()
            }
            (Action::Removed, ..) => "not in the file: will be stopped".to_owned(),
            (Action::Kept, ..) => "not in the file: keeps running; --prune stops it".to_owned(),
            _ => "new".to_owned(),
        };
        if !self.twins.is_empty() {
            text += &format!("; duplicates will be stopped: {}", self.twins.join(", "));
        }
        plain(&text)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.update == Some(UpdateState::Paused)
    }

    /// Whether a service on each node replaces the job.
    pub const fn is_superseded(&self) -> bool {
        self.successor.is_some()
    }
}

/// Running jobs without a project may share a name without being duplicates. Keeps only the one that equals `wanted`,
/// and fails if none does.
fn choose_namesake(wanted: &DesiredJob, existing: &mut Vec<JobDetail>) -> Result<(), DeployError> {
    let is_namesake = |job: &JobDetail| {
        job.summary.project.is_empty() && job.summary.name == wanted.name() && runs(&job.summary)
    };
    if wanted.job.project.as_deref() != Some("") {
        return Ok(());
    }
    let namesakes: Vec<_> = existing.iter().filter(|job| is_namesake(job)).collect();
    if namesakes.len() < 2 {
        return Ok(());
    }
    let same = namesakes
        .iter()
        .find(|job| differences(&job.spec, &wanted.job).is_empty());
    let Some(same) = same.map(|job| job.summary.id.clone()) else {
        let text = format!(
            "{} jobs without a project are named `{}`",
            namesakes.len(),
            wanted.name()
        );
        let error = ApiError::new(codes::AMBIGUOUS, text);
        return Err(ClientError::Refused(
            error.with_remedy("stop all but one of them, or use another name"),
        )
        .into());
    };
    existing.retain(|job| !is_namesake(job) || job.summary.id == same);
    Ok(())
}

/// Whether the job is the new version in an unfinished update.
fn is_updating(job: &JobSummary) -> bool {
    let state = job.update.as_ref().map(|update| update.state);
    matches!(state, Some(UpdateState::UnderWay | UpdateState::Paused))
}

/// Whether the job is active and not being stopped.
fn runs(job: &JobSummary) -> bool {
    job.state == JobState::Active
}

/// Whether all tasks of the job have succeeded.
fn is_done(job: &JobSummary) -> bool {
    job.state == JobState::Finished && job.succeeded == job.count
}

/// Whether a service has succeeded and was stopped afterwards, so that it starts again.
fn is_taken_down(job: &JobDetail, project: &str, declared: &[DeclaredService]) -> bool {
    let is_stopped = |service: &DeclaredService| {
        service.name == job.summary.name && service.state == DeclaredState::Stopped
    };
    job.spec.is_service()
        && job.summary.project == project
        && is_done(&job.summary)
        && declared.iter().any(is_stopped)
}

/// Whether a service was scaled to 0.
pub(crate) fn is_scaled_to_zero(job: &JobSummary) -> bool {
    job.count == 0
        && job
            .target
            .as_ref()
            .is_none_or(|target| target.state != TargetState::Asleep)
}

/// Whether a service was scaled to 0, or has tasks that ended for good. During an update, the update decides about them.
fn lacks_replicas(job: &JobDetail) -> bool {
    let is_service = job.spec.is_service();
    let restarts_always = job.spec.restart == Some(RestartPolicy::Always);
    let is_off = job.spec.on != Some(RunsOn::EachNode) && is_scaled_to_zero(&job.summary);
    let job = &job.summary;
    let has_ended = job.failed + job.stopped > 0 || (restarts_always && job.succeeded > 0);
    is_service && runs(job) && !is_updating(job) && (has_ended || is_off)
}

/// Plans one desired job, given the existing jobs with its name, newest first.
fn step(wanted: &DesiredJob, existing: &[&JobDetail]) -> Step {
    let mut running = existing.iter().filter(|job| runs(&job.summary));
    // A job that succeeded counts only if it is the newest.
    let done = existing.first().filter(|job| is_done(&job.summary));
    let current = running.next().or(done);
    let fields = current.map(|job| match differences(&job.spec, &wanted.job) {
        fields if fields.is_empty() && lacks_replicas(job) => vec![REPLICAS.to_owned()],
        fields => fields,
    });
    let action = match (current, &fields) {
        (Some(_), Some(fields)) if fields.is_empty() => Action::Unchanged,
        (Some(job), _) if runs(&job.summary) => Action::Changed,
        _ => Action::New,
    };
    let before = current.filter(|_| action == Action::Changed);
    let fields = match action {
        Action::Changed => fields.unwrap_or_default(),
        _ => Vec::new(),
    };
    let updating = current.filter(|job| action == Action::Unchanged && is_updating(&job.summary));
    let how = before.map(|job| UpdateStrategy::of(&job.spec, &wanted.job, &fields));
    let retargeted = before.filter(|_| how == Some(UpdateStrategy::Retargeted));
    Step {
        differences: before
            .map(|job| values::differences(&job.spec, &wanted.job, &fields))
            .unwrap_or_default(),
        values: retargeted.map(|job| sizing::changes(&job.spec, &wanted.job)),
        problem: current
            .filter(|_| action == Action::Unchanged)
            .and_then(|job| problem(job)),
        rerun: None,
        estimate: None,
        update: updating.and_then(|job| Some(job.summary.update.as_ref()?.state)),
        name: wanted.name().to_owned(),
        action,
        job: current
            .filter(|_| action != Action::New)
            .map(|job| job.summary.id.clone()),
        how,
        fields,
        twins: running.map(|job| job.summary.id.clone()).collect(),
        successor: None,
        before: before.map(|job| Box::new(job.spec.clone())),
    }
}

/// Describes the health of a service that is down or crash-looping.
fn problem(job: &JobDetail) -> Option<String> {
    let health = job.summary.health();
    let is_failing = matches!(
        health.state,
        JobCondition::Down | JobCondition::CrashLooping
    );
    (is_failing && job.spec.is_service()).then(|| describe_health(&job.summary))
}

/// Returns the names of the fields that differ after normalization.
pub fn differences(one: &JobRequest, other: &JobRequest) -> Vec<String> {
    let whole = |request| serde_json::to_value(values::normalized(request)?).ok();
    let (Some(one), Some(other)) = (whole(one), whole(other)) else {
        return vec!["job definition".to_owned()];
    };
    let empty = serde_json::Map::new();
    let (one, other) = (
        one.as_object().unwrap_or(&empty),
        other.as_object().unwrap_or(&empty),
    );
    let mut fields: Vec<String> = one.keys().chain(other.keys()).cloned().collect();
    // A change to the update settings or the dependencies does not require a restart.
    let counts = |field: &String| !["after", "after_jobs", "update"].contains(&field.as_str());
    fields.retain(|field| counts(field) && one.get(field) != other.get(field));
    fields.sort_unstable();
    fields.dedup();
    fields
}

#[cfg(test)]
mod tests;
