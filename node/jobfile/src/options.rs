//! The container options in the labels of a job request.

use std::mem::take;

use starling_api::JobRequest;
use starling_spec::options::ContainerOptions;

pub(crate) fn edit<T>(job: &mut JobRequest, change: impl FnOnce(&mut ContainerOptions) -> T) -> T {
    ContainerOptions::edit(&mut job.labels, change)
}

/// Moves the options that concern the whole task from the steps to the main container.
pub(crate) fn lift(job: &mut JobRequest) {
    let mut task = ContainerOptions::of(&job.labels);
    for step in job.steps_mut() {
        ContainerOptions::edit(&mut step.labels, |own| {
            task.storage.append(&mut own.storage);
            task.image_port |= take(&mut own.image_port);
            task.domain = take(&mut task.domain).max(take(&mut own.domain));
            if !own.hostname.is_empty() {
                task.hostname = take(&mut own.hostname);
                task.placeholders.extend(&own.placeholders);
            }
        });
    }
    task.write(&mut job.labels);
}
