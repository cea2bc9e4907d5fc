//! Generates `docs/openapi.json`, which the daemon serves.

use serde_json::Value;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{Modify, OpenApi};
use utoipa_axum::router::OpenApiRouter;

use starling_api::ApiError;

/// The depth of nesting up to which each key of the document has its own line: a method of a path, or a schema.
const LINE_DEPTH: usize = 3;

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

/// Indenting every level would double the document's size.
fn format(value: &Value, depth: usize) -> String {
    match value {
        Value::Object(entries) if depth < LINE_DEPTH => {
            let indent = "  ".repeat(depth);
            let line = |(key, value): (&String, &Value)| {
                format!(
                    "{indent}  {}: {}",
                    Value::from(key.as_str()),
                    format(value, depth + 1)
                )
            };
            format!(
                "{{\n{}\n{indent}}}",
                Vec::from_iter(entries.iter().map(line)).join(",\n")
            )
        }
        _ => value.to_string(),
    }
}

#[test]
fn the_generated_openapi_document_is_current() {
    let routes =
        OpenApiRouter::with_openapi(Description::openapi()).merge(crate::router::api().described);
    let mut document = serde_json::to_value(routes.into_openapi()).unwrap();
    document.sort_all_objects();
    starling_testing::generated_file("openapi.json", &(format(&document, 0) + "\n"));
}
