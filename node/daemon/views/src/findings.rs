//! The problems that the lists of nodes, jobs and volumes do not show. Each node reports its part.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use starling_api::{
    Answer, CertificateView, HealthLevel, JobSummary, NodeRef, NodeState, NodeView, Problem,
};
use starling_engine::addresses::{State, User};
use starling_engine::trust::shares_pod_network;
use starling_engine::{Engine, Job, JobState};
use starling_placement::guard::Step;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::Phase;
use starling_wire::secrets::SecretVersion;
use starling_wire::{JobId, JobSpec, NodeId, labels};

use crate::names;

/// One node's part.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFindings {
    /// The node's own problems, some with the affected job.
    pub problems: Vec<(HealthLevel, Option<JobId>, String)>,
    /// The limits that the node's guard has set, unless they are problems.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guard: Vec<String>,
    /// Whether an external proxy reads the published names from this node.
    pub has_proxy: bool,
    /// On an ingress worker without the grant for TLS keys, a published host for which it has no certificate.
    pub host_without_key: Option<String>,
    /// For each certificate with a DNS challenge: the version of its request, whether it is valid here, and its state.
    pub certificates: Vec<(SecretVersion, bool, CertificateView)>,
    /// The state of the repositories that the node polls.
    pub follows: Vec<starling_api::fleet::FollowView>,
    /// The reason for the node's state in an upgrade.
    pub upgrade: Option<String>,
    /// The first published host of each job that the node acts for.
    pub published: Vec<(JobId, String)>,
    /// The floating addresses that the node could hold. Those of the jobs that it acts for are also listed as unready.
    pub(crate) addresses: Vec<(IpAddr, User, State)>,
    /// Each host and path that those jobs publish, and whether the job's project is restricted.
    routes: Vec<(JobId, String, bool)>,
    /// The qualified names in the `services` of those jobs.
    used: Vec<(JobId, String)>,
    /// The qualified names of the declared services that should have a job.
    declared: Vec<String>,
    /// The jobs with tasks on the node and without a live owner, each with its problem if no node has its record.
    orphans: Vec<Orphan>,
    /// The problem of each member that the node refuses because of its version.
    outdated: SortedMap<NodeId, String>,
    /// The node's volumes that lack their default copy.
    uncopied: Vec<Uncopied>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Uncopied {
    volume: String,
    cause: String,
    is_without_backup: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Orphan {
    job: JobId,
    /// The project whose `down` stops the tasks.
    project: Option<String>,
    text: String,
}

fn label(id: JobId, spec: Option<&JobSpec>) -> String {
    let name = spec.and_then(|it| names::qualified(&it.project, &it.name));
    name.unwrap_or_else(|| format!("job {id}"))
}

fn orphans(engine: &Engine) -> Vec<Orphan> {
    let is_live = |node: &NodeId| engine.gossip().state(node).is_some_and(|it| it.is_live());
    let running = engine.held().filter(|it| it.runs && !is_live(&it.owner));
    let running: SortedSet<JobId> = running.map(|it| it.task.job).collect();
    let hosted = engine.hosted().filter(|it| running.contains(&it.job));
    let orphans = hosted.map(|it| {
        let project = it.spec.filter(|it| it.is_declarable()).map(|it| it.project.clone());
        let remedy = match &project {
            Some(project) => format!("apply its file again, or run `starling down {project}`"),
            None => "they stop when that daemon is shut down".to_owned(),
        };
        let name = label(it.job, it.spec);
        let text = format!(
            "tasks of {name} run, but no reachable node has their job; if its owners are lost for good, {remedy}"
        );
        Orphan { job: it.job, project, text }
    });
    orphans.collect()
}

/// The problem of a job that a worker acts for, if no admin can take it over.
fn unsigned(engine: &Engine, job: &Job) -> Option<String> {
    (!engine.is_signed(job.id)).then(|| {
        let (name, id) = (label(job.id, Some(&job.spec)), job.id);
        format!(
            "{name} has a version that only a former admin has signed, so it starts no new tasks; \
             run `starling stop {id}`, and apply or submit it again"
        )
    })
}

impl NodeFindings {
    /// The problems of the volumes that have neither a recent copy nor a backup. `is_backed_up` returns `None` unless
    /// backups are set up.
    pub fn unprotected_volumes(&self, is_backed_up: &dyn Fn(&str) -> Option<bool>) -> Vec<Problem> {
        let problems = self.uncopied.iter().filter_map(|uncopied| {
            let Uncopied { volume, cause, .. } = uncopied;
            let remedy = match is_backed_up(volume) {
                _ if uncopied.is_without_backup => "remove `backup=false`",
                Some(true) => return None,
                Some(false) => "run `starling backup now`",
                None => "run `starling backup init`",
            };
            let text = format!(
                "volume {volume} has neither a recent copy nor a backup: {cause}; \
                 {remedy}, or set `copies` on the volume, to 0 if its data may be lost"
            );
            Some(Problem {
                volume: Some(volume.clone()),
                ..Problem::new(HealthLevel::Warning, text)
            })
        });
        problems.collect()
    }

    pub fn of(engine: &Engine, with_declared: bool) -> Self {
        let (mut found, table) = (Self::default(), engine.declarations());
        for status in engine.volume_status() {
            found.uncopied.extend(status.risk.map(|cause| Uncopied {
                volume: status.volume,
                cause,
                is_without_backup: status.is_without_backup,
            }));
        }
        for volume in engine.stale_volumes() {
            if let Some(error) = engine.stale_volume_error(volume) {
                let text = format!(
                    "another program would find outdated data in volume {volume}, which has moved: {error}"
                );
                found.problems.push((HealthLevel::Warning, None, text));
            }
        }
        for note in engine.guard_notes() {
            if note.is_starved {
                found
                    .problems
                    .push((HealthLevel::Warning, Some(note.job), note.text));
            } else if note.restraint.is_some_and(|(step, _)| step > Step::Weight) {
                found.guard.push(note.text);
            }
        }
        let restricted = engine.roster().restricted_projects();
        let acting = engine
            .jobs()
            .filter(|job| job.actor == engine.gossip().me() && job.state == JobState::Active);
        for job in acting.filter(|job| {
            !job.is_scaled_to_zero() && job.spec.run_of.is_none() && !engine.is_replaced(job.id)
        }) {
            if engine.roster().project_user(&job.spec.project).is_some()
                && shares_pod_network(&job.spec)
                && let Some(name) = names::qualified(&job.spec.project, &job.spec.name)
            {
                let text = format!(
                    "{name} is not isolated, because it shares the network of all pods; apply its manifest again"
                );
                found
                    .problems
                    .push((HealthLevel::Warning, Some(job.id), text));
            }
            found.published.extend(
                job.spec
                    .published()
                    .next()
                    .map(|it| (job.id, it.host.clone())),
            );
            let unsigned =
                unsigned(engine, job).map(|text| (HealthLevel::Warning, Some(job.id), text));
            found.problems.extend(unsigned);
            let is_restricted = restricted.contains(job.spec.project.as_str());
            let routes = job.spec.published();
            let routes = routes.map(|it| (job.id, [&*it.host, &it.path].concat(), is_restricted));
            found.routes.extend(routes);
            found.addresses.extend(
                job.spec
                    .addresses()
                    .map(|it| (it, User::of(job.id, &job.spec), State::Unready)),
            );
            found.used.extend(
                job.spec
                    .services
                    .iter()
                    .map(|it| (job.id, job.spec.resolve_name(it))),
            );
        }
        found.addresses.extend(
            engine
                .addresses()
                .map(|(address, user, state)| (address, user.clone(), state)),
        );
        found.orphans = orphans(engine);
        let outdated = engine.outdated_members();
        found.outdated = outdated
            .map(|member| (member.node, member.to_string()))
            .collect();
        let services = table
            .services(None)
            .filter(|it| with_declared && table.should_run(it));
        let unfinished = services.filter(|it| {
            it.current
                .as_ref()
                .is_none_or(|it| it.phase != Phase::Finished)
        });
        found
            .declared
            .extend(unfinished.filter_map(|it| names::qualified(&it.name.0, &it.name.1)));
        found
    }
}

fn problem(level: HealthLevel, job: Option<JobId>, text: String) -> Problem {
    let mut problem = Problem::new(level, text);
    problem.job = job.map(|it| it.to_string());
    problem
}

/// Why no published name is reachable, if so.
fn missing_ingress(nodes: &[NodeView]) -> Option<String> {
    let ingresses = || {
        nodes
            .iter()
            .filter(|it| it.labels.contains_key(labels::INGRESS))
    };
    if ingresses().any(|it| matches!(it.state, NodeState::Alive | NodeState::Suspect)) {
        return None;
    }
    Some(match ingresses().next() {
        Some(node) => format!("the ingress node {} is down", node.name),
        None => "no node runs an ingress; run `starling ingress set`".to_owned(),
    })
}

/// The names whose requests go to a restricted project and to another one.
fn shared_routes(parts: &[(NodeRef, NodeFindings)], jobs: &[JobSummary]) -> Vec<Problem> {
    let jobs: SortedMap<&str, &JobSummary> = jobs.iter().map(|it| (&*it.id, it)).collect();
    let mut routes: SortedMap<&str, (Vec<&JobSummary>, bool)> = SortedMap::new();
    for (job, route, is_restricted) in parts.iter().flat_map(|it| &it.1.routes) {
        let found = routes.entry(route).or_default();
        found.0.extend(jobs.get(&*job.to_string()).copied());
        found.1 |= is_restricted;
    }
    routes.retain(|_, (jobs, is_restricted)| {
        *is_restricted && jobs.windows(2).any(|it| it[0].project != it[1].project)
    });
    let shared = routes.into_iter().map(|(route, (jobs, _))| {
        let names: BTreeSet<String> = jobs.iter().map(|it| it.qualified_name()).collect();
        let names = Vec::from_iter(names).join(", ");
        let text = format!(
            "jobs of different projects share the requests for {route} ({names}); stop the wrong one, or give it another name"
        );
        problem(HealthLevel::Warning, None, text)
    });
    shared.collect()
}

/// Combines the parts of the nodes that have responded.
pub fn problems(
    parts: &[(NodeRef, NodeFindings)],
    nodes: &[NodeView],
    jobs: &Answer<JobSummary>,
) -> Vec<Problem> {
    let open = jobs.items.iter().filter(|job| !job.state.is_over());
    let open: BTreeSet<String> = open.map(JobSummary::qualified_name).collect();
    let is_missing = |name: &String| jobs.silent.is_empty() && !open.contains(name);
    let name_of = |job: &JobId| {
        let id = job.to_string();
        jobs.items
            .iter()
            .find(|it| it.id == id)
            .map_or(id, JobSummary::qualified_name)
    };
    let no_ingress = missing_ingress(nodes).filter(|_| !parts.iter().any(|it| it.1.has_proxy));
    let mut problems = shared_routes(parts, &jobs.items);
    problems.extend(crate::addresses::problems(parts));
    let outdated = parts.iter().flat_map(|(_, part)| &part.outdated);
    for (node, text) in SortedMap::from_iter(outdated) {
        let mut refused = problem(HealthLevel::Error, None, text.clone());
        refused.node = Some(node.to_string());
        problems.push(refused);
    }
    for (node, part) in parts {
        for (level, job, text) in &part.problems {
            let mut own = problem(*level, *job, format!("on {}, {text}", node.label()));
            own.node = Some(node.id.clone());
            problems.push(own);
        }
        let is_listed = |job: &JobId| jobs.items.iter().any(|it| it.id == job.to_string());
        for Orphan { project, text, .. } in part
            .orphans
            .iter()
            .filter(|it| jobs.silent.is_empty() && !is_listed(&it.job))
        {
            let mut orphan = problem(
                HealthLevel::Error,
                None,
                format!("on {}, {text}", node.label()),
            );
            (orphan.node, orphan.project) = (Some(node.id.clone()), project.clone());
            problems.push(orphan);
        }
        problems.extend(part.published.iter().filter_map(|(job, host)| {
            let cause = no_ingress.as_ref()?;
            Some(problem(
                HealthLevel::Error,
                Some(*job),
                format!("{} is unreachable at {host}: {cause}", name_of(job)),
            ))
        }));
        problems.extend(
            part.used
                .iter()
                .filter(|it| is_missing(&it.1))
                .map(|(job, used)| {
                    problem(
                        HealthLevel::Warning,
                        Some(*job),
                        format!(
                            "{} lists {used} in `services`, but no such job is running",
                            name_of(job)
                        ),
                    )
                }),
        );
    }
    let lost: SortedSet<_> = parts
        .iter()
        .flat_map(|it| &it.1.declared)
        .filter(|it| is_missing(it))
        .collect();
    problems.extend(lost.iter().map(|name| {
        problem(
            HealthLevel::Error,
            None,
            format!("{name} should run, but no reachable node has its job"),
        )
    }));
    problems
}
