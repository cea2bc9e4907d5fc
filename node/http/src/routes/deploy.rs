//! Plans and applies pasted files, takes projects down, and exports jobs.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use starling_api::{
    ApiError, CheckRequest, Checked, ClientError, DeployEvent, DeployEventKind, DeployRequest,
    JobFileView, PlanView, TakeOver, TakenOver, codes,
};
use starling_deploy::plan::Plan;
use starling_deploy::source::Source;
use starling_deploy::{
    DEPENDENCY_TIMEOUT, DeployError, Deployer, Rollout, down_summary, export, files,
};
use starling_request::spec_from_request;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::declared::{checked_change, pack_source};
use crate::access::{Caller, Checks};
use crate::backend::projects::{Proposal, about_job};
use crate::deployments::Operation;
use crate::extract::{Body, LargeBody, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::{single_result, sse};
use crate::state::App;

/// Maximum number of unread progress events. Further events are discarded, so that a client cannot delay a deployment.
const MAX_UNREAD: usize = 1024;

pub(crate) fn routes() -> RouteSet {
    routes!(check, take_over, plan, apply, down, file)
}

/// Check that the caller may submit jobs
///
/// Changes nothing. If a job is refused, the error's `field` starts with `jobs[INDEX]`.
#[utoipa::path(
    post,
    path = "/v1/check",
    operation_id = "check_jobs",
    tag = "jobs",
    request_body = CheckRequest,
    responses(
        (status = 200, body = Checked, description = "The caller may submit all jobs"),
        (status = 403, body = ApiError, description = "The caller lacks a project, a permission or a host name"),
        (status = 413, body = ApiError, description = "Larger than 16 MiB"),
        (status = 422, body = ApiError, description = "A job is invalid. With `rollout`, also a job that the cluster would refuse"),
    )
)]
async fn check(
    State(app): State<App>,
    caller: Caller,
    LargeBody(request, _memory): LargeBody<CheckRequest>,
) -> Reply<Json<Checked>> {
    let mut checks = Checks::new(&app, &caller);
    let mut checked = Checked {
        jobs: request.jobs.len(),
    };
    let mut proposal = Proposal::default();
    for (at, job) in request.jobs.into_iter().enumerate() {
        let spec = spec_from_request(job).map_err(|error| about_job(at, error))?;
        caller.acts_on(spec.resolve_name(&spec.name).trim_end_matches('/'));
        checks
            .job(&spec)
            .await
            .map_err(|error| about_job(at, error))?;
        proposal.jobs.push(spec);
    }
    for project in &request.projects {
        caller.acts_on(project);
        caller.require_project(project)?;
    }
    let Some(rollout) = request.rollout else {
        drop(checks.reserve_hosts().await?);
        return Ok(Json(checked));
    };
    for (project, mut declaration) in rollout.declarations {
        caller.acts_on(&project);
        caller.require_project(&project)?;
        starling_request::check_project_name(&project)?;
        let source = pack_source(declaration.source.take()).await?;
        let mut change = checked_change(&mut checks, project, declaration, checked.jobs).await?;
        change.source = source.map(|packed| packed.name());
        checked.jobs += change.jobs.len();
        proposal.changes.push(change);
    }
    drop(checks.reserve_hosts().await?);
    for id in rollout.stops {
        let invalid = |_| {
            ApiError::invalid(
                "rollout.stops",
                "an entry is not a job ID",
                "use the full 13-character IDs",
            )
        };
        proposal.stops.push(id.parse().map_err(invalid)?);
    }
    proposal.updates = rollout.updates.into_iter().collect();
    proposal.quotas = rollout.quotas;
    proposal.takes_over = rollout.takes_over;
    app.backend.check_rollout(proposal).await?;
    Ok(Json(checked))
}

