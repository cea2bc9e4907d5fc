//! The daemons that run a live scenario.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use starling_api::{
    CHAOS_LABEL, Client, ClientError, EventQuery, FaultRequest, JobRequest, NodeState, NodeView,
    SOCKET_FILE, TOKEN_FILE,
};
use starling_fleet::fleet::Fleet;
use starling_sorted::SortedMap;
use starling_testnet::case::Case;
use starling_testnet::live::{Account, LiveResults, faults, job};
use starling_testnet::outcome::{Outcome, Replicas};
use starling_testnet::report::progress::Progress;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Args;
use super::watch::Check;
use crate::bench::error::BenchError;
use crate::bench::find_exe;

/// Maximum number of daemons to start on one machine.
const MAX_DAEMONS: usize = 30;
/// Delay between sending the faults to the nodes and the start of the scenario.
const START_DELAY: Duration = Duration::from_secs(1);
/// Maximum time to wait for a daemon's response before trying another.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for completion and convergence.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time for all nodes to see each other alive at the end.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Project that identifies the scenario's jobs.
const PROJECT: &str = "starling-live";

/// Real nodes for the machines of a case.
pub(super) struct Cluster {
    /// One client per machine. For an existing cluster, all point to the same daemon.
    clients: Vec<Client>,
    names: Vec<String>,
    /// Factor by which the resource requests of the case are scaled.
    share: f64,
    // Declared before `_dir`, so that the daemons stop before their directory is removed.
    own: Option<Fleet>,
    _dir: Option<TempDir>,
}

/// Returns a client for the daemon specified on the command line, if any.
pub(super) fn client(args: &Args) -> Option<Client> {
    let file = |dir: &Path| std::fs::read_to_string(dir.join(TOKEN_FILE)).ok();
    match (&args.api, &args.data_dir) {
        (Some(api), dir) => {
            let token = std::env::var("STARLING_API_TOKEN").ok();
            let token = token.or_else(|| file(dir.as_deref()?));
            Some(Client::tcp(api, token.map(|token| token.trim().to_owned())))
        }
        (None, Some(dir)) => Some(Client::unix(dir.join(SOCKET_FILE))),
        (None, None) => None,
    }
}

/// Ends the faults and stops the jobs of an interrupted scenario.
pub(super) fn clean_up(client: Client) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else { return };
    let ended = runtime.block_on(async {
        client.end_faults().await?;
        stop_jobs(&client).await
    });
    match ended {
        Ok(()) => eprintln!("live: ended the scenario's faults and stopped its jobs"),
        Err(error) => eprintln!(
            "live: cleanup failed: {error}; the faults will expire, but stop the jobs of project {PROJECT} with `starling stop`"
        ),
    }
}

async fn stop_jobs(client: &Client) -> Result<(), ClientError> {
    let jobs = client.jobs().await?.items.into_iter();
    for job in jobs.filter(|job| job.project == PROJECT && !job.state.is_over()) {
        client.stop_job(&job.id).await?;
    }
    Ok(())
}

/// The live nodes that allow faults. Fails if they are too few for the case.
pub(super) async fn faulty_nodes(
    client: &Client,
    case: &Case,
) -> Result<Vec<NodeView>, BenchError> {
    let mut nodes = client.nodes().await?.items;
    nodes.retain(|node| {
        node.state == NodeState::Alive
            && node
                .labels
                .get(CHAOS_LABEL)
                .is_some_and(|value| value == "yes")
    });
    let (needed, found) = (case.machines.len(), nodes.len());
    if found < needed {
        return Err(BenchError::Wrong(format!(
            "the scenario has {needed} machines, but only {found} nodes allow faults; start more daemons with `--label {CHAOS_LABEL}=yes`"
        )));
    }
    Ok(nodes)
}

impl Cluster {
    /// Connects to the specified cluster, or starts a temporary one.
    pub(super) async fn open(args: &Args, case: &Case) -> Result<Self, BenchError> {
        match client(args) {
            Some(client) => Self::there(client, case).await,
            None => Self::start(args.exe.clone(), case).await,
        }
    }

