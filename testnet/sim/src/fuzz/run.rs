//! One fuzz run: submit jobs while injecting faults, then end the faults and check the result.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, Reply, RequestId};
use starling_placement::{Capability, Resources};
use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, NodeId, Outcome};

use super::{FaultProfile, Seen, contention, remote, sharing};
use crate::sim::{Condition, Options, Sink, World};

pub(super) const SECOND: Duration = Duration::from_secs(1);

fn spec(rng: &mut ChaCha12Rng, weather: FaultProfile) -> JobSpec {
    let leased = match weather {
        FaultProfile::Leased => true,
        FaultProfile::Wild | FaultProfile::Orphaned => rng.random_bool(0.5),
        _ => false,
    };
    let most = if leased { 12 } else { 40 };
    let longest = if leased { 10_000 } else { 4_000 };
    JobSpec {
        count: rng.random_range(1..most),
        command: vec![
            "sim".into(),
            rng.random_range(1..longest).to_string(),
            "0".into(),
        ],
        need: Resources {
            cpu: rng.random_range(100..2_000),
            memory: 1 << 20,
            disk: 0,
        },
        attempts: 1,
        partition: if leased {
            Partition::Stop
        } else {
            Partition::Keep
        },
        ..JobSpec::default()
    }
}

fn options(rng: &mut ChaCha12Rng, weather: FaultProfile) -> Options {
    let nodes = match weather {
        FaultProfile::Stormy
        | FaultProfile::Leased
        | FaultProfile::Pressed
        | FaultProfile::Split
        | FaultProfile::Orphaned
        | FaultProfile::Worn
        | FaultProfile::Updated
        | FaultProfile::Ordered
        | FaultProfile::Remote
        | FaultProfile::Batch
        | FaultProfile::Copied => rng.random_range(2..8),
        FaultProfile::Lethal | FaultProfile::Clear | FaultProfile::Shared => rng.random_range(3..8),
        FaultProfile::Targets => rng.random_range(3..6),
        FaultProfile::Locked | FaultProfile::Dishonest => rng.random_range(4..7),
        FaultProfile::Racked => rng.random_range(4..12),
        // Prefer small clusters, in which faults interact more.
        FaultProfile::Wild if rng.random_bool(0.9) => rng.random_range(3..12),
        FaultProfile::Wild => rng.random_range(12..=50),
    };
    let mut options = Options::new(nodes);
    let most = Duration::from_micros(rng.random_range(0..20_000));
    options.set_sync(Duration::ZERO, most);
    if matches!(weather, FaultProfile::Leased | FaultProfile::Wild) {
        for machine in &mut options.machines {
            machine.clock_rate = rng.random_range(0.991..1.009);
            if weather == FaultProfile::Wild {
                machine.clock_ahead = Duration::from_secs(rng.random_range(0..300));
            }
        }
    }
    if weather == FaultProfile::Pressed {
        options.truth = contention::truth();
    }
    if matches!(weather, FaultProfile::Updated | FaultProfile::Ordered) {
        for machine in &mut options.machines {
            let checks = ("readiness".to_owned(), "checked".to_owned());
            machine.labels.push(checks);
        }
    }
    if weather == FaultProfile::Copied {
        for machine in &mut options.machines {
            for (key, value) in [("process-volumes", "kept"), ("volume-copies", "made")] {
                machine.labels.push((key.to_owned(), value.to_owned()));
            }
        }
    }
    if weather == FaultProfile::Batch {
        let Capability { label, value, .. } = Capability::FRAMEWORKS;
        for machine in &mut options.machines {
            machine.labels.push((label.to_owned(), value.to_owned()));
        }
    }
    if weather == FaultProfile::Shared {
        sharing::equip(&mut options, rng);
    }
    if weather == FaultProfile::Targets {
        options.enable_sizing(rng.random_range(1..3));
        // These runs are long, and most of their events would be gossip.
        options.slow_gossip(if rng.random_bool(0.2) { 1 } else { 3 });
    }
    if weather == FaultProfile::Remote {
        remote::equip(&mut options, rng);
    }
    if weather == FaultProfile::Racked {
        for (index, machine) in options.machines.iter_mut().enumerate() {
            let rack = format!("rack{}", index % 3);
            machine.labels.push(("zone".to_owned(), rack));
        }
    }
    if weather == FaultProfile::Split {
        // Some tasks are retried many times.
        options.config.retry_first = SECOND / 5;
        options.config.retry_max = 2 * SECOND;
    }
    // Hosts retain the results of a job whose only owner was destroyed before acknowledging it. Let them expire.
    options.config.retention = 600 * SECOND;
    options
}

