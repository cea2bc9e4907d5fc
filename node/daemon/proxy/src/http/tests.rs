//! Tests of the ingress server, with plain loopback servers as tasks.

mod leniency;
mod options;
mod pool;
mod protocols;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::StatusCode;
use parking_lot::Mutex;
use starling_peer::caller::Caller;
use starling_wire::route::Route;
use starling_wire::{JobId, TaskId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::http::clients::ClientLimits;
use crate::http::handler::Handler;
use crate::http::pool::Pool;
use crate::http::reply::Reply;
use crate::http::routing::Match;
use crate::http::routing::tests::{job, route};
use crate::http::server::Server;
use crate::http::site::{Connected, Destination, Site};
use crate::threads::Threads;
use crate::{Counted, Prefer, Reusable};

/// Sends the requests of all routes to these addresses in turn.
#[derive(Default)]
struct Tasks {
    routes: Vec<Route>,
    addresses: Mutex<VecDeque<SocketAddr>>,
    /// A task at another site.
    remote: Option<SocketAddr>,
    counted: Arc<Mutex<Vec<u16>>>,
    draining: CancellationToken,
}

impl Site for Tasks {
    type Stream = TcpStream;

    async fn route(&self, host: &str, path: &str) -> Result<Match, Reply> {
        job(self.routes.clone())
            .best_matches(host, path)
            .pop()
            .ok_or_else(|| StatusCode::NOT_FOUND.into())
    }

    async fn connect(
        &self,
        destination: Destination<'_>,
        _caller: Caller,
    ) -> Result<Connected<TcpStream>, Reply> {
        let address = {
            let mut addresses = self.addresses.lock();
            addresses.rotate_left(1);
            *addresses.back().unwrap()
        };
        let remote = self
            .remote
            .filter(|_| destination.prefer == Prefer::OtherSites);
        let address = remote.unwrap_or(address);
        let task = TaskId {
            job: JobId(7),
            index: 0,
        };
        let backend = (task, 1, address.port());
        let channel = match destination.idle(backend) {
            Some(link) => Reusable::Idle(link),
            None => {
                let stream = TcpStream::connect(address).await;
                Reusable::New(stream.map_err(|_| StatusCode::BAD_GATEWAY)?, Some(backend))
            }
        };
        Ok(Connected {
            channel,
            counted: None,
            pending: None,
            peer: None,
        })
    }

    async fn connect_named(
        &self,
        _: &Match,
        _: (&str, u16),
    ) -> Option<io::Result<(TcpStream, Counted)>> {
        None
    }

    async fn challenge(&self, _path: &str) -> Option<String> {
        None
    }

    fn has_certificate(&self, _host: &str) -> bool {
        false
    }

    fn count(&self, status: StatusCode) {
        self.counted.lock().push(status.as_u16());
    }
}

/// Starts a server. Returns its address and the statuses that it counts.
async fn serve(tasks: &[SocketAddr]) -> (SocketAddr, Arc<Mutex<Vec<u16>>>) {
    serve_sites(tasks, None).await
}

async fn serve_sites(
    tasks: &[SocketAddr],
    remote: Option<SocketAddr>,
) -> (SocketAddr, Arc<Mutex<Vec<u16>>>) {
    let site = Tasks {
        remote,
        addresses: Mutex::new(tasks.iter().copied().collect()),
        routes: vec![route("app=80")],
        ..Tasks::default()
    };
    let counted = Arc::clone(&site.counted);
    (start(site).await, counted)
}

/// Starts a server whose routes all lead to one task.
async fn serve_routes(task: SocketAddr, routes: Vec<Route>) -> SocketAddr {
    let site = Tasks {
        addresses: Mutex::new([task].into()),
        routes,
        ..Tasks::default()
    };
    start(site).await
}

async fn start(site: Tasks) -> SocketAddr {
    start_with(site, ClientLimits::default()).await
}

async fn start_with(site: Tasks, clients: ClientLimits) -> SocketAddr {
    let draining = site.draining.clone();
    let server = Server {
        handler: Handler {
            site,
            trusted_proxies: Vec::new(),
            https_port: 8443,
            passwords: Arc::default(),
            pool: Pool::default(),
        },
        streams: ClientLimits::default(),
        clients,
        threads: Arc::new(Threads::new()),
        draining,
        closing: CancellationToken::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(Arc::new(server).serve(listener, None));
    address
}

/// Starts a task that handles each connection with `answer`.
async fn task<F: Future<Output = ()> + Send + 'static>(
    answer: impl Fn(TcpStream) -> F + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream));
        }
    });
    address
}

/// Reads until the text ends with `end`.
async fn until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        let mut byte = [0];
        assert!(
            stream.read(&mut byte).await.unwrap() == 1,
            "only: {}",
            String::from_utf8_lossy(&text)
        );
        text.extend(byte);
    }
    String::from_utf8(text).unwrap()
}

/// Responds with `text` and closes the connection.
async fn respond_with(mut stream: TcpStream, text: &'static str) {
    until(&mut stream, "\r\n\r\n").await;
    let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{text}");
    stream.write_all(answer.as_bytes()).await.unwrap();
}

