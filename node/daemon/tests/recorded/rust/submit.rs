//! Submits a job, prints the output of its tasks as it arrives, and fails unless all of them succeed.

use std::error::Error;
use std::io::{self, Write};

use starling::client::{self, JobDefinition, JobLogQuery};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = client::connect()?;
    let job = JobDefinition::process(["sh", "-c", "echo $GREETING from task $STARLING_INDEX"])
        .name("greeting")
        .env("GREETING", "hello")
        .count(3);
    let id = job.submit(&client).await?.job;

    let query = JobLogQuery {
        follow: true,
        ..JobLogQuery::default()
    };
    let mut logs = client.job_logs(&id, &query).await?;
    while let Some(log) = logs.next().await {
        io::stdout().write_all(&log?.chunk.bytes().unwrap_or_default())?;
    }

    let summary = client::wait(&client, &id).await?.summary;
    if summary.succeeded < summary.count {
        return Err(format!("not all tasks succeeded; see `starling inspect {id}`").into());
    }
    println!("{} tasks succeeded", summary.succeeded);
    Ok(())
}