pub(super) struct Run {
    pub(super) weather: FaultProfile,
    pub(super) rng: ChaCha12Rng,
    pub(super) world: World,
    pub(super) nodes: Vec<NodeId>,
    pub(super) lost: Vec<NodeId>,
    pub(super) workers: Vec<NodeId>,
    pub(super) seen: Seen,
    submissions: Vec<(RequestId, NodeId)>,
}

impl Run {
    pub(super) fn new(seed: u64, weather: FaultProfile, trace: Option<Sink>) -> Self {
        if weather == FaultProfile::Locked {
            return Self::locked(seed, trace);
        }
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut world = World::new(seed, options(&mut rng, weather));
        world.trace_to(trace);
        world.checks_consistency = true;
        if weather != FaultProfile::Clear {
            world.network.duplication = rng.random_range(0.0..0.05);
        }
        if weather.is_batched() && rng.random_bool(0.5) {
            world.busy = Duration::from_micros(rng.random_range(100..20_000));
        }
        if weather == FaultProfile::Remote {
            remote::connect(&mut world, &mut rng);
        }
        world.run_until(10 * SECOND, World::is_formed);
        let nodes = world.nodes();
        Self {
            weather,
            rng,
            world,
            nodes,
            lost: Vec::new(),
            workers: Vec::new(),
            seen: Seen::default(),
            submissions: Vec::new(),
        }
    }

    pub(super) fn play(mut self) -> Result<Seen, String> {
        if self.weather == FaultProfile::Split {
            return self.split();
        }
        if self.weather == FaultProfile::Updated {
            return self.updated();
        }
        if self.weather == FaultProfile::Ordered {
            return self.ordered();
        }
        if self.weather == FaultProfile::Copied {
            return self.copied();
        }
        if self.weather == FaultProfile::Shared {
            return self.shared();
        }
        if self.weather == FaultProfile::Targets {
            return self.targets();
        }
        if self.weather == FaultProfile::Batch {
            return self.batch();
        }
        if self.weather == FaultProfile::Dishonest {
            return self.dishonest();
        }
        let rounds = self.rng.random_range(4..12);
        let doomed = self.rng.random_range(0..rounds);
        for round in 0..rounds {
            self.submit();
            if round == doomed && self.weather == FaultProfile::Pressed {
                // Tasks that were placed without these observations may now have to move.
                contention::publish_observations(&mut self.world, &self.nodes);
            }
            let pause = self.rng.random_range(0..200);
            self.world.run_for(Duration::from_millis(pause));
            if self.weather == FaultProfile::Racked {
                if round == doomed {
                    self.destroy_rack();
                }
                let pause = self.rng.random_range(0..2_000);
                self.world.run_for(Duration::from_millis(pause));
                continue;
            }
            if round == doomed && self.weather.destroys_machine() {
                self.destroy_machine();
            } else {
                self.fault();
            }
            if self.weather == FaultProfile::Clear {
                // One fault at a time: with a second node down, there may be no node to replicate results to.
                let downtime = if self.lost.is_empty() { 3_000 } else { 8_000 };
                let downtime = self.rng.random_range(0..downtime);
                self.world.run_for(Duration::from_millis(downtime));
                self.boot(1.0);
                self.world.run_until(30 * SECOND, World::is_formed);
                self.world.run_for(4 * SECOND);
                continue;
            }
            let pause = self.rng.random_range(0..3_000);
            self.world.run_for(Duration::from_millis(pause));
            self.boot(0.6);
        }
        self.clear()?;
        self.check_all_finish()?;
        self.check_no_leaks()?;
        Ok(self.into_stats())
    }

