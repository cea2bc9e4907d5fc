//! Run times of classes whose tasks have inputs of different sizes.
//!
//! The table has each run both in seconds and in seconds per MB. The model gets the time for a typical input.

use starling_placement::learn::input::{Spread, typical_input};
use starling_placement::{CellEstimate, ClassId, Column};
use starling_wire::observation::{PER_MB_PREFIX, column_name, column_of};

use crate::engine::Engine;
use crate::host::Conditions;

/// The logarithm of a run's input in MB.
pub(super) fn log_input(met: &Conditions) -> Option<f64> {
    met.input.map(|bytes| libm::log(bytes / 1e6))
}

impl Engine {
    pub(super) fn cell(&self, class: &str, column: &str) -> Option<Spread> {
        let it = self
            .gossip
            .observations()
            .summary(class, column, self.gossip.date())?;
        Some((
            CellEstimate {
                mean: it.mean,
                count: it.count,
            },
            it.variance,
        ))
    }

    fn typical_input(&self, class: &str) -> Option<f64> {
        typical_input(
            self.gossip
                .observations()
                .columns(class)
                .filter_map(|column| {
                    let time = column_name(Column::Platform(column.strip_prefix(PER_MB_PREFIX)?));
                    self.cell(class, &time).zip(self.cell(class, column))
                }),
        )
    }

    /// The logarithm of the factor by which a run's input exceeded the typical one, if the class's run times follow it.
    pub(super) fn input_excess(&self, class: &str, met: &Conditions) -> Option<f64> {
        Some(log_input(met)? - self.typical_input(class)?)
    }

    /// Gives the model the run times of a class on all platforms, if its inputs were measured.
    pub(super) fn apply_inputs(&mut self, class: &str) {
        let columns = || self.gossip.observations().columns(class);
        if !columns().any(|it| it.starts_with(PER_MB_PREFIX)) {
            return;
        }
        let typical = self.typical_input(class);
        for column in columns() {
            let Some(Column::Platform(platform)) = column_of(column) else {
                continue;
            };
            let time = match typical.zip(self.cell(class, &format!("{PER_MB_PREFIX}{platform}"))) {
                Some((input, (cost, _))) => Some(CellEstimate {
                    mean: cost.mean + input,
                    ..cost
                }),
                None => self.cell(class, column).map(|it| it.0),
            };
            self.knowledge
                .learned
                .learn(ClassId::of(class), Column::Platform(platform), time);
        }
    }
}
