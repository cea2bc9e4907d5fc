//! The world: machines, a network, and one event queue.

use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{
    CommandError, Config, Effects, Engine, Event, HostSample, Input, Ranking, Reply, RequestId,
    Saved, invariant,
};
use starling_gossip::Seed;
use starling_placement::Resources;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, Message, NodeId, TaskId, Time};
use twox_hash::XxHash3_64;

use super::agenda::Agenda;
use super::canary::Canary;
use super::disk::Condition;
use super::execute::End;
use super::ledger::Fates;
use super::loads::Loads;
use super::lookahead::{Lookahead, worker_of};
use super::machine::{Machine, Machines, fixed};
use super::network::Network;
use super::queue::{Action, Queue, Queued};
use super::sensors::read;
use super::sharing::Audit;
use super::signer::SimSigner;
use super::sizing::SizingAudit;
use super::tally::Tally;
use super::trace::Trace;
use super::verdicts::Verdicts;
use crate::case;
use crate::truth::Truth;

/// The configuration of a world.
#[derive(Clone, Debug)]
pub struct Options {
    /// The fleet.
    pub machines: Vec<case::Machine>,
    /// True speeds and contention.
    pub truth: Arc<Truth>,
    /// Settings of each engine; its static part and seeds are filled in.
    pub config: Config,
    /// Number of seed peers per machine. With 1, all machines have the same seed peer.
    pub acquaintances: usize,
    /// Number of lookahead threads.
    pub helpers: usize,
}

impl Options {
    /// `nodes` machines of four cores and 8 GiB, which know the first as their seed.
    pub fn new(nodes: usize) -> Self {
        let capacity = Resources {
            cpu: 4_000,
            memory: 8 << 30,
            disk: 100 << 30,
        };
        Self {
            machines: (0..nodes)
                .map(|index| case::Machine::new(format!("n{index}"), 0, capacity))
                .collect(),
            truth: Arc::new(Truth::uniform()),
            config: Config::default(),
            acquaintances: 1,
            helpers: 0,
        }
    }

    /// Sets the minimum and maximum sync time of every disk.
    pub fn set_sync(&mut self, least: Duration, most: Duration) {
        for machine in &mut self.machines {
            machine.sync = (least, most);
        }
    }
}

/// Chooses frames that are lost, by sender, receiver and message.
pub type Loses = Box<dyn FnMut(NodeId, NodeId, &Message) -> bool>;

/// Machines, a network, and virtual time.
pub struct World {
    /// The machines, by the identity of their node.
    pub machines: Machines,
    /// The network between them.
    pub network: Network,
    pub lan: super::Lan,
    /// The engines' events, each with its time and node.
    pub events: Vec<(Time, NodeId, Event)>,
    /// Replies to commands.
    pub replies: SortedMap<RequestId, Result<Reply, CommandError>>,
    /// The starts of each task, for detecting duplicates.
    pub starts: SortedMap<TaskId, Vec<(Time, NodeId)>>,
    /// Frames for which this filter returns true are dropped.
    pub loses: Option<Loses>,
    /// Tasks exit with code 1 if this filter accepts their job and index when they start.
    pub fails: Option<fn(&starling_wire::JobSpec, u32) -> bool>,
    /// The exits of each task's placements, in order.
    pub ends: SortedMap<TaskId, Vec<End>>,
    /// Maximum time for which a daemon collects inputs into a batch. With zero, the engine ticks after each input.
    pub busy: Duration,
    /// Whether [`Engine::check`] runs after each event.
    pub checks_consistency: bool,
    /// Whether `events`, `starts` and `ends` are recorded. Tests need them, but they use too much memory in long runs.
    pub keeps_history: bool,
    /// The time and the spec of each start, if the history is kept.
    pub(crate) started: Vec<(Time, Arc<starling_wire::JobSpec>)>,
    pub(crate) verdicts: Verdicts,
    pub(super) truth: Arc<Truth>,
    pub(super) jobs: Arc<Vec<case::Job>>,
    pub(super) seed: u64,
    /// The machines in the order in which they were given.
    pub(super) order: Vec<u32>,
    /// One signer per thread.
    pub(super) signers: Vec<SimSigner>,
    pub(super) tally: Tally,
    /// Frames that wait for a link, by sender and receiver.
    pub(super) outboxes: SortedMap<(u32, u32), Vec<Vec<u8>>>,
    /// The jobs whose content each machine is fetching.
    pub(super) fetches: SortedSet<(u32, JobId)>,
    pub(super) fates: Fates,
    pub(super) audit: Audit,
    pub(super) sizing: SizingAudit,
    pub(super) loads: Loads,
    pub(super) agenda: Agenda,
    pub(super) trace: Trace,
    pub(super) violations: Vec<String>,
    /// Half-open range of the time to start a process, in microseconds.
    pub(super) spawn: (u64, u64),
    pub(super) now: Time,
    pub(super) rng: ChaCha12Rng,
    pub(super) config: Config,
    ranking: Option<Ranking>,
    /// Whether violations are recorded.
    pub(super) is_checked: bool,
    acquaintances: usize,
    pub(super) queue: Queue,
    pub(super) ahead: Option<Lookahead>,
    pub(super) requests: RequestId,
    pub(super) digest: XxHash3_64,
    handled: u64,
    /// Number of events since time last advanced, for detecting livelock.
    same_instant: usize,
}

