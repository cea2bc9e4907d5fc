//! Converts the keys `inputs` and `after_jobs`.

use std::collections::BTreeMap;

use starling_api::ApiError;
use starling_spec::JobSpec;
use starling_spec::after::MAX_AFTER;
use starling_spec::pipeline::{Input, Pipeline};

use crate::from_spec_error;

/// The values of `inputs` and `after_jobs`.
type Keys = (Vec<String>, BTreeMap<String, String>);

/// Sets the keys, and adds the dependencies that the inputs imply.
pub(crate) fn apply(spec: &mut JobSpec, (inputs, jobs): Keys) -> Result<(), ApiError> {
    for text in inputs {
        let input: Input = text.parse().map_err(from_spec_error)?;
        // A longer list is refused, so it need not be searched.
        if spec.after.len() > MAX_AFTER || !spec.after.contains(&input.after()) {
            spec.after.push(input.after());
        }
        spec.pipeline.inputs.push(input);
    }
    for (name, id) in jobs {
        let invalid = |_| ApiError::invalid("after_jobs", "invalid job ID", "specify a full ID");
        let id = id.parse().map_err(invalid)?;
        spec.pipeline.jobs.insert(name, id);
    }
    Ok(())
}

pub(crate) fn keys(pipeline: &Pipeline) -> Keys {
    let jobs = pipeline.jobs.iter();
    (
        pipeline.inputs.iter().map(ToString::to_string).collect(),
        jobs.map(|(name, id)| (name.clone(), id.to_string()))
            .collect(),
    )
}
