//! Declares the services and schedules of projects, and reports how the cluster carries that out.

use std::time::Duration;

use futures::future::BoxFuture;
use starling_api::text::plain;
use starling_api::{
    Applied, ClientError, Declaration, DeclaredProject, DeclaredService, DeclaredState, JobRequest,
    PlanAction as Action,
};
use starling_request::spec_from_request;
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::Condition;
use tokio::time::{Instant, sleep};

use crate::plan::pipeline::{is_step, position};
use crate::plan::{Plan, UpdateStrategy};
use crate::rollout::{POLL_INTERVAL, Rollout, STOP_TIMEOUT, request, stop_timeout};
use crate::{DeployError, Deployer};

/// Maximum time for a node that has just joined or was upgraded to learn of the running services.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(12);
/// Time after which a wait for the owners is announced.
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// The last known state of the projects that accept declarations.
pub(crate) type Projects = SortedMap<String, DeclaredProject>;

pub(crate) fn is_declarable(job: &JobRequest) -> bool {
    // A running service can have a count with which it could not be submitted.
    spec_from_request(JobRequest {
        count: job.count.max(1),
        ..job.clone()
    })
    .is_ok_and(|it| it.is_declarable())
}

/// Whether a job is changed by the declaration of its project.
pub(crate) fn is_declared(job: &JobRequest, projects: &Projects) -> bool {
    job.project
        .as_ref()
        .is_some_and(|project| projects.contains_key(project))
        && is_declarable(job)
}

/// Takes the position of a job out of the field of a declaration's error.
pub(crate) fn take_position(error: &mut ClientError) -> Option<usize> {
    let ClientError::Refused(error) = error else {
        return None;
    };
    let (at, field) = error
        .field
        .as_ref()?
        .strip_prefix("jobs[")?
        .split_once(']')?;
    let at = at.parse().ok()?;
    error.field = field.strip_prefix('.').map(str::to_owned);
    Some(at)
}

/// Takes over a newer state, and marks the services that another command has redefined.
fn refresh(state: &mut DeclaredProject, newer: DeclaredProject) {
    let before = std::mem::replace(state, newer).services;
    let before: SortedMap<_, _> = before.iter().map(|it| (&it.name, it)).collect();
    for service in &mut state.services {
        if before.get(&service.name).is_some_and(|it| {
            it.state == DeclaredState::Superseded || it.definition != service.definition
        }) {
            service.state = DeclaredState::Superseded;
        }
    }
}

