//! Commands that change declarations, and fetches before updates.

use std::time::Duration;

use starling_engine::declared::Change;
use starling_engine::{Command, Input, RequestId};
use starling_wire::NodeId;

use super::queue::Action;
use super::world::World;

/// With this variable, no node can fetch the content of a job.
pub const UNFETCHABLE: &str = "SIM_UNFETCHABLE";

/// With this variable, the tasks of a workload answer every request with a server error.
pub const BROKEN: &str = "SIM_BROKEN";

impl World {
    /// Like [`World::command`], for a change of declarations.
    pub fn declare(&mut self, node: NodeId, change: Change) -> RequestId {
        self.command(node, Command::Declare(change))
    }

    /// The size of all frames so far.
    pub const fn bytes_sent(&self) -> u64 {
        self.tally.messages.spread_bytes + self.tally.messages.placement_bytes
    }

    /// Records the end of a fetch, and the commands that change what the oracles expect.
    pub(super) fn note_declared_input(&mut self, at: u32, input: &Input) {
        match input {
            Input::Fetched { job, .. } => _ = self.fetches.remove(&(at, *job)),
            Input::Command { command, .. } => match command {
                Command::Remove(job) => self.note_removed(*job),
                Command::Declare(change) => self.audit_declaration(change),
                _ => {}
            },
            _ => {}
        }
    }

    /// A fetch takes as long as a start.
    pub(super) fn begin_fetches(&mut self, at: u32) {
        let wanted = self
            .machines
            .at(at)
            .engine
            .iter()
            .flat_map(|it| it.fetches());
        let new = wanted.filter(|(job, _)| self.fetches.insert((at, *job)));
        for (job, fails) in new
            .map(|(job, spec)| (job, spec.env.contains_key(UNFETCHABLE)))
            .collect::<Vec<_>>()
        {
            let result = if fails {
                Err("no node has the file".to_owned())
            } else {
                Ok(())
            };
            self.push(
                self.now + Duration::from_micros(self.spawn.1),
                at,
                Action::Input(Box::new(Input::Fetched { job, result })),
            );
        }
    }
}
