//! Maps each node to its send queue. Sending takes only a read lock and the queue's lock, and wakes the writer task.
//! The driver changes the routes. Frames are pushed under the read lock, so none can land in a queue that the driver
//! has just removed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use starling_types::NodeId;
use tokio::time::Instant;

use crate::link::MAX_FRAME;
use crate::outbox::Outbox;
use crate::stats::Counters;

/// How long a frame may wait for a link.
pub(crate) const LINK_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after a failed dial frames to that peer are dropped instead of triggering another dial. Explicit dials by
/// the engine are not delayed.
const REDIAL_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Mode {
    /// A link drains the queue.
    Linked,
    /// A link is being established.
    Waiting,
    /// There is no link or dial, but addresses are known. A frame may trigger a dial after this time.
    Idle(Instant),
}

struct Route {
    outbox: Arc<Outbox>,
    mode: Mode,
}

/// The routes to all peers that have a link or a known address.
pub(crate) struct Router {
    routes: RwLock<HashMap<NodeId, Route>>,
    stats: Arc<Counters>,
}

impl Router {
    pub(crate) fn new(stats: Arc<Counters>) -> Arc<Self> {
        Arc::new(Self {
            routes: RwLock::default(),
            stats,
        })
    }

    /// Queues a frame, or drops and counts it. Returns whether the driver should dial the peer.
    pub(crate) fn send(&self, to: NodeId, urgent: bool, frame: Vec<u8>) -> bool {
        let drop_it = || {
            self.stats.class(urgent).frames_dropped.add(1);
            false
        };
        if frame.len() > MAX_FRAME {
            tracing::warn!(peer = %to.short(), bytes = frame.len(), "frame too large, dropped");
            return drop_it();
        }
        let routes = self.routes.read();
        let Some(route) = routes.get(&to) else {
            return drop_it();
        };
        match route.mode {
            Mode::Linked | Mode::Waiting => {
                route.outbox.push(urgent, frame);
                false
            }
            Mode::Idle(not_before) if Instant::now() < not_before => drop_it(),
            Mode::Idle(_) => {
                route.outbox.push(urgent, frame);
                route.outbox.ask_once()
            }
        }
    }

    /// Whether an admitted link to the node is in use.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        let routes = self.routes.read();
        routes
            .get(&node)
            .is_some_and(|route| matches!(route.mode, Mode::Linked))
    }

    /// Routes frames to this link's queue, which takes over the waiting frames.
    pub(crate) fn link(&self, node: NodeId, outbox: &Arc<Outbox>) {
        let route = Route {
            outbox: outbox.clone(),
            mode: Mode::Linked,
        };
        let mut routes = self.routes.write();
        if let Some(old) = routes.insert(node, route)
            && !Arc::ptr_eq(&old.outbox, outbox)
        {
            outbox.absorb(&old.outbox, LINK_WAIT_TIMEOUT);
        }
    }

    /// Buffers frames while a link is being established.
    pub(crate) fn wait(&self, node: NodeId) {
        let mut routes = self.routes.write();
        match routes.get_mut(&node) {
            Some(Route {
                mode: Mode::Linked, ..
            })
            | None => {
                let outbox = Outbox::new(self.stats.clone());
                routes.insert(
                    node,
                    Route {
                        outbox,
                        mode: Mode::Waiting,
                    },
                );
            }
            Some(route) => route.mode = Mode::Waiting,
        }
    }

    /// Drops the waiting frames because there is no link. After a failure, on-demand dials are suspended briefly.
    pub(crate) fn idle(&self, node: NodeId, failed: bool) {
        let not_before = Instant::now() + if failed { REDIAL_DELAY } else { Duration::ZERO };
        let outbox = Outbox::new(self.stats.clone());
        let mut routes = self.routes.write();
        routes.insert(
            node,
            Route {
                outbox,
                mode: Mode::Idle(not_before),
            },
        );
    }

    /// Removes the route and drops its waiting frames.
    pub(crate) fn forget(&self, node: NodeId) {
        self.routes.write().remove(&node);
    }
}
