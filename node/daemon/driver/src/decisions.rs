//! The data stored with an event in the history: the task's state and its placement decision.

use starling_api::{TaskState, WhyView};
use starling_engine::{Engine, Event, EventKind};
use starling_local::latency::Latency;
use starling_sorted::SortedMap;
use starling_views::dates::Dates;
use starling_views::views;
use starling_views::why::why;
use starling_wire::JobId;

/// Maximum number of jobs tracked. Beyond it, some decisions are stored twice.
const MAX_JOBS: usize = 4_096;

/// The time of the last stored decision of each job. Tasks placed in one batch share a decision.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    stored: SortedMap<JobId, u64>,
}

impl Decisions {
    /// The task state and placement decision to store with a new event. Also records the placement latency.
    pub(crate) fn details(
        &mut self,
        engine: &Engine,
        event: &Event,
        dates: Dates,
        latency: &Latency,
    ) -> (Option<TaskState>, Option<Box<WhyView>>) {
        let Some(id) = event.task else {
            return (None, None);
        };
        let Some(job) = engine.job(id.job) else {
            return (None, None);
        };
        let state = job.task(id.index).map(|task| views::state(task.state));
        let decided = match event.kind {
            EventKind::TaskPlaced => job.task(id.index).and_then(|task| task.decision.as_ref()),
            _ => None,
        };
        let Some(decided) = decided.map(|decision| decision.at_us) else {
            return (state, None);
        };
        if job.task(id.index).is_some_and(|task| task.past.is_empty()) {
            latency.record(engine.gossip().now().since(job.submitted));
        }
        if self.stored.get(&id.job) == Some(&decided) {
            return (state, None);
        }
        if self.stored.len() >= MAX_JOBS {
            self.stored.clear();
        }
        self.stored.insert(id.job, decided);
        (state, why(engine, id, dates).map(Box::new))
    }
}
