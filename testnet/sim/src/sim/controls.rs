//! Controls for tests: commands, crashes, partitions and waiting for conditions.

use std::time::Duration;

use starling_engine::{Command, CommandError, Engine, Input, Job, Reply, RequestId};
use starling_gossip::MemberState;
use starling_wire::{JobId, JobSpec, Message, NodeId, Time, encode_frame};

use super::queue::Action;
use super::world::World;

impl World {
    /// Kills a machine's daemon, and optionally its tasks. Its links close immediately.
    pub fn kill(&mut self, node: NodeId, tasks_too: bool) {
        let what = if tasks_too { "and its tasks are" } else { "is" };
        self.remark(&format!("fault: the daemon of {node:?} {what} killed"));
        if let Some(at) = self.machines.find(&node) {
            self.stop_daemon(at, tasks_too);
            self.fates.accepted.killed.push((self.now, node));
        }
    }

    /// Cuts a machine's power. Its daemon and tasks die, and its peers are not notified.
    pub fn unplug(&mut self, node: NodeId) {
        self.remark(&format!("fault: {node:?} loses power"));
        if let Some(at) = self.machines.find(&node) {
            self.power_off(at);
            self.fates.accepted.killed.push((self.now, node));
        }
    }

    /// Whether any of these daemons was killed at or after `since`.
    pub fn was_killed(&self, nodes: &[NodeId], since: Time) -> bool {
        let mut killed = self.fates.accepted.killed.iter();
        killed.any(|(at, node)| *at >= since && nodes.contains(node))
    }

    /// Whether any of these nodes made a disk write at or after `since` that was not confirmed to its daemon.
    pub fn wrote_unconfirmed(&self, nodes: &[NodeId], since: Time) -> bool {
        let mut writes = self.fates.accepted.unconfirmed.iter();
        writes.any(|(at, node)| *at >= since && nodes.contains(node))
    }

