//! Roles, TLS and audit records, with a fake membership log.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use starling_api::authority::{Authority, Pending, Proof};
use starling_api::{
    AddUser, AddedUser, Answer, ApiNode, AuditQuery, AuditRecord, Credential, CredentialKind,
    UserRole, UserView,
};
use starling_types::NodeId;

use super::*;

/// Accepts one token, of a viewer or of a deployer of `shop`.
struct FakeAuthority {
    node: ApiNode,
    token: Credential,
    role: UserRole,
    is_worker: AtomicBool,
    is_revoked: AtomicBool,
    records: Mutex<Vec<AuditRecord>>,
}

fn unused<T: Send + 'static>() -> Pending<'static, T> {
    std::future::ready(Err(ApiError::internal("not implemented by the fake"))).boxed()
}

impl Authority for FakeAuthority {
    fn is_admin_node(&self) -> bool {
        !self.is_worker.load(Ordering::SeqCst)
    }

    fn authenticate(&self, proof: &Proof) -> Option<UserView> {
        let mut user = UserView {
            name: "alice".into(),
            kind: CredentialKind::Token,
            ..UserView::default()
        };
        (user.access.role, user.access.projects) = (self.role, vec!["shop".into()]);
        let matches = matches!(proof, Proof::TokenHash(hash) if hash[..] == Sha256::digest(self.token.secret())[..]);
        (matches && !self.is_revoked.load(Ordering::SeqCst)).then_some(user)
    }

    fn record(&self, record: AuditRecord) {
        self.records.lock().push(record);
    }

    fn api_nodes(&self, _: &[&str]) -> Vec<ApiNode> {
        Vec::from_iter(self.is_admin_node().then(|| self.node.clone()))
    }

    fn users(&self) -> Vec<UserView> {
        Vec::new()
    }

    fn add_user(&self, _: AddUser) -> Pending<'_, AddedUser> {
        unused()
    }

    fn remove_user(&self, _: String) -> Pending<'_, UserView> {
        unused()
    }

    fn register_key(&self, _: [u8; 32], _: [u8; 32]) -> Pending<'_, UserView> {
        unused()
    }

    fn audit(&self, _: AuditQuery) -> Pending<'_, Answer<AuditRecord>> {
        unused()
    }
}

async fn server_of(role: UserRole) -> (Server, Arc<FakeAuthority>) {
    let directory = tempfile::tempdir().unwrap();
    let config = HttpConfig {
        data_dir: directory.path().to_owned(),
        tcp: Some("127.0.0.1:0".parse().unwrap()),
    };
    let mut listeners = Listeners::open(&config).await.unwrap();
    let key = Credential::generate(CredentialKind::Key, &[]).unwrap();
    listeners
        .enable_tls(key.secret(), vec!["attic".into()])
        .unwrap();
    let tcp = listeners.tcp_addr().unwrap().to_string();
    let node = ApiNode::new(
        NodeId(key.public_key().unwrap()).to_string(),
        vec![tcp.clone()],
    );
    let authority = Arc::new(FakeAuthority {
        token: Credential::generate(CredentialKind::Token, std::slice::from_ref(&node)).unwrap(),
        node,
        role,
        is_worker: AtomicBool::default(),
        is_revoked: AtomicBool::default(),
        records: Mutex::default(),
    });
    let client = Client::unix(listeners.socket());
    let (backend, stop) = (Arc::new(FakeBackend::default()), CancellationToken::new());
    let serving = listeners.serve_users(backend.clone(), Some(authority.clone()), stop.clone());
    let serving = tokio::spawn(serving);
    let server = Server {
        directory,
        backend,
        stop,
        serving,
        client,
        tcp,
    };
    (server, authority)
}

