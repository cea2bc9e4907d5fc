//! The engine's entry points. Inputs and loopback messages are dispatched to gossip, the owner or the host.

mod addresses;
mod commands;
mod declared;
mod ingress;
mod learn;
mod messages;
mod permissions;
mod projects;
mod removals;
mod replicas;
mod sizing;
mod tables;
mod trust;
mod volumes;
mod workers;

use std::collections::VecDeque;
use std::sync::Arc;

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use starling_gossip::{Gossip, MemberState, Output};
use starling_placement::Resources;
use starling_placement::items::AssignedItem;
use starling_wire::jobs::JobMessage;
use starling_wire::{Epoch, JobFile, JobId, MIN_PROTOCOL, NodeId, PROTOCOL, Signer, TaskId, Time};

use self::tables::Comparisons;
use crate::addresses::{AddressInput, Addresses};
use crate::batch::OpenOffer;
use crate::config::Config;
use crate::context::{Ctx, context};
use crate::counters::{Counters, SharingCounters};
use crate::effect::{Effect, Effects, Event, EventKind, Save};
use crate::groups::{FullScouts, Group, is_one_group};
use crate::host::{AllocationView, HoldView, Host, HostedJob};
use crate::input::{Input, TaskEvent};
use crate::job::{Job, bounded_reason};
use crate::knowledge::Knowledge;
use crate::ledger::Ledger;
use crate::members::Members;
use crate::outdated::OutdatedMember;
use crate::owner::{Imbalance, Owner};
use crate::partitions::PartitionRecord;
use crate::projects::Projects;
use crate::proofs::Proofs;
use crate::saved::{self, Saved, SavedError};
use crate::volumes::Volumes;
use removals::Removals;
use trust::Trust;
pub use volumes::VolumeStatus;

/// Maximum number of scheduling passes in one tick.
const MAX_PASSES: usize = 32;

/// One node's state and rules. See the crate's documentation for the contract with its driver.
pub struct Engine {
    config: Config,
    gossip: Gossip,
    members: Members,
    owner: Owner,
    host: Host,
    knowledge: Knowledge,
    volumes: Volumes,
    addresses: Addresses,
    projects: Projects,
    proofs: Proofs,
    removals: Removals,
    trust: Trust,
    comparisons: Comparisons,
    ledger: Ledger,
    rng: ChaCha12Rng,
    /// The nodes for which this node is a scout.
    group: Group,
    full_scouts: FullScouts,
    /// Messages from this node to itself, not yet handled.
    local: VecDeque<JobMessage>,
    scratch: Vec<Output>,
    /// Peers that were sent to without a connection; they are dialled after this input.
    unlinked: Vec<NodeId>,
    undecodable: u64,
    next_orphan_check: Time,
    /// Whether jobs or placements may have changed since the last tick. Most frames are gossip and change neither.
    touched: bool,
    /// Whether this node has sent itself a message about sharing in the present scheduling pass.
    has_shared_locally: bool,
}

