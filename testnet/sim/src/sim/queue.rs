//! The world's event queue, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use starling_engine::{HostSample, Input};
use starling_sorted::SortedMap;
use starling_wire::{TaskId, Time};

use super::agenda::Attempt;

pub(super) enum Action {
    /// Boxed, because most events are much smaller.
    Input(Box<Input>),
    /// A frame from a machine, whose link may be gone by the time it arrives.
    Frame {
        from: u32,
        bytes: Vec<u8>,
    },
    Tick,
    Sample,
    /// A sensor reading that was taken early for lookahead.
    Reading(HostSample),
    /// The disk has completed the transaction with this number.
    Written(u64),
    /// A pending write may be due.
    DiskDue,
    /// The task exits, unless its rate has changed since this was queued.
    TaskEnds(TaskId, u64),
    /// The task's lease expires, unless it was renewed.
    LeaseEnds(TaskId, u64),
    /// The task calls the machine that it depends on.
    TaskCalls(TaskId, u64),
    /// The task reports its progress.
    TaskReports(TaskId, u64),
    /// The daemon has started a runner in place of one that died.
    RunnerReturns,
    /// The daemon processes its batch of inputs.
    Batch,
    DialArrives(u32),
    /// The other end has closed a link, or has no such link. Like the transport, it is not reported if a new link is up.
    Reset(u32),
    /// An input for the daemon that runs at that time, which may not have booted yet.
    Planned(Box<Input>),
    /// A client submits a job to the machine.
    Submit(Attempt),
    /// The client checks whether the job was acknowledged.
    Acknowledged(Attempt),
    /// The next entry of the agenda: a fault or a sample.
    Agenda,
    /// All workloads are measured.
    Measure,
    /// A task of the workload with this index becomes ready.
    Load(usize),
    /// Placeholder for an event that was moved into a lookahead work unit.
    Lent {
        unit: (usize, usize),
        step: usize,
    },
}

impl Action {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Frame { from, bytes } => {
                format!(
                    "frame from machine {from}: {:?}",
                    starling_wire::decode_frame(bytes)
                )
            }
            Self::Input(input) | Self::Planned(input) => format!("{input:?}"),
            Self::Tick => "tick".to_owned(),
            Self::Sample | Self::Reading(_) => "sensors read".to_owned(),
            Self::Written(number) => format!("disk done with transaction {number}"),
            Self::DiskDue => "disk to be written".to_owned(),
            Self::TaskEnds(task, epoch) => format!("task {task} of epoch {epoch} ends"),
            Self::LeaseEnds(task, epoch) => format!("lease of task {task} of epoch {epoch} ends"),
            Self::TaskCalls(task, epoch) => format!("task {task} of epoch {epoch} calls"),
            Self::TaskReports(task, epoch) => {
                format!("task {task} of epoch {epoch} reports progress")
            }
            Self::RunnerReturns => "runner restarted".to_owned(),
            Self::Batch => "input batch".to_owned(),
            Self::DialArrives(from) => format!("dial by machine {from} arrives"),
            Self::Reset(peer) => format!("link to machine {peer} is reset"),
            Self::Submit(attempt) | Self::Acknowledged(attempt) => format!("{attempt:?}"),
            Self::Agenda => "agenda".to_owned(),
            Self::Measure | Self::Load(_) => "workloads run".to_owned(),
            Self::Lent { .. } => "lookahead step".to_owned(),
        }
    }
}

pub(super) struct Queued {
    pub(super) at: Time,
    pub(super) machine: u32,
    /// Generation of the daemon that the event is for.
    pub(super) life: u32,
    pub(super) what: Action,
}

/// Time, insertion order and slab index.
type Key = (Time, u64, u32);

/// Events are bucketed into periods of 2 to this power microseconds.
const PERIOD: u32 = 15;

const fn period(at: Time) -> u64 {
    at.as_micros() >> PERIOD
}

