//! The pair model: the run time of a class next to one task of another class, on one platform.
//!
//! A cell holds the logarithm of that time and not a slowdown, because the time alone is itself an estimate. The resource
//! model ([`contention`](super::contention)) is the prior, and two regressions correct it. The first covers all classes,
//! and finds what each neighbour does to any class. The second covers the cells of one class, and finds how that class
//! differs. A cell that was never measured is thus inferred from the class's other neighbours and from the neighbour's
//! other classes.

mod effects;

#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use starling_sorted::{Order as _, SortedMap};

use super::contention::ContentionModel;
use super::model::Estimate;
use crate::classes::ClassId;
use effects::Term;

/// Maximum number of cells per class.
pub const MAX_PAIRS: usize = 64;
/// Maximum number of classes. The least recently updated one is evicted.
const MAX_CLASSES: usize = 256;
/// Number of backfitting passes.
const SWEEPS: usize = 12;
/// Prior standard deviation of the logarithm of one measurement, and its weight in measurements.
const NOISE: (f64, f64) = (0.15, 2.0);
/// Standard deviation that remains in a cell regardless of its count.
const CELL_NOISE: f64 = 0.03;
/// Prior standard deviations of effects on the logarithm of a slowdown: of having any neighbour, of one class in either
/// role, and of a platform or a combination.
const GENERAL: f64 = 0.3;
const CLASS: f64 = 0.15;
const DETAIL: f64 = 0.1;
/// Prior standard deviation of the fraction by which an estimated slowdown is corrected.
const SCALE: f64 = 0.3;
/// Prior standard deviations of the correction of a class's run time alone: on all platforms, and on each.
const LEVEL: (f64, f64) = (0.1, 0.2);
/// Prior standard deviation of a quantity that only the measurements determine.
const FREE: f64 = 30.0;
/// Variance of the logarithm of a run time alone that is only known from runs next to other tasks.
const UNMEASURED_BASELINE: f64 = 0.02;
/// Number of successful runs that are assumed: for a measured pair, and among the cells from which a risk is inferred.
const RISK_PRIOR: (f64, f64) = (0.25, 1.0);

/// Compact platform ID. Two platforms may collide, which only costs accuracy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlatformId(pub u16);

impl PlatformId {
    /// Hashes a platform name.
    pub fn of(name: &str) -> Self {
        Self(ClassId::of(name).0)
    }
}

/// The condition under which a class was measured: a platform and a neighbour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    /// The platform.
    pub platform: PlatformId,
    /// The class of the one other task on the machine. `None` if the task ran alone.
    pub neighbour: Option<ClassId>,
}

impl Pair {
    /// Creates a pair.
    pub const fn new(platform: PlatformId, neighbour: Option<ClassId>) -> Self {
        Self {
            platform,
            neighbour,
        }
    }

    fn platform_group(self) -> u32 {
        self.platform.0.into()
    }

    fn neighbour_group(self) -> u32 {
        self.neighbour.unwrap_or_default().0.into()
    }

    fn group(self) -> u32 {
        self.platform_group() << 16 | self.neighbour_group()
    }

    /// 1 with a neighbour, 0 without.
    fn shared(self) -> f64 {
        f64::from(u8::from(self.neighbour.is_some()))
    }
}

/// The measurements of a class under one condition.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PairCell {
    /// The condition.
    pub pair: Pair,
    /// Mean logarithm of the seconds per task or per unit of work, excluding time spent waiting for a CPU.
    pub mean: f64,
    /// Variance of the values.
    pub variance: f64,
    /// Number of values. 0 if the class only failed.
    pub count: f64,
    /// Number of tasks that ran out of memory just after the condition began.
    pub failures: f64,
}

impl PairCell {
    /// Creates a cell without measurements.
    pub fn new(pair: Pair) -> Self {
        Self {
            pair,
            ..Self::default()
        }
    }

    fn is_usable(&self) -> bool {
        let amounts = [self.variance, self.count, self.failures];
        self.mean.is_finite() && amounts.iter().all(|it| it.is_finite() && *it >= 0.0)
    }
}

