//! The reports about a job's placements, as rates.

use std::time::Duration;

use starling_placement::Resources;
use starling_placement::sizing::{RequestCounts, cores};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::sizing::{SizingMessage, UsageReport};
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

use crate::context::Ctx;
use crate::job::{Job, Task};
use crate::sizing::report_interval;

/// A placement counts as silent when this many reports in a row are missing.
const MISSED_REPORTS: u32 = 3;
/// Rates are computed over at least this many seconds.
const MIN_SPAN: f64 = 0.5;

/// The activity of a placement, per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    /// CPU use in cores.
    pub(super) used: f64,
    pub(super) arrived: f64,
    pub(super) done: f64,
    pub(super) slow: f64,
    pub(super) errors: f64,
    /// Connections through a service proxy, and untimed requests.
    pub(super) connections: f64,
    pub(super) progress: f64,
    pub(super) io_bytes: f64,
}

/// The counters of a report: its time, the CPU time, the progress, the bytes and the traffic.
type Counters = (Time, u64, u64, u64, RequestCounts);

const fn counters(report: &UsageReport) -> Counters {
    (
        report.at,
        report.cpu_ms,
        report.progress,
        report.io_bytes,
        report.counts,
    )
}

/// The owner's view of one placement.
#[derive(Debug)]
pub(super) struct Meter {
    pub(super) node: NodeId,
    pub(super) report: UsageReport,
    /// When the last new reading arrived.
    pub(super) heard: Time,
    /// The counters from which the next rates are computed.
    base: Counters,
    /// `None` while the placement is silent, or has reported only once.
    pub(super) rates: Option<Rates>,
    /// The sequence number and the size of a request that the host has not confirmed.
    request: Option<(u64, Resources)>,
}

impl Meter {
    pub(super) const fn is_fresh(&self) -> bool {
        self.rates.is_some()
    }

    /// The size that the placement has or is about to have.
    pub(super) fn size(&self) -> Resources {
        self.request.map_or(self.report.size, |(_, size)| size)
    }

    /// The CPU by which it could grow beyond that, in millicores.
    pub(super) fn spare(&self) -> u32 {
        self.report
            .size
            .cpu
            .saturating_add(self.report.spare)
            .saturating_sub(self.size().cpu)
    }

    /// The cores of its reservation that it can get. Load outside the cluster may take the rest.
    pub(super) fn obtainable(&self) -> f64 {
        cores(self.report.size.cpu) / (1.0 + f64::from(self.report.delay) / 1e3)
    }

    /// The size that counts towards a quota: growth from its request, a reduction from its confirmation.
    fn charged(&self) -> Resources {
        self.report.size.plus(&self.size().minus(&self.report.size))
    }

    /// Computes the rates since the last call. Returns whether there was a new reading.
    #[allow(clippy::cast_precision_loss)]
    fn advance(&mut self) -> bool {
        let ((at, cpu_ms, progress, io_bytes, counts), report) = (self.base, &self.report);
        let seconds = report.at.since(at).as_secs_f64();
        // The first report may precede the first reading, and the clock of a restarted host may have been set back.
        let is_first = at == Time::ZERO || report.at < at;
        if seconds >= MIN_SPAN && !is_first {
            let (counts, rate) = (report.counts.since(counts), |count: u64| {
                count as f64 / seconds
            });
            self.rates = Some(Rates {
                used: rate(report.cpu_ms.saturating_sub(cpu_ms)) / 1e3,
                arrived: rate(counts.arrived),
                done: rate(counts.done),
                slow: rate(counts.slow),
                errors: rate(counts.errors),
                connections: rate(counts.connections.saturating_add(counts.untimed)),
                progress: rate(report.progress.saturating_sub(progress)) / 1e3,
                io_bytes: rate(report.io_bytes.saturating_sub(io_bytes)),
            });
        } else if !is_first {
            return false;
        }
        self.base = counters(report);
        !is_first
    }
}

/// The placements that have recently been reported, by index and epoch. They include replicas that are being replaced.
#[derive(Debug, Default)]
pub(super) struct Meters {
    all: SortedMap<(u32, Epoch), Meter>,
    requests: u32,
}

