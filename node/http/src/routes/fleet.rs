//! Promotions, images, followed repositories, labels and upgrades.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use starling_api::fleet::{
    FollowRequest, FollowView, ImageCheck, ImageQuery, IngressSettings, IngressView, LabelChange,
    NodeLabels, Promotion, PullImages, ReplaceNode, UpgradeRequest, UpgradeView,
};
use starling_api::{Answer, ApiError, BackupProgress, Changed};
use starling_request::{check_project_name, spec_from_request};

use crate::access::{Caller, Checks};
use crate::backend::fleet::Delegate;
use crate::backend::projects::about_job;
use crate::extract::{Body, LargeBody, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(
        promote_job,
        check_images,
        pull_images,
        list_follows,
        follow_repository,
        unfollow_repository,
        label_node,
        replace_node,
        show_ingress,
        set_ingress,
        reset_ingress,
        show_upgrade,
        begin_upgrade,
        halt_upgrade
    )
}

fn delegate(caller: &Caller) -> Delegate {
    Delegate {
        name: caller.name().to_owned(),
        is_local: caller.identity().proof.is_none(),
    }
}

/// Continue a staged update
#[utoipa::path(
    post, path = "/v1/jobs/{id}/promote", operation_id = "promote_job", tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    request_body = Promotion,
    responses(
        (status = 200, body = Changed, description = "The update continues"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 422, body = ApiError, description = "No stage awaits promotion"),
    )
)]
async fn promote_job(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<Promotion>,
) -> Reply<Json<Changed>> {
    Ok(Json(app.backend.promote(id.parse()?, request.all).await?))
}

/// Compare the images of services and schedules with their registries
///
/// Each server-sent event is an ImageCheck.
#[utoipa::path(
    post, path = "/v1/images/check", operation_id = "check_images", tag = "jobs",
    request_body = ImageQuery,
    responses(
        (status = 200, body = ImageCheck, content_type = "text/event-stream", description = "The images"),
    )
)]
async fn check_images(
    State(app): State<App>,
    caller: Caller,
    Body(query): Body<ImageQuery>,
) -> Reply<impl IntoResponse> {
    query
        .project
        .iter()
        .try_for_each(|it| caller.require_project(it))?;
    let is_wanted = move |project: &str| {
        query.project.as_ref().is_none_or(|it| it == project) && caller.may_use(project)
    };
    Ok(sse(
        app.backend.check_images(Box::new(is_wanted)).await?,
        app.stop.clone(),
    ))
}

/// Pull the images of jobs
///
/// Each server-sent event is an ImageCheck. The next `apply` of the jobs' projects through this node, within 30 minutes, deploys
/// the images.
#[utoipa::path(
    post, path = "/v1/images/pull", operation_id = "pull_images", tag = "jobs",
    request_body = PullImages,
    responses(
        (status = 200, body = ImageCheck, content_type = "text/event-stream", description = "The images"),
        (status = 422, body = ApiError, description = "A job is invalid"),
    )
)]
async fn pull_images(
    State(app): State<App>,
    caller: Caller,
    LargeBody(request, _memory): LargeBody<PullImages>,
) -> Reply<impl IntoResponse> {
    let (mut checks, mut specs) = (Checks::new(&app, &caller), Vec::new());
    for (at, job) in request.jobs.into_iter().enumerate() {
        let spec = spec_from_request(job).map_err(|error| about_job(at, error))?;
        caller.acts_on(&spec.project);
        checks
            .job(&spec)
            .await
            .map_err(|error| about_job(at, error))?;
        specs.push(spec);
    }
    Ok(sse(app.backend.pull_images(specs), app.stop.clone()))
}

/// List the projects that follow a repository
#[utoipa::path(
    get, path = "/v1/follows", operation_id = "list_follows", tag = "jobs",
    responses(
        (status = 200, body = Answer<FollowView>, description = "Those that the caller may use"),
    )
)]
async fn list_follows(State(app): State<App>, caller: Caller) -> Reply<Json<Answer<FollowView>>> {
    let mut follows = app.backend.follows().await?;
    follows.retain(|it| caller.may_use(&it.project));
    Ok(Json(Answer::complete(follows)))
}

/// Keep a project equal to a git branch
///
/// Each commit is applied with the permissions that the caller has then.
#[utoipa::path(
    post, path = "/v1/projects/{name}/follow", operation_id = "follow_repository", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    request_body = FollowRequest,
    responses(
        (status = 200, body = FollowView, description = "The settings are stored"),
        (status = 422, body = ApiError, description = "A setting is invalid"),
    )
)]
async fn follow_repository(
    State(app): State<App>,
    caller: Caller,
    Segment(project): Segment,
    Body(request): Body<FollowRequest>,
) -> Reply<Json<FollowView>> {
    check_project_name(&project)?;
    Ok(Json(
        app.backend
            .follow(project, Some(request), delegate(&caller))
            .await?,
    ))
}

