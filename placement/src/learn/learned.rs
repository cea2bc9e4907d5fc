//! The learned model behind [`Classes`].

use std::sync::OnceLock;

use starling_sorted::{Order as _, SortedMap};

use super::colocation::Colocation;
use super::contention::{ContentionModel, Profile, Sensed, dominant_resource_and_level};
use super::matrix::Matrix;
use super::model::{Effort, Estimate, Model, Seen};
use super::pairs::{ClassFit, Pair, PairCell, PairModel, PlatformId};
use crate::classes::{CellEstimate, ClassId, Classes, Company, Contention, Speed};
use crate::origin::Origin;
use crate::resources::Excess;

/// Maximum number of cells that a prediction is conditioned on. The best-measured cells are used.
const MAX_CELLS: usize = 16;
/// Maximum number of classes. The least recently updated one is evicted.
const MAX_CLASSES: usize = 2_048;
/// Maximum number of platforms.
const MAX_PLATFORMS: usize = 64;
/// The shared model is refitted after a quarter of the cells have changed, or after this many changes if that is
/// sooner.
const MAX_CHANGES: usize = 2_048;
/// Cap on the observation count of a cell.
const MAX_COUNT: f64 = 64.0;
/// The harm of a certain failure, in multiples of a task's best speed. It is multiplied by the square of the risk, so
/// that a slight suspicion does not keep a pair from being tried.
const FAILURE_HARM: f64 = 4.0;
/// A noisy class is tried again when its observations have faded to this count, after three weeks or more.
const MIN_STALL_COUNT: f64 = 0.125;

/// A quantity that is measured for each class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column<'a> {
    /// Run time on a platform, as the logarithm of seconds.
    Platform(&'a str),
    /// Logarithm of the slowdown while `resource` is the host's most contended resource and total pressure is at
    /// `level`.
    Pressed {
        /// Index into [`RESOURCES`](crate::RESOURCES).
        resource: usize,
        /// Level of total pressure, 1 to 4. Each level covers a quarter of the range.
        level: u8,
    },
    /// Excess that one task causes on its host.
    Exerts {
        /// Index into [`RESOURCES`](crate::RESOURCES).
        resource: usize,
    },
    /// Mean number of runnable threads of a task that runs alone.
    Threads,
}

impl Column<'_> {
    /// The slowdown column for `excess`. `None` if the host counts as quiet, which is below a quarter of the maximum
    /// pressure.
    pub fn pressed(excess: &Excess) -> Option<Self> {
        let (resource, level) = dominant_resource_and_level(excess);
        (level > 1).then_some(Self::Pressed { resource, level })
    }
}

#[derive(Clone, Debug, Default)]
struct Row {
    cells: SortedMap<usize, CellEstimate>,
    /// Computed on first use.
    expected: OnceLock<Expected>,
    used: u64,
}

/// The predictions for one class.
#[derive(Clone, Debug)]
struct Expected {
    /// Logarithm of the run time per platform.
    times: Vec<Estimate>,
    pairs: Option<ClassFit>,
}

/// The model that all classes share.
#[derive(Debug, Default)]
struct Common {
    /// Snapshot of the cells to fit.
    cells: Matrix,
    /// The classes, in the order of the matrix's rows.
    classes: Vec<ClassId>,
    fitted: OnceLock<Fitted>,
}

#[derive(Debug)]
struct Fitted {
    model: Model,
    /// Speed of each platform relative to the average.
    platforms: Vec<f64>,
}

impl Common {
    fn get(&self) -> &Fitted {
        self.fitted.get_or_init(|| {
            let model = Model::fit(&self.cells, None, Effort::LIVE);
            let all: Vec<usize> = (0..self.cells.columns()).collect();
            let (general, _) = model.predict(&[], None, &all, None);
            #[allow(clippy::cast_precision_loss)]
            let mean = general.iter().map(|e| e.mean).sum::<f64>() / all.len().max(1) as f64;
            let platforms = general.iter().map(|e| libm::exp(mean - e.mean)).collect();
            Fitted { model, platforms }
        })
    }
}

impl Row {
    /// The cells, ordered by descending observation count.
    fn seen(&self) -> Vec<Seen> {
        let cells = self.cells.iter().map(|(column, cell)| Seen {
            column: *column,
            log: cell.mean,
            weight: cell.count,
        });
        let mut seen: Vec<Seen> = cells.collect();
        seen.order_by(|a, b| b.weight.total_cmp(&a.weight).then(a.column.cmp(&b.column)));
        seen
    }
}

