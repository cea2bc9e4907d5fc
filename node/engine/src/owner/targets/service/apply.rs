//! Changes a service's replicas as its controller requires.

use starling_placement::sizing::{Adjustment, Bounds, Limits, Replica, adjust, millis};
use starling_wire::JobId;
use starling_wire::sizing::Calibration;

use super::{
    Fleet, LEARNING_INTERVAL, MINUTE, SETTLING_TIME, SIMILAR_LOAD, Scaler, calibration_with_knee,
    log_change, placed_replicas, resize_replicas,
};
use crate::context::Ctx;
use crate::effect::Save;
use crate::owner::Owner;
use crate::owner::targets::Supervision;
use crate::owner::targets::meters::Meters;
use crate::owner::targets::settings::count_range;
use crate::sizing::estimate::SizeColumn;
use crate::sizing::{Shortfall, TargetSample};
use crate::{saved, text};

impl Owner {
    pub(in crate::owner::targets) fn control_service(
        &mut self,
        id: JobId,
        supervision: &mut Supervision,
        is_complete: bool,
        sample: &mut TargetSample,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let job = self.jobs.get(&id)?;
        let seen = (is_complete, self.is_changing_version(job));
        let (mut scaler, serves) = supervision.observe(job, seen, sample, ctx)?;
        let mut obstacle = None;
        if scaler.silent_since.is_none() {
            obstacle = self.adjust_service(id, supervision, &mut scaler, ctx);
            self.share_calibration(id, &mut scaler, ctx);
        }
        supervision.conclude(id, (scaler, serves), obstacle, ctx);
        Some(())
    }

    fn fleet(
        &mut self,
        id: JobId,
        meters: &Meters,
        scaler: &Scaler,
        ctx: &Ctx<'_>,
    ) -> Option<Fleet> {
        let budget = self.placer().growth_budget(id, ctx).cpu;
        let job = self.jobs.get(&id)?;
        let (placed, mut replicas) = placed_replicas(job, meters, ctx);
        let (wanted, limit) = (
            job.wanted(),
            self.replica_limit(job).unwrap_or_else(|| job.wanted()),
        );
        let is_blocked = self.scheduler.lacks_capacity(&job.queue_key());
        let speed = if is_blocked {
            0.0
        } else {
            replicas.iter().map(|it| it.speed).fold(1.0, f64::min)
        };
        let open = limit.saturating_sub(job.counts.ended()) as usize;
        replicas.resize(
            open.max(placed.len()),
            Replica::new(job.spec.need.cpu, speed),
        );
        // The limits count the replicas in the list, which lacks those that an update holds back.
        let absent = wanted.saturating_sub(u32::try_from(replicas.len()).ok()?);
        let (least, most) = count_range(job);
        let room = u32::try_from(ctx.config.max_tasks.saturating_sub(self.jobs.open_tasks()))
            .unwrap_or(u32::MAX);
        let is_held_back = job.is_updating() && limit < wanted;
        let may_add = !is_blocked && !is_held_back;
        let most = if may_add {
            most.min(job.len().saturating_add(room))
        } else {
            wanted
        };
        let least = if self.workloads.has_moves(id) {
            wanted
        } else {
            least.max(scaler.least_count(ctx.now)).min(wanted)
        };
        let cpu = job
            .spec
            .sizing
            .cpu
            .unwrap_or_else(|| Bounds::new(job.spec.need.cpu, Some(job.spec.need.cpu)));
        let mut limits = Limits::new(
            cpu,
            Bounds::new(
                least.saturating_sub(absent),
                Some(most.saturating_sub(absent)),
            ),
        );
        limits.budget = budget;
        Some(Fleet {
            placed,
            replicas,
            limits,
            is_blocked,
        })
    }

