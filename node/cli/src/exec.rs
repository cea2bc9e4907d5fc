//! `starling exec`: run a command inside a task on any node.

use std::io::{IsTerminal, Read};
use std::process::ExitCode;

use clap::Args;
use ratatui::crossterm::terminal;
use starling_api::{
    Client, ExecInput, ExecRequest, JobDetail, LogChunk, LogStream, TaskState, TerminalSize,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::connect::Connect;
use crate::error::CliError;
use crate::{one_off, output, resolve};

/// Size of one read from standard input in bytes, and the maximum number of queued reads.
const READ_SIZE: usize = 16 * 1024;
const QUEUE: usize = 16;

/// Run a command inside a task
///
/// The command runs inside the task's container, or in a process task's directory, with the task's user and limits. For
/// a shell, use `starling exec -it web -- sh`. Exits with the command's exit code. Every use is recorded as an event.
///
/// With --new, the command runs in a new task that has the job's image, variables, secrets, files, volumes and networks,
/// as with `docker compose run --rm`. The job need not be running.
#[derive(Args, Debug)]
pub struct ExecArgs {
    /// Task (JOB.INDEX), or a job to use one of its running tasks
    task: String,
    /// Pass standard input to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// Run in a new task like those of the job, which gets no traffic and is removed afterwards
    #[arg(long)]
    new: bool,
    /// With --new, the program that replaces the container's entrypoint; an empty one removes it
    #[arg(long, value_name = "PROGRAM", requires = "new")]
    entrypoint: Option<String>,
    /// Program and arguments; with --new, the arguments of the entrypoint [default with --new: the job's command]
    #[arg(
        trailing_var_arg = true,
        required_unless_present = "new",
        value_name = "COMMAND"
    )]
    command: Vec<String>,
    #[command(flatten)]
    connect: Connect,
}

/// Keeps the terminal in raw mode until dropped.
struct Raw;

impl Raw {
    fn begin() -> Result<Self, CliError> {
        terminal::enable_raw_mode()?;
        Ok(Self)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // The error cannot be reported from `drop`.
        let _ = terminal::disable_raw_mode();
    }
}

pub(crate) async fn exec(args: ExecArgs) -> Result<ExitCode, CliError> {
    if args.tty && !std::io::stdin().is_terminal() {
        return Err(CliError::Usage(
            "-t requires standard input to be a terminal; omit -t".to_owned(),
        ));
    }
    let client = args.connect.client()?;
    let session =
        async |task: &str, command| run(&client, task, command, args.interactive, args.tty).await;
    match args.new {
        true => one_off::run(&client, &args.task, args.entrypoint, args.command, session).await,
        false => session(&running_task(&client, &args.task).await?, args.command).await,
    }
}

/// Runs a command with the standard streams of this process.
async fn run(
    client: &Client,
    task: &str,
    command: Vec<String>,
    is_interactive: bool,
    is_terminal: bool,
) -> Result<ExitCode, CliError> {
    let request = ExecRequest {
        command,
        terminal: if is_terminal { size() } else { None },
        ..ExecRequest::default()
    };
    let mut response = client.exec(task, &request).await?;
    let raw = is_terminal.then(Raw::begin).transpose()?;
    let mut typing = None;
    let mut code = None;
    while let Some(piece) = response.next().await {
        let piece = piece?;
        if let Some(session) = piece.session {
            let pass_on = forward_input(client.clone(), session, is_interactive, is_terminal);
            typing = Some(starling_spawn::spawn(pass_on));
        }
        if let Some(chunk) = piece.chunk {
            write(&chunk)?;
        }
        code = piece.exit_code.or(code);
    }
    drop(raw);
    if let Some(typing) = typing {
        typing.abort();
    }
    let code = code
        .ok_or_else(|| CliError::Other("the connection closed without an exit code".to_owned()))?;
    // The input thread may still be blocked on standard input, which does not prevent the exit.
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}

/// Resolves `name` to a task. For a job, prefers a ready task, then the most recently started one.
pub(crate) async fn running_task(client: &Client, name: &str) -> Result<String, CliError> {
    let (job, index) = resolve::job(client, name).await?;
    if let Some(index) = index {
        return Ok(format!("{job}.{index}"));
    }
    let job: JobDetail = client.job(&job).await?;
    let running = job
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Running);
    let newest = running.max_by_key(|task| (task.ready, task.started_at_ms));
    let newest = newest.map(|task| task.id.clone());
    newest.ok_or_else(|| {
        let name = output::plain(name);
        CliError::Other(format!("{name} has no running task"))
    })
}

fn size() -> Option<TerminalSize> {
    let (columns, rows) = terminal::size().ok()?;
    Some(TerminalSize { columns, rows })
}

fn write(chunk: &LogChunk) -> Result<(), CliError> {
    use std::io::Write as _;
    let bytes = chunk.bytes().unwrap_or_default();
    match chunk.stream {
        LogStream::Out => {
            let mut out = std::io::stdout().lock();
            out.write_all(&bytes)?;
            Ok(out.flush()?)
        }
        LogStream::Err => Ok(std::io::stderr().lock().write_all(&bytes)?),
    }
}

/// Forwards standard input and terminal resizes, in order, until the command exits.
async fn forward_input(client: Client, session: String, is_interactive: bool, is_terminal: bool) {
    let (read, mut typed) = mpsc::channel::<Vec<u8>>(QUEUE);
    if is_interactive {
        std::thread::spawn(move || {
            let mut buffer = vec![0; READ_SIZE];
            while let Ok(count @ 1..) = std::io::stdin().lock().read(&mut buffer) {
                if read.blocking_send(buffer[..count].to_vec()).is_err() {
                    return;
                }
            }
        });
    } else {
        drop(read);
    }
    let mut resized = is_terminal
        .then(|| signal(SignalKind::window_change()).ok())
        .flatten();
    let mut has_input = true;
    loop {
        let input = tokio::select! {
            bytes = typed.recv(), if has_input => match bytes {
                Some(bytes) => ExecInput::new(&bytes),
                None => {
                    has_input = false;
                    ExecInput { end: !is_terminal || is_interactive, ..ExecInput::default() }
                }
            },
            () = next(&mut resized) => ExecInput { terminal: size(), ..ExecInput::default() },
        };
        if client.exec_input(&session, &input).await.is_err() {
            return;
        }
    }
}

async fn next(resized: &mut Option<tokio::signal::unix::Signal>) {
    match resized {
        Some(resized) => {
            resized.recv().await;
        }
        None => std::future::pending().await,
    }
}
