//! Sends the proxy's log to its daemon, which has the user's format and destination.

use std::io;
use std::sync::Arc;

use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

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

/// The messages that the daemon and the proxy log. `STARLING_LOG` selects others, as in `info,starling_net=debug`.
pub fn filter() -> Targets {
    let selected = std::env::var("STARLING_LOG").ok();
    let selected = selected.and_then(|text| text.parse().ok());
    selected.unwrap_or_else(|| {
        Targets::new()
            .with_default(Level::INFO)
            .with_target("libp2p_swarm", Level::WARN)
            .with_target("libp2p_mdns", Level::ERROR)
            .with_target("netlink_packet_route", Level::ERROR)
            .with_target("netlink_proto", Level::ERROR)
            .with_target("yamux", Level::ERROR)
    })
}

pub(crate) fn start(daemon: Arc<Daemon>) {
    let log = tracing_subscriber::fmt().with_max_level(Level::TRACE);
    let log = log.with_ansi(false).with_level(false).with_target(false);
    let log = log.without_time().with_writer(Log(daemon, Level::INFO));
    // This fails only if the process has a log already.
    let _ = log.finish().with(filter()).try_init();
    std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
}