impl Rollout<'_> {
    /// The file's projects that can be declared. The jobs of the others are changed one by one.
    pub(crate) async fn declarable_projects(&self, plan: &Plan) -> Result<Projects, DeployError> {
        let (mut projects, deadline) = (Projects::new(), Instant::now() + ADOPTION_TIMEOUT);
        for project in self.file.projects.iter().filter(|it| !it.is_empty()) {
            let jobs = self
                .file
                .wanted
                .jobs
                .iter()
                .zip(&plan.steps)
                .filter(|(one, step)| {
                    one.job.project.as_ref() == Some(project)
                        && step.job.is_some()
                        && is_declarable(step.before.as_deref().unwrap_or(&one.job))
                });
            let running: SortedSet<_> = jobs.map(|it| &it.1.name).collect();
            loop {
                let state = self.deployer.client.declared(project).await?;
                if !state.declares {
                    break;
                }
                // Otherwise the node would create a running service a second time.
                if state
                    .services
                    .iter()
                    .filter(|it| it.job.is_some() && running.contains(&it.name))
                    .count()
                    == running.len()
                {
                    projects.insert(project.clone(), state);
                    break;
                }
                if Instant::now() >= deadline {
                    break;
                }
                sleep(POLL_INTERVAL.max).await;
            }
        }
        Ok(projects)
    }

    /// The declaration of a project with the jobs at these positions. The last one has all of them, and records a revision.
    pub(crate) fn declaration(
        &self,
        plan: &Plan,
        project: &String,
        own: &[usize],
        is_last: bool,
        applied: &SortedMap<usize, Applied>,
    ) -> Declaration {
        let all = &self.file.wanted.jobs;
        let is_own = |job: &JobRequest| job.project.as_ref() == Some(project);
        let mut declaration = Declaration {
            commit: self.file.commit.clone(),
            ..Declaration::default()
        };
        for &at in own {
            let (one, step, mut job) = (&all[at], &plan.steps[at], request(&all[at]));
            // An update must wait for this run of a step, and not for an earlier one.
            let steps = one
                .after
                .iter()
                .filter(|it| it.condition == Condition::Succeeded && one.job.schedule.is_none());
            let steps = steps
                .filter_map(|it| position(all, one, &it.name))
                .filter(|on| is_step(&all[*on].job));
            job.after_jobs = steps
                .filter_map(|on| applied.get(&on))
                .map(|it| (it.name.clone(), it.job.clone()))
                .collect();
            declaration.jobs.push(job);
            if step.action != Action::New
                && !matches!(
                    step.how,
                    Some(UpdateStrategy::Updated | UpdateStrategy::Replaced)
                )
            {
                declaration.keep_images.push(step.name.clone());
            }
        }
        if is_last {
            declaration.source = Some(self.file.stored_files(project));
            declaration.stop = self
                .file
                .wanted
                .off
                .iter()
                .filter(|it| is_own(&it.job))
                .map(|it| it.name().to_owned())
                .collect();
            declaration.prune = plan.prunes;
            declaration.poll.clone_from(&self.file.poll);
            declaration.merges = self.file.bases.get(project).copied();
        }
        declaration
    }

    /// Declares the jobs at these positions. The last call has all of them, and records a revision. An error comes with
    /// the position of the refused job.
    pub(crate) async fn declare(
        &self,
        plan: &Plan,
        (positions, is_last): (&[usize], bool),
        applied: &SortedMap<usize, Applied>,
        projects: &mut Projects,
    ) -> Result<(), Box<(Option<usize>, ClientError)>> {
        let all = &self.file.wanted.jobs;
        for (project, state) in projects {
            let is_own = |job: &JobRequest| job.project.as_ref() == Some(project);
            let own: Vec<usize> = positions
                .iter()
                .copied()
                .filter(|at| is_own(&all[*at].job))
                .collect();
            if own.is_empty() && !is_last {
                continue;
            }
            let declaration = self.declaration(plan, project, &own, is_last, applied);
            let declared = self.deployer.client.declare(project, &declaration).await;
            *state = declared.map_err(|mut error| {
                let position = take_position(&mut error).and_then(|at| own.get(at).copied());
                Box::new((position, error))
            })?;
            state
                .warnings
                .iter()
                .filter(|_| is_last)
                .for_each(|it| self.deployer.note(it));
        }
        Ok(())
    }

    /// Waits for the job of a declared service, and for its update unless the command is detached.
    pub(crate) async fn observe(
        &self,
        plan: &Plan,
        at: usize,
        applied: &[Applied],
        projects: &mut Projects,
    ) -> Result<Applied, DeployError> {
        let (one, step) = (&self.file.wanted.jobs[at], &plan.steps[at]);
        let project = one.job.project.clone().unwrap_or_default();
        let state = projects.entry(project.clone()).or_default();
        let limit = stop_timeout(step.before.as_deref().unwrap_or(&one.job));
        let service = self
            .deployer
            .await_job((&project, &step.name), state, limit)
            .await?;
        let mut done = Applied::new(service.job.unwrap_or_default(), &step.name, step.action);
        if service.state == DeclaredState::Updating && (!self.detach || step.is_paused()) {
            self.await_others(one, applied).await?;
            self.deployer.follow(&done.job).await?;
        }
        done.tasks = (step.action != Action::Unchanged).then_some(one.job.count);
        if step.job.as_ref() != Some(&done.job) {
            self.deployer.find_again(&done.job).await?;
            let job = self.deployer.client.job_without_tasks(&done.job).await?;
            (done.tasks, done.copies) = (Some(job.summary.count), Some(job.copies));
        }
        Ok(done)
    }
}

