use std::sync::{Arc, Mutex};

use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

const DIGEST: &str = "sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a";
/// The user `ann` with the password `secret`.
const BASIC: &str = "Basic YW5uOnNlY3JldA==";
/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 22;

/// A server on loopback that records its requests.
struct Server {
    host: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `respond` gets the request and the server's host, and returns the status, the headers and the body.
    async fn start(
        tls: Option<TlsAcceptor>,
        respond: impl Fn(&str, &str) -> (u16, String, &'static str) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let server = Self {
            host: host.clone(),
            requests: Arc::clone(&requests),
        };
        let record = move |request: &str| {
            requests.lock().unwrap().push(request.to_owned());
            respond(request, &host)
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = match &tls {
                    None => exchange(stream, &record).await,
                    Some(tls) => async { exchange(tls.accept(stream).await?, &record).await }.await,
                };
            }
        });
        server
    }

    fn registry(&self, credentials: Option<Credentials>) -> Registry {
        Registry {
            host: self.host.clone(),
            credentials,
            allows_http: true,
            ..Registry::default()
        }
    }

    /// The method and the target of each request.
    fn lines(&self) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        let line = |request: &String| request.split_once(" HTTP/").unwrap().0.to_owned();
        requests.iter().map(line).collect()
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(&str) -> (u16, String, &'static str),
) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.push(stream.read_u8().await?);
        if bytes == [HANDSHAKE] {
            return Ok(());
        }
    }
    let mut request = String::from_utf8(bytes).unwrap();
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    for _ in 0..length.map_or(0, |length| length.parse().unwrap()) {
        request.push(stream.read_u8().await?.into());
    }
    let (status, headers, body) = respond(&request);
    let response = format!(
        "HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

fn found() -> (u16, String, &'static str) {
    (200, format!("Docker-Content-Digest: {DIGEST}\r\n"), "")
}

fn challenge(scheme: &str, host: &str) -> (u16, String, &'static str) {
    let header =
        format!("WWW-Authenticate: Bearer realm=\"{scheme}://{host}/token\",service=\"a b\"\r\n");
    (401, header, "")
}

fn password() -> Option<Credentials> {
    Some(Credentials::Password {
        user: "ann".into(),
        password: "secret".into(),
    })
}

#[tokio::test]
async fn a_lookup_logs_in_and_downloads_no_manifest() {
    let logins = [
        (password(), BASIC, r#"{"token": "t"}"#),
        (
            Some(Credentials::IdentityToken("r+".into())),
            "refresh_token=r%2B",
            r#"{"access_token": "t"}"#,
        ),
        (
            None,
            "scope=repository%3Ateam%2Fweb%3Apull&service=a%20b",
            r#"{"token": "t", "access_token": "t"}"#,
        ),
    ];
    for (credentials, proof, token) in logins {
        let server = Server::start(None, move |request, host| match request {
            _ if request.contains(" /token") && request.contains(proof) => {
                (200, String::new(), token)
            }
            _ if request.contains("Authorization: Bearer t\r\n") => found(),
            _ => challenge("http", host),
        })
        .await;
        let digest = server.registry(credentials).digest("team/web", "1").await;
        assert_eq!(digest.unwrap(), DIGEST);
        let mut lines = server.lines();
        lines.retain(|line| line.contains("/manifests/"));
        assert_eq!(lines, ["HEAD /v2/team/web/manifests/1"; 2]);
    }
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_credentials() {
    let mirror = Server::start(None, |request, host| match request {
        _ if request.contains(" /token") => (200, String::new(), r#"{"token": "anonymous"}"#),
        _ if request.contains("Bearer anonymous") => found(),
        _ => challenge("http", host),
    })
    .await;
    let location = format!("Location: http://{}/v2/copy/manifests/1\r\n", mirror.host);
    let server = Server::start(None, move |request, _| match request {
        _ if !request.contains(BASIC) => {
            (401, "WWW-Authenticate: Basic realm=\"r\"\r\n".into(), "")
        }
        _ if request.contains(" /moved") => (307, location.clone(), ""),
        _ => (301, "Location: /moved\r\n".into(), ""),
    })
    .await;
    assert_eq!(
        server
            .registry(password())
            .digest("web", "1")
            .await
            .unwrap(),
        DIGEST
    );
    assert!(!mirror.requests.lock().unwrap().concat().contains(BASIC));
}

#[tokio::test]
async fn a_manifest_is_hashed_if_the_registry_sends_no_digest() {
    let server = Server::start(None, |_, _| (200, String::new(), "{}")).await;
    assert_eq!(
        server.registry(None).digest("web", "1").await.unwrap(),
        DIGEST
    );
}

#[tokio::test]
async fn each_refusal_has_its_own_error() {
    for (status, headers, expected) in [
        (
            401,
            "WWW-Authenticate: Basic realm=\"r\"\r\n",
            "refuses access",
        ),
        (404, "", "no such image"),
        (429, "", "rate limit"),
        (503, "", "status 503"),
        (
            200,
            "Docker-Content-Digest: sha256:../x\r\n",
            "invalid digest",
        ),
        (302, "Location: /again\r\n", "chain of redirects"),
    ] {
        let server = Server::start(None, move |_, _| (status, headers.into(), "")).await;
        let error = server
            .registry(password())
            .digest("web", "1")
            .await
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{status}: {error}");
    }
}

#[tokio::test]
async fn a_secure_registry_is_never_asked_without_tls() {
    let plain = Server::start(None, |_, _| found()).await;
    let registry = Registry {
        allows_http: false,
        ..plain.registry(password())
    };
    assert!(matches!(
        registry.digest("web", "1").await,
        Err(RegistryError::Unreachable(_))
    ));

    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("ca.crt"), certified.cert.pem()).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::clone(connect::tls_builder().unwrap().crypto_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into());
    let plain_host = plain.host.clone();
    let secure =
        Server::start(
            Some(Arc::new(config.unwrap()).into()),
            move |request, _| match request {
                _ if request.contains("/login/") => challenge("http", &plain_host),
                _ if request.contains("/moved/") => {
                    (307, format!("Location: http://{plain_host}/\r\n"), "")
                }
                _ => found(),
            },
        )
        .await;
    let registry = Registry {
        allows_http: false,
        ca_directories: vec![directory.path().to_owned()],
        ..secure.registry(password())
    };
    assert_eq!(registry.digest("web", "1").await.unwrap(), DIGEST);
    for repository in ["login", "moved"] {
        assert!(matches!(
            registry.digest(repository, "1").await,
            Err(RegistryError::Invalid(_))
        ));
    }
    assert_eq!(plain.lines(), [""; 0]);
}
