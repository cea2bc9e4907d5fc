//! Evaluates predictions on hidden pairs and as a basis for placement.

use std::time::Duration;

use serde::Serialize;
use starling_placement::learn::{Effort as ModelEffort, Prediction, TwoWay};
use starling_sorted::Order as _;

use super::victim::Bench;
use super::{LiveError, Table, Victim};
use crate::learn::platforms::matrix;
use crate::learn::rng::Random;

/// The share of pairs that are hidden, in per cent.
const HIDDEN: usize = 30;

/// Relative errors of predicted slowdowns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Errors {
    /// Number of predictions.
    pub predictions: usize,
    /// The median error of the model.
    pub median: f64,
    /// Its 90th percentile.
    pub p90: f64,
    /// Share of true values within the 80% interval.
    pub inside: f64,
    /// Median error of predicting the mean of all known pairs.
    pub mean_guess: f64,
    /// Median error of predicting a slowdown of 2, that is, half a core each.
    pub half_guess: f64,
}

/// Four programs on two nodes.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Split {
    /// The programs.
    pub programs: Vec<Victim>,
    /// The program that shares a node with the first when placed by prediction.
    pub learned: Victim,
    /// The program that shares a node with the first when placed at random.
    pub blind: Victim,
    /// Total run time of the four programs when placed by prediction, in seconds.
    pub learned_seconds: f64,
    /// Total run time when placed at random, in seconds.
    pub blind_seconds: f64,
    /// Whether both placements are the same, in which case their times differ only by noise.
    pub same: bool,
}

/// Returns the median, or NaN if there are no values.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.order_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Logarithms of slowdowns. Hidden cells are `None`.
type Shown = Vec<Vec<Option<f64>>>;

/// Hides random pairs. Returns the remaining table and the hidden pairs.
fn hide(beside: &Table, rng: &mut Random) -> (Shown, Vec<(usize, usize)>) {
    let n = beside.len();
    let pairs: Vec<(usize, usize)> = (0..n).flat_map(|a| (a..n).map(move |b| (a, b))).collect();
    let all: Vec<usize> = (0..pairs.len()).collect();
    let lost = rng.some(&all, pairs.len() * HIDDEN / 100);
    let lost: Vec<(usize, usize)> = lost.into_iter().map(|at| pairs[at]).collect();
    let row = |row: &Vec<f64>| row.iter().map(|slowdown| Some(slowdown.ln())).collect();
    let mut shown: Shown = beside.iter().map(row).collect();
    for (a, b) in &lost {
        shown[*a][*b] = None;
        shown[*b][*a] = None;
    }
    (shown, lost)
}

fn learn(shown: &[Vec<Option<f64>>]) -> TwoWay {
    TwoWay::fit(matrix(shown), None, None, ModelEffort::LIVE)
}

/// Hides and predicts pairs `hidings` times, with different seeds.
#[allow(clippy::cast_precision_loss)]
pub(super) fn errors(beside: &Table, hidings: u64) -> Errors {
    let (mut model, mut mean, mut half) = (Vec::new(), Vec::new(), Vec::new());
    let mut inside = 0_usize;
    for seed in 0..hidings {
        let (shown, lost) = hide(beside, &mut Random::new(seed));
        let known: Vec<f64> = shown.iter().flatten().flatten().copied().collect();
        let guess = (known.iter().sum::<f64>() / known.len().max(1) as f64).exp();
        // A pair of a class with itself is one cell.
        let mut cells: Vec<(usize, usize)> = lost
            .iter()
            .flat_map(|(a, b)| [(*a, *b), (*b, *a)])
            .collect();
        cells.dedup();
        let asked: Vec<_> = cells.iter().map(|(a, b)| (Some(*a), Some(*b))).collect();
        let predicted = learn(&shown).predict(&asked);
        for ((a, b), predicted) in cells.into_iter().zip(predicted) {
            let truth = beside[a][b];
            let off = |guess: f64| (guess / truth - 1.0).abs();
            model.push(off(predicted.mean.exp()));
            mean.push(off(guess));
            half.push(off(2.0));
            inside += usize::from(holds(&predicted, truth));
        }
    }
    model.order_by(f64::total_cmp);
    let at = |share: usize| {
        model
            .get(model.len() * share / 100)
            .copied()
            .unwrap_or(f64::NAN)
    };
    Errors {
        predictions: model.len(),
        median: at(50),
        p90: at(90),
        inside: inside as f64 / model.len().max(1) as f64,
        mean_guess: median(mean),
        half_guess: median(half),
    }
}

