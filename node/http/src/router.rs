//! The router, its limits and the OpenAPI document.

use std::sync::LazyLock;

use axum::extract::DefaultBodyLimit;
use axum::http::{Method, Uri};
use axum::routing::get;
use axum::{Router, middleware};
use starling_api::{ApiError, clipped, codes};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{Modify, OpenApi};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};
use utoipa_axum::routes;

use crate::extract::MAX_BODY;
use crate::guard;
use crate::page;
use crate::routes::members;
use crate::routes::{
    batch, classes, content, deploy, events, faults, jobs, lifecycle, node_wide, nodes,
    performance, results, services, sharing, status, tasks, traefik, volume_archives, volumes,
    whatif,
};
use crate::state::App;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Starling",
        description = "A masterless cluster scheduler. Any node serves requests for the whole cluster. \
            Every error is an ApiError. Over TCP each request needs `Authorization: Bearer TOKEN` or a client certificate."
    ),
    components(schemas(ApiError)),
    modifiers(&Bearer),
    security((), ("bearer" = [])),
    tags(
        (name = "jobs", description = "Submit, inspect and stop jobs"),
        (name = "tasks", description = "Running instances of jobs"),
        (name = "content", description = "Upload and download files"),
        (name = "nodes", description = "Cluster membership"),
        (name = "classes", description = "Learned workload performance"),
        (name = "volumes", description = "Named volumes"),
        (name = "secrets", description = "Values that only tasks can read"),
        (name = "services", description = "Service discovery"),
        (name = "sharing", description = "Projects, holds and rebalancing"),
        (name = "events", description = "Cluster events"),
        (name = "faults", description = "Fault injection"),
        (name = "users", description = "Users and the audit log"),
        (name = "node", description = "The responding node")
    )
)]
struct Description;

/// The token that requests over TCP need.
struct Bearer;

impl Modify for Bearer {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let mut scheme = Http::new(HttpAuthScheme::Bearer);
        scheme.description = Some(
            "Over TCP only: a user's token, a session's token, or the daemon's `api.token`"
                .to_owned(),
        );
        let components = document.components.get_or_insert_default();
        components.add_security_scheme("bearer", SecurityScheme::Http(scheme));
    }
}

/// Collects routes, and optionally their descriptions. Those take several megabytes, which the allocator would retain.
struct Collector {
    router: OpenApiRouter<App>,
    describes: bool,
}

impl Collector {
    fn routes(self, routes: UtoipaMethodRouter<App>) -> Self {
        self.merge(OpenApiRouter::new().routes(routes))
    }

    fn merge(mut self, mut other: OpenApiRouter<App>) -> Self {
        if !self.describes {
            *other.get_openapi_mut() = utoipa::openapi::OpenApi::default();
        }
        self.router = self.router.merge(other);
        self
    }
}

