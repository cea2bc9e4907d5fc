//! Conditions of the machine that the node publishes as labels.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use starling_exec::sense::lacks_memory_cgroup;
use starling_probe::Board;
use starling_spec::labels::{CLOCK_SYNC, CPU_THROTTLED, MEMORY_CGROUP};
use starling_wire::Time;

/// Time for which throttling is reported after it was last seen. A board at its limit is throttled in short bursts, and
/// every change of a label is sent to all nodes and makes them write to their disks.
const THROTTLING_HOLD: Duration = Duration::from_secs(300);

/// The key of each condition's label, and its value while the condition holds.
pub(crate) type ConditionLabels = [(&'static str, Option<&'static str>); 3];

/// Reads the conditions.
pub struct Conditions {
    board: Option<Board>,
    lacks_memory_cgroup: bool,
    /// The first cause of the current throttling, and the time until which it is reported.
    throttling: Option<(&'static str, Time)>,
}

impl Conditions {
    /// The conditions of the machine whose system directories are below `root`.
    pub fn new(root: &Path) -> Self {
        Self {
            board: Board::detect(root),
            lacks_memory_cgroup: lacks_memory_cgroup(root),
            throttling: None,
        }
    }

    pub(crate) fn read(&mut self, now: Time) -> ConditionLabels {
        let board = self.board.as_ref();
        self.throttling.take_if(|(_, until)| *until <= now);
        if let Some(cause) = board.and_then(Board::throttling) {
            self.throttling.get_or_insert((cause, now)).1 = now + THROTTLING_HOLD;
        }
        let awaits_clock = board.is_some_and(Board::awaits_clock_sync);
        [
            (MEMORY_CGROUP, self.lacks_memory_cgroup.then_some("missing")),
            (CPU_THROTTLED, self.throttling.map(|(cause, _)| cause)),
            (CLOCK_SYNC, awaits_clock.then_some("pending")),
        ]
    }
}

/// Sets or removes the label of each condition. Returns whether any has changed.
pub(crate) fn apply<'a>(
    conditions: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    labels: &mut BTreeMap<String, String>,
) -> bool {
    let mut has_changed = false;
    for (key, value) in conditions {
        let before = match value {
            Some(value) => labels.insert(key.to_owned(), value.to_owned()),
            None => labels.remove(key),
        };
        has_changed |= before.as_deref() != value;
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn bursts_of_throttling_change_the_label_once() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("sys/firmware/devicetree/base");
        let zone = root.path().join("sys/class/thermal/thermal_zone0");
        for dir in [&tree, &zone] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(tree.join("model"), "Raspberry Pi 4 Model B\0").unwrap();
        let (mut conditions, mut labels) = (Conditions::new(root.path()), BTreeMap::new());
        let changes = (0..100).map(|step| step * 10).filter(|second| {
            let is_hot = [100, 200, 400].contains(second);
            fs::write(zone.join("temp"), if is_hot { "81000" } else { "79000" }).unwrap();
            let now = Time::ZERO + Duration::from_secs(*second);
            apply(conditions.read(now), &mut labels)
        });
        assert_eq!(changes.collect::<Vec<_>>(), [100, 700]);
        assert!(labels.is_empty());
    }
}
