//! Submits a job, and prints its events until it has finished.

use std::error::Error;

use starling::client::{self, EventKind, EventQuery, JobDefinition};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = client::connect()?;
    let id = JobDefinition::process(["true"]).submit(&client).await?.job;

    // The stream begins with the earlier events, so none is missed. Without `job`, it covers the whole cluster.
    let query = EventQuery {
        job: Some(id),
        follow: true,
        ..EventQuery::default()
    };
    let mut events = client.events(&query).await?;
    while let Some(event) = events.next().await {
        let event = event?;
        println!("{}: {}", event.kind, event.message);
        if event.kind == EventKind::JobFinished {
            return Ok(());
        }
    }
    Err("the daemon closed the stream".into())
}
