//! Runs a scenario on real daemons. [`job`] and [`faults`] translate a case into API requests. [`Account`] converts the
//! daemons' events into the simulator's outcome format, so that the two can be compared.

mod account;
mod orders;

pub use account::{Account, LiveResults};
pub use orders::{Unfit, faults, job};
