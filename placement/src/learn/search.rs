//! Model selection by cross-validation.

use nalgebra::DMatrix;
use starling_sorted::Order as _;

use super::EIGHTY;
use super::features::Kernel;
use super::fill::{Filled, fill};
use super::floor::Floor;
use super::gauss::Gauss;
use super::matrix::Matrix;
use super::model::{Effort, Estimate, FloorWeights, Seen, blend, mixed};

/// Number of cross-validation folds. Rows are ordered by name, and adjacent rows are held out together because they are
/// often variants of one program.
const FOLDS: usize = 5;
/// Numbers of cells of a row that are revealed in a trial.
const SHOWN: [usize; 4] = [1, 2, 3, 5];
/// Maximum number of trials per row and number of revealed cells, each with different cells. Repeats reduce the effect
/// of chance when there are few rows.
const MAX_REPEATS: usize = 4;
/// Maximum number of cells that are scored in a trial.
const MAX_SCORED_CELLS: usize = 32;
/// Degrees of freedom of the likelihood (Student's t), so that one outlier cannot dominate.
const DEGREES_OF_FREEDOM: f64 = 4.0;
/// Degrees of freedom of a reference row's spread. Outlier rows affect the covariance less.
const ROW_DEGREES_OF_FREEDOM: f64 = 3.0;
/// Effective sample size per row when likelihoods are compared. It is below 1 because rows are correlated.
const EVIDENCE: f64 = 0.5;
/// Variants with a lower likelihood than this, relative to the best one, are dropped.
const MIN_RELATIVE_LIKELIHOOD: f64 = 0.1;

/// The hyperparameters of one model variant.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Variant {
    /// Whether a row's level is used to predict its shape.
    levels: bool,
    /// Whether features are used.
    features: bool,
    /// Shrinkage of the covariance towards its diagonal, from 0 (none) to 1 (diagonal only).
    shrink: f64,
    /// The noise of a measurement, in mean variances.
    noise: f64,
    /// Distance of the mixture components from the mean, from 0 (one Gaussian) to 1 (the rows themselves).
    apart: f64,
    /// Whether outlier cells are down-weighted.
    robust_cells: bool,
}

/// Statistics of the reference rows for one combination of `levels` and `features`.
struct View {
    levels: bool,
    features: bool,
    /// One entry per held-out fold, followed by one for all rows.
    without: Vec<Shape>,
}

/// Mean and covariance of a set of rows.
struct Shape {
    mean: Vec<f64>,
    square: DMatrix<f64>,
    /// The rows, minus the mean and the prediction from features.
    rows: DMatrix<f64>,
    /// The feature kernel and its dual coefficients.
    kernel: Option<(Kernel, DMatrix<f64>)>,
    wide: f64,
    prior: f64,
}

/// A chosen variant, ready to predict.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// Its weight; all sum to 1.
    pub(super) weight: f64,
    /// The mixture.
    pub(super) gauss: Gauss,
    /// The feature kernel and its dual coefficients.
    pub(super) kernel: Option<(Kernel, DMatrix<f64>)>,
}

struct Trial {
    row: usize,
    fold: usize,
    /// The weights of all trials with the same row and number of revealed cells sum to 1.
    weight: f64,
    seen: Vec<Seen>,
    judged: Vec<usize>,
    truth: Vec<f64>,
}

struct Scored {
    variant: Variant,
    /// Mean negative log-likelihood.
    loss: f64,
    estimates: Vec<Vec<Estimate>>,
}

