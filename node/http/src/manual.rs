//! Serves the rendered manual at `/docs/`, without a token. The packages install it beside the program, so that a
//! build needs no renderer and a daemon holds none of it in memory.

use std::path::{Path, PathBuf};

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use data_encoding::BASE64;
use sha2::{Digest as _, Sha256};

use crate::state::App;

/// The message for a program that was installed without the manual.
pub const MISSING: &str = "the manual is not installed beside this program; install a package, or read docs/ in the source";

/// The pages share their origin with the web UI, so they may run only their own scripts, and send no request.
const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; font-src 'self'; \
    base-uri 'self'; form-action 'none'; frame-ancestors 'none'; script-src 'self'";

const TYPES: [(&str, &str); 8] = [
    ("html", "text/html; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("json", "application/json"),
    ("png", "image/png"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("woff2", "font/woff2"),
];

/// The directory `docs` with the manual's text, or `book` with its rendered form: of an installation, or of the source
/// tree in whose `target` the program was built.
pub fn installed(name: &str) -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let prefix = program.parent()?.parent()?;
    let mut places = vec![prefix.join("share/starling").join(name)];
    if let Some(source) = prefix.parent().filter(|it| it.join("Cargo.toml").exists()) {
        places.extend([prefix, source].map(|dir| dir.join(name)));
    }
    places.into_iter().find(|dir| dir.is_dir())
}

/// Whether a request's path belongs to the manual.
pub(crate) fn is_part(path: &str) -> bool {
    path == "/docs" || path.starts_with("/docs/")
}

pub(crate) fn routes() -> Router<App> {
    let serve = |uri: Uri| async move {
        let answer = move || match installed("book") {
            Some(book) => file(&book, uri.path()),
            None => (StatusCode::NOT_FOUND, MISSING).into_response(),
        };
        let answer = starling_spawn::spawn_blocking(answer).await;
        answer.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    };
    Router::new()
        .route(
            "/docs",
            get(|| std::future::ready(Redirect::permanent("/docs/"))),
        )
        .route("/docs/", get(serve))
        .route("/docs/{*page}", get(serve))
}

/// The path is not percent-decoded, and the book's names need no escapes.
fn file(book: &Path, path: &str) -> Response {
    let name = match path.strip_prefix("/docs/") {
        Some("") | None => "index.html",
        Some(name) => name,
    };
    let is_plain = name
        .split('/')
        .all(|part| !part.is_empty() && !part.starts_with('.'));
    let kind = TYPES
        .iter()
        .find(|(extension, _)| is_plain && name.rsplit('.').next() == Some(extension));
    let Some((kind, bytes)) =
        kind.and_then(|(_, kind)| Some((*kind, std::fs::read(book.join(name)).ok()?)))
    else {
        return (
            StatusCode::NOT_FOUND,
            "the manual has no such page; see /docs/",
        )
            .into_response();
    };
    let mut policy = POLICY.to_owned();
    if kind.starts_with("text/html") {
        for rest in String::from_utf8_lossy(&bytes).split("<script>").skip(1) {
            let script = rest.split("</script>").next().unwrap_or_default();
            policy += &format!(" 'sha256-{}'", BASE64.encode(&Sha256::digest(script)));
        }
    }
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, &policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, bytes).into_response()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_book_is_served_and_only_its_scripts_may_run() {
        let dir = tempfile::tempdir().unwrap();
        let (book, outside) = (dir.path().join("book"), dir.path().join("outside.html"));
        std::fs::create_dir(&book).unwrap();
        std::fs::write(book.join("index.html"), "<script></script>").unwrap();
        std::fs::write(&outside, "").unwrap();
        let page = file(&book, "/docs/");
        let policy = page.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(
            policy.ends_with(
                "script-src 'self' 'sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU='"
            )
        );
        for name in [
            "../outside.html",
            "%2e%2e/outside.html",
            outside.to_str().unwrap(),
            "none.html",
        ] {
            assert_eq!(
                file(&book, &format!("/docs/{name}")).status(),
                StatusCode::NOT_FOUND
            );
        }
    }
}
