//! The network as the engine sees it: the real network with injected faults applied.
//!
//! An injected partition leaves the real connections open, so that a request to end it can arrive. No frame passes, and
//! the engine receives the events that a real partition would cause.

use std::collections::VecDeque;
use std::time::Duration;

use rand::{RngExt, SeedableRng, TryRng};
use rand_chacha::ChaCha12Rng;
use starling_net::{Net, NetEvent};
use starling_peer::faults::NoLink;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::faults::Faults;

/// Time after which a dial to a silent peer fails.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of delayed actions.
const MAX_DELAYED: usize = 16_384;

/// A delayed action.
enum Delayed {
    Frame(NodeId, bool, Vec<u8>),
    Failed(NodeId, NoLink),
}

/// The links of this node.
pub struct Links {
    net: Net,
    events: mpsc::Receiver<NetEvent>,
    faults: Faults,
    /// Links that the engine considers up.
    up: SortedSet<NodeId>,
    /// Links that are up but hidden from the engine.
    hidden: SortedSet<NodeId>,
    /// Synthetic events for the engine.
    synthetic: VecDeque<NetEvent>,
    late: SortedMap<(Instant, u64), Delayed>,
    /// A counter that orders delayed actions with the same due time.
    delayed: u64,
    rng: ChaCha12Rng,
}

impl Links {
    pub fn new(net: Net, events: mpsc::Receiver<NetEvent>, faults: Faults) -> Self {
        let mut seed = [0; 32];
        // The seed only decides which frames are dropped, so a failure is harmless.
        let _ = rand::rngs::SysRng.try_fill_bytes(&mut seed);
        Self {
            net,
            events,
            faults,
            up: SortedSet::new(),
            hidden: SortedSet::new(),
            synthetic: VecDeque::new(),
            late: SortedMap::new(),
            delayed: 0,
            rng: ChaCha12Rng::from_seed(seed),
        }
    }

    /// The next event for the engine, or `None` after network shutdown. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<NetEvent> {
        loop {
            if let Some(event) = self.synthetic.pop_front() {
                return Some(event);
            }
            let due = self.late.first_key_value().map(|((at, _), _)| *at);
            tokio::select! {
                event = self.events.recv() => {
                    if let Some(event) = self.filter_event(event?) {
                        return Some(event);
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.run_delayed();
                }
            }
        }
    }

    /// Like [`Links::next`], but does not wait.
    pub(crate) fn try_next(&mut self) -> Option<NetEvent> {
        loop {
            if let Some(event) = self.synthetic.pop_front() {
                return Some(event);
            }
            let event = self.events.try_recv().ok()?;
            if let Some(event) = self.filter_event(event) {
                return Some(event);
            }
        }
    }

    /// Waits while a fault pauses this node.
    pub(crate) async fn wait_while_paused(&mut self) {
        if !self.faults.is_paused() {
            return;
        }
        while self.faults.is_paused() {
            self.faults.changed().await;
        }
        self.apply_faults();
    }

    /// Updates the engine's view of the links after a fault has begun or ended.
    pub(crate) fn apply_faults(&mut self) {
        let links = |faults: &Faults, peer: &NodeId| faults.between(*peer).links;
        let faults = &self.faults;
        let closed = self.up.iter();
        let closed = closed.filter(|peer| links(faults, peer) == Some(NoLink::Refused));
        let closed: Vec<NodeId> = closed.copied().collect();
        let open = self.hidden.iter();
        let open = open.filter(|peer| links(faults, peer).is_none());
        let open: Vec<NodeId> = open.copied().collect();
        for peer in closed {
            self.hide(peer);
        }
        for peer in open {
            self.hidden.remove(&peer);
            self.up.insert(peer);
            self.synthetic.push_back(NetEvent::Up { peer });
        }
    }

    fn hide(&mut self, peer: NodeId) {
        self.up.remove(&peer);
        self.hidden.insert(peer);
        self.synthetic.push_back(NetEvent::Down { peer });
    }

    /// Applies the faults to an event. Returns `None` if the engine must not see it.
    fn filter_event(&mut self, event: NetEvent) -> Option<NetEvent> {
        let is_faulty = self.faults.any();
        match event {
            NetEvent::Frame { from, .. } => {
                let is_lost =
                    self.hidden.contains(&from) || is_faulty && self.faults.between(from).hears;
                (!is_lost).then_some(event)
            }
            NetEvent::Up { peer } if is_faulty && self.faults.between(peer).links.is_some() => {
                self.hidden.insert(peer);
                None
            }
            NetEvent::Up { peer } => {
                self.up.insert(peer);
                Some(event)
            }
            NetEvent::Down { peer } => {
                self.up.remove(&peer);
                (!self.hidden.remove(&peer)).then_some(event)
            }
            event => Some(event),
        }
    }

    /// Sends a frame.
    pub(crate) fn send(&mut self, to: NodeId, urgent: bool, frame: Vec<u8>) {
        if !self.faults.any() && self.hidden.is_empty() {
            return self.net.send(to, urgent, frame);
        }
        let is_blocked = self.hidden.contains(&to) || self.faults.between(to).sends;
        if is_blocked || self.rng.random_bool(self.faults.loss().clamp(0.0, 1.0)) {
            return;
        }
        match self.faults.delay() {
            Duration::ZERO => self.net.send(to, urgent, frame),
            delay => self.later(delay, Delayed::Frame(to, urgent, frame)),
        }
    }

    pub(crate) fn dial(&mut self, peer: NodeId, addrs: Vec<String>) {
        let is_faulty = self.faults.any();
        match is_faulty.then(|| self.faults.between(peer).links).flatten() {
            None => self.net.dial(peer, addrs),
            Some(NoLink::Refused) => {
                self.later(Duration::ZERO, Delayed::Failed(peer, NoLink::Refused))
            }
            Some(NoLink::Silent) => self.later(DIAL_TIMEOUT, Delayed::Failed(peer, NoLink::Silent)),
        }
    }

    pub(crate) fn hang_up(&mut self, peer: NodeId) {
        if !self.faults.any() || self.faults.between(peer).links.is_none() {
            self.net.hang_up(peer);
        } else if self.up.contains(&peer) {
            // During a real partition, the peer would not notice the disconnect either.
            self.hide(peer);
        }
    }

    fn later(&mut self, delay: Duration, what: Delayed) {
        if self.late.len() < MAX_DELAYED {
            self.delayed += 1;
            self.late
                .insert((Instant::now() + delay, self.delayed), what);
        }
    }

    /// Performs the earliest delayed action.
    fn run_delayed(&mut self) {
        match self.late.pop_first() {
            Some((_, Delayed::Frame(to, urgent, frame))) => self.net.send(to, urgent, frame),
            Some((_, Delayed::Failed(peer, failure))) => {
                self.synthetic.push_back(NetEvent::DialFailed {
                    peer,
                    refused: failure == NoLink::Refused,
                    reason: "blocked by an injected fault".to_owned(),
                })
            }
            None => {}
        }
    }

    pub(crate) fn peers_with_calls(&self) -> Vec<NodeId> {
        self.net.peers_with_calls()
    }

    /// See [`Net::listen_addrs`].
    pub(crate) fn listen_addrs(&self) -> Vec<String> {
        self.net.listen_addrs()
    }

    /// See [`Net::shutdown`].
    pub(crate) async fn shutdown(self) {
        self.net.shutdown().await;
    }
}
