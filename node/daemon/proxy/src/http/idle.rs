//! Tracks which client connections are idle, so that they can be closed after a timeout or for a new client.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Time before which a connection is not closed for another. A new client needs it to send its first request.
const MIN_IDLE: Duration = Duration::from_secs(1);

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Activity {
    requests: Mutex<Requests>,
    /// Cancelled when a new client needs the connection's place.
    pub(crate) evicted: CancellationToken,
}

#[derive(Debug)]
struct Requests {
    open: usize,
    last_ended: Instant,
}

impl Activity {
    pub(crate) fn begin_request(&self) {
        self.requests.lock().open += 1;
    }

    pub(crate) fn end_request(&self) {
        let mut requests = self.requests.lock();
        requests.open -= 1;
        requests.last_ended = Instant::now();
    }

    fn idle_since(&self) -> Option<Instant> {
        let requests = self.requests.lock();
        (requests.open == 0).then_some(requests.last_ended)
    }

    /// Completes when there has been no request for `time`.
    pub(crate) async fn idle_for(&self, time: Duration) {
        loop {
            let now = Instant::now();
            match self.idle_since() {
                Some(since) if now >= since + time => return,
                since => sleep_until(since.unwrap_or(now) + time).await,
            }
        }
    }
}

/// The connections that speak HTTP. One that was upgraded to another protocol is never idle, and is not among them.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpConnections(Arc<Mutex<Slab<Arc<Activity>>>>);

/// Keeps a connection among the [`HttpConnections`].
pub(crate) struct Registration {
    connections: HttpConnections,
    key: usize,
    pub(crate) activity: Arc<Activity>,
}

impl HttpConnections {
    pub(crate) fn register(&self) -> Registration {
        let activity = Arc::new(Activity {
            requests: Mutex::new(Requests {
                open: 0,
                last_ended: Instant::now(),
            }),
            evicted: CancellationToken::new(),
        });
        Registration {
            connections: self.clone(),
            key: self.0.lock().insert(Arc::clone(&activity)),
            activity,
        }
    }

    /// Asks the connection that has been idle longest to close.
    pub(crate) fn evict_oldest(&self) {
        let connections = self.0.lock();
        let remaining = connections
            .iter()
            .filter(|(_, activity)| !activity.evicted.is_cancelled());
        let idle = remaining.filter_map(|(_, activity)| Some((activity.idle_since()?, activity)));
        if let Some((since, oldest)) = idle.min_by_key(|(since, _)| *since)
            && since.elapsed() >= MIN_IDLE
        {
            oldest.evicted.cancel();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.connections.0.lock().remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_are_evicted_in_the_order_in_which_they_became_idle() {
        let connections = HttpConnections::default();
        let [busy, used, unused] = [(); 3].map(|()| connections.register());
        drop(connections.register());
        busy.activity.begin_request();
        used.activity.begin_request();
        tokio::time::advance(MIN_IDLE).await;
        used.activity.end_request();
        let evict = || {
            connections.evict_oldest();
            [&busy, &used, &unused].map(|connection| connection.activity.evicted.is_cancelled())
        };
        assert_eq!(evict(), [false, false, true]);
        assert_eq!(evict(), [false, false, true]);
        tokio::time::advance(MIN_IDLE).await;
        assert_eq!(evict(), [false, true, true]);
        assert_eq!(evict(), [false, true, true]);
    }
}