    /// Resizes, adds, removes or moves replicas. Returns the reason why capacity is missing, if any is.
    fn adjust_service(
        &mut self,
        id: JobId,
        supervision: &mut Supervision,
        scaler: &mut Scaler,
        ctx: &mut Ctx<'_>,
    ) -> Option<Shortfall> {
        let mut fleet = self.fleet(id, &supervision.meters, scaler, ctx)?;
        let most = fleet.limits.count.max.unwrap_or(u32::MAX) as usize;
        scaler
            .controller
            .allow_more_tasks(fleet.replicas.len() < most);
        let mut change = adjust(&fleet.replicas, &scaler.need, &fleet.limits);
        if change.added > 0 {
            let job = self.jobs.get(&id)?;
            fleet.limits.free = self.largest_free(job, ctx);
            change = adjust(&fleet.replicas, &scaler.need, &fleet.limits);
            if self.is_changing_version(job) && fleet.limits.free < change.added_size {
                // A task that finds no node would make the update fail.
                change.added = 0;
            }
        }
        let job = self.jobs.get_mut(&id)?;
        job.sizes.unfunded.cpu = change.unfunded;
        let texts = resize_replicas(job, &fleet, &change.sizes, &mut supervision.meters);
        if !texts.is_empty() || change.unfunded > 0 {
            self.scheduler.on_resized();
        }
        let counted = self.change_count(id, &fleet, &change, scaler, ctx);
        log_change(
            id,
            (texts, counted),
            change
                .sizes
                .iter()
                .fold(0, |sum, size| size.saturating_add(sum)),
            (supervision, scaler),
            ctx,
        );
        if change.missing == 0.0 || change.added > 0 {
            scaler.refused_since = None;
            self.move_replica(id, (&fleet, &change), supervision, scaler, ctx);
            return None;
        }
        scaler.controller.note_shortage();
        let is_refused = change.sizes.iter().any(|size| *size < change.largest);
        scaler.refused_since = is_refused.then(|| scaler.refused_since.unwrap_or(ctx.now));
        self.move_replica(id, (&fleet, &change), supervision, scaler, ctx);
        let is_over_quota = fleet.is_blocked && !self.placer().is_within_quota(id, ctx);
        let spec = &self.jobs.get(&id)?.spec;
        let (need, has_whole_cores) = (&scaler.need, change.largest >= 1_000);
        let is_mostly_idle =
            has_whole_cores && need.knee.is_none() && 2.0 * need.load < need.cores - change.missing;
        Some(match spec.sizing.cpu {
            _ if change.unfunded > 0 || is_over_quota => Shortfall::Quota,
            _ if fleet.is_blocked || is_refused => Shortfall::NoCapacity(millis(change.missing)),
            _ if is_mostly_idle => Shortfall::NotCpuBound,
            Some(range) if spec.sizing.count.is_none() && range.max == Some(change.largest) => {
                Shortfall::CpuLimit
            }
            _ => Shortfall::CountLimit,
        })
    }

    /// Adds or removes tasks. Returns a description of the change.
    fn change_count(
        &mut self,
        id: JobId,
        fleet: &Fleet,
        change: &Adjustment,
        scaler: &mut Scaler,
        ctx: &mut Ctx<'_>,
    ) -> Option<String> {
        let job = self.jobs.get(&id)?;
        let (before, load, mut size) = (job.wanted(), scaler.need.load, job.spec.need);
        let count = match change.removed {
            Some(at) => {
                let index = fleet.placed.get(at).copied();
                scaler.removed = scaler.need.peak.map(|(_, load)| (ctx.now, load));
                self.scale_in(id, index.as_slice(), before.saturating_sub(1), ctx);
                before.saturating_sub(1)
            }
            None if change.added > 0 => {
                let count = before.saturating_add(change.added).min(count_range(job).1);
                let next = self
                    .workloads
                    .successor(id, &self.jobs)
                    .filter(|next| next.is_updating());
                if let Some((next, wanted)) = next
                    .map(|next| (next.id, count.min(count_range(next).1)))
                    .filter(|(next, wanted)| {
                        self.jobs
                            .get(next)
                            .is_some_and(|it| it.actor == ctx.me && it.wanted() < *wanted)
                    })
                {
                    self.set_count(next, wanted, ctx);
                }
                if let Some((_, then)) = scaler.removed.take().filter(|(at, then)| {
                    ctx.now < *at + SETTLING_TIME && SIMILAR_LOAD * load <= *then
                }) {
                    scaler.settled = Some((before + 1, then, ctx.now + SETTLING_TIME));
                }
                size.cpu = change.added_size;
                self.set_placement_size(id, size, ctx);
                self.set_count(id, count, ctx);
                count
            }
            None => return None,
        };
        scaler.next_replication = ctx.now;
        Some(format!("scaled from {before} to {}", text::tasks(count)))
    }

    /// Gives the controller's tuning to the other owners, and the need of a met target to the class.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    fn share_calibration(&mut self, id: JobId, scaler: &mut Scaler, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let (tuning, known) = (scaler.controller.proven(), job.sizes.calibration);
        if scaler.next_learning <= ctx.now
            && scaler.controller.missed_for() == Some(0.0)
            && scaler.need.load > 0.0
        {
            scaler.next_learning = ctx.now + LEARNING_INTERVAL;
            // A knee in requests means nothing without its cost.
            let knee = tuning.knee.filter(|_| !scaler.controller.counts_requests());
            let values = [
                (SizeColumn::Need, Some(scaler.need.cores)),
                (SizeColumn::Knee, knee),
            ];
            self.targets
                .measured
                .extend(values.into_iter().filter_map(|(column, value)| {
                    Some((job.spec.class_name(), column, libm::log(value?)))
                }));
        }
        let next = Calibration {
            version: (job.term, known.version.1.wrapping_add(1)),
            margin: (1e3 * tuning.margin) as u32,
            cost_us: (1e6 * tuning.cost.unwrap_or(0.0)) as u64,
            ..calibration_with_knee(tuning.knee)
        };
        let pairs = [
            (known.margin.into(), next.margin.into()),
            (known.knee.into(), next.knee.into()),
            (known.cost_us, next.cost_us),
        ];
        if scaler.next_replication <= ctx.now
            && pairs
                .iter()
                .any(|(old, new): &(u64, u64)| old.abs_diff(*new) > old / 10)
        {
            (job.sizes.calibration, scaler.next_replication) = (next, ctx.now + MINUTE);
            ctx.fx.saves.extend(saved::save_sizing(job).map(Save::lazy));
            self.replication.broadcast_state(job, None, ctx.me);
        }
    }
}
