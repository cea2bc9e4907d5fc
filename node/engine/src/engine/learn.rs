//! Learning class profiles. Local measurements go into the table of observations, and changed cells from any node
//! update the estimates that placement uses.

mod input;

use std::time::Duration;

use starling_placement::learn::{Colocation, Pair, PlatformId};
use starling_placement::{ClassId, Classes as _, Column, Excess, Learned, RESOURCES};
use starling_sorted::SortedSet;
use starling_wire::observation::{PER_MB_PREFIX, STALLS_PREFIX, column_name, column_of};
use starling_wire::pairs::{PAIRS, PairColumn};
use starling_wire::{Time, labels};

use super::Engine;
use crate::effect::Effects;
use crate::host::{Conditions, IO, Measured};
use crate::owner::Predictions;

/// Number of runs of a class that must be known before a run under contention shows its sensitivity.
const MIN_BASELINE_RUNS: f64 = 3.0;
/// Number of agreeing measurements per resource after which the load of a class counts as known.
const SETTLED_COUNT: f64 = 4.0;
/// Measurements agree if they differ by less than this tolerance, absolute plus relative.
const TOLERANCE: f64 = 0.1;
/// Maximum logarithmic slowdown (about 1.5x) at which a run still refines a known uncontended run time.
const MAX_LOG_SLOWDOWN: f64 = 0.4;
/// Weight of CPU wait in that slowdown. It is measured and not estimated, so up to 5x is accepted.
const MEASURED_SHARE: f64 = 0.25;
/// Disk wait is measured only for the whole machine. If other tasks ran and the I/O excess was above this, the run does
/// not refine a known uncontended run time.
const DISKS_SHARED: f64 = 0.1;
/// Maximum excess that the sensors can measure. A larger change means that several tasks started or exited together.
const MAX_EXCESS: f64 = 16.0;
/// Minimum estimate for which run times are imputed. A shorter one may be the time per unit of a class that reports
/// progress, whose task is still starting.
const MIN_IMPUTED_SECONDS: f64 = 10.0;
/// A task is overdue when it has run for this multiple of its predicted time.
const OVERDUE_MARGIN: f64 = 1.2;
/// The run time that is recorded for an overdue task, as a multiple of its elapsed time.
const IMPUTED_FACTOR: f64 = 2.0;

/// The class of the computation with which each machine is calibrated.
const CALIBRATION: &str = "starling:calibration";
/// Interval at which a calibration is published again, so that it does not expire.
const CALIBRATION_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Number of members that are searched for another platform.
const MAX_COMPARED: usize = 64;
/// Microseconds per hour.
const HOUR: u64 = 3_600_000_000;
const HOURS: u64 = 24;

