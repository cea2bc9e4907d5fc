//! Pins the content that this node needs: its volume copies, and the files of each unfinished job that it owns or
//! hosts. An owner fetches a job's files even if it runs none of its tasks, so that the files survive the loss of one
//! node, as the job's record does.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use starling_engine::Engine;
use starling_engine::declared::{Progress, name_of};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::{Entry, Service};
use starling_wire::{Digest, JobFile, JobId};
use tokio::time::Instant;

use super::{Contents, FetchError, Label};

/// Interval between updates of the pinned content.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before a failed fetch for a job is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Maximum delay between fetches of a declared file, which all nodes may have lost.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);
/// Maximum size of the files of a running service that every admin keeps, in bytes.
const MAX_CURRENT_FILES: u64 = 16 << 20;
/// The same for a stopped service or an earlier revision.
const MAX_EARLIER_FILES: u64 = 1 << 20;

/// Pins needed content and fetches the missing files of owned jobs. Never returns.
pub fn keep(contents: Contents) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut not_before: SortedMap<JobId, Instant> = SortedMap::new();
        let mut generations = SortedSet::new();
        let mut pace = contents.shared.handle.pace();
        loop {
            if let Ok(inputs) = contents.shared.handle.read(inputs_for_retry).await {
                contents.store().retain(inputs);
            }
            if let Ok(Needed {
                mut pins,
                copies,
                owned,
            }) = contents.shared.handle.read(needed).await
            {
                let shared = &contents.shared;
                pins.extend(shared.results.retained(shared.clock.now()));
                if let Ok(declared) = shared.handle.read(declared_content).await {
                    pins.extend(declared.into_keys());
                }
                contents.store().pin(pins);
                let superseded: Vec<Digest> = generations.difference(&copies).copied().collect();
                generations = copies;
                let store = contents.store().clone();
                let release = move || {
                    superseded.into_iter().for_each(|name| store.discard(name));
                    store.leave_space();
                };
                // Fails only when the Tokio runtime shuts down.
                let _ = starling_spawn::spawn_blocking(release).await;
                not_before.retain(|job, at| owned.contains_key(job) && *at > Instant::now());
                for (job, files) in owned {
                    if not_before.contains_key(&job) {
                        continue;
                    }
                    for file in files {
                        if let Err(error) =
                            contents.fetch(file.hash, &Label::of(job, &file.dest)).await
                        {
                            tracing::warn!(%job, "cannot fetch the files of an owned job: {error}");
                            not_before.insert(job, Instant::now() + RETRY_DELAY);
                            break;
                        }
                    }
                }
            }
            drop(contents.shared.items.trim());
            let store = contents.store().clone();
            // Fails only when the Tokio runtime shuts down.
            let _ = starling_spawn::spawn_blocking(move || store.sweep_whole()).await;
            pace.next(POLL_INTERVAL, !not_before.is_empty()).await;
        }
    })
}

/// The content that declarations and an upgrade refer to, each with whether every admin keeps it. Larger files stay on the node that
/// has them only until their job exists.
fn declared_content(engine: &Engine) -> SortedMap<Digest, bool> {
    let (table, mut all) = (engine.declarations(), SortedMap::new());
    if let Some((_, upgrade)) = engine
        .roster()
        .upgrade()
        .filter(|_| engine.roster().is_admin(&engine.gossip().me()))
    {
        all.extend(upgrade.packages.iter().map(|it| (it.content, true)));
    }
    for entry in table.entries() {
        match entry {
            Entry::Revision(revision) => all.extend(revision.source.map(|it| (it, true))),
            Entry::Definition(_, spec) if spec.contents().next().is_some() => {
                let size = spec
                    .contents()
                    .fold(0_u64, |sum, file| sum.saturating_add(file.size));
                let service = table
                    .service(&name_of(spec))
                    .filter(|it| table.should_run(it));
                let is_current = |it: &&Arc<Service>| {
                    table
                        .goal(it)
                        .is_some_and(|goal| Arc::ptr_eq(&goal.spec, spec))
                };
                let is_shared = size
                    <= if service.filter(is_current).is_some() {
                        MAX_CURRENT_FILES
                    } else {
                        MAX_EARLIER_FILES
                    };
                if is_shared
                    || service
                        .filter(is_current)
                        .is_some_and(|it| table.progress(it) != Progress::Applied)
                {
                    spec.contents()
                        .for_each(|file| *all.entry(file.hash).or_default() |= is_shared);
                }
            }
            _ => {}
        }
    }
    all
}

