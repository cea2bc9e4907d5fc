//! The three servers, and clients that send requests at random times without waiting for earlier responses.

use std::fmt::Write as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::bench::BenchError;
use crate::bench::procs::tree_cpu;
use crate::bench::real::lab::{Lab, REDIS, merged, on, pause};
use crate::bench::targets::inputs::random;
use crate::bench::targets::live::HOST;

/// The machine with the clients, and the one with the servers.
const CLIENTS: usize = 0;
pub(super) const SERVERS: usize = 1;
/// A request without a response after this time has failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections to a server.
const MAX_CONNECTIONS: usize = 24;
/// The size of the page that nginx compresses for each request, in bytes.
const PAGE_SIZE: usize = 64 << 10;
const NGINX: &str = "printf 'daemon off; user root; pid %s/nginx.pid; error_log stderr; events {} http { access_log off; \
    gzip on; gzip_comp_level 6; server { listen 127.0.0.1:%s; root %s; } }' $PWD $STARLING_PORT $PWD >nginx.conf; \
    exec nginx -c $PWD/nginx.conf";
/// Each query computes, and commits a row.
const QUERY: &str = "insert into hits select count(*) from generate_series(1, 20000)";
/// Fills the list that each request to Redis sorts.
const FILL: &str =
    "EVAL \"for i = 1, 8000 do redis.call('rpush', 'list', i * 7919 % 10007) end return 1\" 0";

type Connection = BufReader<TcpStream>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    Nginx,
    Postgres,
    Redis,
}

/// The connections to one server.
pub(super) struct Client {
    pub(super) server: Server,
    pub(super) job: String,
    /// The main process of the server.
    pid: u32,
    address: SocketAddr,
    answered: AtomicU32,
    idle: Mutex<Vec<Connection>>,
    slots: Semaphore,
}

/// The address at which the clients' machine reaches a service by its name.
async fn address_of(lab: &Lab, name: &str) -> Result<SocketAddr, BenchError> {
    let variable = format!("STARLING_SERVICE_{}", name.to_uppercase());
    // The address is valid while a task uses it.
    let script = format!("echo ${variable} >{name}.address; exec sleep infinity");
    let keys = merged(on(CLIENTS), &json!({ "services": [name] }));
    lab.submit(&format!("{name}-client"), &script, &keys)
        .await?;
    pause(2).await;
    let text = std::fs::read_to_string(lab.file(&format!("{name}.address")));
    let address = text.ok().and_then(|text| text.trim().parse().ok());
    address.ok_or_else(|| BenchError::Wrong(format!("the service {name} has no address")))
}

impl Server {
    fn pid(self, lab: &Lab) -> Result<u32, BenchError> {
        let file = match self {
            Self::Nginx => "nginx.pid",
            Self::Postgres => "db/postmaster.pid",
            Self::Redis => "redis.pid",
        };
        let text = std::fs::read_to_string(lab.file(file)).unwrap_or_default();
        let pid = text.lines().next().and_then(|line| line.parse().ok());
        pid.ok_or_else(|| BenchError::Wrong(format!("{self:?} has not written its process ID")))
    }

    /// Starts the server as a service with a `p95` target, and returns a client that has its connections.
    pub(super) async fn start(self, lab: &Lab, p95: Duration) -> Result<Arc<Client>, BenchError> {
        let target = json!({ "p95": format!("{}ms", p95.as_millis()), "by_name": true });
        let keys = merged(on(SERVERS), &json!({ "target": target }));
        let (job, address, first) = match self {
            Self::Nginx => {
                let mut page = String::new();
                while page.len() < PAGE_SIZE {
                    let _ = write!(page, "{} ", page.len().pow(2) % 99_991);
                }
                std::fs::write(lab.file("index.html"), page)
                    .map_err(BenchError::io("cannot write the page"))?;
                let keys = merged(keys, &json!({ "publish": HOST }));
                (lab.serve("web", NGINX, &keys).await?, lab.ingress, "")
            }
            Self::Postgres => {
                let job = lab.postgres("db", &keys).await?;
                (
                    job,
                    address_of(lab, "db").await?,
                    "create table hits (n int)",
                )
            }
            Self::Redis => {
                let job = lab
                    .serve("cache", &format!("echo $$ >redis.pid; {REDIS}"), &keys)
                    .await?;
                (job, address_of(lab, "cache").await?, FILL)
            }
        };
        pause(1).await;
        let client = Client {
            server: self,
            job,
            pid: self.pid(lab)?,
            address,
            answered: AtomicU32::new(0),
            idle: Mutex::default(),
            slots: Semaphore::new(MAX_CONNECTIONS),
        };
        let answered = client.exchange(first).await;
        answered
            .map_err(|error| BenchError::Wrong(format!("{self:?} does not answer: {error}")))?;
        // A client opens its pool in advance. PostgreSQL starts a process for each connection.
        join_all((0..MAX_CONNECTIONS).map(|_| client.request(Instant::now()))).await;
        Ok(Arc::new(client))
    }
}

