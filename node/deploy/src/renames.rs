//! A service that has got a new name, while it still runs under the old one.

use starling_api::text::plain;
use starling_api::{JobDetail, JobRequest, PlanAction as Action};
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_spec::container::ImageName;

use crate::DeployError;
use crate::plan::Plan;
use crate::rollout::{named, shares_state};

/// Whether two jobs of one project are the same program, in any version, on the same data.
fn is_renamed(old: &JobRequest, new: &JobRequest) -> bool {
    let [old_image, new_image] =
        [old, new].map(|job| job.image.as_deref().map(|image| ImageName::of(image).path));
    old.is_service()
        && new.is_service()
        && old.project == new.project
        && old_image == new_image
        && (old_image.is_some() || old.command == new.command)
        && shares_state(old, [new])
}

/// Fails if a new service would start beside its former self. Two such servers damage their data.
pub(crate) fn check(
    plan: &Plan,
    desired: &DesiredJobs,
    existing: &[JobDetail],
) -> Result<(), DeployError> {
    let kept = plan.steps.iter().filter(|step| {
        let mut in_other_manifests = desired.merged.known_names.keys();
        step.action == Action::Kept && !in_other_manifests.any(|(_, name)| *name == step.name)
    });
    for step in kept {
        let is_its_job = |job: &&JobDetail| step.job.as_ref() == Some(&job.summary.id);
        let Some(old) = existing.iter().find(is_its_job) else {
            continue;
        };
        let mut wanted = desired.jobs.iter().zip(&plan.steps);
        let renamed = wanted
            .position(|(one, new)| new.action == Action::New && is_renamed(&old.spec, &one.job));
        if let Some(at) = renamed {
            let old = plain(&step.name);
            return Err(DeployError::Other(format!(
                "{} would run the same program on the same data as {old}, which is not in the file; \
                 add --prune to stop {old} first, or list both in the file",
                named(at, &desired.jobs[at])
            )));
        }
    }
    Ok(())
}
