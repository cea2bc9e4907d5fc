//! Idempotency keys. A client that gets no response to a submit retries with the same key, at any node, and receives
//! the job that was accepted the first time. The key is part of the job, so every node with the job's record knows it
//! for as long as the job exists.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use starling_api::{ApiError, JobDetail, Submitted, codes};
use starling_engine::Engine;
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

impl Keys {
    /// Reserves a key. Fails if a submit with the same key is in progress.
    pub(crate) fn begin(&self, key: &str) -> Result<KeyGuard, ApiError> {
        let mut keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !keys.insert(key.to_owned()) {
            let text = "a submit with this idempotency key is already in progress";
            return Err(ApiError::new(codes::BUSY, text)
                .with_field(FIELD)
                .with_remedy("retry in a moment"));
        }
        Ok(KeyGuard {
            keys: self.clone(),
            key: key.to_owned(),
        })
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        let mut keys = self.keys.0.lock().unwrap_or_else(PoisonError::into_inner);
        keys.remove(&self.key);
    }
}

impl NodeService {
    /// The job on this node that was submitted with this key.
    pub(crate) async fn job_of_key(&self, key: String) -> Result<Option<JobDetail>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine: &Engine| {
            let job = engine.jobs().find(|job| job.spec.key == key)?;
            Some(views::detail(engine, job, false, dates))
        })
        .await
    }
}

impl Cluster {
    /// The response to an earlier submit with the same key, if any.
    pub(crate) async fn submitted_before(
        &self,
        spec: &JobSpec,
    ) -> Result<Option<Submitted>, ApiError> {
        let mut known = self.local.job_of_key(spec.key.clone()).await?;
        if known.is_none() {
            // Older nodes reject the request, but they have no jobs with keys either.
            let request = call::Key(spec.key.clone());
            let (answers, _) = self.ask_all(&request).await?;
            known = answers.into_iter().find_map(|(_, job)| job);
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
