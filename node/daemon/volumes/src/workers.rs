//! The threads that read and write snapshots.
//!
//! A snapshot takes memory for each file. glibc keeps what a thread has freed for that thread, so on tokio's changing
//! threads each copy would add to the daemon's memory. Here the thread that has worked last gets the next job.

use std::io;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of idle threads.
const MAX_IDLE: usize = 2;

/// Does the work, and returns the function that delivers its result.
type Job = Box<dyn FnOnce() -> Box<dyn FnOnce()> + Send>;

/// A job, with the handle by which its thread gets the next one. A thread ends when that is dropped.
struct Order {
    job: Job,
    worker: Sender<Self>,
}

/// The idle threads; the last one has worked most recently.
static IDLE: Mutex<Vec<Sender<Order>>> = Mutex::new(Vec::new());

/// Runs blocking work at once, on an idle thread or else a new one. The work also runs if the future is dropped.
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (reply, result) = oneshot::channel();
    start(Box::new(move || {
        let output = work();
        Box::new(move || drop(reply.send(output)))
    }))?;
    result.await.map_err(|_| panicked())
}

fn panicked() -> io::Error {
    io::Error::other("a thread of the snapshot panicked")
}

fn start(job: Job) -> io::Result<()> {
    let idle = IDLE.lock().pop();
    let worker = idle.map_or_else(new_worker, Ok)?;
    let order = Order {
        job,
        worker: worker.clone(),
    };
    worker.send(order).map_err(|_| panicked())
}

fn new_worker() -> io::Result<Sender<Order>> {
    let (sender, orders) = channel();
    let work = move || {
        for Order { job, worker } in orders {
            let deliver = job();
            // The thread is idle before the caller continues, so it also gets that caller's next job.
            let mut idle = IDLE.lock();
            if idle.len() < MAX_IDLE {
                idle.push(worker);
            }
            drop(idle);
            deliver();
        }
    };
    thread::Builder::new()
        .name("snapshot".to_owned())
        .spawn(work)?;
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn successive_jobs_share_a_thread_and_concurrent_ones_do_not_wait() {
        let first = run(|| thread::current().id()).await.unwrap();
        assert_eq!(run(|| thread::current().id()).await.unwrap(), first);
        let (sender, receiver) = channel();
        let (received, sent) = tokio::join!(
            run(move || receiver.recv().unwrap()),
            run(move || sender.send(7).unwrap()),
        );
        sent.unwrap();
        assert_eq!(received.unwrap(), 7);
    }
}
