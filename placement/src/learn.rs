//! The learned model. It predicts a class's performance on a platform, next to another class or at another size, from a
//! few measurements of that class and many of other classes.
//!
//! A matrix has a row per class and a column per measured condition. A cell is the natural logarithm of a time or a
//! speed, so factors become differences. Few cells are measured. [`Model`] predicts the others with three components:
//!
//! * the *floor*, an additive ridge model (class + column). It explains most of the variance, and is the baseline that
//!   the other components must match;
//! * the *conditional Gaussian*: the well-measured rows give a mean and a covariance, from which a sparse row with an
//!   unknown level is inferred;
//! * the *nearest rows*: a narrower copy of that Gaussian around each reference row, weighted by how well it explains
//!   the cells (kernels shrunk towards the mean as in West, "Approximating posterior distributions by mixtures", 1993).
//!
//! The likelihood of held-out cells determines the weight of each component, and the same cells calibrate the prediction
//! intervals. [`TwoWay`] also models the matrix by columns, so a new column (a platform or a neighbour) is inferred like
//! a new class. For pairs, this gives each class a sensitivity vector and a pressure vector instead of one noisiness score.
//!
//! Predictions are identical on every machine: sums have a fixed order, nalgebra without `std` has no CPU-specific
//! kernels, and roots, logarithms and exponentials come from libm.

mod attribution;
mod colocation;
mod contention;
mod error;
mod features;
mod fill;
mod floor;
mod gauss;
pub mod input;
mod learned;
mod matrix;
mod model;
mod pairs;
mod prior;
pub mod requests;
mod search;
mod twoway;

#[cfg(test)]
mod tests;

pub use attribution::Attribution;
pub use colocation::Colocation;
pub use contention::{Profile, Sensed, WARY};
pub use error::LearnError;
pub use features::Features;
pub use learned::{Column, Learned};
pub use matrix::Matrix;
pub use model::{Effort, Estimate, Model, Seen};
pub use pairs::{MAX_PAIRS, Pair, PairCell, PlatformId};
pub use twoway::{Prediction, TwoWay};

pub use crate::origin::Origin;

/// Half of the width of an interval that holds 80% of a normal distribution, in standard deviations.
pub const EIGHTY: f64 = 1.281_551_565_544_6;
