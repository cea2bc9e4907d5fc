//! The one node selection. Filters exclude a node and give the reason; preferences order the others in tiers. Scouts,
//! probes and offers only supply the nodes, and [`plan`](crate::plan()) chooses within a tier.
//!
//! A rule in [`Purpose::check`] or [`Selection::next_tier`] applies to every path that chooses a node, and to `why`.

#[cfg(test)]
mod tests;

use crate::constraint::Constraint;
use crate::feasible::{Miss, Need, could_ever};
use crate::fit::Fit;
use crate::plan::CachedNode;
use crate::site;

/// The use of the selected nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A round of placement. A full node is eligible, because its record may be stale and it has a waitlist.
    Place,
    /// An offer, a hold or a gang, for which the host checks the capacity.
    Hold,
    /// Preemption, for which free capacity does not matter.
    Preempt,
    /// The destination of a running task, which must be free now.
    Move,
    /// The holder of a volume's copy. A node that is too small for the job can still serve the copy to the next home.
    Copy,
    /// The next home of a volume. A free node comes first, because it can fetch the copy.
    Home,
}

/// The reason why a node is not used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exclusion {
    #[error("{0}")]
    Unfit(Miss),
    #[error("its volumes are unavailable")]
    NoVolumes,
    #[error("its anonymous volumes are on another node")]
    AnonymousVolumes,
    #[error("its framework has declined the node")]
    Declined,
    #[error("one of its tasks is being moved off the node")]
    Vacated,
    #[error("a staged update gives the node to another version")]
    OtherStage,
    #[error("node has refused tasks although it reported free capacity")]
    Distrusted,
    #[error("worker may not have the job's secrets, because no granted label meets `{0}`")]
    Ungranted(Constraint),
    #[error("node cannot isolate the job's project")]
    NoIsolation,
    #[error("node cannot write to its disk")]
    Storage,
    #[error("its tasks have recently failed on the node or were moved off it")]
    JobFailed,
    #[error("several jobs in a row have failed on the node")]
    Failing,
    #[error("node is much slower for its class than another")]
    Slow,
}

/// The caller's knowledge of a node that its record lacks.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// A conflict with the job's volumes, ports or framework, or a feature that the node lacks.
    pub obstacle: Option<Exclusion>,
    /// See [`Exclusion::JobFailed`].
    pub has_failed_job: bool,
    /// See [`Exclusion::Failing`].
    pub is_failing: bool,
    /// See [`Exclusion::Slow`].
    pub is_slow: bool,
    /// Whether it already runs a service that has one replica on each node.
    pub is_served: bool,
    /// Whether it has the task's anonymous volumes, or a copy of the volume.
    pub has_data: bool,
    /// Whether the previous version listens there on the same ports.
    pub has_predecessor: bool,
    /// Whether it was asked in vain, for a reason that its load does not show.
    pub has_refused: bool,
    /// Whether an earlier round has asked it.
    pub was_asked: bool,
    /// Whether its traffic is paid for.
    pub is_metered: bool,
    /// Number of replicas in its failure domain, if they are spread.
    pub replicas: Option<u32>,
    /// See [`site::penalty`].
    pub distance: f64,
}

impl Standing {
    /// The reason why a task would rather wait for another eligible node than use this one.
    pub fn avoidance(&self) -> Option<Exclusion> {
        let failed = self.has_failed_job.then_some(Exclusion::JobFailed);
        failed
            .or_else(|| self.is_failing.then_some(Exclusion::Failing))
            .or_else(|| self.is_slow.then_some(Exclusion::Slow))
    }
}

impl Purpose {
    /// Applies the filters to one node.
    pub fn check<K>(
        self,
        need: &Need<'_>,
        node: &CachedNode<'_, K>,
        standing: &Standing,
    ) -> Result<(), Exclusion> {
        if let Some(obstacle) = &standing.obstacle {
            return Err(obstacle.clone());
        }
        let fits = match self {
            Self::Move => crate::feasible(need, &node.facts, &node.load),
            _ => could_ever(need, &node.facts),
        };
        match fits {
            Err(Miss::Resource { .. }) if self == Self::Copy => {}
            other => other.map_err(Exclusion::Unfit)?,
        }
        if node.load.draining {
            return Err(Exclusion::Unfit(Miss::Draining));
        }
        Ok(())
    }

    /// Whether a node passes the filters by its record alone.
    pub fn admits<K>(self, need: &Need<'_>, node: &CachedNode<'_, K>) -> bool {
        self.check(need, node, &Standing::default()).is_ok()
    }
}

/// Whether a node could take a task now, by its record alone.
pub fn is_free<K>(need: &Need<'_>, node: &CachedNode<'_, K>) -> bool {
    need.resources.fits(&node.load.free) && Purpose::Place.admits(need, node)
}

type Entry<'a, K> = (CachedNode<'a, K>, Standing);

/// The result of [`select`].
pub struct Selection<'a, 'n, K> {
    need: Need<'n>,
    purpose: Purpose,
    /// The eligible nodes that no tier has had yet.
    rest: Vec<Entry<'a, K>>,
    /// The nodes that the filters have excluded, and those that the tiers so far have avoided.
    pub excluded: Vec<(K, Exclusion)>,
}

