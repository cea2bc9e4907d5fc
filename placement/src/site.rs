//! The preference for the site at which a job's files and services are. Another site is used only if a task fits there
//! better by more than a penalty, or if the nearer nodes lack capacity.

use crate::feasible::{Need, feasible};
use crate::fit::Fit;
use crate::plan::CachedNode;

/// The penalty for running away from the services that a job uses, or else from the node that accepted it. A score of 1
/// is a task's best speed, and an idle node scores at most 0.4 more than a full one.
const REMOTE_PENALTY: f64 = 0.3;
/// The greatest penalty for copying a job's files to another site. Half of it applies at [`HALF_PENALTY_BYTES`].
const MAX_COPY_PENALTY: f64 = 0.5;
const HALF_PENALTY_BYTES: f64 = 16.0 * 1024.0 * 1024.0;

/// The amount by which a node's score is lowered. `bytes` is the size of the files that must be copied to its site.
#[allow(clippy::cast_precision_loss)]
pub fn penalty(is_elsewhere: bool, bytes: u64) -> f64 {
    let bytes = bytes as f64;
    let distance = if is_elsewhere { REMOTE_PENALTY } else { 0.0 };
    distance + MAX_COPY_PENALTY * bytes / (bytes + HALF_PENALTY_BYTES)
}

/// Removes the nodes that have a greater penalty than the best one, unless the others cannot take all `tasks`.
pub fn keep_nearest<K>(
    view: &mut Vec<CachedNode<'_, K>>,
    need: &Need<'_>,
    tasks: u32,
    fit: &dyn Fit,
    penalty: impl Fn(&K) -> f64,
) {
    let nodes = view.iter().map(|known| (known, penalty(&known.node)));
    if let Some(limit) = penalty_limit(nodes, need, tasks, fit) {
        view.retain(|known| penalty(&known.node) <= limit);
    }
}

/// The penalty of the best node, if the nodes up to that penalty can take all `tasks`.
pub(crate) fn penalty_limit<'a, K: 'a>(
    nodes: impl Iterator<Item = (&'a CachedNode<'a, K>, f64)>,
    need: &Need<'_>,
    tasks: u32,
    fit: &dyn Fit,
) -> Option<f64> {
    // The penalty, the score and the number of tasks of each node that can take one.
    let open = nodes.filter_map(|(known, penalty)| {
        feasible(need, &known.facts, &known.load).ok()?;
        let score = fit.fit(need, &known.facts, &known.load);
        score.within(need).ok()?;
        let room = known.load.free.room_for(&need.resources, tasks);
        Some((penalty, score.total(), room))
    });
    let open: Vec<(f64, f64, u32)> = open.collect();
    let &(limit, ..) = open
        .iter()
        .max_by(|a, b| (a.1 - a.0).total_cmp(&(b.1 - b.0)))?;
    let near = open.iter().filter(|(penalty, ..)| *penalty <= limit);
    (near.map(|(.., room)| u64::from(*room)).sum::<u64>() >= u64::from(tasks)).then_some(limit)
}
