//! Merges the job lists of several nodes.

use starling_api::JobSummary;
use starling_sorted::SortedMap;

/// Returns each job once, as its acting owner reports it. If that owner did not respond, uses the report with the most
/// finished tasks.
pub fn merge_jobs_by_owner(
    reports: impl Iterator<Item = (String, Vec<JobSummary>)>,
) -> Vec<JobSummary> {
    let mut best: SortedMap<String, (bool, JobSummary)> = SortedMap::new();
    for (node, jobs) in reports {
        for job in jobs {
            let acts = job.owner.id == node;
            let known = best.get(&job.id);
            let better =
                known.is_none_or(|(acted, known)| (acts, job.over()) > (*acted, known.over()));
            if better {
                best.insert(job.id.clone(), (acts, job));
            }
        }
    }
    best.into_values().map(|(_, job)| job).collect()
}
