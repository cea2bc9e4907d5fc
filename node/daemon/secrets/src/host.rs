//! Obtains the secrets of the tasks that start on this node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_api::{ApiError, codes};
use starling_engine::{ClaimProof, Engine};
use starling_exec::Launch;
use starling_peer::secrets::SecretId;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_spec::{JobSpec, SecretRef};
use starling_types::ids::{JobId, NodeId, TaskId};
use starling_units::Backoff;
use tokio::time::sleep;

use crate::call;
use crate::copies::Need;
use crate::holders::rank;
use crate::seal::Value;
use crate::standby::keeps;
use crate::{Key, Sealed, Secrets};

/// Number of admins that are asked for a value. Those after the holders may store it until a repair has finished.
const MAX_ASKED: usize = 8;
/// Initial and maximum delay between attempts to obtain a value.
const RETRY_DELAY: Backoff = Backoff::millis(50, 2_000);
/// Interval between checks for copies that are no longer needed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The version that a job's reference names.
pub(crate) fn id_of(spec: &JobSpec, secret: &SecretRef) -> Option<SecretId> {
    Some(SecretId {
        project: spec.project.clone(),
        name: secret.name.clone(),
        version: secret.version?,
    })
}

/// The jobs whose tasks are obtaining values. The tasks of a job take turns, so that a holder is asked once.
#[derive(Default)]
pub(crate) struct Waits(Mutex<SortedMap<JobId, Arc<Wait>>>);

#[derive(Default)]
struct Wait {
    turn: tokio::sync::Mutex<()>,
    reason: Mutex<Option<String>>,
}

impl Waits {
    fn join(&self, job: JobId) -> Arc<Wait> {
        let mut jobs = self.0.lock();
        jobs.retain(|_, wait| Arc::strong_count(wait) > 1);
        Arc::clone(jobs.entry(job).or_default())
    }

    pub(crate) fn reason(&self, task: TaskId) -> Option<String> {
        let jobs = self.0.lock();
        let wait = jobs.get(&task.job).filter(|it| Arc::strong_count(it) > 1)?;
        wait.reason.lock().clone()
    }
}

impl Secrets {
    /// Writes a task's secrets to tmpfs and adds them to its launch. Waits until a holder provides them, and may be
    /// cancelled. The error is a message for users.
    pub async fn stage(&self, launch: &mut Launch, spec: &JobSpec) -> Result<(), String> {
        let values = self.values(launch.task, spec).await?;
        self.0
            .tmpfs
            .give(launch, &values)
            .map_err(|error| error.to_string())
    }

    /// Stores sealed copies of the secrets of a task that is about to be placed here.
    pub async fn prefetch(&self, task: TaskId, spec: &JobSpec) -> Result<(), String> {
        self.values(task, spec).await.map(drop)
    }

