//! The daemon's side of the routes that summarise the cluster.

use async_trait::async_trait;
use starling_api::{AddressView, Answer, ApiError, ClusterStatus};

#[async_trait]
pub trait Status: Send + Sync {
    async fn status(&self) -> Result<ClusterStatus, ApiError>;
    async fn addresses(&self) -> Result<Answer<AddressView>, ApiError>;
}
