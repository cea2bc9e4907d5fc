//! Records the world's events in the trace.

use super::Sink;
use crate::sim::world::World;

impl World {
    /// Makes the trace use the machines' names.
    pub(crate) fn name_machines(&mut self) {
        let names = self
            .machines
            .iter()
            .map(|it| (it.node, it.fixed.name.clone()));
        self.trace.set_labels(self.now, names.collect());
    }

    /// Replaces the node IDs in a text with those names.
    pub(crate) fn with_names(&self, text: &str) -> String {
        self.trace.named(text)
    }

    /// Writes a custom line to the trace.
    pub fn remark(&mut self, text: &str) {
        self.trace.remark(self.now, text);
    }

    /// Writes every event from now on to `sink`, if there is one.
    pub fn trace_to(&mut self, sink: Option<Sink>) {
        self.trace.sink = sink;
    }
}
