//! Authorization: who the caller is, and what its role permits.
//!
//! ```text
//!   guard ─ Caller ─ routes: the role of the route ─┬─ project of the object in the path
//!                                                   └─ handler ─ checks: the settings, names and hosts of a job
//! ```

mod caller;
mod checks;
mod job;
pub(crate) mod routes;

use starling_api::{ApiError, CredentialKind, JobDetail, Permission, UserRole, choose_node, codes};
use starling_request::spec_from_request;

pub(crate) use caller::{Caller, Identity};
pub(crate) use checks::{Checks, Reserved};
use routes::{Access, JobUse};

use crate::backend::TaskRef;
use crate::state::App;

/// Maximum number of earlier versions that are checked before a deployer's rollback.
const MAX_VERSIONS: usize = 64;

/// A permitted request.
#[derive(Default)]
pub(crate) struct Permitted {
    /// The ID of the object, if it was looked up. The handler must use it, because a name can refer to another job a
    /// moment later.
    pub(crate) id: Option<String>,
    pub(crate) hosts: Reserved,
}

/// Checks that the caller may use a route. `object` is the path parameter.
pub(crate) async fn authorize(
    app: &App,
    caller: &Caller,
    access: Access,
    object: &str,
) -> Result<Permitted, ApiError> {
    let is_invited = caller.user().kind == CredentialKind::Invite;
    if is_invited != (access == Access::Invited) {
        let text = match is_invited {
            true => "a one-time line can only create a context",
            false => "only an unused one-time line can register a key",
        };
        return Err(forbidden(text).with_remedy("pass the line to `starling context add`"));
    }
    if caller.identity().is_link() && access != Access::SignIn {
        return Err(forbidden("the token of a link can only sign in")
            .with_remedy("open the link in a browser"));
    }
    let role = caller.user().access.role;
    match access {
        Access::Viewer | Access::SignIn | Access::Session => {}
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
                    true => Ok(Permitted {
                        id: Some(node.id),
                        ..Permitted::default()
                    }),
                    false => Err(refusal),
                };
            }
            checked => checked?,
        },
        Access::Volume => {
            caller.require(UserRole::Deployer)?;
            if role == UserRole::Deployer {
                Checks::new(app, caller)
                    .name(Permission::OtherVolumes, "volume", object)
                    .await?;
            }
        }
        Access::Job(used) | Access::Task(used) => {
            if used != JobUse::Output {
                caller.require(UserRole::Deployer)?;
            }
            if role == UserRole::Deployer {
                let is_task = matches!(access, Access::Task(_));
                return use_job(app, caller, used, object, is_task).await;
            }
        }
    }
    Ok(Permitted::default())
}

/// Checks a deployer's use of an existing job or task.
async fn use_job(
    app: &App,
    caller: &Caller,
    used: JobUse,
    object: &str,
    is_task: bool,
) -> Result<Permitted, ApiError> {
    let (job, index) = match is_task {
        true => object
            .parse()
            .map(|task: TaskRef| (task.job, format!(".{}", task.index)))?,
        false => (object.parse()?, String::new()),
    };
    let job = app.backend.job(job, false).await?;
    caller.require_deployer_of(&job.summary.project)?;
    let mut checks = Checks::new(app, caller);
    if matches!(used, JobUse::Run | JobUse::RollBack) {
        check_existing(&mut checks, &job).await?;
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
        check_existing(&mut checks, &version).await?;
        earlier = version.summary.update;
    }
    Ok(Permitted {
        id: Some(job.summary.id + &index),
        hosts: checks.reserve_hosts().await?,
    })
}

/// Refuses a job that an admin has put into the deployer's project with settings that the deployer lacks, and one whose
/// host another project has published since.
async fn check_existing(checks: &mut Checks<'_>, job: &JobDetail) -> Result<(), ApiError> {
    let mut request = job.spec.clone();
    // A service can be scaled to a count with which it could not be submitted.
    request.count = request.count.max(1);
    checks.settings(&spec_from_request(request)?).await
}

fn forbidden(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::FORBIDDEN, text)
}
