//! Measures one failover as a client of the ingress sees it.

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::lab::Lab;
use super::user::{COPY_INTERVAL, User};
use crate::bench::error::BenchError;

pub(crate) const NODES: usize = 3;
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Cuts the power of the node with a job's only task, in a new cluster. Returns the time until a request succeeds.
pub(crate) async fn measure(
    exe: &Path,
    job: &'static str,
    path: &str,
) -> Result<Duration, BenchError> {
    let mut lab = Lab::create(exe, NODES, false)?;
    lab.start().await?;
    let user = User::new(lab.access.clone(), false);
    user.set_secret(0, 0).await?;
    user.apply(0, job, 0, 1).await?;
    sleep(Duration::from_secs(COPY_INTERVAL + 1)).await;
    let response = user.access.get(0, job, path, 5).await.unwrap_or_default();
    let host = (0..NODES)
        .find(|at| response.contains(&format!(" n{at} ")))
        .ok_or_else(|| BenchError::Wrong(format!("{job} does not respond before the power cut")))?;
    let began = Instant::now();
    lab.network.disconnect(host)?;
    lab.machines[host].power_off();
    while began.elapsed() < OUTAGE_TIMEOUT {
        if user
            .access
            .get(usize::from(host == 0), job, path, 1)
            .await
            .is_some()
        {
            return Ok(began.elapsed());
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(BenchError::Wrong(format!(
        "{job} does not respond after the power cut"
    )))
}
