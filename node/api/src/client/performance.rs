//! Performance targets and usage.

use super::escape;
use crate::{Changed, Client, ClientError, EstimateView, JobRequest, PerformanceView};

impl Client {
    /// Returns a job's target, usage and sizing decisions.
    pub async fn job_performance(&self, id: &str) -> Result<PerformanceView, ClientError> {
        let path = format!("/v1/jobs/{}/performance", escape(id));
        self.get(&path).await
    }

    /// Changes a job's target, ranges and `sleep_after` to those of `job` without a restart.
    pub async fn retarget_job(&self, id: &str, job: &JobRequest) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/retarget", escape(id));
        self.post(&path, Some(job)).await
    }

    /// Lets a service's target choose its count again after [`Client::scale_job`].
    pub async fn unpin_job(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/unpin", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Predicts the size and duration of a job's tasks without submitting it.
    pub async fn estimate(&self, job: &JobRequest) -> Result<EstimateView, ClientError> {
        self.post("/v1/estimate", Some(job)).await
    }
}
