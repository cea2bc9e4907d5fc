//! Group commit: batches the engine's saves into transactions, and holds back the effects that depend on them.
//!
//! One numbered transaction is in flight at a time. Later saves are merged by key into the next one, so an older value
//! is never written after a newer one, and a stalled disk costs memory only for the last value of each key. A failed
//! transaction is merged beneath the newer saves and retried.
//!
//! This module has no clock and no disk. The daemon's journal and the simulator submit saves ([`GroupCommit::save`]),
//! take the next transaction ([`GroupCommit::next`]) and report its result ([`GroupCommit::answered`]).

use std::sync::Arc;
use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::Time;

use crate::effect::{CommandError, Effect, Reply, Save};
use crate::input::Input;

/// Keys with their new values, sorted and unique. `None` removes the key.
pub type Rows = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// How long lazy saves are delayed so that they can be batched.
const LAZY_DELAY: Duration = Duration::from_millis(50);
/// Delay before the first retry of a failed transaction. Later retries use [`RETRY_DELAY`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A disk that has not answered within this time counts as failing.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of the waiting effects, in bytes.
const MAX_AFTER: usize = 32 << 20;
/// Maximum size of the waiting rows, in bytes.
const MAX_ROWS: usize = 256 << 20;
/// The lowest limit of the waiting rows on a machine with little memory, in bytes.
const MIN_ROW_LIMIT: usize = 32 << 20;
/// Approximate memory overhead of a row or an effect, in bytes.
const OVERHEAD: usize = 64;

/// Rows to write atomically.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// Identifies the transaction in [`GroupCommit::answered`].
    pub number: u64,
    /// The changed rows.
    pub rows: Arc<Rows>,
}

/// The effects and inputs that a save or a completed transaction releases.
#[derive(Debug, Default)]
#[must_use]
pub struct Settled {
    /// Effects to carry out now, in order.
    pub effects: Vec<Effect>,
    /// Inputs to feed to the engine.
    pub inputs: Vec<Input>,
}

/// A batch of rows, and the effects that wait for them.
#[derive(Debug, Default)]
struct Group {
    rows: SortedMap<Vec<u8>, Option<Vec<u8>>>,
    /// Approximate size of the rows, in bytes.
    bytes: usize,
    /// Whether any save is not lazy.
    urgent: bool,
    after: Vec<Effect>,
    /// Approximate size of the effects, in bytes.
    cost: usize,
}

/// The transaction in flight.
#[derive(Debug)]
struct Writing {
    number: u64,
    rows: Arc<Rows>,
    bytes: usize,
    urgent: bool,
    after: Vec<Effect>,
    since: Time,
    has_stalled: bool,
}

/// Orders the saves to one disk.
#[derive(Debug, Default)]
pub struct GroupCommit {
    number: u64,
    writing: Option<Writing>,
    waiting: Group,
    /// When lazy saves are due.
    lazy_due: Option<Time>,
    /// When a failed transaction is retried.
    retry: Option<Time>,
    /// Number of consecutive failed transactions.
    refusals: u32,
    /// The reason why the disk counts as failing.
    failing: Option<String>,
    /// Whether the engine knows of a stalled write.
    reported_hang: bool,
    /// Maximum size of the pending rows in bytes, if it is below [`MAX_ROWS`].
    row_limit: Option<usize>,
}

impl GroupCommit {
    /// Limits the pending rows to an eighth of a machine's `memory`, between 32 and 256 MiB.
    pub fn for_memory(memory: u64) -> Self {
        let share = usize::try_from(memory / 8).unwrap_or(MAX_ROWS);
        Self {
            row_limit: Some(share.clamp(MIN_ROW_LIMIT, MAX_ROWS)),
            ..Self::default()
        }
    }

    /// Queues saves, and the effects to carry out once they are durable.
    pub fn save(&mut self, now: Time, saves: Vec<Save>, after: Vec<Effect>) -> Settled {
        for save in saves {
            self.waiting.urgent |= !save.lazy;
            self.waiting.put(save.key, save.value);
        }
        if !self.waiting.rows.is_empty() {
            self.lazy_due.get_or_insert(now + LAZY_DELAY);
        }
        // The effects may also depend on earlier saves.
        let waits = self.waiting.urgent || self.writing.as_ref().is_some_and(|w| w.urgent);
        if !waits {
            return Settled {
                effects: after,
                inputs: Vec::new(),
            };
        }
        self.waiting.cost += after.iter().map(cost).sum::<usize>();
        self.waiting.after.extend(after);
        if self.waiting.cost > MAX_AFTER {
            let reason = "the disk is too slow, and too many writes are pending";
            return self.waiting.shed_effects(reason);
        }
        Settled::default()
    }

    /// Returns the next transaction to write, if any. Call this after each save and answer, and at
    /// [`GroupCommit::next_deadline`].
    pub fn next(&mut self, now: Time) -> Option<Transaction> {
        if let Some(writing) = &mut self.writing {
            if !writing.has_stalled && writing.since + STALL_TIMEOUT <= now {
                writing.has_stalled = true;
                let timeout = crate::text::duration(STALL_TIMEOUT);
                self.failing = Some(format!("a write has taken more than {timeout}"));
            }
            return None;
        }
        if self.due().is_none_or(|due| due > now) {
            return None;
        }
        (self.lazy_due, self.retry) = (None, None);
        let group = std::mem::take(&mut self.waiting);
        self.number += 1;
        let transaction = Transaction {
            number: self.number,
            rows: Arc::new(group.rows.into_iter().collect()),
        };
        self.writing = Some(Writing {
            number: self.number,
            rows: Arc::clone(&transaction.rows),
            bytes: group.bytes,
            urgent: group.urgent,
            after: group.after,
            since: now,
            has_stalled: false,
        });
        Some(transaction)
    }

