//! CPU time per request of the ingress and of other reverse proxies. All forward to the same nginx task, which sends a
//! short response. The proxies take turns in each round.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::procs::usage_of;
use super::report::{Aim, Measure, Report};
use super::world::{WAIT_TIMEOUT, World, find_program, free_address, job, pids_of, retry};
use super::{BenchError, Scale};

const PART: &str = "HTTP requests through a proxy";
/// Number of concurrent keep-alive connections.
const CLIENTS: usize = 32;
/// A machine's speed drifts, so the rounds are shorter and more numerous than those of other benchmarks.
const DURATION: Duration = Duration::from_secs(1);
const MORE_ROUNDS: usize = 3;
const BODY: &str = "hello.";
/// The name of the task on each node.
const HOSTS: [&str; 2] = ["near.test", "far.test"];
/// Number of published services.
const ROUTES: usize = 50;
const METHODS: [&str; 2] = ["GET", "POST"];
const NEAR: &str = "task on the same node";
const FAR: &str = "task on another node";

/// A method and a host.
type Request = (&'static str, &'static str);

/// A proxy that is being measured.
struct Proxy {
    name: &'static str,
    address: SocketAddr,
    request: Request,
    /// The processes whose CPU time counts.
    pids: Vec<u32>,
    /// Microseconds of CPU time per request, and requests per second, in each round.
    rounds: Vec<(f64, f64)>,
}

impl Proxy {
    const fn new(
        name: &'static str,
        address: SocketAddr,
        request: Request,
        pids: Vec<u32>,
    ) -> Self {
        Self {
            name,
            address,
            request,
            pids,
            rounds: Vec::new(),
        }
    }

    fn cpu(&self) -> f64 {
        let usages = self.pids.iter().filter_map(|pid| usage_of(*pid));
        usages.map(|usage| usage.cpu).sum()
    }

    async fn measure(&mut self) -> io::Result<()> {
        let (address, request) = (self.address, self.request);
        retry(async || client(address, request, Instant::now()).await).await?;
        let (cpu, began) = (self.cpu(), Instant::now());
        let clients = (0..CLIENTS).map(|_| client(address, request, began + DURATION));
        let counts = timeout(WAIT_TIMEOUT, JoinSet::from_iter(clients).join_all()).await?;
        let requests = f64::from(counts.into_iter().sum::<io::Result<u32>>()?);
        let rate = requests / began.elapsed().as_secs_f64();
        self.rounds
            .push((1e6 * (self.cpu() - cpu) / requests, rate));
        Ok(())
    }
}

pub(crate) async fn run(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    if find_program("nginx").is_none() {
        report.skip("ingress: requires nginx");
        return Ok(());
    }
    let ingress = free_address()?;
    let http = format!("--ingress-http={ingress}");
    let flags = [
        "--ingress",
        &http,
        "--ingress-https=127.0.0.1:0",
        "--acme=off",
    ];
    let mut world = World::with_flags(&scale.exe, 1, &flags).await?;
    world.fleet.set_flags(&[]);
    world.fleet.add().await?;
    world.fleet.formed(2).await?;
    let backend = start_backend(&world, 0).await?;
    start_backend(&world, 1).await?;
    for number in HOSTS.len()..ROUTES {
        let mut other = job(1, ["sleep", "1000"]);
        (other.publish, other.cpu) = (vec![format!("{number}.test=1")], Some("0.01".into()));
        world.client(0).submit(&other).await?;
    }

    let (mut proxies, mut rivals) = (Vec::new(), Vec::new());
    // The closest rival runs just before the ingress.
    for name in ["traefik", "caddy", "nginx"] {
        if find_program(name).is_none() {
            report.skip(format!("{name}: skipped (it is not installed)"));
            continue;
        }
        let address = free_address()?;
        let rival = start_rival(name, world.dir(), address, backend);
        let rival = rival.map_err(BenchError::io("cannot start another proxy"))?;
        proxies.extend(METHODS.map(|method| {
            Proxy::new(
                name,
                address,
                (method, HOSTS[0]),
                Vec::from_iter(rival.id()),
            )
        }));
        rivals.push(rival);
    }
    // The far node starts its proxy at the first request.
    let first = retry(async || client(ingress, (METHODS[0], HOSTS[1]), Instant::now()).await);
    first.await.map_err(BenchError::io("a request failed"))?;
    let (own, near) = (proxies.len(), pids_of(&world.members()[0]));
    proxies
        .extend(METHODS.map(|method| Proxy::new(NEAR, ingress, (method, HOSTS[0]), near.clone())));
    proxies.push(Proxy::new(
        FAR,
        ingress,
        (METHODS[0], HOSTS[1]),
        world.pids(),
    ));
    for _ in 0..MORE_ROUNDS * scale.rate_rounds {
        for proxy in &mut proxies {
            proxy
                .measure()
                .await
                .map_err(BenchError::io("a request failed"))?;
        }
    }
    drop(rivals);
    world.stop().await;

    for (at, proxy) in proxies.iter().enumerate() {
        let (method, nodes) = (
            proxy.request.0,
            usize::from(at >= own) + usize::from(proxy.name == FAR),
        );
        let median = |what: &str, unit, values| {
            Measure::median(
                PART,
                format!("{method}, {}: {what}", proxy.name),
                nodes,
                unit,
                &values,
            )
        };
        report.add(median(
            "CPU per request",
            "µs",
            proxy.rounds.iter().map(|it| it.0).collect(),
        ));
        report.add(median(
            "requests",
            "/s",
            proxy.rounds.iter().map(|it| it.1).collect(),
        ));
        for rival in proxies[..own]
            .iter()
            .filter(|it| at >= own && it.request.0 == method)
        {
            let aim = match (proxy.name, rival.name) {
                (NEAR, "nginx") => 1.7,
                (NEAR, _) => 1.0,
                (_, "nginx") => 6.0,
                _ => continue,
            };
            let ratios = proxy
                .rounds
                .iter()
                .zip(&rival.rounds)
                .map(|(a, b)| a.0 / b.0);
            report.add(
                median(
                    &format!("CPU relative to {}", rival.name),
                    "x",
                    ratios.collect(),
                )
                .aim(Aim::Below(aim)),
            );
        }
    }
    Ok(())
}

