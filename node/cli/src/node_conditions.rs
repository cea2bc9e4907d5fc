//! Explains the conditions that nodes report in their labels.

use starling_api::{NodeState, NodeView};
use starling_spec::labels::{CLOCK_SYNC, CPU_THROTTLED, MEMORY_CGROUP, MEMORY_CGROUP_REMEDY};

use crate::output::plain;

/// One line for each condition of a live node, with its remedy.
pub(crate) fn conditions(node: &NodeView) -> Vec<String> {
    if matches!(node.state, NodeState::Dead | NodeState::Left) {
        return Vec::new();
    }
    let name = plain(node.reference().label());
    let lines = node.labels.iter().filter_map(|(key, value)| {
        Some(match (key.as_str(), value.as_str()) {
            (MEMORY_CGROUP, _) => format!(
                "{name} cannot enforce memory limits, because its memory cgroup is disabled; {MEMORY_CGROUP_REMEDY}"
            ),
            (CPU_THROTTLED, "voltage") => {
                format!("the CPU of {name} is throttled by low voltage; use a stronger power supply")
            }
            (CPU_THROTTLED, _) => format!("the CPU of {name} is throttled by heat; improve its cooling"),
            (CLOCK_SYNC, _) => format!(
                "the clock of {name} has not been synchronized since boot; schedules wait while that is true of most nodes"
            ),
            _ => return None,
        })
    });
    lines.collect()
}