/// Stop following a repository
#[utoipa::path(
    post, path = "/v1/projects/{name}/unfollow", operation_id = "unfollow_repository", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    responses(
        (status = 200, body = FollowView, description = "The former settings"),
        (status = 404, body = ApiError, description = "The project follows no repository"),
    )
)]
async fn unfollow_repository(
    State(app): State<App>,
    caller: Caller,
    Segment(project): Segment,
) -> Reply<Json<FollowView>> {
    Ok(Json(
        app.backend.follow(project, None, delegate(&caller)).await?,
    ))
}

/// Change the labels of a node
///
/// The node stores the change. It grants a worker nothing.
#[utoipa::path(
    post, path = "/v1/nodes/{id}/labels", operation_id = "label_node", tag = "nodes",
    params(("id" = String, Path, description = "Node name or ID prefix")),
    request_body = LabelChange,
    responses(
        (status = 200, body = NodeLabels, description = "The node's labels"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 422, body = ApiError, description = "A label is invalid or reserved"),
    )
)]
async fn label_node(
    State(app): State<App>,
    Segment(id): Segment,
    Body(change): Body<LabelChange>,
) -> Reply<Json<NodeLabels>> {
    Ok(Json(app.backend.label(id, change).await?))
}

/// Replace a dead node
///
/// Expels it, and gives another node its role, labels, pinned jobs and volumes. That continues if the client disconnects.
#[utoipa::path(
    post, path = "/v1/nodes/{id}/replace", operation_id = "replace_node", tag = "nodes",
    params(("id" = String, Path, description = "Name or ID prefix of the dead node")),
    request_body = ReplaceNode,
    responses(
        (status = 200, body = BackupProgress, content_type = "text/event-stream", description = "Server-sent events. The last has `result`, or is named `error`"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 422, body = ApiError, description = "The old node is alive, or the new one is unreachable"),
    )
)]
async fn replace_node(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<ReplaceNode>,
) -> Reply<impl IntoResponse> {
    let progress = app.backend.replace_node(id, request.by).await?;
    Ok(sse(progress, app.stop.clone()))
}

/// Get the cluster's ingress settings
#[utoipa::path(
    get, path = "/v1/ingress", operation_id = "show_ingress", tag = "nodes",
    responses(
        (status = 200, body = IngressView, description = "The settings, and the nodes that run the ingress"),
    )
)]
async fn show_ingress(State(app): State<App>) -> Reply<Json<IngressView>> {
    Ok(Json(app.backend.ingress().await?))
}

/// Replace the cluster's ingress settings
///
/// Each selected node then reloads itself.
#[utoipa::path(
    post, path = "/v1/ingress", operation_id = "set_ingress", tag = "nodes",
    request_body = IngressSettings,
    responses(
        (status = 200, body = IngressView, description = "The settings are stored"),
        (status = 422, body = ApiError, description = "A setting is invalid"),
    )
)]
async fn set_ingress(
    State(app): State<App>,
    Body(settings): Body<IngressSettings>,
) -> Reply<Json<IngressView>> {
    Ok(Json(app.backend.set_ingress(Some(settings)).await?))
}

/// Remove the cluster's ingress settings
#[utoipa::path(
    post, path = "/v1/ingress/reset", operation_id = "reset_ingress", tag = "nodes",
    responses(
        (status = 200, body = IngressView, description = "Only the nodes' own configurations apply"),
    )
)]
async fn reset_ingress(State(app): State<App>) -> Reply<Json<IngressView>> {
    Ok(Json(app.backend.set_ingress(None).await?))
}

/// Get the state of the latest upgrade
#[utoipa::path(
    get, path = "/v1/upgrade", operation_id = "show_upgrade", tag = "nodes",
    responses(
        (status = 200, body = UpgradeView, description = "The state of each node"),
        (status = 404, body = ApiError, description = "There was no upgrade"),
    )
)]
async fn show_upgrade(State(app): State<App>) -> Reply<Json<UpgradeView>> {
    Ok(Json(app.backend.upgrade().await?))
}

/// Upgrade all nodes, one at a time
///
/// Upload the packages first. Returns when this node has signed the upgrade.
#[utoipa::path(
    post, path = "/v1/upgrade", operation_id = "begin_upgrade", tag = "nodes",
    request_body = UpgradeRequest,
    responses(
        (status = 200, body = UpgradeView, description = "The state of each node"),
        (status = 422, body = ApiError, description = "A package is invalid"),
    )
)]
async fn begin_upgrade(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<UpgradeRequest>,
) -> Reply<Json<UpgradeView>> {
    caller.acts_on(Vec::from_iter(request.packages.keys().map(String::as_str)).join(", "));
    Ok(Json(app.backend.begin_upgrade(request).await?))
}

/// Halt the latest upgrade
#[utoipa::path(
    post, path = "/v1/upgrade/halt", operation_id = "halt_upgrade", tag = "nodes",
    responses(
        (status = 200, body = UpgradeView, description = "The state of each node"),
        (status = 404, body = ApiError, description = "There was no upgrade"),
    )
)]
async fn halt_upgrade(State(app): State<App>, caller: Caller) -> Reply<Json<UpgradeView>> {
    Ok(Json(
        app.backend
            .halt_upgrade(format!("{} cancelled it", caller.name()))
            .await?,
    ))
}
