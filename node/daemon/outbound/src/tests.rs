use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
const BODY: &str = "the body";

/// A client with these proxy variables and no certificates.
fn client(variables: &[(&str, &str)]) -> Client {
    let variable = |name: &str| {
        variables
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.to_owned())
    };
    Client {
        proxies: proxies(variable),
        tls: Box::new(|| Err(HttpError::NoCertificates(io::ErrorKind::NotFound.into()))),
        timeout: TIMEOUT,
    }
}

async fn post_to(client: Client, url: &str) -> Result<(), HttpError> {
    client
        .post(url, &[JSON], BODY.to_owned(), 0)
        .await
        .map(drop)
}

/// Handles one connection on a loopback port.
async fn serve<F>(
    handle: impl FnOnce(TcpStream) -> F + Send + 'static,
) -> (SocketAddr, JoinHandle<String>)
where
    F: Future<Output = String> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        handle(stream).await
    });
    (address, server)
}

async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        bytes.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(bytes).unwrap()
}

/// Returns the request after the client has closed the connection.
async fn respond(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    response: impl AsRef<str>,
) -> String {
    let request = read_until(&mut stream, BODY).await;
    let _ = stream.write_all(response.as_ref().as_bytes()).await;
    let _ = stream.flush().await;
    let _ = stream.read_u8().await;
    request
}

async fn respond_with_tls(stream: TcpStream, acceptor: TlsAcceptor) -> String {
    match acceptor.accept(stream).await {
        Ok(stream) => respond(stream, OK).await,
        Err(error) => error.to_string(),
    }
}