    pub(super) fn some_node(&mut self) -> NodeId {
        self.nodes[self.rng.random_range(0..self.nodes.len())]
    }

    /// Destroys a machine and its disk: usually the one that received the last job, otherwise a random one.
    fn destroy_machine(&mut self) {
        let acceptor = self.submissions.last().map(|(_, node)| *node);
        let node = acceptor.filter(|_| self.rng.random_bool(0.7));
        let node = node.unwrap_or_else(|| self.some_node());
        self.world.lose(node);
        self.lost.push(node);
    }

    fn submit(&mut self) {
        let node = self.some_admin();
        if self.world.engine(node).is_some()
            && self.world.machines[&node].paused <= self.world.now()
        {
            let mut spec = spec(&mut self.rng, self.weather);
            if self.weather == FaultProfile::Pressed {
                contention::assign_class(&mut spec, &mut self.rng);
            }
            self.submit_to(node, spec);
        }
    }

    /// Destroys all machines of one rack.
    fn destroy_rack(&mut self) {
        let rack = |world: &World, node: &NodeId| world.machines[node].fixed.labels["zone"].clone();
        let node = self.some_node();
        let target = rack(&self.world, &node);
        for node in self.nodes.clone() {
            if rack(&self.world, &node) == target {
                self.world.lose(node);
                self.lost.push(node);
                self.seen.faults += 1;
            }
        }
    }

    pub(super) fn submit_to(&mut self, node: NodeId, spec: JobSpec) {
        let request = self.world.command(node, Command::Submit(Box::new(spec)));
        self.submissions.push((request, node));
    }

    pub(super) fn boot(&mut self, chance: f64) {
        for node in &self.nodes {
            let gone = self.world.engine(*node).is_none() && !self.lost.contains(node);
            if gone && self.rng.random_bool(chance) {
                self.world.boot(*node);
            }
        }
    }

    /// The acknowledged jobs. Omits a job that was acknowledged with a single replica if that node was destroyed.
    pub(super) fn jobs(&self) -> SortedSet<JobId> {
        let mut jobs = SortedSet::new();
        for (request, node) in &self.submissions {
            if let Some(Ok(Reply::Submitted { job, copies })) = self.world.replies.get(request)
                && (*copies > 1 || !self.lost.contains(node))
            {
                jobs.insert(*job);
            }
        }
        jobs
    }

    /// Ends all faults and waits for the cluster to form again.
    pub(super) fn clear(&mut self) -> Result<(), String> {
        self.world.network.heal();
        self.world.network.loss = 0.0;
        for node in &self.nodes {
            if let Some(machine) = self.world.machines.get_mut(node) {
                machine.disk.slow = 1.0;
                machine.disk.condition = Condition::Healthy;
            }
        }
        self.boot(1.0);
        if matches!(
            self.weather,
            FaultProfile::Wild | FaultProfile::Shared | FaultProfile::Targets
        ) {
            for node in &self.nodes {
                let (on, deadline) = (false, None);
                self.world.command(*node, Command::Drain { on, deadline });
            }
        }
        if self.world.run_until(90 * SECOND, World::is_formed) {
            Ok(())
        } else {
            Err(format!(
                "the cluster did not form again:{}",
                self.world.views()
            ))
        }
    }

    pub(super) fn into_stats(mut self) -> Seen {
        self.seen.events = self.world.handled();
        self.seen.digest = self.world.digest_value();
        // Only this profile has slowdown limits, and it has no other cause for a host to move a task.
        if self.weather == FaultProfile::Pressed {
            let ends = self.world.ends.values().flatten();
            let moved = ends.filter(|end| matches!(end.outcome, Outcome::Moved(_)));
            self.seen.moved = moved.count() as u64;
        }
        for job in self.jobs() {
            self.seen.jobs += 1;
            let starts = self.world.starts.iter().filter(|(task, _)| task.job == job);
            for (_, starts) in starts {
                self.seen.tasks += 1;
                self.seen.again += starts.len().saturating_sub(1) as u64;
            }
        }
        self.seen
    }
}
