//! Class profiles, shared by both roles. The owner uses them for placement, and the host for slowdown limits.

use std::sync::Arc;

use starling_placement::{Classes, Fit, Learned, LearnedFit, MeasuredFit, Policy};

use crate::ranking::{Ranking, Reranked};

/// Class profiles, either configured or learned from the cluster's observations.
#[derive(Debug, Default)]
pub(crate) struct Knowledge {
    given: Option<Arc<dyn Classes>>,
    pub(crate) learned: Learned,
    pub(crate) ranking: Option<Ranking>,
    /// The hour in which the ages of cells were last counted, since 1970.
    pub(crate) aged: u64,
    /// When the calibration of this machine is next published.
    pub(crate) calibration_due: starling_wire::Time,
}

impl Knowledge {
    /// Uses fixed profiles from the configuration.
    pub(crate) fn give(&mut self, given: Option<Arc<dyn Classes>>) {
        self.given = given;
    }

    /// The profiles in effect.
    pub(crate) fn classes(&self) -> &dyn Classes {
        self.given.as_deref().unwrap_or(&self.learned)
    }

    /// The learned profiles, unless fixed ones are configured.
    pub(crate) fn own(&self) -> Option<&Learned> {
        self.given.is_none().then_some(&self.learned)
    }

    /// Calls `work` with the fit function that the policy selects.
    pub(crate) fn judge<T>(&self, policy: &Policy, work: impl FnOnce(&dyn Fit) -> T) -> T {
        if !policy.classes {
            return work(&Reranked(MeasuredFit, self.ranking));
        }
        let fit = LearnedFit {
            classes: self.classes(),
            contention: policy.contention,
        };
        work(&Reranked(fit, self.ranking))
    }
}
