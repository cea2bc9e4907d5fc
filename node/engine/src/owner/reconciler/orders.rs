//! Commands for services without a declaration. A command names one job ID, but the other side of a partition may have
//! replaced that version. So the table stores the command under the ID of the service's first version.

use std::time::Duration;

use starling_wire::declared::{Entry, Orders, Transition};
use starling_wire::{JobId, JobSpec, Scale, Time};

use super::is_holder;
use crate::context::Ctx;
use crate::input::{Command, Target};
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::workloads::cluster_date;
use crate::replicas::{is_service, is_start};

/// The unit of [`scale_version`]. After 13 years the versions only count the changes.
const SCALE_UNIT: Duration = Duration::from_millis(100);
/// The versions that remain for counting then.
const SPARE_VERSIONS: u32 = 1 << 24;

/// The version of a count that a user has set at `date`. It grows with time, so that owners without the table also keep
/// the later count.
pub(in crate::owner) fn scale_version(job: &Job, date: Time) -> u32 {
    let units = date
        .since(job.submitted)
        .as_micros()
        .div_ceil(SCALE_UNIT.as_micros());
    u32::try_from(units)
        .unwrap_or(u32::MAX)
        .min(u32::MAX - SPARE_VERSIONS)
}

impl Owner {
    /// Whether a job has the count of the version that it was started or restarted from.
    fn inherits_count(&self, job: &Job) -> bool {
        job.first_version.is_some()
            && job.scale.is_original()
            && (job.spec.replaces.is_none() || self.restarted(&job.spec).is_some())
    }

    /// The job whose tasks an update only restarts.
    fn restarted(&self, spec: &JobSpec) -> Option<&Job> {
        self.jobs
            .get(&spec.replaces?)
            .filter(|old| !old.is_updating() && old.spec.transition_to(spec) == Transition::Keep)
    }

    /// The unfinished update that another one undoes, so that it only restarts the version before.
    fn reverted(&self, spec: &JobSpec) -> Option<&Job> {
        let update = self
            .jobs
            .get(&spec.replaces?)
            .filter(|it| it.is_updating())?;
        let old = self.jobs.get(&update.spec.replaces?)?;
        (old.spec.transition_to(spec) == Transition::Keep && old.wanted() != spec.count)
            .then_some(update)
    }

    pub(in crate::owner) fn takes_orders(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        is_service(&job.spec)
            && !job.spec.batch.needs_host()
            && !self.is_declared(&job.spec)
            && is_holder(&ctx.me, ctx.gossip)
    }

    /// The row that a command writes if it succeeds.
    pub(crate) fn orders_for(&self, command: &Command, ctx: &Ctx<'_>) -> Option<Orders> {
        let (id, count) = match command {
            Command::Stop(Target::Job(id)) | Command::Start(id) => (id, None),
            Command::Scale { job, count } => (job, Some(*count)),
            Command::Submit(spec) => match self.restarted(spec) {
                Some(old) => (&old.id, Some(spec.count).filter(|it| *it != old.wanted())),
                None => (&self.reverted(spec)?.id, Some(spec.count)),
            },
            Command::CancelUpdate(id) => {
                // The row may have the update's count.
                let update = self.jobs.get(id).filter(|it| it.is_updating())?;
                let before = self.jobs.get(&update.spec.replaces?)?.wanted();
                (id, Some((before != update.wanted()).then_some(before)?))
            }
            _ => return None,
        };
        let job = self
            .jobs
            .get(id)
            .filter(|job| self.takes_orders(job, ctx))?;
        // A user may stop a version that is on its way out.
        let is_outdated =
            job.is_rolled_back() || (job.state == JobState::Active && self.is_replaced(*id));
        let at = self.after_commands(job, ctx);
        let inherited = match command {
            Command::Start(_) | Command::Submit(_) if !self.inherits_count(job) => {
                (job.submitted + SCALE_UNIT * job.scale.version, job.wanted())
            }
            _ => (Time::ZERO, 0),
        };
        (!is_outdated).then(|| Orders {
            service: job.service(),
            stopped: if matches!(command, Command::Stop(_) | Command::Start(_)) {
                at
            } else {
                Time::ZERO
            },
            scaled: count.map_or(inherited, |count| (at, count)),
        })
    }

    /// The present date, but later than a version and the commands for its service, however the clocks differ.
    pub(in crate::owner) fn after_commands(&self, job: &Job, ctx: &Ctx<'_>) -> Time {
        let orders = self.declarations().orders(job.service());
        let last = orders.map_or(job.submitted, |it| it.last().max(job.submitted));
        // Two owners must not choose the same time, or both of their starts would be the last.
        let rank = job.owners.iter().filter(|it| **it < ctx.me).count() as u64;
        cluster_date(ctx).max(last + Duration::from_micros(1)) + Duration::from_micros(rank)
    }

    pub(crate) fn record_orders(&mut self, orders: Orders, ctx: &mut Ctx<'_>) {
        self.reconciler.write(vec![Entry::Orders(orders)], ctx);
        self.push_declarations(ctx);
    }

    /// Applies the commands that have missed local versions. Any owner does so, because the acting one may lack the table.
    pub(super) fn follow_orders(&mut self, ctx: &mut Ctx<'_>) {
        let active = self
            .jobs
            .values()
            .filter(|job| job.state == JobState::Active && self.takes_orders(job, ctx));
        let ordered =
            active.filter_map(|job| Some((job.id, self.declarations().orders(job.service())?)));
        for (id, orders) in ordered.collect::<Vec<_>>() {
            self.apply_orders(id, orders, ctx);
        }
        self.stop_repeated_starts(ctx);
    }

    /// Keeps the last of the jobs that start one stopped service. Starts that 0.3.0 has stored have no row.
    fn stop_repeated_starts(&mut self, ctx: &mut Ctx<'_>) {
        let starts = self.jobs.values().filter(|job| {
            job.state == JobState::Active && is_start(&job.spec) && self.takes_orders(job, ctx)
        });
        let mut starts: Vec<_> = starts
            .map(|job| {
                (
                    (&job.spec.key, &job.spec.project, &job.spec.name),
                    job.submitted,
                    job.id,
                )
            })
            .collect();
        starts.sort_unstable();
        let earlier = starts
            .windows(2)
            .filter(|pair| pair[0].0 == pair[1].0)
            .map(|pair| pair[0].2);
        for id in earlier.collect::<Vec<_>>() {
            // It is active, so the stop is not refused.
            let _ = self.stop_alone(Target::Job(id), ctx);
        }
    }

    fn apply_orders(&mut self, id: JobId, orders: Orders, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let scale = Scale {
            version: scale_version(job, orders.scaled.0)
                .max((self.inherits_count(job) && orders.scaled.1 > 0).into()),
            count: orders.scaled.1,
        };
        let is_scalable = job.spec.sizing.is_default()
            && !job.spec.sharing.each_node
            && !job.is_updating()
            && !job.is_rolled_back()
            && !self.is_replaced(id);
        if job.submitted < orders.stopped {
            // It is active, so the stop is not refused.
            let _ = self.stop_alone(Target::Job(id), ctx);
        } else if is_scalable && scale.version > job.scale.version && scale.count != job.wanted() {
            self.replication.broadcast_state(job, None, ctx.me);
            self.rescale(id, scale, ctx);
        }
    }
}
