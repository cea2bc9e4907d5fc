//! Runs a workload on production engines, and records what the simulated machines did.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use starling_engine::{Command, Reply, RequestId};
use starling_placement::items::{self, WHOLE};
use starling_placement::{Capability, Constraint, Operator};
use starling_sorted::{Order as _, SortedMap};
use starling_testnet::case::{Latency, Machine};
use starling_testnet::sim::{Options, SLOW_STOP, Sink, World};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{JobId, JobSpec, Message, NodeId, Restart, TaskId, Time};

use super::workload::{GRACE, Instance, Job, Kind, Record, Workload};

/// Time for the cluster to form, and then for project settings to reach all nodes.
const SETUP: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(10)];
/// The label of the machines that constrained jobs may use.
const POOL: &str = "pool";
const GPU: &str = "gpu";

/// Runs a workload. Fails if a command is refused or an invariant is violated.
pub(super) fn run(
    workload: &Workload,
    trace: Option<Sink>,
    progress: &dyn Fn(f64),
) -> Result<Record, String> {
    let run = || Driver::new(workload, trace).run(progress);
    // The world panics on a violation. The other parts can still run.
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map_or("", String::as_str);
        Err(format!(
            "the simulator panicked: {}",
            text.lines().next().unwrap_or_default()
        ))
    })
}

struct Driver<'a> {
    workload: &'a Workload,
    world: World,
    /// The nodes in the order of the workload's machines.
    nodes: Vec<NodeId>,
    origin: Time,
    /// The submit request of each job so far.
    requests: Vec<RequestId>,
    /// The machine that lost power, and when.
    failed: Option<(NodeId, f64)>,
}

impl<'a> Driver<'a> {
    fn new(workload: &'a Workload, trace: Option<Sink>) -> Self {
        let mut world = World::new(workload.seed, options(workload).at_one_site());
        world.network.latency =
            Latency::Uniform(Duration::from_millis(2), Duration::from_millis(20));
        world.skip_durability_checks();
        let mut nodes = world.nodes();
        nodes.order_by_cached_key(|node| world.machines[node].fixed.name.clone());
        world.run_for(SETUP[0]);
        for (at, project) in workload.projects.iter().enumerate() {
            let command = Command::SetProject {
                name: project_name(at),
                weight: Some(project.weight * 1_000),
                quota: project.quota.clone(),
            };
            world.command(nodes[0], command);
        }
        world.run_for(SETUP[1]);
        world.trace_to(trace);
        Self {
            workload,
            origin: world.now(),
            world,
            nodes,
            requests: Vec::new(),
            failed: None,
        }
    }

    fn run(mut self, progress: &dyn Fn(f64)) -> Result<Record, String> {
        let workload = self.workload;
        let counts = Rc::new(Cell::new((0.0, 0.0)));
        let mut now = 0.0;
        while now < workload.until
            || (now < workload.until + workload.overtime && self.is_waiting())
        {
            if workload.counts_from.is_some_and(|from| now >= from) && self.world.loses.is_none() {
                let counts = Rc::clone(&counts);
                self.world.loses = Some(Box::new(move |_, _, message| {
                    if let Message::Jobs(message) = message {
                        let (offers, all) = counts.get();
                        counts.set((offers + f64::from(is_offer_protocol(message)), all + 1.0));
                    }
                    false
                }));
            }
            if workload.ledger_fails.is_some_and(|at| now >= at) && self.failed.is_none() {
                let ledger = self.ledger().ok_or("the project has no ledger")?;
                self.world.unplug(ledger);
                self.failed = Some((ledger, now));
            }
            now += 1.0;
            while let Some(job) = workload
                .jobs
                .get(self.requests.len())
                .filter(|job| job.at < now)
            {
                self.advance(job.at);
                let mut homes = self.nodes.iter().cycle().skip(job.home);
                let home = homes.find(|node| self.world.engine(**node).is_some());
                let command = Command::Submit(Box::new(spec(job)));
                let request = self.world.command(*home.unwrap_or(&self.nodes[0]), command);
                self.requests.push(request);
            }
            self.advance(now);
            self.world.events.clear();
            progress(now / workload.until);
        }
        if let Some(Err(error)) = self.world.replies.values().find(|reply| reply.is_err()) {
            return Err(format!("a command was refused: {error}"));
        }
        let (offer_messages, job_messages) = counts.get();
        Ok(Record {
            instances: self.instances(),
            offer_messages,
            job_messages,
        })
    }

    fn advance(&mut self, to: f64) {
        let to = self.origin + Duration::from_secs_f64(to);
        self.world.run_for(to.since(self.world.now()));
    }

    fn job_id(&self, request: RequestId) -> Option<JobId> {
        match self.world.replies.get(&request)? {
            Ok(Reply::Submitted { job, .. }) => Some(*job),
            _ => None,
        }
    }

