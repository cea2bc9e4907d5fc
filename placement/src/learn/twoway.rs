//! A model of a matrix by both rows and columns.

use starling_sorted::SortedMap;

use super::features::Features;
use super::matrix::Matrix;
use super::model::{Effort, Estimate, Model, Seen};
use crate::origin::Origin;

/// A prediction in the log domain.
#[derive(Clone, Debug, PartialEq)]
pub struct Prediction {
    /// The natural logarithm of the expected (median) value.
    pub mean: f64,
    /// Its standard deviation.
    pub deviation: f64,
    /// Source of the prediction.
    pub origin: Origin,
    /// The rows that the prediction is based on, ordered by descending weight.
    pub neighbours: Vec<(usize, f64)>,
}

/// If one direction has this many times the coverage of the other, it is used alone.
const DOMINANCE_RATIO: f64 = 5.0;

/// Combines a row model and a column model. The row model predicts a sparse class in a well-measured column. The column
/// model predicts well-measured classes in a new column. Both are used if coverage is similar.
///
/// For pairs (a class's speed next to another class), a row is a class's *sensitivity* and a column is its *pressure*.
/// The two vectors are inferred separately.
#[derive(Clone, Debug)]
pub struct TwoWay {
    matrix: Matrix,
    features: Option<Features>,
    column_features: Option<Features>,
    by_rows: Model,
    by_columns: Model,
    /// The transpose of the reference rows.
    turned: Matrix,
    /// The share of the reference rows that have a cell, per column.
    column_coverage: Vec<f64>,
}

fn seen(matrix: &Matrix, row: usize) -> Vec<Seen> {
    let cells = matrix.row(row);
    cells
        .map(|(column, log, weight)| Seen {
            column,
            log,
            weight,
        })
        .collect()
}

impl TwoWay {
    /// Learns from a matrix, with features of its rows and of its columns where there are any.
    #[allow(clippy::cast_precision_loss)]
    pub fn fit(
        matrix: Matrix,
        features: Option<Features>,
        column_features: Option<Features>,
        effort: Effort,
    ) -> Self {
        let by_rows = Model::fit(&matrix, features.as_ref(), effort);
        let turned = matrix.select(by_rows.reference()).transposed();
        let by_columns = Model::fit(&turned, column_features.as_ref(), effort);
        let all = turned.columns().max(1) as f64;
        let column_coverage = (0..turned.rows()).map(|column| turned.count(column) as f64 / all);
        Self {
            column_coverage: column_coverage.collect(),
            matrix,
            features,
            column_features,
            by_rows,
            by_columns,
            turned,
        }
    }

    /// Predicts cells, given as row and column. Use `None` for a row or column that is not in the matrix.
    pub fn predict(&self, cells: &[(Option<usize>, Option<usize>)]) -> Vec<Prediction> {
        let mut rows: SortedMap<Option<usize>, Vec<usize>> = SortedMap::new();
        for (at, (row, _)) in cells.iter().enumerate() {
            rows.entry(*row).or_default().push(at);
        }
        let mut found: Vec<Option<Prediction>> = vec![None; cells.len()];
        let mut columns: SortedMap<usize, Vec<(usize, usize, f64)>> = SortedMap::new();
        for (row, group) in rows {
            let seen = row.map_or_else(Vec::new, |row| seen(&self.matrix, row));
            let beyond = self.matrix.columns();
            let want: Vec<usize> = group
                .iter()
                .map(|at| cells[*at].1.unwrap_or(beyond))
                .collect();
            let features = row.and_then(|row| self.features.as_ref()?.0.get(row));
            let features = features.map(Vec::as_slice).filter(|f| !f.is_empty());
            let (estimates, neighbours) = self.by_rows.predict(&seen, features, &want, row);
            let reference_index =
                row.and_then(|row| self.by_rows.reference().binary_search(&row).ok());
            #[allow(clippy::cast_precision_loss)]
            let row_coverage = seen.len() as f64 / beyond.max(1) as f64;
            for (at, estimate) in group.into_iter().zip(estimates) {
                let column = cells[at].1.filter(|column| *column < beyond);
                let own = column.is_some_and(|c| seen.iter().any(|seen| seen.column == c));
                let origin = match (own, seen.is_empty() && features.is_none()) {
                    (true, _) => Origin::Own,
                    (false, true) => Origin::Population,
                    (false, false) => Origin::Class,
                };
                found[at] = Some(prediction(estimate, origin, &neighbours));
                let (Some(column), Some(reference_index), false) = (column, reference_index, own)
                else {
                    continue;
                };
                if row_coverage * DOMINANCE_RATIO > self.column_coverage[column] {
                    columns
                        .entry(column)
                        .or_default()
                        .push((at, reference_index, row_coverage));
                }
            }
        }
        for (column, group) in columns {
            let seen = seen(&self.turned, column);
            let want: Vec<usize> = group
                .iter()
                .map(|(_, reference_index, _)| *reference_index)
                .collect();
            let features = self.column_features.as_ref().and_then(|f| f.0.get(column));
            let features = features.map(Vec::as_slice).filter(|f| !f.is_empty());
            if seen.is_empty() && features.is_none() {
                continue;
            }
            let (estimates, _) = self
                .by_columns
                .predict(&seen, features, &want, Some(column));
            for ((at, _, row_coverage), estimate) in group.into_iter().zip(estimates) {
                if let Some(by_row) = &mut found[at] {
                    let column_coverage = self.column_coverage[column];
                    by_row.join(estimate, row_coverage, column_coverage);
                }
            }
        }
        let population = || prediction(Estimate::default(), Origin::Population, &[]);
        found
            .into_iter()
            .map(|found| found.unwrap_or_else(population))
            .collect()
    }
}

fn prediction(estimate: Estimate, origin: Origin, neighbours: &[(usize, f64)]) -> Prediction {
    Prediction {
        mean: estimate.mean,
        deviation: libm::sqrt(estimate.variance),
        origin,
        neighbours: neighbours.iter().take(5).copied().collect(),
    }
}

impl Prediction {
    /// Merges in the column model's estimate. Each direction is weighted by its precision and by the square of the
    /// coverage of the data that it infers from.
    fn join(&mut self, by_column: Estimate, row_coverage: f64, column_coverage: f64) {
        let by_row = self.deviation * self.deviation;
        let rows = column_coverage * column_coverage / by_row.max(1e-12);
        let columns = row_coverage * row_coverage / by_column.variance.max(1e-12);
        let share = if row_coverage > DOMINANCE_RATIO * column_coverage {
            1.0
        } else {
            columns / (rows + columns)
        };
        if !share.is_finite() {
            return;
        }
        let mean = self.mean + share * (by_column.mean - self.mean);
        let (off, far) = (self.mean - mean, by_column.mean - mean);
        // Both estimates use much of the same data, so their errors do not average out.
        let variance =
            (1.0 - share) * (by_row + off * off) + share * (by_column.variance + far * far);
        self.mean = mean;
        self.deviation = libm::sqrt(variance);
        self.origin = if share < 1.0 {
            Origin::Both
        } else {
            Origin::Column
        };
        if self.origin == Origin::Column {
            self.neighbours.clear();
        }
    }
}
