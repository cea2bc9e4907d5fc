//! A simulated machine: an engine, a clock, a disk that forgets what was not synced, and an executor
//! that outlives the daemon.

use std::time::Duration;

use rustc_hash::FxHashMap;
use starling_engine::{Engine, HostSample, Input, RecoveredTask};
use starling_placement::Resources;
use starling_sorted::{Order as _, SortedMap};
use starling_wire::{NodeId, NodeStatic, TaskId, Time};

use super::canary::Canary;
use super::disk::Disk;
use super::execute::Runs;
use super::lookahead::Change;
use super::volumes::Volumes;

/// A simulated machine. The fields that every event reads come first and are contiguous, because with many machines
/// none of them stays in the CPU cache.
#[repr(C)]
pub struct Machine {
    /// The engine, while the daemon runs.
    pub engine: Option<Box<Engine>>,
    /// Generation of the daemon. Events for an earlier generation are dropped.
    pub life: u32,
    /// Whether the engine is borrowed by a lookahead thread.
    is_lent: bool,
    /// Whether the machine is powered off, so that it does not even refuse connections.
    pub(super) is_off: bool,
    /// Whether the machine falsely reports itself as idle.
    pub lies: bool,
    /// Index of its platform in the world's truth.
    pub platform: u16,
    /// Time of the next queued tick.
    pub(crate) wake: Option<Time>,
    /// End of the daemon's pause (SIGSTOP). Inputs are delayed until then.
    pub paused: Time,
    pub(crate) clock: Clock,
    /// Time of the last sensor reading, if sampling is suspended because the readings are constant.
    pub(crate) unread_since: Option<Time>,
    /// The engine's status after the last applied event, if lookahead has advanced the engine beyond it.
    pub(crate) status: Option<EngineStatus>,
    /// Link changes that the engine has processed ahead of the world's time.
    pub(super) pending_links: Vec<Change>,
    /// The CPU weight of all processes together, unless it is the usual one.
    pub process_weight: Option<u32>,
    /// If set, every task start fails with this reason.
    pub(super) cannot_start: Option<String>,
    /// Inputs waiting for the next batch.
    pub(super) inbox: Vec<Input>,
    /// The executor's tasks. They survive a daemon crash, but not a machine crash.
    pub tasks: SortedMap<TaskId, Runs>,
    /// CPU used by processes outside Starling, in millicores.
    pub foreign_cpu: u32,
    /// Offset applied to the wall clock during the run, in seconds.
    pub(super) clock_set: i64,
    /// The last sensor reading, and the number of times that it has repeated.
    pub(crate) sampled: (HostSample, u32),
    pub(crate) canary: Canary,
    /// Its node's identity.
    pub node: NodeId,
    /// The static record that the daemon advertises.
    pub fixed: NodeStatic,
    /// Its disk.
    pub disk: Disk,
    /// The data of its volumes.
    pub volumes: Volumes,
}

impl Machine {
    pub(crate) fn new(node: NodeId, fixed: NodeStatic, spec: &crate::case::Machine) -> Self {
        Self {
            node,
            fixed,
            platform: spec.platform,
            engine: None,
            life: 0,
            disk: Disk::new(spec.sync),
            volumes: Volumes::default(),
            tasks: SortedMap::new(),
            foreign_cpu: spec.foreign_cpu,
            clock_set: 0,
            paused: Time::ZERO,
            lies: spec.liar,
            clock: Clock::new(spec.clock_ahead, spec.clock_rate),
            sampled: (HostSample::default(), 0),
            canary: Canary::default(),
            unread_since: None,
            status: None,
            pending_links: Vec::new(),
            is_lent: false,
            process_weight: None,
            cannot_start: None,
            is_off: false,
            inbox: Vec::new(),
            wake: None,
        }
    }

    /// The engine's status, if the daemon is running.
    pub(crate) fn status(&self) -> Option<EngineStatus> {
        let engine = self.engine.as_ref()?;
        Some(self.status.unwrap_or_else(|| EngineStatus::of(engine)))
    }

    /// Whether the engine considers itself linked to a peer, at the world's current time.
    pub(crate) fn is_linked(&self, peer: &NodeId) -> bool {
        if let Some(change) = self
            .pending_links
            .iter()
            .find(|change| change.peer == *peer)
        {
            return !change.is_linked;
        }
        let engine = self.engine.as_ref();
        engine.is_some_and(|engine| engine.gossip().is_linked(peer))
    }

    /// Whether its daemon runs.
    pub(crate) const fn is_up(&self) -> bool {
        self.engine.is_some() || self.is_lent
    }

    /// Takes the engine for lookahead.
    pub(super) fn lend(&mut self) -> Option<Box<Engine>> {
        let engine = self.engine.take();
        self.is_lent = engine.is_some();
        engine
    }

    pub(super) fn take_back(&mut self, engine: Box<Engine>) {
        self.engine = Some(engine);
        self.is_lent = false;
    }

    /// The classes of the running tasks. Tasks that are not part of a case default to class 0.
    pub(crate) fn running(&self) -> impl Iterator<Item = u16> {
        let running = self.tasks.values().filter(|runs| runs.ended.is_none());
        running.map(|runs| runs.class)
    }

    /// The tasks that the executor reports to a starting daemon.
    pub(crate) fn held(&self) -> Vec<RecoveredTask> {
        self.tasks
            .iter()
            .map(|(task, runs)| RecoveredTask {
                task: *task,
                epoch: runs.epoch,
                ended: runs.ended.clone(),
                note: runs.note.clone(),
            })
            .collect()
    }
}

