//! Completes a merge of manifests with what only the running jobs show.

use starling_api::{ClientError, JobDetail, JobState, JobSummary};
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_jobfile::kube::names_of;
use starling_sorted::SortedSet;

use crate::plan::is_scaled_to_zero;
use crate::{DeployError, Deployer};

/// Maximum number of stored objects that a note names.
const MAX_NAMED: usize = 5;

impl Deployer<'_> {
    /// The newest active job of each name in a project.
    async fn active_summaries(&self) -> Result<Vec<JobSummary>, ClientError> {
        let (mut jobs, mut seen) = (self.client.jobs().await?.items, SortedSet::new());
        jobs.retain(|it| {
            it.state == JobState::Active
                && it.run_of.is_none()
                && seen.insert((it.project.clone(), it.name.clone()))
        });
        Ok(jobs)
    }

    /// The same with their definitions. A job that has just been deleted is skipped.
    pub(crate) async fn active_jobs(&self) -> Result<Vec<JobDetail>, ClientError> {
        let mut all = Vec::new();
        for summary in self
            .active_summaries()
            .await?
            .iter()
            .filter(|it| !it.name.is_empty())
        {
            match self.client.job_without_tasks(&summary.id).await {
                // The job has just expired.
                Err(ClientError::Refused(error))
                    if error.code == starling_api::codes::NOT_FOUND => {}
                job => all.push(job?),
            }
        }
        Ok(all)
    }

    /// Leaves the counts of the workloads that the files lack as they are, and refuses to drop a name that the stored
    /// manifests do not explain.
    pub(crate) async fn fit_merged(&self, desired: &mut DesiredJobs) -> Result<(), DeployError> {
        let (active, merged) = (self.active_summaries().await?, &desired.merged);
        let running = |key: &(String, String)| {
            active
                .iter()
                .find(|it| (&it.project, &it.name) == (&key.0, &key.1))
        };
        let is_off = |key| {
            merged.implied.contains(&key)
                && running(&key).is_none_or(|it| it.schedule.is_none() && is_scaled_to_zero(it))
        };
        for one in desired.jobs.extract_if(.., |one| is_off(one.key())) {
            self.warn(&format!("`{}` does not run, and `start` would use its earlier definition; apply its manifest instead", one.name()));
        }
        let (mut losses, names): (_, SortedSet<_>) =
            (Vec::new(), desired.jobs.iter().map(|it| it.key()).collect());
        for one in &mut desired.jobs {
            let key = one.key();
            one.after
                .retain(|it| names.contains(&(key.0.clone(), it.name.clone())));
            let Some(job) = running(&key) else { continue };
            let job = self.client.job_without_tasks(&job.id).await?.spec;
            if merged.implied.contains(&key)
                && one.job.max_count.is_none()
                && job.max_count.is_none()
                && one.job.on.is_none()
            {
                one.job.count = job.count;
            }
            let mut lost = &names_of(&job) - &names_of(&one.job);
            lost.retain(|name| {
                merged
                    .known_names
                    .get(&key)
                    .is_none_or(|known| !known.contains(name))
            });
            if !lost.is_empty() {
                losses.push(format!(
                    "`{}` would lose {}",
                    key.1,
                    Vec::from_iter(lost).join(", ")
                ));
            }
        }
        if !losses.is_empty() {
            let remedy = "the project has not stored their Services or routes, so add those manifests with another `-f`, or pass all manifests with --prune";
            return Err(DeployError::Other(starling_api::text::plain(&format!(
                "{}; {remedy}",
                losses.join("; ")
            ))));
        }
        if desired.jobs.is_empty() && desired.off.is_empty() && desired.quotas.is_empty() {
            for project in merged.sources.keys() {
                if !self.client.declared(project).await?.declares {
                    let text = "the manifests contain no workload, and this node cannot store them; add the files with the workloads";
                    return Err(DeployError::Usage(text.to_owned()));
                }
            }
        }
        if !merged.kept.is_empty() {
            let mut named = merged.kept[..merged.kept.len().min(MAX_NAMED)].join(", ");
            if merged.kept.len() > MAX_NAMED {
                named += &format!(" and {} more", merged.kept.len() - MAX_NAMED);
            }
            self.note(&format!(
                "kept from earlier manifests: {named}; --prune removes them"
            ));
        }
        Ok(())
    }
}
