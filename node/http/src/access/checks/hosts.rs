//! Keeps a published host to one project.

use starling_api::{ApiError, JobRequest, NodeRef, clipped, codes};
use starling_spec::route::ANY_HOST;

use super::{Checks, Jobs};
use crate::access::{forbidden, job};
use crate::backend::contention::Contention;
use crate::backend::projects::ProjectHost;

/// Maximum number of nodes that an error names.
const MAX_NAMED: usize = 5;

/// Keeps other projects from a request's new hosts until dropped.
#[derive(Default)]
#[must_use = "the hosts must stay reserved until the jobs are stored"]
pub(crate) struct Reserved {
    _guard: Option<Box<dyn Send + Sync>>,
}

impl Checks<'_> {
    /// Checks that `project` may publish a host that the caller's grants cover.
    pub(super) async fn host(&mut self, project: &str, host: &str) -> Result<(), ApiError> {
        let granted = &self.caller.user().access.hosts;
        if !host.starts_with('*') && granted.iter().any(|it| it == host) {
            return Ok(());
        }
        // If the project has the host already, it was the first, or an admin has shared the host with it.
        let own = self.names_of(Jobs::Unfinished, project).await?;
        if !own.hosts.contains(host) {
            self.is_free(host).await?;
            self.new_hosts.insert((project.to_owned(), host.to_owned()));
        }
        Ok(())
    }

    /// Reserves the new hosts of all checked jobs, and confirms that they are still free.
    pub(crate) async fn reserve_hosts(mut self) -> Result<Reserved, ApiError> {
        if self.new_hosts.is_empty() {
            return Ok(Reserved::default());
        }
        let hosts: Vec<ProjectHost> = self.new_hosts.iter().cloned().collect();
        let mut contention = Contention::default();
        loop {
            let found = self.app.backend.reserve_hosts(hosts.clone()).await?;
            if let Some((host, (project, taken))) = self.competitor(&found.declared) {
                return Err(self.taken(host, project, taken));
            }
            for (_, host) in &hosts {
                let is_split =
                    self.has_rival(host) && !is_majority(found.admins, found.silent.len());
                if is_split || found.may_miss_jobs {
                    return Err(unconfirmed(host, &found.silent));
                }
            }
            let Some((host, _)) = self.competitor(&found.reserved) else {
                // A request that has ended meanwhile has left a job.
                (self.jobs, self.projects) = (None, None);
                self.names.clear();
                for (_, host) in &hosts {
                    self.is_free(host).await?;
                }
                let _guard = Some(found.guard);
                return Ok(Reserved { _guard });
            };
            drop(found.guard);
            if !contention.back_off().await {
                let text = format!("another project is about to publish {host}");
                let busy = ApiError::new(codes::BUSY, text).with_field("publish");
                return Err(busy.with_remedy("retry in a moment"));
            }
        }
    }

    /// Checks that no unfinished job of a foreign project competes for a host.
    async fn is_free(&mut self, host: &str) -> Result<(), ApiError> {
        for other in self.foreign_projects().await? {
            let hosts = &self.names_of(Jobs::Unfinished, &other).await?.hosts;
            if let Some(taken) = hosts.iter().find(|it| competes(host, it)).cloned() {
                return Err(self.taken(host, &other, &taken));
            }
        }
        Ok(())
    }

    /// A new host, with the first of `others` that belongs to a foreign project and competes for it.
    fn competitor<'h>(&self, others: &'h [ProjectHost]) -> Option<(&str, &'h ProjectHost)> {
        let own = &self.caller.user().access.projects;
        let mut foreign = others.iter().filter(|(project, _)| !own.contains(project));
        foreign.find_map(|other| {
            let mut hosts = self.new_hosts.iter().map(|(_, host)| host.as_str());
            Some((hosts.find(|host| competes(host, &other.1))?, other))
        })
    }

    /// Whether the deployer of a foreign project could take a host.
    fn has_rival(&self, host: &str) -> bool {
        let own = &self.caller.user().access.projects;
        let mut users = self.app.authority.iter().flat_map(|it| it.users());
        users.any(|user| {
            let is_foreign = user.access.projects.iter().any(|it| !own.contains(it));
            is_foreign && job::may_publish(&user, host)
        })
    }

    fn taken(&self, host: &str, project: &str, taken: &str) -> ApiError {
        let owner = match project {
            "" => "a job without a project".to_owned(),
            project => format!("project `{}`", clipped(project)),
        };
        let user = &self.caller.user().name;
        let text = format!("user {user} may not publish {host}, because {owner} publishes {taken}");
        let remedy = match host.starts_with('*') {
            true => "publish single names, or ask an admin to submit the job".to_owned(),
            false => format!("use another name, or ask an admin to share it with `--host {host}`"),
        };
        forbidden(text).with_field("publish").with_remedy(remedy)
    }
}

/// Whether so many admin nodes have responded that the silent ones cannot give a host to a rival.
const fn is_majority(admins: usize, silent: usize) -> bool {
    2 * silent < admins
}

fn unconfirmed(host: &str, silent: &[NodeRef]) -> ApiError {
    let names = silent
        .iter()
        .take(MAX_NAMED)
        .map(|it| it.label().to_owned());
    let mut names = Vec::from_iter(names);
    if silent.len() > MAX_NAMED {
        names.push(format!("and {} more", silent.len() - MAX_NAMED));
    }
    let names = names.join(", ");
    let text =
        format!("cannot confirm that {host} is free, because admin nodes are unreachable: {names}");
    let remedy =
        "retry when they are back, or ask an admin to submit the job or to expel lost nodes";
    let error = ApiError::new(codes::UNAVAILABLE, text).with_field("publish");
    error.with_remedy(remedy)
}

/// The hosts of a job's `publish` and `routes`, in lower case.
pub(super) fn published(job: &JobRequest) -> impl Iterator<Item = String> {
    let names = job
        .publish
        .iter()
        .chain(job.routes.iter().map(|route| &route.publish));
    names.map(|name| {
        name.split(['/', '='])
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase()
    })
}

/// Whether a route for `host` could get requests for a name that a route for `taken` serves. A route for all hosts is
/// only a fallback, so it has no claim on any name.
fn competes(host: &str, taken: &str) -> bool {
    let covers = |pattern: &str, name: &str| {
        let domain = pattern.strip_prefix("*.");
        domain.is_some() && domain == name.split_once('.').map(|(_, domain)| domain)
    };
    host == taken || host == ANY_HOST || covers(host, taken) || covers(taken, host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_one_side_of_a_partition_gives_out_a_host_that_has_rivals() {
        for admins in 1..12 {
            assert!(is_majority(admins, 0));
            for here in 1..admins {
                let sides = [admins - here, here];
                let decide = sides.map(|silent| is_majority(admins, silent));
                assert_ne!(decide, [true; 2], "{sides:?}");
            }
        }
        assert!(is_majority(3, 1));
    }

    #[test]
    fn hosts_compete_if_a_request_can_match_both() {
        for (host, taken, expected) in [
            ("a.example", "a.example", true),
            ("*.example", "a.example", true),
            ("a.example", "*.example", true),
            ("*.example", "*.example", true),
            ("*", "a.example", true),
            ("*", "*", true),
            ("a.example", "*", false),
            ("b.example", "a.example", false),
            ("x.a.example", "a.example", false),
            ("*.a.example", "a.example", false),
            ("*.example", "x.a.example", false),
            ("a", "b", false),
        ] {
            assert_eq!(competes(host, taken), expected, "{host} {taken}");
        }
    }
}