/// The cells of one class, ordered by pair.
#[derive(Clone, Debug, Default)]
struct Row {
    cells: Arc<[PairCell]>,
    has_failures: bool,
    used: u64,
}

impl Row {
    fn get(&self, pair: Pair) -> Option<&PairCell> {
        let at = self.cells.binary_search_by_key(&pair, |cell| cell.pair);
        self.cells.get(at.ok()?)
    }

    /// The cells with run times. A neighbour cannot make a task faster, so a time alone that is clearly longer than one
    /// next to a neighbour is outdated, and is omitted.
    fn timed(&self) -> impl Iterator<Item = &PairCell> {
        let noise = self.noise();
        let timed = self.cells.iter().filter(|cell| cell.count > 0.0);
        let all = timed.clone();
        timed.filter(move |cell| {
            let is_faster = |other: &PairCell| {
                let at_most = other.mean + 2.0 * libm::sqrt(error(other, noise));
                other.pair.platform == cell.pair.platform && at_most < cell.mean
            };
            cell.pair.neighbour.is_some() || !all.clone().any(is_faster)
        })
    }

    /// The variance of one measurement, pooled over all cells.
    fn noise(&self) -> f64 {
        let (mut sum, mut weight) = (NOISE.0 * NOISE.0 * NOISE.1, NOISE.1);
        for cell in self.cells.iter().filter(|cell| cell.count > 1.0) {
            sum += cell.variance * cell.count;
            weight += cell.count - 1.0;
        }
        sum / weight
    }

    /// Whether failures on a platform can be blamed on neighbours. They cannot if the class also fails alone.
    fn blames_neighbours(&self, platform: PlatformId) -> bool {
        let alone = || self.get(Pair::new(platform, None));
        self.has_failures && alone().is_none_or(|alone| alone.failures <= 0.0)
    }
}

/// The prior variance of the part of a cell that no term explains.
fn own_variance(pair: Pair) -> f64 {
    pair.shared() * DETAIL * DETAIL
}

/// The variance of a cell's mean.
fn error(cell: &PairCell, noise: f64) -> f64 {
    CELL_NOISE * CELL_NOISE + noise / cell.count
}

/// The effects that all classes share.
#[derive(Debug)]
struct Shared {
    /// Correction of the resource model's estimate, as a fraction of it.
    scale: f64,
    general: f64,
    platforms: Term,
    neighbours: Term,
    pairs: Term,
    /// A latent factor of each neighbour. Neighbours with similar factors have similar effects on a class.
    kinds: Term,
}

impl Shared {
    fn fit(rows: &[(ClassId, Row)], resources: &ContentionModel) -> Self {
        let (mut cells, mut weights, mut residuals) = (Vec::new(), Vec::new(), Vec::new());
        for (class, row) in rows {
            let noise = row.noise();
            for cell in row.timed() {
                let prior = by_resources(resources, *class, cell.pair);
                cells.push((u32::from(class.0), cell.pair, prior));
                weights.push(1.0 / (own_variance(cell.pair) + error(cell, noise)));
                residuals.push(cell.mean - prior);
            }
        }
        let term = |deviation, sample: &dyn Fn(u32, Pair, f64) -> (u32, f64)| {
            Term::new(deviation, cells.iter().map(|(a, b, c)| sample(*a, *b, *c)))
        };
        let here = |class: u32, pair: Pair| class << 16 | pair.platform_group();
        let mut terms = [
            term(FREE, &|class, pair, _| (here(class, pair), 1.0)),
            term(GENERAL, &|_, pair, _| (0, pair.shared())),
            term(SCALE, &|_, _, prior| (0, prior)),
            term(DETAIL, &|_, pair, _| (pair.platform_group(), pair.shared())),
            term(CLASS, &|_, pair, _| (pair.neighbour_group(), pair.shared())),
            term(DETAIL, &|_, pair, _| (pair.group(), pair.shared())),
            term(CLASS, &|class, pair, _| (class, pair.shared())),
            term(DETAIL, &|class, pair, _| (here(class, pair), pair.shared())),
        ];
        // The factors start from a bit of the neighbour's hash, because zeros would stay zeros.
        let start = |pair: Pair| {
            pair.shared()
                * if pair.neighbour_group() & 1 == 0 {
                    1.0
                } else {
                    -1.0
                }
        };
        let mut responses = term(CLASS, &|class, pair, _| (here(class, pair), start(pair)));
        let mut kinds = term(1.0, &|_, pair, _| (pair.neighbour_group(), pair.shared()));
        for _ in 0..SWEEPS {
            for term in &mut terms {
                term.sweep(&weights, &mut residuals);
            }
            responses.sweep_product(&mut kinds, &weights, &mut residuals);
        }
        let [_, general, scale, platforms, neighbours, pairs, ..] = terms;
        Self {
            scale: scale.get(0).mean,
            general: general.get(0).mean,
            platforms: platforms.fitted(),
            neighbours: neighbours.fitted(),
            pairs: pairs.fitted(),
            kinds: kinds.fitted(),
        }
    }