    /// Destroys a machine with its tasks and its disk.
    pub fn lose(&mut self, node: NodeId) {
        self.remark(&format!("fault: {node:?} is destroyed"));
        self.kill(node, true);
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.disk.rows.clear();
        }
        self.note_destroyed();
    }

    /// Pauses a machine's daemon, as SIGSTOP does.
    pub fn pause(&mut self, node: NodeId, length: Duration) {
        self.remark(&format!("fault: {node:?} is paused for {length:?}"));
        let until = self.now + length;
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.paused = machine.paused.max(until);
        }
    }

    /// Sets the time that each process takes to start from now on.
    pub fn start_slowly(&mut self, takes: Duration) {
        let micros = u64::try_from(takes.as_micros()).unwrap_or(u64::MAX);
        self.spawn = (micros, micros);
    }

    /// Partitions two groups from each other, in both directions.
    pub fn cut(&mut self, some: &[NodeId], others: &[NodeId]) {
        self.cut_one_way(some, others);
        self.cut_one_way(others, some);
    }

    /// Drops all traffic from one group to the other.
    pub fn cut_one_way(&mut self, from: &[NodeId], to: &[NodeId]) {
        self.remark(&format!("fault: partition from {from:?} to {to:?}"));
        let find = |nodes: &[NodeId]| -> Vec<u32> {
            let found = nodes.iter().filter_map(|node| self.machines.find(node));
            found.collect()
        };
        let (from, to) = (find(from), find(to));
        self.network.cut_one_way(&from, &to);
    }

    /// Stalls the links of a machine, as Wi-Fi and mobile networks do. Their frames arrive afterwards.
    pub fn stall(&mut self, node: NodeId, length: Duration) {
        self.remark(&format!(
            "fault: the links of {node:?} stall for {length:?}"
        ));
        if let Some(at) = self.machines.find(&node) {
            self.network.stall(at, self.now + length);
        }
    }

    /// Heals all partitions.
    pub fn heal(&mut self) {
        self.remark("fault: partitions are healed");
        self.network.heal();
    }

    /// Sends a command to a node's engine. The reply will appear in [`World::replies`].
    pub fn command(&mut self, node: NodeId, command: Command) -> RequestId {
        self.requests += 1;
        let request = self.requests;
        if let Some(at) = self.machines.find(&node) {
            let input = Input::Command { request, command };
            self.push(self.now, at, Action::Input(Box::new(input)));
        }
        request
    }

    /// Sends an input to a node's engine, as its driver would.
    pub fn input(&mut self, node: NodeId, input: Input) {
        if let Some(at) = self.machines.find(&node) {
            self.push(self.now, at, Action::Input(Box::new(input)));
        }
    }

    /// Sets a machine's wall clock `ahead` seconds ahead of the true time.
    pub fn set_clock(&mut self, node: NodeId, ahead: i64) {
        if let Some(at) = self.machines.find(&node) {
            self.machines.at_mut(at).clock_set = ahead;
            self.read_sensors(at);
        }
    }

    /// Makes every task start on a machine fail with `reason`.
    pub fn cannot_start(&mut self, node: NodeId, reason: &str) {
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.cannot_start = Some(reason.to_owned());
        }
    }

    /// Delivers a message that the sender's engine did not send.
    pub fn inject(&mut self, from: NodeId, to: NodeId, message: &Message) {
        let bytes = encode_frame(message);
        if let Some(to) = self.machines.find(&to) {
            self.push(
                self.now,
                to,
                Action::Input(Box::new(Input::Frame { from, bytes })),
            );
        }
    }

    /// Submits a job and runs until it is acknowledged.
    pub fn submit(&mut self, node: NodeId, spec: JobSpec) -> Result<JobId, CommandError> {
        let request = self.command(node, Command::Submit(Box::new(spec)));
        self.run_until(Duration::from_secs(1), |world| {
            world.replies.contains_key(&request)
        });
        match self.replies.get(&request) {
            Some(Ok(Reply::Submitted { job, .. })) => Ok(*job),
            Some(Err(error)) => Err(error.clone()),
            other => panic!("no acknowledgement within a second: {other:?}"),
        }
    }

    /// Runs for `length` of virtual time.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn run_for(&mut self, length: Duration) {
        let end = self.now + length;
        while self.step(end) {
            self.check_durability();
            self.assert_sound();
        }
        self.now = end;
    }

    fn assert_sound(&self) {
        assert!(self.violations.is_empty(), "{}", self.violations.join("\n"));
    }

    pub(crate) const fn view_limit(&self) -> usize {
        self.config.gossip.view_limit
    }

    /// Runs until the condition holds, for at most `limit`. Returns whether it held.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + limit;
        loop {
            if holds(self) {
                return true;
            }
            if !self.step(end) {
                self.now = end.max(self.now);
                return holds(self);
            }
            self.check_durability();
            self.assert_sound();
        }
    }

    /// The engine of a node whose daemon runs.
    pub fn engine(&self, node: NodeId) -> Option<&Engine> {
        self.machines.get(&node)?.engine.as_deref()
    }

    /// A job as its owner sees it.
    pub fn job(&self, owner: NodeId, id: JobId) -> Option<&Job> {
        self.engine(owner)?.job(id)
    }

    /// Whether every running daemon sees exactly the running daemons as alive.
    pub fn is_formed(&self) -> bool {
        let engines = self.machines.iter().filter_map(|m| m.engine.as_ref());
        let up = engines.clone().count();
        engines.into_iter().all(|engine| {
            let alive = engine
                .gossip()
                .members()
                .filter(|member| member.state == MemberState::Alive && member.fixed.is_some());
            alive.count() == up
        })
    }

    /// Describes each node's view, for test failure messages.
    pub fn views(&self) -> String {
        let mut text = String::new();
        for machine in &self.machines {
            let node = machine.node;
            let Some(engine) = &machine.engine else {
                text += &format!("\n{node:?} is down");
                continue;
            };
            text += &format!("\n{node:?} sees");
            for member in engine.gossip().members() {
                let known = if member.fixed.is_some() {
                    ""
                } else {
                    ", no static record"
                };
                let linked = if member.linked { ", linked" } else { "" };
                text += &format!(" {:?} {:?}{known}{linked};", member.node, member.state);
            }
        }
        text
    }
}