/// A node's learned model of classes: run times per platform, sensitivities and caused excess. The caller supplies the
/// current value of each cell.
///
/// A changed cell affects the prediction for its class immediately. When enough cells have changed, a snapshot of them
/// is taken, and the shared model is fitted to it on the next query. Equal update histories therefore give equal
/// predictions regardless of when queries occur, and a node that places nothing never runs a fit.
#[derive(Debug, Default)]
pub struct Learned {
    rows: SortedMap<ClassId, Row>,
    /// Column index and number of cells of each platform.
    columns: SortedMap<String, (usize, usize)>,
    common: Common,
    contention_model: ContentionModel,
    pairs: PairModel,
    /// The factor by which a noisy class slows a service, by those two classes.
    stalls: SortedMap<(ClassId, ClassId), f64>,
    used: u64,
    /// Number of cell changes since the last snapshot. `cells_at_refit` is the number of cells in that snapshot.
    changed: usize,
    cells_at_refit: usize,
}

impl Learned {
    /// Replaces the estimate for a class in a column. `None` or a non-finite estimate removes it.
    pub fn learn(&mut self, class: ClassId, column: Column<'_>, known: Option<CellEstimate>) {
        let usable = |known: &CellEstimate| known.mean.is_finite() && known.count > 0.0;
        let known = known.filter(usable).map(|known| CellEstimate {
            count: known.count.min(MAX_COUNT),
            ..known
        });
        match column {
            Column::Platform(platform) => self.learn_time(class, platform, known),
            Column::Pressed { resource, level } => {
                self.contention_model.suffers(class, resource, level, known);
            }
            Column::Exerts { resource } => self.contention_model.exerts(class, resource, known),
            Column::Threads => self.contention_model.threads(class, known),
        }
        self.count_change();
    }

    /// Replaces the pair cells of a class. Non-finite cells are ignored.
    pub fn learn_pairs(&mut self, class: ClassId, cells: Vec<PairCell>) {
        let evicted = self.pairs.set(class, cells);
        for class in evicted.into_iter().chain([class]) {
            if let Some(row) = self.rows.get_mut(&class) {
                row.expected = OnceLock::new();
            }
        }
        self.count_change();
    }

    /// Replaces the logarithm of the slowdown that a noisy class causes in a service.
    pub fn learn_stall(&mut self, noisy: ClassId, victim: ClassId, known: Option<CellEstimate>) {
        self.stalls.remove(&(noisy, victim));
        if let Some(known) = known.filter(|it| {
            it.mean > 0.0 && it.count >= MIN_STALL_COUNT && self.stalls.len() < MAX_CLASSES
        }) {
            self.stalls.insert((noisy, victim), libm::exp(known.mean));
        }
    }

    /// The services that a class stalls, each with its slowdown.
    pub fn victims(&self, noisy: ClassId) -> impl Iterator<Item = (ClassId, f64)> {
        let all = self
            .stalls
            .range((noisy, ClassId(0))..=(noisy, ClassId(u16::MAX)));
        all.map(|((_, victim), slowdown)| (*victim, *slowdown))
    }

    /// The services that any class stalls, possibly repeated.
    pub fn all_victims(&self) -> impl Iterator<Item = ClassId> {
        self.stalls.keys().map(|(_, victim)| *victim)
    }

    fn count_change(&mut self) {
        self.changed = self.changed.saturating_add(1);
        if self.changed >= (self.cells_at_refit / 4).clamp(1, MAX_CHANGES) {
            self.refit();
        }
    }

    fn learn_time(&mut self, class: ClassId, platform: &str, known: Option<CellEstimate>) {
        let Some(known) = known else {
            self.forget(class, platform);
            return;
        };
        let Some(at) = self.column(platform) else {
            return;
        };
        if self.rows.len() >= MAX_CLASSES && !self.rows.contains_key(&class) {
            let oldest = self.rows.iter().min_by_key(|(_, row)| row.used);
            if let Some(oldest) = oldest.map(|(class, _)| *class) {
                self.remove(oldest);
            }
        }
        self.used += 1;
        let row = self.rows.entry(class).or_default();
        row.used = self.used;
        if row.cells.insert(at, known).is_none()
            && let Some((_, cells)) = self.columns.get_mut(platform)
        {
            *cells += 1;
        }
        row.expected = OnceLock::new();
    }

    /// Returns a platform's column, allocating one if needed. At the limit, reuses an empty column or returns `None`.
    fn column(&mut self, platform: &str) -> Option<usize> {
        if let Some((at, _)) = self.columns.get(platform) {
            return Some(*at);
        }
        let mut at = self.columns.len();
        if at >= MAX_PLATFORMS {
            let empty = self.columns.iter().find(|(_, (_, cells))| *cells == 0);
            let name = empty.map(|(name, _)| name.clone())?;
            at = self.columns.remove(&name)?.0;
            self.changed = MAX_CHANGES;
        }
        self.columns.insert(platform.to_owned(), (at, 0));
        Some(at)
    }

