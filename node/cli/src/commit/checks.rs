//! Refuses the commits that a user could apply, but only by looking at the warnings and the machine.

use std::collections::BTreeMap;
use std::path::Path;

use starling_api::fleet::{CommitOrder, Freshness, PullImages};
use starling_api::{Client, ClientError, JobRequest, PlanAction, clipped, codes};
use starling_deploy::plan::Plan;
use starling_jobfile::checkout;
use starling_jobfile::compose::VARIABLES;
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_jobfile::stored::{StoredSecrets, name_of_file};
use starling_sorted::SortedMap;
use starling_spec::SecretRef;
use starling_spec::secrets::SEALED_WORD;
use starling_types::StaticHash;

use crate::error::CliError;
use crate::output;

pub(super) fn check_jobs(project: &str, wanted: &mut DesiredJobs) -> Result<(), CliError> {
    let refuse = |text: String| Err(CliError::Usage(text));
    if wanted.jobs.is_empty() && wanted.off.is_empty() {
        return refuse(format!(
            "it defines no job; to stop all of them, run `starling down {project}`"
        ));
    }
    for one in &mut wanted.jobs {
        let name = one.name().to_owned();
        if name.is_empty() || one.job.project.as_deref() != Some(project) {
            return refuse(format!(
                "each job needs a name and must belong to the project {project}, unlike `{name}`"
            ));
        }
        if one.builds().next().is_some() {
            return refuse(format!(
                "`{name}` has `build`, and a followed project builds nothing; push the image to a registry, and replace `build` by `image`"
            ));
        }
        if let Some((line, path)) = &one.local {
            let file = line.rsplit_once(':').map_or(&**line, |(file, _)| file);
            let source = Path::new(file).with_file_name(path);
            if let Some(absence) = checkout::absence(&source) {
                return refuse(format!("{line}: `{path}`: {absence}"));
            }
            if !source.exists() {
                return refuse(format!(
                    "{line}: `{path}` is not in the commit; commit it and mount it with `ro`, or use a named volume or an absolute path for data"
                ));
            }
            return refuse(format!(
                "{line}: `{path}` is a path of the checkout, which no node keeps; mount at most 1 MiB of committed files with `ro`, or use a named volume or an absolute path"
            ));
        }
    }
    Ok(())
}

/// Fails if a secret of the last commit is gone. A default or a committed example would otherwise take its place.
pub(super) fn check_secrets(order: &CommitOrder, stored: &StoredSecrets) -> Result<(), CliError> {
    let (_, absent) = stored.requested();
    let was_used = |name: &&String| order.last.secrets.contains(&StaticHash::key_of(name));
    match absent.iter().find(was_used) {
        None => Ok(()),
        Some(name) => Err(CliError::Usage(format!(
            "no reachable admin has the secret {}/{name}, which the project uses; store it again, or repeat the `follow` command to continue without it",
            order.project
        ))),
    }
}

/// The values of variables by name. `None` stands for a secret.
type Variables<'a> = BTreeMap<String, Option<&'a String>>;

fn variables_of<'a>(env: &'a BTreeMap<String, String>, secrets: &[String]) -> Variables<'a> {
    let secrets = secrets.iter().flat_map(|text| text.parse::<SecretRef>());
    let mut all = Variables::from_iter(secrets.map(|secret| (secret.variable, None)));
    all.extend(env.iter().map(|(name, value)| (name.clone(), Some(value))));
    all.retain(|name, _| !name.is_empty() && !name.starts_with(SEALED_WORD));
    all
}

/// The variables of each Compose service that a job consists of.
fn variables(job: &JobRequest) -> SortedMap<&str, Variables<'_>> {
    let steps = job
        .steps()
        .map(|step| (step.name.as_str(), variables_of(&step.env, &step.secrets)));
    let main = (
        job.name.as_deref().unwrap_or_default(),
        variables_of(&job.env, &job.secrets),
    );
    steps.chain([main]).collect()
}

/// Fails if a service would lose values that may have come from an optional env file, which the commit lacks. A user's
/// `apply` may have read the file, or an earlier commit may have had it.
pub(super) async fn check_absent_env_files(
    client: &Client,
    project: &str,
    wanted: &DesiredJobs,
) -> Result<(), CliError> {
    if wanted.absent_env_files.is_empty() && !wanted.lacks_variables {
        return Ok(());
    }
    let revisions = match client.history(project).await {
        Err(ClientError::Refused(error)) if error.code == codes::NOT_FOUND => Vec::new(),
        history => history?.items,
    };
    // After a commit, a variable that is still set has got its new value from the repository.
    let may_change = revisions.last().is_some_and(|last| last.commit.is_some());
    let mut jobs = Vec::new();
    for summary in client.jobs().await?.items {
        if summary.project == project && !summary.state.is_over() {
            jobs.push(client.job_without_tasks(&summary.id).await?.spec);
        }
    }
    let running = SortedMap::from_iter(jobs.iter().flat_map(variables));
    let committed = SortedMap::from_iter(
        wanted
            .jobs
            .iter()
            .flat_map(|one| variables(one.with_values.as_deref().unwrap_or(&one.job))),
    );
    for (service, new) in &committed {
        let own = wanted.absent_env_files.get(*service).map(String::as_str);
        let Some(path) =
            own.or_else(|| (wanted.lacks_variables && !may_change).then_some(VARIABLES))
        else {
            continue;
        };
        // A service that does not run yet may be a renamed one.
        let is_earlier_version = |name: &str| match running.contains_key(service) {
            true => name == *service,
            false => !committed.contains_key(name),
        };
        for (name, old) in running.iter().filter(|(name, _)| is_earlier_version(name)) {
            let lost = old.iter().filter(|(variable, value)| {
                new.get(*variable)
                    .is_none_or(|new| value.is_some() && new != *value && !may_change)
            });
            let lost = Vec::from_iter(lost.map(|(variable, _)| variable.as_str()));
            if !lost.is_empty() {
                let secret = name_of_file(Path::new(path), Path::new(""));
                return Err(CliError::Usage(format!(
                    "it lacks the env file {path}, and would change {} of the running service `{name}`; commit the file or store it with `starling secret set {project}/{secret}`, with only a comment if the change is intended",
                    clipped(&lost.join(", "))
                )));
            }
        }
    }
    Ok(())
}

/// Pulls the images with new names. Fails if one is neither in its registry nor on a node.
pub(super) async fn fetch_images(
    client: &Client,
    jobs: &[DesiredJob],
    plan: &Plan,
) -> Result<(), CliError> {
    let mut request = PullImages::default();
    for (one, step) in jobs.iter().zip(&plan.steps) {
        if one.job.image.is_some()
            && (step.action == PlanAction::New || step.fields.iter().any(|it| it == "image"))
        {
            request.jobs.push(one.job.clone());
        }
    }
    if request.jobs.is_empty() {
        return Ok(());
    }
    let checks = client.pull_images(&request).await?.items;
    match checks
        .iter()
        .find(|it| it.state == Freshness::Unknown && !it.is_on_node)
    {
        Some(it) => Err(CliError::Other(output::plain(&format!(
            "the image of {} is unavailable: {}",
            it.name,
            it.errors.join("; ")
        )))),
        None => Ok(()),
    }
}
