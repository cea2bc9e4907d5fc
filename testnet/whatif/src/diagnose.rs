//! Explains why the engines left a job with too few tasks, and names a remedy.

use std::time::Duration;

use starling_api::LinkRoute;
use starling_api::text::{bytes, span};
use starling_api::whatif::{Cause, PredictedOutage, Weakness};
use starling_placement::{Constraint, Resources};
use starling_sim::sim::Machine;
use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::{JobSpec, NodeId, labels};

use crate::cluster::Job;
use crate::outcome::Baseline;
use crate::trial::{Fault, FaultKind, Trial};
use crate::waits::{MAX_WAIT, Waits};

/// The kind of cause, the cause and the remedy.
pub(crate) type Diagnosis = (Cause, String, String);

/// Maximum number of pairs of nodes that a message names.
const MAX_PAIRS: usize = 3;

fn long_wait(key: &str, wait: Duration) -> Option<Diagnosis> {
    (wait > MAX_WAIT).then(|| {
        let wait = span(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        let reason = format!("it waits {wait} for the node to return");
        (Cause::LongWait, reason, format!("lower `{key}`"))
    })
}

impl Trial<'_> {
    /// Whether a remaining node has a copy of a volume's current data.
    fn has_copy(&self, volume: &str) -> bool {
        self.engines().any(|engine| {
            let home = engine.volumes().find(|home| home.volume == volume);
            let mut own = engine
                .volume_copies()
                .filter(|it| it.node == engine.gossip().me());
            own.any(|copy| home.is_some_and(|home| copy.volume == volume && copy.is_of(home)))
        })
    }

    /// The volumes that bind a job to a lost node, each with that node.
    fn stranded<'a>(&self, spec: &'a JobSpec) -> Vec<(&'a str, String)> {
        let stranded = spec.binding_volumes().filter_map(|name| {
            let homes = self.engines().flat_map(|engine| engine.volumes());
            let home = homes
                .filter(|it| it.volume == name)
                .max_by_key(|it| it.term)?;
            let is_up = |node: NodeId| self.engines().any(|it| it.gossip().me() == node);
            (!is_up(home.node?)).then(|| (name, home.host.clone()))
        });
        stranded.collect()
    }

    /// The simulated time for which a job's settings may delay its recovery.
    pub(crate) fn wait_of(&self, job: &Job) -> Duration {
        let stranded = self.stranded(&job.spec);
        if !stranded.iter().all(|(volume, _)| self.has_copy(volume)) {
            return Duration::ZERO;
        }
        let simulated = Waits::of(&job.spec);
        let promotion = simulated.lost_after.filter(|_| !stranded.is_empty());
        let wait = simulated.replace_after.max(promotion.unwrap_or_default());
        if wait > MAX_WAIT || self.lost.is_empty() {
            Duration::ZERO
        } else {
            wait
        }
    }

    pub(crate) fn remaining(&self) -> Vec<&Machine> {
        self.world
            .machines
            .iter()
            .filter(|it| it.engine.is_some() && !self.lost.contains(&it.node))
            .collect()
    }

    pub(crate) fn diagnose(&self, job: &Job) -> Diagnosis {
        if self.engines().next().is_none() {
            let remedy = "add a second node with `starling token` and `starling join`";
            return (Cause::Capacity, "no node remains".into(), remedy.into());
        }
        let remaining = self.remaining();
        let replace_after = job.waits.replace_after;
        unmet_constraints(job, &remaining)
            .or_else(|| self.lost_volume(job))
            .or_else(|| self.lost_owners(job))
            .or_else(|| long_wait("replace_after", replace_after).filter(|_| !self.lost.is_empty()))
            .or_else(|| self.missing_capacity(job, remaining))
            .unwrap_or_else(|| {
                let acting = self.acting(job.id);
                let waits = acting.and_then(|(_, job)| job.waits.as_ref());
                let waits = waits.map(|(_, text)| format!("it waits for {text}"));
                let update = acting.and_then(|(engine, _)| engine.update_reason(job.id));
                let reason = waits.or_else(|| update.map(|it| format!("its update fails: {it}")));
                let reason = reason.unwrap_or_else(|| "its tasks are not placed again".to_owned());
                let remedy =
                    "add a node that can run it, or relax its placement rules or its quota";
                (Cause::Placement, reason, remedy.to_owned())
            })
    }

    pub(crate) fn lost_volume(&self, job: &Job) -> Option<Diagnosis> {
        let stranded = self.stranded(&job.spec);
        if let Some((volume, home)) = stranded.iter().find(|(name, _)| !self.has_copy(name)) {
            let reason =
                format!("its volume {volume} is on {home}, and no remaining node has a copy");
            return Some((Cause::NoCopy, reason, copy_remedy(&job.spec, volume)));
        }
        let (volume, home) = stranded.first()?;
        let Some(wait) = job.waits.lost_after else {
            return Some((
                Cause::ManualPromotion,
                format!(
                    "its volume {volume} is on {home}, and its copy is not promoted automatically"
                ),
                format!(
                    "add `lost_after=10m` to the volume, or run `starling volume promote {volume}` after the loss"
                ),
            ));
        };
        long_wait("lost_after", wait).or_else(|| {
            Some((
                Cause::Majority,
                format!("the copy of its volume {volume} is promoted only if most members and half of the job's owners remain"),
                "spread the nodes over three zones, so that each zone has less than half of them".to_owned(),
            ))
        })
    }

    fn lost_owners(&self, job: &Job) -> Option<Diagnosis> {
        let remedy = "submit it again when the cluster has nodes in three zones".to_owned();
        let Some((_, record)) = self.acting(job.id) else {
            let reason = "all nodes that store the job are lost".to_owned();
            return Some((Cause::Majority, reason, remedy));
        };
        let owners = record.owners.len();
        let left = record
            .owners
            .iter()
            .filter(|it| !self.lost.contains(it))
            .count();
        (job.spec.partition == Partition::Stop && 2 * left <= owners).then(|| {
            let reason = format!("it runs at most once, which needs a majority of its owners, and {left} of {owners} remain");
            (Cause::Majority, reason, remedy)
        })
    }

    /// The resource that the closest candidate lacks, even after it has preempted all tasks of lower priority.
    pub(crate) fn missing_capacity(
        &self,
        job: &Job,
        mut nodes: Vec<&Machine>,
    ) -> Option<Diagnosis> {
        let (spec, need) = (&*job.spec, job.spec.need);
        let is_exclusive =
            !spec.reserved_ports().is_empty() || spec.sharing.apart.contains(&spec.name);
        let homes: SortedSet<NodeId> = (self.engines().take(1))
            .flat_map(|engine| engine.volumes())
            .filter(|home| spec.binding_volumes().any(|name| name == home.volume))
            .filter_map(|home| home.node)
            .collect();
        nodes.retain(|it| {
            let has_replica = it.tasks.keys().any(|task| task.job == job.id);
            meets(&spec.constraints, it)
                && !self.cluster.nodes[&it.node].facts.draining
                && !(is_exclusive && has_replica)
                && homes.iter().all(|home| *home == it.node)
        });
        let free = |machine: &Machine| {
            let tasks = machine.tasks.values().filter(|it| it.ended.is_none());
            let staying = tasks.filter(|it| it.spec.priority() >= spec.priority());
            staying.fold(machine.fixed.capacity, |free, it| free.minus(&it.size))
        };
        let shortage = |free: &Resources| {
            let share = |need: u64, free: u64| {
                u128::from(need.saturating_sub(free)) * 1_000_000 / u128::from(need.max(1))
            };
            let cpu = share(need.cpu.into(), free.cpu.into());
            (
                !need.fits(free),
                cpu + share(need.memory, free.memory) + share(need.disk, free.disk),
            )
        };
        let candidates = nodes.into_iter().map(|it| (it, free(it)));
        let (node, free) = candidates.min_by_key(|(_, free)| shortage(free))?;
        let (what, needed, left) = if need.memory > free.memory {
            ("memory", bytes(need.memory), bytes(free.memory))
        } else if need.cpu > free.cpu {
            ("CPU", format!("{}m", need.cpu), format!("{}m", free.cpu))
        } else if need.disk > free.disk {
            ("disk space", bytes(need.disk), bytes(free.disk))
        } else {
            return None;
        };
        let name = &node.fixed.name;
        Some((
            Cause::Capacity,
            format!(
                "a task needs {needed} of {what}, and the best candidate, {name}, has {left} to spare"
            ),
            format!("add a node, reserve less {what}, or lower the `priority` of other jobs"),
        ))
    }

    /// The volumes, ingresses and relays that a fault leaves without a replacement.
    pub(crate) fn problems(
        &self,
        fault: &Fault,
        before: &Baseline,
        down: &[PredictedOutage],
    ) -> Vec<Weakness> {
        let mut problems = Vec::new();
        let mut add = |cause, subject: &str, problem: String, remedy: &str| {
            problems.push(Weakness {
                loss: fault.name.clone(),
                cause,
                subject: subject.to_owned(),
                problem,
                remedy: remedy.to_owned(),
            });
        };
        let jobs = self.jobs.iter().enumerate();
        let jobs: Vec<&Job> = jobs
            .filter(|(at, _)| !self.stopped.contains(at))
            .map(|it| it.1)
            .collect();
        let is_reported = |job: &&Job| {
            let mut services = down
                .iter()
                .filter(|it| it.service && it.cause == Cause::NoCopy);
            services.any(|it| it.job == job.label)
        };
        let homes = before
            .homes()
            .iter()
            .filter(|_| fault.kind != FaultKind::Partition);
        for (volume, home) in homes.filter(|(_, home)| fault.nodes.contains(home)) {
            // A service on each node has separate data on each.
            let users = jobs.iter().copied().filter(|job| {
                !job.spec.sharing.each_node && job.spec.kept_volumes().any(|it| it == volume)
            });
            let users: Vec<&Job> = users.collect();
            let is_promoted = self.engines().any(|engine| {
                let me = Some(engine.gossip().me());
                engine
                    .volumes()
                    .any(|it| it.volume == *volume && it.node == me)
            });
            let is_safe = is_promoted || self.has_copy(volume) || users.iter().any(is_reported);
            if let Some(job) = users.first().filter(|_| !is_safe) {
                let home = self.cluster.name(*home);
                let problem = format!(
                    "volume {volume} of {} is on {home}, and no remaining node has a copy",
                    job.label
                );
                add(
                    Cause::NoCopy,
                    volume,
                    problem,
                    &copy_remedy(&job.spec, volume),
                );
            }
        }
        let nodes = self.cluster.nodes.iter().filter(|(_, it)| !it.facts.down);
        let ingresses = nodes.filter(|(_, it)| it.facts.labels.contains_key(labels::INGRESS));
        let ingresses: SortedSet<NodeId> = ingresses.map(|(id, _)| *id).collect();
        let published = jobs.iter().filter(|job| job.is_published);
        let published: Vec<&str> = published.map(|job| &*job.label).collect();
        if !published.is_empty() && !ingresses.is_empty() && ingresses.is_subset(&fault.nodes) {
            let problem = format!("no ingress remains for {}", published.join(", "));
            let remedy =
                "start another node with `--ingress`, and give both the same `--ingress-address`";
            add(Cause::Ingress, "", problem, remedy);
        }
        if let Some(pairs) = self.pairs_without_relay(fault) {
            let remedy =
                "make a second node reachable from all sites, with `advertise` and an open port";
            add(
                Cause::Relay,
                "",
                format!("no relay remains between {pairs}"),
                remedy,
            );
        }
        problems
    }

    /// A punched link outlasts its relay, but cannot be made again without one.
    fn pairs_without_relay(&self, fault: &Fault) -> Option<String> {
        let routes = [LinkRoute::Relayed, LinkRoute::Punched].into_iter();
        let pairs = routes.flat_map(|route| self.cluster.without_relay(route, &fault.nodes));
        let pairs = pairs.map(|pair| self.cluster.names(<[NodeId; 2]>::from(pair)).join(" and "));
        let mut pairs: Vec<String> = pairs.collect();
        pairs.sort();
        if pairs.len() > MAX_PAIRS {
            let more = format!("{} more pairs", pairs.len() - MAX_PAIRS);
            pairs.splice(MAX_PAIRS.., [more]);
        }
        (!pairs.is_empty()).then(|| pairs.join(", "))
    }
}