/// A livelock is assumed after this many events at one instant, plus `LIVELOCK_EVENTS_PER_MACHINE` per machine.
const LIVELOCK_EVENTS: usize = 100_000;
const LIVELOCK_EVENTS_PER_MACHINE: usize = 1_000;

impl World {
    /// Creates a world and boots every machine that has `up` set.
    pub fn new(seed: u64, options: Options) -> Self {
        invariant::panic_on_violation();
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut list = Vec::with_capacity(options.machines.len());
        let has_nat = options.machines.iter().any(|spec| spec.nat);
        for (index, spec) in (1..).zip(&options.machines) {
            let mut fixed = fixed(index, spec, &options.truth);
            if has_nat && !spec.nat {
                fixed.addrs.push(format!("/dns/{}", spec.name));
            }
            list.push(Machine::new(NodeId(rng.random()), fixed, spec));
        }
        let ids: Vec<NodeId> = list.iter().map(|machine| machine.node).collect();
        let machines = Machines::new(list);
        let order: Vec<u32> = ids.iter().filter_map(|id| machines.find(id)).collect();
        let mut network = Network::new(machines.len());
        for (at, spec) in order.iter().zip(&options.machines) {
            network.set_location(*at, spec.zone, spec.nat);
        }
        let first = ids.first().copied().unwrap_or(NodeId([0; 32]));
        let signers = (0..=options.helpers).map(|_| SimSigner::new(first));
        let mut world = Self {
            machines,
            network,
            lan: super::Lan::default(),
            events: Vec::new(),
            replies: SortedMap::new(),
            starts: SortedMap::new(),
            ends: SortedMap::new(),
            busy: Duration::ZERO,
            loses: None,
            fails: None,
            checks_consistency: false,
            keeps_history: true,
            started: Vec::new(),
            verdicts: Verdicts::default(),
            truth: options.truth,
            jobs: Arc::default(),
            seed,
            order,
            signers: signers.collect(),
            tally: Tally::default(),
            outboxes: SortedMap::new(),
            fetches: SortedSet::new(),
            fates: Fates::default(),
            audit: Audit::default(),
            sizing: SizingAudit::default(),
            loads: Loads::default(),
            agenda: Agenda::default(),
            trace: Trace::default(),
            violations: Vec::new(),
            spawn: (300, 1_500),
            now: Time::ZERO,
            rng,
            config: options.config,
            ranking: None,
            is_checked: true,
            acquaintances: options.acquaintances,
            queue: Queue::default(),
            ahead: None,
            requests: 0,
            digest: XxHash3_64::new(),
            handled: 0,
            same_instant: 0,
        };
        let up = options.machines.iter().map(|spec| spec.up);
        let up: Vec<u32> = up
            .zip(world.order.clone())
            .filter_map(|(up, at)| up.then_some(at))
            .collect();
        for at in up {
            world.boot_at(at);
        }
        world
    }