/// Stop the Compose projects that jobs succeed
///
/// Stops the containers whose Compose project has the name of a job's project, and makes their data that of the jobs.
/// The containers are not removed. One server-sent event follows when they have stopped: a TakenOver, or an event named
/// `error` with an ApiError. Submit or declare the jobs next.
#[utoipa::path(
    post,
    path = "/v1/take-over",
    operation_id = "take_over",
    tag = "jobs",
    request_body = TakeOver,
    responses(
        (status = 200, body = TakenOver, content_type = "text/event-stream", description = "The stopped containers"),
        (status = 413, body = ApiError, description = "Larger than 16 MiB"),
        (status = 422, body = ApiError, description = "A job is invalid"),
    )
)]
async fn take_over(
    State(app): State<App>,
    caller: Caller,
    LargeBody(request, _memory): LargeBody<TakeOver>,
) -> Reply<impl IntoResponse> {
    let mut specs = Vec::new();
    for (at, job) in request.jobs.into_iter().enumerate() {
        let spec = spec_from_request(job).map_err(|error| about_job(at, error))?;
        caller.acts_on(&spec.project);
        specs.push(spec);
    }
    let backend = app.backend;
    let work = async move {
        let stopped = backend.take_over(specs).await?;
        Ok(TakenOver { stopped })
    };
    Ok(single_result(work, app.stop))
}

/// Preview the changes that a file would make
///
/// The daemon reads none of its own files or environment variables. A file that needs them is rejected.
#[utoipa::path(
    post,
    path = "/v1/plan",
    operation_id = "plan_file",
    tag = "jobs",
    request_body = DeployRequest,
    responses(
        (status = 200, body = PlanView, description = "The plan"),
        (status = 403, body = ApiError, description = "The caller may not apply the file"),
        (status = 422, body = ApiError, description = "The file is invalid, or needs a project name"),
        (status = 429, body = ApiError, description = "Too many deployments are running"),
    )
)]
async fn plan(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<DeployRequest>,
) -> Reply<Json<PlanView>> {
    let prune = request.prune;
    let (mut source, operation) = parse(&app, &caller, request).await?;
    source.prepare_files().await.map_err(api_error)?;
    let warnings = Mutex::new(Vec::new());
    let progress = |event: DeployEvent| {
        warnings.lock().push(event.text);
    };
    let deployer = Deployer {
        client: &operation.client,
        progress: &progress,
    };
    let plan = make_plan(deployer, &mut source, prune, false)
        .await
        .map_err(api_error)?;
    let warnings = warnings.into_inner();
    Ok(Json(plan.view(&source, warnings)))
}

/// Create or update the jobs of a file
///
/// Works like `starling apply`, with the limits of `POST /v1/plan`. Each server-sent event is a DeployEvent, and the last
/// one has the kind `done`. An event named `error` carries an ApiError and ends the stream. The operation continues if the
/// client disconnects.
#[utoipa::path(
    post,
    path = "/v1/apply",
    operation_id = "apply_file",
    tag = "jobs",
    request_body = DeployRequest,
    responses(
        (status = 200, body = DeployEvent, content_type = "text/event-stream", description = "The progress"),
        (status = 422, body = ApiError, description = "The file is invalid, or needs a project name"),
        (status = 429, body = ApiError, description = "The project is being changed, or too many deployments are running"),
    )
)]
async fn apply(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<DeployRequest>,
) -> Reply<impl IntoResponse> {
    let prune = request.prune;
    let (mut source, operation) = parse(&app, &caller, request).await?;
    let contents = source.prepare_files().await.map_err(api_error)?;
    let lock = app.deployments.lock(&source.projects)?;
    let (sender, events) = mpsc::channel(MAX_UNREAD);
    let operation = starling_spawn::spawn(async move {
        let client = &operation.client;
        let deployer = Deployer {
            client,
            progress: &|event| drop(sender.try_send(event)),
        };
        let change = async {
            for packed in contents {
                files::upload(client, packed, |_| {}).await?;
            }
            let plan = make_plan(deployer, &mut source, prune, true).await?;
            let applied = rollout(deployer, &source).execute(&plan).await?;
            Ok((plan, applied))
        };
        let (plan, applied) = lock.during(change).await?.map_err(api_error)?;
        let rollout = rollout(deployer, &source);
        tokio::select! {
            verified = rollout.verify(&plan, &applied) => verified.map_err(api_error)?,
            () = sender.closed() => {}
        }
        Ok(plan.summary())
    });
    Ok(progress(&app, events, operation))
}