fn holds(predicted: &Prediction, truth: f64) -> bool {
    (truth.ln() - predicted.mean).abs() <= starling_placement::learn::EIGHTY * predicted.deviation
}

/// The three ways to split four programs between two nodes, by the partner of the first.
const WAYS: [[usize; 4]; 3] = [[0, 1, 2, 3], [0, 2, 1, 3], [0, 3, 1, 2]];

/// Draws four programs and runs them twice: placed by a model trained on most pairs, and placed at random.
pub(super) fn split(
    bench: &Bench,
    victims: &[Victim],
    beside: &Table,
    seed: u64,
    work: Duration,
) -> Result<Split, LiveError> {
    let mut rng = Random::new(1_000 + seed);
    let (shown, _) = hide(beside, &mut rng);
    let model = learn(&shown);
    let four: [usize; 4] = std::array::from_fn(|_| rng.below(victims.len()));
    let blind = rng.below(WAYS.len());
    let expected = |way: &[usize; 4]| -> f64 {
        let [a, b, c, d] = way.map(|at| four[at]);
        let pairs = [(a, b), (b, a), (c, d), (d, c)];
        let asked = pairs.map(|(of, with)| (Some(of), Some(with)));
        model
            .predict(&asked)
            .iter()
            .map(|predicted| predicted.mean.exp())
            .sum()
    };
    let learned = (0..WAYS.len())
        .min_by(|one, other| expected(&WAYS[*one]).total_cmp(&expected(&WAYS[*other])));
    let learned = learned.unwrap_or(0);
    let mut steps = [0; 4];
    for (steps, program) in steps.iter_mut().zip(four) {
        let place = (victims[program], bench.cores()[0]);
        let rate = bench.rates(&[place], work / 4)?[0];
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let whole = (rate * work.as_secs_f64()) as u64;
        *steps = whole.max(1);
    }
    let run = |way: usize| -> Result<f64, LiveError> {
        let [one, other] = bench.cores();
        let cores = [one, one, other, other];
        let places = WAYS[way].iter().zip(cores);
        let places: Vec<_> = places
            .map(|(at, core)| ((victims[four[*at]], core), steps[*at]))
            .collect();
        Ok(bench.times(&places)?.iter().sum())
    };
    // Alternate the order, so that drift in the machine's speed favours neither placement.
    let (learned_seconds, blind_seconds) = if seed.is_multiple_of(2) {
        let first = run(learned)?;
        (first, run(blind)?)
    } else {
        let first = run(blind)?;
        (run(learned)?, first)
    };
    let joins = |way: usize| victims[four[WAYS[way][1]]];
    Ok(Split {
        programs: four.map(|at| victims[at]).to_vec(),
        learned: joins(learned),
        blind: joins(blind),
        learned_seconds,
        blind_seconds,
        same: learned == blind,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_products_is_predicted() {
        // Each slowdown is sensitivity times pressure, so hidden pairs can be inferred from the others.
        let sensitive = [1.0, 1.2, 1.5, 1.9, 2.2, 1.1];
        let presses = [1.0, 1.3, 1.1, 1.6, 1.4, 1.05];
        let row = |s: &f64| presses.iter().map(|p| s * p).collect();
        let table: Table = sensitive.iter().map(row).collect();
        let errors = errors(&table, 3);
        assert!(errors.predictions > 15);
        assert!(
            errors.median < 0.05 && errors.median < errors.mean_guess,
            "{errors:?}"
        );
    }

    #[test]
    fn hidden_pairs_are_hidden_both_ways() {
        let table = vec![vec![1.5; 7]; 7];
        let (shown, lost) = hide(&table, &mut Random::new(3));
        assert_eq!(lost.len(), 28 * HIDDEN / 100);
        for (a, b) in lost {
            assert!(shown[a][b].is_none() && shown[b][a].is_none());
        }
    }
}
