//! The effects that wake the watchers of this node's tasks.

use starling_engine::{Effect, EventKind};

/// Whether an effect starts or stops a task, or shows that a service fell asleep or woke up.
pub(crate) const fn changes_tasks(effect: &Effect) -> bool {
    match effect {
        Effect::Event(event) => matches!(event.kind, EventKind::JobAsleep | EventKind::JobAwake),
        _ => matches!(effect, Effect::Start { .. } | Effect::StopTask { .. }),
    }
}
