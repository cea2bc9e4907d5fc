//! The encoding of a job's details. Released clients reject unknown keys in `spec`, so newer ones are beside it.

use serde::{Deserialize, Serialize};

use crate::{ImageIdView, JobDetail, JobRequest, JobSummary, NodeRef, TargetRequest, TaskView};

#[derive(Serialize, Deserialize)]
pub(super) struct Encoded {
    #[serde(flatten)]
    summary: JobSummary,
    spec: JobRequest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spec_additions: Option<Additions>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    image_ids: Vec<ImageIdView>,
    owners: Vec<NodeRef>,
    #[serde(default)]
    copies: u32,
    tasks: Vec<TaskView>,
}

#[derive(Serialize, Deserialize)]
struct Additions {
    target: TargetRequest,
    /// The start of the range in `count`, which may be 0.
    min_count: u32,
}

impl From<JobDetail> for Encoded {
    fn from(
        JobDetail {
            summary,
            mut spec,
            image_ids,
            owners,
            copies,
            tasks,
        }: JobDetail,
    ) -> Self {
        // A client that submits such a `spec` again is refused, because its target is empty.
        let newer = spec
            .target
            .as_mut()
            .filter(|it| it.backlog.is_some() || it.by_name || !it.routes.is_empty());
        let spec_additions = newer.map(|target| Additions {
            target: std::mem::take(target),
            min_count: spec.count,
        });
        if spec_additions.is_some() {
            spec.count = spec.count.max(1);
        }
        Self {
            summary,
            spec,
            spec_additions,
            image_ids,
            owners,
            copies,
            tasks,
        }
    }
}

impl From<Encoded> for JobDetail {
    fn from(
        Encoded {
            summary,
            mut spec,
            spec_additions,
            image_ids,
            owners,
            copies,
            tasks,
        }: Encoded,
    ) -> Self {
        if let Some(Additions { target, min_count }) = spec_additions {
            (spec.target, spec.count) = (Some(target), min_count);
        }
        Self {
            summary,
            spec,
            image_ids,
            owners,
            copies,
            tasks,
        }
    }
}
