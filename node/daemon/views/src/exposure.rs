//! The jobs whose variables and files a node has had.

use starling_engine::Engine;
use starling_sorted::Order as _;
use starling_wire::NodeId;

use crate::names;

/// Maximum number of jobs in one node's answer.
const MAX_JOBS: usize = 2_000;

/// The names of the jobs in this node's records that `node` may have had, each with whether that is certain.
pub fn jobs_of(engine: &Engine, node: NodeId) -> Vec<(String, bool)> {
    // The runs of a schedule have its variables.
    let jobs = engine.jobs().filter(|job| job.spec.run_of.is_none());
    let held = jobs.filter_map(|job| Some((job, engine.exposure(job, &node)?)));
    let mut held: Vec<_> = held.collect();
    held.order_by_key(|(job, is_certain)| (job.state.is_over(), !is_certain));
    let held = held.into_iter().take(MAX_JOBS);
    held.map(|(job, is_certain)| (names::of_spec(job.id, &job.spec), is_certain))
        .collect()
}