/// Requests every route with a token, and returns those that the guard lets pass.
async fn permitted(server: &Server, token: &str) -> Vec<String> {
    let document: serde_json::Value = serde_json::from_str(OPENAPI).unwrap();
    let mut permitted = Vec::new();
    for (template, methods) in document["paths"].as_object().unwrap() {
        for method in methods
            .as_object()
            .unwrap()
            .keys()
            .map(|it| it.to_uppercase())
        {
            let id = match template.split('/').nth(2) {
                Some("tasks") => format!("{JOB}.0"),
                Some("nodes") => samples::node().name,
                _ => JOB.to_string(),
            };
            let path = template.replace("{id}", &id).replace(['{', '}'], "");
            let mut stream = tokio::net::TcpStream::connect(&server.tcp).await.unwrap();
            let head = format!(
                "{method} {path} HTTP/1.1\r\nHost: attic\r\nAuthorization: Bearer {token}\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.unwrap();
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.unwrap();
            if !status.ends_with(b"403") && !status.ends_with(b"401") {
                permitted.push(format!("{method} {template}"));
            }
        }
    }
    permitted
}

/// Omits the reads that show no files, values or credentials, and the caller's own sessions.
fn sensitive(mut routes: Vec<String>) -> Vec<String> {
    let words = [
        "/file", "/results", "/content", "/chunks", "/token", "/users", "/audit",
    ];
    routes.retain(|it| !it.starts_with("GET ") || words.iter().any(|word| it.contains(word)));
    routes.retain(|it| it != "POST /v1/estimate" && !it.contains("/v1/sessions"));
    routes
}

#[tokio::test]
async fn a_viewer_can_only_read_and_a_revoked_one_cannot() {
    let (server, authority) = server_of(UserRole::Viewer).await;
    let routes = permitted(&server, &authority.token.reveal()).await;
    assert!(routes.iter().any(|route| route == "GET /v1/jobs/{id}/logs"));
    assert_eq!(sensitive(routes), [""; 0]);
    authority.is_revoked.store(true, Ordering::SeqCst);
    assert_eq!(permitted(&server, &authority.token.reveal()).await, [""; 0]);
}

/// Sends a request on a new connection, and returns the connection.
async fn send(server: &Server, route: &str, token: &str, body: &str) -> tokio::net::TcpStream {
    let mut stream = tokio::net::TcpStream::connect(&server.tcp).await.unwrap();
    let length = body.len();
    let head = format!(
        "{route} HTTP/1.0\r\nHost: attic\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}"
    );
    stream
        .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
        .await
        .unwrap();
    stream
}

#[tokio::test]
async fn a_session_has_its_users_role_and_ends_when_either_is_revoked() {
    let (server, authority) = server_of(UserRole::Viewer).await;
    let ask = async |route: &str, token: &str, body: &str| {
        let mut answer = String::new();
        send(&server, route, token, body)
            .await
            .read_to_string(&mut answer)
            .await
            .unwrap();
        serde_json::from_str::<serde_json::Value>(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    let sign_in = async |token: &str| {
        let answer = ask("POST /v1/sessions", token, "{}").await;
        let text = |pointer| {
            answer
                .pointer(pointer)
                .unwrap()
                .as_str()
                .unwrap()
                .to_owned()
        };
        (
            text("/token"),
            format!("DELETE /v1/sessions/{}", text("/session/id")),
        )
    };
    let code = async |route: &str, token: &str| ask(route, token, "{}").await["code"].take();
    let listed = async |token: &str| {
        ask("GET /v1/sessions", token, "").await["items"]
            .as_array()
            .unwrap()
            .len()
    };

    let link = Client::tls(authority.token.clone(), None, |_| {})
        .sign_in_link()
        .await
        .unwrap();
    assert_eq!(link.address, server.tcp);
    let link = &link.token;
    assert_eq!(code("GET /v1/jobs", link).await, codes::FORBIDDEN);
    let (first, end_first) = sign_in(link).await;
    assert_eq!(code("POST /v1/sessions", link).await, codes::UNAUTHORIZED);
    assert_eq!(code("POST /v1/sessions", &first).await, codes::FORBIDDEN);
    assert_eq!(sensitive(permitted(&server, &first).await), [""; 0]);

    let token = std::fs::read_to_string(server.directory.path().join("api.token")).unwrap();
    let (admin, end_admin) = sign_in(token.trim()).await;
    let (second, _) = sign_in(&authority.token.reveal()).await;
    assert_eq!((listed(&first).await, listed(&admin).await), (2, 3));
    assert_eq!(code(&end_admin, &first).await, codes::NOT_FOUND);

    let mut events = send(&server, "GET /v1/events?follow=true", &first, "").await;
    events.read_u8().await.unwrap();
    assert_eq!(ask(&end_first, &admin, "").await["user"], "alice");
    let closed = tokio::time::timeout(Duration::from_secs(30), events.read_to_end(&mut Vec::new()))
        .await
        .is_ok();
    assert!(closed, "the stream of an ended session stays open");
    assert_eq!(code("GET /v1/jobs", &first).await, codes::UNAUTHORIZED);

    assert_eq!(listed(&second).await, 1);
    authority.is_revoked.store(true, Ordering::SeqCst);
    assert_eq!(code("GET /v1/jobs", &second).await, codes::UNAUTHORIZED);
    assert_eq!(listed(&admin).await, 1);
}

#[tokio::test]
async fn a_stored_session_reopens_the_listener_and_ends_with_the_nodes_token() {
    let (directory, port) = (tempfile::tempdir().unwrap(), starling_testing::free_port());
    let (token, session) = ("the-token-of-this-node", "starling-session_a");
    let hash = |text: &str| Sha256::digest(text).to_vec();
    let view = serde_json::json!({"id": "a", "user": "token:api", "client": "", "from": "", "created_at_ms": 0, "expires_at_ms": u64::MAX, "current": false});
    let stored = serde_json::json!({"listener": format!("127.0.0.1:{port}"), "sessions": [{"hash": hash(session), "issuer": {"node": hash(token)}, "view": view}]});
    std::fs::write(directory.path().join("sessions.json"), stored.to_string()).unwrap();
    for (token, is_valid) in [(token, true), ("another-token-of-this-node", false)] {
        std::fs::write(directory.path().join("api.token"), token).unwrap();
        let config = HttpConfig {
            data_dir: directory.path().to_owned(),
            tcp: None,
        };
        let (listeners, stop) = (
            Listeners::open(&config).await.unwrap(),
            CancellationToken::new(),
        );
        let local = Client::unix(listeners.socket());
        let serving = tokio::spawn(listeners.serve(Arc::new(FakeBackend::default()), stop.clone()));
        local.health().await.unwrap();
        let (addr, token) = (format!("127.0.0.1:{port}"), Some(session.to_owned()));
        let health = Client::new(starling_api::Target::Tcp { addr, token })
            .health()
            .await;
        match is_valid {
            true => drop(health.unwrap()),
            false => assert_eq!(refused(health).code, codes::UNAUTHORIZED),
        }
        stop.cancel();
        serving.await.unwrap();
    }
}

#[tokio::test]
async fn a_deployer_cannot_use_the_objects_of_another_project() {
    let (server, authority) = server_of(UserRole::Deployer).await;
    let routes = permitted(&server, &authority.token.reveal()).await;
    assert!(!routes.iter().any(|route| route.ends_with("/logs")));
    let routes = sensitive(routes);
    assert!(routes.iter().any(|route| route == "POST /v1/jobs"));
    // These take their object from the body or from a secret ID.
    let open = [
        "/content",
        "/chunks",
        "/exec/",
        "/secrets/",
        "/check",
        "/images/",
        "/plan",
        "/apply",
    ];
    let is_open = |it: &String| it == "POST /v1/jobs" || open.iter().any(|word| it.contains(word));
    assert!(routes.iter().all(is_open), "{routes:?}");
}

#[tokio::test]
async fn a_worker_changes_only_itself_and_the_refusal_is_recorded() {
    let (server, authority) = server_of(UserRole::Viewer).await;
    authority.is_worker.store(true, Ordering::SeqCst);
    let error = refused(server.client.stop_job("web").await);
    assert!(error.remedy.unwrap().contains("on an admin node"));
    let record = authority.records.lock().remove(0);
    assert!(record.user.starts_with("unix:"), "{record:?}");
    assert_eq!(
        [record.action, record.object, record.result],
        ["stop job", "web", "forbidden"]
    );
    let token = std::fs::read_to_string(server.directory.path().join("api.token")).unwrap();
    let routes = sensitive(permitted(&server, token.trim()).await);
    assert_eq!(
        routes,
        ["drain", "leave", "undrain"].map(|it| format!("POST /v1/nodes/{{id}}/{it}"))
    );
}

#[tokio::test]
async fn a_client_skips_unknown_keys_and_former_admins() {
    let (_first, first) = server_of(UserRole::Viewer).await;
    let (stranger, other) = server_of(UserRole::Viewer).await;
    let error = Client::tls(first.token.clone(), Some(stranger.tcp.clone()), |_| {})
        .health()
        .await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("not that of a known admin node"), "{error}");

    // The second node is at the stranger's address, and the first node's log does not list it.
    let former = format!(
        "{},{}@{}",
        first.token.reveal(),
        other.node.id,
        stranger.tcp
    );
    let (sender, updates) = std::sync::mpsc::channel();
    let on_update = move |updated: &Credential| sender.send(updated.clone()).unwrap();
    Client::tls(former.parse().unwrap(), None, on_update)
        .health()
        .await
        .unwrap();
    assert_eq!(updates.try_recv().unwrap(), first.token);

    let client = Client::tls(first.token.clone(), None, |_| {});
    let avoiding = client.avoiding(&first.node.id).health().await;
    assert!(avoiding.unwrap_err().is_no_daemon());

    first.is_worker.store(true, Ordering::SeqCst);
    let error = Client::tls(first.token.clone(), None, |_| {})
        .health()
        .await;
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("no longer an admin node")
    );
}

#[tokio::test]
async fn idle_connections_give_way_to_newer_ones_and_a_user_keeps_its_own() {
    let (server, authority) = server_of(UserRole::Viewer).await;
    let connect = async || tokio::net::TcpStream::connect(&server.tcp).await.unwrap();
    let token = authority.token.reveal();
    let request =
        format!("HEAD /healthz HTTP/1.1\r\nHost: attic\r\nAuthorization: Bearer {token}\r\n\r\n");
    let ask = async |stream: &mut tokio::net::TcpStream| {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
    };
    let mut user = connect().await;
    ask(&mut user).await;
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(connect().await);
    }
    for oldest in &mut idle[..300 - 256] {
        assert!(oldest.read_u8().await.is_err());
    }
    // A timeout would have closed these too.
    ask(&mut idle[300 - 256]).await;
    ask(&mut user).await;
    ask(&mut connect().await).await;
}