impl Engine {
    /// Creates an engine from the state that an earlier run saved. The initial effects in `fx` must be carried out
    /// before the first input.
    pub fn new(
        mut config: Config,
        signer: Box<dyn Signer>,
        saved: &Saved,
        mut rng: ChaCha12Rng,
        now: Time,
        fx: &mut Effects,
    ) -> Result<Self, SavedError> {
        let mut read = saved.read()?;
        let incarnation = read.incarnation.saturating_add(1);
        fx.saves.push(saved::save_incarnation(incarnation));
        if config.classes.is_some() || !config.policy.classes {
            // Nothing is learned if the classes are fixed or disabled.
            config.gossip.table_limit = 0;
        }
        // To test the refusal of outdated members, a simulated node may announce an older version.
        if !(1..PROTOCOL).contains(&config.fixed.protocol) {
            config.fixed.protocol = PROTOCOL;
        }
        config.gossip.min_protocol = MIN_PROTOCOL.min(config.fixed.protocol);
        let members = Members::restored(
            saved.read_members()?,
            config.seeds.iter().map(|it| it.node).collect(),
            now,
        );
        let mut seeds = std::mem::take(&mut config.seeds);
        if !seeds.is_empty() {
            // Seeds are saved immediately, in case this run is short.
            read.seeds.retain(|known| !seeds.contains(known));
            let known: Vec<_> = seeds.iter().chain(&read.seeds).cloned().collect();
            fx.saves.push(saved::save_seeds(&known));
        }
        seeds.append(&mut read.seeds);
        let mut gossip = Gossip::new(
            config.gossip.clone(),
            signer,
            incarnation,
            config.fixed.clone(),
            seeds,
            ChaCha12Rng::from_rng(&mut rng),
            now,
        );
        gossip.restore_observations(now, std::mem::take(&mut read.observations));
        let mut engine = Self {
            next_orphan_check: now + config.audit,
            config,
            gossip,
            members,
            owner: Owner::default(),
            host: Host::default(),
            knowledge: Knowledge::default(),
            volumes: Volumes::default(),
            addresses: Addresses::default(),
            projects: Projects::default(),
            proofs: Proofs::default(),
            removals: Removals::default(),
            trust: Trust::default(),
            comparisons: Comparisons::default(),
            ledger: Ledger::default(),
            rng,
            group: Group::default(),
            full_scouts: FullScouts::default(),
            local: VecDeque::new(),
            scratch: Vec::new(),
            unlinked: Vec::new(),
            undecodable: 0,
            touched: true,
            has_shared_locally: false,
        };
        engine.knowledge.give(engine.config.classes.clone());
        engine.restore(saved, read, now, fx)?;
        Ok(engine)
    }

    fn restore(
        &mut self,
        saved: &Saved,
        read: saved::Read,
        now: Time,
        fx: &mut Effects,
    ) -> Result<(), SavedError> {
        self.restore_trust(saved, now, fx)?;
        self.proofs.restore(read.proofs);
        for entry in &read.projects {
            self.projects.merge(entry, now);
        }
        let held = saved::held_by(self.gossip.me(), &saved.held, &read.jobs);
        let (owner, host, mut ctx) = self.split(now, fx);
        host.restore_sleepers(read.sleepers, now);
        host.restore(
            read.held,
            read.specs,
            &held,
            read.draining,
            read.drain_deadline,
            &mut ctx,
        );
        owner.restore_history(read.closed, read.partitions);
        owner.restore_declarations(read.declarations, &ctx);
        owner.restore(read.jobs, &mut ctx);
        owner.restore_grants(read.grants, &mut ctx);
        host.learn_specs(|id| owner.jobs().get(id).map(|job| Arc::clone(&job.spec)));
        self.restore_removals(read.removals, now, fx);
        saved.read_local_volumes(&mut self.volumes)?;
        self.volume_manager(now, fx)
            .restore_volumes(read.volumes, read.copies);
        self.roster_changed(&crate::trust::Roster::default(), now, fx);
        self.load_changed(now, fx);
        Ok(())
    }