/// The static record that a machine's daemon advertises.
pub(super) fn fixed(
    index: usize,
    spec: &crate::case::Machine,
    truth: &crate::truth::Truth,
) -> NodeStatic {
    let platform = truth.platforms.get(usize::from(spec.platform));
    let mut fixed = NodeStatic {
        name: spec.name.clone(),
        platform: platform.cloned().unwrap_or_else(|| "sim".to_owned()),
        capacity: spec.capacity,
        addrs: vec![format!("/memory/{index}")],
        ..NodeStatic::default()
    };
    fixed.labels.insert("name".to_owned(), spec.name.clone());
    fixed.labels.extend(spec.labels.iter().cloned());
    fixed
}

/// The part of an engine's state that the world reads after each event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineStatus {
    /// The next deadline, on the machine's clock.
    pub(crate) deadline: Option<Time>,
    /// Resources reserved for tasks.
    pub(crate) reserved: Resources,
}

impl EngineStatus {
    pub(crate) fn of(engine: &Engine) -> Self {
        Self {
            deadline: engine.next_deadline(),
            reserved: engine.reserved(),
        }
    }
}

/// A machine's clock: ahead of the world's, and faster or slower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    ahead: u64,
    /// Billionths by which it is faster.
    drift: i64,
}

const BILLION: i128 = 1_000_000_000;

impl Clock {
    #[allow(clippy::cast_possible_truncation)] // The scenario bounds the rate.
    fn new(ahead: Duration, rate: f64) -> Self {
        Self {
            ahead: u64::try_from(ahead.as_micros()).unwrap_or(0),
            drift: ((rate - 1.0) * 1e9) as i64,
        }
    }

    /// Converts world time to this clock's time.
    pub(crate) fn at(&self, world: Time) -> Time {
        if self.drift == 0 {
            return Time(world.0.saturating_add(self.ahead));
        }
        let gained = i128::from(world.0) * i128::from(self.drift) / BILLION;
        let shown = i128::from(world.0) + gained + i128::from(self.ahead);
        Time(u64::try_from(shown).unwrap_or(0))
    }

    /// The earliest world time at which this clock shows `shown`.
    pub(crate) fn reaches(&self, shown: Time) -> Time {
        let since = shown.0.saturating_sub(self.ahead);
        if self.drift == 0 {
            return Time(since);
        }
        let rate = BILLION + i128::from(self.drift);
        let world = i128::from(since) * BILLION / rate.max(1);
        let mut world = Time(u64::try_from(world).unwrap_or(u64::MAX));
        while self.at(world) < shown && world.0 < u64::MAX {
            world.0 += 1;
        }
        world
    }
}

/// The machines of a world, ordered by their nodes' identities; inside the world they go by index.
#[derive(Default)]
pub struct Machines {
    list: Vec<Machine>,
    /// A compact copy of the node IDs, which fits in the CPU cache.
    nodes: Vec<NodeId>,
    /// Index by the first eight bytes of the node ID. Never iterated, so hash order cannot affect a run.
    index: FxHashMap<u64, u32>,
}

impl Machines {
    pub(crate) fn new(mut list: Vec<Machine>) -> Self {
        list.order_by_key(|machine| machine.node);
        let index = (0..)
            .zip(&list)
            .map(|(at, machine)| (machine.node.head(), at))
            .collect();
        let nodes = list.iter().map(|machine| machine.node).collect();
        Self { list, nodes, index }
    }

    pub(crate) fn find(&self, node: &NodeId) -> Option<u32> {
        let at = *self.index.get(&node.head())?;
        (self.node(at) == *node).then_some(at)
    }

    pub(crate) fn node(&self, index: u32) -> NodeId {
        self.nodes[index as usize]
    }

    pub(crate) fn at(&self, index: u32) -> &Machine {
        &self.list[index as usize]
    }

    pub(crate) fn at_mut(&mut self, index: u32) -> &mut Machine {
        &mut self.list[index as usize]
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// The machine of a node.
    pub fn get(&self, node: &NodeId) -> Option<&Machine> {
        self.find(node).map(|at| self.at(at))
    }

    /// Mutable access to the machine of a node.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut Machine> {
        self.find(node).map(|at| self.at_mut(at))
    }

    /// All machines, in the order of their nodes' identities.
    pub fn iter(&self) -> std::slice::Iter<'_, Machine> {
        self.list.iter()
    }
}

impl std::ops::Index<&NodeId> for Machines {
    type Output = Machine;

    fn index(&self, node: &NodeId) -> &Machine {
        self.get(node)
            .unwrap_or_else(|| panic!("no machine has node {node:?}"))
    }
}

impl<'a> IntoIterator for &'a Machines {
    type Item = &'a Machine;
    type IntoIter = std::slice::Iter<'a, Machine>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drifting_clock_converts_back_exactly() {
        for rate in [1.0, 1.0001, 0.9995, 1.01] {
            let clock = Clock::new(Duration::from_secs(7), rate);
            for world in [0, 1, 999, 1_000_003, 86_400_000_000] {
                let shown = clock.at(Time(world));
                let back = clock.reaches(shown);
                assert!(back.0 <= world && clock.at(back) == shown, "{rate} {world}");
            }
        }
    }
}
