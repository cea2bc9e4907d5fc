//! Traffic that is not quite valid: the ordinary forms pass, and ambiguous framing does not.

use super::*;

async fn exchange(at: SocketAddr, request: &str, end: &str) -> String {
    let mut client = TcpStream::connect(at).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    until(&mut client, end).await
}

#[tokio::test]
async fn sloppy_responses_are_repaired() {
    for (rest, expected) in [
        (
            "policy: a;\n    b\r\ncontent-length: 4\r\n\r\nbody",
            "policy: a; b\r\n",
        ),
        (
            "policy : a\r\ncontent-length: 4\r\n\r\nbody",
            "policy: a\r\n",
        ),
        (
            "content-length: 2\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
            "chunked",
        ),
    ] {
        let task = task(move |mut stream| async move {
            until(&mut stream, "\r\n\r\n").await;
            stream
                .write_all(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes())
                .await
                .unwrap();
        });
        let (at, _) = serve(&[task.await]).await;
        let response = exchange(at, "GET / HTTP/1.1\r\nhost: app\r\n\r\n", "body").await;
        assert!(
            response.starts_with("HTTP/1.1 200") && response.contains(expected),
            "{response}"
        );
    }
}

#[tokio::test]
async fn raw_queries_are_encoded_on_every_request_and_bodies_are_left_alone() {
    const BODY: &str = "GET /?a=\"b\" end";
    let task = task(async |mut stream| {
        let mut request = until(&mut stream, "\r\n\r\n").await;
        request += &until(&mut stream, "end").await;
        let head = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            request.len()
        );
        stream
            .write_all((head + &request).as_bytes())
            .await
            .unwrap();
    });
    let mut client = TcpStream::connect(serve(&[task.await]).await.0)
        .await
        .unwrap();
    for (sent, seen) in [
        ("a={\"b\":1}&~", "a={%22b%22:1}&~"),
        ("a={~b~:1}", "a={~b~:1}"),
        ("a=<b>", "a=%3Cb%3E"),
    ] {
        let head = format!(
            "POST /x?{sent} HTTP/1.1\r\nhost: app\r\ncontent-length: {}\r\n\r\n",
            BODY.len()
        );
        for part in [&head[..10], &head[10..], BODY] {
            client.write_all(part.as_bytes()).await.unwrap();
        }
        let echo = until(&mut client, " end").await;
        assert!(
            echo.contains(&format!("POST /x?{seen} ")) && echo.ends_with(BODY),
            "{echo}"
        );
    }
}

#[tokio::test]
async fn requests_with_ambiguous_framing_are_refused() {
    let (at, _) = serve(&[task(echo_head).await]).await;
    for framing in [
        "content-length: 1\r\ncontent-length: 2",
        "content-length : 1",
        "transfer-encoding:\r\n chunked",
        "transfer-encoding: chunked, identity",
    ] {
        let status = exchange(
            at,
            &format!("POST / HTTP/1.1\r\nhost: app\r\n{framing}\r\n\r\n"),
            "\r\n",
        )
        .await;
        assert!(status.starts_with("HTTP/1.1 400"), "{framing}: {status}");
    }
}

#[tokio::test]
async fn a_task_learns_the_clients_address_and_port() {
    let (at, _) = serve(&[task(echo_head).await]).await;
    for (host, port) in [("app", 80), ("app:8080", 8080)] {
        let mut client = TcpStream::connect(at).await.unwrap();
        let request = format!(
            "GET / HTTP/1.1\r\nhost: {host}\r\nx-real-ip: 10.9.9.9\r\nx-forwarded-port: 1\r\n\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        until(&mut client, "\r\n\r\n").await;
        let echo = until(&mut client, "\r\n\r\n").await;
        assert!(
            echo.contains("x-real-ip: 127.0.0.1\r\n")
                && echo.contains(&format!("x-forwarded-port: {port}\r\n")),
            "{echo}"
        );
    }
}

#[tokio::test]
async fn a_refusal_leads_to_the_sign_in_page() {
    let server = task(async |mut stream| {
        assert!(
            until(&mut stream, "\r\n\r\n")
                .await
                .starts_with("GET /verify ")
        );
        stream
            .write_all(b"HTTP/1.1 401 No\r\ncontent-length: 0\r\n\r\n")
            .await
            .unwrap();
    });
    let mut routes = vec![route("app=80")];
    routes[0].options.forward_auth.get_or_insert_default().url = format!(
        "http://{}/verify#signin=https://login?rm=$request_method",
        server.await
    );
    let at = serve_routes(task(echo_head).await, routes).await;
    let response = exchange(
        at,
        "GET /a?b&$host HTTP/1.1\r\nhost: app\r\n\r\n",
        "\r\n\r\n",
    )
    .await;
    let location = "location: https://login?rm=GET&rd=http://app%2Fa%3Fb%26%24host\r\n";
    assert!(
        response.starts_with("HTTP/1.1 302") && response.contains(location),
        "{response}"
    );
}