    /// Logarithm of the slowdown of an average class, given the resource model's estimate `prior`.
    fn slowdown(&self, pair: Pair, prior: f64) -> Estimate {
        let effects = [
            self.platforms.get(pair.platform_group()),
            self.neighbours.get(pair.neighbour_group()),
            self.pairs.get(pair.group()),
        ];
        let mean = (1.0 + self.scale) * prior + self.general;
        Estimate {
            mean: pair.shared() * effects.iter().fold(mean, |sum, it| sum + it.mean),
            variance: pair.shared() * effects.iter().map(|it| it.variance).sum::<f64>(),
        }
    }

    fn kind(&self, pair: Pair) -> f64 {
        pair.shared() * self.kinds.get(pair.neighbour_group()).mean
    }
}

/// The resource model's logarithm of the slowdown of a class under a condition.
fn by_resources(resources: &ContentionModel, class: ClassId, pair: Pair) -> f64 {
    pair.neighbour.map_or(0.0, |neighbour| {
        let excess = resources.profile(neighbour).excess();
        resources.profile(class).slowdown(&excess).mean
    })
}

/// The differences between one class and the average class.
#[derive(Clone, Debug)]
pub(super) struct ClassFit {
    /// Corrections of the run time alone: on all platforms, and on each.
    level: f64,
    levels: Term,
    /// Corrections of the slowdown: a fraction of it, and a summand.
    scale: Estimate,
    general: Estimate,
    platforms: Term,
    neighbours: Term,
    /// The response to the neighbour's latent factor, by platform.
    responses: Term,
    /// The residual of each measured cell and the variance of its mean, ordered by pair.
    residuals: Vec<(Pair, Estimate)>,
    /// The variance of one measurement.
    pub(super) noise: f64,
}

impl ClassFit {
    /// The correction of the logarithm of the class's run time alone on a platform.
    pub(super) fn level(&self, platform: PlatformId) -> Estimate {
        let here = self.levels.get(platform.0.into());
        Estimate {
            mean: self.level + here.mean,
            ..here
        }
    }

    /// Whether the class was measured next to any neighbour.
    pub(super) fn has_neighbours(&self) -> bool {
        self.residuals
            .iter()
            .any(|(pair, _)| pair.neighbour.is_some())
    }

    fn residual(&self, pair: Pair) -> Option<Estimate> {
        let at = self
            .residuals
            .binary_search_by_key(&pair, |(pair, _)| *pair);
        Some(self.residuals[at.ok()?].1)
    }
}

/// The pair model's estimate for a class next to a neighbour.
#[derive(Clone, Copy, Debug)]
pub(super) struct PairEstimate {
    /// Logarithm of the slowdown.
    pub(super) slowdown: Estimate,
    /// The resource model's estimate of it when the shared effects were fitted.
    pub(super) prior: f64,
    /// The weight of the cell's own measurements, 0 to 1.
    pub(super) trust: f64,
    /// The variance of the slowdown's logarithm, including the error in the run time alone.
    pub(super) total_variance: f64,
    /// Whether either class was measured in its role. Otherwise the estimate is only the average of other pairs.
    pub(super) is_informed: bool,
}