    /// The machines' nodes, in a fixed order.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.machines.iter().map(|machine| machine.node).collect()
    }

    /// The virtual time.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// Events handled by engines so far.
    pub const fn handled(&self) -> u64 {
        self.handled
    }

    /// A digest of everything that was fed to engines so far: equal seeds, equal digests.
    pub fn digest(&self) -> String {
        format!("{:016x}", self.digest_value())
    }

    pub(crate) fn digest_value(&self) -> u64 {
        self.digest.finish()
    }

    /// Makes all engines, also those that boot later, rank nodes by this rule.
    pub fn set_ranking(&mut self, ranking: Option<Ranking>) {
        self.ranking = ranking;
        for at in &self.order {
            if let Some(engine) = &mut self.machines.at_mut(*at).engine {
                engine.set_ranking(ranking);
            }
        }
    }

    /// Starts a machine's daemon from the state on its disk.
    pub fn boot(&mut self, node: NodeId) {
        if let Some(at) = self.machines.find(&node) {
            self.boot_at(at);
        }
    }

    pub(super) fn boot_at(&mut self, at: u32) {
        if self.machines.at(at).disk.condition != Condition::Healthy {
            // The daemon would exit with an error immediately.
            return;
        }
        self.runner_returns(at);
        if std::mem::take(&mut self.machines.at_mut(at).is_off) {
            // Peers may still consider themselves linked to the machine.
            for peer in self.network.peers(at) {
                self.network.unlink(at, peer);
            }
        }
        let seeds = self.seeds_for(at);
        let seed = self.rng.random();
        let machine = self.machines.at_mut(at);
        let saved = Saved {
            rows: machine
                .disk
                .rows
                .iter()
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect(),
            held: machine.held(),
        };
        let config = Config {
            fixed: machine.fixed.clone(),
            seeds,
            ..self.config.clone()
        };
        let mut fx = Effects::default();
        let rng = ChaCha12Rng::seed_from_u64(seed);
        let signer = Box::new(self.signers[worker_of(at, self.signers.len() - 1)].of(machine.node));
        let local = machine.clock.at(self.now);
        let engine = Engine::new(config, signer, &saved, rng, local, &mut fx);
        let mut engine = engine.expect("a simulated disk is never damaged");
        engine.set_ranking(self.ranking);
        machine.engine = Some(Box::new(engine));
        machine.life += 1;
        machine.paused = Time::ZERO;
        machine.wake = None;
        machine.status = None;
        machine.sampled = (HostSample::default(), 0);
        machine.canary = Canary::default();
        machine.unread_since = None;
        // The daemon waits for its startup writes, so they are durable immediately.
        let saves = std::mem::take(&mut fx.saves).into_iter();
        machine.disk.write(saves.map(|save| (save.key, save.value)));
        self.begin_sampling(at);
        self.check_tasks(at);
        self.join_lan(at);
        self.carry_out(at, fx);
        self.schedule(at);
    }

    /// The seed peers of a starting machine, as from its command line or its address book.
    fn seeds_for(&mut self, at: u32) -> Vec<Seed> {
        let mut known = Vec::new();
        let count = self.machines.len();
        if self.acquaintances <= 1 {
            known.extend(self.machines.iter().next().map(|first| first.node));
        } else {
            for _ in 0..self.acquaintances {
                let other = u32::try_from(self.rng.random_range(0..count)).unwrap_or(0);
                known.push(self.machines.node(other));
            }
        }
        let me = self.machines.node(at);
        known.sort_unstable();
        known.dedup();
        known
            .into_iter()
            .filter(|node| *node != me)
            .map(|node| Seed {
                node,
                addrs: self.machines[&node].fixed.addrs.clone(),
            })
            .collect()
    }

    /// Kills a daemon, and optionally its tasks, and closes its links.
    pub(super) fn stop_daemon(&mut self, at: u32, tasks_too: bool) {
        self.end_daemon(at);
        if tasks_too {
            self.machines.at_mut(at).lose_tasks(self.now);
        }
        for peer in self.network.peers(at) {
            if let Some(last) = self.network.unlink(at, peer)
                && self.network.passes(at, peer)
            {
                self.goes_down(at, peer, last);
            }
        }
    }

    /// Cuts a machine's power without notifying its peers.
    pub(super) fn power_off(&mut self, at: u32) {
        self.lan.power_off(at);
        self.end_daemon(at);
        let machine = self.machines.at_mut(at);
        machine.lose_tasks(self.now);
        machine.is_off = true;
    }

    fn end_daemon(&mut self, at: u32) {
        self.audit_fault();
        let machine = self.machines.at_mut(at);
        machine.engine = None;
        if machine.disk.abandon(&mut self.rng) {
            let unconfirmed = (self.now, machine.node);
            self.fates.accepted.unconfirmed.push(unconfirmed);
        }
        machine.inbox.clear();
        // The daemon fetches images and files, so the runner does not have such a task yet.
        machine
            .tasks
            .retain(|_, runs| runs.job.is_some() || !runs.is_fetching(self.now));
        machine.life += 1;
        self.outboxes.retain(|(from, _), _| *from != at);
        self.fetches.retain(|(host, _)| *host != at);
    }

    pub(super) fn push(&mut self, at: Time, machine: u32, what: Action) {
        let life = self.machines.at(machine).life;
        self.queue.push(Queued {
            at,
            machine,
            life,
            what,
        });
    }

    /// Handles the next event if it comes before `end`.
    pub(super) fn step(&mut self, end: Time) -> bool {
        if self.queue.next_at().is_none_or(|at| at > end) {
            return false;
        }
        self.look_ahead(end);
        let Some((mut next, near)) = self.queue.pop() else {
            return false;
        };
        if near && let Some(ahead) = &mut self.ahead {
            ahead.passed(&next);
        }
        self.same_instant = if next.at > self.now {
            0
        } else {
            self.same_instant + 1
        };
        assert!(
            self.same_instant < LIVELOCK_EVENTS + LIVELOCK_EVENTS_PER_MACHINE * self.machines.len(),
            "livelock at {} on machine {}: {}",
            self.now,
            next.machine,
            next.what.describe()
        );
        self.now = next.at.max(self.now);
        let at = next.machine;
        if let Action::Lent { unit, step } = next.what {
            let Some(what) = self.return_lent(at, unit, step) else {
                return true;
            };
            next.what = what;
        }
        let machine = self.machines.at_mut(at);
        if let Action::Planned(input) = next.what {
            (next.what, next.life) = (Action::Input(input), machine.life);
        }
        let daemon_gone = machine.life != next.life || !machine.is_up();
        match next.what {
            Action::Agenda => self.do_agenda(),
            Action::Measure => self.measure_loads(),
            Action::Load(index) => self.run_load(index),
            Action::Submit(attempt) => self.submit_case(at, attempt),
            Action::Acknowledged(attempt) => self.retry_unacknowledged(attempt),
            Action::TaskEnds(task, epoch) => self.task_ends(at, task, epoch),
            Action::LeaseEnds(task, epoch) => self.lease_ends(at, task, epoch),
            Action::TaskReports(task, epoch) => self.task_reports(at, task, epoch),
            Action::TaskCalls(task, epoch) => self.task_calls(at, task, epoch),
            Action::DialArrives(peer) => {
                if !daemon_gone {
                    self.dial_arrives(at, peer);
                }
            }
            _ if daemon_gone => {}
            Action::Lent { .. } | Action::Planned(_) => {}
            what if machine.paused > self.now => {
                let until = machine.paused;
                if matches!(what, Action::Tick) && machine.wake == Some(next.at) {
                    machine.wake = Some(until);
                }
                self.queue.push(Queued {
                    at: until,
                    what,
                    ..next
                });
            }
            Action::Reset(peer) => {
                if !self.network.is_linked(at, peer) {
                    let peer = self.machines.node(peer);
                    self.feed(at, Input::LinkDown(peer));
                }
            }
            Action::Frame { from, bytes } => {
                let from = self.machines.node(from);
                self.feed(at, Input::Frame { from, bytes });
            }
            Action::Input(input) => {
                self.links_changed(at, &input);
                self.feed(at, *input);
            }
            Action::Sample => {
                // The engine's average has converged on a constant reading, so repeating it has no effect.
                if let Some(reading) = read(machine, &self.truth) {
                    self.sample_later(at);
                    self.measure_tasks(at);
                    self.feed(at, Input::Sample(reading));
                } else {
                    machine.unread_since = Some(self.now);
                }
            }
            Action::Reading(reading) => {
                self.sample_later(at);
                self.feed(at, Input::Sample(reading));
            }
            // Other ticks were superseded by an earlier deadline, and would only multiply.
            Action::Tick if machine.wake == Some(next.at) => self.tick(at),
            Action::Tick => {}
            Action::Written(number) => self.written(at, number),
            Action::DiskDue => self.write_next(at),
            Action::RunnerReturns => self.runner_returns(at),
            Action::Batch => self.run_batch(at),
        }
        true
    }

    /// Sends a peer's queued frames when its link comes up, and drops them if the dial fails.
    pub(super) fn links_changed(&mut self, at: u32, input: &Input) {
        if self.outboxes.is_empty() {
            return;
        }
        match input {
            Input::LinkUp(peer) => {
                if let Some(peer) = self.machines.find(peer) {
                    self.flush(at, peer);
                }
            }
            Input::DialFailed { peer, .. } => {
                if let Some(peer) = self.machines.find(peer) {
                    self.outboxes.remove(&(at, peer));
                }
            }
            _ => {}
        }
    }

    pub(super) fn feed(&mut self, at: u32, input: Input) {
        self.note(at, &input);
        if !self.busy.is_zero() {
            return self.queue_input(at, input);
        }
        let machine = self.machines.at_mut(at);
        let local = machine.clock.at(self.now);
        machine.status = None;
        if let Some(engine) = &mut machine.engine {
            let fx = handle_input(engine, local, input);
            self.after_input(at, fx);
        }
    }

    /// Applies the effects of an input, schedules the next tick and checks the invariants.
    pub(super) fn after_input(&mut self, at: u32, fx: Effects) {
        self.handled += 1;
        if !fx.is_empty() {
            self.carry_out(at, fx);
        }
        self.begin_fetches(at);
        self.run_address_actions(at);
        self.schedule(at);
        self.check(at);
    }

    fn tick(&mut self, at: u32) {
        let machine = self.machines.at_mut(at);
        if !machine.inbox.is_empty() {
            machine.wake = None;
            return self.run_batch(at);
        }
        let local = machine.clock.at(self.now);
        machine.status = None;
        if let Some(engine) = &mut machine.engine {
            let fx = tick(engine, local);
            self.ticked(at, fx);
        }
    }

    /// Applies the effects of a tick. `fx` is `None` if nothing was due.
    pub(super) fn ticked(&mut self, at: u32, fx: Option<Effects>) {
        self.machines.at_mut(at).wake = None;
        if let Some(fx) = fx {
            self.handled += 1;
            self.digest.write_u64(self.now.as_micros());
            self.digest.write_u32(at);
            self.trace.note_tick(self.now, at);
            if !fx.is_empty() {
                self.carry_out(at, fx);
            }
            self.begin_fetches(at);
            self.run_address_actions(at);
        }
        self.schedule(at);
    }

    /// Queues a tick for the engine's next deadline, unless an earlier one is queued.
    fn schedule(&mut self, at: u32) {
        let now = self.now;
        let machine = self.machines.at_mut(at);
        if machine.unread_since.is_some() {
            self.read_sensors(at);
        }
        let machine = self.machines.at_mut(at);
        let Some(deadline) = machine.status().and_then(|status| status.deadline) else {
            return;
        };
        let due = machine.clock.reaches(deadline).max(now);
        if machine.wake.is_none_or(|wake| wake > due) {
            machine.wake = Some(due);
            self.push(due, at, Action::Tick);
        }
    }

    /// Records an engine input in the trace and the digest.
    pub(super) fn note(&mut self, at: u32, input: &Input) {
        self.trace.note(self.now, at, input);
        self.note_declared_input(at, input);
        self.audit_input(input);
        self.audit_sizing_input(at, input);
        let digest = &mut self.digest;
        digest.write_u64(self.now.as_micros());
        digest.write_u32(at);
        match input {
            Input::Frame { from, bytes } => {
                digest.write(&from.0[..8]);
                digest.write(bytes);
            }
            Input::LinkUp(peer) | Input::LinkDown(peer) => digest.write(&peer.0[..8]),
            Input::Sample(sample) => {
                digest.write_u32(sample.cpu_used);
                digest.write(&<[u8; 4]>::from(sample.pressure));
            }
            other => digest.write(&starling_wire::encode(other)),
        }
    }
}

/// Gives an engine an input, as a daemon does.
pub(super) fn handle_input(engine: &mut Engine, now: Time, input: Input) -> Effects {
    let mut fx = Effects::default();
    engine.handle(now, input, &mut fx);
    engine.tick(now, &mut fx);
    fx
}

/// Ticks an engine if its deadline has passed.
pub(super) fn tick(engine: &mut Engine, now: Time) -> Option<Effects> {
    let deadline = engine.next_deadline()?;
    (deadline <= now).then(|| {
        let mut fx = Effects::default();
        engine.tick(now, &mut fx);
        fx
    })
}
