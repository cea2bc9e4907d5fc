//! Submits and observes jobs from Rust. This module has everything that a client needs, including the types of the
//! HTTP API. Its futures need a Tokio runtime.
//!
//! ```no_run
//! use starling::client::{self, JobDefinition};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = client::connect()?;
//! let job = JobDefinition::process(["uname", "-n"]).count(3).memory("64MiB");
//! let id = job.submit(&client).await?.job;
//! let result = client::wait(&client, &id).await?;
//! println!("{} of 3 tasks succeeded", result.summary.succeeded);
//! # Ok(())
//! # }
//! ```

mod definition;

use starling_units::Backoff;
use std::time::Duration;

pub use definition::JobDefinition;
pub use starling_api::*;

/// Initial and maximum interval between the requests of [`wait`].
const POLL_INTERVAL: Backoff = Backoff::millis(10, 1_000);
/// How long [`wait`] tolerates errors. It covers a reload of the daemon, and the failover of a job's owner.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(90);

/// The variables or the context that select the daemon are invalid.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ConnectError(starling_cli::CliError);

/// A client of the daemon that the `starling` command would use. That is the one in `STARLING_CONTEXT`, `STARLING_API`
/// or `STARLING_DATA_DIR`, else the current context, else this machine's. The first request opens the connection.
pub fn connect() -> Result<Client, ConnectError> {
    starling_cli::connect::Connect::default()
        .client()
        .map_err(ConnectError)
}

/// Waits until a job has finished or is stopped, and returns it with its tasks, whether or not they succeeded. Once the
/// job has been found, errors are retried for 90 seconds. Dropping the future does not stop the job.
pub async fn wait(client: &Client, job: &str) -> Result<JobDetail, ClientError> {
    // A name may later refer to another job.
    let id = client.job_summary(job).await?.id;
    let (mut interval, mut answered) = (POLL_INTERVAL.first, tokio::time::Instant::now());
    loop {
        match finished(client, &id).await {
            Ok(Some(job)) => return Ok(job),
            Ok(None) => answered = tokio::time::Instant::now(),
            Err(error) if answered.elapsed() > OUTAGE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(interval).await;
        interval = POLL_INTERVAL.after(interval);
    }
}

async fn finished(client: &Client, id: &str) -> Result<Option<JobDetail>, ClientError> {
    // The list of tasks can be large, so it is fetched only at the end.
    if !client.job_summary(id).await?.state.is_over() {
        return Ok(None);
    }
    Ok(Some(client.job(id).await?).filter(|job| job.summary.state.is_over()))
}