    /// Whether a job from the measured period has a task that has not started.
    fn is_waiting(&self) -> bool {
        let jobs = self.workload.jobs.iter().zip(&self.requests);
        let mut measured =
            jobs.filter(|(job, _)| job.at < self.workload.until && job.kind != Kind::Backlog);
        measured.any(|(job, request)| {
            let has_started = |job, index| self.world.starts.contains_key(&TaskId { job, index });
            let id = self.job_id(*request);
            id.is_none_or(|id| !(0..job.tasks).all(|index| has_started(id, index)))
        })
    }

    fn ledger(&self) -> Option<NodeId> {
        let owner = self.nodes[self.workload.jobs.first()?.home];
        let mut projects = self.world.engine(owner)?.projects().into_iter();
        projects
            .find(|project| project.name == project_name(0))?
            .ledger
    }

    fn instances(&self) -> Vec<Instance> {
        let ids = self.requests.iter().enumerate();
        let jobs: SortedMap<JobId, usize> = ids
            .filter_map(|(at, request)| Some((self.job_id(*request)?, at)))
            .collect();
        let machines: SortedMap<NodeId, usize> = self.nodes.iter().copied().zip(0..).collect();
        let seconds = |time: Time| time.since(self.origin).as_secs_f64();
        let mut instances = Vec::new();
        for (task, starts) in &self.world.starts {
            let Some(job) = jobs.get(&task.job) else {
                continue;
            };
            let mut ends = self.world.ends.get(task).cloned().unwrap_or_default();
            for (start, node) in starts {
                let end = ends
                    .iter()
                    .position(|end| end.node == *node)
                    .map(|at| ends.remove(at));
                let (end, is_evicted) = match (end, self.failed) {
                    (Some(end), _) => (seconds(end.at), !end.outcome.is_success()),
                    (None, Some((failed, at))) if failed == *node => (at, true),
                    (None, _) => (f64::INFINITY, false),
                };
                instances.push(Instance {
                    job: *job,
                    index: task.index,
                    machine: machines[node],
                    start: seconds(*start),
                    end,
                    is_evicted,
                });
            }
        }
        instances
    }
}

fn options(workload: &Workload) -> Options {
    let machines = workload.machines.iter().enumerate().map(|(at, size)| {
        // Names sort in the order of the machines.
        let mut machine = Machine::new(format!("n{at:04}"), 0, size.resources);
        let Capability { label, value, .. } = Capability::SHARING;
        machine.labels.push((label.to_owned(), value.to_owned()));
        if at < workload.pool {
            machine.labels.push((POOL.to_owned(), POOL.to_owned()));
        }
        if size.gpu > 0 {
            let ids: Vec<String> = (0..size.gpu / WHOLE).map(|id| id.to_string()).collect();
            machine.labels.extend(items::labels(GPU, &ids));
        }
        machine
    });
    let mut options = Options::new(0);
    options.machines = machines.collect();
    options.acquaintances = 8;
    if workload.has_slow_gossip {
        let gossip = &mut options.config.gossip;
        gossip.period *= 5;
        gossip.watch_after *= 5;
        gossip.byte_budget /= 5;
        gossip.idle_refresh = gossip.idle_refresh.max(gossip.period * 3);
    }
    options
}

fn project_name(at: usize) -> String {
    format!("project{at}")
}

fn spec(job: &Job) -> JobSpec {
    let mut spec = JobSpec {
        project: job.project.map(project_name).unwrap_or_default(),
        count: job.tasks,
        command: job.durations.command(),
        need: job.need.resources,
        restart: Restart::OnFailure,
        attempts: 3,
        grace_ms: (GRACE * 1e3) as u32,
        ..JobSpec::default()
    };
    spec.sharing.priority = Some(job.priority);
    spec.sharing.gang = job.kind == Kind::Gang;
    if job.need.gpu > 0 {
        spec.sharing.resources.insert(GPU.to_owned(), job.need.gpu);
    }
    if job.stops_slowly {
        spec.env.insert(SLOW_STOP.to_owned(), "2".to_owned());
    }
    if job.is_constrained {
        spec.constraints.push(Constraint {
            key: POOL.to_owned(),
            operator: Operator::Is,
            values: vec![POOL.to_owned()],
        });
    }
    spec
}

/// Whether a message is an offer, a bid, a claim, or about a hold. The older forms of offers and bids count too.
fn is_offer_protocol(message: &JobMessage) -> bool {
    use SharingMessage::{Bid, HoldStates, Holds, Offer};
    match message {
        JobMessage::Sharing(message) => matches!(
            **message,
            Offer { .. } | Bid { .. } | Holds(_) | HoldStates(_)
        ),
        JobMessage::Room { request, .. } => *request == 0,
        JobMessage::Wait { .. } | JobMessage::Pass | JobMessage::Claim { .. } => true,
        _ => false,
    }
}
