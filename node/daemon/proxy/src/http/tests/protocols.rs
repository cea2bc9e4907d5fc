//! HTTP/2, and the details of HTTP/1.

use axum::body::Body;
use futures::channel::mpsc;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use starling_wire::route::Protocol;

use super::*;

async fn http2_client(at: SocketAddr) -> SendRequest<Body> {
    let stream = TokioIo::new(TcpStream::connect(at).await.unwrap());
    let (sender, link) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(link);
    sender
}

#[tokio::test]
async fn an_http2_client_reaches_an_http1_task() {
    let (at, _) = serve(&[task(echo_head).await]).await;
    let request = Request::get("http://app/x").header("cookie", "a=1");
    let request = request.header("cookie", "b=2").body(Body::empty()).unwrap();
    let response = http2_client(at).await.send_request(request).await.unwrap();
    let head = response.into_body().collect().await.unwrap().to_bytes();
    let head = String::from_utf8_lossy(&head);
    for text in [
        "GET /x HTTP/1.1\r\n",
        "host: app\r\n",
        "cookie: a=1; b=2\r\n",
    ] {
        assert!(head.contains(text), "{head}");
    }
}

#[tokio::test]
async fn grpc_streams_in_both_directions_and_ends_with_trailers() {
    let echo = |stream: TcpStream| async move {
        let service = service_fn(|request: Request<Incoming>| async {
            assert!(request.uri() == "http://app/echo" && request.headers()["te"] == "trailers");
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            let body = request
                .into_body()
                .with_trailers(async { Some(Ok(trailers)) });
            Ok::<_, !>(Response::new(body))
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    };
    let mut grpc = route("app=80");
    grpc.options.protocol = Protocol::H2c;
    let at = serve_routes(task(echo).await, vec![grpc]).await;
    let (messages, body) = mpsc::unbounded::<Result<Frame<Bytes>, !>>();
    let request = Request::post("http://app/echo").header("te", "trailers");
    let request = request.header("content-type", "application/grpc");
    let request = request.body(Body::new(StreamBody::new(body))).unwrap();
    let response = http2_client(at).await.send_request(request).await.unwrap();
    let mut body = response.into_body();
    for message in ["one", "two"] {
        messages
            .unbounded_send(Ok(Frame::data(message.into())))
            .unwrap();
        let frame = body.frame().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), message);
    }
    drop(messages);
    assert_eq!(
        body.collect().await.unwrap().trailers().unwrap()["grpc-status"],
        "0"
    );
}

#[tokio::test]
async fn expect_chunked_get_and_http10_responses_are_forwarded() {
    let decides = |mut stream: TcpStream| async move {
        let head = until(&mut stream, "\r\n\r\n").await;
        assert!(head.contains("expect: 100-continue"), "{head}");
        stream
            .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")
            .await
            .unwrap();
        until(&mut stream, "body\r\n0\r\n\r\n").await;
        let headers = "x: y\r\n".repeat(120);
        let response = format!("HTTP/1.0 200 OK\r\n{headers}\r\nstored");
        stream.write_all(response.as_bytes()).await.unwrap();
    };
    let (at, _) = serve(&[task(decides).await]).await;
    let mut client = TcpStream::connect(at).await.unwrap();
    let head =
        "GET / HTTP/1.1\r\nhost: app\r\nexpect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    assert!(
        until(&mut client, "\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 100")
    );
    client.write_all(b"4\r\nbody\r\n0\r\n\r\n").await.unwrap();
    let head = until(&mut client, "\r\n\r\n").await;
    assert!(
        head.starts_with("HTTP/1.1 200") && head.contains("chunked"),
        "{head}"
    );
}