/// Makes the client trust a new certificate for `name`, and returns the server's side.
fn trust(client: &mut Client, name: &str) -> TlsAcceptor {
    let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let config = connect::tls_builder()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(Arc::clone(config.crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key.into())
        .unwrap();
    client.tls = Box::new(move || Ok(config.clone()));
    TlsAcceptor::from(Arc::new(server))
}

#[tokio::test]
async fn plain_http_needs_no_certificates_and_sends_credentials() {
    let (address, server) = serve(|stream| respond(stream, OK)).await;
    post_to(client(&[]), &format!("http://me:p%40ss@{address}/hook?a=1"))
        .await
        .unwrap();
    let request = server.await.unwrap();
    for line in [
        "POST /hook?a=1 HTTP/1.1\r\n",
        &format!("Host: {address}\r\n"),
        &format!("Authorization: Basic {}\r\n", BASE64.encode(b"me:p@ss")),
        "Content-Type: application/json\r\n",
        "Content-Length: 8\r\n",
    ] {
        assert!(request.contains(line), "{line}: {request}");
    }
}

#[tokio::test]
async fn statuses_from_300_fail_and_the_body_is_not_awaited() {
    for (status, succeeds) in [(200, true), (302, false), (400, false), (503, false)] {
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 1000000000\r\n\r\n");
        let (address, _server) = serve(move |stream| respond(stream, response)).await;
        match post_to(client(&[]), &format!("http://{address}")).await {
            Err(HttpError::Status(found)) if !succeeds => assert_eq!(found.as_u16(), status),
            result => assert!(succeeds && result.is_ok(), "{status}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn an_oversized_head_fails() {
    let response = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "x".repeat(8 * MAX_HEAD));
    let (address, _server) = serve(move |stream| respond(stream, response)).await;
    let result = post_to(client(&[]), &format!("http://{address}")).await;
    assert!(matches!(result, Err(HttpError::Http(_))), "{result:?}");
}

#[tokio::test]
async fn a_silent_server_times_out() {
    let (address, _server) = serve(|stream| respond(stream, "")).await;
    let client = Client {
        timeout: Duration::from_millis(100),
        ..client(&[])
    };
    let result = post_to(client, &format!("http://{address}")).await;
    assert!(matches!(result, Err(HttpError::Timeout(_))), "{result:?}");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate() {
    let mut trusting = client(&[]);
    let acceptor = trust(&mut trusting, "127.0.0.1");
    let (address, _server) = serve(|stream| respond_with_tls(stream, acceptor)).await;
    let url = format!("https://{address}/");
    let error = post_to(client(&[]), &url).await.unwrap_err();
    assert!(error.to_string().contains("ca-certificates"), "{error}");
    post_to(trusting, &url).await.unwrap();
}

#[tokio::test]
async fn a_certificate_error_does_not_reveal_the_url() {
    let mut client = client(&[]);
    let acceptor = trust(&mut client, "other.test");
    let (address, _server) = serve(|stream| respond_with_tls(stream, acceptor)).await;
    let error = post_to(client, &format!("https://me:secret@{address}/secret"))
        .await
        .unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(text.contains("certificate"), "{text}");
    assert!(
        !text.contains("secret") && !text.contains("127.0.0.1"),
        "{text}"
    );
}

#[tokio::test]
async fn a_proxy_forwards_plain_http() {
    let (origin, _unused) = serve(|stream| respond(stream, OK)).await;
    let (address, proxy) = serve(|stream| respond(stream, OK)).await;
    let client = client(&[("http_proxy", &format!("http://a:b@{address}"))]);
    post_to(client, &format!("http://me:pw@{origin}/hook"))
        .await
        .unwrap();
    let request = proxy.await.unwrap();
    assert!(
        request.starts_with(&format!("POST http://{origin}/hook ")),
        "{request}"
    );
    assert!(
        request.contains("Proxy-Authorization: Basic YTpi\r\n"),
        "{request}"
    );
}

#[tokio::test]
async fn a_proxy_tunnels_https() {
    let mut trusting = client(&[]);
    let acceptor = trust(&mut trusting, "127.0.0.1");
    let (origin, server) = serve(|stream| respond_with_tls(stream, acceptor)).await;
    let (address, proxy) = serve(move |mut stream| async move {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        let mut upstream = TcpStream::connect(origin).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut upstream).await;
        head
    })
    .await;
    trusting.proxies = client(&[("HTTPS_PROXY", &format!("http://a:b@{address}"))]).proxies;
    post_to(trusting, &format!("https://{origin}/hook"))
        .await
        .unwrap();
    let (head, request) = (proxy.await.unwrap(), server.await.unwrap());
    assert!(head.starts_with(&format!("CONNECT {origin} ")), "{head}");
    assert!(
        head.contains("Proxy-Authorization: Basic YTpi\r\n"),
        "{head}"
    );
    assert!(
        request.starts_with("POST /hook ") && !request.contains("Proxy-"),
        "{request}"
    );
}

#[test]
fn proxy_variables_have_the_precedence_of_curl() {
    let chosen = |variables: &[(&str, &str)]| {
        let proxy = client(variables)
            .proxies
            .intercept(&Uri::from_static("http://127.0.0.1"));
        proxy.and_then(|proxy| proxy.uri().host().map(str::to_owned))
    };
    let all = ("all_proxy", "all.test");
    assert_eq!(chosen(&[("HTTP_PROXY", "upper.test")]), None);
    assert_eq!(
        chosen(&[("ALL_PROXY", "upper.test"), all]).unwrap(),
        "all.test"
    );
    assert_eq!(
        chosen(&[all, ("http_proxy", "http.test")]).unwrap(),
        "http.test"
    );
    assert_eq!(chosen(&[all, ("no_proxy", "a.test,127.0.0.1")]), None);
    assert_eq!(chosen(&[all, ("NO_PROXY", "*")]), None);
}

#[test]
fn invalid_urls_are_rejected() {
    for url in [
        "",
        "a.test/hook",
        "ftp://a.test",
        "http://",
        "http://a.test:99999/",
    ] {
        assert!(Target::parse(url).is_none(), "{url}");
    }
    assert_eq!(
        Target::parse("http://[::1]").unwrap().origin.port_u16(),
        Some(80)
    );
}

#[tokio::test]
async fn only_temporary_errors_are_retried_and_not_before_retry_after() {
    for (head, seconds) in [
        ("429 X\r\nRetry-After: 7", Some(7.0)),
        ("429 X\r\nRetry-After: 0.5", Some(0.5)),
        ("429 X\r\nRetry-After: -1", Some(0.0)),
        ("503 X", Some(0.0)),
        ("404 X\r\nRetry-After: 7", None),
    ] {
        let response = format!("HTTP/1.1 {head}\r\n\r\n");
        let (address, _server) = serve(move |stream| respond(stream, response)).await;
        let result = post_to(client(&[]), &format!("http://{address}")).await;
        let delay = result.unwrap_err().retry_after();
        assert_eq!(delay, seconds.map(Duration::from_secs_f64), "{head}");
    }
    let delay = parse_retry_after("Thu, 01 Jan 1970 00:01:00 GMT", SystemTime::UNIX_EPOCH);
    assert_eq!(delay, Some(Duration::from_secs(60)));
}

#[tokio::test]
async fn a_body_is_read_through_a_proxy_up_to_its_limit() {
    let response = "HTTP/1.1 201 Created\r\nContent-Length: 4\r\n\r\nfour";
    for (limit, body) in [(4, Some("four")), (3, None), (0, Some(""))] {
        let (proxy, _server) = serve(move |stream| respond(stream, response)).await;
        let client = client(&[("http_proxy", &format!("http://{proxy}"))]);
        let request = Request::post("http://ca.invalid/order").body(BODY.into());
        let read = client.send(request.unwrap(), limit).await;
        assert_eq!(read.ok().map(Response::into_body), body.map(Bytes::from));
    }
}
