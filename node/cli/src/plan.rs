//! `starling plan`: compares a file with the cluster's jobs to preview `apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use starling_api::{
    Client, EstimateView, JobDetail, JobRequest, JobState, JobSummary, NodeState, NodeView,
    RestartPolicy, RunsOn, UpdateState,
};
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_placement::Capability;
use starling_request::{is_retarget, request_from_spec, spec_from_request};

use crate::apply::FileArgs;
use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::projects::QuotaChange;
use crate::ps::{replaces, silent};
use crate::{images, performance};

/// Exit code when there are changes.
const CHANGES: u8 = 2;
/// The name under which a service's missing replicas are reported as a difference.
const REPLICAS: &str = "replicas";

/// Preview the changes that `apply` would make
///
/// Exit codes: 0 for no changes, 2 for changes, 1 for an error.
#[derive(Args, Debug)]
pub struct PlanArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// The planned action for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// The job is not running and is submitted.
    New,
    /// The running job differs from the file; see [`UpdateStrategy`].
    Changed,
    /// The job matches the file and is running or has succeeded.
    Unchanged,
    /// The job is not in the file and is stopped.
    Removed,
    /// The job is not in the file and keeps running.
    Kept,
}

/// The way in which a running job is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UpdateStrategy {
    /// Tasks are added or removed; the others keep running.
    Scaled,
    /// Stopped replicas are restarted; the others keep running.
    Restored,
    /// The target, the ranges or `sleep_after` change; the tasks keep running.
    Retargeted,
    /// A rolling update replaces the tasks.
    Updated,
    /// The job is stopped, and resubmitted once it has finished.
    Replaced,
}

impl UpdateStrategy {
    /// Chooses the strategy for changing `before` to `after`, which differ in `fields`.
    fn of(before: &JobRequest, after: &JobRequest, fields: &[String]) -> Self {
        let is_service =
            |job: &JobRequest| job.restart == Some(RestartPolicy::Always) && job.schedule.is_none();
        let is_fixed = before.max_count.is_none() && after.max_count.is_none();
        let specs = [before, after].map(|job| spec_from_request(job.clone()));
        let is_retarget = matches!(&specs, [Ok(before), Ok(after)] if is_retarget(before, after));
        match is_service(before) && is_service(after) {
            true if fields == ["count"] && is_fixed => Self::Scaled,
            _ if is_retarget && fields != [REPLICAS] => Self::Retargeted,
            true if fields == [REPLICAS] && after.on != Some(RunsOn::EachNode) => Self::Restored,
            true => Self::Updated,
            false => Self::Replaced,
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Scaled => "existing tasks keep running",
            Self::Restored => "missing replicas are restarted",
            Self::Retargeted => "no restart",
            Self::Updated => "rolling update",
            Self::Replaced => "stop and resubmit",
        }
    }
}

/// One job of a plan.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Step {
    /// Job name; empty if it has none.
    pub(crate) name: String,
    pub(crate) action: Action,
    /// ID of the existing job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<String>,
    /// The fields that differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) fields: Vec<String>,
    /// Other running jobs with the same name, which are stopped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) twins: Vec<String>,
    /// The update strategy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) how: Option<UpdateStrategy>,
    /// State of an unfinished update to the version in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) update: Option<UpdateState>,
    /// The old and new values of a change without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) values: Option<String>,
    /// The predicted size and duration of the new tasks of a job with a target or a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) estimate: Option<EstimateView>,
    /// Index of the step for the service on each node that replaces this job.
    #[serde(skip)]
    pub(crate) successor: Option<usize>,
    /// The request of the running job, if it is changed or has a successor.
    #[serde(skip)]
    pub(crate) before: Option<Box<JobRequest>>,
}

/// The steps for the jobs in the file, in file order, followed by those for jobs that are not in it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Plan {
    /// Whether `apply` would change anything.
    changes: bool,
    #[serde(rename = "jobs")]
    pub(crate) steps: Vec<Step>,
    /// The quotas that change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) quotas: Vec<QuotaChange>,
}

