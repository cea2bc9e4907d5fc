//! The rule by which a holder gives a value to a host.

use starling_api::{ApiError, codes};
use starling_engine::ClaimProof;
use starling_engine::trust::Roster;
use starling_peer::secrets::SecretId;
use starling_placement::Constraint;
use starling_spec::JobSpec;
use starling_types::ids::NodeId;

use crate::Secrets;
use crate::host::id_of;

impl Secrets {
    /// Checks that a host has a claim on a job that an admin signed, and that may use the value there.
    pub(crate) async fn check_release(
        &self,
        id: &SecretId,
        host: NodeId,
        proof: Box<ClaimProof>,
    ) -> Result<(), ApiError> {
        let handle = &self.0.node.handle;
        let spec = handle.read(move |it| it.check_claim(host, &proof)).await?;
        let spec = spec.map_err(|error| {
            let text = format!("a holder cannot verify the task's placement: {error}");
            ApiError::new(codes::UNAUTHORIZED, text)
        })?;
        check_job(id, &spec, &host, &self.roster())
    }
}

fn check_job(
    id: &SecretId,
    spec: &JobSpec,
    host: &NodeId,
    roster: &Roster,
) -> Result<(), ApiError> {
    let mut named = spec.secrets.iter().filter_map(|secret| id_of(spec, secret));
    if !named.any(|named| named == *id) {
        let text = format!("the job does not name the secret {id}");
        return Err(ApiError::new(codes::FORBIDDEN, text));
    }
    if roster.is_admin(host) {
        return Ok(());
    }
    let member = roster.member(host);
    let mut labels = member.map(|it| it.labels.clone()).unwrap_or_default();
    // A node chooses its name when it joins, so the name of another member proves nothing.
    let is_unique = |name: &String| {
        roster
            .members()
            .values()
            .filter(|it| it.name == *name)
            .count()
            == 1
    };
    if let Some(name) = member.map(|it| it.name.clone()).filter(is_unique) {
        labels.entry("name".to_owned()).or_insert(name);
    }
    ungranted(spec, &labels).map_or(Ok(()), |constraint| {
        let text = format!(
            "the secret {id} is withheld from this worker, because no granted label meets the constraint `{constraint}`"
        );
        let remedy = "grant the label to the node, or change the job's constraints";
        Err(ApiError::new(codes::FORBIDDEN, text).with_remedy(remedy))
    })
}

/// The first of the user's constraints that the granted labels do not meet. Implied ones only describe abilities.
fn ungranted<'a>(
    spec: &'a JobSpec,
    granted: &std::collections::BTreeMap<String, String>,
) -> Option<&'a Constraint> {
    let implied = spec.implied_constraints();
    let mut asked = spec.constraints.iter().filter(|it| !implied.contains(it));
    asked.find(|constraint| !constraint.met_by(granted))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::catalog::tests::id;

    fn spec() -> JobSpec {
        let mut spec = JobSpec {
            project: "shop".to_owned(),
            secrets: vec!["db@1-00000007".parse().unwrap()],
            constraints: vec!["site=home".parse().unwrap()],
            ..JobSpec::default()
        };
        spec.imply_constraints();
        spec
    }

    #[test]
    fn only_the_named_version_in_the_project_of_the_job_is_released() {
        let check = |id| check_job(&id, &spec(), &NodeId([1; 32]), &Roster::default());
        assert!(check(id("db", 1)).is_ok());
        let mut foreign = id("db", 1);
        foreign.project = "blog".to_owned();
        for other in [id("db", 2), id("key", 1), foreign] {
            assert_eq!(check(other).unwrap_err().code, codes::FORBIDDEN);
        }
    }

    #[test]
    fn a_worker_needs_a_grant_for_each_constraint_of_the_user() {
        let (spec, granted) = (spec(), |site: &str| {
            [("site".to_owned(), site.to_owned())].into()
        });
        assert_eq!(ungranted(&spec, &granted("home")), None);
        assert_eq!(ungranted(&spec, &granted("shed")).unwrap().key, "site");
        assert!(ungranted(&spec, &[].into()).is_some());
    }
}
