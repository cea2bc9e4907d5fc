//! The pods of all projects share one network, except those of isolated projects.

use std::collections::BTreeSet;

use starling_api::ClientError;
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_jobfile::kube::NETWORK;

use crate::Deployer;

impl Deployer<'_> {
    /// Moves the pods of each isolated project to the network `PROJECT_kubernetes`. Returns those projects.
    pub(crate) async fn isolate_pods(
        &self,
        desired: &mut DesiredJobs,
    ) -> Result<BTreeSet<String>, ClientError> {
        let projects = self.client.projects().await?.items.into_iter();
        let isolated: BTreeSet<String> = projects
            .filter(|it| it.isolated)
            .map(|it| it.name)
            .collect();
        for job in desired.jobs.iter_mut().map(|one| &mut one.job) {
            if let Some(project) = job.project.as_ref().filter(|it| isolated.contains(*it))
                && let Some(aliases) = job.networks.remove(NETWORK)
            {
                job.networks.insert(format!("{project}_{NETWORK}"), aliases);
            }
        }
        Ok(isolated)
    }
}
