//! Resolves job and task arguments.

use starling_api::{
    ApiError, Client, ClientError, JobCondition, JobDetail, JobSummary, TaskView, ambiguous,
    clipped, codes,
};
use starling_sorted::{Order as _, SortedSet};

use crate::error::CliError;

/// Splits `JOB.INDEX`. Text without a number after its last dot names a job.
fn split(text: &str) -> (&str, Option<u32>) {
    let parts = text.rsplit_once('.');
    let parts = parts.and_then(|(job, index)| Some((job, index.parse().ok()?)));
    parts.map_or((text, None), |(job, index)| (job, Some(index)))
}

/// Returns the job (as an ID or as given) and the task index, if any. Text such as `app-1.2` is taken as a job name if
/// such a job exists.
pub(crate) async fn job(client: &Client, text: &str) -> Result<(String, Option<u32>), CliError> {
    if text.is_empty() {
        let text = "the name is empty; specify a job or a task (`starling ps` lists them)";
        return Err(CliError::Usage(text.to_owned()));
    }
    let (job, index) = split(text);
    if index.is_some() && !is_id(job) {
        match client.job_summary(text).await {
            Ok(named) => return Ok((named.id, None)),
            Err(ClientError::Refused(error)) if error.code == codes::NOT_FOUND => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok((job.to_owned(), index))
}

/// Handles the `error` of a request for the job `name`. If there is no such job but there are jobs `NAME@NODE`, returns
/// one for each node: the newest unfinished one, or else the newest.
pub(crate) async fn per_node(
    client: &Client,
    name: &str,
    error: ClientError,
) -> Result<Vec<JobSummary>, CliError> {
    if error
        .api()
        .is_none_or(|error| error.code != codes::NOT_FOUND)
    {
        return Err(error.into());
    }
    let mut jobs = client.jobs().await?.items;
    jobs.retain(|job| {
        let base = job.name.rsplit_once('@').map(|(base, _)| base);
        base.is_some_and(|base| name == base || name == format!("{}/{base}", job.project))
    });
    if jobs.is_empty() {
        return Err(error.into());
    }
    let projects: SortedSet<&str> = jobs.iter().map(|job| job.project.as_str()).collect();
    if projects.len() > 1 {
        let text = format!("several projects have jobs named `{}@NODE`", clipped(name));
        let found = projects.iter().map(|project| format!("{project}/{name}"));
        return Err(ClientError::Refused(ambiguous(&text, "use PROJECT/NAME", found)).into());
    }
    Ok(current(jobs))
}

/// The jobs of a project, newest first, without the runs of schedules. Returns `error` if it is not `not_found`, or if the
/// project has no jobs.
pub(crate) async fn project(
    client: &Client,
    name: &str,
    error: CliError,
) -> Result<Vec<JobSummary>, CliError> {
    if !matches!(&error, CliError::Client(ClientError::Refused(it)) if it.code == codes::NOT_FOUND)
    {
        return Err(error);
    }
    let mut jobs = client.jobs().await?;
    jobs.items
        .retain(|job| job.project == name && job.run_of.is_none());
    if jobs.items.is_empty() {
        return Err(error);
    }
    crate::ps::silent(&jobs.silent);
    Ok(jobs.items)
}

/// Keeps one job of each name, in the order of the names: the newest unfinished one, or else the newest that was not
/// replaced. `jobs` are newest first.
pub(crate) fn current(mut jobs: Vec<JobSummary>) -> Vec<JobSummary> {
    let name = |job: &JobSummary| {
        (
            job.name.clone(),
            job.name.is_empty().then(|| job.id.clone()),
        )
    };
    jobs.order_by_cached_key(|job| {
        let is_replaced = job.health().state == JobCondition::Replaced;
        (name(job), job.state.is_over(), is_replaced)
    });
    jobs.dedup_by_key(|job| name(job));
    jobs
}

/// Whether `text` is a full job ID.
pub(crate) fn is_id(text: &str) -> bool {
    text.parse::<starling_types::JobId>().is_ok()
}

/// A task of a job.
pub(crate) fn task(job: &JobDetail, index: u32) -> Result<&TaskView, CliError> {
    let task = job.tasks.iter().find(|task| task.index == index);
    task.ok_or_else(|| {
        let id = clipped(&job.summary.id);
        let error = ApiError::not_found("task", &format!("{id}.{index}"));
        let last = job.summary.count.saturating_sub(1);
        let error = error.with_remedy(format!("job {id} has tasks 0 to {last}"));
        ClientError::Refused(error).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_after_the_last_dot_is_an_index() {
        assert_eq!(split("web"), ("web", None));
        assert_eq!(split("web.3"), ("web", Some(3)));
        assert_eq!(split("my.app"), ("my.app", None));
        assert_eq!(split("my.app.12"), ("my.app", Some(12)));
        assert_eq!(split("web."), ("web.", None));
    }
}