#[tokio::test]
async fn refused_plans_are_recorded() {
    let (_server, authority) = server_of(UserRole::Deployer).await;
    let client = Client::tls(authority.token.clone(), None, |_| {});
    let service = |keys: &str| format!("services: {{a: {{image: a, {keys}}}}}");
    for (project, keys, code) in [
        ("shop", "privileged: true", codes::FORBIDDEN),
        ("bank", "", codes::FORBIDDEN),
        ("shop", "nonsense: 1", codes::INVALID),
    ] {
        let mut request = starling_api::DeployRequest::new(service(keys));
        request.project = Some(project.into());
        assert_eq!(refused(client.plan(&request).await).code, code, "{keys}");
        let record = authority.records.lock().pop().unwrap();
        assert_eq!(
            [record.action, record.object, record.result],
            ["plan file", project, code]
        );
    }
}

#[tokio::test]
async fn a_short_declaration_cannot_become_many_jobs() {
    let server = server().await;
    for route in ["check", "projects/shop/declared"] {
        let head = format!("POST /v1/{route} HTTP/1.1\r\nHost: localhost");
        let body = format!(r#"{{"jobs": [{}{{}}]}}"#, "{},".repeat(100_000));
        let (status, body) = raw(&server, &head, &body).await;
        assert!(status == 413 && body.contains("too many jobs"), "{body}");
    }
}
