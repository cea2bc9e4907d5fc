//! Checks the job lists of worker nodes against those of admins, so that a worker cannot attract the commands that are
//! meant for another job.

use starling_api::JobSummary;
use starling_engine::trust::Roster;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::NodeId;

/// Corrects the job lists of workers. `local` is this node's own list, which counts like that of an admin.
///
/// A worker's entry for a job that an admin knows counts only if the admin names that worker as the acting owner. Any
/// other job may be owned by workers alone, so it is kept, but loses its name if an admin's unfinished job has that name.
pub fn check_job_lists(
    roster: &Roster,
    local: &[JobSummary],
    lists: &mut [(NodeId, Vec<JobSummary>)],
) {
    let (admins, workers): (Vec<_>, Vec<_>) = lists
        .iter_mut()
        .partition(|(node, _)| roster.is_admin(node));
    if workers.is_empty() {
        return;
    }
    let trusted = admins.iter().flat_map(|(_, jobs)| jobs).chain(local);
    let by_id: SortedMap<&str, &JobSummary> = trusted.clone().map(|it| (&*it.id, it)).collect();
    let acting: SortedSet<_> = trusted.clone().map(|it| (&*it.id, &*it.owner.id)).collect();
    let unfinished = trusted.filter(|job| !job.state.is_over());
    let names: SortedSet<_> = unfinished.map(|it| (&*it.project, &*it.name)).collect();
    for (worker, jobs) in workers {
        let worker = worker.to_string();
        jobs.retain_mut(|job| {
            // Another spelling of an ID would not be found among those of the admins.
            let id = job.id.parse::<starling_wire::JobId>();
            if !id.is_ok_and(|id| id.to_string() == job.id) {
                return false;
            }
            let Some(known) = by_id.get(&*job.id) else {
                if names.contains(&(&*job.project, &*job.name)) {
                    job.name.clear();
                }
                return true;
            };
            job.project.clone_from(&known.project);
            job.name.clone_from(&known.name);
            job.submitted_at_ms = known.submitted_at_ms;
            acting.contains(&(&*job.id, &*worker))
        });
    }
}
