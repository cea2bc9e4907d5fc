//! Commands that change declarations, and fetches before updates.

use std::hash::Hasher;
use std::time::Duration;

use starling_engine::declared::Change;
use starling_engine::{Effects, RequestId, Step};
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
        self.request_step(node, |request| Step::Declare(request, change))
    }

    /// Like [`World::command`], for a step that is answered.
    #[doc(hidden)]
    pub fn request_step(
        &mut self,
        node: NodeId,
        step: impl FnOnce(RequestId) -> Step,
    ) -> RequestId {
        self.requests += 1;
        if let Some(at) = self.machines.find(&node) {
            self.push(self.now, at, Action::Step(Box::new(step(self.requests))));
        }
        self.requests
    }

    /// The size of all frames so far.
    pub const fn bytes_sent(&self) -> u64 {
        self.tally.messages.spread_bytes + self.tally.messages.placement_bytes
    }

    pub(super) fn feed_step(&mut self, at: u32, step: Step) {
        // Earlier inputs come first.
        self.run_batch(at);
        self.digest.write(&starling_wire::encode(&step));
        match &step {
            Step::Fetched(job, _) => _ = self.fetches.remove(&(at, *job)),
            Step::Remove(_, job) => self.note_removed(*job),
            Step::Declare(_, change) => self.audit_declaration(change),
            _ => {}
        }
        let machine = self.machines.at_mut(at);
        let (local, mut fx) = (machine.clock.at(self.now), Effects::default());
        machine.status = None;
        if let Some(engine) = &mut machine.engine {
            engine.step(local, step, &mut fx);
            engine.tick(local, &mut fx);
            self.after_input(at, fx);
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
                Action::Step(Box::new(Step::Fetched(job, result))),
            );
        }
    }
}