pub(crate) fn meets(constraints: &[Constraint], machine: &Machine) -> bool {
    constraints
        .iter()
        .all(|it| it.met_by(&machine.fixed.labels))
}

pub(crate) fn unmet_constraints(job: &Job, remaining: &[&Machine]) -> Option<Diagnosis> {
    let spec = &*job.spec;
    let has_local_data = job.needs.as_ref().is_some_and(|needs| needs.local_data);
    if remaining.iter().any(|it| meets(&spec.constraints, it)) {
        return None;
    }
    let is_unmet = |one: &&Constraint| !remaining.iter().any(|it| one.met_by(&it.fixed.labels));
    let (reason, remedy) = match spec.constraints.iter().find(is_unmet) {
        Some(pin) if pin.key == "name" && has_local_data => {
            let node = pin.values.join(", ");
            return Some((
                Cause::NoCopy,
                format!("its data is in a host path on {node}, which has no copy"),
                "keep the data in a named volume with `copies=1,lost_after=10m`".to_owned(),
            ));
        }
        Some(pin) if pin.key == "name" => (
            format!("it is pinned with the constraint `{pin}`"),
            "remove the constraint, or replace it with a label that two nodes have".to_owned(),
        ),
        Some(unmet) => (
            format!("no remaining node meets the constraint `{unmet}`"),
            format!("add a second node with `{unmet}`, or remove the constraint"),
        ),
        None => (
            "no remaining node meets all its constraints".to_owned(),
            "add a second node that meets them, or remove one".to_owned(),
        ),
    };
    Some((Cause::Pinned, reason, remedy))
}

fn copy_remedy(spec: &JobSpec, volume: &str) -> String {
    match spec.volume_copies.contains_key(volume) {
        true => format!(
            "check with `starling volume inspect {volume}` that a node in another zone has a copy"
        ),
        false => "add `copies=1,lost_after=10m` to the volume's options".to_owned(),
    }
}