    fn forget(&mut self, class: ClassId, platform: &str) {
        let Some((at, cells)) = self.columns.get_mut(platform) else {
            return;
        };
        let Some(row) = self.rows.get_mut(&class) else {
            return;
        };
        if row.cells.remove(at).is_some() {
            *cells -= 1;
        }
        row.expected = OnceLock::new();
        if row.cells.is_empty() {
            self.rows.remove(&class);
        }
    }

    fn remove(&mut self, class: ClassId) {
        let Some(row) = self.rows.remove(&class) else {
            return;
        };
        for (at, cells) in self.columns.values_mut() {
            *cells -= usize::from(row.cells.contains_key(at));
        }
    }

    /// Takes a new snapshot of the cells and invalidates the shared model.
    fn refit(&mut self) {
        self.changed = 0;
        let mut cells = Matrix::new(self.rows.len(), self.columns.len());
        self.cells_at_refit = self.contention_model.cells() + self.pairs.classes().len();
        for (at, row) in self.rows.values_mut().enumerate() {
            self.cells_at_refit += row.cells.len();
            row.expected = OnceLock::new();
            for (column, cell) in &row.cells {
                cells.add(at, *column, cell.mean, cell.count);
            }
        }
        self.common = Common {
            cells,
            classes: self.rows.keys().copied().collect(),
            fitted: OnceLock::new(),
        };
        self.contention_model.refit();
        self.pairs.refit(&self.contention_model);
    }

    /// The expected logarithms of a class's times, per platform.
    fn expected(&self, class: ClassId) -> Option<&[Estimate]> {
        Some(&self.predictions(class)?.times)
    }

    /// Predicts a class's run times from its platform cells, and corrects them by its pair cells.
    fn predictions(&self, class: ClassId) -> Option<&Expected> {
        let row = self.rows.get(&class)?;
        Some(row.expected.get_or_init(|| {
            let all: Vec<usize> = (0..self.columns.len()).collect();
            let mut times = self.predict(class, row, &all).0;
            let columns = self
                .columns
                .iter()
                .map(|(name, (at, _))| (PlatformId::of(name), *at));
            let columns: SortedMap<PlatformId, usize> = columns.collect();
            let pairs = self.pairs.fit(class, |platform| {
                Some(times.get(*columns.get(&platform)?)?.mean)
            });
            for (platform, at) in columns {
                if let (Some(pairs), Some(time)) = (&pairs, times.get_mut(at)) {
                    time.mean += pairs.level(platform).mean;
                }
            }
            Expected { times, pairs }
        }))
    }

    pub(super) fn class_fit(&self, class: ClassId) -> Option<&ClassFit> {
        self.predictions(class)?.pairs.as_ref()
    }

    pub(super) const fn pairs(&self) -> &PairModel {
        &self.pairs
    }

    /// The pair cells of a class, ordered by pair.
    pub fn pair_cells(&self, class: ClassId) -> &[PairCell] {
        self.pairs.cells(class)
    }

    /// The pair model's variance of the logarithm of a class's slowdown next to another. `None` if it has no estimate.
    pub fn pair_variance(&self, class: ClassId, other: ClassId, platform: &str) -> Option<f64> {
        let pair = Pair::new(PlatformId::of(platform), Some(other));
        let estimate = self.pairs.estimate(class, self.class_fit(class), pair);
        estimate.is_informed.then_some(estimate.total_variance)
    }

    /// The probability that a task fails if tasks of the two classes share a machine of the platform.
    pub fn failure_risk(&self, one: ClassId, other: ClassId, platform: &str) -> f64 {
        self.pairs.risk(one, other, PlatformId::of(platform))
    }

    /// Returns the logarithms of a class's run times on the platforms in `want`, and the weights of the reference rows.
    fn predict(
        &self,
        class: ClassId,
        row: &Row,
        want: &[usize],
    ) -> (Vec<Estimate>, Vec<(usize, f64)>) {
        let mut seen = row.seen();
        seen.truncate(MAX_CELLS);
        let at = self.common.classes.binary_search(&class).ok();
        self.common.get().model.predict(&seen, None, want, at)
    }

    /// The classes from which a class's speed on unmeasured platforms is inferred, ordered by descending weight.
    pub fn neighbours(&self, class: ClassId) -> Vec<(ClassId, f64)> {
        let row = self.rows.get(&class);
        let predicted = row.map_or_else(Vec::new, |row| self.predict(class, row, &[]).1);
        let named = predicted.into_iter();
        named
            .filter_map(|(row, share)| Some((*self.common.classes.get(row)?, share)))
            .collect()
    }

