//! `starling forward`: forward a local port to a task.

use std::process::ExitCode;

use clap::Args;
use starling_api::{Client, ClientError, ExecInput, ExecRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::connect::Connect;
use crate::error::CliError;
use crate::exec::running_task;
use crate::output;

/// Size of one read from a connection, in bytes.
const READ_SIZE: usize = 32 * 1024;

/// Forward a local port to a task on any node
///
/// `starling forward web 8080:80` forwards 127.0.0.1:8080 to port 80 of the task until you press Ctrl-C. Each
/// connection goes to a currently running task and is recorded as an event. Intended for debugging: traffic is tunneled
/// through the API.
#[derive(Args, Debug)]
pub struct ForwardArgs {
    /// Task (JOB.INDEX), or a job to use one of its running tasks
    task: String,
    /// Local port (0 picks a free one) and task port; a single number is used for both
    #[arg(value_name = "LOCAL:REMOTE", value_parser = ports)]
    ports: (u16, u16),
    #[command(flatten)]
    connect: Connect,
}

fn ports(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let port = |text: &str| text.parse::<u16>().ok();
    let ports = port(local).zip(port(remote).filter(|port| *port > 0));
    ports.ok_or_else(|| "expected LOCAL:REMOTE, for example 8080:80".to_owned())
}

pub(crate) async fn forward(args: ForwardArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    // Fail early if there is no running task.
    running_task(&client, &args.task).await?;
    let (local, remote) = args.ports;
    let listener = TcpListener::bind(("127.0.0.1", local)).await;
    let listener = listener.map_err(|error| {
        CliError::Other(format!("cannot listen on local port {local}: {error}"))
    })?;
    let task = output::plain(&args.task);
    output::line(&format!(
        "{} forwards to port {remote} of {task}",
        listener.local_addr()?
    ))?;
    loop {
        let (stream, _) = listener.accept().await?;
        let (client, task) = (client.clone(), args.task.clone());
        starling_spawn::spawn(async move {
            if let Err(error) = relay(&client, &task, remote, stream).await {
                output::note(&format!("connection failed: {error}"));
            }
        });
    }
}

/// Relays one connection in both directions.
async fn relay(client: &Client, task: &str, port: u16, stream: TcpStream) -> Result<(), CliError> {
    let task = running_task(client, task).await?;
    let request = ExecRequest {
        port: Some(port),
        ..ExecRequest::default()
    };
    let mut response = client.exec(&task, &request).await?;
    let first = response.next().await.transpose()?;
    let session = first.and_then(|first| first.session).unwrap_or_default();
    let (mut from, mut to) = stream.into_split();
    let typed = async {
        let mut buffer = vec![0; READ_SIZE];
        loop {
            let count = from.read(&mut buffer).await.unwrap_or(0);
            let input = ExecInput {
                end: count == 0,
                ..ExecInput::new(&buffer[..count])
            };
            client.exec_input(&session, &input).await?;
            if count == 0 {
                return Ok::<_, ClientError>(());
            }
        }
    };
    let received = async {
        while let Some(piece) = response.next().await.transpose()? {
            let bytes = piece.chunk.and_then(|chunk| chunk.bytes());
            if to.write_all(&bytes.unwrap_or_default()).await.is_err() {
                break;
            }
        }
        Ok::<_, ClientError>(())
    };
    tokio::pin!(received);
    tokio::select! {
        received = &mut received => received?,
        // Keep reading after the client has finished sending. The read side reports errors.
        _ = typed => received.await?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_number_is_both_ports() {
        assert_eq!(ports("80"), Ok((80, 80)));
        assert_eq!(ports("0:80"), Ok((0, 80)));
        for wrong in ["", "80:", "80:0", "x:80", "1:2:3", "70000"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
    }
}
