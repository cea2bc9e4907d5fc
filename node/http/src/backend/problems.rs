//! The daemon's side of the routes that list and clear problems.

use starling_api::{AddressView, Answer, ClusterStatus, JobSummary};

use super::JobRef;
use super::projects::Response;

pub trait Problems: Send + Sync {
    fn status(&self) -> Response<'_, ClusterStatus>;
    fn addresses(&self) -> Response<'_, Answer<AddressView>>;
    fn remove_job(&self, job: JobRef) -> Response<'_, JobSummary>;
}
