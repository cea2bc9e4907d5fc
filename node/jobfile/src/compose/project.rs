//! Converts the merged model of a project into jobs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::take;

use starling_api::RuntimeRequest;
use starling_request::middlewares::shared_labels;
use starling_sorted::Order as _;

use super::contents::{self, Kind};
use super::context::FileContext;
use super::depends::order;
use super::load::{Definition, Model, Section};
use super::problems::Problems;
use super::read::texts;
use super::routers::Routers;
use super::sealed::Sealing;
use super::service::{Service, service};
use super::{Asked, PROFILES, build, checks, groups, mounts, networks, restart};
use crate::desired_jobs::{DesiredJob, DesiredJobs};

/// The services that are defined but do not become jobs.
#[derive(Default)]
struct Absent {
    /// The first profile of each service whose profiles are inactive.
    skipped: BTreeMap<String, String>,
    /// Services that have no replicas or could not be loaded. A dependency on them is no error.
    disabled: BTreeSet<String>,
}

pub(super) fn jobs(
    mut model: Model,
    asked: Asked<'_>,
    context: &FileContext<'_>,
    problems: &mut Problems,
) -> DesiredJobs {
    let sections = [
        &mut model.networks,
        &mut model.volumes,
        &mut model.configs,
        &mut model.secrets,
    ];
    for definition in sections.into_iter().flat_map(Section::iter_mut) {
        problems.append(definition.take_problems());
    }
    if let Some(sealing) = &context.sealing {
        sealing.warn_of_open_definitions(&model, problems);
    }
    let (chosen, mut absent) = choose(take(&mut model.services), asked, context, problems);
    if model.is_incomplete || !context.budget.holds() {
        // Any further error could be a consequence of the missing file.
        return DesiredJobs::default();
    }
    if chosen.is_empty() && absent.disabled.is_empty() {
        let text = match absent.skipped.values().next() {
            Some(profile) => format!(
                "every service belongs to an inactive profile; enable one with `--profile {profile}`"
            ),
            None => "the file defines no services".to_owned(),
        };
        problems.refuse(1, text);
    }
    let all = services(&chosen, &model, asked, context, problems);
    if !context.budget.holds() {
        return DesiredJobs::default();
    }
    // Zero replicas disable a service.
    let (mut all, off): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|it| it.job.count > 0 || it.job.max_count.is_some());
    absent
        .disabled
        .extend(off.iter().map(|it| it.name().to_owned()));
    remove_absent_dependencies(&mut all, &absent, problems);
    let Some(all) = in_order(all, problems) else {
        return DesiredJobs::default();
    };
    let mut all = groups::combine(all, problems);
    for group in all.iter_mut().filter(|it| !it.job.sidecars.is_empty()) {
        if problems.errors.is_empty() {
            crate::options::lift(&mut group.job);
            checks::validate(group, problems);
        }
    }
    let names = chosen.iter().map(|it| it.key.text.as_str());
    let positions: HashMap<&str, usize> = names.zip(0..).collect();
    all.order_by_cached_key(|it| positions.get(it.name()).copied());
    if problems.errors.is_empty() {
        checks::warn(&all, problems);
    }
    let jobs = in_order(all, problems)
        .into_iter()
        .flatten()
        .map(|service| DesiredJob {
            once_per_node: service.each_node && service.job.on.is_none(),
            job: service.job,
            local: service
                .local
                .map(|(line, path)| (context.place(line), path)),
            build: service.build,
            sidecar_builds: service.sidecar_builds,
            has_stored_values: context.sealing.as_ref().is_some_and(Sealing::has_values)
                && !service.secrets.is_empty(),
            secrets: service.secrets,
            with_values: None,
            after: service
                .dependencies
                .into_iter()
                .map(|one| one.after)
                .collect(),
        });
    DesiredJobs {
        jobs: jobs.collect(),
        off: off
            .into_iter()
            .map(|it| DesiredJob::alone(it.job))
            .collect(),
        ..DesiredJobs::default()
    }
}

/// Selects the services that have no profile or an active one. The others are not validated.
fn choose(
    services: Section,
    asked: Asked<'_>,
    context: &FileContext<'_>,
    problems: &mut Problems,
) -> (Vec<Definition>, Absent) {
    let listed = context.variable(1, PROFILES).unwrap_or_default();
    let active: Vec<&str> = match asked.profiles {
        [] => listed
            .split(',')
            .map(str::trim)
            .filter(|it| !it.is_empty())
            .collect(),
        profiles => profiles.iter().map(String::as_str).collect(),
    };
    let is_active = |name: &String| active.contains(&name.as_str()) || active.contains(&"*");
    let (mut chosen, mut absent) = (Vec::new(), Absent::default());
    // For each inactive profile, the line of its first service and the names of all.
    let mut skipped = BTreeMap::new();
    for mut service in services.into_entries() {
        let profiles = service
            .node
            .get("profiles")
            .and_then(|it| problems.check(texts(it)));
        let (profiles, name) = (profiles.unwrap_or_default(), service.key.text.clone());
        if let Some(first) = profiles.first().filter(|_| !profiles.iter().any(is_active)) {
            let (_, names) = skipped
                .entry(first.clone())
                .or_insert((service.key.line, Vec::new()));
            names.push(format!("`{name}`"));
            absent.skipped.insert(name, first.clone());
            continue;
        }
        problems.append(service.take_problems());
        if service.is_incomplete {
            absent.disabled.insert(name);
        } else {
            chosen.push(service);
        }
    }
    for (profile, (line, names)) in skipped {
        let text = match &names[..] {
            [name] => format!("service {name} is skipped: enable it with `--profile {profile}`"),
            _ => format!(
                "services {} are skipped: enable them with `--profile {profile}`",
                names.join(", ")
            ),
        };
        problems.warn(line, text);
    }
    (chosen, absent)
}

