//! Values for unit tests.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Amounts, Resources};
use starling_wire::{JobId, JobSpec, NodeId, TaskId, Time};

use crate::job::Job;
use crate::saved::AllocationRow;

pub(crate) const ME: NodeId = NodeId([0; 32]);
pub(crate) const A: NodeId = NodeId([1; 32]);
pub(crate) const B: NodeId = NodeId([2; 32]);

pub(crate) fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

pub(crate) const fn task(job: u64, index: u32) -> TaskId {
    TaskId {
        job: JobId(job),
        index,
    }
}

/// A job with `count` pending tasks. [`ME`] acts for it, and [`A`] and [`B`] are its other owners.
pub(crate) fn job(id: u64, count: u32) -> Job {
    job_from(
        id,
        JobSpec {
            count,
            ..JobSpec::default()
        },
    )
}

pub(crate) fn job_from(id: u64, spec: JobSpec) -> Job {
    Job::new(JobId(id), Arc::new(spec), ME, vec![ME, A, B], Time(id))
}

pub(crate) fn cpu_amount(amount: u64) -> Amounts {
    [("cpu".to_owned(), amount)].into_iter().collect()
}

/// The row of a task of the class `web` that reserves `cpu` millicores.
pub(crate) fn allocation_row(owner: NodeId, cpu: u32) -> AllocationRow {
    AllocationRow {
        needs_spec: false,
        epoch: 1,
        owner,
        need: Resources {
            cpu,
            ..Resources::default()
        },
        since: Time::ZERO,
        class: "web".into(),
        owners: vec![owner],
        priority: None,
        items: Vec::new(),
    }
}
