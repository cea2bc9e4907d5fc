//! Task groups: the parts that containers and processes share. [`supervisor`] runs a group of processes, and
//! `containers::group` a group of containers.

mod ready_filter;
pub(crate) mod status;
pub(crate) mod supervisor;

use std::net::SocketAddr;
use std::time::Duration;

use starling_runner::protocol::clip;
use starling_wire::readiness::{DEFAULT_HOST, split_host};
use starling_wire::{Outcome, Step};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub use ready_filter::ReadyFilter;

/// Delay before the first restart of a sidecar. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum delay before a restart. A sidecar that ran this long starts again with the minimum.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The restart delays of one sidecar.
#[derive(Debug, Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    /// The delay after a run of this duration, and the line that announces it in the task's log.
    pub(crate) fn next(&mut self, ran: Duration, outcome: &Outcome) -> (Duration, String) {
        self.0 = match ran < MAX_BACKOFF {
            true => starling_units::Backoff::new(MIN_BACKOFF, MAX_BACKOFF).after(self.0),
            false => MIN_BACKOFF,
        };
        let line = format!(
            "starling: the sidecar ended ({outcome}); restarting it in {:?}\n",
            self.0
        );
        (self.0, line)
    }
}

/// The outcome of a task whose step ended with `outcome` before the main program started.
pub(crate) fn failure(step: &Step, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::NotStarted(reason) => Outcome::NotStarted(clip(&format!("{step}: {reason}"))),
        outcome if outcome.is_final() => {
            Outcome::Failed(clip(&format!("{step} failed: {outcome}")))
        }
        outcome => outcome,
    }
}

/// Puts the name of a step before each line of its output. `is_open` is true if the output continues a line.
pub(crate) fn with_prefix(name: &str, output: &[u8], mut is_open: bool) -> Vec<u8> {
    let mut text = Vec::new();
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        if !std::mem::take(&mut is_open) {
            text.extend([b"[", name.as_bytes(), b"] "].concat());
        }
        text.extend(line);
    }
    text
}

/// Whether a port accepts a connection and, unless `path` is empty, answers an HTTP request with a status from 200 to
/// 399. The caller applies a timeout.
pub(crate) async fn port_responds(address: SocketAddr, path: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(address).await else {
        return false;
    };
    if path.is_empty() {
        return true;
    }
    let (host, path) = split_host(path);
    let host = host.unwrap_or(DEFAULT_HOST);
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nAccept: */*\r\nConnection: close\r\n\r\n");
    let mut head = [0; b"HTTP/1.1 200".len()];
    let is_answered = stream.write_all(request.as_bytes()).await.is_ok()
        && stream.read_exact(&mut head).await.is_ok();
    is_answered && head.starts_with(b"HTTP/1.") && matches!(head[9], b'2' | b'3')
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn the_backoff_doubles_until_a_sidecar_stays_up() {
        let mut backoff = Backoff::default();
        let runs = [0, 0, 5, 0, 0, 0, 0, 30, 0].map(Duration::from_secs);
        let delays = runs.map(|ran| backoff.next(ran, &Outcome::Exited(0)).0.as_secs());
        assert_eq!(delays, [1, 2, 4, 8, 16, 30, 30, 1, 2]);
    }

    #[test]
    fn each_line_gets_one_prefix() {
        assert_eq!(with_prefix("a", b"1\n\n2", false), b"[a] 1\n[a] \n[a] 2");
        assert_eq!(with_prefix("a", b"3\n4\n", true), b"3\n[a] 4\n");
    }

    #[tokio::test]
    async fn an_http_check_needs_a_good_status() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for (response, passes) in [
            ("HTTP/1.0 302 Found\r\n", true),
            ("HTTP/1.1 503 No\r\n", false),
            ("", false),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
            };
            assert_eq!(tokio::join!(port_responds(address, "/"), serve).0, passes);
        }
    }
}
