//! A cluster of admins and workers, and its faults.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::Command;
use starling_engine::trust::TrustCommand;
use starling_sim::sim::{Options, World};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::trust::Action;
use starling_wire::{JobSpec, NodeId, Restart, Time};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::daemon::{Daemon, Node, Protocol};
use crate::network::Network;

const TICK: Duration = Duration::from_millis(50);
/// The wall-clock time at which a schedule starts, since 1970.
const START_DATE: Duration = Duration::from_secs(1_800_000_000);

/// A service whose tasks run for days.
pub fn service(name: &str, count: u32) -> JobSpec {
    let mut spec = JobSpec {
        name: name.to_owned(),
        count,
        command: ["sim", "360000000", "0"].map(str::to_owned).into(),
        attempts: u32::MAX,
        restart: Restart::Always,
        ..JobSpec::default()
    };
    spec.need.cpu = 10;
    spec
}

pub struct Cluster<P> {
    pub world: World,
    pub admins: Vec<NodeId>,
    /// The last of the workers.
    pub worker: NodeId,
    pub workers: Vec<NodeId>,
    /// The nodes that never start again.
    lost: SortedSet<NodeId>,
    rng: ChaCha12Rng,
    daemons: SortedMap<NodeId, Daemon<P>>,
    network: Arc<Mutex<Network>>,
    start: Box<dyn Fn(Node) -> P>,
    dir: TempDir,
    /// The faults so far, which a failing test prints.
    log: Vec<String>,
}

impl<P> Drop for Cluster<P> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("admins {:?}\n{}", self.admins, self.log.join("\n"));
        }
    }
}

impl<P: Protocol> Cluster<P> {
    /// Forms a cluster of two to five admins and one worker with these labels. `start` runs within the runtime of each
    /// daemon that starts.
    pub fn new(seed: u64, labels: &[(&str, &str)], start: impl Fn(Node) -> P + 'static) -> Self {
        Self::of(seed, (2..=5, 1), labels, start)
    }

    /// Like [`Self::new`], with other numbers of admins and workers.
    pub fn of(
        seed: u64,
        (admins, workers): (RangeInclusive<usize>, usize),
        labels: &[(&str, &str)],
        start: impl Fn(Node) -> P + 'static,
    ) -> Self {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut options = Options::new(rng.random_range(admins) + workers);
        for machine in &mut options.machines {
            let labels = labels
                .iter()
                .map(|&(key, value)| (key.into(), value.into()));
            machine.labels.extend(labels);
        }
        let mut world = World::new(seed, options);
        let mut admins = world.nodes();
        let workers = admins.split_off(admins.len() - workers);
        world.lock(&admins, &workers);
        assert!(world.run_until(Duration::from_secs(10), World::is_formed));
        // Syncs to a disk would take most of the time.
        let dir = TempDir::new_in("/dev/shm")
            .or_else(|_| TempDir::new())
            .unwrap();
        let mut cluster = Self {
            world,
            admins,
            worker: *workers.last().unwrap(),
            workers,
            lost: SortedSet::new(),
            rng,
            daemons: SortedMap::new(),
            network: Arc::default(),
            start: Box::new(start),
            dir,
            log: Vec::new(),
        };
        cluster.end_faults();
        cluster
    }

    fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }

    fn note(&mut self, step: &str, nodes: impl Debug) {
        self.log
            .push(format!("{} {step} {nodes:?}", self.world.now()));
    }

    /// A random number below `limit`.
    pub fn draw(&mut self, limit: u32) -> u32 {
        self.rng.random_range(0..limit)
    }

    /// A random admin, whose daemon is started if necessary.
    pub fn any_admin(&mut self) -> NodeId {
        let node = *self.admins.choose(&mut self.rng).unwrap();
        self.boot(node);
        node
    }

    /// The wall-clock time, since 1970.
    pub fn date(&self) -> Duration {
        START_DATE + self.world.now().since(Time::ZERO)
    }

    /// The running daemons.
    pub fn daemons(&self) -> impl Iterator<Item = (NodeId, &P)> {
        self.daemons.iter().map(|(node, it)| (*node, &it.protocol))
    }

    /// Whether a call to a daemon can succeed.
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.daemons.contains_key(&to) && self.network().passes(from, to)
    }

    /// Submits a job to a random admin, without waiting for the reply.
    pub fn submit(&mut self, spec: JobSpec) {
        let node = self.any_admin();
        self.world.command(node, Command::Submit(Box::new(spec)));
    }

    /// Adds an entry to a node's membership log, signed by an admin or a recovery key.
    pub fn change_log(&mut self, node: NodeId, signer: NodeId, action: Action) {
        self.note("change the log on", (node, &action));
        let (engine, now) = (self.world.engine(node).unwrap(), self.world.now());
        let (mut log, signer) = (engine.trust_log().clone(), self.world.signer(signer));
        let entry = log.append(&signer, engine.cluster_time(now), action);
        let command = TrustCommand::Merge(vec![entry.unwrap()]);
        self.world.trust(node, command).unwrap();
        self.run_for(TICK);
    }

    /// Starts an operation in a daemon. A crash cancels it.
    pub fn spawn<F: Future<Output: Send> + Send + 'static>(
        &mut self,
        node: NodeId,
        work: impl FnOnce(P) -> F,
    ) -> JoinHandle<F::Output> {
        self.note("operation", node);
        let daemon = &self.daemons[&node];
        daemon.runtime.spawn(work(daemon.protocol.clone()))
    }

    /// Waits for an operation. `None` if its daemon has crashed.
    pub fn finish<T>(&mut self, task: JoinHandle<T>) -> Option<T> {
        self.within(120, |_| {
            (!task.is_finished()).then(|| "an operation hangs".to_owned())
        });
        let result = task.now_or_never().unwrap();
        result
            .inspect_err(|error| assert!(error.is_cancelled(), "{error}"))
            .ok()
    }

    /// Runs an operation to its end.
    pub fn run<F: Future<Output: Send> + Send + 'static>(
        &mut self,
        node: NodeId,
        work: impl FnOnce(P) -> F,
    ) -> F::Output {
        let task = self.spawn(node, work);
        self.finish(task).unwrap()
    }

    pub fn run_for(&mut self, length: Duration) {
        for _ in 0..length.as_millis().div_ceil(TICK.as_millis()) {
            self.world.run_for(TICK);
            self.network().tick();
            for daemon in self.daemons.values_mut() {
                daemon.run_for(TICK, &self.world);
            }
        }
    }

    /// Runs until an oracle finds no problem, and fails if that takes more than `seconds`.
    #[track_caller]
    pub fn within(&mut self, seconds: u64, mut oracle: impl FnMut(&Self) -> Option<String>) {
        let deadline = self.world.now() + Duration::from_secs(seconds);
        while let Some(problem) = oracle(self) {
            assert!(self.world.now() < deadline, "after {seconds} s: {problem}");
            self.run_for(5 * TICK);
        }
    }

    /// Begins or ends a random fault, after a time that may be within a call or beyond the failure detector's timeout.
    pub fn fault(&mut self) {
        let limit = *[4, 16, 40, 200].choose(&mut self.rng).unwrap();
        let ticks = self.draw(limit);
        self.run_for(ticks * TICK);
        let mut nodes = self.world.nodes();
        nodes.shuffle(&mut self.rng);
        match self.draw(7) {
            0 => self.crash(nodes[0], false),
            1 => self.crash(nodes[0], true),
            2 => self.partition(&nodes[..1], &nodes[1..2]),
            3 => {
                let (some, others) = nodes.split_at(self.rng.random_range(1..nodes.len()));
                self.partition(some, others);
            }
            4 => {
                self.crash(nodes[0], false);
                self.boot(nodes[0]);
            }
            5 => self.heal(),
            _ => nodes.into_iter().for_each(|node| self.boot(node)),
        }
    }

    pub fn end_faults(&mut self) {
        self.heal();
        self.world
            .nodes()
            .into_iter()
            .for_each(|node| self.boot(node));
    }

    /// Kills a daemon and deletes the protocol's files. The engine keeps its state.
    pub fn lose_files(&mut self, node: NodeId) {
        self.crash(node, false);
        self.note("lose the files of", node);
        // The thread of the audit log may still write, which would make a removal fail.
        let dir = self.dir.path().join(node.to_string());
        std::fs::rename(&dir, dir.with_extension(self.log.len().to_string())).unwrap();
    }

    /// Cuts a node's power for good.
    pub fn lose(&mut self, node: NodeId) {
        self.crash(node, true);
        self.lost.insert(node);
    }

    fn heal(&mut self) {
        self.note("heal", ());
        self.world.heal();
        self.network().partitioned.clear();
    }

    fn partition(&mut self, some: &[NodeId], others: &[NodeId]) {
        self.note("partition", (some, others));
        self.world.cut(some, others);
        for one in some {
            self.network()
                .partitioned
                .extend(others.iter().map(|other| (*one, *other)));
        }
    }

    /// Kills a daemon. After a power cut, its peers get no notice.
    pub fn crash(&mut self, node: NodeId, is_power_cut: bool) {
        if self.daemons.remove(&node).is_none() {
            return;
        }
        self.network().listeners.remove(&node);
        if is_power_cut {
            self.note("unplug", node);
            self.network().unplugged.insert(node);
            self.world.unplug(node);
        } else {
            self.note("kill", node);
            self.world.kill(node, false);
        }
    }

    /// Starts a daemon, unless it runs or is lost.
    pub fn boot(&mut self, node: NodeId) {
        if self.daemons.contains_key(&node) || self.lost.contains(&node) {
            return;
        }
        if self.world.engine(node).is_none() {
            self.note("boot", node);
            self.network().unplugged.remove(&node);
            self.world.boot(node);
        }
        let machine = (self.dir.path().join(node.to_string()), self.date());
        let daemon = Daemon::start(node, machine, &self.world, &self.network, &self.start);
        self.daemons.insert(node, daemon);
    }
}