/// A heap of small keys over a slab of events, so that sifting moves few bytes. The heap holds only the current period,
/// so that it fits in the CPU's inner caches.
#[derive(Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Reverse<Key>>,
    /// The last period whose keys are in the heap.
    soon: u64,
    /// The keys of later periods.
    later: SortedMap<u64, Vec<Key>>,
    /// Events that lookahead has already inspected, in order.
    near: VecDeque<Key>,
    slab: Vec<Option<Queued>>,
    free: Vec<u32>,
    made: u64,
}

impl Queue {
    pub(super) fn push(&mut self, queued: Queued) {
        self.made += 1;
        let at = queued.at;
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slab[slot as usize] = Some(queued);
                slot
            }
            None => {
                self.slab.push(Some(queued));
                u32::try_from(self.slab.len() - 1).unwrap_or(u32::MAX)
            }
        };
        let key = (at, self.made, slot);
        if period(at) <= self.soon {
            self.heap.push(Reverse(key));
        } else {
            self.later.entry(period(at)).or_default().push(key);
        }
    }

    /// The first key that lookahead has not inspected.
    fn first(&mut self) -> Option<Key> {
        while self.heap.is_empty() {
            let (period, keys) = self.later.pop_first()?;
            self.soon = period;
            self.heap.extend(keys.into_iter().map(Reverse));
        }
        self.heap.peek().map(|Reverse(key)| *key)
    }

    fn next(&mut self) -> Option<Key> {
        let far = self.first();
        let near = self.near.front().copied();
        near.into_iter().chain(far).min()
    }

    pub(super) fn next_at(&mut self) -> Option<Time> {
        self.next().map(|(at, _, _)| at)
    }

    /// Takes the next event, and returns whether lookahead had inspected it.
    pub(super) fn pop(&mut self) -> Option<(Queued, bool)> {
        let next = self.next()?;
        let near = self.near.front() == Some(&next);
        if near {
            self.near.pop_front();
        } else {
            self.heap.pop();
        }
        Some((self.take(next)?, near))
    }

    /// Takes the next event that lookahead has inspected.
    pub(super) fn pop_near(&mut self) -> Option<Queued> {
        let next = self.near.pop_front()?;
        self.take(next)
    }

    fn take(&mut self, (_, _, slot): Key) -> Option<Queued> {
        self.free.push(slot);
        self.slab[slot as usize].take()
    }

    /// Returns the next uninspected event up to `until` for lookahead. Stops at an agenda entry, which can change
    /// anything.
    pub(super) fn draw(&mut self, until: Time) -> Option<&mut Queued> {
        let key = self.first()?;
        let slot = key.2 as usize;
        let agenda =
            matches!(&self.slab[slot], Some(event) if matches!(event.what, Action::Agenda));
        if key.0 > until || agenda {
            return None;
        }
        self.heap.pop();
        let place = self.near.partition_point(|known| *known < key);
        self.near.insert(place, key);
        self.slab[slot].as_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue, at: u64, machine: u32) {
        queue.push(Queued {
            at: Time(at),
            machine,
            life: 0,
            what: Action::Tick,
        });
    }

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut queue = Queue::default();
        let far = 1 << (PERIOD + 3);
        let near = [(5, 0), (3, 1), (5, 2), (1, 3), (3, 4)];
        for (at, machine) in near.into_iter().chain([(far, 5), (far - 1, 6)]) {
            push(&mut queue, at, machine);
        }
        let mut order = Vec::new();
        while let Some((next, _)) = queue.pop() {
            order.push((next.at.0, next.machine));
            if next.machine == 6 {
                push(&mut queue, far * 9, 7);
                push(&mut queue, far - 1, 8);
            }
        }
        assert_eq!(order[..5], [(1, 3), (3, 1), (3, 4), (5, 0), (5, 2)]);
        let rest = [(far - 1, 6), (far - 1, 8), (far, 5), (far * 9, 7)];
        assert_eq!(order[5..], rest);
    }
}
