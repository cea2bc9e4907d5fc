//! `starling top`: a live terminal view of the cluster.

mod draw;
mod screen;
mod table;

#[cfg(test)]
mod tests;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event as Input};
use starling_api::{Client, ClientError, Event, EventQuery, LogChunk, LogQuery, Streamed};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::connect::Connect;
use crate::error::CliError;
use screen::{Act, Data, Screen};

/// Minimum interval between refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Ratio of the refresh interval to the response time, so that a large cluster is polled less often.
const BACKOFF_FACTOR: u32 = 30;
/// Number of earlier output lines to show.
const TAIL: u64 = 500;

/// Show a live view of nodes, jobs, tasks, interference and events
///
/// Keys: 1 to 5 or Tab switch views, arrows select, s changes the sort column, / filters, Enter shows a task's output,
/// x stops a job or task, d drains a node, ? lists all keys, q quits.
#[derive(Args, Debug)]
pub struct TopArgs {
    #[command(flatten)]
    connect: Connect,
}

/// A message from a background task to the main loop.
enum Update {
    Data(Box<Result<Data, ClientError>>),
    Event(Box<Event>),
    /// The result of a user action.
    Done(String),
}

pub(crate) async fn top(args: TopArgs) -> Result<ExitCode, CliError> {
    if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        return Err(CliError::Usage(
            "`top` requires a terminal; use `starling nodes` or `starling ps` instead".to_owned(),
        ));
    }
    let client = args.connect.client()?;
    // Report connection errors before switching the terminal to raw mode.
    let mut screen = Screen::new(load(&client, None).await?);
    let mut terminal = ratatui::try_init()?;
    let ended = watch(&mut terminal, &client, &mut screen).await;
    ratatui::restore();
    ended.map(|()| ExitCode::SUCCESS)
}

async fn load(client: &Client, opened: Option<String>) -> Result<Data, ClientError> {
    let (nodes, jobs, residents, pairs) = tokio::try_join!(
        client.nodes(),
        client.jobs(),
        client.residents(),
        client.interference()
    )?;
    let opened = match opened {
        // The job may have expired.
        Some(job) => client.job(&job).await.ok(),
        None => None,
    };
    Ok(Data {
        opened,
        nodes: nodes.items,
        jobs: jobs.items,
        residents: residents.items,
        pairs: pairs.items,
    })
}

async fn watch(
    terminal: &mut DefaultTerminal,
    client: &Client,
    screen: &mut Screen,
) -> Result<(), CliError> {
    let (sender, mut updates) = mpsc::channel(64);
    let (press, mut inputs) = mpsc::channel(64);
    std::thread::spawn(move || {
        while let Ok(input) = event::read() {
            if press.blocking_send(input).is_err() {
                return;
            }
        }
    });
    let (open, opened) = tokio::sync::watch::channel(None);
    let poller = starling_spawn::spawn(poll(client.clone(), sender.clone(), opened));
    let listener = starling_spawn::spawn(stream_events(client.clone(), sender.clone()));
    let mut terminate = signal(SignalKind::terminate())?;
    let mut output: Option<Streamed<LogChunk>> = None;
    loop {
        terminal.draw(|frame| draw::draw(frame, screen))?;
        let act = tokio::select! {
            Some(input) = inputs.recv() => match input {
                Input::Key(key) if key.is_press() => screen.press(key),
                _ => None,
            },
            Some(update) = updates.recv() => {
                match update {
                    Update::Data(data) => screen.take(*data),
                    Update::Event(event) => screen.push_event(*event),
                    Update::Done(text) => screen.set_notice(text),
                }
                None
            }
            piece = next(&mut output) => {
                match piece {
                    Some(Ok(piece)) => screen.write(&piece),
                    ended => {
                        output = None;
                        screen.end_output(ended.and_then(Result::err).map(|error| error.to_string()));
                    }
                }
                None
            }
            _ = terminate.recv() => Some(Act::Quit),
        };
        match act {
            None => {}
            Some(Act::Quit) => break,
            Some(Act::Read(task)) => {
                let query = LogQuery {
                    follow: true,
                    tail: Some(TAIL),
                };
                match client.logs(&task, query).await {
                    Ok(stream) => output = Some(stream),
                    Err(error) => screen.end_output(Some(error.to_string())),
                }
            }
            Some(Act::Close) => output = None,
            Some(Act::Open(job)) => drop(open.send_replace(Some(job))),
            Some(order) => {
                let (client, sender) = (client.clone(), sender.clone());
                starling_spawn::spawn(async move {
                    let result = execute(&client, order).await;
                    let _ = sender.send(Update::Done(result)).await;
                });
            }
        }
    }
    poller.abort();
    listener.abort();
    Ok(())
}

/// Returns the next chunk of the open output stream. Never completes if there is none.
async fn next(output: &mut Option<Streamed<LogChunk>>) -> Option<Result<LogChunk, ClientError>> {
    match output {
        Some(stream) => stream.next().await,
        None => std::future::pending().await,
    }
}

/// Polls the cluster state, and the tasks of the job in `opened`.
async fn poll(
    client: Client,
    sender: mpsc::Sender<Update>,
    mut opened: tokio::sync::watch::Receiver<Option<String>>,
) {
    loop {
        let began = tokio::time::Instant::now();
        let job = opened.borrow_and_update().clone();
        let data = load(&client, job).await;
        let pause = REFRESH_INTERVAL.max(began.elapsed() * BACKOFF_FACTOR);
        if sender.send(Update::Data(Box::new(data))).await.is_err() {
            return;
        }
        let _ = tokio::time::timeout(pause, opened.changed()).await;
    }
}

/// Streams events, reconnecting after errors.
async fn stream_events(client: Client, sender: mpsc::Sender<Update>) {
    let mut query = EventQuery {
        follow: true,
        ..EventQuery::default()
    };
    loop {
        if let Ok(mut events) = client.events(&query).await {
            while let Some(Ok(event)) = events.next().await {
                if sender.send(Update::Event(Box::new(event))).await.is_err() {
                    return;
                }
            }
        }
        query.new_only = true;
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// Performs a confirmed action and returns a status message.
async fn execute(client: &Client, order: Act) -> String {
    let result = match order {
        Act::StopJob(job) => client
            .stop_job(&job)
            .await
            .map(|_| format!("stopping {job}")),
        Act::StopTask(task) => client
            .stop_task(&task)
            .await
            .map(|_| format!("stopping {task}")),
        Act::Drain(node, true) => client
            .drain(&node, None)
            .await
            .map(|drain| format!("{} is draining", drain.node.label())),
        Act::Drain(node, false) => client
            .undrain(&node)
            .await
            .map(|drain| format!("{} accepts tasks again", drain.node.label())),
        Act::Quit | Act::Open(_) | Act::Read(_) | Act::Close => return String::new(),
    };
    result.unwrap_or_else(|error| error.to_string())
}