    /// Records the result of a transaction. After an error none of its rows count as written, although some may be.
    /// Waiting requests then fail, and the rows are retried.
    pub fn answered(&mut self, now: Time, number: u64, result: Result<(), String>) -> Settled {
        let Some(writing) = self.writing.take_if(|writing| writing.number == number) else {
            return Settled::default();
        };
        let mut settled = match result {
            Ok(()) => {
                self.refusals = 0;
                self.failing = None;
                Settled {
                    effects: writing.after,
                    inputs: Vec::new(),
                }
            }
            Err(reason) => {
                let pause = if self.refusals == 0 {
                    FIRST_RETRY_DELAY
                } else {
                    RETRY_DELAY
                };
                self.retry = Some(now + pause);
                self.refusals += 1;
                let settled = self.waiting.requeue(writing, &reason);
                if self.refusals > 1 {
                    self.failing = Some(reason);
                }
                settled
            }
        };
        if !self.waiting.urgent {
            self.waiting.cost = 0;
            settled.effects.append(&mut self.waiting.after);
        }
        settled
    }

    /// When to call [`GroupCommit::next`] again.
    pub fn next_deadline(&self) -> Option<Time> {
        match &self.writing {
            Some(writing) => (!writing.has_stalled).then(|| writing.since + STALL_TIMEOUT),
            None => self.due(),
        }
    }

    /// When the waiting rows are due, provided that no transaction is in flight.
    fn due(&self) -> Option<Time> {
        if self.waiting.rows.is_empty() {
            None
        } else if self.retry.is_some() {
            self.retry
        } else if self.waiting.urgent {
            Some(Time::ZERO)
        } else {
            self.lazy_due
        }
    }

    /// The reason why the disk is failing: a write has stalled, or two in a row have failed. A single failure does not
    /// count, because one oversized save may cause it.
    pub fn failing(&self) -> Option<&str> {
        self.failing.as_deref()
    }

    /// The input for the engine if a write has stalled since the last call, or the stalled one has returned.
    pub fn hang_change(&mut self) -> Option<Input> {
        let hangs = self
            .writing
            .as_ref()
            .is_some_and(|writing| writing.has_stalled);
        let reported = std::mem::replace(&mut self.reported_hang, hangs);
        (reported != hangs).then_some(Input::DiskHangs(hangs))
    }

    /// Whether everything is on disk.
    pub fn is_idle(&self) -> bool {
        self.writing.is_none() && self.waiting.rows.is_empty()
    }

    /// Whether the pending rows exceed their limit. None of them can be dropped, so the node must exit.
    pub fn is_overfull(&self) -> bool {
        let writing = self.writing.as_ref().map_or(0, |writing| writing.bytes);
        self.waiting.bytes + writing > self.row_limit.unwrap_or(MAX_ROWS)
    }
}

impl Group {
    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let size = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
        let length = key.len();
        self.bytes += size(&value);
        match self.rows.insert(key, value) {
            Some(old) => self.bytes -= size(&old),
            None => self.bytes += length + OVERHEAD,
        }
    }

    /// Merges a failed transaction beneath the newer saves.
    fn requeue(&mut self, writing: Writing, reason: &str) -> Settled {
        let newer = std::mem::take(&mut self.rows);
        self.bytes = 0;
        let rows = Arc::unwrap_or_clone(writing.rows);
        for (key, value) in rows.into_iter().chain(newer) {
            self.put(key, value);
        }
        self.urgent |= writing.urgent;
        let newer = std::mem::replace(&mut self.after, writing.after);
        let settled = self.shed_effects(reason);
        self.cost += newer.iter().map(cost).sum::<usize>();
        self.after.extend(newer);
        settled
    }

    /// Releases the effects that need not wait. Requests fail with a storage error. Frames are dropped, as the network
    /// may drop them, and their receivers retry. Events are retained up to a limit.
    fn shed_effects(&mut self, reason: &str) -> Settled {
        let mut settled = Settled::default();
        let mut kept = Vec::new();
        for effect in std::mem::take(&mut self.after) {
            match effect {
                Effect::Confirm(job) => {
                    let reason = reason.to_owned();
                    settled.inputs.push(Input::NotDurable { job, reason });
                }
                Effect::Reply { request, reply } => {
                    let reply = reply.and_then(|reply| match reply {
                        // The stop is already in progress, and often frees disk space.
                        Reply::Stopping(_) => Ok(reply),
                        _ => Err(CommandError::Storage(reason.to_owned())),
                    });
                    settled.effects.push(Effect::Reply { request, reply });
                }
                Effect::Send { .. } => {}
                other => kept.push(other),
            }
        }
        self.cost = kept.iter().map(cost).sum();
        let mut dropped = 0;
        if self.cost > MAX_AFTER / 2 {
            let is_event = |effect: &Effect| matches!(effect, Effect::Event(_));
            kept.retain(|effect| {
                let drop = self.cost > MAX_AFTER / 2 && is_event(effect);
                if drop {
                    self.cost -= cost(effect);
                    dropped += 1;
                }
                !drop
            });
            tracing::warn!(dropped, "dropped events because the disk is too slow");
        }
        self.after = kept;
        settled
    }
}

fn cost(effect: &Effect) -> usize {
    let content = match effect {
        Effect::Send { bytes, .. } => bytes.len(),
        Effect::Event(event) => event.detail.len(),
        _ => 0,
    };
    content + OVERHEAD
}

#[cfg(test)]
mod tests;
