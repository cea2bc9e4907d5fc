//! The upload budget of a node: the number of bytes that may be in flight to all peers together.
//!
//! All peers share one smallest window, so the number of receivers does not multiply the load on a slow uplink. Anything
//! above that is earned per peer, because a fast transfer on the LAN is no evidence about the uplink.

use std::pin::pin;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_sorted::SortedMap;
use starling_wire::NodeId;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::window::{MIN_WINDOW, TARGET_DELAY, Window};

/// A peer that has received nothing for this long starts with the smallest window again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which one peer's queueing delay also applies to other peers.
const DELAY_TTL: Duration = Duration::from_secs(1);

/// The uploads to one peer.
#[derive(Debug, Default)]
struct Path {
    window: Window,
    /// Bytes granted from the earned part of the window.
    in_flight: u32,
    /// The time and queueing delay of the last delivery.
    last: Option<(Instant, Duration)>,
}

impl Path {
    /// The unused bytes of the earned part of the window.
    const fn free(&self) -> u32 {
        (self.window.bytes() - MIN_WINDOW).saturating_sub(self.in_flight)
    }

    fn delay_within(&self, span: Duration, now: Instant) -> Option<Duration> {
        let (at, delay) = self.last?;
        (now.duration_since(at) < span).then_some(delay)
    }
}

#[derive(Debug)]
pub(crate) struct UploadBudget {
    paths: Mutex<SortedMap<NodeId, Path>>,
    /// The smallest window, which requests get in order of arrival.
    shared: Semaphore,
    released: Notify,
}

/// Permission to send bytes to a peer. They count as in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Grant<'a> {
    budget: &'a UploadBudget,
    peer: NodeId,
    bytes: u32,
    /// The part of `bytes` that is from the peer's earned window.
    earned: u32,
    /// Whether most of the window was in use. Otherwise a fast delivery does not show that a larger one would fit.
    fills_window: bool,
    _shared: Option<SemaphorePermit<'a>>,
}

impl UploadBudget {
    pub(crate) fn new() -> Self {
        Self {
            paths: Mutex::default(),
            shared: Semaphore::new(1),
            released: Notify::new(),
        }
    }

    /// Waits until up to `wanted` bytes may be sent to `peer`. The grant may be for fewer.
    pub(crate) async fn acquire(&self, peer: NodeId, wanted: u32) -> Grant<'_> {
        let mut turn = pin!(self.shared.acquire());
        let mut shared = None;
        loop {
            let released = self.released.notified();
            if let Some(grant) = self.try_acquire(peer, wanted, shared.take()) {
                return grant;
            }
            tokio::select! {
                // The semaphore is never closed, and a permit always yields a grant.
                permit = &mut turn => shared = permit.ok(),
                () = released => {}
            }
        }
    }

    fn try_acquire<'a>(
        &'a self,
        peer: NodeId,
        wanted: u32,
        shared: Option<SemaphorePermit<'a>>,
    ) -> Option<Grant<'a>> {
        let (mut paths, now) = (self.paths(), Instant::now());
        paths
            .retain(|_, path| path.in_flight > 0 || path.delay_within(IDLE_TIMEOUT, now).is_some());
        let path = paths.entry(peer).or_default();
        let extra = match shared {
            Some(_) => MIN_WINDOW.min(wanted),
            // Many small grants would cost a request each.
            None if path.free() < wanted.min(MIN_WINDOW.max(path.window.bytes() / 4)) => {
                return None;
            }
            None => 0,
        };
        let earned = path.free().min(wanted - extra);
        path.in_flight += earned;
        Some(Grant {
            budget: self,
            peer,
            bytes: earned + extra,
            earned,
            fills_window: path.in_flight + extra >= path.window.bytes() / 2,
            _shared: shared,
        })
    }

    fn paths(&self) -> MutexGuard<'_, SortedMap<NodeId, Path>> {
        self.paths.lock()
    }
}

impl Grant<'_> {
    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }

    /// Records that the peer confirmed `bytes`, one `round_trip` after the last of them was sent.
    pub(crate) fn delivered(self, bytes: u32, round_trip: Duration) {
        let (mut paths, now) = (self.budget.paths(), Instant::now());
        // A peer that started behind a full queue takes that for its base delay, but the other peers see the queue.
        let others = paths.iter().filter(|(peer, _)| **peer != self.peer);
        let others = others.filter_map(|(_, path)| path.delay_within(DELAY_TTL, now));
        let shared_delay = others.max().unwrap_or_default().min(round_trip);
        let path = paths.entry(self.peer).or_default();
        let own_delay = path.window.measure(round_trip);
        path.last = Some((now, own_delay));
        let delay = own_delay.max(shared_delay);
        if self.fills_window || delay > TARGET_DELAY {
            path.window.adapt(bytes, delay);
        }
    }

    /// Records that the peer did not confirm the bytes in time. It starts with the smallest window again.
    pub(crate) fn expired(self) {
        if let Some(path) = self.budget.paths().get_mut(&self.peer) {
            path.window = Window::default();
        }
    }
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        if let Some(path) = self.budget.paths().get_mut(&self.peer) {
            path.in_flight -= self.earned;
        }
        self.budget.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const PEERS: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

    fn grant(budget: &UploadBudget, peer: NodeId) -> Option<Grant<'_>> {
        budget.acquire(peer, u32::MAX).now_or_never()
    }

    /// Sends a peer everything that it may get, with this round trip in milliseconds. Returns the number of bytes.
    fn deliver(budget: &UploadBudget, peer: NodeId, millis: u64) -> u32 {
        let grants: Vec<_> = std::iter::from_fn(|| grant(budget, peer)).collect();
        let total = grants.iter().map(Grant::bytes).sum();
        for grant in grants {
            let bytes = grant.bytes();
            grant.delivered(bytes, Duration::from_millis(millis));
        }
        total
    }

    #[test]
    fn new_peers_share_one_small_window_even_after_a_fast_transfer() {
        let budget = UploadBudget::new();
        let sent: Vec<u32> = (0..8).map(|_| deliver(&budget, PEERS[0], 30)).collect();
        assert_eq!((sent[0], sent[7]), (MIN_WINDOW, MIN_WINDOW << 7));
        let first = grant(&budget, PEERS[1]).unwrap();
        assert_eq!(first.bytes(), MIN_WINDOW);
        assert!(grant(&budget, PEERS[2]).is_none());
        assert!(
            grant(&budget, PEERS[0]).is_some(),
            "earned bytes do not wait"
        );
        drop(first);
        assert!(grant(&budget, PEERS[2]).is_some());
    }

    #[test]
    fn a_queue_that_one_peer_sees_slows_latecomers_but_not_the_lan() {
        let [early, late, lan] = PEERS;
        let budget = UploadBudget::new();
        for _ in 0..4 {
            deliver(&budget, early, 30);
        }
        let before = deliver(&budget, early, 330);
        assert!(deliver(&budget, early, 330) < before / 2);
        deliver(&budget, late, 330);
        assert_eq!(deliver(&budget, late, 330), MIN_WINDOW);
        deliver(&budget, lan, 1);
        assert!(deliver(&budget, lan, 1) > MIN_WINDOW);
    }
}