impl Engine {
    /// Publishes new measurements and applies changes in the table of observations. It is free while no task exits and
    /// no observation arrives.
    pub(super) fn learn(&mut self, now: Time, fx: &mut Effects) {
        for measured in self.host.take_measurements() {
            let (class, neighbours) = (&*measured.class, measured.neighbours.as_deref());
            if class.is_empty() || self.is_throttled() {
                continue;
            }
            match measured.what {
                Measured::Ran(_, met) | Measured::Running(_, met) if met.was_throttled => {}
                Measured::Ran(seconds, met) if seconds > 0.0 && seconds.is_finite() => {
                    self.learn_time(class, seconds, &met, neighbours, now);
                }
                Measured::Running(seconds, met) => {
                    // A task that reads its input may just have more of it.
                    if met.input.is_none() && self.is_overdue(class, seconds, &met, neighbours) {
                        let imputed = IMPUTED_FACTOR * seconds;
                        self.learn_time(class, imputed, &met, neighbours, now);
                    }
                }
                Measured::Failed(suspects) => self.learn_failure(class, &suspects, now),
                Measured::Ran(..) => {}
                Measured::Stalled(victim, slowdown) => self.gossip.measured(
                    now,
                    class,
                    &format!("{STALLS_PREFIX}{victim}"),
                    libm::log(slowdown),
                ),
                Measured::Exerted(excess) => {
                    let all: Vec<_> = excess.into_iter().enumerate().collect();
                    self.learn_exerted(class, &all, now);
                }
                Measured::Used {
                    threads,
                    spares_disks,
                } => {
                    self.learn_threads(class, threads, now);
                    if spares_disks {
                        self.learn_exerted(class, &[(IO, 0.0)], now);
                    }
                }
            }
        }
        let date = self.gossip.date();
        let (mut changed, mut timed) = (false, SortedSet::new());
        let cells = self.gossip.take_changed_cells();
        for (class, column) in cells.into_iter().chain(self.aged(date)) {
            changed = true;
            if column == PAIRS {
                let cells = self.gossip.observations().pairs(&class, date);
                self.knowledge
                    .learned
                    .learn_pairs(ClassId::of(&class), cells);
            }
            if column.starts_with(PER_MB_PREFIX)
                || matches!(column_of(&column), Some(Column::Platform(_)))
            {
                timed.insert(class.clone());
            }
            if let Some(victim) = column.strip_prefix(STALLS_PREFIX) {
                let known = self.cell(&class, &column).map(|it| it.0);
                self.knowledge
                    .learned
                    .learn_stall(ClassId::of(&class), ClassId::of(victim), known);
            }
            let Some(at) = column_of(&column) else {
                continue;
            };
            let known = self.cell(&class, &column).map(|it| it.0);
            self.knowledge.learned.learn(ClassId::of(&class), at, known);
        }
        for class in timed {
            self.apply_inputs(&class);
        }
        if changed {
            // The new estimates may show that a slowdown limit is exceeded.
            let (_, host, mut ctx) = self.split(now, fx);
            host.check_slowdowns(&mut ctx);
        }
    }

    /// Publishes this machine's calibration as the run of a class, from which the model infers the speed of all others.
    /// A cluster with one platform does not need it.
    pub(super) fn learn_calibration(&mut self, time: Duration, now: Time) {
        let own = &self.gossip.my_fixed().platform;
        let is_mixed = || {
            self.gossip
                .members()
                .take(MAX_COMPARED)
                .filter_map(|it| it.fixed)
                .any(|it| it.platform != *own)
        };
        if now < self.knowledge.calibration_due
            || time.is_zero()
            || self.is_throttled()
            || !is_mixed()
        {
            return;
        }
        self.knowledge.calibration_due = now + CALIBRATION_INTERVAL;
        let column = column_name(Column::Platform(own));
        if self.gossip.known_values(CALIBRATION, &column) < SETTLED_COUNT {
            self.gossip
                .measured(now, CALIBRATION, &column, libm::log(time.as_secs_f64()));
        }
    }

    /// Whether this machine's CPU is throttled. Its measurements would misrepresent other machines of its platform.
    pub(super) fn is_throttled(&self) -> bool {
        let own = &self.gossip.my_fixed().labels;
        own.contains_key(labels::CPU_THROTTLED)
    }

    /// The cells whose age is due to be recomputed, so that estimates without new measurements decay. Classes are
    /// spread over the hours: each is visited once a day, and no hour has much work.
    fn aged(&mut self, date: Time) -> Vec<(String, String)> {
        let hour = date.as_micros() / HOUR;
        if std::mem::replace(&mut self.knowledge.aged, hour) == hour {
            return Vec::new();
        }
        let table = self.gossip.observations();
        let due = table
            .classes()
            .filter(|class| u64::from(ClassId::of(class).0) % HOURS == hour % HOURS);
        let cells = due.flat_map(|class| {
            let columns = table.columns(class);
            columns.map(|column| (class.to_owned(), column.to_owned()))
        });
        cells.collect()
    }

