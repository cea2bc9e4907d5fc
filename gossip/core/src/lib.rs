//! Cluster membership, load dissemination and failure detection as a deterministic state machine. It does no I/O, reads
//! no clock and draws all random numbers from a supplied generator, so the daemon and the simulator run the same code
//! and a seed replays exactly.
//!
//! Membership is the view: one signed record per node, spread by push-pull exchanges (`exchange`) within a byte budget
//! (`budget`). Nodes detect failures by probing their ring neighbours (`detect`). A suspected node is marked dead after
//! a timeout that confirmations shorten (`suspect`, `dissemination`). The dial loop (`links`) maintains the necessary
//! links. The README has a diagram.

mod addresses;
mod budget;
mod clocks;
mod config;
mod counters;
mod detect;
mod digest;
mod dissemination;
mod exchange;
mod fetch;
mod health;
mod input;
mod links;
mod membership;
pub mod observations;
mod outdated;
mod output;
mod own;
mod records;
mod removal;
mod ring;
mod round_trip;
mod routes;
mod rumours;
mod seek;
mod sites;
mod statics;
mod suspect;
mod timeouts;
mod timers;
pub mod trust;
mod view;

use std::sync::Arc;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use starling_sorted::{SortedMap, SortedSet};
use starling_types::gossip::GossipMessage;
use starling_types::{Load, NodeId, NodeStatic, OpenObservation, Signer, Time};

use budget::Budget;
use clocks::Clocks;
use detect::Detect;
use health::LocalHealth;
use links::Links;
use observations::{AggregateStore, Limits, Measured, Observations};
use own::LocalNode;
use rumours::Rumours;
use statics::Statics;
use timers::{Timer, Timers};
use view::View;

pub use config::GossipConfig;
pub use counters::Counters;
pub use observations::{CellReport, Observations as Table, Summary};
pub use output::{Output, Seed};
pub use sites::{SITE_LABEL, is_public};
#[doc(inline)]
pub use starling_types::link::{
    FAILURE_TIMEOUT_LABEL, LINK_LABEL, MAX_FAILURE_TIMEOUT, METERED, WIRELESS,
};
pub use timeouts::is_metered;
pub use view::{Member, MemberState};

/// The gossip state machine of one node. See the crate's documentation.
///
/// The driver must pass in each input immediately with the current time, carry out the outputs in order, and call
/// [`Gossip::tick`] at [`Gossip::next_deadline`].
pub struct Gossip {
    config: GossipConfig,
    signer: Box<dyn Signer>,
    rng: ChaCha12Rng,
    me: NodeId,
    own: LocalNode,
    /// When this node's record is next signed if nothing changes.
    own_refresh: Time,
    view: View,
    statics: Statics,
    links: Links,
    detect: Detect,
    rumours: Rumours,
    budget: Budget,
    /// Observations of workload classes, both local and remote.
    table: Observations,
    measured: Measured,
    /// This node's measurements of classes next to other classes.
    measured_pairs: Measured<{ observations::MAX_OWN_PAIRS }>,
    /// Other nodes' measurements of the classes that this node aggregates.
    aggregates: AggregateStore,
    /// The time until which the budget share for forwarding aggregates is used up.
    spread_until: Time,
    /// Saved observations that are dated in the future, retained because the local clock may be behind.
    early: Vec<Arc<OpenObservation>>,
    /// Offset of the machine's clock from engine time, in seconds.
    clock_ahead: i64,
    /// The end of the last long stall.
    resumed: Option<Time>,
    clocks: Clocks,
    /// Factor by which the period is extended because partners are out of budget.
    exchange_backoff: u32,
    /// The share of recently accepted records that were about unknown nodes, 0 to 1. It is close to 1 if views are
    /// samples of a large cluster.
    novelty: f32,
    /// When the view last gained a member.
    last_admitted: Time,
    /// When a joining node was last referred to another member for lack of budget.
    introduced: Option<Time>,
    health: LocalHealth,
    timers: Timers,
    counters: Counters,
    /// Number of invalid records received from each peer.
    quarantine: SortedMap<NodeId, u64>,
    /// The nodes that a user has removed.
    removed: SortedSet<NodeId>,
    roster: Arc<trust::Roster>,
    /// Urgent rumours of the present input.
    news: Vec<starling_types::gossip::Rumour>,
    /// Outputs of inputs that have no output list.
    pending: Vec<Output>,
    now: Time,
    /// When this run of the node started.
    started_at: Time,
    /// Whether this node has left.
    left: bool,
}

