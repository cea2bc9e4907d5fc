//! Keeps the images that the versions of jobs record.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use starling_engine::Engine;
use starling_exec::RecordedImages;
use starling_sorted::SortedMap;
use starling_wire::{ImageId, JobId, JobSpec, Restart};
use tokio::time::Instant;

use super::Contents;

/// Interval at which the jobs are checked for new images.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the runtime's images are checked while the jobs stay the same.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before a failed copy is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Protects the recorded images in this node's runtime, and evicts unused ones. Also copies to this node the images of
/// the services and schedules that it owns. An image that no registry has would otherwise be lost with the node that
/// built it, and its job could not fail over.
pub fn keep_images(contents: Contents) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // The time of each job's next attempt; none after a success.
        let mut attempts: SortedMap<JobId, Option<Instant>> = SortedMap::new();
        let mut kept = RecordedImages::default();
        let mut next_sweep = Instant::now();
        let mut pace = contents.shared.handle.pace();
        loop {
            pace.next(POLL_INTERVAL, false).await;
            let read = |engine: &Engine| (with_recorded_images(engine), recorded_images(engine));
            let Ok((jobs, recorded)) = contents.shared.handle.read(read).await else {
                continue;
            };
            if recorded != kept || next_sweep <= Instant::now() {
                next_sweep = Instant::now() + SWEEP_INTERVAL;
                if let Err(error) = contents.containers().keep_images(&recorded).await {
                    tracing::debug!(%error, "cannot list the runtime's images");
                }
                kept = recorded;
            }
            attempts.retain(|job, at| {
                jobs.contains_key(job) && at.is_none_or(|at| at > Instant::now())
            });
            for (job, spec) in jobs {
                if attempts.contains_key(&job) {
                    continue;
                }
                let mut result = Ok(());
                for container in spec.containers().collect::<Vec<_>>() {
                    result = result.and(contents.containers().prefetch(container, job).await);
                }
                if let Err(error) = &result {
                    tracing::debug!(%job, %error, "cannot copy the job's image to this owner");
                }
                attempts.insert(job, result.err().map(|_| Instant::now() + RETRY_DELAY));
            }
        }
    })
}

/// Whether a job is a service or a schedule, whose versions can be rolled back to.
fn is_lasting(spec: &JobSpec) -> bool {
    spec.restart == Restart::Always || spec.schedule.is_some()
}

fn images_of(spec: &JobSpec) -> impl Iterator<Item = &ImageId> {
    spec.containers()
        .flat_map(|container| &container.resolved.ids)
}

/// The services and schedules of this owner that record an image.
fn with_recorded_images(engine: &Engine) -> SortedMap<JobId, Arc<JobSpec>> {
    let jobs = engine
        .jobs()
        .filter(|job| !job.state.is_over() && is_lasting(&job.spec));
    let jobs = jobs.filter(|job| images_of(&job.spec).next().is_some());
    jobs.map(|job| (job.id, Arc::clone(&job.spec))).collect()
}

fn recorded_images(engine: &Engine) -> RecordedImages {
    let mut all = SortedMap::new();
    let mut needed = std::collections::BTreeSet::new();
    let mut add = |spec: &JobSpec, is_needed: bool| {
        let previous = spec
            .containers()
            .flat_map(|container| &container.resolved.previous);
        for image in images_of(spec).chain(previous) {
            if !all.contains_key(&image.id) {
                all.insert(image.id.clone(), image.clone());
            }
        }
        if is_needed {
            needed.extend(images_of(spec).map(|image| image.id.clone()));
        }
    };
    for job in engine.jobs() {
        let is_active = !job.state.is_over();
        if is_active || is_lasting(&job.spec) {
            add(&job.spec, is_active && is_lasting(&job.spec));
        }
    }
    for spec in engine.hosted().filter_map(|hosted| hosted.spec) {
        add(spec, is_lasting(spec));
    }
    for spec in engine.declarations().definitions() {
        add(spec, false);
    }
    RecordedImages {
        all: all.into_values().collect(),
        needed,
    }
}
