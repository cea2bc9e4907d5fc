//! Prepares a job for the daemon's validation, which the readers apply where the line is known.

use std::mem::take;

use starling_api::JobRequest;
use starling_spec::content::MAX_FILES;
use starling_spec::job::MAX_SPEC_BYTES;
use starling_spec::secrets::MAX_SECRETS;

use crate::budget::size;

/// Maximum number of errors that are reported.
pub(crate) const MAX_ERRORS: usize = 200;
/// An estimated size that no valid job reaches, in bytes.
const MAX_JOB: usize = 32 * MAX_SPEC_BYTES;

/// Returns a copy without files, which have no hashes yet. Refuses a job that is far too large without copying it.
pub(crate) fn checkable(job: &mut JobRequest) -> Result<JobRequest, String> {
    let own = take(&mut job.files);
    let of_steps: Vec<_> = job.steps_mut().map(|step| take(&mut step.files)).collect();
    let files = own.len() + of_steps.iter().map(Vec::len).sum::<usize>();
    let checked = if files > (MAX_FILES + MAX_SECRETS) * (1 + of_steps.len()) {
        Err(format!(
            "the job has {files} files (maximum {MAX_FILES}, and {MAX_SECRETS} secrets); mount a directory instead"
        ))
    } else if size(job) > MAX_JOB {
        Err(format!(
            "the job is too large (maximum {} KiB); move long values to files",
            MAX_SPEC_BYTES >> 10
        ))
    } else {
        Ok(JobRequest {
            count: job.count.max(1),
            ..job.clone()
        })
    };
    job.files = own;
    for (step, files) in job.steps_mut().zip(of_steps) {
        step.files = files;
    }
    checked
}