    /// Handles one input.
    pub fn handle(&mut self, now: Time, input: Input, fx: &mut Effects) {
        match input {
            Input::Frame { from, bytes } => self.frame(now, from, &bytes, fx),
            Input::LinkUp(peer) => self.link_up(now, peer, fx),
            Input::LinkDown(peer) => {
                self.trust.on_link_down(&peer);
                self.with_gossip(now, fx, |g, out| g.link_down(now, peer, out));
            }
            Input::DialFailed { peer, refused } => {
                self.with_gossip(now, fx, |g, out| g.dial_failed(now, peer, refused, out));
            }
            Input::Discovered { peer, addr } => {
                self.with_gossip(now, fx, |g, out| g.discovered(now, peer, addr, out));
            }
            Input::Fixed(mut fixed) => {
                fixed.protocol = self.config.fixed.protocol;
                fixed.storage_fault = self.gossip.my_fixed().storage_fault.clone();
                fixed.disk_hangs = self.gossip.my_fixed().disk_hangs;
                let fixed = self.with_standby_label(fixed);
                self.with_gossip(now, fx, |g, out| g.set_fixed(now, fixed, out));
                self.touched = true;
            }
            Input::Sample(sample) => {
                self.gossip.set_clock(now, sample.clock_ahead);
                self.host.sample(sample, self.is_throttled(), now);
                self.host.estimate_io(&self.knowledge.learned);
                let (_, host, mut ctx) = self.split(now, fx);
                host.check_slowdowns(&mut ctx);
                host.relieve_memory(&mut ctx);
                self.load_changed(now, fx);
            }
            Input::CpuTimes(times) => {
                let was_touched = self.touched;
                let (_, host, mut ctx) = self.split(now, fx);
                host.on_cpu_times(times);
                let has_acted = host.guard(&mut ctx);
                let has_evicted = host.reclaim(&mut ctx);
                let has_room = host.offer_measured_room(&ctx);
                self.touched = was_touched || has_acted || has_evicted || has_room;
            }
            Input::Task(event) => {
                let started = match &event {
                    TaskEvent::Started { task, .. } => Some(*task),
                    TaskEvent::Ended { task, .. } => {
                        self.volume_manager(now, fx).note_volume_task_end(*task);
                        None
                    }
                    _ => None,
                };
                let (_, host, mut ctx) = self.split(now, fx);
                host.task_event(event, &mut ctx);
                self.host.estimate_io(&self.knowledge.learned);
                if let Some(task) = started {
                    self.volume_manager(now, fx).use_volumes(task);
                }
            }
            Input::Command { request, command } => self.checked_command(now, request, command, fx),
            Input::Durable(job) => {
                let (owner, _, mut ctx) = self.split(now, fx);
                owner.on_durable(job, &mut ctx);
            }
            Input::NotDurable { job, reason } => {
                let (owner, _, mut ctx) = self.split(now, fx);
                owner.on_not_durable(job, reason, &mut ctx);
            }
            Input::Volume(event) => self.volume_manager(now, fx).volume_event(event),
            Input::Storage { failing } => self.storage(now, failing, fx),
            Input::DiskHangs(hangs) => {
                let mut fixed = self.gossip.my_fixed().clone();
                fixed.disk_hangs = hangs;
                self.with_gossip(now, fx, |g, out| g.set_fixed(now, fixed, out));
                self.volume_manager(now, fx).set_disk_hangs(hangs);
            }
            Input::Sizing(input) => self.sizing_input(input, now, fx),
            Input::Fetched { job, result } => {
                let (_, host, mut ctx) = self.split(now, fx);
                host.end_fetch(job, result, &mut ctx);
            }
            Input::Address(input) => {
                // Probes are frequent, and change no job.
                self.touched |= matches!(input, AddressInput::Start(..));
                return self.addresses.handle(input, &self.gossip, now);
            }
        }
        self.drain_loopback(now, fx);
    }

    fn link_up(&mut self, now: Time, peer: NodeId, fx: &mut Effects) {
        if !self.admit_link(peer, now, fx) {
            return;
        }
        self.host.scouts_mut().on_link_up(&peer, now);
        self.comparisons.new_peers.insert(peer);
        if self.gossip.sees_all() && self.gossip.state(&peer) == Some(MemberState::Alive) {
            self.split(now, fx).0.on_reconnected(peer);
        }
        self.with_gossip(now, fx, |g, out| g.link_up(now, peer, out));
    }

