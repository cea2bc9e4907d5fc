//! The router, its limits and the OpenAPI document.

use axum::extract::DefaultBodyLimit;
use axum::http::{Method, Uri};
use axum::routing::get;
use axum::{Router, middleware};
use starling_api::{ApiError, clipped, codes};

use crate::extract::MAX_BODY;
use crate::route_set::RouteSet;
use crate::state::App;
use crate::{guard, page, routes};

/// The OpenAPI document, as JSON.
pub const OPENAPI: &str = include_str!("../../../docs/openapi.json");

/// The routes that the OpenAPI document describes.
pub(crate) fn api() -> RouteSet {
    let sets = [
        routes::backups::routes(),
        routes::batch::routes(),
        routes::certificates::routes(),
        routes::classes::routes(),
        routes::content::routes(),
        routes::declared::routes(),
        routes::deploy::routes(),
        routes::events::routes(),
        routes::faults::routes(),
        routes::fleet::routes(),
        routes::jobs::routes(),
        routes::lifecycle::routes(),
        routes::members::routes(),
        routes::node_wide::routes(),
        routes::nodes::routes(),
        routes::performance::routes(),
        routes::results::routes(),
        routes::secrets::routes(),
        routes::services::routes(),
        routes::sessions::routes(),
        routes::sharing::routes(),
        routes::status::routes(),
        routes::tasks::routes(),
        routes::traefik::routes(),
        routes::usage::routes(),
        routes::users::routes(),
        routes::volume_archives::routes(),
        routes::volumes::routes(),
        routes::whatif::routes(),
    ];
    sets.into_iter().fold(RouteSet::default(), RouteSet::merge)
}

/// Builds the router. The guard answers the requests that match no route.
pub(crate) fn router(app: App) -> Router {
    let json = [(axum::http::header::CONTENT_TYPE, "application/json")];
    api()
        .router
        .route(
            "/openapi.json",
            get(move || std::future::ready((json, OPENAPI))),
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
        let document: serde_json::Value = serde_json::from_str(OPENAPI).unwrap();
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
