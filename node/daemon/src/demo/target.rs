//! The second part of the demo: a service holds a latency target while its load rises and a node dies.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use starling_api::{Client, JobRequest, ReadyRequest, RestartPolicy};
use starling_cli::CliError;
use starling_fleet::fleet::Fleet;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::{SUBMITTER, busiest, failed, server, show};

const NAME: &str = "web";
const HOST: &str = "web.demo.internal";
const TARGET: &str = "250ms";
/// Requests per second in each step of the load.
const RATES: [u32; 4] = [10, 25, 50, 50];
/// The step that begins with the loss of a node.
const KILL_STEP: usize = 3;
/// Maximum time for the service to start, and for one request.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Duration of each step while the demo waits for Ctrl-C. It is long enough for capacity to be given back.
const IDLE_STEP: Duration = Duration::from_secs(90);

/// A free address for the ingress. Outgoing connections use 127.0.0.1, so none takes its port meanwhile.
pub(super) fn ingress_address() -> Result<SocketAddr, CliError> {
    Ok(TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), 0))?.local_addr()?)
}

/// Starts the service, raises its load for `duration`, kills a node, and prints what the client measures.
pub(super) async fn hold(
    fleet: &mut Fleet,
    exe: &Path,
    ingress: SocketAddr,
    duration: Duration,
) -> Result<(), CliError> {
    let client = fleet.members[SUBMITTER].client.clone();
    let job = start(&client, exe, ingress).await?;
    show::line("requests/s   p95      failed   tasks   reserved CPU");
    let mut all = Sample::default();
    for (step, rate) in RATES.into_iter().enumerate() {
        if step == KILL_STEP {
            let victim = busiest(fleet, &client).await?;
            fleet.kill(victim, false);
            let name = &fleet.members[victim].name;
            show::line(&format!("killing {name} with all its tasks"));
        }
        let mut sample = load(ingress, rate, duration.div_f64(RATES.len() as f64)).await;
        let view = client.job_performance(&job).await;
        let latest = view.ok().and_then(|mut view| view.history.pop());
        let size = latest.map_or_else(String::new, |it| {
            let cores = f64::from(it.reserved_cpu_millis) / 1e3;
            format!("{:<7} {cores:.1}", it.tasks)
        });
        let (p95, failures) = (sample.p95(), sample.failures);
        show::line(&format!("{rate:<12} {p95:<8} {failures:<8} {size}"));
        all.latencies.append(&mut sample.latencies);
        all.failures += failures;
    }
    let (answered, p95) = (all.latencies.len(), all.p95());
    let sent = answered + all.failures;
    show::line(&format!(
        "\n{answered} of {sent} requests answered; p95 {p95}, target {TARGET}"
    ));
    Ok(())
}

/// Raises and lowers the load in a loop, so that the web UI shows the service being resized.
pub(super) async fn vary_load(ingress: SocketAddr) {
    for rate in RATES.into_iter().cycle() {
        load(ingress, rate, IDLE_STEP).await;
    }
}

/// Submits the service, and returns its ID once it answers.
async fn start(client: &Client, exe: &Path, ingress: SocketAddr) -> Result<String, CliError> {
    let target = format!("p95={TARGET}").parse();
    let service = JobRequest {
        name: Some(NAME.to_owned()),
        restart: Some(RestartPolicy::Always),
        target: Some(target.map_err(|error| CliError::Other(format!("{error}")))?),
        count: 2,
        max_count: Some(8),
        cpu: Some("0.1..0.5".into()),
        expose: vec![0],
        ready: Some(ReadyRequest {
            every: Some("200ms".into()),
            ..ReadyRequest::default()
        }),
        publish: vec![HOST.to_owned()],
        ..JobRequest::new([&*exe.to_string_lossy(), "demo-server"])
    };
    let submitted = client.submit(&service).await;
    let job = submitted.map_err(|error| failed(&error))?.job;
    show::line(&format!(
        "\njob {job} ({NAME}): an HTTP server that needs {:?} of CPU per request, with the target p95={TARGET} and 2..8 tasks",
        server::COST
    ));
    let answers = async {
        while request(ingress).await.is_none() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let late = |_| CliError::Other(format!("{NAME} did not answer within {START_TIMEOUT:?}"));
    timeout(START_TIMEOUT, answers).await.map_err(late)?;
    Ok(job)
}

/// The outcomes of some requests.
#[derive(Default)]
struct Sample {
    latencies: Vec<Duration>,
    failures: usize,
}

impl Sample {
    fn p95(&mut self) -> String {
        self.latencies.sort();
        let p95 = self.latencies.get(self.latencies.len() * 95 / 100);
        p95.map_or_else(|| "-".to_owned(), |it| format!("{}ms", it.as_millis()))
    }
}

/// Sends requests at a fixed rate, however slowly they are answered.
async fn load(ingress: SocketAddr, rate: u32, duration: Duration) -> Sample {
    let (mut requests, mut ticks) = (JoinSet::new(), interval(Duration::from_secs(1) / rate));
    let send = async {
        loop {
            ticks.tick().await;
            requests.spawn(request(ingress));
        }
    };
    let _: Result<(), _> = timeout(duration, send).await;
    let mut sample = Sample::default();
    while let Some(outcome) = requests.join_next().await {
        match outcome {
            Ok(Some(latency)) => sample.latencies.push(latency),
            _ => sample.failures += 1,
        }
    }
    sample
}

/// The latency of one request; `None` if it fails.
async fn request(ingress: SocketAddr) -> Option<Duration> {
    let (began, mut response) = (Instant::now(), Vec::new());
    let exchange = async {
        let mut stream = TcpStream::connect(ingress).await?;
        let head = format!("GET / HTTP/1.1\r\nhost: {HOST}\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        stream.read_to_end(&mut response).await
    };
    timeout(REQUEST_TIMEOUT, exchange).await.ok()?.ok()?;
    response
        .starts_with(b"HTTP/1.1 200")
        .then(|| began.elapsed())
}