    /// Runs the work that is due. Call this at each deadline and after each batch of inputs, so that the reports of a
    /// batch are sent together.
    pub fn tick(&mut self, now: Time, fx: &mut Effects) {
        if self.gossip.next_deadline().is_some_and(|at| at <= now) {
            self.with_gossip(now, fx, |g, out| g.tick(now, out));
        }
        self.members.refresh(&self.gossip, now, &mut fx.saves);
        self.volume_manager(now, fx).maintain_volumes();
        self.compare_tables(now, fx);
        self.sweep_proofs(now, fx);
        self.check_orphans(now, fx);
        self.maintain_trust(now, fx);
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        let idle = !self.touched && !self.gossip.has_changed_cells();
        if idle && !due(self.owner.next_deadline()) && !due(self.host.next_deadline()) {
            return self.maintain_addresses(false, now, fx);
        }
        let (owner, host, mut ctx) = self.split(now, fx);
        owner.tick(&mut ctx);
        host.tick(&mut ctx);
        self.drain_loopback(now, fx);
        for _ in 0..MAX_PASSES {
            if !self.schedule(now, fx) {
                break;
            }
        }
        let (owner, host, mut ctx) = self.split(now, fx);
        owner.send_copies(&mut ctx);
        host.update_scouts(&mut ctx);
        self.drain_loopback(now, fx);
        self.maintain_addresses(true, now, fx);
        self.learn_sizes(now);
        self.learn(now, fx);
        self.load_changed(now, fx);
        if let Some(hosts) = self.owner.take_hold_hosts() {
            self.gossip.keep_links(hosts);
        }
        // No short-circuiting: each call also resets its flag.
        let changed = self.owner.peers_changed()
            | self.host.peers_changed()
            | std::mem::take(&mut self.volumes.quorum.has_new_contacts);
        let in_groups = !is_one_group(&self.gossip);
        let regrouped =
            in_groups && (self.group.take_changed() | self.host.scouts_mut().take_changed());
        if changed || regrouped {
            let watched = self
                .owner
                .monitored_peers(self.gossip.me())
                .chain(self.host.owners())
                .chain(self.volumes.quorum.contacts.iter().copied());
            let known = self.host.known_owners().chain(self.owner.partners());
            let grouped = self.host.scouts().scouts().chain(self.group.members(now));
            let known = known.chain(grouped.filter(|_| in_groups));
            self.gossip.set_ties(watched, known);
        }
        self.touched = false;
    }

