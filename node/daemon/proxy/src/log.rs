//! Sends the proxy's log to its daemon, which has the user's format and destination.

use std::io;
use std::sync::Arc;

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::daemon::Daemon;
use crate::protocol::Notice;

#[derive(Clone)]
struct Log(Arc<Daemon>, Level);

impl MakeWriter<'_> for Log {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(Arc::clone(&self.0), *event.level())
    }
}

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line).trim().to_owned();
        self.0.tell(Notice::Log(self.1.to_string(), text));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn start(daemon: Arc<Daemon>) {
    let filter = EnvFilter::try_from_env("STARLING_LOG").unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter);
    let log = log.with_ansi(false).with_level(false).with_target(false);
    let log = log.without_time().with_writer(Log(daemon, Level::INFO));
    // This fails only if the process has a log already.
    let _ = log.try_init();
    std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
}
