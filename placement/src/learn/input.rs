//! Input bytes as the unit of work of a batch class, so that a large input does not look like a slow platform.

use crate::classes::CellEstimate;

/// The values of one cell: their mean and count, and their variance.
pub type Spread = (CellEstimate, f64);

/// The logarithm of a class's typical input in MB, if its run times follow its inputs.
///
/// Each item has a platform's logarithms of seconds and of seconds per MB. The unit applies unless it raises the
/// variance within platforms.
pub fn typical_input(platforms: impl IntoIterator<Item = (Spread, Spread)>) -> Option<f64> {
    let (mut count, mut sum, mut gain) = (0.0, 0.0, 0.0);
    for ((time, time_variance), (cost, cost_variance)) in platforms {
        count += cost.count;
        sum += cost.count * (time.mean - cost.mean);
        gain += cost.count * (time_variance - cost_variance);
    }
    (count > 0.0 && gain >= 0.0).then(|| sum / count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_applies_only_if_it_explains_run_times() {
        let cell = |mean, variance| (CellEstimate { mean, count: 3.0 }, variance);
        let with = |variance| {
            typical_input([
                (cell(5.0, 1.0), cell(1.0, variance)),
                (cell(3.0, 1.0), cell(1.0, variance)),
            ])
        };
        assert_eq!(
            (with(0.1), with(2.0), typical_input([])),
            (Some(3.0), None, None)
        );
    }
}
