//! Fetching the images, files and secrets of an update before its tasks are placed here.

use std::sync::Arc;
use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::declared::DeclaredMessage;
use starling_wire::{JobId, JobSpec, NodeId, Time};

use crate::context::Ctx;
use crate::host::Host;

/// A fetch that no owner has asked about for this long is cancelled or forgotten.
const FETCH_TTL: Duration = Duration::from_secs(30);
/// Maximum number of unfinished fetches. Further requests are repeated by their owners.
const MAX_RUNNING: usize = 16;
const MAX_FETCHES: usize = 4_096;
/// Maximum length of an error, in bytes.
const MAX_ERROR: usize = 1_024;

struct Fetch {
    spec: Arc<JobSpec>,
    owner: NodeId,
    asked: Time,
    result: Option<Result<(), String>>,
}

#[derive(Default)]
pub(super) struct Fetches(SortedMap<JobId, Fetch>);

impl Host {
    pub(crate) fn running_fetches(&self) -> impl Iterator<Item = (JobId, &Arc<JobSpec>)> {
        self.workloads
            .fetches
            .0
            .iter()
            .filter(|it| it.1.result.is_none())
            .map(|(job, it)| (*job, &it.spec))
    }

    pub(crate) fn fetched_spec(&self, job: JobId) -> Option<Arc<JobSpec>> {
        self.workloads
            .fetches
            .0
            .get(&job)
            .map(|it| Arc::clone(&it.spec))
    }

    pub(crate) fn expire_fetches(&mut self, now: Time) {
        self.workloads
            .fetches
            .0
            .retain(|_, it| now.since(it.asked) < FETCH_TTL);
    }

    pub(crate) fn on_fetch(
        &mut self,
        owner: NodeId,
        job: JobId,
        spec: Arc<JobSpec>,
        ctx: &mut Ctx<'_>,
    ) {
        let has_space = self.running_fetches().count() < MAX_RUNNING
            && self.workloads.fetches.0.len() < MAX_FETCHES;
        let all = &mut self.workloads.fetches.0;
        if let Some(fetch) = all.get_mut(&job) {
            (fetch.owner, fetch.asked) = (owner, ctx.now);
            if let Some(result) = fetch.result.clone() {
                ctx.send(owner, DeclaredMessage::Fetched(job, result.err()).into());
            }
        } else if has_space {
            all.insert(
                job,
                Fetch {
                    spec,
                    owner,
                    asked: ctx.now,
                    result: None,
                },
            );
        }
    }

    pub(crate) fn end_fetch(
        &mut self,
        job: JobId,
        mut result: Result<(), String>,
        ctx: &mut Ctx<'_>,
    ) {
        if let Err(error) = &mut result {
            error.truncate(error.floor_char_boundary(MAX_ERROR));
        }
        if let Some(fetch) = self.workloads.fetches.0.get_mut(&job) {
            fetch.result = Some(result.clone());
            ctx.send(
                fetch.owner,
                DeclaredMessage::Fetched(job, result.err()).into(),
            );
        }
    }
}