fn collected(describes: bool) -> OpenApiRouter<App> {
    let router = OpenApiRouter::with_openapi(Description::openapi());
    Collector { router, describes }
        .routes(routes!(jobs::submit, jobs::list))
        .merge(deploy::routes())
        .merge(crate::routes::declared::routes())
        .merge(crate::routes::fleet::routes())
        .merge(lifecycle::routes())
        .merge(batch::routes())
        .merge(crate::routes::users::routes())
        .merge(crate::routes::sessions::routes())
        .merge(crate::routes::usage::routes())
        .merge(crate::routes::backups::routes())
        .merge(crate::routes::certificates::routes())
        .merge(crate::routes::secrets::routes())
        .routes(routes!(status::show))
        .routes(routes!(status::addresses))
        .routes(routes!(jobs::show))
        .routes(routes!(jobs::stop))
        .routes(routes!(jobs::restart))
        .routes(routes!(jobs::roll_back))
        .routes(routes!(jobs::scale))
        .routes(routes!(performance::show))
        .routes(routes!(performance::retarget))
        .routes(routes!(performance::unpin))
        .routes(routes!(performance::estimate))
        .routes(routes!(jobs::trigger))
        .routes(routes!(jobs::image))
        .routes(routes!(jobs::logs))
        .merge(results::routes())
        .routes(routes!(content::send))
        .routes(routes!(content::send_tar))
        .routes(routes!(content::offer, content::list))
        .routes(routes!(content::chunk, content::bytes))
        .routes(routes!(tasks::results))
        .routes(routes!(tasks::stop))
        .routes(routes!(tasks::why))
        .routes(routes!(tasks::logs))
        .routes(routes!(tasks::exec))
        .routes(routes!(tasks::exec_input))
        .routes(routes!(members::show, members::change))
        .routes(routes!(members::recover))
        .routes(routes!(nodes::list))
        .routes(routes!(nodes::links))
        .routes(routes!(nodes::partitions))
        .routes(routes!(nodes::residents))
        .routes(routes!(nodes::targets))
        .routes(routes!(nodes::leave))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::undrain))
        .routes(routes!(classes::list))
        .routes(routes!(classes::forget))
        .routes(routes!(classes::export))
        .routes(routes!(classes::import))
        .routes(routes!(classes::interference))
        .routes(routes!(traefik::show))
        .routes(routes!(volumes::list))
        .routes(routes!(volumes::inspect))
        .routes(routes!(volumes::remove))
        .routes(routes!(volumes::copy))
        .routes(routes!(volume_archives::export))
        .routes(routes!(volume_archives::import))
        .routes(routes!(volumes::forget))
        .routes(routes!(volumes::status))
        .routes(routes!(volumes::promote))
        .routes(routes!(volumes::adopt))
        .routes(routes!(services::list))
        .routes(routes!(sharing::projects))
        .routes(routes!(sharing::set_project))
        .routes(routes!(sharing::allocations))
        .routes(routes!(sharing::rebalance))
        .routes(routes!(events::events))
        .routes(routes!(whatif::snapshot))
        .routes(routes!(whatif::survey))
        .routes(routes!(faults::make, faults::list, faults::end))
        .routes(routes!(node_wide::token))
        .routes(routes!(node_wide::join))
        .routes(routes!(node_wide::page))
        .routes(routes!(node_wide::health))
        .routes(routes!(node_wide::metrics))
        .router
}

/// The OpenAPI document, as JSON.
pub fn openapi() -> String {
    let (_, document) = collected(true).split_for_parts();
    document
        .to_pretty_json()
        .unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"))
}

/// Builds the router. The guard answers the requests that match no route.
pub(crate) fn router(app: App) -> Router {
    static DOCUMENT: LazyLock<String> = LazyLock::new(openapi);
    let json = [(axum::http::header::CONTENT_TYPE, "application/json")];
    Router::from(collected(false))
        .route(
            "/openapi.json",
            get(move || std::future::ready((json, DOCUMENT.as_str()))),
        )
        .merge(page::routes())
        .merge(crate::manual::routes())
        .with_state(app.clone())
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .layer(middleware::from_fn_with_state(app, guard::check))
}

pub(crate) fn not_found(uri: &Uri) -> ApiError {
    ApiError::not_found("endpoint", uri.path())
        .with_remedy("see /openapi.json for the available endpoints")
}

pub(crate) fn not_allowed(method: &Method, uri: &Uri) -> ApiError {
    let text = format!("{} does not support {method}", clipped(uri.path()));
    ApiError::new(codes::METHOD_NOT_ALLOWED, text)
        .with_remedy("see /openapi.json for the supported methods")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use starling_sorted::SortedSet;

    use super::*;
    use crate::access::routes::{Access, Audited, ROUTES};

    #[test]
    fn every_route_declares_its_role() {
        let document: serde_json::Value = serde_json::from_str(&openapi()).unwrap();
        let mut served = SortedSet::from(["GET /openapi.json".to_owned()]);
        for (path, methods) in document["paths"].as_object().unwrap() {
            let methods = methods.as_object().unwrap().keys();
            served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        let declared: SortedSet<_> = ROUTES.iter().map(|row| row.0.to_owned()).collect();
        let differing: Vec<_> = served.symmetric_difference(&declared).collect();
        assert!(
            differing.is_empty(),
            "update access/routes.rs for {differing:?}"
        );
        assert_eq!(declared.len(), ROUTES.len(), "a route has two rows");
    }

    #[test]
    fn every_change_is_audited_and_needs_more_than_a_viewer() {
        for (route, access, audited) in ROUTES {
            let is_read = route.starts_with("GET ") || *route == "POST /v1/estimate";
            assert!(
                is_read || (*access != Access::Viewer && *audited != Audited::Read),
                "{route}"
            );
        }
    }
}
