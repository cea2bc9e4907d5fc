//! Idempotency keys. A client that gets no response to a submit retries with the same key, at any node, and receives
//! the job that was accepted the first time. The key is part of the job, so every node with the job's record knows it
//! for as long as the job exists.
//!
//! A node reserves the key before it asks the others, so of two concurrent submits at least one sees the other. Nodes that
//! cannot reach each other derive the same job ID from the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use starling_api::{ApiError, JobDetail, Submitted, codes};
use starling_engine::Engine;
use starling_http::backend::contention::Contention;
use starling_peer::call;
use starling_request::request_from_spec;
use starling_views::views;
use starling_wire::JobSpec;

use super::node_service::NodeService;
use crate::Cluster;

/// The field named in errors.
const FIELD: &str = "Idempotency-Key";

/// The keys of the submits in progress on this node.
#[derive(Clone, Debug, Default)]
pub struct Keys(Arc<Mutex<BTreeSet<String>>>);

/// Reserves a key until dropped.
#[derive(Debug)]
pub(crate) struct KeyGuard {
    keys: Keys,
    key: String,
}

fn in_progress() -> ApiError {
    let text = "a submit with this idempotency key is already in progress";
    ApiError::new(codes::BUSY, text)
        .with_field(FIELD)
        .with_remedy("retry in a moment")
}

impl Keys {
    /// Reserves a key. Fails if a submit with the same key is in progress.
    fn begin(&self, key: &str) -> Result<KeyGuard, ApiError> {
        let mut keys = self.0.lock();
        if !keys.insert(key.to_owned()) {
            return Err(in_progress());
        }
        Ok(KeyGuard {
            keys: self.clone(),
            key: key.to_owned(),
        })
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        let mut keys = self.keys.0.lock();
        keys.remove(&self.key);
    }
}

impl NodeService {
    /// Like [`Self::job_of_key`], but fails while this node may be about to create that job.
    pub(crate) async fn answer_for_key(&self, key: String) -> Result<Option<JobDetail>, ApiError> {
        let is_reserved = self.keys.0.lock().contains(&key);
        match self.job_of_key(key).await? {
            found if is_reserved && found.as_ref().is_none_or(|it| it.copies == 0) => {
                Err(in_progress())
            }
            found => Ok(found),
        }
    }

    /// The job on this node that was submitted with this key.
    async fn job_of_key(&self, key: String) -> Result<Option<JobDetail>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine: &Engine| {
            let job = engine.jobs().find(|job| job.spec.key == key)?;
            Some(views::detail(engine, job, false, dates))
        })
        .await
    }
}

impl Cluster {
    /// Reserves the key of a submit in the cluster. Also returns the response to an earlier submit with that key, if any.
    pub(crate) async fn reserve_key(
        &self,
        spec: &JobSpec,
    ) -> Result<(KeyGuard, Option<Submitted>), ApiError> {
        let mut contention = Contention::default();
        loop {
            let guard = self.local.keys.begin(&spec.key)?;
            match self.submitted_before(spec).await {
                Err(error) if error.code == codes::BUSY => drop(guard),
                earlier => return Ok((guard, earlier?)),
            }
            if !contention.back_off().await {
                return Err(in_progress());
            }
        }
    }

    async fn submitted_before(&self, spec: &JobSpec) -> Result<Option<Submitted>, ApiError> {
        let mut known = self.local.job_of_key(spec.key.clone()).await?;
        if known.is_none() {
            let request = call::Key(spec.key.clone());
            let others = self.others().await?.into_iter();
            let answers =
                join_all(others.map(|(node, _)| starling_peer::ask(&self.net, node, &request)))
                    .await;
            let is_reserved = answers.iter().any(|it| {
                it.as_ref()
                    .is_err_and(|it| it.field.as_deref() == Some(FIELD))
            });
            known = answers.into_iter().flatten().flatten().next();
            if known.is_none() && is_reserved {
                return Err(in_progress());
            }
        }
        let Some(known) = known else {
            return Ok(None);
        };
        if known.spec != request_from_spec(spec) {
            let text = format!(
                "the key was already used for a different job, {}",
                known.summary.id
            );
            return Err(ApiError::invalid(FIELD, text, "use a new key for each job"));
        }
        Ok(Some(Submitted {
            job: known.summary.id,
            tasks: known.summary.count,
            copies: known.copies,
            file_copies: None,
            warnings: Vec::new(),
        }))
    }
}
