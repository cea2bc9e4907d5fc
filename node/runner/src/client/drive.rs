//! The connection task. It reads the runner's events, writes buffered requests, and reconnects or starts a new runner
//! when the connection is lost or the runner hangs.

use std::sync::Arc;
use std::time::Duration;

use starling_units::Backoff;
use tokio::io::Interest;
use tokio::sync::mpsc::Sender;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::link::{self, Link};
use super::{ExecConfig, Shared};
use crate::launch::ExecEvent;
use crate::protocol::{Event, should_retry};
use crate::{clock, procfs};

/// Initial and maximum delay between attempts to reach a runner.
const RETRY_DELAY: Backoff = Backoff::millis(100, 5_000);
/// Number of polls for the exit of a runner that is shutting down, and the interval between them.
const MAX_EXIT_POLLS: u32 = 500;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Number of unanswered pings within [`ExecConfig::hang_timeout`]. They are counted instead of the time, so that a pause
/// of the whole machine does not look like a hung runner.
const MAX_MISSED_PINGS: u32 = 8;

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disconnect {
    /// The runner is gone or violated the protocol.
    Runner,
    /// The executor was dropped.
    Daemon,
}

pub(super) async fn drive(
    shared: Arc<Shared>,
    config: ExecConfig,
    mut link: Link,
    events: Sender<ExecEvent>,
) {
    loop {
        let begin = clock::now();
        let reason = serve(&shared, &config, &mut link, &events).await;
        shared.detach();
        if reason == Disconnect::Runner && begin.elapsed() < RETRY_DELAY.first {
            // Keep two competing daemons from displacing each other in a busy loop.
            sleep(RETRY_DELAY.first).await;
        }
        if reason == Disconnect::Daemon {
            return;
        }
        if shared.state().leaving.is_some() {
            await_exit(link.pid).await;
            shared.left.send_replace(true);
            return;
        }
        let Some(next) = replace(&shared, &config, link.pid, &events).await else {
            return;
        };
        link = next;
        for event in shared.attach(&link) {
            if events.send(event).await.is_err() {
                return;
            }
        }
    }
}

/// Waits for a runner's process to exit after it has closed the connection for shutdown.
pub(super) async fn await_exit(pid: u32) {
    for _ in 0..MAX_EXIT_POLLS {
        if procfs::stat(pid).is_none_or(|stat| stat.zombie) {
            return;
        }
        sleep(EXIT_POLL_INTERVAL).await;
    }
}

async fn serve(
    shared: &Shared,
    config: &ExecConfig,
    link: &mut Link,
    events: &Sender<ExecEvent>,
) -> Disconnect {
    let socket = Arc::clone(&link.socket);
    let mut list = std::mem::take(&mut link.early);
    let mut pings = interval(config.hang_timeout / MAX_MISSED_PINGS);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pings.reset();
    let mut missed_pings = 0;
    loop {
        loop {
            let news: Vec<ExecEvent> = {
                let mut state = shared.state();
                list.drain(..)
                    .filter_map(|event| state.apply(event))
                    .collect()
            };
            for event in news {
                if events.send(event).await.is_err() {
                    return Disconnect::Daemon;
                }
            }
            match link.reader.next::<Event>() {
                Ok(None) => break,
                Ok(Some(next)) => list = next,
                Err(error) => {
                    tracing::warn!(%error, "invalid message from the runner; reconnecting");
                    return Disconnect::Runner;
                }
            }
        }
        let waits = !shared.state().flush();
        let interest = if waits {
            Interest::READABLE | Interest::WRITABLE
        } else {
            Interest::READABLE
        };
        tokio::select! {
            ready = socket.ready(interest) => {
                if ready.is_err() {
                    return Disconnect::Runner;
                }
            }
            _ = pings.tick() => {
                if missed_pings == MAX_MISSED_PINGS {
                    missed_pings = 0;
                    let text = link::kill_hung(link.pid, config.hang_timeout);
                    if events.send(ExecEvent::Warning(text)).await.is_err() {
                        return Disconnect::Daemon;
                    }
                } else if shared.state().ping(&shared.wake) {
                    missed_pings += 1;
                }
                continue;
            }
            () = shared.wake.notified() => continue,
            () = shared.dropped.notified() => return Disconnect::Daemon,
            () = events.closed() => return Disconnect::Daemon,
        }
        match socket.try_read_buf(link.reader.buffer()) {
            Ok(0) => return Disconnect::Runner,
            Ok(_) => missed_pings = 0,
            Err(error) if should_retry(&error) => {}
            Err(_) => return Disconnect::Runner,
        }
    }
}

/// Reconnects to the same runner, or else to a new one. Returns `None` if the executor was dropped.
async fn replace(
    shared: &Shared,
    config: &ExecConfig,
    pid: u32,
    events: &Sender<ExecEvent>,
) -> Option<Link> {
    let same = link::connect(config).await.ok();
    if same.as_ref().is_none_or(|link| link.pid != pid) {
        events.send(ExecEvent::RunnerLost).await.ok()?;
    }
    if same.is_some() {
        return same;
    }
    let mut pause = RETRY_DELAY.first;
    loop {
        let problem = match link::open(config).await {
            Ok(link) => return Some(link),
            Err(error) => error,
        };
        let text = format!("no runner: {problem}; retrying in {pause:?}");
        events.send(ExecEvent::Warning(text)).await.ok()?;
        tokio::select! {
            () = sleep(pause) => {}
            () = shared.dropped.notified() => return None,
            () = events.closed() => return None,
        }
        pause = RETRY_DELAY.after(pause);
    }
}
