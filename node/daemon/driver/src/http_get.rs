//! An HTTP GET request to a local task, with a size limit.

use axum::body::Body;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// Requests `path`. Returns `None` on failure or if the body exceeds `most` bytes. The caller must apply a timeout.
pub(crate) async fn get(stream: TcpStream, path: &str, most: usize) -> Option<(StatusCode, Bytes)> {
    let (mut sender, link) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .ok()?;
    let request = Request::get(path)
        .header(header::HOST, "localhost")
        .header(header::ACCEPT, "*/*")
        .body(Body::empty())
        .ok()?;
    let answer = async {
        let answer = sender.send_request(request).await.ok()?;
        let status = answer.status();
        let body = Body::new(answer.into_body());
        let body = axum::body::to_bytes(body, most).await.ok()?;
        Some((status, body))
    };
    // Drive the connection until the response is read, and then drop it. The connection may end first without an error,
    // if the server responds and closes immediately.
    let driven = async {
        let _ = link.await;
        std::future::pending().await
    };
    tokio::select! {
        answer = answer => answer,
        never = driven => never,
    }
}
