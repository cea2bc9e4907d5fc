//! The daemon's side of the routes for the usage history.

use async_trait::async_trait;
use starling_api::ApiError;
use starling_api::usage::UsageHistory;

use super::JobRef;

#[async_trait]
pub trait Usage: Send + Sync {
    async fn job_usage(&self, job: JobRef, hours: u32) -> Result<UsageHistory, ApiError>;
    async fn node_usage(&self, node: String, hours: u32) -> Result<UsageHistory, ApiError>;
}
