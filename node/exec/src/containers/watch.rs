//! Monitors the container runtime and removes this node's orphaned containers.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use starling_runner::launch::ExecEvent;
use starling_sorted::SortedSet;
use tokio::time::{Instant, sleep, timeout};

use super::client::{ConnectError, RuntimeClient};
use super::{Shared, adopt, networks, remove, resolv_conf};

/// Interval between pings of a connected runtime.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between connection attempts while no runtime is connected.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before a failed ping is retried.
const PING_RETRY_DELAY: Duration = Duration::from_millis(300);
/// Time after which a handshake that is still in progress is reported.
const SLOW_HANDSHAKE: Duration = Duration::from_secs(10);
/// Interval between orphan sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum total wait for a runtime at daemon startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long failed connections are retried at startup. The runtime may be starting too.
const STARTUP_RETRY_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between connection attempts at startup.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connects to the runtime at daemon startup, if it responds quickly. The rest of the daemon does not wait for it.
pub(super) async fn first(shared: &Shared) -> Option<Arc<RuntimeClient>> {
    let connecting = async {
        let until = Instant::now() + STARTUP_RETRY_TIMEOUT;
        while shared.sockets.paths().iter().any(|path| path.exists())
            || !shared.notes.all().is_empty()
        {
            if let Some(client) = find(shared).await {
                return Some(client);
            }
            if Instant::now() >= until || shared.sockets.paths().is_empty() {
                break;
            }
            sleep(STARTUP_RETRY_DELAY).await;
        }
        None
    };
    timeout(STARTUP_TIMEOUT, connecting).await.ok().flatten()
}

/// Connects to the first runtime that responds. Otherwise it notes the problem of the first one whose socket exists.
async fn find(shared: &Shared) -> Option<Arc<RuntimeClient>> {
    let mut has_failed = false;
    for path in shared.sockets.paths().iter().filter(|path| path.exists()) {
        let note = |error: &ConnectError| {
            if !has_failed {
                shared.note_problem(Some(format!("{}: {error}", path.display())));
            }
        };
        let mut connecting = pin!(RuntimeClient::connect(path));
        let connected = match timeout(SLOW_HANDSHAKE, &mut connecting).await {
            Ok(connected) => connected,
            Err(_) => {
                note(&ConnectError::Slow(SLOW_HANDSHAKE));
                connecting.await
            }
        };
        match connected {
            Ok(client) => {
                let facts = &client.facts;
                tracing::info!(
                    engine = %facts.engine, version = %facts.version, arch = %facts.arch,
                    socket = %client.path.display(), "connected to the container runtime"
                );
                shared.note_problem(None);
                return Some(Arc::new(client));
            }
            Err(error) => note(&error),
        }
        has_failed = true;
    }
    if !has_failed {
        shared.note_problem(None);
    }
    None
}

/// Monitors the runtime until the event channel closes. `found` is true if the containers of an earlier daemon have
/// been adopted.
pub(super) async fn watch(shared: Arc<Shared>, mut found: bool) {
    let mut sweep_due = Instant::now();
    let mut reported = shared.facts();
    // A runtime that did not respond at startup may respond now.
    let mut pause = if found { PING_INTERVAL } else { Duration::ZERO };
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shared.recheck.notified() => {}
            () = shared.events.closed() => return,
        }
        let client = shared.client.borrow().clone();
        match client {
            Some(client) if is_gone(&client).await => {
                tracing::warn!(
                    socket = %client.path.display(),
                    "the container runtime is unreachable; reconnecting"
                );
                shared.client.send_replace(None);
            }
            Some(_) => {}
            None => {
                if let Some(client) = find(&shared).await
                    && (found || adopt_late(&shared, &client).await)
                {
                    found = true;
                    sweep_due = Instant::now();
                    shared.publish_client(client).await;
                }
            }
        }
        shared.check_disk();
        let facts = shared.facts();
        if facts != reported {
            reported.clone_from(&facts);
            if shared
                .events
                .send(ExecEvent::Containers(facts))
                .await
                .is_err()
            {
                return;
            }
        }
        if sweep_due <= Instant::now() {
            sweep_due = Instant::now() + SWEEP_INTERVAL;
            sweep(&shared).await;
        }
        let connected = shared.client.borrow().is_some();
        pause = if connected {
            PING_INTERVAL
        } else {
            RECONNECT_INTERVAL
        };
    }
}

/// Adopts an earlier daemon's containers from a runtime that started after this daemon. Returns false if they cannot be
/// listed.
async fn adopt_late(shared: &Arc<Shared>, client: &RuntimeClient) -> bool {
    let Some((found, _)) = adopt::adopt(shared, client).await else {
        return false;
    };
    for allocation in found {
        // Sending fails only if the daemon is shutting down.
        let _ = shared.events.send(ExecEvent::Found(allocation)).await;
    }
    true
}

async fn is_gone(client: &RuntimeClient) -> bool {
    if client.responds().await {
        return false;
    }
    sleep(PING_RETRY_DELAY).await;
    !client.responds().await
}

/// Removes this node's containers that belong to no tracked placement, because their removal failed or they were
/// abandoned while the runtime was unreachable.
async fn sweep(shared: &Shared) {
    let client = shared.client.borrow().clone();
    let Some(client) = client else { return };
    let Ok(found) = adopt::list(shared, &client).await else {
        return;
    };
    let mut known = SortedSet::new();
    for container in found {
        let wanted = container.labels.as_ref().is_some_and(|labels| {
            let (task, epoch) = labels.key;
            known.insert(format!("{task}-{epoch}"));
            shared.tracked.lock().contains_key(&labels.key)
        });
        if !wanted && remove(&client, &container.id).await {
            tracing::info!(container = %container.id, "removed orphaned container");
            if let Some(labels) = container.labels {
                shared.notes.end(labels.key);
            }
        }
    }
    adopt::remove_predecessors(shared, &client).await;
    networks::sweep(shared, &client).await;
    shared.trim_images(&client).await;
    // The lock keeps a new container from writing a note that this list lacks.
    let placements = shared.tracked.lock();
    let tracked: BTreeSet<String> = placements
        .keys()
        .map(|(task, epoch)| format!("{task}-{epoch}"))
        .collect();
    let keeps = |name: &str| known.contains(name) || tracked.contains(name);
    shared.notes.clear(keeps);
    resolv_conf::clear(shared.home.as_ref(), keeps);
}
