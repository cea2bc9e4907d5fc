//! A job without a project is submitted again by each `apply`, which is seldom meant if it is a service.

use std::collections::BTreeSet;

use starling_api::text::plain;
use starling_api::{JobRequest, JobState};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_request::spec_from_request;

use crate::{DeployError, Deployer};

/// The named volumes that a job can write to.
fn written_volumes(job: &JobRequest) -> BTreeSet<String> {
    let Ok(mut spec) = spec_from_request(job.clone()) else {
        return BTreeSet::new();
    };
    spec.containers_mut()
        .for_each(|it| it.volumes.retain(|mount| !mount.read_only));
    spec.kept_volumes().map(str::to_owned).collect()
}

impl Deployer<'_> {
    /// Warns of a running service with the name of such a job. If both would write to one volume, `refuses` fails instead.
    pub(crate) async fn check_namesakes(
        &self,
        jobs: &[DesiredJob],
        refuses: bool,
    ) -> Result<(), DeployError> {
        for one in jobs
            .iter()
            .filter(|it| it.job.project.is_none() && !it.name().is_empty())
        {
            let (name, mut warning) = (plain(one.name()), None);
            for other in self.client.jobs().await?.items {
                if other.name != one.name() || other.state != JobState::Active {
                    continue;
                }
                let theirs = self.client.job_without_tasks(&other.id).await?.spec;
                if !theirs.is_service() {
                    continue;
                }
                let remedy = format!(
                    "to update it, add `project = {:?}` to the file",
                    other.project
                );
                let shared = &written_volumes(&theirs) & &written_volumes(&one.job);
                if let Some(volume) = shared.first() {
                    let text = format!(
                        "the service `{name}` is already running, and a second one would also write to its volume {volume}; {remedy}"
                    );
                    if refuses {
                        return Err(DeployError::Other(text));
                    }
                    warning = Some(format!("`apply` will refuse this file: {text}"));
                    break;
                }
                warning = Some(format!(
                    "the service `{name}` is already running, and a file without a project submits a second one; {remedy} and stop any duplicate"
                ));
            }
            warning.iter().for_each(|text| self.warn(text));
        }
        Ok(())
    }
}
