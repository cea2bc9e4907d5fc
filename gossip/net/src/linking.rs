//! The driver's handling of connections, link reports and inbound streams. `table.rs` decides which link is active, and
//! this module carries out its decisions.

use std::time::Duration;

use libp2p::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::swarm::ConnectionId;
use starling_sorted::SortedSet;
use starling_types::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::admission::barred;
use crate::dialing::RECENT_LOSS;
use crate::driver::{Driver, Outgoing, Wake};
use crate::guard::Stream;
use crate::link::{CLOSED_EARLY, End, Link, Report, WRITE_TIMEOUT};
use crate::outbox::{Outbox, Stop};
use crate::peer::Handle;
use crate::proof::Ends;
use crate::refusal::Failure;
use crate::streams::{Inbound, Kind};
use crate::table::Act;
use crate::{NetEvent, Route, addr, call, relay};

/// Maximum number of calls from one peer that are queued while its proof is being processed.
const EARLY_CALLS: usize = 16;

impl Driver {
    pub(crate) fn on_established(
        &mut self,
        id: PeerId,
        connection: ConnectionId,
        endpoint: &ConnectedPoint,
    ) {
        // Both ends dial a punched connection, and one of them takes the listener's role.
        let ours = matches!(endpoint, ConnectedPoint::Dialer { role_override, .. } if role_override.is_dialer());
        let addr = match endpoint.is_relayed() {
            true => "a relay".to_owned(),
            false => addr::split_peer(endpoint.get_remote_address().clone())
                .0
                .to_string(),
        };
        if self.closing.is_some() {
            self.swarm.close_connection(connection);
            return;
        }
        let node = addr::node_of(&id).filter(|&node| self.peer(node, id).is_some());
        let Some(node) = node else {
            self.swarm.close_connection(connection);
            let reason =
                format!("the node at {addr} has no valid key, or this node has too many peers");
            return self.refuse(addr, reason);
        };
        // The peer's standing may have changed since the handshake.
        let Some(key) = self.gate.link_key(node) else {
            self.swarm.close_connection(connection);
            return self.cut_off(node);
        };
        self.connections.insert(connection, node);
        let route = self.route_of(node, endpoint);
        let candidate = self.candidate_at(endpoint.get_remote_address());
        if endpoint.is_relayed() {
            self.wake_after(relay::CHECK_INTERVAL, Wake::Circuit(connection, 1));
        }
        let (opened, stream) = oneshot::channel();
        let (start, started) = oneshot::channel();
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let mut handle = Handle {
            ours,
            addr,
            local_ip: addr::local_ip(endpoint),
            route,
            rtt: None,
            dialed_back: None,
            outbox: Outbox::new(self.stats.clone()),
            start: Some(start),
            stream: None,
            early: Vec::new(),
        };
        if ours {
            peer.dial.take_if(|dial| dial.owns(connection));
            if route == Route::Direct && candidate.is_some() {
                peer.candidate = candidate;
            }
            self.swarm
                .behaviour_mut()
                .streams
                .open(id, connection, Kind::Link, opened);
        } else {
            handle.stream = Some(opened);
        }
        let (dialer, listener) = if ours {
            (self.me, node)
        } else {
            (node, self.me)
        };
        let link = Link {
            id: connection,
            peer: node,
            ours,
            ends: Ends {
                key,
                dialer,
                listener,
            },
            outbox: handle.outbox.clone(),
            write_timeout: WRITE_TIMEOUT,
            live: peer.live.clone(),
            clock: self.clock.clone(),
            events: self.events.clone(),
            reports: self.reporter.clone(),
            stats: self.stats.clone(),
        };
        link.spawn(stream, started);
        peer.table.add(connection, ours, endpoint.is_relayed());
        peer.links.insert(connection, handle);
        if !ours {
            self.note_inbound(connection);
        }
        self.settle(node);
    }

