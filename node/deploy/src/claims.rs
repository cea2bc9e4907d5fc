//! Keeps the volumes that versions up to 0.3 created for Kubernetes claims, under the claim's name alone.

use std::collections::{BTreeMap, BTreeSet};

use starling_api::JobRequest;
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_sorted::{SortedMap, SortedSet};

use crate::{DeployError, Deployer};

/// The projects whose jobs mount each volume.
type Users = SortedMap<String, BTreeSet<String>>;

impl Deployer<'_> {
    /// Replaces the volume of each claim by its unscoped predecessor, if only that exists and belongs to the project. In
    /// the `confined` projects, the caller may use no volume whose owner is unknown.
    pub(crate) async fn keep_claimed_volumes(
        &self,
        desired: &mut DesiredJobs,
        confined: &BTreeSet<String>,
    ) -> Result<(), DeployError> {
        if desired.claims.is_empty() {
            return Ok(());
        }
        let volumes = self.client.volumes().await?;
        self.silent(&volumes.silent);
        let names: SortedSet<&String> = volumes.items.iter().map(|volume| &volume.name).collect();
        let exists = |name: &String| names.contains(name);
        let mut claims = desired.claims.clone();
        claims.retain(|scoped, bare| !exists(scoped) && exists(bare));
        if claims.is_empty() {
            return Ok(());
        }
        let mut users = Users::new();
        for summary in self.client.jobs().await?.items {
            if summary.project.is_empty() || summary.run_of.is_some() {
                continue;
            }
            let mut job = self.client.job_without_tasks(&summary.id).await?.spec;
            for mount in job.all_volumes_mut() {
                users
                    .entry(source(mount).to_owned())
                    .or_default()
                    .insert(summary.project.clone());
            }
        }
        let jobs = desired.jobs.iter_mut().map(|one| &mut one.job).collect();
        for warning in keep(jobs, &claims, &users, confined) {
            self.warn(&warning);
        }
        Ok(())
    }
}

fn source(mount: &str) -> &str {
    mount.split(':').next().unwrap_or(mount)
}

/// Mounts the unscoped volume of each of `claims`, unless only other projects use it. Returns a warning for each claim.
fn keep(
    mut jobs: Vec<&mut JobRequest>,
    claims: &BTreeMap<String, String>,
    users: &Users,
    confined: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for job in &mut jobs {
        let project = job.project.clone().unwrap_or_default();
        for mount in job.all_volumes_mut() {
            let Some((scoped, bare)) = claims.get_key_value(source(mount)) else {
                continue;
            };
            let is_own = match users.get(bare) {
                Some(projects) => projects.contains(&project),
                None if confined.contains(&project) => false,
                // Without a job to show the owner, the volume must not go to one of several claims by chance.
                None => claims.values().filter(|other| *other == bare).count() == 1,
            };
            // The path of a PersistentVolume has data of its own, so only a job that used the volume keeps it.
            if scoped.starts_with('/') && !(is_own && users.contains_key(bare)) {
                continue;
            }
            let (used, other) = if is_own {
                (bare, scoped)
            } else {
                (scoped, bare)
            };
            let state = if is_own { "existing" } else { "new" };
            warnings.insert(format!(
                "the claim {project}/{bare} uses the {state} volume `{used}`; to use `{other}` instead, give the \
                 PersistentVolumeClaim the annotation `starling/volume: {other}`"
            ));
            mount.replace_range(..scoped.len(), used);
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the volumes of the claims `data` of `projects`, if the jobs of `users` mount the volume `data`.
    fn volumes(projects: &[&str], users: &[&str]) -> Vec<String> {
        let job = |project: &&str| JobRequest {
            project: Some((*project).to_owned()),
            volumes: vec![format!("{project}_data:/data:ro")],
            ..JobRequest::default()
        };
        let mut jobs: Vec<_> = projects.iter().map(job).collect();
        let claims = projects
            .iter()
            .map(|project| (format!("{project}_data"), "data".to_owned()));
        let mut all = Users::new();
        for user in users {
            all.entry("data".to_owned())
                .or_default()
                .insert((*user).to_owned());
        }
        let warnings = keep(
            jobs.iter_mut().collect(),
            &claims.collect(),
            &all,
            &["confined".to_owned()].into(),
        );
        assert_eq!(warnings.len(), projects.len());
        jobs.into_iter().flat_map(|job| job.volumes).collect()
    }

    #[test]
    fn a_persistent_volume_does_not_replace_a_volume_in_use() {
        let claims = [("/srv".to_owned(), "data".to_owned())].into();
        let used = Users::from([("data".to_owned(), [String::new()].into())]);
        for (users, expected) in [(used, "data:/data"), (Users::new(), "/srv:/data")] {
            let mut job = JobRequest::new(["true"]);
            job.volumes.push("/srv:/data".to_owned());
            keep(vec![&mut job], &claims, &users, &BTreeSet::new());
            assert_eq!(job.volumes, [expected]);
        }
    }

    #[test]
    fn an_unscoped_volume_stays_with_its_project() {
        let (old, live, staging) = (
            "data:/data:ro",
            "live_data:/data:ro",
            "staging_data:/data:ro",
        );
        assert_eq!(volumes(&["live", "staging"], &["live"]), [old, staging]);
        assert_eq!(volumes(&["staging"], &["live"]), [staging]);
        assert_eq!(volumes(&["live"], &[]), [old]);
        assert_eq!(volumes(&["confined"], &["confined"]), [old]);
        assert_eq!(volumes(&["confined"], &[]), ["confined_data:/data:ro"]);
        assert_eq!(volumes(&["live", "staging"], &[]), [live, staging]);
    }
}
