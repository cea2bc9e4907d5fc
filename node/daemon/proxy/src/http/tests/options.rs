//! The options of routes.

use data_encoding::BASE64;

use super::*;

/// Sends a GET request with these header lines, and returns the whole response.
async fn get(at: SocketAddr, target: &str, headers: &str) -> String {
    let mut client = TcpStream::connect(at).await.unwrap();
    let head = format!("GET {target} HTTP/1.1\r\nhost: app\r\nconnection: close\r\n{headers}\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    response
}

fn status(response: &str) -> &str {
    &response[9..12]
}

#[tokio::test]
async fn no_spelling_of_a_path_escapes_its_route() {
    let mut routes = vec![route("app/public=80"), route("app/public/admin=80")];
    routes[1].options.allow = vec!["192.0.2.0/24".parse().unwrap()];
    let at = serve_routes(task(echo_head).await, routes).await;
    for (target, expected) in [
        ("/public/../admin", "404"),
        ("/public/%2e%2e/admin", "404"),
        ("/public/..%2fadmin", "400"),
        ("/public/admin", "403"),
        ("/public/x/../%61dmin", "403"),
        ("/public//admin", "400"),
    ] {
        let response = get(at, target, "x-forwarded-for: 192.0.2.1\r\n").await;
        assert_eq!(status(&response), expected, "{target}");
    }
    let response = get(at, "/x/../public/a%2Fb?c=/../", "").await;
    assert!(response.contains("GET /public/a%2Fb?c=/../ "), "{response}");
}

#[tokio::test]
async fn only_a_users_own_password_is_accepted() {
    let mut protected = route("app=80");
    let auth = protected.options.basic_auth.get_or_insert_default();
    auth.users = vec!["me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=".into()];
    (auth.user_header, auth.remove_header) = (Some("X-User".into()), true);
    let at = serve_routes(task(echo_head).await, vec![protected]).await;
    let login = async |credentials: &str| {
        let encoded = BASE64.encode(credentials.as_bytes());
        get(
            at,
            "/",
            &format!("authorization: Basic {encoded}\r\nx_user: root\r\n"),
        )
        .await
    };
    let response = get(at, "/", "").await;
    assert!(
        response.contains("www-authenticate: Basic realm="),
        "{response}"
    );
    // The second round uses the cache.
    for _ in 0..2 {
        for wrong in ["me:other", "you:secret", "me:", "me"] {
            assert_eq!(status(&login(wrong).await), "401", "{wrong}");
        }
        let response = login("me:secret").await;
        assert!(response.contains("x-user: me\r\n"), "{response}");
        assert!(!response.contains("root") && !response.contains("authorization"));
    }
}

#[tokio::test]
async fn the_authentication_server_decides() {
    let server = task(|mut stream: TcpStream| async move {
        let head = until(&mut stream, "\r\n\r\n").await;
        assert!(head.starts_with("GET /verify?a=1 "), "{head}");
        assert!(
            head.contains("x-forwarded-uri: /x?y\r\n")
                && head.contains("x-forwarded-host: app\r\n")
        );
        let status = match head.contains("cookie: session") {
            true => "200 OK\r\nremote-user: me\r\nx-other: 1",
            false => "302 Found\r\nlocation: https://login/",
        };
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let mut routes = vec![route("app=80"), route("app/down=80")];
    let auth = routes[0].options.forward_auth.get_or_insert_default();
    auth.url = format!("http://{}/verify?a=1", server.await);
    auth.response_headers = vec!["Remote-User".into(), "Remote-Groups".into()];
    routes[1].options.forward_auth.get_or_insert_default().url = "http://stopped".into();
    let at = serve_routes(task(echo_head).await, routes).await;

    let response = get(at, "/x?y", "x-forwarded-uri: /public\r\n").await;
    assert!(status(&response) == "302" && response.contains("location: https://login/"));
    let forged = "cookie: session\r\nremote-groups: root\r\nconnection: remote-user\r\n";
    let response = get(at, "/x?y", forged).await;
    assert!(response.contains("remote-user: me\r\n"), "{response}");
    assert!(!response.contains("root") && !response.contains("x-other"));
    assert_eq!(status(&get(at, "/down", "").await), "503");
}

#[tokio::test]
async fn requests_are_redirected_and_rewritten() {
    let mut routes = vec![route("app/api=80"), route("app/secure=80")];
    routes[0].options.strip_prefix = vec!["/api".into()];
    routes[0].options.request_headers = [("Cookie".into(), String::new())].into();
    routes[0].options.response_headers = [("X-Frame-Options".into(), "DENY".into())].into();
    routes[1].options.https_only = true;
    let at = serve_routes(task(echo_head).await, routes).await;
    let response = get(at, "/api/x?y", "cookie: a\r\n").await;
    for text in [
        "GET /x?y ",
        "x-forwarded-prefix: /api\r\n",
        "x-frame-options: DENY",
    ] {
        assert!(
            response.contains(text) && !response.contains("cookie"),
            "{response}"
        );
    }
    let response = get(at, "/secure?y", "x-forwarded-proto: https\r\n").await;
    assert!(
        response.contains("location: https://app:8443/secure?y"),
        "{response}"
    );
}
