//! A minimal ACME certificate authority. It requests the challenge response from every ingress node, and signs only if
//! all respond correctly.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use axum::extract::{Path as Segment, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::Listener;
use axum::{Json, Router};
use data_encoding::BASE64URL_NOPAD;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair,
};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::client::{ask, get as visit};

/// Prefix of each order's challenge token.
const TOKEN: &str = "open-sesame";

struct Order {
    host: String,
    account: usize,
    status: &'static str,
    certificate: Option<String>,
    replaces: Value,
}

struct Shared {
    url: String,
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
    /// The ingress addresses at which challenges are validated.
    listeners: Mutex<Vec<SocketAddr>>,
    /// The thumbprints of the accounts' keys.
    accounts: Mutex<Vec<String>>,
    /// The number of accounts, from the first, that the authority has lost.
    lost: AtomicUsize,
    /// The last contact that an account has sent.
    contact: Mutex<Value>,
    /// Whether the next response with renewal information demands an immediate renewal.
    revokes: AtomicBool,
    orders: Mutex<Vec<Order>>,
}

#[derive(Clone)]
pub(super) struct Authority(Arc<Shared>);

struct Tls(TcpListener, TlsAcceptor);

impl Listener for Tls {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            if let Ok((stream, from)) = self.0.accept().await
                && let Ok(stream) = self.1.accept(stream).await
            {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Authority {
    pub(super) async fn start() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut own = CertificateParams::new(Vec::new()).unwrap();
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = own.self_signed(&key).unwrap().der().clone();
        let issuer = Issuer::new(own, key);
        let key = KeyPair::generate().unwrap();
        let mine = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let mine = mine.signed_by(&key, &issuer).unwrap().der().clone();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let tls = ServerConfig::builder_with_provider(starling_api::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![mine], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Shared {
            url: format!("https://localhost:{port}"),
            issuer,
            root,
            listeners: Mutex::default(),
            accounts: Mutex::default(),
            lost: AtomicUsize::default(),
            contact: Mutex::default(),
            revokes: AtomicBool::default(),
            orders: Mutex::default(),
        };
        let authority = Self(Arc::new(shared));
        let router = Router::new()
            .route("/directory", get(directory))
            .route("/nonce", get(nonce))
            .route("/account", post(account))
            .route("/account/{at}", post(update_account))
            .route("/renewal/{id}", get(renewal))
            .route("/order", post(order))
            .route("/order/{at}", post(show))
            .route("/asked/{at}", post(asked))
            .route("/challenge/{at}", post(challenge))
            .route("/finalize/{at}", post(finalize))
            .route("/certificate/{at}", post(certificate))
            .with_state(authority.clone());
        let listener = Tls(listener, TlsAcceptor::from(Arc::new(tls)));
        tokio::spawn(async move { axum::serve(listener, router).await });
        authority
    }

    pub(super) fn directory(&self) -> String {
        format!("{}/directory", self.0.url)
    }

    /// A root store that trusts only this authority.
    pub(super) fn trusted(&self) -> rustls::RootCertStore {
        let mut trusted = rustls::RootCertStore::empty();
        trusted.add(self.0.root.clone()).unwrap();
        trusted
    }

    /// Writes a wrapper script that starts `exe` with this authority as its only trusted root.
    pub(super) fn program(&self, dir: &Path, exe: &Path) -> PathBuf {
        use std::os::unix::fs::PermissionsExt as _;
        let (file, path) = (dir.join("authority.pem"), dir.join("up-and-trusts"));
        let root = data_encoding::BASE64_MIME.encode(&self.0.root);
        let root = format!("-----BEGIN CERTIFICATE-----\n{root}-----END CERTIFICATE-----\n");
        std::fs::write(&file, root).unwrap();
        let (file, exe) = (file.display(), exe.display());
        let text = format!("#!/bin/sh\nSSL_CERT_FILE='{file}' exec '{exe}' \"$@\"\n");
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
        path
    }

    pub(super) fn ask_at(&self, listeners: &[SocketAddr]) {
        *self.0.listeners.lock().unwrap() = listeners.to_vec();
    }

    /// The hosts of all orders so far.
    pub(super) fn ordered(&self) -> Vec<String> {
        let orders = self.0.orders.lock().unwrap();
        orders.iter().map(|order| order.host.clone()).collect()
    }

    pub(super) fn lose_accounts(&self) {
        let count = self.0.accounts.lock().unwrap().len();
        self.0.lost.store(count, Ordering::Relaxed);
    }

    pub(super) fn contact(&self) -> Value {
        self.0.contact.lock().unwrap().clone()
    }

    /// Revokes the next certificate whose renewal information is requested.
    pub(super) fn revoke_one(&self) {
        self.0.revokes.store(true, Ordering::Relaxed);
    }

    /// Whether a certificate was issued as the successor of another.
    pub(super) fn has_replaced(&self) -> bool {
        let orders = self.0.orders.lock().unwrap();
        let is_successor = |it: &Order| it.replaces.is_string() && it.certificate.is_some();
        orders.iter().any(is_successor)
    }

    fn view(&self, at: usize) -> Json<Value> {
        let (url, orders) = (&self.0.url, self.0.orders.lock().unwrap());
        let order = &orders[at];
        let mut view = json!({
            "status": order.status,
            "replaces": order.replaces,
            "identifiers": [{ "type": "dns", "value": order.host }],
            "authorizations": [format!("{url}/asked/{at}")],
            "finalize": format!("{url}/finalize/{at}"),
        });
        if order.certificate.is_some() {
            view["certificate"] = format!("{url}/certificate/{at}").into();
        }
        Json(view)
    }
}

/// Decodes one part of a signed request, without verifying the signature.
fn part(body: &str, name: &str) -> Value {
    let body: Value = serde_json::from_str(body).unwrap();
    let text = body[name].as_str().unwrap();
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).unwrap();
    serde_json::from_slice(&bytes).unwrap()
}

async fn directory(State(authority): State<Authority>) -> Json<Value> {
    let url = &authority.0.url;
    Json(json!({
        "newNonce": format!("{url}/nonce"),
        "newAccount": format!("{url}/account"),
        "newOrder": format!("{url}/order"),
        "renewalInfo": format!("{url}/renewal"),
    }))
}

async fn nonce() -> impl IntoResponse {
    [("replay-nonce", "once")]
}

async fn account(State(authority): State<Authority>, body: String) -> impl IntoResponse {
    let key = &part(&body, "protected")["jwk"];
    let of = |name: &str| key[name].as_str().unwrap().to_owned();
    let text = format!(
        r#"{{"crv":"{}","kty":"{}","x":"{}","y":"{}"}}"#,
        of("crv"),
        of("kty"),
        of("x"),
        of("y")
    );
    let mut accounts = authority.0.accounts.lock().unwrap();
    accounts.push(BASE64URL_NOPAD.encode(&Sha256::digest(text)));
    let id = format!("{}/account/{}", authority.0.url, accounts.len() - 1);
    ([("location", id)], Json(json!({ "status": "valid" })))
}

async fn update_account(State(authority): State<Authority>, body: String) -> Json<Value> {
    *authority.0.contact.lock().unwrap() = part(&body, "payload")["contact"].clone();
    Json(json!({ "status": "valid" }))
}

async fn renewal(State(authority): State<Authority>) -> Json<Value> {
    let is_revoked = authority.0.revokes.swap(false, Ordering::Relaxed);
    let year = if is_revoked { 2020 } else { 3000 };
    let [start, end] = [1, 2].map(|day| format!("{year}-01-0{day}T00:00:00Z"));
    Json(json!({ "suggestedWindow": { "start": start, "end": end } }))
}

async fn order(State(authority): State<Authority>, body: String) -> Response {
    let host = part(&body, "payload")["identifiers"][0]["value"].clone();
    let account = part(&body, "protected")["kid"].as_str().unwrap().to_owned();
    let number: usize = account.rsplit('/').next().unwrap().parse().unwrap();
    if number < authority.0.lost.load(Ordering::Relaxed) {
        let problem = json!({ "type": "urn:ietf:params:acme:error:accountDoesNotExist" });
        return (StatusCode::BAD_REQUEST, Json(problem)).into_response();
    }
    let at = {
        let mut orders = authority.0.orders.lock().unwrap();
        orders.push(Order {
            host: host.as_str().unwrap().to_owned(),
            account: number,
            replaces: part(&body, "payload")["replaces"].clone(),
            status: "pending",
            certificate: None,
        });
        orders.len() - 1
    };
    let id = format!("{}/order/{at}", authority.0.url);
    ([("location", id)], authority.view(at)).into_response()
}

async fn show(State(authority): State<Authority>, Segment(at): Segment<usize>) -> Json<Value> {
    authority.view(at)
}

fn challenge_view(url: &str, at: usize, status: &str) -> Value {
    let url = format!("{url}/challenge/{at}");
    json!({ "type": "http-01", "url": url, "token": format!("{TOKEN}-{at}"), "status": status })
}

async fn asked(State(authority): State<Authority>, Segment(at): Segment<usize>) -> Json<Value> {
    let view = authority.view(at);
    Json(json!({
        "identifier": view["identifiers"][0],
        "status": "pending",
        "challenges": [challenge_view(&authority.0.url, at, "pending")],
    }))
}

async fn challenge(State(authority): State<Authority>, Segment(at): Segment<usize>) -> Json<Value> {
    let (host, answer) = {
        let orders = authority.0.orders.lock().unwrap();
        let thumb = authority.0.accounts.lock().unwrap()[orders[at].account].clone();
        (orders[at].host.clone(), format!("{TOKEN}-{at}.{thumb}"))
    };
    let listeners = authority.0.listeners.lock().unwrap().clone();
    let mut all_right = !listeners.is_empty();
    for address in listeners {
        let path = format!("/.well-known/acme-challenge/{TOKEN}-{at}");
        let response = ask(address, visit(&host, &path)).await;
        all_right &= response.is_ok_and(|response| response.text == answer);
    }
    let status = if all_right { "ready" } else { "invalid" };
    authority.0.orders.lock().unwrap()[at].status = status;
    Json(challenge_view(&authority.0.url, at, "processing"))
}

async fn finalize(
    State(authority): State<Authority>,
    Segment(at): Segment<usize>,
    body: String,
) -> Json<Value> {
    let asked = part(&body, "payload")["csr"].as_str().unwrap().to_owned();
    let asked = BASE64URL_NOPAD.decode(asked.as_bytes()).unwrap();
    let mut asked = CertificateSigningRequestParams::from_der(&asked.into()).unwrap();
    asked.params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    asked.params.use_authority_key_identifier_extension = true;
    let signed = asked.signed_by(&authority.0.issuer).unwrap().pem();
    {
        let mut orders = authority.0.orders.lock().unwrap();
        assert_eq!(orders[at].status, "ready");
        (orders[at].status, orders[at].certificate) = ("valid", Some(signed));
    }
    authority.view(at)
}

async fn certificate(State(authority): State<Authority>, Segment(at): Segment<usize>) -> String {
    let orders = authority.0.orders.lock().unwrap();
    orders[at].certificate.clone().unwrap()
}
