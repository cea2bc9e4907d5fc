//! The default partition policy of jobs that have side effects and finish.

use starling_api::{JobRequest, NodeState, NodeView};

use crate::spec_from_request;

/// Whether a request sets no policy, and could have `wait`.
pub fn lacks_partition_policy(job: &JobRequest) -> bool {
    job.partition.is_none()
        && spec_from_request(job.clone()).is_ok_and(|spec| spec.obstacle_to_waiting().is_none())
}

/// Whether all members know the policy `wait`. An owner that runs 0.4.0 grants no lease for it. Remove in 0.6.0.
pub fn supports_waiting(nodes: &[NodeView]) -> bool {
    let mut members = nodes.iter().filter(|node| node.state != NodeState::Left);
    members.all(|node| !node.version.starts_with("0.4."))
}