    /// Serves waiting owners and places queued tasks. Returns whether to do so again, because this node has made a bid,
    /// a hold or a grant to itself, for which no frame causes another tick.
    fn schedule(&mut self, now: Time, fx: &mut Effects) -> bool {
        self.has_shared_locally = false;
        let (owner, host, mut ctx) = self.split(now, fx);
        host.flush(&mut ctx);
        owner.place_all(&mut ctx);
        self.drain_loopback(now, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        let has_reported = owner.report_usage(&mut ctx);
        self.drain_loopback(now, fx);
        has_reported || self.has_shared_locally
    }

    /// When to call [`Engine::tick`] next.
    pub fn next_deadline(&self) -> Option<Time> {
        [
            self.gossip.next_deadline(),
            self.owner.next_deadline(),
            self.host.next_deadline(),
            self.volumes.next,
            self.addresses.next_deadline(),
            self.comparisons.next,
            self.trust.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// This node's view of the cluster.
    pub const fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// The jobs that this node owns.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.owner.jobs().values()
    }

    /// A job that this node owns.
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.owner.jobs().get(&id)
    }

    /// The maximum number of a job's tasks that may currently be placed, if limited. Only the acting owner knows it.
    pub fn quota(&self, job: &Job) -> Option<u32> {
        job.open_demand().or_else(|| self.owner.replica_limit(job))
    }

    /// The offers that the framework of a job can launch. Only the acting owner has them.
    pub fn offers(&self, job: JobId) -> impl Iterator<Item = OpenOffer> {
        self.job(job).into_iter().flat_map(Job::open_offers)
    }

    /// The input files of the launches that this node hosts, or has made and that have not finished. No job's spec
    /// lists them.
    pub fn launch_files(&self) -> impl Iterator<Item = &JobFile> {
        let made = self.jobs().flat_map(Job::launch_files);
        made.chain(self.host.launch_files())
    }

    /// The placements that are being stopped or are about to be, among the jobs that this node acts for.
    pub fn leaving(&self) -> impl Iterator<Item = (TaskId, Epoch)> {
        self.owner.leaving()
    }

    /// The reason why an update waits, or was paused or rolled back, if this node acted for it.
    pub fn update_reason(&self, job: JobId) -> Option<&str> {
        self.owner.update_reason(job)
    }

    /// The scheduled pulls that are due. A minority of the admins has none, because it would overrule the commands of the others.
    pub fn due_pulls(&self) -> Vec<(Arc<starling_wire::JobSpec>, u64)> {
        let gossip = &self.gossip;
        let mut due = self
            .declarations()
            .due_pulls(gossip, self.cluster_time(gossip.now()));
        due.retain(|_| {
            self.members
                .reaches_half(gossip, |it| gossip.roster().is_admin(it))
        });
        due
    }

    /// The members' parts in an upgrade, in its order.
    pub fn upgrade_participants(
        &self,
        upgrade: starling_wire::trust::EntryHash,
    ) -> Vec<crate::upgrade::Participant> {
        crate::upgrade::participants(upgrade, &self.members, &self.gossip)
    }

    pub fn stage_wait(&self, job: JobId) -> Option<&str> {
        self.owner.stage_wait(job)
    }

    /// Sets the peers with which a call is open. Call it before [`Input::LinkUp`], which may close other links.
    pub fn set_calling(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.gossip.set_calling(peers);
    }

    /// Replaces the default rule for ranking nodes. Call it before the first input.
    pub fn set_ranking(&mut self, ranking: Option<crate::Ranking>) {
        self.knowledge.ranking = ranking;
    }

    /// Whether a job should run on each node, but the cluster has outgrown this node's view.
    pub fn may_miss_nodes(&self, job: &Job) -> bool {
        crate::groups::may_miss_nodes(&job.spec, self.gossip())
    }

    /// Number of nodes known to have stored a job's record. It is most accurate on the acting owner.
    pub fn copies(&self, job: &Job) -> u32 {
        let alive = |node: &NodeId| self.gossip.state(node).is_some_and(MemberState::is_live);
        self.owner.copies_of(job, alive, self.gossip.me())
    }

    /// When this node was started.
    pub const fn started(&self) -> Time {
        self.host.started()
    }

    /// The partitions that this node has observed, oldest first.
    pub fn cuts(&self) -> impl Iterator<Item = &PartitionRecord> {
        self.owner.partitions().iter()
    }

    /// Since when a node that hosts tasks of this node's jobs has been unreachable.
    pub fn absent_since(&self, node: &NodeId) -> Option<Time> {
        self.owner.absent_since(node)
    }

    /// The allocations on this node.
    pub fn held(&self) -> impl Iterator<Item = AllocationView<'_>> {
        self.host.view()
    }

    /// Whether a task on this node is stopping, or has been removed from service in order to stop.
    pub fn is_stopping(&self, task: TaskId) -> bool {
        self.host.is_stopping(task)
    }