    /// Records the pressure that a task added to its host. Once several measurements agree, further ones are omitted to
    /// save gossip bandwidth.
    fn learn_exerted(&mut self, class: &str, excess: &[(usize, f64)], now: Time) {
        let profile = self.knowledge.learned.profile(ClassId::of(class));
        #[allow(clippy::cast_precision_loss)]
        let enough = SETTLED_COUNT * RESOURCES.len() as f64;
        for &(resource, excess) in excess {
            let known = profile.exerts[resource].mean;
            let agrees = (excess - known).abs() < TOLERANCE * (1.0 + known);
            let settled = profile.exerted >= enough && agrees;
            if excess.abs() <= MAX_EXCESS && !settled {
                let column = column_name(Column::Exerts { resource });
                self.gossip.measured(now, class, &column, excess);
            }
        }
    }

    /// Records how many of a task's threads are runnable at a time, unless that matches a settled estimate.
    fn learn_threads(&mut self, class: &str, threads: f64, now: Time) {
        let column = column_name(Column::Threads);
        let table = self.gossip.observations();
        let known = table.summary(class, &column, self.gossip.date());
        let settled = known.is_some_and(|known| {
            known.count >= SETTLED_COUNT
                && (threads - known.mean).abs() < TOLERANCE * (1.0 + known.mean)
        });
        if !settled {
            self.gossip.measured(now, class, &column, threads);
        }
    }

    /// Whether a task has clearly run for longer than its class should under these conditions.
    fn is_overdue(
        &self,
        class: &str,
        seconds: f64,
        met: &Conditions,
        neighbours: Option<&[(ClassId, f64)]>,
    ) -> bool {
        let (learned, id) = (&self.knowledge.learned, ClassId::of(class));
        let platform = &self.gossip.my_fixed().platform;
        let alone = learned.speed(id, platform).and_then(|speed| speed.seconds);
        let (Some(alone), Some(neighbours)) = (alone, neighbours) else {
            return false;
        };
        let tasks = Colocation::new(learned, 0.0, neighbours.iter().copied());
        let slowdown = libm::exp(tasks.on(platform).newcomer(id).mean);
        let waited = met.cpu.map_or(1.0, |cpu| cpu.slowdown);
        alone >= MIN_IMPUTED_SECONDS && seconds > OVERDUE_MARGIN * alone * slowdown * waited
    }

    /// Records the duration of a task, or of one unit of its work.
    fn learn_time(
        &mut self,
        class: &str,
        seconds: f64,
        met: &Conditions,
        neighbours: Option<&[(ClassId, f64)]>,
        now: Time,
    ) {
        let typical = seconds / libm::exp(self.input_excess(class, met).unwrap_or(0.0));
        // The typical input changes with each of the first runs, which would make pairs differ.
        let is_comparable = met.input.is_none()
            || self.knowledge.learned.timed(ClassId::of(class)) >= MIN_BASELINE_RUNS - 0.5;
        let by_pairs = neighbours
            .filter(|_| is_comparable)
            .and_then(|it| self.learn_pairs(class, typical, met, it, now));
        self.learn_run(class, seconds, met, by_pairs, now);
    }

    /// Records a run next to known neighbours. Returns the logarithm of the slowdown that they are estimated to have
    /// caused, if the class has been measured next to any.
    fn learn_pairs(
        &mut self,
        class: &str,
        seconds: f64,
        met: &Conditions,
        neighbours: &[(ClassId, f64)],
        now: Time,
    ) -> Option<f64> {
        let (learned, id) = (&self.knowledge.learned, ClassId::of(class));
        // CPU sharing is computed from thread counts, so the wait must not be part of a pair's value.
        let hides_cpu_wait = met.cpu.is_none() && learned.profile(id).counted > 0.0;
        let had_external_load = neighbours.is_empty() && !met.alone;
        if hides_cpu_wait || had_external_load {
            return None;
        }
        let log = libm::log(seconds / met.cpu.map_or(1.0, |cpu| cpu.slowdown));
        let found = learned.attribute(id, &self.gossip.my_fixed().platform, neighbours, log);
        for (pair, value) in found.values {
            self.gossip
                .measured_pair(now, class, PairColumn::Time(pair), value);
        }
        found.slowdown
    }