    async fn values<'a>(
        &self,
        task: TaskId,
        spec: &'a JobSpec,
    ) -> Result<Vec<(&'a SecretRef, Value)>, String> {
        let wait = self.0.waits.join(task.job);
        let _turn = wait.turn.lock().await;
        let mut values = Vec::new();
        for secret in &spec.secrets {
            let id = id_of(spec, secret);
            let id = id.ok_or("a secret of the job has no version; submit the job again")?;
            let value = self.await_value(task, &id, &wait).await;
            *wait.reason.lock() = None;
            values.push((secret, value.map_err(|error| error.to_string())?));
        }
        Ok(values)
    }

    /// Deletes the clear values of an allocation, if it has any.
    pub fn unstage(&self, key: Key) {
        self.0.tmpfs.remove(key);
    }

    /// Deletes the clear values of all allocations, when the node leaves the cluster.
    pub fn unstage_all(&self) {
        self.0.tmpfs.clear();
    }

    /// Notes that a task was stopped on request. Its job's copies are deleted with the job's last task here.
    pub fn note_stop(&self, task: TaskId) {
        self.0.copies.note_stop(task.job);
    }

    /// Describes the secret that a starting task waits for on its host, if any.
    pub async fn waits_for(&self, host: NodeId, task: TaskId) -> Option<String> {
        self.ask(host, &call::Waiting(task)).await.ok()?
    }

    async fn await_value(
        &self,
        task: TaskId,
        id: &SecretId,
        wait: &Wait,
    ) -> Result<Value, ApiError> {
        let wanted = id.clone();
        let copy = self.blocking(move |shared| Ok(shared.copies.value(task.job, &wanted)));
        if let Some(value) = copy.await? {
            return Ok(value);
        }
        let mut delay = RETRY_DELAY.first;
        let sealed = loop {
            let error = match self.request(task.job, id, Engine::claim_proof).await {
                Ok(sealed) => break sealed,
                Err(error) if is_final(&error) => return Err(error),
                Err(error) => error,
            };
            let reason = format!("the secret {id}: {}", error.message);
            if delay < RETRY_DELAY.max && delay * 2 >= RETRY_DELAY.max {
                tracing::warn!(%task, "a task waits for {reason}");
            }
            *wait.reason.lock() = Some(reason);
            sleep(delay).await;
            delay = RETRY_DELAY.after(delay);
        };
        let id = id.clone();
        self.blocking(move |shared| shared.copies.store(task.job, &id, &sealed))
            .await
    }

    /// Asks the admins for a value in turn, and then the job's standbys.
    pub(crate) async fn request(
        &self,
        job: JobId,
        id: &SecretId,
        prove: fn(&Engine, JobId) -> Option<ClaimProof>,
    ) -> Result<Sealed, ApiError> {
        let read = move |engine: &Engine| Some((prove(engine, job)?, standbys(engine, job)));
        let (proof, standbys) = self.0.node.handle.read(read).await?.ok_or_else(|| {
            ApiError::new(
                codes::UNAVAILABLE,
                "the node has no proof of the task's placement yet",
            )
        })?;
        let call = call::Release(id.clone(), self.0.node.key.public(), Box::new(proof));
        let mut admins = rank(&id.project, &id.name, &self.admins().await?);
        admins.truncate(MAX_ASKED);
        if self.0.catalog.entry(id).is_some() && !admins.contains(&self.0.node.me) {
            admins.push(self.0.node.me);
        }
        let text = "no admin node or standby that stores it is reachable";
        let mut failure = ApiError::new(codes::UNAVAILABLE, text);
        let first_standby = admins.len();
        for (at, node) in admins.into_iter().chain(standbys).enumerate() {
            if at == first_standby && is_final(&failure) {
                break;
            }
            match self.ask(node, &call).await {
                Ok(sealed) => return Ok(sealed),
                // Another holder may not know of the removal yet.
                Err(error) if error.code == codes::GONE && at < first_standby => return Err(error),
                Err(error) if [codes::NOT_FOUND, codes::UNAVAILABLE].contains(&&*error.code) => {}
                // Only an admin's refusal is final, so that one worker cannot make another's tasks fail.
                Err(error) if at >= first_standby => failure.message = error.message,
                Err(error) if !is_final(&failure) => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    pub(crate) async fn expire_copies(&self) {
        let mut pace = self.0.node.handle.pace();
        loop {
            pace.next(EXPIRY_INTERVAL, !self.0.copies.jobs().is_empty())
                .await;
            let (jobs, now) = (self.0.copies.jobs(), Instant::now());
            if jobs.is_empty() {
                continue;
            }
            let Ok(needs) = self.0.node.handle.read(|it| needs(it, jobs)).await else {
                continue;
            };
            let expired = self.blocking(move |shared| {
                for (job, need) in needs {
                    shared.copies.expire(job, need, now);
                }
                Ok(())
            });
            // Fails only when the Tokio runtime shuts down.
            let _ = expired.await;
        }
    }
}

/// Whether a retry cannot succeed.
fn is_final(error: &ApiError) -> bool {
    [codes::GONE, codes::FORBIDDEN].contains(&&*error.code)
}

/// The live workers that own a job or its schedule, as far as this node knows, beginning with this node.
fn standbys(engine: &Engine, job: JobId) -> Vec<NodeId> {
    let (gossip, hosted) = (engine.gossip(), engine.hosted().find(|it| it.job == job));
    let schedule = hosted.as_ref().and_then(|it| it.spec?.run_of);
    let records = [job].into_iter().chain(schedule.map(|run| run.job));
    let records = records.filter_map(|id| engine.job(id));
    let owners = records
        .flat_map(|it| &it.owners)
        .chain(hosted.iter().flat_map(|it| it.owners));
    let mut nodes = Vec::from_iter(SortedSet::from_iter(owners.copied()));
    nodes.retain(|node| {
        let is_live = *node == gossip.me() || gossip.state(node).is_some_and(|it| it.is_live());
        is_live && !engine.roster().is_admin(node)
    });
    nodes.order_by_key(|node| *node != gossip.me());
    nodes
}

fn needs(engine: &Engine, jobs: Vec<JobId>) -> SortedMap<JobId, Need> {
    let need = |job| match engine.job(job) {
        Some(record) if record.state.is_over() => (job, Need::Finished),
        Some(record) if keeps(engine, record) => (job, Need::Standby),
        _ => (job, Need::Unknown),
    };
    let mut needs: SortedMap<_, _> = jobs.into_iter().map(need).collect();
    for hosted in engine.hosted() {
        needs.entry(hosted.job).and_modify(|it| *it = Need::Hosted);
    }
    needs
}
