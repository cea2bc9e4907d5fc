//! Finite-size correction for the shortest of `d` random queues: the 1/n term of the refined mean field approximation
//! (Gast and Van Houdt, SIGMETRICS 2018). At load 0.99 it is 2 to 3% of the mean response time of 500 queues.
//!
//! Let `f` be the drift of the tails `s`, `J` and `B` its first and second derivatives at the fixed point, and `Q` the
//! rate at which fluctuations arise there. The covariance `W` of the fluctuations solves `J W + W J' + Q = 0`, and the
//! tails shift by `V/n`, where `J V + B.W/2 + g = 0`. `g` is the change in drift from sampling the `d` queues without
//! replacement, as the model does.

/// Returns `n` times the excess of the mean response time over the limit, for a mean service time of 1. `d` must be at
/// least 2, and `different` selects sampling without replacement.
pub(super) fn correction(load: f64, d: f64, different: bool) -> f64 {
    let tails: Vec<f64> = super::queues::tails(load, d)
        .take_while(|tail| *tail > 1e-13)
        .take(40)
        .collect();
    let n = tails.len();
    // Levels count from 1; level 0 always holds all queues.
    let at = |i: usize| match i {
        0 => 1.0,
        _ => tails.get(i - 1).copied().unwrap_or(0.0),
    };
    let pow = |i: usize, by: f64| libm::pow(at(i), by);
    let mut jacobi = vec![vec![0.0; n]; n];
    for level in 1..=n {
        let row = &mut jacobi[level - 1];
        row[level - 1] = -load * d * pow(level, d - 1.0) - 1.0;
        if level > 1 {
            row[level - 2] = load * d * pow(level - 1, d - 1.0);
        }
        if level < n {
            row[level] = 1.0;
        }
    }
    let covariance = lyapunov(&jacobi, |level| {
        2.0 * load * (pow(level - 1, d) - pow(level, d))
    });
    let pairs = d * (d - 1.0);
    let curve = |level: usize| match level {
        0 => 0.0,
        _ => pairs * pow(level, d - 2.0) * covariance[(level - 1) * n + level - 1],
    };
    let lost = if different { pairs / 2.0 } else { 0.0 };
    let lost = |level: usize| lost * pow(level, d - 1.0) * (1.0 - at(level));
    let push: Vec<f64> = (1..=n)
        .map(|level| {
            let bent = 0.5 * load * (curve(level - 1) - curve(level));
            let lost = load * (lost(level) - lost(level - 1));
            -(bent + lost)
        })
        .collect();
    let moved = solve(jacobi, push);
    moved.iter().sum::<f64>() / load
}

/// Solves `J W + W J' + Q = 0` for a diagonal `Q`, by rows.
fn lyapunov(jacobi: &[Vec<f64>], noise: impl Fn(usize) -> f64) -> Vec<f64> {
    let n = jacobi.len();
    let mut matrix = vec![vec![0.0; n * n]; n * n];
    let mut right = vec![0.0; n * n];
    for i in 0..n {
        for j in 0..n {
            let row = &mut matrix[i * n + j];
            for k in 0..n {
                row[k * n + j] += jacobi[i][k];
                row[i * n + k] += jacobi[j][k];
            }
        }
        right[i * n + i] = -noise(i + 1);
    }
    solve(matrix, right)
}

/// Solves linear equations by Gaussian elimination with partial pivoting.
fn solve(mut matrix: Vec<Vec<f64>>, mut right: Vec<f64>) -> Vec<f64> {
    let n = right.len();
    for column in 0..n {
        let size = |row: &usize| matrix[*row][column].abs();
        let Some(pivot) = (column..n).max_by(|a, b| size(a).total_cmp(&size(b))) else {
            continue;
        };
        matrix.swap(column, pivot);
        right.swap(column, pivot);
        let (done, rest) = matrix.split_at_mut(column + 1);
        let top = &done[column];
        for (below, row) in rest.iter_mut().enumerate() {
            let factor = row[column] / top[column];
            if factor != 0.0 {
                for (cell, by) in row[column..].iter_mut().zip(&top[column..]) {
                    *cell -= factor * by;
                }
                right[column + 1 + below] -= factor * right[column];
            }
        }
    }
    for column in (0..n).rev() {
        let known: f64 = (column + 1..n).map(|k| matrix[column][k] * right[k]).sum();
        right[column] = (right[column] - known) / matrix[column][column];
    }
    right
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equations_are_solved() {
        let matrix = vec![
            vec![0.0, 2.0, 1.0],
            vec![1.0, 1.0, 0.0],
            vec![3.0, 0.0, 1.0],
        ];
        let solution = solve(matrix, vec![7.0, 3.0, 6.0]);
        for (found, expected) in solution.iter().zip([1.0, 2.0, 3.0]) {
            assert!((found - expected).abs() < 1e-12);
        }
    }

    #[test]
    fn the_correction_grows_as_published() {
        // About rho^2 / (2 (1 - rho)) tasks in all queues together, for two choices.
        for load in [0.9, 0.95, 0.99] {
            let expected = load / (2.0 * (1.0 - load));
            let found = correction(load, 2.0, false);
            assert!(
                (found / expected - 1.0).abs() < 0.03,
                "{load}: {found} {expected}"
            );
        }
    }
}
