//! Converts the batch settings of a job, and the launch of an offered task.

use starling_api::{ApiError, JobRequest, LaunchRequest};
use starling_spec::job::MAX_SPEC_BYTES;
use starling_spec::{Batch, Launch};
use starling_types::codec;

pub(crate) fn take_batch(job: &mut JobRequest) -> Result<Batch, ApiError> {
    let keep_alive = job
        .keep_alive
        .take()
        .map(|span| span.long_millis("keep_alive"));
    let batch = Batch {
        max_parallel: job.max_parallel,
        max_failures: job.max_failures,
        keep_alive_ms: keep_alive.transpose()?,
        offers: job.offers.unwrap_or_default(),
    };
    Ok(batch)
}

pub(crate) fn put_batch(batch: &Batch, job: &mut JobRequest) {
    job.max_parallel = batch.max_parallel;
    job.max_failures = batch.max_failures;
    job.keep_alive = batch.keep_alive_ms.map(|ms| format!("{ms}ms").into());
    job.offers = batch.offers.then_some(true);
}

/// Converts a launch request. The job's acting owner validates the launch together with the job.
pub fn launch_from_request(request: LaunchRequest) -> Result<Launch, ApiError> {
    let files = crate::files::from_request(request.files)?;
    let launch = Launch::new(request.command, request.env, files);
    if codec::encode(&launch).len() > MAX_SPEC_BYTES {
        let problem = format!("the launch is larger than {} KiB", MAX_SPEC_BYTES / 1024);
        let remedy = "upload large input, and list it in `files`";
        return Err(ApiError::invalid("command", problem, remedy));
    }
    Ok(launch)
}