    /// The jobs that have allocations on this node.
    pub fn hosted(&self) -> impl Iterator<Item = HostedJob<'_>> {
        self.host.hosted()
    }

    /// The scheduling counters.
    pub const fn counters(&self) -> Counters {
        let mut counters = self.owner.counters();
        counters.stealing_offers = self.host.stealing_offers();
        counters
    }

    /// The counters of preemptions, holds, gangs and rebalancing.
    pub fn sharing_counters(&self) -> SharingCounters {
        let (gangs, rebalanced) = self.owner.gangs_and_moves();
        SharingCounters {
            gangs,
            rebalanced,
            ..self.host.sharing_counters()
        }
    }

    /// The capacity that this node keeps for tasks that cannot start yet, in the order in which it is served.
    pub fn holds(&self) -> impl Iterator<Item = HoldView<'_>> {
        self.host.holds()
    }

    /// The items of named resources that are assigned to a task on this node.
    pub fn items_of(&self, task: TaskId) -> &[AssignedItem] {
        self.host.items_of(task)
    }

    /// How far the replicas of a service are from an even spread. Only the acting owner knows it.
    pub fn imbalance(&self, job: JobId) -> Imbalance {
        self.owner.imbalance(job, &self.gossip)
    }

    /// The total resources reserved by the unfinished allocations on this node, except best-effort ones.
    pub const fn reserved(&self) -> Resources {
        self.host.reserved()
    }

    /// Checks that counters and indices agree with the jobs and placements, between two inputs. It visits all of
    /// them, so it is for simulators and tests.
    pub fn check(&self) -> Result<(), String> {
        let owner = self.owner.check(self.gossip.me());
        owner.and_then(|()| self.host.check())
    }

    /// Frames that could not be decoded, since the start.
    pub const fn undecodable(&self) -> u64 {
        self.undecodable
    }

    /// Publishes that this node's disk has failed or recovered, so that other nodes do not rely on a failing one.
    fn storage(&mut self, now: Time, failing: Option<String>, fx: &mut Effects) {
        let mut fixed = self.gossip.my_fixed().clone();
        let fault = failing.map(bounded_reason);
        if fixed.storage_fault == fault {
            return;
        }
        fixed.storage_fault.clone_from(&fault);
        self.with_gossip(now, fx, |g, out| g.set_fixed(now, fixed, out));
        let (_, host, mut ctx) = self.split(now, fx);
        host.set_storage_fault(fault.as_deref(), &mut ctx);
        self.load_changed(now, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        owner.hand_over(&mut ctx);
    }

    /// Handles messages from this node to itself, and completes a leave.
    fn drain_loopback(&mut self, now: Time, fx: &mut Effects) {
        let me = self.gossip.me();
        while let Some(message) = self.local.pop_front() {
            self.job_message(now, me, message, fx);
        }
        self.save_proofs(fx);
        if !self.unlinked.is_empty() {
            self.dial_unlinked(now, fx);
        }
        if self.host.take_new_delayed_starts() {
            self.volumes.next = Some(now);
        }
        if !self.host.is_leaving() {
            return;
        }
        let is_copied = !self.final_copies_pending(now)
            && !self.volumes.handovers_pending(&self.gossip, now)
            && !self.volumes.local.is_clearing();
        let is_relieved = !self.addresses.awaits_successor();
        let (owner, host, ctx) = self.split(now, fx);
        let is_synced = owner.is_synced(&ctx);
        if host.has_left(is_synced && is_copied && is_relieved, now) {
            self.members.on_shutdown(&self.gossip, now, &mut fx.saves);
            self.with_gossip(now, fx, |g, out| g.leave(now, out));
            fx.now.push(Effect::Left);
        }
    }

    /// In clusters beyond the link limit most members have no connection: peers that were sent to are dialled.
    fn dial_unlinked(&mut self, now: Time, fx: &mut Effects) {
        let peers = std::mem::take(&mut self.unlinked);
        let mut dials = Effects::default();
        for peer in peers {
            self.with_gossip(now, &mut dials, |g, out| g.reach(now, peer, out));
        }
        fx.now.splice(0..0, dials.now);
        fx.saves.extend(dials.saves);
    }

    /// Calls into gossip, and converts its outputs to effects.
    fn with_gossip(
        &mut self,
        now: Time,
        fx: &mut Effects,
        work: impl FnOnce(&mut Gossip, &mut Vec<Output>),
    ) {
        let mut outputs = std::mem::take(&mut self.scratch);
        work(&mut self.gossip, &mut outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Send {
                    to, frame, urgent, ..
                } => fx.now.push(Effect::Send {
                    to,
                    urgent,
                    bytes: frame,
                }),
                Output::Dial { peer, addrs } => fx.now.push(Effect::Dial { peer, addrs }),
                Output::HangUp { peer } => fx.now.push(Effect::HangUp(peer)),
                Output::Outdated { peer } => self.report_outdated(peer, fx),
                // Not lazy: a node that loses its address book may be unable to rejoin.
                Output::AddressBook(seeds) => fx.saves.push(saved::save_seeds(&seeds)),
                Output::Observations(rows) => {
                    let saves = rows.into_iter();
                    let saves = saves.map(|(tag, value)| saved::save_observation(tag, value));
                    fx.saves.extend(saves.map(Save::lazy));
                }
                Output::Changed {
                    node, incarnation, ..
                } if node == self.gossip.me() => {
                    // The node refuted a suspicion, so its next run must start with a higher incarnation.
                    fx.saves.push(saved::save_incarnation(incarnation).lazy());
                    // Owners that marked this node dead may have rescheduled its tasks, and no longer audit them.
                    self.host.report_all();
                    self.touched = true;
                }
                Output::Changed { node, from, to, .. } => {
                    self.member_changed(now, node, from, to, fx);
                }
            }
        }
        self.scratch = outputs;
    }

    fn report_outdated(&self, peer: NodeId, fx: &mut Effects) {
        let Some(fixed) = self.members.fixed(&peer, &self.gossip) else {
            return;
        };
        let detail = OutdatedMember::new(peer, fixed).to_string();
        tracing::warn!("{detail}");
        fx.now.push(Effect::Event(Event {
            kind: EventKind::PeerRefused,
            job: None,
            task: None,
            node: Some(peer),
            detail,
        }));
    }

    fn member_changed(
        &mut self,
        now: Time,
        node: NodeId,
        from: Option<MemberState>,
        to: MemberState,
        fx: &mut Effects,
    ) {
        // Unrelated nodes enter a partial view all the time. They need no tick unless tasks are waiting for capacity.
        let unrelated = from.is_none() && !self.gossip.sees_all() && !self.gossip.works_with(&node);
        let touched = self.touched || !unrelated || self.owner.waiting() > 0;
        let (owner, host, mut ctx) = self.split(now, fx);
        let kind = match to {
            MemberState::Alive => EventKind::NodeAlive,
            MemberState::Suspect => EventKind::NodeSuspect,
            MemberState::Dead => EventKind::NodeDead,
            MemberState::Left => EventKind::NodeLeft,
        };
        if from != Some(to) {
            let detail = String::new();
            ctx.event(Event {
                kind,
                job: None,
                task: None,
                node: Some(node),
                detail,
            });
        }
        match to {
            MemberState::Alive => {
                owner.node_alive(node, &mut ctx);
                host.owner_alive(node, &mut ctx);
            }
            MemberState::Dead | MemberState::Left => {
                owner.note_gone(node, to == MemberState::Left, &ctx);
                owner.node_gone(node, &mut ctx);
                owner.owner_gone(node, &mut ctx);
                host.owner_gone(node, &mut ctx);
            }
            MemberState::Suspect => {}
        }
        self.touched = touched;
        self.members.note_change();
        if to == MemberState::Alive && from != Some(MemberState::Suspect) {
            self.volume_manager(now, fx).on_member_alive(node);
        }
        self.apply_removal(node, now, fx);
    }

    fn load_changed(&mut self, now: Time, fx: &mut Effects) {
        let capacity = self.gossip.my_fixed().capacity;
        let load = self.host.rough_load(&capacity, self.owner.waiting());
        if load == self.gossip.my_load() {
            return;
        }
        self.with_gossip(now, fx, |g, out| g.set_load(now, load, out));
    }

    fn split<'a>(
        &'a mut self,
        now: Time,
        fx: &'a mut Effects,
    ) -> (&'a mut Owner, &'a mut Host, Ctx<'a>) {
        self.touched = true;
        let ctx = context!(self, now, fx, &self.volumes);
        (&mut self.owner, &mut self.host, ctx)
    }
}