/// SplitMix64 (Steele, Lea, Flood, 2014). Makes the choice of revealed cells pseudorandom but deterministic.
fn splitmix64(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[allow(clippy::cast_precision_loss)]
fn robust(rows: &DMatrix<f64>) -> Vec<f64> {
    let n = rows.nrows();
    let width = rows.ncols().max(1) as f64;
    let spread: Vec<f64> = (0..n)
        .map(|row| rows.row(row).iter().map(|v| v * v).sum::<f64>() / width + 1e-12)
        .collect();
    let mut weights = vec![1.0; n];
    for _ in 0..6 {
        let sum: f64 = weights.iter().sum();
        let mean = weights.iter().zip(&spread).map(|(w, s)| w * s).sum::<f64>() / sum;
        for (weight, spread) in weights.iter_mut().zip(&spread) {
            *weight = (ROW_DEGREES_OF_FREEDOM + 1.0) / (ROW_DEGREES_OF_FREEDOM + spread / mean);
        }
    }
    weights
}

fn shape(filled: Filled, levels: bool, kernel: Option<Kernel>, floor: &Floor) -> Shape {
    let dual = kernel.as_ref().map(|kernel| kernel.dual(&filled.rows));
    let mut rows = filled.rows;
    if let Some(kernel) = &kernel {
        rows -= kernel.leave_one_out(&rows);
    }
    let weights = robust(&rows);
    let all: f64 = weights.iter().sum();
    let mut mean = filled.mean;
    for (mut column, mean) in rows.column_iter_mut().zip(&mut mean) {
        let sum: f64 = weights.iter().zip(&column).map(|(w, v)| w * v).sum();
        column.add_scalar_mut(-sum / all);
        *mean += sum / all;
    }
    let weighted = DMatrix::from_fn(rows.nrows(), rows.ncols(), |row, column| {
        weights[row] * rows[(row, column)]
    });
    Shape {
        mean,
        square: (rows.tr_mul(&weighted) + filled.uncertainty) / all,
        rows,
        kernel: kernel.zip(dual),
        wide: if levels { 0.0 } else { floor.wide() },
        prior: if levels { 0.0 } else { floor.level_variance },
    }
}

fn fold_of(row: usize, n: usize) -> usize {
    (row * FOLDS) / n.max(1)
}

#[allow(clippy::cast_precision_loss)]
fn gauss(shape: &Shape, variant: Variant) -> Gauss {
    let n = shape.rows.nrows() as f64;
    let mean = shape.square.diagonal().mean();
    let mut covariance = &shape.square * (1.0 - variant.shrink);
    for at in 0..covariance.nrows() {
        let own = (shape.square[(at, at)] * n + 3.0 * mean) / (n + 3.0);
        covariance[(at, at)] = own + variant.noise * mean + 1e-10;
    }
    // Remove the variance that the spread of the components already explains.
    covariance *= 1.0 - variant.apart * variant.apart;
    Gauss {
        mean: shape.mean.clone(),
        covariance,
        centres: (variant.apart > 0.0).then(|| &shape.rows * variant.apart),
        level: shape.wide,
        robust_cells: variant.robust_cells,
        prior_level: shape.prior,
    }
}

/// The training data without one fold. It must not depend on the held-out cells.
struct Fold {
    rows: Vec<usize>,
    matrix: Matrix,
    floor: Floor,
}

impl Fold {
    fn without(matrix: &Matrix, fold: usize) -> Self {
        let n = matrix.rows();
        let rows: Vec<usize> = (0..n).filter(|row| fold_of(*row, n) != fold).collect();
        let matrix = matrix.select(&rows);
        Self {
            floor: Floor::fit(&matrix),
            matrix,
            rows,
        }
    }
}

fn views(matrix: &Matrix, floor: &Floor, folds: &[Fold], features: Option<&[&[f64]]>) -> Vec<View> {
    let every: Vec<usize> = (0..matrix.rows()).collect();
    let each = folds.iter().map(|f| (&f.matrix, &f.floor, &f.rows));
    let each: Vec<_> = each.chain([(matrix, floor, &every)]).collect();
    let mut views = Vec::new();
    for levels in [false, true] {
        let (mut plain, mut rich) = (Vec::new(), Vec::new());
        for (matrix, floor, rows) in &each {
            let filled = fill(matrix, floor, levels);
            let of = features.map(|all| rows.iter().map(|row| all[*row]).collect::<Vec<_>>());
            if let Some(kernel) = of.and_then(|of| Kernel::new(&of)) {
                rich.push(shape(filled.clone(), levels, Some(kernel), floor));
            }
            plain.push(shape(filled, levels, None, floor));
        }
        for (features, without) in [(true, rich), (false, plain)] {
            if without.len() == each.len() {
                views.push(View {
                    levels,
                    features,
                    without,
                });
            }
        }
    }
    views
}

/// The search over variants.
struct Search<'a> {
    views: Vec<View>,
    features: Option<&'a [&'a [f64]]>,
    trials: &'a [Trial],
    scored: Vec<Scored>,
}

