//! A worker that owns a service or a schedule stores its secrets in advance, so that its tasks start without an admin.

use std::time::Duration;

use futures::StreamExt;
use starling_api::ApiError;
use starling_engine::trust::ungranted;
use starling_engine::{Engine, Job, JobState};
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::Restart;
use starling_types::ids::{JobId, NodeId};
use tokio::time::Instant;

use crate::holders::holders;
use crate::host::id_of;
use crate::seal::Value;
use crate::{SecretError, Secrets, Shared, call};

/// Interval between checks for jobs whose secrets are missing.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after a failed request for a value.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Interval between requests for the versions that have been removed.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of versions in such a request, which is limited to 64 KiB.
const MAX_VERSIONS: usize = 64;
/// Maximum number of values that are requested at a time.
const CONCURRENT_REQUESTS: usize = 8;

/// A job and a version that it names.
pub(crate) type JobSecret = (JobId, SecretId);

/// Whether this node keeps its copies of a job's secrets as an owner. A run uses those of its schedule.
pub(crate) fn keeps(engine: &Engine, job: &Job) -> bool {
    let (spec, me) = (&job.spec, engine.gossip().me());
    !spec.secrets.is_empty()
        && job.state == JobState::Active
        && (spec.restart != Restart::Never || spec.schedule.is_some())
        && spec.run_of.is_none()
        && job.owners.contains(&me)
        && ungranted(engine.gossip(), &me, spec).is_none()
}

fn wanted(engine: &Engine) -> SortedSet<JobSecret> {
    let jobs = engine.jobs().filter(|job| keeps(engine, job));
    let wanted = jobs.flat_map(|job| {
        let secrets = job.spec.secrets.iter();
        secrets.filter_map(|secret| Some((job.id, id_of(&job.spec, secret)?)))
    });
    wanted.collect()
}

impl Shared {
    /// Decrypts a standby's copy for another node, after recording that durably. Blocks.
    pub(crate) fn relay(&self, (job, id): &JobSecret, to: NodeId) -> Result<Value, SecretError> {
        if self.withdrawn.lock().contains(id) {
            return Err(SecretError::Removed(id.clone()));
        }
        let value = self.copies.read(*job, id);
        let value = value.ok_or_else(|| SecretError::Missing(id.clone()))?;
        let mut record = Entry::new(id.clone());
        (record.is_removed, record.exposed) = (true, [to].into());
        record.created_at_ms = self.node.clock.now().as_millis();
        self.relayed.merge(&record, None)?;
        Ok(value)
    }
}

impl Secrets {
    /// Obtains the values for which this node is a standby, and deletes the removed ones. Never returns.
    pub(crate) async fn stand_by(&self) {
        // The time of the next attempt for each value, or `None` if it is stored.
        let mut attempts: SortedMap<JobSecret, Option<Instant>> = SortedMap::new();
        let (mut removals_due, mut pace) = (Instant::now(), self.0.node.handle.pace());
        loop {
            pace.next(
                POLL_INTERVAL,
                !attempts.is_empty() || !self.0.copies.jobs().is_empty(),
            )
            .await;
            // An admin obtains nothing in advance, but it keeps the copies that it had as a host or before a promotion.
            let own = self.is_admin().then(|| self.0.copies.jobs());
            if (own.as_ref()).is_some_and(|it| it.is_empty() || Instant::now() < removals_due) {
                continue;
            }
            let Ok(mut wanted) = self.0.node.handle.read(wanted).await else {
                continue;
            };
            wanted.retain(|(job, _)| own.as_ref().is_none_or(|it| it.contains(job)));
            if removals_due <= Instant::now() {
                // The check is repeated, and fails only when the daemon stops.
                let _ = self.withdraw_removed(&wanted).await;
                // A copy may have been damaged, or deleted while this node was briefly no owner.
                attempts.clear();
                removals_due = Instant::now() + REMOVAL_INTERVAL;
            }
            if own.is_some() {
                continue;
            }
            attempts.retain(|it, _| wanted.contains(it));
            let (now, withdrawn) = (Instant::now(), self.0.withdrawn.lock().clone());
            let due = wanted.into_iter().filter(|it| {
                let is_due = |next: &Option<Instant>| next.is_some_and(|at| at <= now);
                !withdrawn.contains(&it.1) && attempts.get(it).is_none_or(is_due)
            });
            let results = futures::stream::iter(Vec::from_iter(due)).map(|it| async move {
                let failed = self.obtain(it.clone()).await.inspect_err(|error| {
                    tracing::debug!(secret = %it.1, %error, "cannot store a secret as a standby");
                });
                (it, failed.err().map(|_| Instant::now() + RETRY_DELAY))
            });
            let results: Vec<_> = results
                .buffer_unordered(CONCURRENT_REQUESTS)
                .collect()
                .await;
            attempts.extend(results);
        }
    }

    async fn obtain(&self, (job, id): JobSecret) -> Result<(), ApiError> {
        let wanted = id.clone();
        let stored = self.blocking(move |shared| Ok(shared.copies.read(job, &wanted).is_some()));
        if stored.await? {
            return Ok(());
        }
        let sealed = self.request(job, &id, Engine::owner_proof).await?;
        self.blocking(move |shared| shared.copies.store(job, &id, &sealed).map(drop))
            .await
    }

    /// Stops releasing the versions that a holder reports as removed, and deletes them unless a task here uses them.
    async fn withdraw_removed(&self, wanted: &SortedSet<JobSecret>) -> Result<(), ApiError> {
        let ids = SortedSet::from_iter(wanted.iter().map(|(_, id)| id));
        self.0.withdrawn.lock().retain(|id| ids.contains(id));
        if ids.is_empty() {
            return Ok(());
        }
        let admins = self.admins().await?;
        let mut by_holders: SortedMap<SortedSet<NodeId>, Vec<SecretId>> = SortedMap::new();
        for id in ids {
            let nodes = holders(id, &admins).into_iter().collect();
            by_holders.entry(nodes).or_default().push(id.clone());
        }
        for (nodes, ids) in &by_holders {
            for page in ids.chunks(MAX_VERSIONS) {
                let (nodes, call) = (
                    nodes.iter().copied().collect(),
                    call::Removed(page.to_vec()),
                );
                let (answers, _) = self.ask_each(nodes, &call).await;
                self.0
                    .withdrawn
                    .lock()
                    .extend(answers.into_iter().flat_map(|(_, it)| it));
            }
        }
        let hosted = |engine: &Engine| SortedSet::from_iter(engine.hosted().map(|it| it.job));
        let (hosted, mut unused) = (self.0.node.handle.read(hosted).await?, wanted.clone());
        unused.retain(|(job, id)| !hosted.contains(job) && self.0.withdrawn.lock().contains(id));
        self.blocking(move |shared| {
            for (job, id) in &unused {
                shared.copies.remove(*job, id);
            }
            Ok(())
        })
        .await
    }

    /// The values that this node can release as a standby.
    pub(crate) async fn own_standby_copies(&self) -> Result<SortedSet<JobSecret>, ApiError> {
        let mut stored = self.0.node.handle.read(wanted).await?;
        self.blocking(move |shared| {
            stored.retain(|(_, id)| !shared.withdrawn.lock().contains(id));
            stored.retain(|(job, id)| shared.copies.read(*job, id).is_some());
            Ok(stored)
        })
        .await
    }

    /// The values that each responding worker can release as a standby, with their jobs.
    pub async fn standbys(&self) -> Result<Vec<(NodeId, SortedSet<(JobId, SecretId)>)>, ApiError> {
        Ok(self.ask_each(self.workers().await?, &call::Standby).await.0)
    }
}