/// Writes the configuration of an nginx with one process, and returns its command.
fn nginx(dir: &Path, name: &str, http: &str) -> io::Result<Vec<String>> {
    let file = dir.join(format!("{name}.conf")).display().to_string();
    let text = format!(
        "daemon off; master_process off; pid {file}.pid; error_log stderr; events {{}}
         http {{ access_log off; keepalive_requests 1000000; {http} }}"
    );
    std::fs::write(&file, text)?;
    Ok(vec!["nginx".to_owned(), "-c".to_owned(), file])
}

/// Starts the task on a node, and returns its address.
async fn start_backend(world: &World, at: usize) -> Result<SocketAddr, BenchError> {
    let address = free_address()?;
    let server = format!("server {{ listen {address}; return 200 '{BODY}'; }}");
    let command = nginx(world.dir(), HOSTS[at], &server);
    let mut request = job(
        1,
        command.map_err(BenchError::io("cannot configure nginx"))?,
    );
    request.publish = vec![format!("{}={}", HOSTS[at], address.port())];
    request.constraints = vec![format!("name={}", world.members()[at].name)];
    world.client(0).submit(&request).await?;
    Ok(address)
}

/// Starts a proxy that keeps its connections to `backend` open.
fn start_rival(
    name: &str,
    dir: &Path,
    address: SocketAddr,
    backend: SocketAddr,
) -> io::Result<Child> {
    let file = dir.join(format!("{name}.yaml")).display().to_string();
    let command = match name {
        "nginx" => {
            let http = format!(
                "upstream task {{ server {backend}; keepalive {CLIENTS}; keepalive_requests 1000000; }}
                 server {{ listen {address}; location / {{ proxy_pass http://task; proxy_http_version 1.1;
                 proxy_set_header Connection ''; proxy_set_header X-Forwarded-For $remote_addr; }} }}"
            );
            nginx(dir, name, &http)?
        }
        "traefik" => {
            let router = "routers: {all: {rule: 'PathPrefix(`/`)', service: task}}";
            let service = format!("{{loadBalancer: {{servers: [{{url: 'http://{backend}'}}]}}}}");
            std::fs::write(
                &file,
                format!("http: {{{router}, services: {{task: {service}}}}}"),
            )?;
            vec![
                name.to_owned(),
                format!("--entrypoints.web.address={address}"),
                format!("--providers.file.filename={file}"),
                "--global.checknewversion=false".to_owned(),
                "--global.sendanonymoususage=false".to_owned(),
            ]
        }
        _ => {
            let (ip, port) = (address.ip(), address.port());
            let site = format!("http://:{port} {{\nbind {ip}\nreverse_proxy {backend}\n}}");
            std::fs::write(
                &file,
                format!("{{\nadmin off\npersist_config off\n}}\n{site}\n"),
            )?;
            [name, "run", "--adapter=caddyfile", "--config", &file]
                .map(str::to_owned)
                .to_vec()
        }
    };
    Command::new(&command[0])
        .args(&command[1..])
        .env("HOME", dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
}

/// Sends at least one request, and further ones until `end`. Returns their number.
async fn client(address: SocketAddr, (method, host): Request, end: Instant) -> io::Result<u32> {
    let mut stream = TcpStream::connect(address).await?;
    let rest = if method == "POST" {
        "Content-Length: 7\r\n\r\n{\"a\":1}"
    } else {
        "\r\n"
    };
    let request = format!("{method} / HTTP/1.1\r\nHost: {host}\r\n{rest}");
    let (mut response, mut count) = (Vec::with_capacity(1024), 0);
    while count == 0 || Instant::now() < end {
        stream.write_all(request.as_bytes()).await?;
        response.clear();
        while !response.ends_with(BODY.as_bytes()) {
            if stream.read_buf(&mut response).await? == 0 || !response.starts_with(b"HTTP/1.1 200")
            {
                return Err(io::Error::other(format!(
                    "{address} did not forward the request"
                )));
            }
        }
        count += 1;
    }
    Ok(count)
}
