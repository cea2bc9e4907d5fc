//! Reuse of connections to tasks.

use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

/// Starts a server for a task that keeps its connections open, and responds with `CONNECTION.REQUEST;` by number. It
/// closes a connection instead of responding to its request number `limit`.
async fn serve_counter(limit: u32) -> SocketAddr {
    let connections = Arc::new(AtomicU32::new(0));
    let answer = move |mut stream: TcpStream| {
        let connection = connections.fetch_add(1, Ordering::Relaxed);
        async move {
            for request in 0.. {
                if stream.peek(&mut [0]).await.unwrap_or(0) == 0 || request == limit {
                    return;
                }
                let head = until(&mut stream, "\r\n\r\n").await;
                if head.contains("content-length: 2\r\n") {
                    until(&mut stream, "hi").await;
                }
                let body = format!("{connection}.{request};");
                let rest = match head.split(' ').nth(1).unwrap() {
                    "/chunked" => {
                        format!("transfer-encoding: chunked\r\n\r\n4\r\n{body}\r\n0\r\n\r\n")
                    }
                    "/partial" => format!("content-length: 9\r\n\r\n{body}"),
                    "/surplus" => {
                        format!("content-length: 4\r\n\r\n{body}HTTP/1.1 200 OK\r\n\r\n9.9;")
                    }
                    _ => format!("content-length: 4\r\n\r\n{body}"),
                };
                let response = format!("HTTP/1.1 200 OK\r\n{rest}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }
    };
    serve(&[task(answer).await]).await.0
}

/// Sends each request from a new client, and returns the numbers in the responses.
async fn numbers(address: SocketAddr, requests: &[(&str, &str)]) -> String {
    let mut all = String::new();
    for (line, header) in requests {
        let mut client = TcpStream::connect(address).await.unwrap();
        let request = format!("{line} HTTP/1.1\r\nhost: app\r\n{header}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let response = until(&mut client, ";").await;
        if line.ends_with("/chunked") {
            until(&mut client, "0\r\n\r\n").await;
        }
        all += &response[response.len() - 4..];
    }
    all
}

#[tokio::test]
async fn only_repeatable_requests_without_connection_state_share_a_connection() {
    let requests = [
        ("GET /", ""),
        ("GET /chunked", ""),
        ("POST /", "content-length: 0\r\n"),
        ("GET /", "authorization: NTLM abc\r\n"),
        ("GET /", "authorization: Bearer abc\r\n"),
    ];
    let served = numbers(serve_counter(u32::MAX).await, &requests).await;
    assert_eq!(served, "0.0;0.1;1.0;2.0;0.2;");
}

#[tokio::test]
async fn a_request_is_repeated_if_the_task_closes_an_idle_connection() {
    let served = numbers(serve_counter(1).await, &[("GET /", ""); 4]).await;
    assert_eq!(served, "0.0;1.0;2.0;3.0;");
}

#[tokio::test]
async fn a_connection_with_an_incomplete_or_surplus_response_is_not_reused() {
    let requests = [("GET /partial", ""), ("GET /surplus", ""), ("GET /", "")];
    let served = numbers(serve_counter(u32::MAX).await, &requests).await;
    assert_eq!(served, "0.0;1.0;2.0;");
}

const POST: &str = "POST / HTTP/1.1\r\nhost: app\r\ncontent-length: 2\r\n\r\nhi";

async fn number(client: &mut TcpStream, request: &str) -> String {
    client.write_all(request.as_bytes()).await.unwrap();
    let response = until(client, ";").await;
    response[response.len() - 4..].to_owned()
}

#[tokio::test]
async fn a_connection_that_has_carried_a_body_serves_only_its_own_client() {
    let address = serve_counter(u32::MAX).await;
    let mut one = TcpStream::connect(address).await.unwrap();
    let mut other = TcpStream::connect(address).await.unwrap();
    assert_eq!(number(&mut one, POST).await, "0.0;");
    assert_eq!(number(&mut other, POST).await, "1.0;");
    assert_eq!(number(&mut one, POST).await, "0.1;");
    assert_eq!(numbers(address, &[("GET /", "")]).await, "2.0;");
}

#[tokio::test]
async fn a_body_that_arrives_in_parts_is_forwarded_whole() {
    let task = task(async |mut stream: TcpStream| {
        assert!(
            until(&mut stream, "\r\n\r\nh")
                .await
                .contains("content-length: 2\r\n")
        );
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let rest = until(&mut stream, "i").await;
        stream.write_all(rest.as_bytes()).await.unwrap();
    });
    let mut client = TcpStream::connect(serve(&[task.await]).await.0)
        .await
        .unwrap();
    let (first, rest) = POST.as_bytes().split_at(POST.len() - 1);
    client.write_all(first).await.unwrap();
    assert!(until(&mut client, "\r\n\r\n").await.contains("200 OK"));
    client.write_all(rest).await.unwrap();
    assert_eq!(until(&mut client, "i").await, "i");
}

#[tokio::test]
async fn a_post_is_not_repeated_if_the_task_closes_its_connection() {
    let mut client = TcpStream::connect(serve_counter(1).await).await.unwrap();
    assert_eq!(number(&mut client, POST).await, "0.0;");
    client.write_all(POST.as_bytes()).await.unwrap();
    assert!(until(&mut client, "\r\n").await.contains("502"));
}

#[tokio::test]
async fn a_draining_server_answers_the_next_request_and_then_closes() {
    let answer = |mut stream: TcpStream| async move {
        until(&mut stream, "\r\n\r\n").await;
        let response = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 4\r\n\r\n0.0;";
        stream.write_all(response.as_bytes()).await.unwrap();
    };
    let site = Tasks {
        addresses: Mutex::new([task(answer).await].into()),
        routes: vec![route("app=80")],
        ..Tasks::default()
    };
    let (draining, get) = (site.draining.clone(), "GET / HTTP/1.1\r\nhost: app\r\n\r\n");
    let address = start(site).await;
    let mut new = TcpStream::connect(address).await.unwrap();
    let mut used = TcpStream::connect(address).await.unwrap();
    number(&mut used, get).await;
    draining.cancel();
    tokio::task::yield_now().await;
    for client in [&mut new, &mut used] {
        client.write_all(get.as_bytes()).await.unwrap();
        assert!(until(client, ";").await.contains("connection: close"));
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }
}