    async fn start(exe: Option<PathBuf>, case: &Case) -> Result<Self, BenchError> {
        let count = case.machines.len();
        if count > MAX_DAEMONS {
            return Err(BenchError::Wrong(format!(
                "too many daemons for one machine: {count} (maximum {MAX_DAEMONS}); use an existing cluster with --data-dir"
            )));
        }
        let exe = find_exe(exe)?;
        eprintln!("starting {count} daemons on this machine");
        let dir = tempfile::Builder::new()
            .prefix("starling-live-")
            .tempdir()
            .map_err(BenchError::io("cannot create a temporary directory"))?;
        let mut fleet = Fleet::start(&exe, dir.path(), 0, &[]).await?;
        for machine in &case.machines {
            let chaos = format!("{CHAOS_LABEL}=yes");
            let labels = machine
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"));
            let labels: Vec<String> = labels.chain([chaos]).collect();
            let labels = labels.iter().flat_map(|label| ["--label", label]);
            let usual = ["--no-containers", "--no-vms", "--probe-budget", "0"];
            fleet.set_flags(&usual.into_iter().chain(labels).collect::<Vec<_>>());
            fleet.add().await?;
        }
        fleet.formed(count).await?;
        let clients: Vec<Client> = fleet.members.iter().map(|m| m.client.clone()).collect();
        let names: Vec<String> = fleet.members.iter().map(|m| m.name.clone()).collect();
        let nodes = clients[0].nodes().await?.items;
        Ok(Self {
            share: share(case, &names, &nodes),
            clients,
            names,
            own: Some(fleet),
            _dir: Some(dir),
        })
    }

    /// Maps machines to nodes of an existing cluster: first by name, then to the remaining nodes.
    async fn there(client: Client, case: &Case) -> Result<Self, BenchError> {
        let nodes = faulty_nodes(&client, case).await?;
        let mut free: Vec<&str> = nodes.iter().map(|node| &*node.name).collect();
        let mut names = vec![String::new(); case.machines.len()];
        for (name, machine) in names.iter_mut().zip(&case.machines) {
            if let Some(at) = free.iter().position(|node| *node == machine.name) {
                free.remove(at).clone_into(name);
            }
        }
        let mut free = free.into_iter();
        for (name, machine) in names.iter_mut().zip(&case.machines) {
            if name.is_empty() {
                free.next().unwrap_or_default().clone_into(name);
                eprintln!("node {name} represents machine {}", machine.name);
            }
        }
        Ok(Self {
            share: share(case, &names, &nodes),
            clients: vec![client; names.len()],
            names,
            own: None,
            _dir: None,
        })
    }

