//! The controller's measures against writers, which a short freeze does not always expose.

use super::{LEVELS_PER_STEP, Watch};
use crate::classes::ClassId;
use crate::guard::probe::most_active;
use crate::guard::{Action, Neighbour, Symptoms};

/// A writer with [bursts](crate::guard::bursts) begins with this many relapses, so that a relaxation outlasts the
/// time between them.
const FIRST_RELAPSES: u32 = 3;

impl Watch {
    fn is_unlimited_writer(&self, neighbour: &Neighbour) -> bool {
        let held = self.held.get(&neighbour.class);
        neighbour.is_heavy_writer() && held.is_none_or(|held| held.restraint.disk_limit().is_none())
    }

    /// Accepts the cluster's findings about the largest writers, whose probes take long. One that a freeze here refutes
    /// stays refuted.
    pub(super) fn recall(&mut self, neighbours: &[Neighbour], is_known: impl Fn(ClassId) -> bool) {
        self.recalled.retain(|class| {
            self.held.contains_key(class)
                || neighbours.iter().any(|neighbour| neighbour.class == *class)
        });
        for writer in most_active(neighbours, |neighbour| neighbour.disk) {
            let class = writer.class;
            if writer.is_heavy_writer() && is_known(class) && self.recalled.insert(class) {
                self.proved.insert(class);
            }
        }
    }

    /// Begins a trial with limits, if the service keeps stalling beside writers. Returns whether it did.
    pub(super) fn try_writers(&mut self, neighbours: &[Neighbour]) -> bool {
        let mut writers = neighbours.to_vec();
        writers.retain(|neighbour| self.is_unlimited_writer(neighbour));
        self.bursts.try_writers(&writers)
    }

    pub(super) fn convict_for_bursts(
        &mut self,
        suspects: &[ClassId],
        slowdown: f64,
        neighbours: &[Neighbour],
    ) -> Vec<Action> {
        let actions = self.convict(suspects, slowdown, neighbours);
        for (class, held) in &mut self.held {
            if suspects.contains(class) {
                held.relapses = held.relapses.max(FIRST_RELAPSES);
            }
        }
        actions
    }

    /// Tightens the limits of proved writers that have lost their disk limit, after one stall. Their data reaches the disk
    /// in bursts, long after a relaxation. Returns whether there were any.
    pub(super) fn limit_bursts(&mut self, neighbours: &[Neighbour], symptoms: Symptoms) -> bool {
        let may_burst = |neighbour: &&Neighbour| {
            let held = self.held.get(&neighbour.class);
            self.proved.contains(&neighbour.class)
                && self.is_unlimited_writer(neighbour)
                && held.is_some_and(|held| held.is_relaxed || held.suspended > 0)
        };
        let writers: Vec<&Neighbour> = neighbours.iter().filter(may_burst).collect();
        let is_due = symptoms.is_late() && !writers.is_empty();
        if is_due {
            self.limit(&writers, LEVELS_PER_STEP);
        }
        is_due
    }
}
