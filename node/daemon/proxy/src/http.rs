//! The HTTP ingress. It accepts requests from outside the cluster, and routes them to a ready task, on any node, of the job
//! that publishes the requested name.
//!
//! ```text
//!   port 80 ──┐                     ┌ path, routing, basic_auth, forward_auth
//!             ├─ server ── handler ─┤
//!   port 443 ─┘    │                └ forward ── pool, published ── router: a connection to a task
//!             certificates
//! ```

mod basic_auth;
pub(crate) mod certificates;
mod clients;
mod forward;
mod forward_auth;
mod handler;
mod head;
mod idle;
mod path;
mod pool;
mod published;
mod raw_query;
mod reply;
mod routing;
mod server;
mod site;
mod upload;
mod upstream;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::protocol::{Credential, IngressPort, Load};
use crate::router::Router;
use basic_auth::Passwords;
use clients::ClientLimits;
use handler::Handler;
use pool::Pool;
use published::Published;
pub(crate) use routing::Table;
use server::Server;

/// The state that the listeners of the ingress share.
pub(crate) struct Ingress {
    site: Published,
    clients: ClientLimits,
    streams: ClientLimits,
    passwords: Arc<Passwords>,
    pool: Pool,
    closing: CancellationToken,
}

impl Ingress {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self {
            site: Published {
                router,
                certificates: Arc::default(),
                answers: Arc::default(),
            },
            clients: ClientLimits::default(),
            streams: ClientLimits::default(),
            passwords: Arc::default(),
            pool: Pool::default(),
            closing: CancellationToken::new(),
        }
    }

    /// Serves a listener. After `draining`, its clients are asked to reconnect.
    pub(crate) fn serve(
        &self,
        listener: TcpListener,
        port: IngressPort,
        draining: CancellationToken,
    ) -> io::Result<()> {
        let tls = port.is_secure.then(|| self.site.certificates.acceptor());
        let server = Server {
            handler: Handler {
                site: self.site.clone(),
                trusted_proxies: port.trusted_proxies,
                https_port: port.https_port,
                passwords: Arc::clone(&self.passwords),
                pool: self.pool.clone(),
            },
            clients: self.clients.clone(),
            streams: self.streams.clone(),
            threads: Arc::clone(&self.site.router.threads),
            draining,
            closing: self.closing.clone(),
        };
        starling_spawn::spawn(Arc::new(server).serve(listener, tls.transpose()?));
        Ok(())
    }

    pub(crate) fn set_certificates(&self, certificates: &[Credential]) {
        self.site.certificates.set(certificates);
    }

    /// Closes each connection as soon as it has no request, and waits for that.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.clients.all_closed().await;
    }

    pub(crate) fn connections(&self) -> usize {
        self.clients.count()
    }

    pub(crate) fn take_load(&self) -> Load {
        let mut load = self.clients.take_load();
        load.refused += self.streams.take_load().refused;
        load
    }

    pub(crate) fn take_answers(&self) -> [u64; 5] {
        self.site
            .answers
            .each_ref()
            .map(|it| it.swap(0, Ordering::Relaxed))
    }
}