/// The pair cells of all classes. As in [`Learned`](super::Learned), the shared effects are fitted to a snapshot on the
/// first query after it.
#[derive(Debug, Default)]
pub(super) struct PairModel {
    rows: SortedMap<ClassId, Row>,
    used: u64,
    snapshot: Vec<(ClassId, Row)>,
    resources: ContentionModel,
    shared: OnceLock<Shared>,
    /// Whether the snapshot has a cell with a neighbour.
    has_neighbours: bool,
}

impl PairModel {
    /// Replaces the cells of a class. Returns the class that was evicted, if any.
    pub(super) fn set(&mut self, class: ClassId, mut cells: Vec<PairCell>) -> Option<ClassId> {
        cells.retain(PairCell::is_usable);
        cells.truncate(MAX_PAIRS);
        cells.order_by_key(|cell| cell.pair);
        cells.dedup_by_key(|cell| cell.pair);
        self.rows.remove(&class);
        if cells.is_empty() {
            return None;
        }
        self.used += 1;
        let row = Row {
            has_failures: cells.iter().any(|cell| cell.failures > 0.0),
            cells: cells.into(),
            used: self.used,
        };
        self.rows.insert(class, row);
        let oldest = || self.rows.iter().min_by_key(|(_, row)| row.used);
        let evicted = *(self.rows.len() > MAX_CLASSES).then(oldest)??.0;
        self.rows.remove(&evicted);
        Some(evicted)
    }

    pub(super) fn classes(&self) -> impl ExactSizeIterator<Item = ClassId> {
        self.rows.keys().copied()
    }

    pub(super) fn cells(&self, class: ClassId) -> &[PairCell] {
        self.rows.get(&class).map_or(&[], |row| &row.cells)
    }

    pub(super) fn cell(&self, class: ClassId, pair: Pair) -> Option<&PairCell> {
        self.rows.get(&class)?.get(pair)
    }

    pub(super) const fn has_neighbours(&self) -> bool {
        self.has_neighbours
    }

    /// Takes a new snapshot of the cells and of the resource model.
    pub(super) fn refit(&mut self, resources: &ContentionModel) {
        self.snapshot = self
            .rows
            .iter()
            .map(|(class, row)| (*class, row.clone()))
            .collect();
        let mut cells = self.rows.values().flat_map(|row| row.cells.iter());
        self.has_neighbours = cells.any(|cell| cell.pair.neighbour.is_some());
        self.resources = match self.rows.is_empty() {
            true => ContentionModel::default(),
            false => resources.clone(),
        };
        self.shared = OnceLock::new();
    }

    fn shared(&self) -> &Shared {
        self.shared
            .get_or_init(|| Shared::fit(&self.snapshot, &self.resources))
    }

    /// Fits the cells of a class. `alone` estimates the logarithm of its run time on a platform without those cells.
    pub(super) fn fit(
        &self,
        class: ClassId,
        alone: impl Fn(PlatformId) -> Option<f64>,
    ) -> Option<ClassFit> {
        let row = self.rows.get(&class)?;
        let (shared, noise) = (self.shared(), row.noise());
        let (mut cells, mut weights, mut residuals) = (Vec::new(), Vec::new(), Vec::new());
        for cell in row.timed() {
            if let Some(alone) = alone(cell.pair.platform) {
                let prior = by_resources(&self.resources, class, cell.pair);
                let typical = shared.slowdown(cell.pair, prior).mean;
                cells.push((cell.pair, typical, error(cell, noise)));
                weights.push(1.0 / (own_variance(cell.pair) + error(cell, noise)));
                residuals.push(cell.mean - alone - typical);
            }
        }
        let term = |deviation, sample: &dyn Fn(Pair, f64) -> (u32, f64)| {
            Term::new(
                deviation,
                cells
                    .iter()
                    .map(|(pair, typical, _)| sample(*pair, *typical)),
            )
        };
        let mut terms = [
            term(LEVEL.0, &|_, _| (0, 1.0)),
            term(LEVEL.1, &|pair, _| (pair.platform_group(), 1.0)),
            term(SCALE, &|_, typical| (0, typical)),
            term(CLASS, &|pair, _| (0, pair.shared())),
            term(DETAIL, &|pair, _| (pair.platform_group(), pair.shared())),
            term(CLASS, &|pair, _| (pair.platform_group(), shared.kind(pair))),
            term(DETAIL, &|pair, _| (pair.neighbour_group(), pair.shared())),
        ];
        // A class has few cells, and its terms overlap more than the shared ones.
        for _ in 0..3 * SWEEPS {
            for term in &mut terms {
                term.sweep(&weights, &mut residuals);
            }
        }
        let [
            level,
            levels,
            scale,
            general,
            platforms,
            responses,
            neighbours,
        ] = terms.map(Term::fitted);
        let residuals = cells.iter().zip(residuals);
        Some(ClassFit {
            level: level.get(0).mean,
            levels,
            scale: scale.get(0),
            general: general.get(0),
            platforms,
            neighbours,
            responses,
            residuals: residuals
                .map(|(&(pair, _, variance), mean)| (pair, Estimate { mean, variance }))
                .collect(),
            noise,
        })
    }