impl Meters {
    /// Records a report unless it is delayed. Returns the size that counts towards the project's quota.
    pub(super) fn add(
        &mut self,
        from: NodeId,
        report: UsageReport,
        job: &Job,
        now: Time,
    ) -> Option<Resources> {
        let key = (report.index, report.epoch);
        if !self.all.contains_key(&key) {
            if report.index >= job.len() || self.all.len() > 4 * job.tasks.len() {
                return None;
            }
            let meter = Meter {
                node: from,
                base: counters(&report),
                report: report.clone(),
                heard: now,
                rates: None,
                request: None,
            };
            self.all.insert(key, meter);
        }
        let meter = self.all.get_mut(&key).filter(|meter| meter.node == from)?;
        let is_older = (report.at, report.seq) < (meter.report.at, meter.report.seq);
        if is_older && now < meter.heard + timeout(job) {
            return None;
        }
        if meter.base.0 == Time::ZERO {
            meter.base = counters(&report);
        }
        meter.request.take_if(|(seq, _)| *seq <= report.seq);
        // A host whose sensors have stopped repeats its last reading.
        if report.at != meter.report.at {
            meter.heard = now;
        }
        meter.report = report;
        Some(meter.charged())
    }

    /// Computes the rates of the last period, and forgets the placements that have ended.
    pub(super) fn advance(&mut self, job: &mut Job, now: Time) {
        let (timeout, tasks) = (timeout(job), &job.tasks);
        let is_current = |(index, epoch): &(u32, Epoch)| {
            tasks
                .get(*index as usize)
                .is_some_and(|task| task.state.is_placed() && task.epoch == *epoch)
        };
        self.all.retain(|key, meter| {
            let is_silent = meter.heard + timeout <= now;
            // The last rates stand in for a late report, unless the placement may have ended.
            if !meter.advance() && (is_silent || !is_current(key)) {
                meter.rates = None;
            }
            !is_silent || is_current(key)
        });
        job.sizes
            .placements
            .retain(|key, _| is_current(key) || self.all.contains_key(key));
    }

    /// The meter of a task's current placement.
    pub(super) fn current(&self, index: u32, task: &Task) -> Option<&Meter> {
        self.all
            .get(&(index, task.epoch))
            .filter(|meter| task.state.is_placed() && task.node == Some(meter.node))
    }

    /// The placements with known rates, each with its index and epoch.
    pub(super) fn active(&self) -> impl Iterator<Item = ((u32, Epoch), &Meter, Rates)> {
        self.all
            .iter()
            .filter_map(|(key, meter)| Some((*key, meter, meter.rates?)))
    }

    /// The CPU use in millicores, and the requests or else the units of progress per second.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    pub(super) fn totals(&self) -> (u32, f64) {
        let sum =
            |of: fn(Rates) -> f64| self.active().fold(0.0, |sum, (.., rates)| sum + of(rates));
        let requests = sum(|it| it.arrived);
        (
            (1e3 * sum(|it| it.used)) as u32,
            if requests > 0.0 {
                requests
            } else {
                sum(|it| it.progress)
            },
        )
    }

    /// The nodes whose traffic is known.
    pub(super) fn sources(&self) -> SortedSet<NodeId> {
        self.active()
            .flat_map(|(_, meter, _)| &meter.report.sources)
            .copied()
            .collect()
    }

    /// Requests another size for a task's current placement. [`Meters::repeat_requests`] sends the request.
    pub(super) fn request(&mut self, job: &mut Job, index: u32, size: Resources) {
        let Some(key) = job.task(index).map(|task| (index, task.epoch)) else {
            return;
        };
        if let Some(meter) = self.all.get_mut(&key) {
            self.requests = self.requests.wrapping_add(1);
            // An earlier request may still take effect.
            let charged = meter.charged();
            meter.request = Some(((u64::from(job.term) << 32) | u64::from(self.requests), size));
            job.sizes
                .placements
                .insert(key, charged.plus(&size.minus(&charged)));
        }
    }

    /// Sends the requests that are not confirmed.
    pub(super) fn repeat_requests(&self, job: JobId, ctx: &mut Ctx<'_>) {
        for (&(index, epoch), meter) in &self.all {
            if let Some((seq, size)) = meter.request.filter(|_| ctx.is_alive(&meter.node)) {
                ctx.send(
                    meter.node,
                    SizingMessage::Resize {
                        task: TaskId { job, index },
                        epoch,
                        seq,
                        size,
                    }
                    .into(),
                );
            }
        }
    }
}

fn timeout(job: &Job) -> Duration {
    report_interval(&job.spec.sizing) * MISSED_REPORTS
}
