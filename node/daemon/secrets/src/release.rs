//! The rule by which a holder or a standby gives a value to a host or to another standby.

use starling_api::{ApiError, codes};
use starling_engine::trust::ungranted;
use starling_engine::{ClaimProof, Engine};
use starling_peer::RESPONSE_TIMEOUT;
use starling_peer::secrets::SecretId;
use starling_sorted::SortedSet;
use starling_spec::JobSpec;
use starling_types::ids::{JobId, NodeId};
use tokio::time::timeout;

use crate::host::id_of;
use crate::standby::keeps;
use crate::{SecretError, Secrets, call};

/// Whether a job may still have tasks. `None` if this node has no record of it.
pub(crate) fn is_unfinished(engine: &Engine, job: JobId) -> Option<bool> {
    engine.job(job).map(|job| !job.state.is_over())
}

impl Secrets {
    /// Checks that a node has a claim on an unfinished job that an admin signed, and may use the value for it. Returns
    /// the job whose copy this node releases as a standby, or `None` if it is a holder.
    pub(crate) async fn check_release(
        &self,
        id: &SecretId,
        host: NodeId,
        proof: Box<ClaimProof>,
    ) -> Result<Option<JobId>, ApiError> {
        let (job, signers, wanted) = (proof.job(), proof.signers().collect(), id.clone());
        let check = move |engine: &Engine| check_claim(engine, &wanted, host, &proof);
        let kept = self.0.node.handle.read(check).await??;
        let source = match self.0.catalog.entry(id) {
            Some(_) => None,
            None if kept.is_some() && !self.is_admin() => kept,
            None => return Err(SecretError::Missing(id.clone()).into()),
        };
        // A node that does not respond must not prevent the start of a task.
        let has_ended = timeout(RESPONSE_TIMEOUT / 2, self.has_ended(job, host, signers));
        if !self.roster().is_admin(&host) && has_ended.await.unwrap_or(Ok(false))? {
            // The host retries, because a record may lag behind a restart of the job.
            let text = format!("the job {job} has ended, or no reachable node owns it");
            return Err(ApiError::new(codes::UNAUTHORIZED, text));
        }
        Ok(source)
    }

    /// Asks this node, then the signers of the proof, and then all nodes except the host, until one has a job's record.
    async fn has_ended(
        &self,
        job: JobId,
        host: NodeId,
        signers: SortedSet<NodeId>,
    ) -> Result<bool, ApiError> {
        let (me, roster, mut is_complete) = (self.0.node.me, self.roster(), true);
        let mut live = self.nodes().await?;
        live.retain(|node| *node != host && *node != me);
        let (signers, others) = live.into_iter().partition(|it| signers.contains(it));
        for nodes in [vec![me], signers, others] {
            let (answers, silent) = self.ask_each(nodes, &call::IsUnfinished(job)).await;
            is_complete &= silent.is_empty();
            // An admin's record outranks a worker's.
            let known = answers
                .iter()
                .filter_map(|(node, it)| Some((roster.is_admin(node), (*it)?)));
            if let Some((_, is_unfinished)) = known.max() {
                return Ok(!is_unfinished);
            }
        }
        Ok(is_complete)
    }
}

/// Applies the rules that need no other node. Returns the job or schedule for which this node keeps copies, if any.
fn check_claim(
    engine: &Engine,
    id: &SecretId,
    host: NodeId,
    proof: &ClaimProof,
) -> Result<Option<JobId>, ApiError> {
    let spec = engine.check_claim(host, proof).map_err(|error| {
        let text = format!("a holder cannot verify the task's placement: {error}");
        ApiError::new(codes::UNAUTHORIZED, text)
    })?;
    check_named(id, &spec)?;
    if let Some(constraint) = ungranted(engine.gossip(), &host, &spec) {
        let text = format!(
            "the secret {id} is withheld from this worker, because no granted label meets the constraint `{constraint}`"
        );
        let remedy = "grant the label to the node, or change the job's constraints";
        return Err(ApiError::new(codes::FORBIDDEN, text).with_remedy(remedy));
    }
    let job = engine.job(spec.run_of.map_or_else(|| proof.job(), |run| run.job));
    Ok(job.filter(|job| keeps(engine, job)).map(|job| job.id))
}

fn check_named(id: &SecretId, spec: &JobSpec) -> Result<(), ApiError> {
    let mut named = spec.secrets.iter().filter_map(|secret| id_of(spec, secret));
    let mut logins = spec
        .containers()
        .map(|it| starling_spec::secrets::registry_secret(&it.image));
    if named.any(|named| named == *id)
        || (id.project == spec.project && logins.any(|it| it == id.name))
    {
        return Ok(());
    }
    let text = format!("the job does not name the secret {id}");
    Err(ApiError::new(codes::FORBIDDEN, text))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::catalog::tests::id;

    #[test]
    fn only_the_named_version_in_the_project_of_the_job_is_released() {
        let spec = JobSpec {
            project: "shop".to_owned(),
            secrets: vec!["db@1-00000007".parse().unwrap()],
            ..JobSpec::default()
        };
        assert!(check_named(&id("db", 1), &spec).is_ok());
        let mut foreign = id("db", 1);
        foreign.project = "blog".to_owned();
        for other in [id("db", 2), id("key", 1), foreign] {
            let refusal = check_named(&other, &spec).unwrap_err();
            assert_eq!(refusal.code, codes::FORBIDDEN);
        }
    }
}
