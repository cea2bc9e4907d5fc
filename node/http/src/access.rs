//! Authorization: who the caller is, and what its role permits.
//!
//! ```text
//!   guard ─ Caller ─ routes: the role of the route ─┬─ project of the object in the path
//!                                                   └─ handler ─ job: the settings of a deployer's job
//! ```

mod caller;
mod job;
pub(crate) mod routes;

use starling_api::{
    ApiError, CredentialKind, JobDetail, Permission, UserRole, choose_node, clipped, codes,
};
use starling_request::spec_from_request;
use starling_spec::JobSpec;
use starling_types::JobId;

pub(crate) use caller::{Caller, Identity};
use routes::{Access, JobUse};

use crate::backend::TaskRef;
use crate::state::App;

/// Maximum number of earlier versions that are checked before a deployer's rollback.
const MAX_VERSIONS: usize = 64;

/// Checks that the caller may use a route. `object` is the path parameter. If it was looked up, the result is its ID,
/// which the handler must use, because a name can refer to another job a moment later.
pub(crate) async fn authorize(
    app: &App,
    caller: &Caller,
    access: Access,
    object: &str,
) -> Result<Option<String>, ApiError> {
    let is_invited = caller.user().kind == CredentialKind::Invite;
    if is_invited != (access == Access::Invited) {
        let text = match is_invited {
            true => "a one-time line can only create a context",
            false => "only an unused one-time line can register a key",
        };
        return Err(forbidden(text).with_remedy("pass the line to `starling context add`"));
    }
    let role = caller.user().access.role;
    match access {
        Access::Viewer => {}
        Access::Socket => caller.require_socket()?,
        Access::AdminSocket => caller
            .require_socket()
            .and_then(|()| caller.require_admin_node())?,
        Access::Invited => caller.require_admin_node()?,
        Access::Admin => caller.require(UserRole::Admin)?,
        Access::Deployer => caller.require(UserRole::Deployer)?,
        Access::Project => caller.require_project(object)?,
        Access::Node => match caller.require(UserRole::Admin) {
            Err(refusal) if role == UserRole::Admin => {
                let node = app.backend.health().await?.node;
                let nodes = app.backend.nodes().await?.items;
                return match choose_node(object, &nodes)?.id == node.id {
                    true => Ok(Some(node.id)),
                    false => Err(refusal),
                };
            }
            checked => checked?,
        },
        Access::Volume => {
            caller.require(UserRole::Deployer)?;
            if role == UserRole::Deployer {
                check_names(app, caller, &[(Permission::OtherVolumes, "volume", object)]).await?;
            }
        }
        Access::Job(used) | Access::Task(used) => {
            if used != JobUse::Output {
                caller.require(UserRole::Deployer)?;
            }
            if role == UserRole::Deployer {
                let is_task = matches!(access, Access::Task(_));
                return use_job(app, caller, used, object, is_task).await.map(Some);
            }
        }
    }
    Ok(None)
}

/// Checks a deployer's use of an existing job or task, and returns its ID.
async fn use_job(
    app: &App,
    caller: &Caller,
    used: JobUse,
    object: &str,
    is_task: bool,
) -> Result<String, ApiError> {
    let (job, index) = match is_task {
        true => object
            .parse()
            .map(|task: TaskRef| (task.job, format!(".{}", task.index)))?,
        false => (object.parse()?, String::new()),
    };
    let job = app.backend.job(job, false).await?;
    caller.require_deployer_of(&job.summary.project)?;
    if matches!(used, JobUse::Run | JobUse::RollBack) {
        check_existing(caller, &job)?;
    }
    let mut earlier = job.summary.update.filter(|_| used == JobUse::RollBack);
    for checked in 0.. {
        let Some(update) = earlier else { break };
        if checked == MAX_VERSIONS {
            let refusal = forbidden("the job has too many earlier versions to check");
            return Err(refusal.with_remedy("run `starling apply` with the earlier job file"));
        }
        let version = match app.backend.job(update.replaces.parse()?, false).await {
            Err(error) if error.code == codes::NOT_FOUND => break,
            found => found?,
        };
        caller.require_deployer_of(&version.summary.project)?;
        check_existing(caller, &version)?;
        earlier = version.summary.update;
    }
    Ok(job.summary.id + &index)
}

/// Refuses a job that an admin has put into the deployer's project with settings that the deployer lacks.
fn check_existing(caller: &Caller, job: &JobDetail) -> Result<(), ApiError> {
    let mut request = job.spec.clone();
    // A service can be scaled to a count with which it could not be submitted.
    request.count = request.count.max(1);
    job::check_settings(caller.user(), &spec_from_request(request)?)
}

/// Checks that the caller may submit a job.
pub(crate) async fn check_job(app: &App, caller: &Caller, spec: &JobSpec) -> Result<(), ApiError> {
    caller.require_project(&spec.project)?;
    if caller.user().access.role == UserRole::Admin {
        return Ok(());
    }
    job::check_settings(caller.user(), spec)?;
    check_names(app, caller, &job::shared_names(spec)).await?;
    // An update stops the replaced job, and a pipeline reads the files of its earlier steps.
    let others = spec.replaces.iter().chain(spec.pipeline.jobs.values());
    for id in others.map(JobId::to_string) {
        let other = app.backend.job(id.parse()?, false).await?;
        caller.require_project(&other.summary.project)?;
    }
    Ok(())
}

/// Checks that volumes and networks belong to the caller's projects. Each has the permission that waives the check,
/// its kind and its name.
async fn check_names(
    app: &App,
    caller: &Caller,
    names: &[(Permission, &str, &str)],
) -> Result<(), ApiError> {
    let (user, projects) = (caller.user(), &caller.user().access.projects);
    let names = names.iter().filter(|it| !user.access.allow.contains(&it.0));
    let mut known = None;
    for &(permission, kind, name) in names {
        let mut owner = job::owner_of(name, projects);
        // `shop_eu_data` belongs to `shop_eu` if there is such a project.
        if owner.is_some_and(|owner| owner.len() < name.len()) {
            if known.is_none() {
                let jobs = app.backend.jobs().await?.items.into_iter();
                let listed = jobs.map(|job| job.project).chain(app.projects_of_users());
                known = Some(listed.chain(projects.iter().cloned()).collect::<Vec<_>>());
            }
            owner = job::owner_of(name, known.as_deref().unwrap_or_default());
        }
        if !owner.is_some_and(|owner| projects.iter().any(|own| own == owner)) {
            let example = projects.first().map_or("PROJECT", String::as_str);
            let text = format!(
                "{kind} `{}` is outside the projects of user {}",
                clipped(name),
                user.name
            );
            return Err(forbidden(text).with_remedy(format!(
                "start its name with `{example}_`, or ask an admin for `--allow {}`",
                permission.name()
            )));
        }
    }
    Ok(())
}

fn forbidden(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::FORBIDDEN, text)
}
