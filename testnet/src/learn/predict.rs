//! Predictions for user-supplied measurements.

use serde::Serialize;
use starling_placement::learn::{EIGHTY, Effort, Features, Matrix, Origin, TwoWay};
use starling_sorted::{Order as _, SortedMap, SortedSet};

use super::files::Measured;

/// A prediction.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Predicted {
    /// The class.
    pub class: String,
    /// The column.
    pub column: String,
    /// The predicted median, in the unit of the measurements.
    pub prediction: f64,
    /// Lower end of the 80% interval.
    pub low: f64,
    /// Upper end of the 80% interval.
    pub high: f64,
    /// Source of the prediction: `own`, `class`, `column`, `both`, `population` or `prior`.
    pub origin: &'static str,
    /// The classes that contribute to the prediction, with their weights.
    pub neighbours: Vec<(String, f64)>,
}

/// Maximum magnitude of a logarithm, so that its exponential stays finite.
const MAX_LOG: f64 = 700.0;

const fn named(origin: Origin) -> &'static str {
    match origin {
        Origin::Own => "own",
        Origin::Class => "class",
        Origin::Column => "column",
        Origin::Both => "both",
        Origin::Population => "population",
        Origin::Prior => "prior",
    }
}

/// Predicts cells of a matrix from measurements of other cells. Works for both times and rates, because their
/// logarithms differ only in sign and the model is symmetric.
///
/// If columns have the names of classes, the matrix describes pairs, and a class's features also apply to its column.
pub fn predict(
    measured: &[Measured],
    questions: &[(String, String)],
    features: &SortedMap<String, Vec<f64>>,
) -> Vec<Predicted> {
    // Sort, so that the result does not depend on the order of the input lines.
    let mut measured: Vec<&Measured> = measured.iter().collect();
    measured.order_by(|a, b| {
        let names = (&a.class, &a.column).cmp(&(&b.class, &b.column));
        names
            .then(a.value.total_cmp(&b.value))
            .then(a.weight.total_cmp(&b.weight))
    });
    let of_questions = questions
        .iter()
        .map(|(class, column)| (class.as_str(), column.as_str()));
    let cells = measured
        .iter()
        .map(|m| (m.class.as_str(), m.column.as_str()));
    let (mut classes, mut columns) = (SortedSet::new(), SortedSet::new());
    for (class, column) in cells.chain(of_questions) {
        classes.insert(class);
        columns.insert(column);
    }
    let classes: Vec<&str> = classes.into_iter().collect();
    let columns: Vec<&str> = columns.into_iter().collect();
    let place = |names: &[&str], name: &str| names.binary_search(&name).ok();
    let mut matrix = Matrix::new(classes.len(), columns.len());
    for m in measured {
        if let Some((row, column)) = place(&classes, &m.class).zip(place(&columns, &m.column)) {
            // The files were validated on reading, and the matrix ignores invalid numbers.
            let _ = matrix.measure(row, column, m.value, m.weight);
        }
    }
    let of = |names: &[&str]| {
        let rows = names
            .iter()
            .map(|name| features.get(*name).cloned().unwrap_or_default());
        let rows: Vec<Vec<f64>> = rows.collect();
        rows.iter()
            .any(|row| !row.is_empty())
            .then_some(Features(rows))
    };
    let model = TwoWay::fit(matrix, of(&classes), of(&columns), Effort::STUDY);
    let cells: Vec<(Option<usize>, Option<usize>)> = questions
        .iter()
        .map(|(class, column)| (place(&classes, class), place(&columns, column)))
        .collect();
    let predicted = model.predict(&cells);
    let value = |log: f64| libm::exp(log.clamp(-MAX_LOG, MAX_LOG));
    questions
        .iter()
        .zip(predicted)
        .map(|((class, column), predicted)| Predicted {
            class: class.clone(),
            column: column.clone(),
            prediction: value(predicted.mean),
            low: value(predicted.mean - EIGHTY * predicted.deviation),
            high: value(predicted.mean + EIGHTY * predicted.deviation),
            origin: named(predicted.origin),
            neighbours: predicted
                .neighbours
                .iter()
                .map(|(row, share)| (classes[*row].to_owned(), *share))
                .collect(),
        })
        .collect()
}
