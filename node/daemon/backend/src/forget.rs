//! Deletes the output of expired jobs. Once no node has a job's record, its output cannot be requested.

use std::time::Duration;

use starling_peer::call;
use starling_sorted::SortedSet;
use starling_wire::JobId;

use super::anonymous_volumes::remove_anonymous_volumes;
use crate::Cluster;

/// Minimum and maximum time between two checks for expired jobs.
const CHECK_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(600));
/// Maximum number of jobs per request.
const MAX_JOBS_PER_REQUEST: usize = 2000;
/// In a cluster of this size a node may not see all members, so only the size limits of the log store apply.
const MAX_MEMBERS: usize = 500;

/// Removes the output and anonymous volumes of expired jobs from this node. Never returns.
pub async fn forget(cluster: Cluster, retention: Duration) {
    let volumes = remove_anonymous_volumes(&cluster, retention);
    tokio::join!(remove_logs(&cluster, retention), volumes);
}

/// Periodically removes the output of expired jobs. Finished jobs are retained for `retention`, so newer output is
/// skipped without querying other nodes.
async fn remove_logs(cluster: &Cluster, retention: Duration) {
    loop {
        tokio::time::sleep((retention / 16).clamp(CHECK_INTERVAL_RANGE.0, CHECK_INTERVAL_RANGE.1))
            .await;
        let logs = &cluster.local.logs;
        let old = logs.jobs().into_iter().filter(|(_, written)| {
            // Output with a future timestamp, after the clock was set back, counts as new.
            written.elapsed().is_ok_and(|age| age > retention)
        });
        let jobs: Vec<JobId> = old.map(|(job, _)| job).collect();
        let mut forgotten = SortedSet::new();
        for jobs in jobs.chunks(MAX_JOBS_PER_REQUEST) {
            forgotten.extend(unknown(cluster, jobs).await.unwrap_or_default());
        }
        logs.forget(forgotten).await;
    }
}

/// The subset of `jobs` that no member knows. `None` if any member does not respond.
async fn unknown(cluster: &Cluster, jobs: &[JobId]) -> Option<SortedSet<JobId>> {
    let known = cluster.local.known(jobs.to_vec()).await.ok()?;
    let mut left: SortedSet<JobId> = jobs.iter().copied().collect();
    left.retain(|job| !known.contains(job));
    let others = cluster.others().await.ok()?;
    if others.len() >= MAX_MEMBERS {
        return None;
    }
    for (node, _) in others {
        if left.is_empty() {
            break;
        }
        let request = call::Known(left.iter().copied().collect());
        let known: Vec<JobId> = starling_peer::ask(&cluster.net, node, &request)
            .await
            .ok()?;
        left.retain(|job| !known.contains(job));
    }
    Some(left)
}