impl Search<'_> {
    fn view(&self, variant: Variant) -> Option<&View> {
        self.views
            .iter()
            .find(|view| view.levels == variant.levels && view.features == variant.features)
    }

    #[allow(clippy::cast_precision_loss)]
    fn score(&self, variant: Variant) -> Option<Scored> {
        let view = self.view(variant)?;
        let parts: Vec<Gauss> = view.without[..FOLDS]
            .iter()
            .map(|shape| gauss(shape, variant))
            .collect();
        let mut total = 0.0;
        let mut estimates = Vec::with_capacity(self.trials.len());
        for trial in self.trials {
            let kernel = view.without[trial.fold].kernel.as_ref().zip(self.features);
            let predicted =
                kernel.map(|((kernel, dual), all)| kernel.predict(dual, all[trial.row]));
            let part = &parts[trial.fold];
            let given = part.condition(predicted.as_deref(), &trial.seen, &trial.judged, None);
            let each = given.estimates.iter().zip(&trial.truth);
            let each = each.map(|(estimate, truth)| loss(*estimate, *truth));
            total += each.sum::<f64>() / trial.truth.len() as f64;
            estimates.push(given.estimates);
        }
        let loss = total / self.trials.len().max(1) as f64;
        loss.is_finite().then_some(Scored {
            variant,
            loss,
            estimates,
        })
    }

    fn evaluate(&mut self, variants: impl IntoIterator<Item = Variant>) {
        for variant in variants {
            if self.scored.iter().all(|scored| scored.variant != variant)
                && let Some(scored) = self.score(variant)
            {
                self.scored.push(scored);
            }
        }
        self.scored.order_by(|a, b| a.loss.total_cmp(&b.loss));
    }

    fn best(&self) -> Option<Variant> {
        self.scored.first().map(|scored| scored.variant)
    }
}

/// The trials of some reference rows: at most `limit`, spread over the rows.
#[allow(clippy::cast_precision_loss)]
fn trials(matrix: &Matrix, folds: &[Fold], limit: usize) -> Vec<Trial> {
    let n = matrix.rows();
    let known: Vec<Vec<bool>> = folds
        .iter()
        .map(|fold| {
            let rows = 0..fold.matrix.rows();
            let known = |column| {
                rows.clone()
                    .any(|row| fold.matrix.cell(row, column).is_some())
            };
            (0..matrix.columns()).map(known).collect()
        })
        .collect();
    let mut trials = Vec::new();
    // With many rows, each gets one trial, and adjacent rows reveal different numbers of cells.
    let each = limit / n.max(1);
    let repeats = (each / SHOWN.len()).clamp(1, MAX_REPEATS);
    let each = each.clamp(1, SHOWN.len()) * repeats;
    let step = n.div_ceil(limit.max(1)).max(1);
    for row in (0..n).step_by(step) {
        // A column without training data cannot be predicted.
        let others = &known[fold_of(row, n)];
        let cells: Vec<(usize, f64, f64)> = matrix.row(row).filter(|c| others[c.0]).collect();
        for turn in 0..each {
            let shown = SHOWN[(row + turn) % SHOWN.len()];
            if cells.len() <= shown {
                continue;
            }
            let salt = ((row as u64) << 20) ^ ((shown as u64) << 50);
            let salt = salt ^ (((turn / SHOWN.len()) as u64) << 56);
            let mut order = cells.clone();
            order.order_by_key(|cell| splitmix64(salt ^ cell.0 as u64));
            let seen = order[..shown].iter().map(|(column, log, weight)| Seen {
                column: *column,
                log: *log,
                weight: *weight,
            });
            let judged = &order[shown..order.len().min(shown + MAX_SCORED_CELLS)];
            trials.push(Trial {
                row,
                fold: fold_of(row, n),
                weight: 1.0 / repeats as f64,
                seen: seen.collect(),
                judged: judged.iter().map(|cell| cell.0).collect(),
                truth: judged.iter().map(|cell| cell.1).collect(),
            });
        }
    }
    trials
}

