//! `starling cp`: copy files between this machine and a task, as a tar archive in an exec session.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::ExitCode;

use clap::Args;
use starling_api::{
    Client, ClientError, CopyRequest, ExecInput, ExecOutput, ExecRequest, LogStream, Streamed,
    codes,
};
use starling_content::copy::{ChunkReader, extract, pack, source_name};
use tokio::sync::{mpsc, oneshot};

use crate::connect::Connect;
use crate::error::CliError;
use crate::exec::running_task;
use crate::output;
use crate::signals::{INTERRUPTED, Stop};

/// Maximum size of a chunk in bytes. In Base64, it fits in one request.
const CHUNK_SIZE: usize = 180 << 10;
/// Maximum number of queued chunks.
const QUEUE: usize = 8;
/// The path that stands for a tar archive on standard input or output.
const STREAM: &str = "-";

/// Copy files to or from a task
///
/// One side is TASK:PATH, where TASK is JOB.INDEX, or a job to use one of its running tasks. The paths follow the rules
/// of `docker cp`: an existing directory receives the source, and DIR/. copies only the contents of DIR. With `-` as
/// the local side, a tar archive is read from standard input or written to standard output. Every use is recorded as an
/// event.
#[derive(Args, Debug)]
pub struct CpArgs {
    /// Local path, TASK:PATH, or -
    source: String,
    /// TASK:PATH, local path, or -
    destination: String,
    /// Follow the source if it is a symbolic link
    #[arg(short = 'L', long)]
    follow_link: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Splits `TASK:PATH`. A local path with a colon starts with `/` or `.`.
fn in_task(text: &str) -> Option<(&str, &str)> {
    text.split_once(':')
        .filter(|_| !text.starts_with(['/', '.']))
}

pub(crate) async fn cp(args: CpArgs) -> Result<ExitCode, CliError> {
    let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
    let (source, destination) = (&*args.source, &*args.destination);
    match (in_task(source), in_task(destination)) {
        _ if source.is_empty() || destination.is_empty() => usage("a path is empty"),
        (Some(_), Some(_)) => usage(
            "both paths are in tasks; use `starling cp A:PATH - | starling cp - B:DIR`, or write a local path as ./PATH",
        ),
        (None, None) => {
            usage("neither path is in a task; write one as TASK:PATH, for example web:/etc/hosts")
        }
        (Some((_, "")), _) | (_, Some((_, ""))) => {
            usage("the path in the task is empty; write TASK:PATH")
        }
        (Some(_), None) if destination == STREAM && io::stdout().is_terminal() => {
            usage("standard output is a terminal; redirect the tar archive to a file or a program")
        }
        (Some((task, path)), None) => {
            let request = CopyRequest::Download {
                path: path.to_owned(),
                follow_link: args.follow_link,
            };
            let response = begin(&args.connect.client()?, task, request).await?;
            download(response, source_name(path), destination).await
        }
        (None, Some((task, path))) => {
            let request = CopyRequest::Upload {
                path: path.to_owned(),
                name: source_name(source)
                    .filter(|_| source != STREAM)
                    .map(str::to_owned),
            };
            let client = args.connect.client()?;
            let response = begin(&client, task, request).await?;
            upload(&client, response, source, args.follow_link).await
        }
    }
}

async fn begin(
    client: &Client,
    task: &str,
    copy: CopyRequest,
) -> Result<Streamed<ExecOutput>, CliError> {
    let request = ExecRequest {
        copy: Some(copy),
        ..ExecRequest::default()
    };
    Ok(client
        .exec(&running_task(client, task).await?, &request)
        .await?)
}

/// Passes the output of a session to `receive`. Fails unless the task's end of the copy has succeeded.
async fn finish(
    mut response: Streamed<ExecOutput>,
    mut receive: impl AsyncFnMut(Vec<u8>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut message = Vec::new();
    while let Some(item) = response.next().await.transpose()? {
        if let Some(chunk) = item.chunk {
            let bytes = chunk
                .bytes()
                .ok_or_else(|| failed("the node has sent invalid data"))?;
            match chunk.stream {
                LogStream::Out => receive(bytes).await?,
                LogStream::Err => message.extend(bytes),
            }
        }
        match item.exit_code {
            None => {}
            Some(0) => return Ok(()),
            Some(code) if message.is_empty() => {
                return Err(failed(format!(
                    "it ended in the task with exit code {code}"
                )));
            }
            Some(_) => {
                return Err(failed(format!(
                    "in the task, {}",
                    String::from_utf8_lossy(&message).trim()
                )));
            }
        }
    }
    Err(failed("the connection has closed"))
}

fn failed(cause: impl std::fmt::Display) -> CliError {
    CliError::Other(output::plain(&format!("the copy failed: {cause}")))
}

async fn download(
    response: Streamed<ExecOutput>,
    name: Option<&str>,
    destination: &str,
) -> Result<ExitCode, CliError> {
    if destination == STREAM {
        finish(response, async |bytes| Ok(io::stdout().write_all(&bytes)?)).await?;
        io::stdout().flush()?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut stop = Stop::new()?;
    // `None` confirms the archive. Without it, nothing is changed.
    let (chunks, mut received) = mpsc::channel(QUEUE);
    let (name, destination) = (name.map(str::to_owned), destination.to_owned());
    let extracted = starling_spawn::spawn_blocking(move || {
        let next = || {
            received
                .blocking_recv()
                .ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
        };
        extract(&mut ChunkReader::new(next), &destination, name.as_deref())
    });
    let transfer = async {
        // The channel closes only when the extraction has failed, which is reported below.
        let send = async |chunk| drop(chunks.send(chunk).await);
        let pass_on = async |bytes| {
            send(Some(bytes)).await;
            Ok(())
        };
        finish(response, pass_on).await?;
        send(None).await;
        Ok(())
    };
    let transferred: Option<Result<(), CliError>> = tokio::select! {
        result = transfer => Some(result),
        () = chunks.closed() => Some(Ok(())),
        () = stop.asked() => None,
    };
    drop(chunks);
    let extracted = extracted.await.map_err(failed)?;
    if transferred.transpose()?.is_none() {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    extracted.map(|()| ExitCode::SUCCESS).map_err(failed)
}

/// Sends its bytes to a channel, from a blocking thread.
struct ChunkWriter(mpsc::Sender<Vec<u8>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_SIZE)];
        let sent = self.0.blocking_send(chunk.to_vec());
        sent.map(|()| chunk.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_archive(source: &str, follows_link: bool, to: ChunkWriter) -> io::Result<()> {
    let mut to = BufWriter::with_capacity(CHUNK_SIZE, to);
    match source {
        STREAM => drop(io::copy(&mut io::stdin().lock(), &mut to)?),
        _ => pack(source, follows_link, &mut to)?,
    }
    to.flush()
}

async fn upload(
    client: &Client,
    mut response: Streamed<ExecOutput>,
    source: &str,
    follows_link: bool,
) -> Result<ExitCode, CliError> {
    let first = response.next().await.transpose()?;
    let session = first.and_then(|first| first.session).unwrap_or_default();
    let ((chunks, mut packed), (report, reported)) = (mpsc::channel(QUEUE), oneshot::channel());
    let source = source.to_owned();
    // Not a thread of the runtime, whose shutdown would wait for standard input.
    std::thread::spawn(move || {
        report.send(write_archive(&source, follows_link, ChunkWriter(chunks)))
    });
    let send = async {
        while let Some(chunk) = packed.recv().await {
            client.exec_input(&session, &ExecInput::new(&chunk)).await?;
        }
        reported.await.map_err(failed)?.map_err(failed)?;
        let end = ExecInput {
            end: true,
            ..ExecInput::default()
        };
        Ok::<_, CliError>(client.exec_input(&session, &end).await?)
    };
    let mut finished = std::pin::pin!(finish(response, async |_| Ok(())));
    tokio::select! {
        finished = &mut finished => finished?,
        sent = send => match sent {
            // The response has the cause.
            Err(CliError::Client(ClientError::Refused(error))) if error.code == codes::ALREADY_FINISHED => finished.await?,
            Err(error) => return Err(error),
            Ok(()) => finished.await?,
        },
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_marks_a_task_unless_the_path_is_explicitly_local() {
        assert_eq!(in_task("shop/web.1:/a:b"), Some(("shop/web.1", "/a:b")));
        for local in ["a", "-", "./a:b", "../a:b", "/a:b"] {
            assert_eq!(in_task(local), None);
        }
    }
}