    /// Disconnects the peers that are no longer admitted.
    pub(crate) fn review_peers(&mut self) {
        let mut nodes: SortedSet<NodeId> = self.connections.values().copied().collect();
        nodes.retain(|node| self.gate.link_key(*node).is_none());
        for node in nodes {
            self.cut_off(node);
        }
    }

    /// Closes all connections of a peer without flushing them, and ends its dial.
    fn cut_off(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        for link in peer.links.values() {
            link.outbox.stop(Stop::Abort);
        }
        (peer.dial, peer.dial_due) = (None, false);
        peer.failure = Some(Failure::because(barred(node).reason));
        let _ = self.swarm.disconnect_peer_id(peer.id);
        self.settle(node);
    }

    pub(crate) fn on_closed(&mut self, connection: ConnectionId) {
        let Some(node) = self.connections.remove(&connection) else {
            return;
        };
        // A running link sees its stream close. Only a link that is still waiting for its stream must be notified.
        let peer = self.peers.get_mut(&node);
        if let Some(link) = peer.and_then(|peer| peer.links.get_mut(&connection)) {
            link.stream = None;
        }
    }

    pub(crate) fn on_rtt(&mut self, connection: ConnectionId, rtt: Duration) {
        let node = self.connections.get(&connection);
        let peer = node.and_then(|node| self.peers.get_mut(node));
        if let Some(link) = peer.and_then(|peer| peer.links.get_mut(&connection)) {
            link.rtt = Some(rtt);
        }
    }

    /// Closes a connection that no longer carries data.
    pub(crate) fn on_dead(&mut self, connection: ConnectionId, why: &str) {
        tracing::debug!(%connection, why, "connection is dead");
        let node = self.connections.get(&connection);
        let peer = node.and_then(|node| self.peers.get(node));
        if let Some(link) = peer.and_then(|peer| peer.links.get(&connection)) {
            link.outbox.stop(Stop::Abort);
        }
        self.swarm.close_connection(connection);
    }

    pub(crate) fn on_inbound(&mut self, inbound: Inbound) {
        let Inbound {
            connection,
            kind,
            stream,
        } = inbound;
        let Some(&node) = self.connections.get(&connection) else {
            return;
        };
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let link = peer.links.get_mut(&connection);
        match (kind, link) {
            (Kind::Call, Some(link)) if peer.table.is_proving(connection) => {
                if link.early.len() < EARLY_CALLS {
                    link.early.push(stream);
                }
            }
            (Kind::Call, _) if peer.table.is_up() => self.serve(node, stream),
            (Kind::Call, _) => self.stats.calls_refused.add(1),
            (Kind::Link, Some(link)) => match link.stream.take() {
                Some(opened) => drop(opened.send(Ok(stream))),
                None => {
                    let addr = link.addr.clone();
                    self.on_dead(connection, "a second link on one connection");
                    let reason = format!(
                        "node {} opened a second link on one connection",
                        node.short()
                    );
                    self.refuse(addr, reason);
                }
            },
            (Kind::Link, None) => {}
            (Kind::DialBack, _) => self.on_dial_back_stream(node, connection, stream),
        }
    }