impl Gossip {
    /// A node that knows only itself and its seeds, which it dials at the first tick.
    ///
    /// `incarnation` must exceed that of every earlier run of the node; 0 is treated as 1. `fixed` is truncated to the
    /// limits that other nodes accept. The caller must seed `rng`.
    pub fn new(
        config: GossipConfig,
        signer: Box<dyn Signer>,
        incarnation: u32,
        fixed: NodeStatic,
        seeds: Vec<Seed>,
        rng: ChaCha12Rng,
        now: Time,
    ) -> Self {
        let me = signer.node();
        let budget = Budget::new(config.byte_budget, now);
        let fixed = statics::clipped(fixed);
        let mut gossip = Self {
            own: LocalNode::new(incarnation, fixed, now),
            own_refresh: now,
            view: View::default(),
            statics: Statics::default(),
            links: Links::default(),
            detect: Detect::default(),
            rumours: Rumours::default(),
            health: LocalHealth::default(),
            timers: Timers::default(),
            counters: Counters::default(),
            quarantine: SortedMap::new(),
            removed: SortedSet::new(),
            roster: Arc::default(),
            news: Vec::new(),
            pending: Vec::new(),
            left: false,
            exchange_backoff: 1,
            introduced: None,
            novelty: 1.0,
            last_admitted: now,
            table: Observations::new(Limits::of(config.table_limit)),
            measured: Measured::default(),
            measured_pairs: Measured::default(),
            aggregates: AggregateStore::default(),
            spread_until: now,
            early: Vec::new(),
            clock_ahead: 0,
            resumed: None,
            clocks: Clocks::default(),
            config,
            signer,
            rng,
            me,
            budget,
            now,
            started_at: now,
        };
        gossip.timers.advance(now);
        gossip.init_own_record(now);
        gossip
            .timers
            .set(Timer::Exchange, now + gossip.config.period);
        let known: SortedSet<NodeId> = seeds.iter().map(|seed| seed.node).collect();
        for seed in seeds {
            for addr in seed.addrs.into_iter().rev() {
                gossip.add_address(seed.node, addr);
            }
        }
        gossip.reconsider(now);
        gossip.want_some(now, known);
        gossip
    }

    /// Handles a message from a peer. `frame_bytes` is its size on the wire.
    pub fn handle(
        &mut self,
        now: Time,
        from: NodeId,
        message: GossipMessage,
        frame_bytes: usize,
        out: &mut Vec<Output>,
    ) {
        let now = self.begin_input(now);
        self.counters.bytes_received += frame_bytes as u64;
        self.counters.messages_received += 1;
        self.budget.receive(now, from, frame_bytes);
        if self.left || from == self.me || !self.counts(&from) {
            return;
        }
        if self.is_outdated(&from) {
            self.on_outdated_message(now, from, message, out);
        } else {
            self.hear(now, from, out);
            self.dispatch(now, from, message, out);
        }
        self.finish_input(now, out);
    }

    /// Records that a non-gossip frame arrived from `from`, which shows that the peer is alive. Resulting outputs are
    /// delivered with the next input that has an output list, or with a tick that becomes due immediately.
    pub fn heard(&mut self, now: Time, from: NodeId) {
        let now = self.begin_input(now);
        if self.left || from == self.me {
            return;
        }
        let mut out = std::mem::take(&mut self.pending);
        self.hear(now, from, &mut out);
        if !out.is_empty() {
            self.timers.set(Timer::Flush, now);
        }
        self.pending = out;
    }

    /// Reports that a link to `peer` is up, whichever side dialled.
    pub fn link_up(&mut self, now: Time, peer: NodeId, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left || peer == self.me {
            return;
        }
        self.on_link_up(now, peer, out);
        self.finish_input(now, out);
    }

    /// The last link to `peer` is down.
    pub fn link_down(&mut self, now: Time, peer: NodeId, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        self.on_link_down(now, peer, out);
        self.finish_input(now, out);
    }

    /// Reports a failed dial. `refused` is true if an address of the peer refused the connection.
    pub fn dial_failed(&mut self, now: Time, peer: NodeId, refused: bool, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left {
            return;
        }
        self.on_dial_failed(now, peer, refused, out);
        self.finish_input(now, out);
    }

    /// An address of `peer` was found on the local network, or given by an operator.
    pub fn discovered(&mut self, now: Time, peer: NodeId, addr: String, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left || peer == self.me || self.roster.is_expelled(&peer) {
            return;
        }
        self.on_discovered(now, peer, addr, out);
        self.finish_input(now, out);
    }

    /// Sets this node's load. A large change publishes a new record version immediately, at most once per second. Small
    /// changes wait for ten seconds.
    pub fn set_load(&mut self, now: Time, load: Load, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left {
            return;
        }
        self.take_load(now, load);
        self.finish_input(now, out);
    }

    /// Sets this node's static part, for example after its addresses have changed.
    pub fn set_fixed(&mut self, now: Time, fixed: NodeStatic, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left {
            return;
        }
        self.take_fixed(now, fixed);
        self.finish_input(now, out);
    }

    /// Records the load that `node` reported in a direct response. It is used until a newer record arrives, and is not
    /// forwarded.
    pub fn observe_load(&mut self, now: Time, node: NodeId, load: Load) {
        self.hear_load(now, node, load, Duration::ZERO);
    }