/// Copies the small files of declarations to this node, so that it can create their jobs when all owners are lost.
pub fn keep_declared(contents: Contents) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut retries: SortedMap<Digest, (Instant, Duration)> = SortedMap::new();
        let mut pace = contents.shared.handle.pace();
        loop {
            pace.next(POLL_INTERVAL, !retries.is_empty()).await;
            let wanted = |it: &Engine| {
                (!it.gossip().is_metered(&it.gossip().me())).then(|| declared_content(it))
            };
            let Ok(Some(mut missing)) = contents.shared.handle.read(wanted).await else {
                continue;
            };
            missing.retain(|name, is_shared| *is_shared && !contents.store().is_whole(*name));
            retries.retain(|name, _| missing.contains_key(name));
            for name in missing.into_keys() {
                let (at, delay) = retries
                    .entry(name)
                    .or_insert_with(|| (Instant::now(), POLL_INTERVAL));
                if *at <= Instant::now()
                    && let Err(error) = contents.fetch_declared(name).await
                {
                    tracing::debug!(%error, "cannot copy a file of a declaration");
                    (*at, *delay) = (Instant::now() + *delay, MAX_RETRY_DELAY.min(*delay * 2));
                }
            }
        }
    })
}

impl Contents {
    /// Asks each node once for content that a declaration refers to.
    pub async fn fetch_declared(&self, name: Digest) -> Result<(), FetchError> {
        let label = Label {
            job: None,
            task: None,
            what: "a file of a project".to_owned(),
            from: None,
        };
        self.fetch_within(name, &label, Duration::ZERO).await
    }
}

/// The inputs of finished jobs that have tasks to retry.
fn inputs_for_retry(engine: &Engine) -> SortedSet<Digest> {
    let jobs = engine
        .jobs()
        .filter(|job| job.counts.failed + job.counts.stopped > 0);
    jobs.flat_map(|job| job.spec.contents())
        .map(|file| file.hash)
        .collect()
}

struct Needed {
    /// The content to pin.
    pins: SortedSet<Digest>,
    /// The generations of volumes among it.
    copies: SortedSet<Digest>,
    /// The files of the unfinished jobs that this node owns.
    owned: SortedMap<JobId, Vec<JobFile>>,
}

fn needed(engine: &Engine) -> Needed {
    let live = engine
        .jobs()
        .filter(|job| !job.state.is_over() && job.spec.contents().next().is_some());
    let owned: SortedMap<JobId, Vec<JobFile>> = live
        .map(|job| (job.id, job.spec.contents().cloned().collect()))
        .collect();
    let hosted = engine.hosted().filter_map(|hosted| hosted.spec);
    let files = owned
        .values()
        .flatten()
        .chain(hosted.flat_map(|spec| &spec.files))
        .chain(engine.launch_files());
    let me = engine.gossip().me();
    let copies = engine.volume_copies().filter(|copy| copy.node == me);
    let copies = copies.chain(engine.older_volume_copies());
    let copies = copies.flat_map(|copy| &copy.parts);
    let copies: SortedSet<Digest> = copies.map(|part| part.content).collect();
    let files = files.map(|file| file.hash);
    Needed {
        pins: files.chain(copies.iter().copied()).collect(),
        copies,
        owned,
    }
}