/// Returns the ensemble, the weights of the floor, and the calibration factor for standard deviations.
#[allow(clippy::cast_precision_loss)]
pub(super) fn search(
    matrix: &Matrix,
    floor: &Floor,
    features: Option<&[&[f64]]>,
    effort: Effort,
) -> (Vec<Part>, FloorWeights, f64) {
    let folds: Vec<Fold> = (0..FOLDS).map(|fold| Fold::without(matrix, fold)).collect();
    let trials = trials(matrix, &folds, effort.trials);
    if trials.is_empty() {
        return (Vec::new(), FloorWeights::default(), 1.0);
    }
    let mut search = Search {
        views: views(matrix, floor, &folds, features),
        features,
        trials: &trials,
        scored: Vec::new(),
    };
    let plain = Variant {
        levels: false,
        features: false,
        shrink: 1.0,
        noise: 0.0,
        apart: 0.0,
        robust_cells: false,
    };
    let [near, middle, far] = [0.1, 0.3, 0.6];
    search.evaluate([false, true].into_iter().flat_map(|levels| {
        [near, middle, far].map(|shrink| Variant {
            levels,
            shrink,
            noise: 0.1,
            ..plain
        })
    }));
    search.evaluate([plain]);
    let steps: [fn(Variant) -> Vec<Variant>; 4] = [
        |best| {
            let noises = [0.03, 0.1, 0.3];
            let grid = noises.into_iter().flat_map(|noise| {
                [0.0, 0.6, 0.85].map(|apart| Variant {
                    noise,
                    apart,
                    ..best
                })
            });
            grid.collect()
        },
        |best| {
            vec![Variant {
                features: true,
                ..best
            }]
        },
        |best| {
            vec![Variant {
                robust_cells: true,
                ..best
            }]
        },
        |best| {
            let shrinks = [0.05, 0.2, 0.45, 0.8];
            shrinks.map(|shrink| Variant { shrink, ..best }).to_vec()
        },
    ];
    for step in steps {
        if let Some(best) = search.best().filter(|best| best.shrink < 1.0) {
            search.evaluate(step(best));
        }
    }
    let Some(least) = search.scored.first().map(|scored| scored.loss) else {
        return (Vec::new(), FloorWeights::default(), 1.0);
    };
    let rows = matrix.rows() as f64;
    let likely = |scored: &Scored| libm::exp((least - scored.loss) * rows * EVIDENCE);
    let chosen: Vec<(&Scored, f64)> = search
        .scored
        .iter()
        .map(|scored| (scored, likely(scored)))
        .filter(|(_, likely)| *likely > MIN_RELATIVE_LIKELIHOOD)
        .take(effort.parts)
        .collect();
    let sum: f64 = chosen.iter().map(|(_, likely)| likely).sum();
    let (floor_weights, correction) = calibrate(&trials, &chosen, &folds, matrix.rows());
    let parts = chosen.iter().filter_map(|(scored, likely)| {
        let shape = search.view(scored.variant)?.without.last()?;
        Some(Part {
            weight: likely / sum,
            gauss: gauss(shape, scored.variant),
            kernel: shape.kernel.clone(),
        })
    });
    (parts.collect(), floor_weights, correction)
}

/// Candidate weights of the floor.
const SHARES: [f64; 5] = [0.0, 0.1, 0.25, 0.5, 1.0];

/// Prior standard deviation of the floor's weight around its default.
const SPREAD: f64 = 0.15;

