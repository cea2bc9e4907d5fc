//! The static files of the web UI, embedded in the binary. They are served without a token, which only the UI's API
//! requests need.

use std::sync::LazyLock;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::IntoResponse;
use axum::routing::get;

use crate::state::App;

/// Content security policy: same-origin resources only, no framing, and no conversion of strings to markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A static file: path, content type and content.
type Part = (&'static str, &'static str, &'static str);

macro_rules! script {
    ($name:literal) => {
        (
            concat!("/page/", $name),
            SCRIPT,
            include_str!(concat!("page/", $name)),
        )
    };
}

const PARTS: [Part; 36] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    (
        "/page/style.css",
        "text/css; charset=utf-8",
        include_str!("page/style.css"),
    ),
    (
        "/page/icon.svg",
        "image/svg+xml",
        include_str!("page/icon.svg"),
    ),
    script!("actions.js"),
    script!("addresses.js"),
    script!("api.js"),
    script!("backups.js"),
    script!("chart.js"),
    script!("code.js"),
    script!("deploy.js"),
    script!("dom.js"),
    script!("format.js"),
    script!("interference.js"),
    script!("job.js"),
    script!("lists.js"),
    script!("logs.js"),
    script!("main.js"),
    script!("node.js"),
    script!("overview.js"),
    script!("performance.js"),
    script!("project.js"),
    script!("route.js"),
    script!("screen.js"),
    script!("search.js"),
    script!("secrets.js"),
    script!("sharing.js"),
    script!("store.js"),
    script!("stored.js"),
    script!("syntax.js"),
    script!("task.js"),
    script!("terminal.js"),
    script!("timeline.js"),
    script!("usage.js"),
    script!("users.js"),
    script!("whatif.js"),
    script!("widgets.js"),
];

/// The script with the keys that the page omits from a node's labels.
static LABELS: LazyLock<String> = LazyLock::new(|| {
    let keys = serde_json::Value::from_iter(starling_spec::labels::built_in());
    format!("export const BUILT_IN = new Set({keys});\n")
});

fn parts() -> impl Iterator<Item = Part> {
    let labels = ("/page/labels.js", SCRIPT, LABELS.as_str());
    PARTS.into_iter().chain([labels])
}

/// Whether `path` is one of the static files.
pub(crate) fn is_part(path: &str) -> bool {
    parts().any(|(known, ..)| known == path)
}

/// Returns the routes of the static files.
pub(crate) fn routes() -> Router<App> {
    parts().fold(Router::new(), |routes, part| {
        routes.route(part.0, get(move || std::future::ready(answer(part))))
    })
}

fn answer((_, kind, text): Part) -> impl IntoResponse {
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // The files change with an upgrade.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_web_ui_is_small_and_self_contained() {
        let size: usize = PARTS.iter().map(|(.., text)| text.len()).sum();
        assert!(size < 300_000, "{size}");
        // Every referenced script must be embedded.
        for (name, _, text) in PARTS {
            let named = text.split(['"', '\'']).filter(|word| word.ends_with(".js"));
            for other in named {
                let path = match other.strip_prefix("./") {
                    Some(other) => format!("/page/{other}"),
                    None => other.to_owned(),
                };
                assert!(is_part(&path), "{name} asks for {other}");
            }
        }
    }
}
