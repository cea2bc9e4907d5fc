//! Version 7 of the messages: lookups of a schedule's active runs, and image IDs in a job.

use std::sync::Arc;

use starling_wire::jobs::JobMessage;
use starling_wire::{ImageId, JobId};

use super::{claim_of, container, node, task};

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let job = task(0).job;
    let (project, name) = ("home".into(), "backup".into());
    let runs = vec![(JobId(1), None), (JobId(2), Some(node(2)))];
    let image = ImageId {
        arch: "amd64".into(),
        id: "sha256:01".into(),
        node: "n".into(),
        fingerprint: "02".into(),
        repo_digest: "app@sha256:03".into(),
        tagged_at_ms: 1_797_000_000_000,
    };
    let mut spec = container();
    let resolved = &mut Arc::make_mut(&mut spec)
        .container
        .as_mut()
        .unwrap()
        .resolved;
    (resolved.ids, resolved.anonymous_volumes) = (vec![image], true);
    vec![
        ("find-runs", JobMessage::FindRuns { job, project, name }),
        ("active-runs", JobMessage::ActiveRuns { job, runs }),
        ("stop-run", JobMessage::StopRun(job)),
        ("claim-image-id", claim_of(spec)),
    ]
}