    /// Runs the case and returns its outcome.
    pub(super) async fn play(
        self,
        case: &Case,
        check: Option<&str>,
    ) -> Result<(Outcome, Replicas), BenchError> {
        let mut check = Check::begin(check).await?;
        let orders = faults(case, &self.names);
        let orders = orders.map_err(|error| BenchError::Wrong(error.to_string()))?;
        let began = Instant::now() + START_DELAY;
        let began_at_ms = now_ms() + millis(START_DELAY);
        self.order(orders).await?;
        let jobs = self.submit(case, began);
        let last = case.planned_until();
        let progress = Progress::new(1);
        progress.says("on real daemons");
        let jobs = async {
            let jobs = jobs.await;
            while began.elapsed() < case.end {
                progress.part(
                    0,
                    began.elapsed().as_secs_f64() / last.as_secs_f64().max(1.0),
                );
                if began.elapsed() > last && self.all_finished(&jobs, case).await {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
            jobs
        };
        let jobs = tokio::select! {
            jobs = jobs => jobs,
            () = check.watch() => SortedMap::new(),
        };
        let length = began.elapsed();
        progress.finish();
        let converged = self.converges().await;
        let results = LiveResults {
            events: self.events(began_at_ms).await?,
            converged,
            length,
        };
        let failed = self.failed_tasks(&jobs).await?;
        check.end().await?;
        let account = Account {
            case,
            names: &self.names,
            jobs: &jobs,
            began_at_ms,
        };
        let outcome = account.outcome_with_replicas("real", &results, &failed);
        stop_jobs(&self.clients[0]).await?;
        if let Some(fleet) = self.own {
            fleet.stop().await;
        }
        Ok(outcome)
    }

    async fn order(&self, mut orders: Vec<FaultRequest>) -> Result<(), BenchError> {
        for order in &mut orders {
            order.after_ms += millis(START_DELAY);
        }
        if !orders.is_empty() {
            let made = self.clients[0].make_faults(orders).await?;
            for node in made.spared {
                eprintln!(
                    "{} does not allow faults and is not affected by them",
                    node.label()
                );
            }
        }
        Ok(())
    }

    /// Submits each job at its arrival time, to its home node or the next node that responds. Returns the indices of
    /// the accepted jobs by job ID.
    async fn submit(&self, case: &Case, began: Instant) -> SortedMap<String, u32> {
        let mut in_flight = JoinSet::new();
        for (index, at) in (0..).zip(case.jobs.iter().map(|job| job.at)) {
            let Some(mut request) = job(case, index as usize, self.share) else {
                continue;
            };
            request.project = Some(PROJECT.to_owned());
            sleep_until(began + at).await;
            let home = case.jobs[index as usize].home as usize % self.clients.len().max(1);
            let (after, first) = self.clients.split_at(home);
            let clients: Vec<Client> = first.iter().chain(after).cloned().collect();
            in_flight.spawn(async move { Some((take(&clients, &request).await?, index)) });
        }
        let taken = in_flight.join_all().await.into_iter();
        taken.flatten().collect()
    }

    /// Returns whether all jobs other than services have finished.
    async fn all_finished(&self, jobs: &SortedMap<String, u32>, case: &Case) -> bool {
        let asked = timeout(RESPONSE_TIMEOUT, self.clients[0].jobs()).await;
        let Ok(Ok(known)) = asked else { return false };
        let open = known.items.iter().filter(|job| !job.state.is_over());
        let mut open = open.filter_map(|job| jobs.get(&job.id));
        !open.any(|index| !case.jobs[*index as usize].is_service())
    }

    /// Returns the IDs of the scenario's tasks that finished without exit code 0.
    async fn failed_tasks(
        &self,
        jobs: &SortedMap<String, u32>,
    ) -> Result<BTreeSet<String>, BenchError> {
        let client = &self.clients[0];
        let mut failed = BTreeSet::new();
        for job in client.jobs().await?.items {
            if job.succeeded == job.count || !jobs.contains_key(&job.id) {
                continue;
            }
            for task in client.job(&job.id).await?.tasks {
                if task.ended_at_ms.is_some() && task.exit_code != Some(0) {
                    failed.insert(task.id);
                }
            }
        }
        Ok(failed)
    }

    async fn converges(&self) -> bool {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        while Instant::now() < deadline {
            let mut all = true;
            for client in &self.clients {
                let nodes = timeout(RESPONSE_TIMEOUT, client.nodes()).await;
                let alive = |name: &String| {
                    let Ok(Ok(nodes)) = &nodes else { return false };
                    let mut nodes = nodes.items.iter();
                    nodes.any(|node| node.name == *name && node.state == NodeState::Alive)
                };
                all &= self.names.iter().all(alive);
            }
            if all {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    async fn events(&self, since_ms: u64) -> Result<Vec<starling_api::Event>, BenchError> {
        let query = EventQuery::default();
        let mut stream = self.clients[0].events_since(&query, since_ms).await?;
        let mut events = Vec::new();
        while let Some(event) = stream.next().await {
            events.push(event?);
        }
        Ok(events)
    }
}

/// Submits a job to the first daemon that accepts it. Returns the job ID.
async fn take(clients: &[Client], request: &JobRequest) -> Option<String> {
    for client in clients {
        if let Ok(Ok(taken)) = timeout(RESPONSE_TIMEOUT, client.submit(request)).await {
            return Some(taken.job);
        }
    }
    None
}

/// Returns the factor that scales resource requests so that the same number of tasks fits on smaller real machines.
fn share(case: &Case, names: &[String], nodes: &[NodeView]) -> f64 {
    let pairs = case
        .machines
        .iter()
        .zip(names)
        .filter_map(|(machine, name)| {
            let node = nodes.iter().find(|node| node.name == *name)?;
            let (there, wanted) = (node.capacity.cpu_millis, machine.capacity.cpu);
            Some(f64::from(there) / f64::from(wanted.max(1)))
        });
    pairs.fold(1.0, f64::min)
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    millis(now.unwrap_or_default())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