    /// Records that a task ran out of memory next to the suspected classes, or alone if there are none.
    fn learn_failure(&mut self, class: &str, suspects: &[ClassId], now: Time) {
        let platform = PlatformId::of(&self.gossip.my_fixed().platform);
        let alone = suspects.is_empty().then_some(None);
        for neighbour in suspects.iter().copied().map(Some).chain(alone) {
            let column = PairColumn::Failure(Pair::new(platform, neighbour));
            self.gossip.measured_pair(now, class, column, 0.0);
        }
    }

    /// Learns a class's uncontended run time by subtracting the measured CPU wait and the estimated slowdown from other
    /// resources. A run under contention also gives the sensitivity, relative to the estimated uncontended time. Each
    /// estimate corrects the other as runs accumulate (backfitting), because a busy cluster is never quiet enough to
    /// measure them separately. `by_pairs` is the pair model's estimate of the slowdown, which takes precedence.
    fn learn_run(
        &mut self,
        class: &str,
        seconds: f64,
        met: &Conditions,
        by_pairs: Option<f64>,
        now: Time,
    ) {
        let (learned, id) = (&self.knowledge.learned, ClassId::of(class));
        let profile = learned.profile(id);
        let own = profile.excess();
        let mut pressure = Excess::default();
        if met.alone {
            // The task ran alone, so it caused all of the disk wait.
            self.learn_exerted(class, &[(IO, met.excess[IO])], now);
        } else {
            // The class's own load does not count as contention.
            pressure = std::array::from_fn(|at| (met.excess[at] - own[at]).max(0.0));
            if profile.exerted <= 0.0 {
                // Its own disk wait cannot be distinguished from that of other tasks.
                pressure[IO] = 0.0;
            }
        }
        let learned = &self.knowledge.learned;
        let mut log = libm::log(seconds);
        if let Some(cpu) = met.cpu {
            log -= libm::log(cpu.slowdown);
            pressure[0] = 0.0;
        }
        let platform = &self.gossip.my_fixed().platform;
        let suffered = by_pairs.unwrap_or_else(|| profile.slowdown(&pressure).mean);
        let alone = learned.estimate(id, platform);
        let per_mb = input::log_input(met)
            .map(|input| (format!("{PER_MB_PREFIX}{platform}"), log - suffered - input));
        let platform = column_name(Column::Platform(platform));
        let is_known_here = self.gossip.known_values(class, &platform) >= MIN_BASELINE_RUNS;
        let alone = alone.filter(|_| is_known_here || learned.timed(id) >= MIN_BASELINE_RUNS);
        let mut values = Vec::new();
        // The larger the correction, the less certain the result.
        let slowed = MEASURED_SHARE * (libm::log(seconds) - log) + suffered;
        let disks_shared = !met.alone && met.excess[IO] > DISKS_SHARED;
        if (slowed < MAX_LOG_SLOWDOWN && !disks_shared) || !is_known_here {
            values.push((platform, log - suffered));
            values.extend(per_mb);
        }
        if let Some((column, alone)) = Column::pressed(&pressure).zip(alone) {
            let log = profile.suffered(
                &pressure,
                log - self.input_excess(class, met).unwrap_or(0.0) - alone.mean,
            );
            values.push((column_name(column), log));
        }
        for (column, value) in values {
            self.gossip.measured(now, class, &column, value);
        }
    }

    /// The accuracy of this node's predictions.
    pub const fn predictions(&self) -> Predictions {
        self.owner.predictions()
    }

    /// The class profiles learned from local and remote measurements.
    pub const fn learned(&self) -> &Learned {
        &self.knowledge.learned
    }
}
