//! The cluster's status.

use crate::{AddressView, Answer, Client, ClientError, ClusterStatus};

impl Client {
    /// Lists the floating addresses with their holders and candidates.
    pub async fn addresses(&self) -> Result<Answer<AddressView>, ClientError> {
        self.get("/v1/addresses").await
    }

    /// Returns the cluster's problems, and the numbers of nodes and jobs in each state.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.get("/v1/status").await
    }
}
