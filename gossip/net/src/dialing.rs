//! The driver's dials: one per peer at a time, with one outcome.
//!
//! A dial tries the peer's addresses in order, and relays last. The next attempt starts when the earlier ones have
//! failed, or after a short delay (Happy Eyeballs, RFC 8305). Starting all at once would abort the slower handshakes,
//! which the peer cannot distinguish from those of a stranger.

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use libp2p::Multiaddr;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError};
use starling_sorted::Order as _;
use starling_types::NodeId;
use tokio::time::Instant;

use crate::driver::{Driver, Wake};
use crate::refusal::{self, Failure};
use crate::{NetEvent, Route, addr, host, relay};

/// Maximum number of addresses stored per peer.
const MAX_ADDRS: usize = 8;

/// Maximum number of attempts in one dial. Host names and later requests add to the stored addresses.
const MAX_ATTEMPTS: usize = 32;

/// Delay before the next address is tried while an attempt is in progress.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// Replaces [`ATTEMPT_DELAY`] before a relay, so that a direct handshake across the Internet can finish first.
const RELAY_DELAY: Duration = Duration::from_secs(1);

/// For this long after a direct link is lost, a refused connection is reported without trying relays. The address has
/// just worked, so the daemon has exited, and failover must not wait for a distant relay.
pub(crate) const RECENT_LOSS: Duration = Duration::from_secs(5);

/// A dial in progress.
#[derive(Default)]
pub(crate) struct Dial {
    /// The addresses not yet tried.
    queue: VecDeque<Multiaddr>,
    /// The connection attempts in progress.
    connecting: Vec<(ConnectionId, Multiaddr)>,
    /// The addresses whose host names are being resolved.
    resolving: Vec<Multiaddr>,
    /// When the last attempt started. `None` lets the next one start immediately.
    started: Option<Instant>,
    failures: Vec<Failure>,
}

impl Dial {
    /// Whether the connection is one of this dial's attempts.
    pub(crate) fn owns(&self, connection: ConnectionId) -> bool {
        self.connecting.iter().any(|(id, _)| *id == connection)
    }

    const fn in_progress(&self) -> usize {
        self.connecting.len() + self.resolving.len()
    }

    fn enqueue(&mut self, addrs: impl IntoIterator<Item = Multiaddr>) {
        self.queue.extend(addrs);
        let is_relayed = |addr: &Multiaddr| relay::relay_of(addr).is_some();
        self.queue.make_contiguous().order_by_key(is_relayed);
        let used = self.failures.len() + self.in_progress();
        self.queue.truncate(MAX_ATTEMPTS.saturating_sub(used));
    }
}

impl Driver {
    pub(crate) fn on_dial(&mut self, node: NodeId, texts: &[String]) {
        let id = match addr::peer_of(&node) {
            _ if node == self.me => return self.no_dial(node, "the node cannot dial itself"),
            None => return self.no_dial(node, "the node ID is not a valid key"),
            Some(id) => id,
        };
        let parsed = texts.iter().map(|text| addr::parse_dial(text, id));
        let (good, bad): (Vec<_>, Vec<_>) = parsed.partition(Result::is_ok);
        let mut addrs: Vec<Multiaddr> = Vec::new();
        for addr in good.into_iter().flatten() {
            if !addrs.contains(&addr) {
                addrs.push(addr);
            }
        }
        addrs.truncate(MAX_ADDRS);
        let Some(peer) = self.peer(node, id) else {
            return self.no_dial(node, "too many peers are connected or being dialed");
        };
        if !addrs.is_empty() {
            if let Some(dial) = &mut peer.dial {
                let new = addrs.iter().filter(|addr| !peer.addrs.contains(addr));
                dial.enqueue(new.cloned());
            }
            peer.resolved.retain(|name, _| addrs.contains(name));
            peer.addrs = addrs;
        }
        if peer.table.is_usable() {
            return;
        }
        peer.awaits_result = true;
        peer.dial_due = peer.dial.is_none() && !peer.addrs.is_empty();
        if peer.addrs.is_empty() {
            let problem = bad.into_iter().find_map(Result::err);
            let none = || "no address is known for the node".into();
            peer.failure = Some(Failure::because(
                problem.map_or_else(none, |e| e.to_string()),
            ));
        }
        self.continue_dial(node);
    }

    fn no_dial(&mut self, peer: NodeId, reason: &str) {
        self.stats.dials_failed.add(1);
        self.emit(NetEvent::DialFailed {
            peer,
            refused: false,
            reason: reason.into(),
        });
    }