    /// Records the load of `node` as reported by another node, with its age. It is used until a newer value is known,
    /// and is not forwarded.
    pub fn hear_load(&mut self, now: Time, node: NodeId, load: Load, age: Duration) {
        let now = self.begin_input(now);
        let at = now - age;
        if let Some(local) = self.view.local_mut(&node) {
            let observed = &mut local.sparse_mut().observed;
            if observed.is_none_or(|(_, known)| known <= at) {
                *observed = Some((load, at));
            }
        }
    }

    /// Dials `node` so that a message can be sent, unless it is already linked or being dialled.
    pub fn reach(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        self.dial_now(now, node, out);
        self.links.await_dial(&node);
    }

    /// Whether there is a link to `node`.
    pub fn is_linked(&self, node: &NodeId) -> bool {
        self.links.is_linked(node)
    }

    /// Whether this node has no links.
    pub fn is_alone(&self) -> bool {
        self.links.linked().is_empty()
    }

    /// Leaves the cluster: notifies all linked peers and stops participating.
    pub fn leave(&mut self, now: Time, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        if self.left {
            return;
        }
        self.announce_leave(now, out);
        self.finish_input(now, out);
        self.view.set_state(&self.me, MemberState::Left, now);
        self.left = true;
        self.timers.clear();
    }

    /// Fires all timers that are due. Afterwards, [`Gossip::next_deadline`] is later than `now`.
    pub fn tick(&mut self, now: Time, out: &mut Vec<Output>) {
        let now = self.begin_input(now);
        while let Some(timer) = self.timers.pop(now) {
            self.fire(now, timer, out);
        }
        self.finish_input(now, out);
    }

    /// When to call [`Gossip::tick`] next. `None` after the node has left.
    pub fn next_deadline(&self) -> Option<Time> {
        self.timers.first()
    }

    /// The time of the last input.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// This node.
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// This node's incarnation: as given at first, greater after it refuted a suspicion.
    pub const fn my_incarnation(&self) -> u32 {
        self.own.incarnation
    }

    /// This node's static part, as published.
    pub const fn my_fixed(&self) -> &NodeStatic {
        &self.own.fixed
    }

    /// This node's most recently set load, which may not be published yet.
    pub const fn my_load(&self) -> Load {
        self.own.load
    }

    /// A member, if it is in the view. Its age is that at the last input.
    pub fn member(&self, node: &NodeId) -> Option<Member<'_>> {
        self.view.get(node).map(|entry| self.describe(entry))
    }

    /// A node's state, if it is in the view.
    pub fn state(&self, node: &NodeId) -> Option<MemberState> {
        self.view.state(node)
    }

    /// All members, this node among them, ordered by id. Removed nodes are omitted.
    pub fn members(&self) -> impl Iterator<Item = Member<'_>> {
        let entries = self.view.entries();
        entries
            .filter(|entry| entry.state.is_live() || !self.removed.contains(&entry.node))
            .map(|entry| self.describe(entry))
    }

    /// All members, those first whose ids follow `start`. Ids are random, so from a random `start`
    /// the first few are random members.
    pub fn members_from<'a>(
        &'a self,
        start: &NodeId,
    ) -> impl Iterator<Item = Member<'a>> + use<'a> {
        let around = self.view.refs_from(start);
        around.map(|entry_ref| self.describe(self.view.at(entry_ref)))
    }

    /// The members that are alive or suspect, this node among them, ordered by id.
    pub fn live(&self) -> impl Iterator<Item = NodeId> {
        self.view.live()
    }

    /// The number of members, including those that are dead or have left.
    pub fn member_count(&self) -> usize {
        self.view.len()
    }

    /// How many members are alive or suspect, this node among them.
    pub const fn live_count(&self) -> usize {
        self.view.live_len()
    }

    /// Whether the view is below its size limit.
    pub fn has_all(&self) -> bool {
        self.view.len() < self.config.view_limit
    }

    /// The activity counters.
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The number of invalid records and static parts received from each peer, for a bounded number of peers.
    pub const fn quarantined(&self) -> &SortedMap<NodeId, u64> {
        &self.quarantine
    }

    fn describe<'a>(&'a self, entry: &'a view::Entry) -> Member<'a> {
        let record = entry.record();
        let node = record.node;
        let observed = entry.local.sparse().and_then(|sparse| sparse.observed);
        let observed = observed.filter(|(_, at)| *at > entry.produced);
        let (load, at) = match observed {
            _ if node == self.me => (self.own.load, self.now),
            Some(observed) => observed,
            None => (record.load, entry.produced),
        };
        Member {
            node,
            state: entry.state,
            incarnation: record.incarnation,
            fixed: self.fixed_of(entry),
            load,
            age: self.now.since(at),
            linked: self.links.is_linked(&node),
            since: entry.since,
        }
    }
}
