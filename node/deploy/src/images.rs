//! Detects new images under the names that running jobs use.

use futures::future::try_join_all;
use starling_api::{Client, ClientError, JobDetail, JobState, codes};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_sorted::SortedMap;

/// Number of images that a plan checks at a time.
const CONCURRENT_CHECKS: usize = 8;

/// The wanted jobs as a plan compares them with those that exist, which are listed newest first. An image name that
/// refers to a newer image by now becomes `NAME@ID`, so that it differs.
pub(crate) async fn with_newer_ids(
    client: &Client,
    wanted: &[DesiredJob],
    existing: &[JobDetail],
) -> Result<Vec<DesiredJob>, ClientError> {
    let (mut jobs, mut wanted) = (wanted.to_vec(), wanted.iter());
    let mut named: SortedMap<_, Vec<&JobDetail>> = SortedMap::new();
    for job in existing {
        named
            .entry((Some(&*job.summary.project), &*job.summary.name))
            .or_default()
            .push(job);
    }
    for batch in jobs.chunks_mut(CONCURRENT_CHECKS) {
        let checks = try_join_all(
            batch
                .iter_mut()
                .zip(wanted.by_ref())
                .map(|(one, original)| {
                    let same = named.get(&(original.job.project.as_deref(), original.name()));
                    check(client, one, same.map_or(&[][..], Vec::as_slice))
                }),
        );
        checks.await?;
    }
    Ok(jobs)
}

/// `existing` has the jobs with the name of `one`.
async fn check(
    client: &Client,
    one: &mut DesiredJob,
    existing: &[&JobDetail],
) -> Result<(), ClientError> {
    let current = existing
        .iter()
        .min_by_key(|job| job.summary.state != JobState::Active)
        .filter(|job| job.spec.image == one.job.image);
    if let (Some(current), Some(name)) = (current, &mut one.job.image) {
        match client.image_status(&current.summary.id).await {
            Ok(status) => {
                let id = |step: &str| {
                    let newer = status.newer.iter().find(|it| it.step == step);
                    newer.map(|it| format!("@{}", it.id))
                };
                name.extend(id(""));
                for step in one.job.steps_mut() {
                    if let Some(image) = &mut step.image {
                        image.extend(id(&step.name));
                    }
                }
            }
            // The job has just expired.
            Err(ClientError::Refused(error)) if error.code == codes::NOT_FOUND => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
