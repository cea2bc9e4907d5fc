//! A buffer of recent events for diagnosing violations, and an optional full trace.

mod handlers;

use std::collections::{HashMap, VecDeque};
use std::fmt::Write as _;

use starling_engine::Input;
use starling_wire::{NodeId, Time};

/// Number of events in the buffer.
const MAX_RECENT_EVENTS: usize = 20_000;
/// Number of a machine's events shown with a violation.
const SHOWN: usize = 20;

/// A compact record of an event.
#[derive(Clone, Copy, Debug)]
struct Line {
    at: Time,
    machine: u32,
    kind: &'static str,
    /// The first eight bytes of the sender's ID, or 0 if there is no sender.
    peer: u64,
}

/// Receives the full trace, line by line.
pub type Sink = Box<dyn FnMut(&str) + Send>;

/// The last events of a world.
#[derive(Default)]
pub(crate) struct Trace {
    recent: VecDeque<Line>,
    pub(super) sink: Option<Sink>,
    /// Start time of the scenario.
    origin: Time,
    /// The scenario's machine names, by index in the world. `by_id` has them by ID prefix.
    names: Vec<String>,
    by_id: HashMap<String, String>,
}

impl Trace {
    /// Sets the scenario's start time and machine names for use in the trace.
    pub(super) fn set_labels(&mut self, origin: Time, names: Vec<(NodeId, String)>) {
        self.origin = origin;
        let by_id = names.iter();
        self.by_id = by_id
            .map(|(node, name)| (format!("{node:?}"), name.clone()))
            .collect();
        self.names = names.into_iter().map(|(_, name)| name).collect();
    }

    /// The name of a machine.
    pub(super) fn name(&self, machine: u32) -> String {
        let name = self.names.get(machine as usize);
        name.map_or_else(|| format!("machine {machine}"), Clone::clone)
    }

    fn clock(&self, at: Time) -> String {
        match at < self.origin {
            true => format!("-{}", Time::ZERO + self.origin.since(at)),
            false => (Time::ZERO + at.since(self.origin)).to_string(),
        }
    }

    /// Replaces node IDs in `text` with names.
    fn named(&self, text: &str) -> String {
        let is_id = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        let mut named = String::with_capacity(text.len());
        let mut rest = text;
        while !rest.is_empty() {
            let end = rest.find(|letter| !is_id(letter)).unwrap_or(rest.len());
            let (word, after) = rest.split_at(end);
            named.push_str(self.by_id.get(word).map_or(word, |name| name));
            let next = after.find(is_id).unwrap_or(after.len());
            named.push_str(&after[..next]);
            rest = &after[next..];
        }
        named
    }

    pub(super) fn note(&mut self, at: Time, machine: u32, input: &Input) {
        let (kind, peer) = match input {
            Input::Frame { from, bytes } => (frame_kind(bytes), Some(from)),
            Input::LinkUp(peer) => ("link up", Some(peer)),
            Input::LinkDown(peer) => ("link down", Some(peer)),
            Input::DialFailed { peer, .. } => ("dial failed", Some(peer)),
            Input::Discovered { peer, .. } => ("discovered", Some(peer)),
            Input::Sample(_) | Input::CpuTimes(_) | Input::Sizing(_) => ("sample", None),
            Input::Fixed(_) => ("static part", None),
            Input::Task(_) => ("task event", None),
            Input::Fetched { .. } => ("fetch", None),
            Input::Address(_) => ("address", None),
            Input::Volume(_) => ("volume", None),
            Input::Command { .. } => ("command", None),
            Input::Durable(_)
            | Input::NotDurable { .. }
            | Input::Storage { .. }
            | Input::DiskHangs(_) => ("disk", None),
        };
        let peer = peer.map_or(0, |peer| peer.head());
        if self.sink.is_some() {
            let shown = match input {
                Input::Frame { from, bytes } => match starling_wire::decode_frame(bytes) {
                    Ok(message) => format!("from {from:?} {message:?}"),
                    Err(error) => format!("from {from:?} {error}"),
                },
                other => format!("{other:?}"),
            };
            let (at, name) = (self.clock(at), self.name(machine));
            let line = format!("{at} {name}: {}", self.named(&shown));
            if let Some(sink) = &mut self.sink {
                sink(&line);
            }
        }
        self.keep(Line {
            at,
            machine,
            kind,
            peer,
        });
    }

    pub(super) fn note_tick(&mut self, at: Time, machine: u32) {
        if self.sink.is_some() {
            self.remark(at, &format!("{}: tick", self.name(machine)));
        }
        self.keep(Line {
            at,
            machine,
            kind: "tick",
            peer: 0,
        });
    }

    pub(super) fn remark(&mut self, at: Time, text: &str) {
        let at = self.clock(at);
        if let Some(sink) = &mut self.sink {
            sink(&format!("{at} {text}"));
        }
    }

    fn keep(&mut self, line: Line) {
        if self.recent.len() == MAX_RECENT_EVENTS {
            self.recent.pop_front();
        }
        self.recent.push_back(line);
    }

    /// The last events of a machine, one per line.
    pub(super) fn last_of(&self, machine: u32) -> String {
        let mut text = String::new();
        let of = self.recent.iter().filter(|line| line.machine == machine);
        let lines: Vec<_> = of.rev().take(SHOWN).collect();
        for line in lines.into_iter().rev() {
            let _ = write!(text, "\n  {} {}", line.at, line.kind);
            if line.peer != 0 {
                let _ = write!(text, " from {:016x}", line.peer);
            }
        }
        text
    }
}

/// Classifies a frame by its first bytes; see `Tally::count`.
fn frame_kind(frame: &[u8]) -> &'static str {
    match (frame.get(3), frame.get(6)) {
        (Some(b'g'), Some(b'p')) => "gossip ping",
        (Some(b'g'), Some(b'a')) => "gossip ack",
        (Some(b'g'), Some(b'y')) => "gossip sync",
        (Some(b'g'), Some(b'd')) => "gossip delta",
        (Some(b'g'), Some(b'r')) => "gossip rumours",
        (Some(b'g'), _) => "gossip",
        (Some(b'j'), Some(b'p')) => "probe",
        (Some(b'j'), Some(b'a')) => "room",
        (Some(b'j'), Some(b'c')) => "claim",
        (Some(b'j'), Some(b'd')) => "claimed",
        (Some(b'j'), Some(b'w')) => "wait",
        (Some(b'j'), Some(b'r')) => "reports",
        (Some(b'j'), Some(b'k')) => "noted",
        (Some(b'j'), _) => "job message",
        (Some(b'p'), _) => "job message with proofs",
        _ => "unreadable frame",
    }
}
