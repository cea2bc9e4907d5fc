//! Converts the keys `inputs` and `after_jobs`.

use std::mem::take;

use starling_api::{ApiError, JobRequest};
use starling_spec::JobSpec;
use starling_spec::after::MAX_AFTER;
use starling_spec::pipeline::{Input, Pipeline};

use crate::from_spec_error;

/// Sets the keys, and adds the dependencies that the inputs imply.
pub(crate) fn take_pipeline(job: &mut JobRequest, spec: &mut JobSpec) -> Result<(), ApiError> {
    for text in take(&mut job.inputs) {
        let input: Input = text.parse().map_err(from_spec_error)?;
        // A longer list is refused, so it need not be searched.
        if spec.after.len() > MAX_AFTER || !spec.after.contains(&input.after()) {
            spec.after.push(input.after());
        }
        spec.pipeline.inputs.push(input);
    }
    for (name, id) in take(&mut job.after_jobs) {
        let invalid = |_| ApiError::invalid("after_jobs", "invalid job ID", "specify a full ID");
        let id = id.parse().map_err(invalid)?;
        spec.pipeline.jobs.insert(name, id);
    }
    Ok(())
}

pub(crate) fn put_pipeline(pipeline: &Pipeline, job: &mut JobRequest) {
    let jobs = pipeline.jobs.iter();
    job.inputs = pipeline.inputs.iter().map(ToString::to_string).collect();
    job.after_jobs = jobs
        .map(|(name, id)| (name.clone(), id.to_string()))
        .collect();
}
