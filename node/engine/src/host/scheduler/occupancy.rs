//! Reports changes in this node's occupancy to its scouts immediately, ahead of gossip.

use std::time::Duration;

use starling_placement::{Mix, Pressure, Resources};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{NodeId, Time};

use crate::context::Ctx;
use crate::groups::{REPEAT_INTERVAL, Scouts, is_one_group};
use crate::host::Host;

/// Changes within this interval are sent in one message.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// A message that was sent without a link counts as delivered if the link comes up within this time.
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum interval between searches of a large view for better scouts.
const CHOICE_INTERVAL: Duration = Duration::from_secs(1);
/// Pressure that has fallen by more than this, in 1/255, is worth a message.
const PRESSURE_DROP: u8 = 32;

/// The part of a node's load that only placements change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Occupancy {
    reserved: Resources,
    running: u32,
    mix: Mix,
    takes_tasks: bool,
}

/// One of this node's scouts.
#[derive(Clone, Copy, Debug)]
struct Scout {
    node: NodeId,
    /// The occupancy last sent to it. `None` if that may have been lost.
    last_sent: Option<Occupancy>,
    /// When a link was dialled for that message.
    dialled: Option<Time>,
}

/// This node's scouts, and the state last sent to them.
#[derive(Debug, Default)]
pub(crate) struct ScoutSet {
    scouts: Vec<Scout>,
    /// Whether a scout was added.
    changed: bool,
    /// Usable scouts are not replaced before this time.
    next_choice: Time,
    /// Earliest time of the next message.
    next: Time,
    /// The reservations last sent. `freed` is whether they had decreased.
    reserved: Resources,
    freed: bool,
    /// When the next message is due.
    due: Option<Time>,
    /// When all scouts were last updated. `pressure` is the value sent then.
    last_broadcast: Time,
    pressure: Pressure,
}

impl ScoutSet {
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.due
    }

    /// A node may have restarted, or missed what was sent over the last link.
    pub(crate) fn on_link_up(&mut self, node: &NodeId, now: Time) {
        if let Some(scout) = self.scouts.iter_mut().find(|scout| scout.node == *node)
            && scout
                .dialled
                .take()
                .is_none_or(|at| now.since(at) > DIAL_TIMEOUT)
        {
            scout.last_sent = None;
        }
    }

    pub(crate) fn scouts(&self) -> impl Iterator<Item = NodeId> {
        self.scouts.iter().map(|scout| scout.node)
    }

    /// Whether a scout was added since the last call.
    pub(crate) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changed, false)
    }

    /// When to resend an unchanged occupancy. It is due immediately if the pressure has fallen, because the report at a
    /// task's exit still included that task. With a single group, gossip is fast enough for both.
    fn next_repetition(&self, pressure: Pressure, ctx: &Ctx<'_>) -> Option<Time> {
        let mut both = <[u8; 4]>::from(self.pressure)
            .into_iter()
            .zip(<[u8; 4]>::from(pressure));
        let has_fallen = both.any(|(sent, now)| sent.saturating_sub(now) > PRESSURE_DROP);
        (!is_one_group(ctx.gossip) && !self.scouts.is_empty()).then(|| {
            if has_fallen {
                ctx.now
            } else {
                self.last_broadcast + REPEAT_INTERVAL
            }
        })
    }

    /// Chooses scouts by the present view, and leaves the groups of the others.
    fn choose(&mut self, ctx: &mut Ctx<'_>) {
        let is_usable =
            |node: NodeId| ctx.is_alive(&node) && !ctx.full_scouts.contains(&node, ctx.now);
        if ctx.now < self.next_choice && !is_one_group(ctx.gossip) && self.scouts().all(is_usable) {
            return;
        }
        self.next_choice = ctx.now + CHOICE_INTERVAL;
        let scouts = Scouts::in_view(ctx.gossip).without(ctx.full_scouts, ctx.now);
        let mut chosen = scouts.of(&ctx.me);
        chosen.retain(|node| *node != ctx.me);
        for Scout { node, .. } in self
            .scouts
            .extract_if(.., |scout| !chosen.contains(&scout.node))
        {
            // Also with a single group: the cluster may outgrow it, and the scout would then offer stale data.
            if ctx.is_alive(&node) {
                ctx.send(node, JobMessage::LeaveGroup);
            }
        }
        for node in chosen {
            if !self.scouts().any(|scout| scout == node) {
                self.scouts.push(Scout {
                    node,
                    last_sent: None,
                    dialled: None,
                });
                self.changed = true;
            }
        }
    }
}

impl Host {
    /// Sends the current occupancy to the scouts that lack it.
    pub(crate) fn update_scouts(&mut self, ctx: &mut Ctx<'_>) {
        if !ctx.config.policy.scouts {
            return;
        }
        self.scheduler.scouts.choose(ctx);
        let now = Some(Occupancy {
            reserved: self.held.reserved().plus(&self.scheduler.holds.total()),
            running: self.held.running(),
            mix: self.mix(),
            takes_tasks: self.drain.accepts_tasks(),
        });
        let pressure = self.monitor.pressure();
        self.scheduler.scouts.due = self.scheduler.scouts.next_repetition(pressure, ctx);
        let repeats = self.scheduler.scouts.due.is_some_and(|at| at <= ctx.now);
        let is_due = |scout: &Scout| repeats || scout.last_sent != now;
        if !self.scheduler.scouts.scouts.iter().any(is_due) {
            return;
        }
        let reserved = self.held.reserved();
        // In a large, busy cluster many owners compete for freed capacity, so its reservation is reported without
        // delay.
        let is_taken = self.scheduler.scouts.freed
            && !reserved.fits(&self.scheduler.scouts.reserved)
            && !is_one_group(ctx.gossip);
        if ctx.now < self.scheduler.scouts.next && !is_taken {
            self.scheduler.scouts.due = Some(self.scheduler.scouts.next);
            return;
        }
        if self.scheduler.scouts.scouts.iter().all(is_due) {
            self.scheduler.scouts.last_broadcast = ctx.now;
            self.scheduler.scouts.pressure = pressure;
            self.scheduler.scouts.due = self.scheduler.scouts.next_repetition(pressure, ctx);
        }
        let (load, tasks) = (self.unoffered_load(ctx), self.preemptible(ctx.now));
        let scouts = self.scheduler.scouts.scouts.iter_mut();
        for scout in scouts.filter(|scout| is_due(scout)) {
            scout.last_sent = now;
            scout.dialled = (!ctx.gossip.is_linked(&scout.node)).then_some(ctx.now);
            let message = match !tasks.is_empty() {
                true => SharingMessage::Occupied(load, tasks.clone()).into(),
                false => JobMessage::Occupied(load),
            };
            ctx.send(scout.node, message);
        }
        self.scheduler.scouts.freed = !is_taken && !self.scheduler.scouts.reserved.fits(&reserved);
        self.scheduler.scouts.reserved = reserved;
        self.scheduler.scouts.next = ctx.now + BATCH_INTERVAL;
    }
}
