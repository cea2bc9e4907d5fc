//! Checks a deployer's permissions for a whole file, before any of it is applied.

use starling_api::{ApiError, CheckRequest, ClientError, UserAccess, UserRole, codes};

use crate::declare::take_position;
use crate::quotas::QuotaChange;
use crate::rollout::named;
use crate::source::Source;
use crate::{DeployError, Deployer};

impl Deployer<'_> {
    /// The caller's projects and permissions, if it is a deployer.
    pub(crate) async fn restrictions(&self) -> Result<Option<UserAccess>, ClientError> {
        let access = Some(self.client.access().await?.access);
        Ok(access.filter(|it| it.role == UserRole::Deployer))
    }

    /// Fails if a deployer may not apply some part of the file.
    pub(crate) async fn check_permissions(&self, source: &Source) -> Result<(), DeployError> {
        let wanted = &source.wanted;
        let request = CheckRequest {
            jobs: wanted.jobs.iter().map(|one| one.job.clone()).collect(),
            projects: source.projects.iter().cloned().collect(),
            rollout: None,
        };
        if let Err(mut error) = self.client.check(&request).await {
            let refused = take_position(&mut error).and_then(|at| Some((at, wanted.jobs.get(at)?)));
            let Some((at, one)) = refused else {
                return Err(error.into());
            };
            if let ClientError::Refused(refusal) = &mut error {
                refusal.message = format!("{}: {}", named(at, one), refusal.message);
            }
            return Err(source.located(at, error).into());
        }
        if !QuotaChange::plan(self.client, &wanted.quotas)
            .await?
            .is_empty()
        {
            let refusal = ApiError::new(
                codes::FORBIDDEN,
                "the file changes a quota, which needs the role admin",
            );
            let refusal =
                refusal.with_remedy("remove the ResourceQuota, or ask an admin to apply it");
            return Err(ClientError::Refused(refusal).into());
        }
        Ok(())
    }
}
