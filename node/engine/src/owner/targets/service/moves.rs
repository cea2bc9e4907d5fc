//! Moves of replicas to nodes that serve their target better.

use std::time::Duration;

use starling_placement::ClassId;
use starling_placement::sizing::{Adjustment, Replica, cores, millis};
use starling_sorted::SortedSet;
use starling_units::Backoff;
use starling_wire::JobId;

use super::{Fleet, MINUTE, Scaler, Supervision};
use crate::context::Ctx;
use crate::demand::need_of;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::workloads::moves::MoveReason;
use crate::owner::workloads::rebalance::permanent_obstacle;
use crate::owner::zones::MIN_TARGET_NODES;
use crate::sizing::estimate::{possible_hosts, speed_on};
use crate::text;

/// Minimum interval between two moves of a service. It doubles with each move for speed, up to 32 times.
const MOVE_INTERVAL: Duration = Duration::from_secs(600);
/// A replica moves to a node that offers this much more speed or size.
const MOVE_GAIN: f64 = 1.25;

/// The index of the replica that gains most by a move, and its new size. Size counts only if hosts have refused growth.
fn best_move(
    owner: &Owner,
    job: &Job,
    (fleet, change): (&Fleet, &Adjustment),
    is_refused: bool,
    ctx: &Ctx<'_>,
) -> Option<(u32, u32)> {
    let worth = |it: &Replica| it.speed * if is_refused { cores(it.size) } else { 1.0 };
    let placed = fleet.placed.iter().zip(&fleet.replicas);
    let (index, worst) = placed.min_by(|a, b| worth(a.1).total_cmp(&worth(b.1)))?;
    let growth = millis(change.missing / worst.speed).min(fleet.limits.budget);
    let wanted = worst.size.saturating_add(growth).min(change.largest);
    let mut taken: SortedSet<u64> = fleet.replicas.iter().map(|it| it.host).collect();
    if taken.len() > MIN_TARGET_NODES {
        taken = SortedSet::from([worst.host]);
    }
    let class = ClassId::of(&job.spec.class_name());
    let hosts = possible_hosts(&job.spec, ctx.gossip).filter(|it| !taken.contains(&it.node.head()));
    let mut need = need_of(&job.spec);
    need.resources.cpu = worst.size;
    let tiers = owner.move_targets(job, need, hosts, ctx.gossip);
    let offers = tiers.first()?.iter().map(|it| {
        let speed = speed_on(class, it.facts.platform, ctx.knowledge);
        Replica::new(it.load.free.cpu.min(wanted), speed)
    });
    let offers = offers.filter(|it| it.size >= worst.size);
    let best = offers.max_by(|a, b| worth(a).total_cmp(&worth(b)))?;
    (worth(&best) >= MOVE_GAIN * worth(worst)).then_some((*index, best.size))
}

impl Owner {
    /// Replaces a replica whose host has refused growth for a minute, or whose node is much slower than a free one.
    pub(super) fn move_replica(
        &mut self,
        id: JobId,
        (fleet, change): (&Fleet, &Adjustment),
        supervision: &mut Supervision,
        scaler: &mut Scaler,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let job = self.jobs.get(&id).filter(|_| scaler.next_move <= ctx.now)?;
        let is_calm = fleet.replicas.iter().all(|it| it.is_ready)
            && change.added == 0
            && change.removed.is_none();
        if !is_calm
            || permanent_obstacle(&job.spec).is_some()
            || job.spec.sharing.each_node
            || self.is_changing_version(job)
            || self.workloads.has_moves(id)
            || self.replication.is_handing_over()
        {
            return None;
        }
        let is_refused = scaler
            .refused_since
            .is_some_and(|since| since + MINUTE <= ctx.now);
        scaler.next_move = ctx.now + MINUTE / 6;
        let (index, cpu) = best_move(self, job, (fleet, change), is_refused, ctx)?;
        scaler.next_move =
            ctx.now + Backoff::new(MOVE_INTERVAL, MOVE_INTERVAL * 32).nth(scaler.moves);
        scaler.moves += u32::from(!is_refused);
        let (task, mut size) = (job.task_id(index), job.spec.need);
        let why = match is_refused {
            true => "its node has no free capacity",
            false => "a faster node is free",
        };
        let text = format!("{} moves: {why}", text::task_name(task, Some(&job.spec)));
        supervision.record.add_decision(ctx.now, text);
        size.cpu = cpu;
        self.set_placement_size(id, size, ctx);
        self.begin_voluntary_move(task, MoveReason::Improved, ctx);
        Some(())
    }
}