fn refused(reply: &str) -> io::Error {
    io::Error::other(format!("unexpected reply `{}`", reply.trim()))
}

async fn line(connection: &mut Connection) -> io::Result<String> {
    let mut line = String::new();
    match connection.read_line(&mut line).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}

/// Sends a message of PostgreSQL's protocol, and reads the replies until the server is ready for the next.
async fn postgres(connection: &mut Connection, kind: &[u8], body: &[u8]) -> io::Result<()> {
    let length = (body.len() as u32 + 4).to_be_bytes();
    connection
        .write_all(&[kind, &length, body].concat())
        .await?;
    loop {
        let kind = connection.read_u8().await?;
        let mut body = vec![0; connection.read_u32().await?.saturating_sub(4) as usize];
        connection.read_exact(&mut body).await?;
        match kind {
            b'Z' => return Ok(()),
            b'E' => return Err(refused(&String::from_utf8_lossy(&body))),
            _ => {}
        }
    }
}

impl Client {
    async fn connect(&self) -> io::Result<Connection> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let mut connection = BufReader::new(stream);
        if self.server == Server::Postgres {
            let startup = b"\0\x03\0\0user\0bench\0database\0postgres\0\0";
            postgres(&mut connection, b"", startup).await?;
        }
        Ok(connection)
    }

    async fn exchange(&self, command: &str) -> io::Result<()> {
        let _slot = self.slots.acquire().await;
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        match self.server {
            Server::Nginx => {
                let headers = format!("Host: {HOST}\r\nAccept-Encoding: gzip\r\nConnection: close");
                let request = format!("GET / HTTP/1.1\r\n{headers}\r\n\r\n");
                connection.write_all(request.as_bytes()).await?;
                let status = line(&mut connection).await?;
                tokio::io::copy(&mut connection, &mut tokio::io::sink()).await?;
                let is_ok = status.starts_with("HTTP/1.1 200");
                return is_ok.then_some(()).ok_or_else(|| refused(&status));
            }
            Server::Postgres => {
                postgres(&mut connection, b"Q", format!("{command}\0").as_bytes()).await?;
            }
            Server::Redis => {
                connection
                    .write_all(format!("{command}\r\n").as_bytes())
                    .await?;
                let reply = line(&mut connection).await?;
                if !reply.starts_with(':') {
                    return Err(refused(&reply));
                }
            }
        }
        self.idle.lock().push(connection);
        Ok(())
    }

    /// The CPU seconds that the server has used.
    pub(super) fn server_cpu(&self) -> f64 {
        tree_cpu(self.pid)
    }

    /// The number of requests that it has answered.
    pub(super) fn answered(&self) -> u32 {
        self.answered.load(Ordering::Relaxed)
    }

    /// The time from `due` until the response to one request. It is infinite for a failure.
    pub(super) async fn request(&self, due: Instant) -> f64 {
        let command = match self.server {
            Server::Nginx => "",
            Server::Postgres => QUERY,
            Server::Redis => "SORT list STORE sorted",
        };
        match timeout_at(due + REQUEST_TIMEOUT, self.exchange(command)).await {
            Ok(Ok(())) => {
                self.answered.fetch_add(1, Ordering::Relaxed);
                due.elapsed().as_secs_f64()
            }
            _ => f64::INFINITY,
        }
    }

    /// Sends requests with a mean rate for each second from `origin`. Returns their latencies in seconds, by second.
    pub(super) async fn send(
        self: Arc<Self>,
        origin: Instant,
        rates: impl Iterator<Item = f64>,
        seed: u64,
    ) -> Vec<Vec<f64>> {
        let mut rng = random(seed, &format!("{:?}", self.server));
        let mut requests = JoinSet::new();
        let mut latencies = Vec::new();
        for (second, rate) in rates.enumerate() {
            latencies.push(Vec::new());
            let mut offset = 0.0;
            loop {
                offset -= libm::log(1.0 - rng.random::<f64>()) / rate;
                if offset >= 1.0 {
                    break;
                }
                let due = origin + Duration::from_secs_f64(second as f64 + offset);
                sleep_until(due).await;
                let client = Arc::clone(&self);
                requests.spawn(async move { (second, client.request(due).await) });
            }
        }
        for (second, latency) in requests.join_all().await {
            latencies[second].push(latency);
        }
        latencies
    }
}