/// Equally preferred nodes.
pub struct Tier<'a, K> {
    /// Empty after the last tier.
    pub nodes: Vec<CachedNode<'a, K>>,
    /// Whether the tier holds only for one task, because each replica changes the order.
    pub is_single: bool,
    /// Whether other nodes were passed over only for their site.
    pub is_local: bool,
}

/// Filters nodes for a purpose.
pub fn select<'a, 'n, K: Copy>(
    need: Need<'n>,
    purpose: Purpose,
    nodes: impl IntoIterator<Item = Entry<'a, K>>,
) -> Selection<'a, 'n, K> {
    let (mut rest, mut excluded): (Vec<_>, _) = (nodes.into_iter().collect(), Vec::new());
    rest.retain(|(node, standing)| {
        let checked = purpose.check(&need, node, standing);
        checked
            .map_err(|reason| excluded.push((node.node, reason)))
            .is_ok()
    });
    Selection {
        need,
        purpose,
        rest,
        excluded,
    }
}

impl<'a, K: Copy> Selection<'a, '_, K> {
    /// Takes the most preferred of the remaining nodes, for `tasks` tasks. An earlier preference outweighs all later ones.
    pub fn next_tier(&mut self, tasks: u32, fit: &dyn Fit) -> Tier<'a, K> {
        let (need, purpose) = (self.need, self.purpose);
        let ignores_load = matches!(purpose, Purpose::Preempt | Purpose::Copy | Purpose::Home);
        let is_open =
            |node: &CachedNode<'_, K>| ignores_load || need.resources.fits(&node.load.free);
        let tier = &mut std::mem::take(&mut self.rest);

        self.avoid(tier, &Exclusion::JobFailed, |(_, it)| it.has_failed_job);
        if purpose == Purpose::Copy {
            self.prefer(tier, |(node, it)| {
                (it.is_metered, !need.resources.fits(&node.facts.capacity))
            });
        } else if purpose == Purpose::Home {
            self.prefer(tier, |(node, _)| !need.resources.fits(&node.load.free));
        }
        self.prefer(tier, |(node, it)| {
            (it.is_served, !(it.has_data && is_open(node)))
        });
        if tier.iter().any(|(_, it)| it.has_predecessor) {
            self.prefer(tier, |(node, it)| it.has_predecessor || !is_open(node));
        }
        self.prefer(tier, |(_, it)| it.has_refused);
        let is_single = tier
            .iter()
            .filter(|(node, it)| it.replicas.is_some() && is_open(node))
            .count()
            > 1;
        if is_single {
            self.prefer(tier, |(node, it)| (!is_open(node), it.replicas));
        }
        self.avoid(tier, &Exclusion::Failing, |(_, it)| it.is_failing);
        self.prefer(tier, |(_, it)| it.was_asked);
        let before = tier.len();
        if tier.iter().any(|(_, it)| it.distance > 0.0) {
            let distances = tier.iter().map(|(node, it)| (node, it.distance));
            let limit = match ignores_load {
                true => distances
                    .map(|(_, distance)| distance)
                    .min_by(f64::total_cmp),
                false => {
                    site::penalty_limit(distances, &need, if is_single { 1 } else { tasks }, fit)
                }
            };
            self.prefer(tier, |(_, it)| {
                limit.is_some_and(|limit| it.distance > limit)
            });
        }
        let is_local = tier.len() < before;
        if tier.iter().any(|(node, it)| it.is_slow && is_open(node)) {
            self.avoid(tier, &Exclusion::Slow, |(_, it)| it.is_slow);
        }
        Tier {
            nodes: tier.iter().map(|(node, _)| *node).collect(),
            is_single,
            is_local,
        }
    }

    /// The nodes of all tiers, best first.
    pub fn tiers(mut self, tasks: u32, fit: &dyn Fit) -> Vec<Vec<CachedNode<'a, K>>> {
        let tiers = std::iter::repeat_with(|| self.next_tier(tasks, fit).nodes);
        tiers.take_while(|nodes| !nodes.is_empty()).collect()
    }

    /// Keeps the nodes with the lowest rank, and leaves the others for later tiers.
    fn prefer<R: Ord>(&mut self, tier: &mut Vec<Entry<'a, K>>, rank: impl Fn(&Entry<'a, K>) -> R) {
        if let Some(best) = tier.iter().map(&rank).min() {
            self.rest
                .extend(tier.extract_if(.., |entry| rank(entry) > best));
        }
    }

    /// A preference for which a task waits, so that `why` must name it.
    fn avoid(
        &mut self,
        tier: &mut Vec<Entry<'a, K>>,
        reason: &Exclusion,
        is_avoided: fn(&Entry<'a, K>) -> bool,
    ) {
        let before = self.rest.len();
        self.prefer(tier, is_avoided);
        self.excluded.extend(
            self.rest[before..]
                .iter()
                .map(|(node, _)| (node.node, reason.clone())),
        );
    }
}