/// Responds with the head of the request.
async fn echo_head(mut stream: TcpStream) {
    let head = until(&mut stream, "\r\n\r\n").await;
    let answer = format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}",
        head.len()
    );
    stream.write_all(answer.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn requests_on_one_connection_go_to_different_tasks() {
    let tasks = [
        task(|stream| respond_with(stream, "one")).await,
        task(|stream| respond_with(stream, "two")).await,
    ];
    let (address, counted) = serve(&tasks).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    for word in ["one", "two", "one"] {
        let request = b"GET /x HTTP/1.1\r\nhost: App:80\r\n\r\n";
        client.write_all(request).await.unwrap();
        let answer = until(&mut client, "0\r\n\r\n").await;
        assert!(
            answer.starts_with("HTTP/1.1 200") && answer.contains(word),
            "{answer}"
        );
        assert!(!answer.contains("close"), "{answer}");
    }
    client
        .write_all(b"GET / HTTP/1.1\r\nhost: other\r\n\r\n")
        .await
        .unwrap();
    let answer = until(&mut client, "</html>\n").await;
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    assert_eq!(*counted.lock(), [200, 200, 200, 404]);
}

#[tokio::test]
async fn bodies_stream_in_both_directions_at_once() {
    // Echoes each byte immediately.
    let echo = |mut stream: TcpStream| async move {
        until(&mut stream, "\r\n\r\n").await;
        let head = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        stream.write_all(head).await.unwrap();
        let mut piece = [0; 1_024];
        while let Ok(1..) = stream.read(&mut piece[..1]).await {
            stream.write_all(&piece[..1]).await.unwrap();
        }
    };
    let (address, _) = serve(&[task(echo).await]).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let head = b"POST / HTTP/1.1\r\nhost: app\r\ntransfer-encoding: chunked\r\n\r\n";
    client.write_all(head).await.unwrap();
    until(&mut client, "\r\n\r\n").await;
    for word in ["first", "other"] {
        let piece = format!("5\r\n{word}\r\n");
        client.write_all(piece.as_bytes()).await.unwrap();
        until(&mut client, word).await;
    }
}

#[tokio::test]
async fn an_upgraded_connection_is_relayed_in_both_directions() {
    let shouts = |mut stream: TcpStream| async move {
        let head = until(&mut stream, "\r\n\r\n").await;
        assert!(head.contains("upgrade: shout"), "{head}");
        let head =
            "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: shout\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        loop {
            let line = until(&mut stream, "\n").await.to_uppercase();
            stream.write_all(line.as_bytes()).await.unwrap();
        }
    };
    let (address, _) = serve(&[task(shouts).await]).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let head = b"GET / HTTP/1.1\r\nhost: app\r\nconnection: Upgrade\r\nupgrade: shout\r\n\r\n";
    client.write_all(head).await.unwrap();
    let answer = until(&mut client, "\r\n\r\n").await;
    assert!(
        answer.starts_with("HTTP/1.1 101") && answer.contains("upgrade: shout"),
        "{answer}"
    );
    for word in ["hello\n", "again\n"] {
        client.write_all(word.as_bytes()).await.unwrap();
        assert_eq!(until(&mut client, "\n").await, word.to_uppercase());
    }
}

#[tokio::test]
async fn only_safe_requests_are_retried_on_another_task() {
    let dies = |mut stream: TcpStream| async move {
        until(&mut stream, "\r\n\r\n").await;
    };
    let tasks = [
        task(dies).await,
        task(|stream| respond_with(stream, "fine")).await,
    ];
    let (address, counted) = serve(&tasks).await;
    let ask = async |request: &str, end: &str| {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        until(&mut client, end).await
    };
    let answer = ask("GET / HTTP/1.1\r\nhost: app\r\n\r\n", "0\r\n\r\n").await;
    assert!(answer.contains("fine"), "{answer}");
    let post = "POST / HTTP/1.1\r\nhost: app\r\ncontent-length: 1\r\n\r\nx";
    assert!(ask(post, "</html>\n").await.starts_with("HTTP/1.1 502"));
    assert_eq!(*counted.lock(), [200, 502]);
}

#[tokio::test]
async fn the_last_retry_goes_to_another_site() {
    let dies = |mut stream: TcpStream| async move {
        until(&mut stream, "\r\n\r\n").await;
    };
    let remote = task(|stream| respond_with(stream, "remote")).await;
    let (address, _) = serve_sites(&[task(dies).await], Some(remote)).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: app\r\n\r\n";
    client.write_all(request).await.unwrap();
    let status = until(&mut client, "\r\n").await;
    assert!(status.starts_with("HTTP/1.1 200"), "{status}");
}

#[tokio::test]
async fn oversized_heads_and_missing_hosts_are_rejected() {
    let (address, _) = serve(&[]).await;
    let long = format!(
        "GET / HTTP/1.1\r\nhost: app\r\nx: {}\r\n\r\n",
        "x".repeat(300_000)
    );
    for (request, status) in [("GET / HTTP/1.1\r\n\r\n", "400"), (&*long, "431")] {
        let mut client = TcpStream::connect(address).await.unwrap();
        // The server may close the connection before the request is fully sent.
        let _ = client.write_all(request.as_bytes()).await;
        let answer = until(&mut client, "\r\n").await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn a_full_ingress_closes_its_oldest_idle_connection_for_a_new_client() {
    let clients = ClientLimits::new(2);
    let address = start_with(Tasks::default(), clients.clone()).await;
    let request = async |client: &mut TcpStream| {
        client
            .write_all(b"HEAD / HTTP/1.1\r\nHost: app\r\n\r\n")
            .await
            .unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(client.read_u8().await.unwrap());
        }
        assert!(response.starts_with(b"HTTP/1.1 404"));
    };
    let mut all = Vec::new();
    for _ in 0..3 {
        let mut client = TcpStream::connect(address).await.unwrap();
        request(&mut client).await;
        all.push(client);
    }
    // The idle timeout would have closed both earlier connections.
    assert_eq!(all[0].read(&mut [0]).await.unwrap(), 0);
    request(&mut all[1]).await;
    assert_eq!(clients.take_load().queued, 1);
}
