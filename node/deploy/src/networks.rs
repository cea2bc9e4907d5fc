//! Compose projects share a network if one defines it and the others declare it as external.

use starling_api::{ClientError, JobRequest, RuntimeRequest};
use starling_jobfile::desired_jobs::DesiredJobs;

use crate::Deployer;

fn is_external(job: &JobRequest, network: &String) -> bool {
    job.engine
        .as_ref()
        .is_some_and(|it| it.external_networks.contains(network))
}

impl Deployer<'_> {
    /// Makes jobs join the Starling network that has the name of an external one.
    pub(crate) async fn join_shared_networks(
        &self,
        desired: &mut DesiredJobs,
    ) -> Result<(), ClientError> {
        if desired
            .jobs
            .iter()
            .flat_map(|one| &one.job.engine)
            .all(|it| it.external_networks.is_empty())
        {
            return Ok(());
        }
        let others = self.active_jobs().await?;
        for job in desired.jobs.iter_mut().map(|one| &mut one.job) {
            let own = others
                .iter()
                .find(|it| (&it.spec.project, &it.spec.name) == (&job.project, &job.name));
            let Some(engine) = &mut job.engine else {
                continue;
            };
            for network in std::mem::take(&mut engine.external_networks) {
                // A job that runs in the runtime's network of that name may need the other containers there.
                let stays =
                    own.is_some_and(|it| it.summary.running > 0 && is_external(&it.spec, &network));
                let mut members = others.iter().map(|it| &it.spec);
                match members.find(|it| {
                    !stays && it.networks.contains_key(&network) && !is_external(it, &network)
                }) {
                    Some(member)
                        if member
                            .engine
                            .iter()
                            .any(|it| it.internal_networks.contains(&network)) =>
                    {
                        engine.internal_networks.push(network)
                    }
                    Some(_) => {}
                    None => engine.external_networks.push(network),
                }
            }
            job.engine.take_if(|it| *it == RuntimeRequest::default());
        }
        Ok(())
    }
}