impl Deployer<'_> {
    /// Waits until an owner has acted on the declaration of a service. Fails if the service does not get it.
    async fn await_job(
        &self,
        (project, name): (&str, &str),
        state: &mut DeclaredProject,
        limit: Duration,
    ) -> Result<DeclaredService, DeployError> {
        let (begin, mut pause, mut is_announced) = (Instant::now(), POLL_INTERVAL.first, false);
        let problem = loop {
            let service = state
                .services
                .iter()
                .find(|it| it.name == name)
                .cloned()
                .unwrap_or_default();
            match service.state {
                DeclaredState::Pending if begin.elapsed() > limit => {
                    break format!(
                        "{name} is declared, but its previous job has not stopped or its owners do not respond; the cluster continues by itself"
                    );
                }
                DeclaredState::Pending => {}
                DeclaredState::Superseded => {
                    break format!(
                        "a later command has given {name} another definition; see `starling history {project}`"
                    );
                }
                DeclaredState::Stopped => break format!("a later command has stopped {name}"),
                DeclaredState::Failed => {
                    let previous = service.job.unwrap_or_default();
                    let reason = service.reason.unwrap_or_default();
                    return Err(self.rolled_back(name, &previous, None, &reason).await);
                }
                _ => return Ok(service),
            }
            if begin.elapsed() > NOTICE_DELAY && !std::mem::replace(&mut is_announced, true) {
                self.note(&format!(
                    "{name} is declared; waiting for its previous job or its owners"
                ));
            }
            sleep(pause).await;
            pause = POLL_INTERVAL.after(pause);
            refresh(
                state,
                crate::watch::patiently(|| self.client.declared(project)).await?,
            );
        };
        Err(DeployError::Other(plain(&problem)))
    }

    /// Returns a project to a revision, and waits for its updates unless `detach` is set.
    pub fn roll_back<'f>(
        &'f self,
        project: &'f str,
        revision: u32,
        detach: bool,
    ) -> BoxFuture<'f, Result<Vec<Applied>, DeployError>> {
        Box::pin(async move {
            let before = self.client.declared(project).await?.services;
            let mut state = self.client.roll_back_project(project, revision).await?;
            state.warnings.iter().for_each(|it| self.note(it));
            let mut all = Vec::new();
            for mut service in state.services.clone() {
                let old = before
                    .iter()
                    .find(|it| it.name == service.name && it.state != DeclaredState::Stopped);
                if service.state != DeclaredState::Stopped {
                    service = self
                        .await_job((project, &service.name), &mut state, STOP_TIMEOUT)
                        .await?;
                }
                let (action, outcome) = match (old, service.state) {
                    (None, DeclaredState::Stopped) => continue,
                    (Some(_), DeclaredState::Stopped) => (Action::Removed, "stopping"),
                    (None, _) => (Action::New, "started"),
                    (Some(old), _) if old.job == service.job => (Action::Unchanged, "same version"),
                    (Some(_), _) => (Action::Changed, "changed"),
                };
                let done = Applied::new(service.job.unwrap_or_default(), service.name, action);
                if service.state == DeclaredState::Updating && !detach {
                    self.follow(&done.job).await?;
                }
                self.report(&done, outcome);
                all.push(done);
            }
            Ok(all)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redefined_service_stays_superseded() {
        let with = |definition: &str| {
            let mut project = DeclaredProject::default();
            let service = DeclaredService {
                definition: definition.to_owned(),
                state: DeclaredState::Applied,
                ..DeclaredService::default()
            };
            project.services.push(service);
            project
        };
        let mut state = with("a");
        for (definition, expected) in [
            ("a", DeclaredState::Applied),
            ("b", DeclaredState::Superseded),
            ("b", DeclaredState::Superseded),
        ] {
            refresh(&mut state, with(definition));
            assert_eq!(state.services[0].state, expected);
        }
    }
}