    /// Dials a peer for which frames or calls are waiting.
    pub(crate) fn dial_on_demand(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node)
            && !peer.table.is_usable()
        {
            peer.awaits_result = true;
            peer.dial_due = peer.dial.is_none() && !peer.addrs.is_empty();
            self.settle(node);
        }
    }

    /// Dials the peer's stored addresses, unless a dial is in progress.
    pub(crate) fn begin_dial(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.dial.is_none()) else {
            return;
        };
        peer.dial
            .insert(Dial::default())
            .enqueue(peer.addrs.clone());
        self.stats.dials.add(1);
        self.start_attempts(node);
    }

    pub(crate) fn continue_dial(&mut self, node: NodeId) {
        self.start_attempts(node);
        self.settle(node);
    }

    pub(crate) fn on_dial_error(&mut self, id: ConnectionId, error: &DialError) {
        let attempt = self.peers.iter_mut().find_map(|(&node, peer)| {
            let connecting = &mut peer.dial.as_mut()?.connecting;
            let at = connecting.iter().position(|(it, _)| *it == id)?;
            Some((node, connecting.swap_remove(at).1))
        });
        if let Some((node, addr)) = attempt {
            self.attempt_failed(node, refusal::of_dial(&addr, error));
            self.continue_dial(node);
        }
    }

    /// Queues the IP addresses of a host name. If the resolver has failed, the last good result is used.
    pub(crate) fn on_resolved(
        &mut self,
        node: NodeId,
        name: &Multiaddr,
        result: Result<Vec<Multiaddr>, String>,
    ) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let Some(dial) = peer
            .dial
            .as_mut()
            .filter(|dial| dial.resolving.contains(name))
        else {
            return;
        };
        dial.resolving.retain(|other| other != name);
        match result {
            Ok(addrs) => drop(peer.resolved.insert(name.clone(), addrs)),
            Err(error) => {
                let reason = format!("cannot resolve {name}: {error}");
                dial.failures.push(Failure::untried(reason));
            }
        }
        if let Some(addrs) = peer.resolved.get(name) {
            let later = std::mem::take(&mut dial.queue);
            dial.enqueue(addrs.iter().cloned().chain(later));
            dial.started = None;
        }
        self.continue_dial(node);
    }

    /// Starts the attempts that are due, and ends the dial if none is left.
    fn start_attempts(&mut self, node: NodeId) {
        while let Some(peer) = self.peers.get_mut(&node) {
            let route = peer.active().map(|link| link.route);
            let Some(dial) = &mut peer.dial else { return };
            let is_relayed = dial.queue.front().and_then(relay::relay_of).is_some();
            let is_idle = dial.in_progress() == 0;
            let is_needless = match route {
                Some(Route::Relayed(_)) => is_relayed,
                Some(_) => true,
                None => {
                    let lost = self.lost_direct.get(&node);
                    let is_recent = lost.is_some_and(|at| at.elapsed() < RECENT_LOSS);
                    is_relayed && is_idle && is_recent && refusal::is_refused(&dial.failures)
                }
            };
            if is_needless || self.closing.is_some() {
                dial.queue.clear();
            }
            if dial.queue.is_empty() && is_idle {
                let failure = Failure::of_attempts(&dial.failures);
                tracing::debug!(peer = %node.short(), reason = %failure.reason, "dial failed");
                (peer.dial, peer.failure) = (None, Some(failure));
                return;
            }
            let delay = if is_relayed {
                RELAY_DELAY
            } else {
                ATTEMPT_DELAY
            };
            let wait = dial.started.map(|at| delay.saturating_sub(at.elapsed()));
            if let Some(wait) = wait.filter(|wait| !wait.is_zero() && !is_idle) {
                return self.wake_after(wait, Wake::Dial(node));
            }
            let Some(addr) = dial.queue.pop_front() else {
                return;
            };
            dial.started = Some(Instant::now());
            if let Err(failure) = self.attempt(node, addr) {
                self.attempt_failed(node, failure);
            }
        }
    }

    fn attempt(&mut self, node: NodeId, addr: Multiaddr) -> Result<(), Failure> {
        let target = match relay::relay_of(&addr) {
            Some(relay) => self.circuit_through(relay).ok_or_else(|| {
                Failure::because(format!("its relay {} is not linked", relay.short()))
            })?,
            None => addr.clone(),
        };
        let peer = self.peers.get_mut(&node);
        let Some((id, dial)) = peer.and_then(|peer| Some((peer.id, peer.dial.as_mut()?))) else {
            return Ok(());
        };
        if host::name_of(&addr).is_some() {
            dial.resolving.push(addr.clone());
            let resolved = async move {
                let result = host::resolve(&addr).await;
                Wake::Resolved(node, addr, result)
            };
            self.wakes.push(resolved.boxed());
            return Ok(());
        }
        // Use an ephemeral port, because two simultaneous dials from the listening ports would collide.
        let options = DialOpts::peer_id(id)
            .condition(PeerCondition::Always)
            .allocate_new_port()
            .addresses(vec![target])
            .build();
        let connection = options.connection_id();
        self.swarm
            .dial(options)
            .map_err(|error| refusal::of_dial(&addr, &error))?;
        dial.connecting.push((connection, addr));
        Ok(())
    }

    fn attempt_failed(&mut self, node: NodeId, mut failure: Failure) {
        if let Some(addr) = failure.rejected_at.take() {
            self.refuse(addr, failure.reason.clone());
        }
        let peer = self.peers.get_mut(&node);
        if let Some(dial) = peer.and_then(|peer| peer.dial.as_mut()) {
            dial.failures.push(failure);
        }
    }
}
