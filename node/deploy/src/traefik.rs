//! Warnings about Traefik labels that depend on the jobs of other projects.

use starling_api::{ClientError, JobRequest, NodeState, NodeView, RunsOn};
use starling_jobfile::compose::place;
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_request::middlewares::shared_labels;
use starling_sorted::SortedSet;

use crate::Deployer;

fn is_traefik(job: &JobRequest) -> bool {
    let name = job
        .image
        .as_deref()
        .and_then(|it| it.rsplit('/').next()?.split([':', '@']).next());
    name == Some("traefik")
}

fn has_routers(job: &JobRequest) -> bool {
    !is_traefik(job)
        && job
            .labels
            .keys()
            .any(|it| it.starts_with("traefik.") && it.contains(".routers."))
}

/// Whether each node of `traefik` is sure to have a task of `job`, or each node of `job` one of `traefik`.
fn are_together(traefik: &JobRequest, job: &JobRequest) -> bool {
    [traefik, job]
        .iter()
        .any(|it| it.on == Some(RunsOn::EachNode))
        || place(job).is_some_and(|it| place(traefik) == Some(it))
}

/// The services with routers that may run without one of the Traefiks on their node.
fn distant<'a>(jobs: &[&'a JobRequest], all: &[&JobRequest]) -> Vec<&'a str> {
    let proxies: Vec<_> = all.iter().filter(|it| is_traefik(it)).collect();
    let routed = jobs
        .iter()
        .filter(|it| has_routers(it) && !proxies.is_empty());
    let distant = routed.filter(|job| !proxies.iter().any(|it| are_together(it, job)));
    distant.filter_map(|it| it.name.as_deref()).collect()
}

/// The other projects whose routers use a middleware that `job` shares and changes.
fn outdated_projects<'a>(job: &JobRequest, running: &[&'a JobRequest]) -> SortedSet<&'a str> {
    let before = running
        .iter()
        .find(|it| (&it.project, &it.name) == (&job.project, &job.name));
    let (before, after) = (
        before
            .map(|it| shared_labels(&it.labels))
            .unwrap_or_default(),
        shared_labels(&job.labels),
    );
    let changed = before
        .keys()
        .chain(after.keys())
        .filter(|key| before.get(*key) != after.get(*key));
    let changed: SortedSet<_> = changed.filter_map(|key| key.split('.').nth(3)).collect();
    let uses = |other: &JobRequest| {
        let lists = other
            .labels
            .iter()
            .filter(|it| it.0.ends_with(".middlewares"));
        lists
            .flat_map(|it| it.1.split([',', '@']))
            .any(|name| changed.contains(name.trim()))
    };
    let users = running
        .iter()
        .filter(|it| it.project != job.project && uses(it));
    users.filter_map(|it| it.project.as_deref()).collect()
}

impl Deployer<'_> {
    /// Other projects have copies of the middlewares that they use.
    pub(crate) async fn warn_of_shared_middlewares(
        &self,
        desired: &DesiredJobs,
    ) -> Result<(), ClientError> {
        let sharing = desired.jobs.iter().map(|one| &one.job);
        let sharing: Vec<_> = sharing
            .filter(|it| !shared_labels(&it.labels).is_empty())
            .collect();
        if sharing.is_empty() {
            return Ok(());
        }
        let running = self.active_jobs().await?;
        let running: Vec<_> = running.iter().map(|it| &it.spec).collect();
        for job in sharing {
            let projects = Vec::from_iter(outdated_projects(job, &running)).join("`, `");
            if !projects.is_empty() {
                self.warn(&format!("the middlewares in `x-share-middlewares` change, but `{projects}` keep the earlier settings until they are applied again"));
            }
        }
        Ok(())
    }

    /// A Traefik that reads labels finds only the containers of its own node.
    pub(crate) async fn warn_of_distant_traefik(
        &self,
        desired: &DesiredJobs,
        nodes: &[NodeView],
    ) -> Result<(), ClientError> {
        let jobs: Vec<_> = desired.jobs.iter().map(|one| &one.job).collect();
        let hosts = nodes
            .iter()
            .filter(|it| it.state != NodeState::Left && it.containers.is_some());
        if hosts.count() < 2 || !jobs.iter().any(|it| has_routers(it)) {
            return Ok(());
        }
        let running = self.active_jobs().await?;
        let others = running.iter().map(|it| &it.spec);
        let others = others.filter(|it| {
            jobs.iter()
                .all(|own| (&own.project, &own.name) != (&it.project, &it.name))
        });
        let names = distant(
            &jobs,
            &others.chain(jobs.iter().copied()).collect::<Vec<_>>(),
        );
        if !names.is_empty() {
            self.warn(&format!(
                "Traefik finds only the containers of its node, and `{}` may run elsewhere; apply both with the same --on NODE, or let the ingress serve the `labels`",
                names.join("`, `")
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use starling_spec::options::ContainerOptions;

    use super::*;

    #[test]
    fn a_changed_middleware_names_the_projects_that_use_it() {
        let job = |project: &str, key: &str, value: &str| {
            let mut job = JobRequest::new(["a"]);
            job.project = Some(project.into());
            job.labels
                .insert(format!("traefik.http.{key}"), value.into());
            ContainerOptions::edit(&mut job.labels, |it| {
                it.shared_middlewares.extend(["auth".to_owned()])
            });
            job
        };
        let [old, new] = ["a", "b"].map(|it| job("edge", "middlewares.auth.basicauth.users", it));
        let blog = job("blog", "routers.r.middlewares", "zip, auth@docker");
        let running = [&old, &blog, &job("shop", "routers.r.middlewares", "zip")];
        assert_eq!(outdated_projects(&new, &running), ["blog"].into());
        assert!(outdated_projects(&old, &running).is_empty());
    }

    #[test]
    fn a_service_is_distant_unless_it_is_pinned_beside_traefik() {
        let (mut traefik, mut web) = (JobRequest::new(["a"]), JobRequest::new(["b"]));
        (traefik.image, web.image) = (Some("traefik:v3".into()), Some("traefik/whoami".into()));
        web.name = Some("web".into());
        web.labels.insert(
            "traefik.http.routers.web.rule".into(),
            "Host(`a.test`)".into(),
        );
        assert!(distant(&[&web], &[&web]).is_empty());
        web.constraints.push("name=attic".into());
        assert_eq!(distant(&[&web], &[&web, &traefik]), ["web"]);
        traefik.constraints.push("name=attic".into());
        assert!(distant(&[&web], &[&web, &traefik]).is_empty());
    }
}
