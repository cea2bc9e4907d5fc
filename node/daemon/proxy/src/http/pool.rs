//! HTTP/1.1 connections to tasks, which stay open between requests.
//!
//! Clients share them only for safe requests without a body. A task that misreads a body could take a part of it for a
//! second request, and attribute the response to the next client. A connection that has carried another request therefore
//! belongs to its client's connection.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use futures::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::Backend;
use crate::http::upstream;

/// Time after which an idle connection is closed. It is short, because some servers hold a worker for each connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of idle connections to all tasks.
const MAX_IDLE: usize = 1_024;
/// Time after which a connection gets no further request, so that the old proxy of an upgraded node can exit.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The connections that are interchangeable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) backend: Backend,
    pub(crate) is_tls: bool,
    /// The only client connection that may use them.
    pub(crate) owner: Option<u64>,
    pub(crate) thread: usize,
}

/// A connection to a task. Its current request drives it, which saves two thread wakeups per request.
pub(crate) struct Link {
    key: Key,
    opened_at: Instant,
    sender: SendRequest<Body>,
    driver: Fuse<BoxFuture<'static, ()>>,
}

impl Link {
    pub(crate) async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        key: Key,
    ) -> io::Result<Self> {
        let handshake = upstream::http1_builder().handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        // The request or its body reports a failure.
        let driver = connection.map(drop).boxed().fuse();
        Ok(Self {
            key,
            opened_at: Instant::now(),
            sender,
            driver,
        })
    }

    fn drive(&mut self, cx: &mut Context<'_>) {
        let _ = self.driver.poll_unpin(cx);
    }

    /// Whether the last exchange is complete and the task has sent nothing since.
    fn is_usable(&mut self) -> bool {
        self.drive(&mut Context::from_waker(Waker::noop()));
        !self.driver.is_terminated() && self.sender.is_ready()
    }

    /// Sends a request. The connection returns to `pool` once the response has been read completely.
    pub(crate) async fn send(
        mut self,
        request: Request<Body>,
        pool: &Pool,
    ) -> io::Result<Response<Body>> {
        let mut response = pin!(self.sender.send_request(request));
        let response = poll_fn(|cx| {
            self.drive(cx);
            response.as_mut().poll(cx)
        });
        let response = response.await.map_err(io::Error::other)?;
        Ok(response.map(|body| {
            Body::new(PooledBody {
                body,
                has_ended: false,
                link: Some(self),
                pool: pool.clone(),
            })
        }))
    }
}

/// A response body that drives its connection.
struct PooledBody {
    body: Incoming,
    has_ended: bool,
    link: Option<Link>,
    pool: Pool,
}

impl hyper::body::Body for PooledBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let mut frame = Pin::new(&mut self.body).poll_frame(cx);
        if let (true, Some(link)) = (frame.is_pending(), &mut self.link) {
            link.drive(cx);
            frame = Pin::new(&mut self.body).poll_frame(cx);
        }
        let frame = ready!(frame);
        self.has_ended = frame.is_none();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for PooledBody {
    fn drop(&mut self) {
        let is_complete = self.has_ended || hyper::body::Body::is_end_stream(&self.body);
        let Some(mut link) = self
            .link
            .take()
            .filter(|it| is_complete && !it.driver.is_terminated())
        else {
            return;
        };
        // The runtime is gone only while the process exits.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        match link.key.owner.is_none() || link.is_usable() {
            true => self.pool.put(link),
            // The task has responded before the end of the request's body.
            false => drop(runtime.spawn(link.driver)),
        }
    }
}

/// The idle connections. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Pool(Arc<Mutex<Idle>>);

#[derive(Default)]
struct Idle {
    /// Each connection with its expiry time, earliest first.
    links: FxHashMap<Key, Vec<(Instant, Link)>>,
    count: usize,
    /// The number of the last [`Owner`].
    owners: u64,
    /// Whether [`Pool::expire`] runs.
    is_expiring: bool,
}

/// A client connection. Dropping it closes its own connections, because each may occupy a worker of the task.
pub(crate) struct Owner {
    number: u64,
    pool: Pool,
    has_claimed: AtomicBool,
}

impl Owner {
    /// The value for [`Key::owner`].
    pub(crate) fn claim(&self) -> u64 {
        self.has_claimed.store(true, Ordering::Relaxed);
        self.number
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if *self.has_claimed.get_mut() {
            let mut idle = self.pool.0.lock();
            let own = idle
                .links
                .extract_if(|key, _| key.owner == Some(self.number));
            let count: usize = own.map(|(_, links)| links.len()).sum();
            idle.count -= count;
        }
    }
}

impl Pool {
    pub(crate) fn owner(&self) -> Owner {
        let mut idle = self.0.lock();
        idle.owners += 1;
        Owner {
            number: idle.owners,
            pool: self.clone(),
            has_claimed: AtomicBool::new(false),
        }
    }

    /// Takes the most recently used connection, so that surplus ones expire.
    pub(crate) fn take(&self, key: &Key) -> Option<Link> {
        let pop = || {
            let mut idle = self.0.lock();
            let (until, link) = idle.links.get_mut(key)?.pop()?;
            idle.count -= 1;
            Some((until, link))
        };
        // Only a safe request can be repeated if the task closes the connection just then.
        let is_fresh = |until| key.owner.is_none() || Instant::now() < until;
        std::iter::from_fn(pop)
            .find_map(|(until, mut link)| (is_fresh(until) && link.is_usable()).then_some(link))
    }

    fn put(&self, link: Link) {
        let (mut idle, now) = (self.0.lock(), Instant::now());
        if idle.count < MAX_IDLE && now < link.opened_at + MAX_AGE {
            idle.count += 1;
            idle.links
                .entry(link.key)
                .or_default()
                .push((now + IDLE_TIMEOUT, link));
            if !std::mem::replace(&mut idle.is_expiring, true) {
                starling_spawn::spawn(self.clone().expire());
            }
        }
    }

    /// Closes expired connections, until there are no others.
    async fn expire(self) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let (mut idle, now) = (self.0.lock(), Instant::now());
            idle.links.retain(|_, links| {
                links.retain(|(until, _)| *until > now);
                !links.is_empty()
            });
            idle.count = idle.links.values().map(Vec::len).sum();
            if idle.count == 0 {
                idle.is_expiring = false;
                return;
            }
        }
    }
}
