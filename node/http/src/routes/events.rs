//! `/v1/events`.

use axum::extract::State;
use axum::response::IntoResponse;
use futures::StreamExt;
use serde::Deserialize;
use starling_api::{ApiError, Event, EventKind, UserRole, clipped, codes};
use utoipa::IntoParams;

use crate::access::Caller;
use crate::backend::JobRef;
use crate::extract::Params;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(events)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct EventParams {
    /// Keep streaming new events. Default: false.
    #[serde(default)]
    follow: bool,
    /// Skip the history. Default: false.
    #[serde(default)]
    new_only: bool,
    /// Return the events since this time, in milliseconds since 1970, including those stored on disk. Default: the
    /// recent events in memory.
    since_ms: Option<u64>,
    /// Only events of this job, by name, ID or ID prefix.
    job: Option<String>,
    /// Only events of these kinds, separated by commas.
    kinds: Option<String>,
}

/// Stream cluster events
///
/// Each server-sent event is an Event. An event named `error` carries an ApiError and ends the stream.
#[utoipa::path(
    get,
    path = "/v1/events",
    tag = "events",
    params(EventParams),
    responses((status = 200, body = Event, content_type = "text/event-stream", description = "The event stream"))
)]
pub(crate) async fn events(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<EventParams>,
) -> Reply<impl IntoResponse> {
    let kinds = params.kinds.as_deref().map(parse_kinds).transpose()?;
    let job = match params.job.map(|job| job.parse::<JobRef>()).transpose()? {
        // Events are retained for longer than their job.
        Some(job) => match job.exact() {
            Some(id) => Some(id.to_string()),
            None => match app.backend.job(job.clone(), false).await {
                Err(error) if error.code == codes::NOT_FOUND => Some(job.to_string()),
                found => Some(found?.summary.id),
            },
        },
        None => None,
    };
    let events = match params.since_ms.filter(|_| !params.new_only) {
        Some(since) => app.backend.events_since(params.follow, since).await?,
        None => app.backend.events(params.follow, params.new_only).await?,
    };
    let wanted = events.filter(move |event| {
        let wanted = event.as_ref().map_or(true, |event| {
            let missed = event.kind == EventKind::Missed;
            let of_job = job.is_none() || event.job == job;
            let of_kind = kinds
                .as_ref()
                .is_none_or(|kinds| kinds.contains(&event.kind));
            missed || (of_job && of_kind)
        });
        std::future::ready(wanted)
    });
    let stop = app.stop.clone();
    let visible = wanted.then(move |event| {
        let (app, caller) = (app.clone(), caller.clone());
        async move {
            let mut event = event?;
            if event.kind == EventKind::Exec && !may_see_command(&app, &caller, &event).await {
                event.message = without_command(&event.message);
            }
            Ok(event)
        }
    });
    Ok(sse(Box::pin(visible), stop))
}

/// A command's arguments may contain a password, so only admins and the deployers of the job's project see them.
async fn may_see_command(app: &App, caller: &Caller, event: &Event) -> bool {
    let role = caller.user().access.role;
    let job = event.job.as_ref().and_then(|job| job.parse().ok());
    match job.filter(|_| role == UserRole::Deployer) {
        Some(job) => (app.backend.job(job, false).await)
            .is_ok_and(|job| caller.may_use(&job.summary.project)),
        None => role == UserRole::Admin,
    }
}

/// Removes the command from the message of an `exec` event. Stored events have only this text.
fn without_command(message: &str) -> String {
    match message.rsplit_once("` in task ") {
        Some((_, rest)) if message.starts_with("copying ") => {
            format!("copying files in task {rest}")
        }
        Some((_, rest)) => format!("running a command in task {rest}"),
        None if message.starts_with("connection to port ") => message.to_owned(),
        None => "running a command".to_owned(),
    }
}

fn parse_kinds(text: &str) -> Result<Vec<EventKind>, ApiError> {
    text.split(',')
        .map(|name| {
            let known = EventKind::ALL.iter().find(|kind| kind.name() == name);
            known.copied().ok_or_else(|| {
                let shown = clipped(name);
                let names: Vec<_> = EventKind::ALL.iter().map(|kind| kind.name()).collect();
                ApiError::invalid(
                    "kinds",
                    format!("unknown event kind `{shown}`"),
                    format!("choose from {}", names.join(", ")),
                )
            })
        })
        .collect()
}