pub(crate) async fn plan(args: PlanArgs) -> Result<ExitCode, CliError> {
    // Usage errors normally exit with 2, which means "changes" for this command.
    let as_failure = |error| match error {
        CliError::Usage(text) => CliError::Other(text),
        error => error,
    };
    let mut file = args.file.read().map_err(as_failure)?;
    file.prepare_files(None).await.map_err(as_failure)?;
    let client = args.connect.client()?;
    images::last_built(&client, &mut file.wanted.jobs).await?;
    file.on_each(&client).await?;
    let mut plan = Plan::make(&client, &file.wanted, args.file.prune).await?;
    for (one, step) in file.wanted.jobs.iter().zip(&mut plan.steps) {
        let sizing = performance::sizing(&one.job);
        let is_sized = sizing.target.is_some() || sizing.cpu.is_some() || sizing.memory.is_some();
        if is_sized && (step.action == Action::New || step.how == Some(UpdateStrategy::Replaced)) {
            step.estimate = Some(client.estimate(&one.job).await?);
        }
    }
    if args.json {
        output::json(&plan)?;
    } else {
        output::line(&plan.table(Style::of_stdout()))?;
    }
    Ok(ExitCode::from(if plan.changes { CHANGES } else { 0 }))
}

impl Plan {
    /// Compares `wanted` with the cluster's jobs of the same projects.
    pub(crate) async fn make(
        client: &Client,
        wanted: &DesiredJobs,
        prune: bool,
    ) -> Result<Self, CliError> {
        let of_project = |project: &str| {
            let named = |one: &DesiredJob| one.job.project.as_deref() == Some(project);
            !project.is_empty() && wanted.jobs.iter().chain(&wanted.off).any(named)
        };
        let jobs = client.jobs().await?;
        silent(&jobs.silent);
        let (mut existing, mut seen) = (Vec::new(), BTreeSet::new());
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
                && of_project(&summary.project)
                && (seen.insert(key) || runs(&summary))
            {
                existing.push(client.job_without_tasks(&summary.id).await?);
            }
        }
        let jobs = images::with_newer_ids(client, &wanted.jobs, &existing).await?;
        let mut plan = Self::of(&jobs, &wanted.off, &existing, prune);
        crate::offline::skip_updates(client, &jobs, &existing, &mut plan.steps).await?;
        if jobs.iter().any(|one| one.job.on == Some(RunsOn::EachNode)) {
            plan.replace_per_node_jobs(&jobs, &existing, &client.nodes().await?.items);
        }
        plan.quotas = QuotaChange::plan(client, &wanted.quotas).await?;
        plan.changes |= !plan.quotas.is_empty();
        Ok(plan)
    }

    /// Replaces the jobs `NAME@NODE`, which older versions created for a service on each node, by the service `NAME`. A
    /// node that is too old to run that service keeps its job.
    fn replace_per_node_jobs(
        &mut self,
        wanted: &[DesiredJob],
        existing: &[JobDetail],
        nodes: &[NodeView],
    ) {
        let (services, others) = self.steps.split_at_mut(wanted.len());
        for step in others {
            let job = existing
                .iter()
                .find(|job| Some(&job.summary.id) == step.job.as_ref());
            let (Some(job), Some((name, host))) = (job, step.name.rsplit_once('@')) else {
                continue;
            };
            let is_successor = |one: &DesiredJob| {
                one.job.on == Some(RunsOn::EachNode)
                    && one.name() == name
                    && one.job.project == job.spec.project
            };
            let is_outdated = |node: &NodeView| {
                node.name == host
                    && node.state != NodeState::Left
                    && !Capability::SHARING.constraint().met_by(&node.labels)
            };
            let Some(index) = wanted
                .iter()
                .position(is_successor)
                .filter(|_| !nodes.iter().any(is_outdated))
            else {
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
    fn of(wanted: &[DesiredJob], off: &[DesiredJob], existing: &[JobDetail], prune: bool) -> Self {
        let mut by_name: BTreeMap<(&str, &str), Vec<&JobDetail>> = BTreeMap::new();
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
        for ((project, name), jobs) in by_name {
            let is_this = |off: &DesiredJob| {
                off.name() == name && off.job.project.as_deref() == Some(project)
            };
            let is_off = off.iter().any(is_this);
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
                    twins: Vec::new(),
                    how: None,
                    update: None,
                    values: None,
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
        }
    }

    fn table(&self, style: Style) -> String {
        let width = self.steps.iter().map(|step| step.name.chars().count());
        let width = width.max().unwrap_or(0);
        let lines = self.steps.iter().map(|step| {
            let (sign, tone, mut description) = match step.action {
                Action::New => ("+", Tone::Good, "new".to_owned()),
                Action::Changed => (
                    "~",
                    Tone::Busy,
                    match (step.how, &step.values) {
                        (Some(how), Some(values)) => format!("{values}, {}", how.description()),
                        (Some(how), None) => {
                            format!("changed: {}; {}", step.fields.join(", "), how.description())
                        }
                        (None, _) => format!("changed: {}", step.fields.join(", ")),
                    },
                ),
                Action::Unchanged => match step.update {
                    Some(UpdateState::Paused) => (
                        "!",
                        Tone::Bad,
                        "the update to this version is paused; `starling rollback` ends it"
                            .to_owned(),
                    ),
                    Some(_) => ("=", Tone::Dim, "unchanged; update in progress".to_owned()),
                    None => ("=", Tone::Dim, "unchanged".to_owned()),
                },
                Action::Removed if step.successor.is_some() => (
                    "-",
                    Tone::Busy,
                    "replaced by the service on each node".to_owned(),
                ),
                Action::Removed => (
                    "-",
                    Tone::Bad,
                    "not in the file: will be stopped".to_owned(),
                ),
                Action::Kept => (
                    "!",
                    Tone::Plain,
                    "not in the file: keeps running; --prune stops it".to_owned(),
                ),
            };
            if let Some(estimate) = &step.estimate {
                description += &format!("; {}", performance::estimate(estimate));
            }
            if !step.twins.is_empty() {
                description += &format!("; duplicates will be stopped: {}", step.twins.join(", "));
            }
            let name = output::plain(&step.name);
            style.paint(
                tone,
                format!("{sign} {name:width$}  {description}").trim_end(),
            )
        });
        let quotas = self
            .quotas
            .iter()
            .map(|quota| style.paint(Tone::Busy, &format!("~ {}", quota.description())));
        let mut text = quotas.chain(lines).collect::<Vec<_>>().join("\n");
        let count = |action| {
            self.steps
                .iter()
                .filter(|step| step.action == action)
                .count()
        };
        text += &if self.changes {
            format!(
                "\n{} new, {} changed, {} removed, {} unchanged\n",
                count(Action::New),
                count(Action::Changed) + self.quotas.len(),
                count(Action::Removed),
                count(Action::Unchanged)
            )
        } else {
            "\nnothing to do\n".to_owned()
        };
        text
    }
}

/// Whether the job is active and not being stopped.
fn runs(job: &JobSummary) -> bool {
    job.state == JobState::Active
}

/// Whether all tasks of the job have succeeded.
fn is_done(job: &JobSummary) -> bool {
    job.state == JobState::Finished && job.succeeded == job.count
}

/// Whether a service has tasks that ended for good. During an update, the update decides about them.
fn lacks_replicas(job: &JobDetail) -> bool {
    let is_service = job.spec.restart == Some(RestartPolicy::Always) && job.spec.schedule.is_none();
    let job = &job.summary;
    let ended = job.succeeded + job.failed + job.stopped;
    is_service && runs(job) && replaces(job).is_none() && ended > 0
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
    let updating =
        current.filter(|job| action == Action::Unchanged && replaces(&job.summary).is_some());
    let how = before.map(|job| UpdateStrategy::of(&job.spec, &wanted.job, &fields));
    let retargeted = before.filter(|_| how == Some(UpdateStrategy::Retargeted));
    Step {
        values: retargeted.map(|job| performance::changes(&job.spec, &wanted.job)),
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

/// Returns the names of the fields that differ after normalization. Values are omitted because they may be secrets.
pub(crate) fn differences(one: &JobRequest, other: &JobRequest) -> Vec<String> {
    let whole = |request: &JobRequest| {
        let spec = spec_from_request(request.clone()).ok()?;
        serde_json::to_value(request_from_spec(&spec)).ok()
    };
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
    let counts = |field: &String| !["after", "update"].contains(&field.as_str());
    fields.retain(|field| counts(field) && one.get(field) != other.get(field));
    fields.sort_unstable();
    fields.dedup();
    fields
}

#[cfg(test)]
mod tests;
