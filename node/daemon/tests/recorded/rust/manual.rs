use starling::client::{self, JobDefinition};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = client::connect()?;
    let job = JobDefinition::process(["uname", "-n"]).count(3).memory("64MiB");
    let id = job.submit(&client).await?.job;
    let result = client::wait(&client, &id).await?;
    println!("{} of 3 tasks succeeded", result.summary.succeeded);
    Ok(())
}
