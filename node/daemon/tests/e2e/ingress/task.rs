//! The HTTP server that the ingress tests run as their task. It responds with its node and the request it received.

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::{CONNECTION, UPGRADE};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// The environment variable with the port, unless the port is dynamic.
pub(super) const PORT: &str = "INGRESS_TEST_PORT";
/// A path whose requests take 0.3 seconds.
pub(super) const SLOW: &str = "/slow";

/// Responds with the node name and URI, then one line per request header.
async fn answer(mut request: Request) -> Response {
    if request.headers().contains_key(UPGRADE) {
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let mut stream = TokioIo::new(upgraded.await.unwrap());
            let mut piece = [0; 64];
            while let Ok(length @ 1..) = stream.read(&mut piece).await {
                piece[..length].make_ascii_uppercase();
                stream.write_all(&piece[..length]).await.unwrap();
            }
        });
        let head = [(CONNECTION, "upgrade"), (UPGRADE, "shout")];
        return (StatusCode::SWITCHING_PROTOCOLS, head).into_response();
    }
    if request.uri().path() == SLOW {
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    }
    let node = std::env::var("STARLING_NODE").unwrap_or_default();
    let mut text = format!("{node} {}\n", request.uri());
    for (name, value) in request.headers() {
        text += &format!("{name}: {}\n", value.to_str().unwrap_or_default());
    }
    text.into_response()
}

#[tokio::test]
#[ignore = "is run by tasks of other tests"]
async fn answers() {
    // The variable is unset if this is run as an ordinary ignored test.
    let Ok(port) = std::env::var(PORT).or_else(|_| std::env::var("STARLING_PORT")) else {
        return;
    };
    let address = format!("127.0.0.1:{port}");
    let listener = TcpListener::bind(address).await.unwrap();
    let router = Router::new().fallback(answer);
    axum::serve(listener, router).await.unwrap();
}