/// Factor by which the prediction interval for a new row exceeds a normal interval, given `rows` training rows. Errors
/// within a row are correlated, so each row counts as one sample. Uses the series expansion of Student's t (Abramowitz
/// and Stegun, 26.7.5), and includes the uncertainty of the mean.
#[allow(clippy::cast_precision_loss)]
fn interval_factor(rows: usize) -> f64 {
    let n = rows.max(2) as f64;
    let (free, square) = (n - 1.0, EIGHTY * EIGHTY);
    let first = (square + 1.0) / (4.0 * free);
    let second = (5.0 * square * square + 16.0 * square + 3.0) / (96.0 * free * free);
    (1.0 + first + second) * libm::sqrt(1.0 + 1.0 / n)
}

/// Estimates the floor's weights and the calibration factor for standard deviations (0.5 to 2.5) from the held-out
/// cells.
fn calibrate(
    trials: &[Trial],
    chosen: &[(&Scored, f64)],
    folds: &[Fold],
    rows: usize,
) -> (FloorWeights, f64) {
    let mut predicted = Vec::with_capacity(trials.len());
    for (at, trial) in trials.iter().enumerate() {
        let floor = &folds[trial.fold].floor;
        let parts = chosen
            .iter()
            .map(|(scored, likely)| (*likely, scored.estimates[at].as_slice()));
        let together = mixed(parts, trial.truth.len());
        predicted.push((together, floor.predict(&trial.seen, &trial.judged)));
    }
    let mut floor_weights = FloorWeights::default();
    for shown in SHOWN {
        let loss = |share: f64| -> f64 {
            let of = trials
                .iter()
                .zip(&predicted)
                .filter(|(t, _)| t.seen.len() == shown);
            of.map(|(trial, (together, base))| {
                let cells = together.iter().zip(base).zip(&trial.truth);
                let sum: f64 = cells
                    .map(|((e, base), truth)| loss(blend(*e, *base, share), *truth))
                    .sum();
                #[allow(clippy::cast_precision_loss)]
                let n = trial.truth.len() as f64;
                trial.weight * sum / n
            })
            .sum()
        };
        let losses = SHARES.map(loss);
        let least = losses.iter().copied().fold(f64::INFINITY, f64::min);
        // A few rows are too noisy to choose the weight, so they only update a prior around the default.
        let expected = floor_weights.share(shown);
        let (mut sum, mut all) = (0.0, 0.0);
        for (share, loss) in SHARES.iter().zip(losses) {
            let off = (share - expected) / SPREAD;
            let weight = libm::exp((least - loss) * EVIDENCE - 0.5 * off * off);
            sum += weight * share;
            all += weight;
        }
        if all > 0.0 && all.is_finite() {
            floor_weights.set(shown, sum / all);
        }
    }
    let mut far = Vec::new();
    for (trial, (together, base)) in trials.iter().zip(&predicted) {
        let share = floor_weights.share(trial.seen.len());
        for ((estimate, base), truth) in together.iter().zip(base).zip(&trial.truth) {
            let estimate = blend(*estimate, *base, share);
            far.push((estimate.mean - truth).abs() / libm::sqrt(estimate.variance));
        }
    }
    far.order_by(f64::total_cmp);
    let off = far.get(far.len() * 4 / 5).map_or(1.0, |far| {
        (interval_factor(rows) * far / EIGHTY).clamp(0.5, 2.5)
    });
    (floor_weights, off)
}

/// Negative log-likelihood of the true value, up to a constant.
fn loss(estimate: Estimate, truth: f64) -> f64 {
    let off = estimate.mean - truth;
    let square = off * off / estimate.variance;
    0.5 * (DEGREES_OF_FREEDOM + 1.0) * libm::log1p(square / DEGREES_OF_FREEDOM)
        + 0.5 * libm::log(estimate.variance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_rows_make_wide_intervals() {
        // Student's t for 90% with 3, 12 and 100 degrees of freedom.
        for (rows, t) in [(4, 1.638), (13, 1.356), (101, 1.290)] {
            #[allow(clippy::cast_precision_loss)]
            let table = t / EIGHTY * libm::sqrt(1.0 + 1.0 / rows as f64);
            assert!((interval_factor(rows) / table - 1.0).abs() < 0.01, "{rows}");
        }
        assert!(interval_factor(0).is_finite());
    }
}
