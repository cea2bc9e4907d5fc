//! HTTP/1.1 connections to local tasks, which stay open between requests.
//!
//! Only safe requests without a body use them. A task may close an idle connection just as a request is sent, and only
//! those requests can be repeated. Nor can they carry a second request that the task would attribute to the next client.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use futures::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use starling_services::Backend;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};

use crate::upstream;

/// Time after which an idle connection is closed. It is short, because some servers hold a worker for each connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of idle connections to all tasks.
const MAX_IDLE: usize = 256;

/// The port that a connection leads to, and whether it uses TLS.
pub(crate) type Key = (Backend, bool);

/// A connection to a task. Its current request drives it, which saves two thread wakeups per request.
pub(crate) struct Link {
    key: Key,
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
        if let Some(link) = self
            .link
            .take()
            .filter(|it| is_complete && !it.driver.is_terminated())
        {
            self.pool.put(link);
        }
    }
}

/// The idle connections. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Pool(Arc<Mutex<Idle>>);

#[derive(Default)]
struct Idle {
    /// Each connection with its expiry time, earliest first.
    links: BTreeMap<Key, VecDeque<(Instant, Link)>>,
    count: usize,
}

impl Pool {
    fn lock(&self) -> MutexGuard<'_, Idle> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the most recently used connection, so that surplus ones expire.
    pub(crate) fn take(&self, key: Key) -> Option<Link> {
        let pop = || {
            let mut idle = self.lock();
            let (_, link) = idle.links.get_mut(&key)?.pop_back()?;
            idle.count -= 1;
            Some(link)
        };
        std::iter::from_fn(pop).find_map(|mut link| link.is_usable().then_some(link))
    }

    fn put(&self, link: Link) {
        let mut idle = self.lock();
        if idle.count < MAX_IDLE {
            idle.count += 1;
            let links = idle.links.entry(link.key).or_default();
            links.push_back((Instant::now() + IDLE_TIMEOUT, link));
        }
    }

    /// Closes expired connections. Never returns.
    pub(crate) async fn expire(self) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let (mut idle, now) = (self.lock(), Instant::now());
            idle.links.retain(|_, links| {
                links.retain(|(until, _)| *until > now);
                !links.is_empty()
            });
            idle.count = idle.links.values().map(VecDeque::len).sum();
        }
    }
}
