//! Applies the engines' effects to the simulated network, disks and executors.

use std::time::Duration;

use starling_engine::{Effect, Effects, Input};
use starling_wire::{NodeId, Time};

use super::queue::Action;
use super::world::World;

/// Maximum number of frames that wait for a link.
const MAX_QUEUED_FRAMES: usize = 1_024;
/// Time after which a dial to an unreachable peer fails.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn carry_out(&mut self, at: u32, fx: Effects) {
        let leaves = fx.now.iter().any(|it| matches!(it, Effect::Left));
        if leaves {
            self.exit_lan(at, false);
            // The daemon writes its state and publishes its last events before it exits.
            self.save(at, fx.saves, fx.after);
            self.act(at, fx.now);
        } else {
            self.act(at, fx.now);
            self.save(at, fx.saves, fx.after);
        }
    }

    pub(super) fn act(&mut self, at: u32, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { to, bytes, .. } => self.send(at, to, bytes),
                Effect::Dial { peer, .. } => self.dial(at, peer),
                Effect::HangUp(peer) => {
                    if let Some(peer) = self.machines.find(&peer) {
                        self.hang_up(at, peer);
                    }
                }
                Effect::Start {
                    task,
                    epoch,
                    spec,
                    note,
                    lease,
                } => {
                    self.start(at, task, epoch, &spec, note);
                    if let Some(until) = lease {
                        self.lease(at, task, epoch, until);
                    }
                }
                Effect::Token { task, epoch, token } => {
                    if let Some(runs) = self.machines.at_mut(at).tasks.get_mut(&task)
                        && runs.epoch == epoch
                    {
                        runs.token = token;
                    }
                }
                Effect::Resize(resize) => self.resize(at, resize),
                Effect::WeighProcesses(millis) => self.machines.at_mut(at).process_weight = millis,
                Effect::Freeze { tasks, duration } => self.freeze(at, &tasks, duration),
                Effect::Lease { task, epoch, until } => self.lease(at, task, epoch, until),
                Effect::StopTask {
                    task,
                    epoch,
                    outcome,
                } => {
                    self.stop_task(at, task, epoch, outcome);
                }
                Effect::Forget(tasks) => {
                    let held = &mut self.machines.at_mut(at).tasks;
                    for (task, epoch) in tasks {
                        let exited = held
                            .get(&task)
                            .is_some_and(|runs| runs.epoch == epoch && runs.ended.is_some());
                        if exited {
                            held.remove(&task);
                        }
                    }
                }
                Effect::Volume(effect) => self.change_volumes(at, effect),
                Effect::Reply { request, reply } => self.replied(request, reply),
                Effect::Confirm(job) => {
                    self.push(self.now, at, Action::Input(Box::new(Input::Durable(job))));
                }
                Effect::Event(event) => {
                    self.audit_event(at, &event);
                    self.audit_scaling(at, &event);
                    self.on_event(at, event);
                }
                Effect::Left => {
                    self.flush_disk(at);
                    self.stop_daemon(at, false);
                }
            }
        }
    }

    fn send(&mut self, from: u32, to: NodeId, bytes: Vec<u8>) {
        let Some(to) = self.machines.find(&to) else {
            return;
        };
        if from == to {
            self.push(self.now, to, Action::Frame { from, bytes });
            return;
        }
        if let Some(loses) = &mut self.loses {
            let (a, b) = (self.machines.node(from), self.machines.node(to));
            if starling_wire::decode_frame(&bytes).is_ok_and(|message| loses(a, b, &message)) {
                return;
            }
        }
        self.tally.count(&bytes);
        self.audit_frame(from, to, &bytes);
        self.audit_sizing_frame(from, &bytes);
        let bytes = if self.machines.at(from).lies {
            self.falsify(from, bytes)
        } else {
            bytes
        };
        if !self.network.is_linked(from, to) {
            let peer = self.machines.node(to);
            let believes = self.machines.at(from).is_linked(&peer);
            if believes && self.network.connects(from, to) {
                // The link closed without the sender noticing, so the peer resets it.
                let delay = self.network.one_way(from, to, &mut self.rng);
                return self.push(self.now + delay * 2, from, Action::Reset(to));
            }
            return self.enqueue(from, to, bytes);
        }
        self.carry(from, to, bytes);
    }

    fn carry(&mut self, from: u32, to: u32, bytes: Vec<u8>) {
        let [once, twice] = self
            .network
            .carry(self.now, (from, to), bytes.len(), &mut self.rng);
        if let Some(twice) = twice {
            let bytes = bytes.clone();
            self.push(twice, to, Action::Frame { from, bytes });
        }
        if let Some(once) = once {
            self.push(once, to, Action::Frame { from, bytes });
        }
    }

    /// Queues a frame until the pending dial completes. The queue is bounded, as in the daemon.
    fn enqueue(&mut self, from: u32, to: u32, bytes: Vec<u8>) {
        let outbox = self.outboxes.entry((from, to)).or_default();
        if outbox.len() < MAX_QUEUED_FRAMES {
            outbox.push(bytes);
        }
    }

    /// Sends the frames that were waiting for a link.
    pub(super) fn flush(&mut self, from: u32, to: u32) {
        for bytes in self.outboxes.remove(&(from, to)).unwrap_or_default() {
            self.carry(from, to, bytes);
        }
    }

    fn dial(&mut self, from: u32, peer: NodeId) {
        let refused = false;
        let Some(to) = self.machines.find(&peer) else {
            let failed = Input::DialFailed { peer, refused };
            return self.push(
                self.now + DIAL_TIMEOUT,
                from,
                Action::Input(Box::new(failed)),
            );
        };
        let open = self.network.connects(from, to);
        if open && !self.network.is_hidden(to) && !self.machines.at(to).is_off {
            let delay = self.network.one_way(from, to, &mut self.rng);
            // The dial arrives even if no daemon is listening.
            self.push(self.now + delay, from, Action::DialArrives(to));
        } else {
            let failed = Input::DialFailed { peer, refused };
            self.push(
                self.now + DIAL_TIMEOUT,
                from,
                Action::Input(Box::new(failed)),
            );
        }
    }

    /// Answers a dial. As in a three-way handshake, the dialler has the link when the answer arrives, and the listener
    /// one delay later.
    pub(super) fn dial_arrives(&mut self, from: u32, to: u32) {
        let delay = self.network.one_way(to, from, &mut self.rng);
        let peer = self.machines.node(to);
        let answered = self.now + delay;
        let machine = self.machines.at(to);
        if machine.is_off {
            let failed = Input::DialFailed {
                peer,
                refused: false,
            };
            return self.push(
                self.now + DIAL_TIMEOUT,
                from,
                Action::Input(Box::new(failed)),
            );
        }
        if !machine.is_up() {
            let failed = Input::DialFailed {
                peer,
                refused: true,
            };
            return self.push(answered, from, Action::Input(Box::new(failed)));
        }
        // The dialler gets `LinkUp` even if the link already exists, since it may have considered it closed.
        let up = Input::LinkUp(peer);
        self.push(answered, from, Action::Input(Box::new(up)));
        if !self.network.is_linked(from, to) {
            let agreed = answered + self.network.one_way(from, to, &mut self.rng);
            self.network.link((from, answered), (to, agreed));
            let dialler = self.machines.node(from);
            self.push(agreed, to, Action::Input(Box::new(Input::LinkUp(dialler))));
        }
    }

    fn hang_up(&mut self, at: u32, peer: u32) {
        if let Some(last) = self.network.unlink(at, peer) {
            let other = self.machines.node(peer);
            self.push(
                self.now,
                at,
                Action::Input(Box::new(Input::LinkDown(other))),
            );
            self.goes_down(at, peer, last);
        }
    }

    /// Notifies the peer that a link has closed, after the `last` frame on it has arrived.
    pub(super) fn goes_down(&mut self, at: u32, peer: u32, last: Time) {
        let delay = self.network.one_way(at, peer, &mut self.rng);
        let heard = (self.now + delay).max(last + Duration::from_micros(1));
        self.push(heard, peer, Action::Reset(at));
    }
}
