//! Fits the container options of a file to a cluster with nodes of an earlier version.

use starling_api::{JobRequest, NodeState, NodeView};
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_placement::Capability;
use starling_spec::options::{ContainerOptions, Labels, Storage};

use crate::{DeployError, Deployer};

impl Deployer<'_> {
    /// Removes the options without which earlier versions ran the same file, so that its jobs can stay on their nodes.
    /// The other options restrict a job to the nodes that support them.
    pub(crate) fn fit_options(
        &self,
        desired: &mut DesiredJobs,
        nodes: &[NodeView],
    ) -> Result<(), DeployError> {
        // A node whose record has not arrived yet has no labels.
        let is_old = |it: &&NodeView| {
            it.state != NodeState::Left
                && !it.labels.is_empty()
                && !Capability::CONTAINER_OPTIONS
                    .constraint()
                    .met_by(&it.labels)
        };
        let Some(old) = nodes.iter().filter(is_old).max_by_key(|it| it.is_self) else {
            return Ok(());
        };
        let mut is_reduced = false;
        for one in &mut desired.jobs {
            is_reduced |= reduce(&mut one.job);
            let labels = one
                .job
                .steps()
                .map(|it| &it.labels)
                .chain([&one.job.labels]);
            if old.is_self && labels.map(ContainerOptions::of).any(|it| it.need_support()) {
                return Err(DeployError::Other(format!(
                    "`{}` uses hooks, fields of its task, a port of its image or a file server, which the node {} does not support; upgrade it",
                    one.name(),
                    old.name
                )));
            }
        }
        if is_reduced {
            self.warn(&format!(
                "the node {} runs an earlier version, so probes, claims, `emptyDir`, `nocopy` and StatefulSets behave as in that version; apply again after its upgrade",
                old.name
            ));
        }
        Ok(())
    }
}

/// Returns whether the job has changed.
fn reduce(job: &mut JobRequest) -> bool {
    let before = job.clone();
    let mut storage = ContainerOptions::of(&job.labels).storage;
    storage.retain(|_, it| matches!(it, Storage::Memory(_)));
    let mounts: Vec<String> = job.all_volumes_mut().map(|it| it.clone()).collect();
    let reduce =
        |labels: &mut Labels,
         health: &mut Option<starling_api::HealthRequest>,
         volumes: &mut Vec<String>,
         tmpfs: &mut Vec<String>| {
            let checks = ContainerOptions::edit(labels, |it| {
                it.storage.retain(|name, _| !storage.contains_key(name));
                (
                    it.claims,
                    it.no_copy,
                    it.keeps_scratch,
                    it.shares_ipc,
                    it.set,
                ) = Default::default();
                it.checks.take().unwrap_or_default()
            });
            let startup = checks.startup.map_or(0, |it| {
                it.interval_ms
                    .saturating_mul(it.retries)
                    .saturating_add(it.start_period_ms)
            });
            let seconds = (startup.max(checks.health_delay_ms) / 1_000).min(3_600);
            if let Some(health) = health
                .as_mut()
                .filter(|it| seconds > 0 && it.interval.is_some())
            {
                health.start_period = Some(format!("{seconds}s").into());
            }
            // Memory that several containers share is a directory.
            for (name, storage) in &storage {
                let is_mount = |text: &String| text.split(':').next() == Some(name);
                if let Storage::Memory(size) = storage
                    && mounts.iter().filter(|it| is_mount(it)).count() == 1
                {
                    let size = size.map(|it| format!(",size={it}")).unwrap_or_default();
                    let own = volumes.extract_if(.., |it| is_mount(it));
                    tmpfs.extend(own.map(|it| {
                        format!("{}:exec{size}", it.split(':').nth(1).unwrap_or_default())
                    }));
                }
            }
        };
    reduce(
        &mut job.labels,
        &mut job.health,
        &mut job.volumes,
        &mut job.tmpfs,
    );
    job.steps_mut().for_each(|it| {
        reduce(
            &mut it.labels,
            &mut it.health,
            &mut it.volumes,
            &mut it.tmpfs,
        )
    });
    *job != before
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Asked;
    use crate::source::Source;

    #[test]
    fn a_reduced_job_is_as_earlier_versions_read_it() {
        let text = "apiVersion: v1\nkind: StatefulSet\nmetadata: {name: a}\nspec: {template: {spec: {
          volumes: [{name: tmp, emptyDir: {medium: Memory}}, {name: data, persistentVolumeClaim: {claimName: c}}],
          containers: [{image: x, volumeMounts: [{name: tmp, mountPath: /tmp}, {name: data, mountPath: /data}],
            livenessProbe: {tcpSocket: {port: 1}}, startupProbe: {tcpSocket: {port: 1}, failureThreshold: 9}}]}}}";
        let mut job = Source::parse("a.yaml", text, Asked::default())
            .unwrap()
            .wanted
            .jobs
            .remove(0)
            .job;
        assert!(reduce(&mut job) && !reduce(&mut job));
        assert_eq!(
            ContainerOptions::of(&job.labels),
            ContainerOptions::default()
        );
        assert_eq!(
            (&job.tmpfs[..], job.volumes.len()),
            (&["/tmp:exec".to_owned()][..], 1)
        );
        assert_eq!(job.health.unwrap().start_period, Some("90s".into()));
    }
}
