//! One single-threaded runtime per core. A connection stays on its thread, which saves the wakeups of work stealing.

use std::cell::Cell;
use std::future::pending;
use std::num::NonZero;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};

const MAX_THREADS: usize = 8;
/// Number of connections that a thread takes before the next one is used. One busy thread needs less CPU than several.
const FILL: usize = 64;

thread_local! {
    static CURRENT: Cell<usize> = const { Cell::new(0) };
}

/// The number of the calling thread. Pools keep a connection for the thread that polls its socket.
pub(crate) fn current() -> usize {
    CURRENT.get()
}

/// Counts a connection against its thread.
pub(crate) type Share = Arc<()>;

pub(crate) struct Threads {
    maximum: usize,
    /// The caller's runtime, and those that were started since.
    started: Mutex<Vec<(Handle, Share)>>,
}

impl Threads {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            maximum: cores.min(MAX_THREADS),
            started: Mutex::new(vec![(Handle::current(), Share::default())]),
        }
    }

    fn choose(&self) -> Option<(usize, Handle, Share)> {
        let mut started = self.started.lock();
        let load = |it: &(Handle, Share)| Arc::strong_count(&it.1).max(FILL);
        if started.len() < self.maximum && started.iter().all(|it| load(it) > FILL) {
            let thread = start(started.len());
            started.extend(thread.map(|handle| (handle, Share::default())));
        }
        let threads = started.iter().enumerate();
        let (at, (handle, share)) = threads.min_by_key(|(_, it)| load(it))?;
        Some((at, handle.clone(), Arc::clone(share)))
    }

    /// Serves a connection on a thread that has room.
    pub(crate) fn serve<F: Future<Output = ()> + Send + 'static>(
        &self,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream, Share) -> F + Send + 'static,
    ) {
        let Some((thread, handle, share)) = self.choose() else {
            return;
        };
        if thread == current() {
            handle.spawn(serve(stream, share));
        } else if let Ok(stream) = stream.into_std() {
            handle.spawn(async move {
                if let Ok(stream) = TcpStream::from_std(stream) {
                    serve(stream, share).await;
                }
            });
        }
    }
}

fn start(number: usize) -> Option<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build().ok()?;
    let handle = runtime.handle().clone();
    let (sender, receiver) = std::sync::mpsc::channel::<tokio::runtime::Runtime>();
    let thread = std::thread::Builder::new().spawn(move || {
        CURRENT.set(number);
        receiver.recv().map(|it| it.block_on(pending::<()>()))
    });
    // Without a thread, the runtime comes back. Dropping it here would panic.
    if let Err(unused) = sender.send(runtime) {
        unused.0.shutdown_background();
    }
    thread.ok().map(|_| handle)
}
