//! Input dispatch and output accounting. A process detects that it has stalled from its own missed deadlines
//! (Lifeguard's local health awareness, Dadgar et al. 2018). It then defers its suspicions by the length of the stall,
//! because the missing acks may be waiting to be read.

use std::time::Duration;

use starling_types::gossip::GossipMessage;
use starling_types::{NodeId, Time};

use crate::config::STALL_THRESHOLD;
use crate::timers::Timer;
use crate::{Gossip, Output};

/// Size of the transport's frame header, in bytes.
const PREFIX: usize = 4;
/// A stall in which the peers may mark this node dead.
const LONG_STALL: Duration = Duration::from_secs(1);

impl Gossip {
    /// Runs before each input. Keeps time monotonic and detects stalls.
    pub(crate) fn begin_input(&mut self, now: Time) -> Time {
        let now = now.max(self.now);
        if let Some(first) = self.timers.first() {
            let late = now.since(first.max(self.now));
            if late > STALL_THRESHOLD {
                self.stalled(late);
            }
            if late > LONG_STALL {
                self.resumed = Some(now);
            }
        }
        self.now = now;
        self.timers.advance(now);
        now
    }

    /// The end of the last stall in which peers may have marked this node dead.
    pub const fn resumed(&self) -> Option<Time> {
        self.resumed
    }

    /// Runs after each input, and flushes the outputs that it caused.
    pub(crate) fn finish_input(&mut self, now: Time, out: &mut Vec<Output>) {
        self.flush_urgent_rumours(now, out);
        if !self.pending.is_empty() {
            out.splice(0..0, std::mem::take(&mut self.pending));
        }
        self.timers.cancel(Timer::Flush);
    }

    pub(crate) fn dispatch(
        &mut self,
        now: Time,
        from: NodeId,
        message: GossipMessage,
        out: &mut Vec<Output>,
    ) {
        match message {
            GossipMessage::Ping { seq, rumours } => {
                self.on_ping(now, from, seq, out);
                self.on_rumours(now, from, rumours, out);
            }
            GossipMessage::Ack { seq, rumours } => {
                self.on_ack(now, from, seq);
                self.on_rumours(now, from, rumours, out);
            }
            GossipMessage::Rumours(rumours) => self.on_rumours(now, from, rumours, out),
            GossipMessage::PingFor { target } => self.on_ping_req(now, from, target, out),
            GossipMessage::AckFor {
                target,
                incarnation,
            } => self.on_indirect_ack(now, from, target, incarnation, out),
            GossipMessage::Sync {
                sum,
                heads,
                within_ms,
                answer,
                seen,
                date,
            } => {
                self.on_clock(now, from, date);
                self.on_sync(now, from, sum, &heads, (within_ms, answer), out);
                if !answer {
                    self.on_table(now, from, seen, out);
                }
            }
            GossipMessage::Delta {
                records,
                wants,
                strange,
                parts,
                rumours,
            } => {
                self.on_records(now, from, records, &parts, out);
                self.on_rumours(now, from, rumours, out);
                self.on_wants(now, from, &wants, strange, out);
            }
            GossipMessage::Sums { of, sums } => self.on_sums(now, from, of, &sums, out),
            GossipMessage::Marks { of, marks } => self.on_marks(now, from, &of, &marks, out),
            GossipMessage::Seen { cells, wants } => {
                self.on_observations(now, from, cells, out);
                self.on_observation_request(now, from, &wants, out);
            }
            GossipMessage::Measured(tallies) => self.on_measured(now, from, &tallies),
            GossipMessage::Fetch(hashes) => self.on_fetch(now, from, &hashes, out),
            GossipMessage::Statics(parts) => self.on_statics(now, from, &parts, out),
        }
    }

    pub(crate) fn fire(&mut self, now: Time, timer: Timer, out: &mut Vec<Output>) {
        match timer {
            Timer::Flush => {}
            Timer::Exchange => self.on_exchange(now, out),
            Timer::Owed => self.on_owed(now, out),
            Timer::Publish => self.publish(now),
            Timer::Statics => self.on_missing(now, out),
            Timer::SaveAddresses => self.save_addresses(now, out),
            Timer::Observe => self.on_observe(now, out),
            Timer::Save => self.on_save(now, out),
            Timer::Seek => self.on_seek(now, out),
            Timer::Watch(node) => self.on_watch_timer(now, node, out),
            Timer::Ping(node) => self.on_ping_timer(now, node, out),
            Timer::Sample(node) => self.send_sample(now, node, out),
            Timer::Suspicion(node) => self.evaluate(now, node, out),
            Timer::Refused(node) => self.on_refused_timer(now, node, out),
            Timer::Dial(node) => self.on_dial(now, node, out),
            Timer::DialTimeout(node) => self.on_dial_failed(now, node, false, out),
        }
    }

    /// Outputs a message and charges it to the budget.
    pub(crate) fn send(
        &mut self,
        now: Time,
        to: NodeId,
        message: GossipMessage,
        urgent: bool,
        out: &mut Vec<Output>,
    ) {
        if !self.links.is_linked(&to) {
            self.dial_now(now, to, out);
        }
        let frame = message.to_frame();
        let bytes = frame.len() + PREFIX;
        self.counters.bytes_sent += bytes as u64;
        self.counters.messages_sent += 1;
        self.budget.spend(now, bytes);
        out.push(Output::Send {
            to,
            message,
            frame,
            urgent,
        });
    }

    /// Extends all pending timeouts after the process has stalled for `late`.
    fn stalled(&mut self, late: Duration) {
        self.counters.stalls += 1;
        self.health.degrade();
        for ping in self.detect.pings.values_mut() {
            ping.sent = ping.sent + late;
        }
        for suspicion in self.detect.suspicions.values_mut() {
            suspicion.start = suspicion.start + late;
            suspicion.refused = suspicion.refused.map(|at| at + late);
        }
        self.timers.delay(late, |timer| {
            matches!(
                timer,
                Timer::Ping(_) | Timer::Suspicion(_) | Timer::Refused(_) | Timer::DialTimeout(_)
            )
        });
    }
}
