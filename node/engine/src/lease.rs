//! The lease rules for one task, on both the owner's and the host's side. The state is minimal, so that a model checker
//! can explore all of it (`tests/standalone/model.rs`).
//!
//! An owner grants a task to one placement at a time, and never to one older than an earlier grant. A host counts a
//! lease from before its request, and needs grants from a majority of the owners, which never change. Two hosts could
//! therefore run a task at once only if one owner had granted both.

use starling_sorted::SortedSet;
use starling_wire::Epoch;

/// The round of an answer that no host has asked for: an owner wants a lease back that does not expire.
pub const RECALL: u64 = 0;

/// An owner's grant for a task. `H` identifies hosts, and times are by the owner's clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grant<H, T> {
    /// The epoch of the placement.
    pub epoch: Epoch,
    /// The host of the placement.
    pub host: H,
    /// No other placement is granted before this time.
    pub until: T,
    /// Whether the host has released the lease.
    pub over: bool,
}

/// An owner's answer to a host that asks for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// Granted again to the same placement.
    Renewed,
    /// Newly granted. The grant must be on disk before the reply is sent.
    Granted,
    /// Another placement currently holds the lease.
    Held,
    /// A newer placement holds or held the lease, so the request will never be granted.
    Stale,
}

/// A host asks an owner for a lease at `now`, which would end at `until`.
pub fn ask<H: Copy + PartialEq, T: Copy + Ord>(
    grant: &mut Option<Grant<H, T>>,
    (host, epoch): (H, Epoch),
    now: T,
    until: T,
) -> Answer {
    match grant {
        Some(held) if held.epoch == epoch && held.host == host && !held.over => {
            held.until = until;
            Answer::Renewed
        }
        Some(held) if held.epoch >= epoch => Answer::Stale,
        Some(held) if held.until > now => Answer::Held,
        _ => {
            *grant = Some(Grant {
                epoch,
                host,
                until,
                over: false,
            });
            Answer::Granted
        }
    }
}

/// A host releases the lease of a finished placement.
pub fn release<H: PartialEq, T: Copy>(grant: &mut Grant<H, T>, host: H, epoch: Epoch, now: T) {
    if grant.host == host && grant.epoch == epoch {
        // A delayed request must not revive it.
        grant.over = true;
        grant.until = now;
    }
}

/// A host's lease. `O` names owners; times are of the host's clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease<O, T> {
    round: u64,
    asked: T,
    agreed: SortedSet<O>,
    until: T,
}

impl<O, T: Default> Default for Lease<O, T> {
    fn default() -> Self {
        Self {
            round: 0,
            asked: T::default(),
            agreed: SortedSet::new(),
            until: T::default(),
        }
    }
}

impl<O: Copy + Ord, T: Copy + Ord> Lease<O, T> {
    /// The number of the current round of requests, or 0 before the first.
    pub const fn round(&self) -> u64 {
        self.round
    }

    /// Begins a round of requests. Its number must exceed all earlier ones, also across restarts.
    pub fn begin(&mut self, round: u64, now: T) {
        self.round = round;
        self.asked = now;
        self.agreed.clear();
    }

    /// Records a grant from one of `owners` owners. If it completes a majority, returns the lease's expiry, which
    /// `ends` computes from the time of the request.
    pub fn agree(
        &mut self,
        owner: O,
        round: u64,
        owners: usize,
        now: T,
        ends: impl FnOnce(T) -> T,
    ) -> Option<T> {
        if round != self.round || !self.agreed.insert(owner) || self.agreed.len() != owners / 2 + 1
        {
            return None;
        }
        let until = ends(self.asked);
        if until <= now || until <= self.until {
            return None;
        }
        self.until = until;
        Some(until)
    }
}
