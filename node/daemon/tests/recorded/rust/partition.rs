//! Simulates a network partition around the node that the argument names, runs a job meanwhile, and heals the partition.
//! The nodes need the label `chaos=yes`, and the client must be connected to another node.

use std::error::Error;
use std::time::Duration;

use starling::client::{self, Client, Fault, FaultRequest, JobDefinition, NodeState};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = std::env::args().nth(1).ok_or("usage: partition NODE")?;
    let client = client::connect()?;
    let partition = FaultRequest {
        nodes: vec![node.clone()],
        fault: Fault::Cut {
            to: Vec::new(),
            one_way: false,
        },
        after_ms: 0,
        // The partition ends even if this program is killed.
        for_ms: 120_000,
    };
    client.make_faults(vec![partition]).await?;
    await_state(&client, &node, NodeState::Dead).await?;
    println!("{node} is unreachable");

    let id = JobDefinition::process(["true"])
        .count(4)
        .submit(&client)
        .await?
        .job;
    let summary = client::wait(&client, &id).await?.summary;
    println!("{} tasks succeeded without it", summary.succeeded);

    client.end_faults().await?;
    await_state(&client, &node, NodeState::Alive).await?;
    println!("{node} is back");
    Ok(())
}

async fn await_state(client: &Client, name: &str, state: NodeState) -> Result<(), Box<dyn Error>> {
    for _ in 0..450 {
        let nodes = client.nodes().await?.items;
        if nodes
            .iter()
            .any(|node| node.name == name && node.state == state)
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(format!("{name} did not become {state:?}").into())
}