    /// Estimates the slowdown of a class under a condition. `fit` is the class's own fit, if it has one.
    pub(super) fn estimate(
        &self,
        class: ClassId,
        fit: Option<&ClassFit>,
        pair: Pair,
    ) -> PairEstimate {
        let (shared, prior) = (self.shared(), by_resources(&self.resources, class, pair));
        let mut slowdown = shared.slowdown(pair, prior);
        slowdown.variance += own_variance(pair);
        let mut trust = 0.0;
        if let Some(fit) = fit {
            let effects = [
                (fit.scale, slowdown.mean),
                (fit.general, 1.0),
                (fit.platforms.get(pair.platform_group()), 1.0),
                (fit.responses.get(pair.platform_group()), shared.kind(pair)),
                (fit.neighbours.get(pair.neighbour_group()), 1.0),
            ];
            for (effect, factor) in effects {
                slowdown.mean += effect.mean * factor;
                slowdown.variance += effect.variance * factor * factor;
            }
            if let Some(residual) = fit.residual(pair) {
                let own = own_variance(pair);
                slowdown.mean += residual.mean * own / (own + residual.variance);
                trust = slowdown.variance / (slowdown.variance + residual.variance);
                slowdown.variance *= 1.0 - trust;
            }
        }
        slowdown.mean = slowdown.mean.max(0.0);
        let alone = fit.and_then(|fit| fit.residual(Pair::new(pair.platform, None)));
        PairEstimate {
            total_variance: slowdown.variance
                + trust * alone.map_or(UNMEASURED_BASELINE, |alone| alone.variance),
            is_informed: shared.neighbours.has(pair.neighbour_group())
                || fit.is_some_and(ClassFit::has_neighbours),
            slowdown,
            prior,
            trust,
        }
    }

    /// The probability that a task fails if tasks of the two classes share a machine of the platform.
    pub(super) fn risk(&self, one: ClassId, other: ClassId, platform: PlatformId) -> f64 {
        let sides = [(one, other), (other, one)].map(|(class, neighbour)| {
            Some((self.rows.get(&class)?, Pair::new(platform, Some(neighbour))))
        });
        let (mut failures, mut runs, mut inferred) = (0.0, 0.0, 0.0_f64);
        for (row, pair) in sides.into_iter().flatten() {
            let cell = row.get(pair).copied().unwrap_or_default();
            runs += cell.count;
            if row.blames_neighbours(platform) {
                failures += cell.failures;
                inferred = inferred.max(infer_risk(row, pair));
            }
        }
        if failures + runs > 0.0 {
            failures / (failures + runs + RISK_PRIOR.0)
        } else {
            inferred
        }
    }
}

/// The share of failing cells among those with the same platform, or among those with the same neighbour.
fn infer_risk(row: &Row, pair: Pair) -> f64 {
    let share = |is_similar: &dyn Fn(Pair) -> bool| {
        let (mut failing, mut all) = (0.0, RISK_PRIOR.1);
        for cell in row
            .cells
            .iter()
            .filter(|cell| cell.pair.neighbour.is_some() && is_similar(cell.pair))
        {
            failing += f64::from(u8::from(cell.failures > cell.count));
            all += 1.0;
        }
        failing / all
    };
    share(&|other| other.platform == pair.platform)
        .max(share(&|other| other.neighbour == pair.neighbour))
}