/// Stop all jobs of a project
///
/// Stops each job before the jobs that it depends on, and waits until their tasks have exited. Volumes are kept. The
/// response is a stream like that of `POST /v1/apply`. An apply of the project that this node is running is cancelled.
#[utoipa::path(
    post,
    path = "/v1/projects/{name}/down",
    operation_id = "down_project",
    tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    responses(
        (status = 200, body = DeployEvent, content_type = "text/event-stream", description = "The progress"),
        (status = 429, body = ApiError, description = "Too many deployments are running"),
    )
)]
async fn down(
    State(app): State<App>,
    caller: Caller,
    Segment(project): Segment,
) -> Reply<impl IntoResponse> {
    let operation = app.deployments.admit(&caller)?;
    let lock = app.deployments.take_over(&project);
    let (sender, events) = mpsc::channel(MAX_UNREAD);
    let operation = starling_spawn::spawn(async move {
        let deployer = Deployer {
            client: &operation.client,
            progress: &|event| drop(sender.try_send(event)),
        };
        let stopped = lock.during(deployer.down(&project)).await?;
        Ok(down_summary(&project, &stopped.map_err(api_error)?))
    });
    Ok(progress(&app, events, operation))
}

/// Get a job as a TOML job file
///
/// The text includes the values of environment variables.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/file",
    operation_id = "job_file",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = JobFileView, description = "The job file"),
        (status = 404, body = ApiError, description = "No such job"),
    )
)]
async fn file(State(app): State<App>, Segment(id): Segment) -> Reply<Json<JobFileView>> {
    let job = app.backend.job(id.parse()?, false).await?;
    Ok(Json(JobFileView {
        text: export::job_file(job.spec).map_err(|error| ApiError::internal(error.to_string()))?,
    }))
}

/// Admits an operation and parses its file.
async fn parse(
    app: &App,
    caller: &Caller,
    request: DeployRequest,
) -> Result<(Source, Operation), ApiError> {
    let mut operation = app.deployments.admit(caller)?;
    caller.acts_on(request.project.clone().unwrap_or_default());
    let request = Arc::new(request);
    let needs = app.reader.needs(&request).await?;
    needs
        .projects
        .iter()
        .try_for_each(|project| caller.require_project(project))?;
    let deployer = Deployer {
        client: &operation.client,
        progress: &drop,
    };
    let state = deployer
        .cluster_state(&needs)
        .await
        .map_err(|error| api_error(error.into()))?;
    operation.memory = Some(app.memory.reserve(caller.name(), state.size())?);
    let source = app.reader.read(&request, state).await?.map_err(api_error)?;
    // Planning copies the jobs.
    operation.memory = Some(app.memory.reserve(caller.name(), 2 * source.size())?);
    let projects: Vec<_> = source.projects.iter().map(String::as_str).collect();
    caller.acts_on(projects.join(", "));
    projects
        .iter()
        .try_for_each(|project| caller.require_project(project))?;
    Ok((source, operation))
}

async fn make_plan(
    deployer: Deployer<'_>,
    source: &mut Source,
    prune: bool,
    is_applied: bool,
) -> Result<Plan, DeployError> {
    source.warn(deployer.progress);
    match is_applied {
        true => source.fit_and_store(deployer).await?,
        false => source.fit_to_cluster(deployer).await?,
    }
    Plan::make(deployer, source, prune).await
}

const fn rollout<'a>(deployer: Deployer<'a>, file: &'a Source) -> Rollout<'a> {
    Rollout {
        deployer,
        file,
        within: DEPENDENCY_TIMEOUT,
        detach: false,
        takes_over: false,
    }
}

/// Streams the events of an operation, followed by its outcome. Dropping the stream detaches the operation.
fn progress(
    app: &App,
    mut events: mpsc::Receiver<DeployEvent>,
    operation: JoinHandle<Result<String, ApiError>>,
) -> impl IntoResponse + use<> {
    let outcome = async move {
        let summary = operation
            .await
            .map_err(|error| ApiError::internal(error.to_string()))??;
        Ok(DeployEvent::new(DeployEventKind::Done, summary))
    };
    let events = stream::poll_fn(move |context| events.poll_recv(context)).map(Ok);
    sse(
        Box::pin(events.chain(stream::once(outcome))),
        app.stop.clone(),
    )
}

fn api_error(error: DeployError) -> ApiError {
    match error {
        DeployError::Usage(text) => ApiError::new(codes::INVALID, text),
        DeployError::MissingValues(_) => ApiError::new(codes::INVALID, error.to_string()),
        DeployError::NoProject(_) => ApiError::invalid(
            "project",
            "the file names no project",
            "specify a project name",
        ),
        DeployError::Other(text) => ApiError::new(codes::FAILED, text),
        DeployError::Client(ClientError::Refused(error)) => error,
        DeployError::Client(error) => ApiError::new(codes::UNAVAILABLE, error.to_string()),
    }
}