/// Parses and validates the services.
fn services<'a>(
    chosen: &'a [Definition],
    model: &Model,
    asked: Asked<'_>,
    context: &FileContext<'_>,
    problems: &mut Problems,
) -> Vec<Service<'a>> {
    let project = context.project.as_deref();
    let mut all = Vec::with_capacity(chosen.len());
    for Definition { key, node, .. } in chosen {
        all.push(service(key, node, context, problems));
        if context.note_excess(key.line) {
            return Vec::new();
        }
    }
    add_links(&mut all, problems);
    groups::resolve(&mut all, problems);
    restart::choose_services(&mut all, problems);
    networks::connect(&mut all, &model.networks, project, problems);
    let volumes = mounts::declared(&model.volumes, project, problems);
    for service in &mut all {
        service.labels.extend(service.job.labels.clone());
        add_exposed_port(service);
        // Other projects read them from the job, which lacks `deploy.labels`.
        service.job.labels.extend(
            shared_labels(&service.labels)
                .into_iter()
                .filter(|it| it.0.starts_with("traefik.")),
        );
    }
    let mounted = all.iter().filter_map(|service| service.node.get("volumes"));
    let written = Vec::from_iter(mounted.flat_map(|node| mounts::written_paths(node, context)));
    let mut routers = Routers::new(all.iter().map(|service| &service.labels), &context.budget);
    routers.add_shared(asked.cluster.iter().flat_map(|it| &it.middlewares));
    for service in &mut all {
        let job = &mut service.job;
        job.project.clone_from(&context.project);
        job.image
            .get_or_insert_with(|| build::image_name(project, &service.key.text));
        job.add_constraints(asked.on.map(|on| format!("name={on}")));
        if let Some(node) = service.node.get("volumes") {
            service.local = mounts::mount(job, node, &volumes, &written, context, problems);
        }
        for (kind, definitions) in [
            (Kind::Config, &model.configs),
            (Kind::Secret, &model.secrets),
        ] {
            let secrets = contents::add(kind, job, service.node, definitions, context, problems);
            service.secrets.extend(secrets);
        }
        for text in routers.publish(&service.labels, job) {
            problems.warn(service.key.line, text);
        }
        job.engine
            .take_if(|engine| *engine == RuntimeRequest::default());
        checks::validate(service, problems);
        if let Some(sealing) = &context.sealing {
            sealing.seal(service, problems);
        }
        if context.note_excess(service.key.line) {
            break;
        }
    }
    all
}

/// Adds the Traefik label for a service's port if `expose` names it, which is Traefik's default.
fn add_exposed_port(service: &mut Service<'_>) {
    const PREFIX: &str = "traefik.http.services.";
    let exposed = service.node.get("expose").and_then(|node| texts(node).ok());
    let is_unknown =
        service.job.ports.is_empty() && !service.labels.keys().any(|key| key.starts_with(PREFIX));
    if let (Some([port]), true) = (exposed.as_deref(), is_unknown) {
        let key = format!(
            "{PREFIX}{}.loadbalancer.server.port",
            service.name().replace('.', "-")
        );
        service
            .labels
            .insert(key, port.trim_end_matches("/tcp").to_owned());
    }
}

/// Gives each service the aliases in the `links` of other services.
fn add_links(all: &mut [Service<'_>], problems: &mut Problems) {
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for service in all.iter() {
        names.extend(
            service
                .aliases
                .iter()
                .map(|alias| (alias.clone(), service.name().to_owned())),
        );
    }
    let links: Vec<_> = all.iter_mut().flat_map(|it| take(&mut it.links)).collect();
    let keys = all.iter().map(|it| it.key.text.as_str());
    let positions: HashMap<&str, usize> = keys.zip(0..).collect();
    for link in links {
        // A missing service is reported as a missing dependency.
        let Some(service) = positions.get(&*link.service).map(|at| &mut all[*at]) else {
            continue;
        };
        match names.insert(link.alias.clone(), link.service.clone()) {
            Some(other) if other != link.service => {
                let text = format!(
                    "alias `{}` refers to both `{other}` and `{}`; aliases are shared by all services, so rename one",
                    link.alias, link.service
                );
                problems.refuse(link.line, text);
            }
            _ => service.aliases.push(link.alias),
        }
    }
}

/// Removes the dependencies on services that do not run, and refuses those that are required.
fn remove_absent_dependencies(all: &mut [Service<'_>], absent: &Absent, problems: &mut Problems) {
    let names: BTreeSet<String> = all.iter().map(|it| it.name().to_owned()).collect();
    for service in all {
        service.dependencies.retain(|one| {
            let (name, other) = (&service.key.text, &one.after.name);
            if one.required && !names.contains(other) && !absent.disabled.contains(other) {
                let profile = absent.skipped.get(other);
                let remedy =
                    profile.map(|profile| format!("; enable it with `--profile {profile}`"));
                let remedy = remedy.unwrap_or_default();
                let text = format!(
                    "service `{name}` depends on `{other}`, which is undefined or disabled{remedy}"
                );
                problems.refuse(one.line, text);
            }
            names.contains(other)
        });
    }
}

/// Sorts services so that each follows its dependencies. Returns `None` for a cycle.
fn in_order<'a>(all: Vec<Service<'a>>, problems: &mut Problems) -> Option<Vec<Service<'a>>> {
    let names: Vec<&str> = all.iter().map(Service::name).collect();
    let dependencies: Vec<_> = all.iter().map(|it| it.dependencies.clone()).collect();
    let order = problems.check(order(&names, &dependencies))?;
    let mut all: Vec<_> = all.into_iter().map(Some).collect();
    Some(order.into_iter().filter_map(|at| all[at].take()).collect())
}