    fn serve(&mut self, node: NodeId, stream: Stream) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        match peer.incoming.clone().try_acquire_owned() {
            Ok(permit) => {
                let (calls, stats) = (self.calls.clone(), self.stats.clone());
                tokio::spawn(call::serve(Box::new(stream), node, permit, calls, stats));
            }
            Err(_) => self.stats.calls_refused.add(1),
        }
    }

    pub(crate) fn on_report(&mut self, id: ConnectionId, report: Report) {
        let mut all = self.peers.iter_mut();
        let owner = match self.connections.get(&id) {
            Some(&node) => self.peers.get_mut(&node).map(|peer| (node, peer)),
            None => all
                .find(|(_, peer)| peer.links.contains_key(&id))
                .map(|(&node, peer)| (node, peer)),
        };
        let Some((node, peer)) = owner else { return };
        let is_candidate = peer.candidate.is_some();
        match report {
            Report::Proven { at, supersedes } => {
                let acts = peer.table.proven(id, at, supersedes);
                let early = peer
                    .links
                    .get_mut(&id)
                    .map(|link| std::mem::take(&mut link.early));
                self.apply(node, acts);
                for stream in early.into_iter().flatten() {
                    self.serve(node, stream);
                }
            }
            Report::Moved(moved) => {
                let acts = peer.table.moved(id, moved);
                self.apply(node, acts);
            }
            Report::Ended(end) => self.on_ended(node, id, end),
        }
        self.settle(node);
        if is_candidate {
            self.reserve();
        }
    }

    fn on_ended(&mut self, node: NodeId, id: ConnectionId, end: End) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let Some(link) = peer.links.remove(&id) else {
            return;
        };
        let retired = peer.table.is_retired(id);
        let acts = peer.table.ended(id);
        tracing::debug!(peer = %node.short(), %id, addr = %link.addr, ?end, "link ended");
        if link.route == Route::Direct && acts.contains(&Act::Down) {
            self.lost_direct.retain(|_, at| at.elapsed() < RECENT_LOSS);
            self.lost_direct.insert(node, Instant::now());
        }
        // A linked peer reaches this node by mistake when it dials back another node behind the same router.
        let is_linked = peer.table.is_up();
        if let End::Unproven(why) | End::Misbehaved(why) = &end
            && !(is_linked && why == CLOSED_EARLY)
        {
            let reason = format!("node {} at {} was refused: {why}", node.short(), link.addr);
            peer.failure = Some(Failure::because(reason.clone()));
            self.refuse(link.addr.clone(), reason);
        }
        // A retired link's connection may still carry calls, or one that the peer is just opening. It closes when it is
        // idle.
        if !retired {
            self.swarm.close_connection(id);
        }
        self.apply(node, acts);
    }

    pub(crate) fn apply(&mut self, node: NodeId, acts: Vec<Act>) {
        for act in acts {
            let Some(peer) = self.peers.get_mut(&node) else {
                return;
            };
            match act {
                Act::Up => {
                    tracing::debug!(peer = %node.short(), "link up");
                    self.emit(NetEvent::Up { peer: node });
                }
                Act::Down => {
                    tracing::debug!(peer = %node.short(), "link down");
                    self.emit(NetEvent::Down { peer: node });
                    self.close_leftovers(node);
                }
                Act::Park => self.router.wait(node),
                Act::Open(id) => {
                    let link = peer.links.get_mut(&id);
                    let start = link.and_then(|link| link.start.take());
                    self.outgoing.extend(start.map(Outgoing::Gate));
                }
                Act::Activate(id) => {
                    if let Some(link) = peer.links.get(&id) {
                        link.outbox.come_back();
                        self.router.link(node, &link.outbox);
                    }
                }
                Act::Move(id) => {
                    peer.links.get(&id).inspect(|link| link.outbox.move_on());
                }
                Act::Retire(id) => {
                    let link = peer.links.get(&id).filter(|link| !link.ours);
                    link.inspect(|link| link.outbox.stop(Stop::Drain));
                }
                Act::Drain(id) => {
                    peer.links
                        .get(&id)
                        .inspect(|link| link.outbox.stop(Stop::Drain));
                }
                Act::Abort(id) => {
                    peer.links
                        .get(&id)
                        .inspect(|link| link.outbox.stop(Stop::Abort));
                    self.swarm.close_connection(id);
                }
            }
        }
        let up = self
            .peers
            .values()
            .filter(|peer| peer.table.is_up())
            .count();
        self.stats.links_up.set(up);
    }

    /// Closes the peer's connections that carry no link.
    fn close_leftovers(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        for (&id, owner) in &self.connections {
            if *owner == node && !peer.links.contains_key(&id) {
                self.swarm.close_connection(id);
            }
        }
    }
}
