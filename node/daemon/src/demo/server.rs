//! The demo's HTTP server. It answers one request at a time, so that only more CPU or more tasks keep it fast.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The CPU time of one request.
pub(super) const COST: Duration = Duration::from_millis(10);
/// Maximum size of a request in bytes, and the timeout for reading it.
const MAX_REQUEST: u64 = 64 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves requests at a loopback port until the process is stopped.
pub(crate) fn serve(port: u16) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    for stream in listener.incoming() {
        // An error concerns only that client.
        let _ = answer(&stream?);
    }
    Ok(())
}

fn answer(mut stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    for line in BufReader::new(stream.take(MAX_REQUEST)).lines() {
        if line?.is_empty() {
            let until = cpu_time() + COST;
            while cpu_time() < until {}
            return stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n");
        }
    }
    Ok(())
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.try_into().unwrap_or_default()
}
