//! Repeats a request while a test disturbs the cluster.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// Pause between two requests.
const INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) successes: u32,
    /// Each has the time since the first request.
    pub(super) failures: Vec<String>,
}

/// Sends requests, without retries, from before `disturb` begins until after it ends.
pub(super) fn during<T, R>(
    request: impl Fn() -> Result<R, String> + Sync,
    disturb: impl FnOnce() -> T,
) -> (Outcomes, T) {
    let begun = Instant::now();
    let send = |outcomes: &mut Outcomes| {
        let sent = begun.elapsed();
        match request() {
            Ok(_) => outcomes.successes += 1,
            Err(error) => outcomes.failures.push(format!("at {sent:.1?}: {error}")),
        }
    };
    let mut outcomes = Outcomes::default();
    send(&mut outcomes);
    let result = thread::scope(|scope| {
        // A panic also drops the sender.
        let (_disturbing, ended) = mpsc::channel::<()>();
        let (send, outcomes) = (&send, &mut outcomes);
        scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                send(outcomes);
            }
        });
        disturb()
    });
    send(&mut outcomes);
    (outcomes, result)
}

impl Outcomes {
    #[track_caller]
    pub(super) fn assert_none_failed(&self, service: &str) {
        eprintln!("{service}: {} requests succeeded", self.successes);
        assert!(self.failures.is_empty(), "{service}: {:#?}", self.failures);
    }
}
