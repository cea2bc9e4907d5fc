//! Keeps the load of a server at a given part of a core. The speed of a virtual machine can change by a third within
//! minutes, so a fixed rate of requests would not.

use super::clients::Client;

/// The part of the past measurements that is kept from one second to the next.
const MEMORY: f64 = 0.7;
/// The first estimate of a request's CPU seconds, and the number of requests as which it counts.
const FIRST_COST: f64 = 0.005;
const FIRST_REQUESTS: f64 = 20.0;

/// CPU seconds, and the requests that were answered in them.
#[derive(Clone, Copy)]
struct Work {
    seconds: f64,
    requests: f64,
}

impl Work {
    fn done_by(client: &Client) -> Self {
        Self {
            seconds: client.server_cpu(),
            requests: client.answered().into(),
        }
    }
}

pub(super) struct Pacer<'a> {
    client: &'a Client,
    /// The server's total at the last call, and its recent work.
    total: Work,
    recent: Work,
}

impl<'a> Pacer<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self {
            client,
            total: Work::done_by(client),
            recent: Work {
                seconds: FIRST_REQUESTS * FIRST_COST,
                requests: FIRST_REQUESTS,
            },
        }
    }

    /// The requests per second that make the server use these cores. It is called once a second.
    pub(super) fn rate(&mut self, cores: f64) -> f64 {
        let total = Work::done_by(self.client);
        let before = std::mem::replace(&mut self.total, total);
        if total.requests > before.requests && total.seconds > before.seconds {
            self.recent.seconds = MEMORY * self.recent.seconds + total.seconds - before.seconds;
            self.recent.requests = MEMORY * self.recent.requests + total.requests - before.requests;
        }
        cores * self.recent.requests / self.recent.seconds
    }
}