    /// Estimated logarithm of a class's run time in seconds on an idle node of a platform. `None` if the class or the
    /// platform is unknown.
    pub fn estimate(&self, class: ClassId, platform: &str) -> Option<Estimate> {
        let (column, _) = self.columns.get(platform)?;
        self.expected(class)?.get(*column).copied()
    }

    /// Number of run time observations of a class on one platform. Old ones count less.
    pub fn timed_on(&self, class: ClassId, platform: &str) -> f64 {
        let cell = || {
            self.rows
                .get(&class)?
                .cells
                .get(&self.columns.get(platform)?.0)
        };
        cell().map_or(0.0, |cell| cell.count)
    }

    /// Number of run time observations of a class, over all platforms.
    pub fn timed(&self, class: ClassId) -> f64 {
        let row = self.rows.get(&class);
        row.map_or(0.0, |row| row.cells.values().map(|cell| cell.count).sum())
    }

    /// Returns a class's contention profile, or the population estimate for an unknown class.
    pub fn profile(&self, class: ClassId) -> Profile {
        self.contention_model.profile(class)
    }

    /// Whether the thread count of any class was measured.
    pub(super) const fn counts_threads(&self) -> bool {
        self.contention_model.counts_threads()
    }

    /// The classes with contention measurements.
    pub fn disturbing(&self) -> impl Iterator<Item = ClassId> {
        self.contention_model.classes()
    }

    /// Logarithm of the slowdown of a class that shares one CPU with one task of `other`.
    pub fn beside(&self, class: ClassId, other: ClassId) -> Sensed {
        Colocation::new(self, 1.0, [(other, 1.0)]).newcomer(class)
    }
}

impl Classes for Learned {
    fn speed(&self, class: ClassId, platform: &str) -> Option<Speed> {
        let expected = self.expected(class).filter(|all| !all.is_empty())?;
        let best = expected
            .iter()
            .map(|e| e.mean)
            .fold(f64::INFINITY, f64::min);
        let column = self.columns.get(platform).map(|(at, _)| *at);
        let here = column.and_then(|column| expected.get(column).copied());
        let own = |column| {
            let row = self.rows.get(&class);
            row.is_some_and(|row| row.cells.contains_key(&column))
        };
        let (estimate, origin) = match (here, column) {
            (Some(here), Some(column)) if own(column) => (here, Origin::Own),
            (Some(here), _) => (here, Origin::Class),
            // Treat an unmeasured platform as average.
            #[allow(clippy::cast_precision_loss)]
            (None, _) => {
                let n = expected.len().max(1) as f64;
                let mean = expected.iter().map(|e| e.mean).sum::<f64>() / n;
                let apart = |e: &Estimate| e.variance + (e.mean - mean) * (e.mean - mean);
                let variance = expected.iter().map(apart).sum::<f64>() / n;
                (Estimate { mean, variance }, Origin::Population)
            }
        };
        let relative = libm::exp(best.min(estimate.mean) - estimate.mean);
        relative.is_finite().then(|| Speed {
            relative,
            seconds: Some(libm::exp(estimate.mean)),
            deviation: libm::sqrt(estimate.variance.max(0.0)),
            origin,
        })
    }

    fn contention(&self, class: ClassId, platform: &str, company: &Company) -> Option<Contention> {
        let there = Colocation::of(self, company).on(platform);
        let slowdown = there.newcomer(class);
        let with = there.with(class);
        let mut harm = 0.0;
        for (other, count) in there.classes() {
            let speed = self.speed(other, platform).map_or(1.0, |s| s.relative);
            harm += count
                * speed
                * (there.retained_performance(other) - with.retained_performance(other)).max(0.0);
            let risk = self.failure_risk(class, other, platform);
            harm += FAILURE_HARM * risk * risk;
            harm += self
                .stalls
                .get(&(class, other))
                .map_or(0.0, |slowdown| 1.0 - 1.0 / slowdown);
        }
        let is_paired = self.class_fit(class).is_some_and(ClassFit::has_neighbours);
        Some(Contention {
            slowdown: libm::exp(slowdown.mean),
            deviation: libm::sqrt(slowdown.variance),
            harm,
            origin: if is_paired {
                Origin::Own
            } else {
                self.profile(class).origin()
            },
            shares_cpu: self.counts_threads(),
        })
    }

    fn platform(&self, platform: &str) -> f64 {
        let column = self.columns.get(platform);
        let platforms = &self.common.get().platforms;
        let speed = column.and_then(|(column, _)| platforms.get(*column).copied());
        speed.unwrap_or(1.0)
    }

    fn disturbs(&self) -> bool {
        !self.contention_model.is_empty() || self.pairs.has_neighbours()
    }
}
