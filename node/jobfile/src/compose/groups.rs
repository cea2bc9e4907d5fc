//! `network_mode: service:NAME`. Services that share a network namespace become one job, named after the service that
//! owns the network. That service must start first, so it is the first sidecar. The last one is the main container.

use std::collections::HashSet;
use std::mem::take;

use serde_json::{Map, Value};
use starling_api::{JobRequest, RestartPolicy, RuntimeRequest, StepRequest};
use starling_sorted::SortedMap;
use starling_spec::Condition;
use starling_spec::group::MAX_STEPS;

use super::depends::Dependency;
use super::problems::Problems;
use super::read::scalar;
use super::restart::has_policy;
use super::service::Service;
use crate::budget::{JOB, size};

/// The dependencies of all services, by the service that they wait for.
type Dependencies = SortedMap<String, Vec<Dependency>>;

/// Replaces each `shared_network` by the name of a service, which becomes a dependency.
pub(super) fn resolve(all: &mut [Service<'_>], problems: &mut Problems) {
    let containers = all.iter().filter_map(|service| {
        let name = scalar(service.node.get("container_name")?).ok()?;
        Some((format!("container:{name}"), service.name().to_owned()))
    });
    let containers: SortedMap<_, _> = containers.collect();
    for service in all {
        let Some(mode) = &mut service.shared_network else {
            continue;
        };
        let line = service.node.get("network_mode").map_or(0, |node| node.line);
        let named = containers.get(mode.as_str()).map(String::as_str);
        if let Some(owner) = mode.strip_prefix("service:").or(named) {
            service.dependencies.push(Dependency::started(line, owner));
            problems.budget.take_each(2, owner.len());
            *mode = owner.to_owned();
        } else {
            let text = format!(
                "`network_mode: {mode}` names no container of this project; add its service, and use `service:NAME`"
            );
            problems.refuse(line, text);
            service.shared_network = None;
        }
    }
}

/// Combines the services that share a network. `all` is in dependency order.
pub(super) fn combine<'a>(all: Vec<Service<'a>>, problems: &mut Problems) -> Vec<Service<'a>> {
    // The position of each service's group.
    let mut positions: SortedMap<String, usize> = SortedMap::new();
    let mut groups: Vec<Vec<Service<'a>>> = Vec::new();
    let mut dependencies = Dependencies::new();
    for one in all.iter().flat_map(|service| &service.dependencies) {
        dependencies
            .entry(one.after.name.clone())
            .or_default()
            .push(one.clone());
    }
    for service in all {
        let owner = service.shared_network.as_ref();
        let known = owner.and_then(|owner| positions.get(owner).copied());
        if let (Some(owner), None) = (owner, known) {
            let text = format!(
                "service `{}` uses the network of `{owner}`, which does not run",
                service.name()
            );
            problems.refuse(service.line("network_mode"), text);
        }
        let at = known.unwrap_or(groups.len());
        positions.insert(service.name().to_owned(), at);
        groups.resize_with(groups.len().max(at + 1), || Vec::with_capacity(1));
        groups[at].push(service);
    }
    let names = |group: &Vec<Service<'_>>| group.iter().map(|it| it.name().to_owned()).collect();
    let names: Vec<Vec<String>> = groups.iter().map(names).collect();
    let jobs = groups
        .into_iter()
        .filter_map(|group| one_job(group, &dependencies, problems));
    let mut all: Vec<_> = jobs.collect();
    for service in &mut all {
        let own = &service.key.text;
        service.dependencies.retain_mut(|one| {
            let group = positions.get(&one.after.name).map(|at| &names[*at][..]);
            if let Some([owner, .., main]) = group {
                // The main container starts after the sidecars that others wait for are healthy.
                if one.after.name != *main {
                    one.after.condition = Condition::Started;
                }
                one.after.name.clone_from(owner);
            }
            one.after.name != *own
        });
    }
    all
}

/// Combines the members of a group.
fn one_job<'a>(
    mut group: Vec<Service<'a>>,
    dependencies: &Dependencies,
    problems: &mut Problems,
) -> Option<Service<'a>> {
    if group.len() < 2 {
        return group.pop();
    }
    if group.len() > MAX_STEPS + 1 {
        let text = format!(
            "{} services use the network of `{}` (maximum {MAX_STEPS}); connect them through `networks`",
            group.len() - 1,
            group[0].name()
        );
        problems.refuse(group[0].key.line, text);
        return None;
    }
    // Each member is copied to a step and to JSON values.
    if !group
        .iter()
        .all(|it| problems.budget.take(JOB + 4 * size(&it.job)))
    {
        return None;
    }
    for member in &group[1..] {
        check_member(member, group[0].name(), problems);
    }
    share_restart_and_grace(&mut group, problems);
    let (mut shared, mut sidecars) = (Map::new(), Vec::new());
    let (owner, last) = (group[0].name().to_owned(), group.len() - 1);
    let mut network = RuntimeRequest::default();
    for (at, member) in group.iter_mut().enumerate() {
        let name = member.name().to_owned();
        let engine = member.job.engine.get_or_insert_default();
        if at == 0 || at == last {
            swap_network_options(engine, &mut network);
        }
        member
            .job
            .engine
            .take_if(|it| *it == RuntimeRequest::default());
        member.job.name = Some(owner.clone());
        let mut step = StepRequest::from_job(&name, member.job.clone());
        let mut keys = object(&member.job);
        if at < last {
            let own = object(&step);
            keys.retain(|key, _| key == "name" || !own.contains_key(key));
            let awaited = |condition| {
                let mut all = dependencies.get(&name).into_iter().flatten();
                all.find(|one| one.after.condition == condition)
            };
            step.wait = awaited(Condition::Healthy).is_none().then_some(false);
            let role = format!("`{name}` is a sidecar of the job `{owner}`");
            if let Some(one) = awaited(Condition::Succeeded) {
                problems.refuse(
                    one.line,
                    format!("{role} and never completes; use another `condition`"),
                );
            }
            if keys.contains_key("resources") {
                let text =
                    format!("{role} and cannot reserve devices; use `count: all` or `device_ids`");
                problems.refuse(member.line("deploy"), text);
            }
            sidecars.push(step);
            for secret in &mut member.secrets {
                secret.step.clone_from(&name);
            }
        }
        for key in unite(&mut shared, keys) {
            let text = format!(
                "`{name}` and `{owner}` share a network and form one job, so their `{key}` must be the same"
            );
            problems.refuse(member.key.line, text);
        }
    }
    let text = format!(
        "`{owner}` and the services that use its network form the job `{owner}`; `{}` is its main container, and the \
         others are sidecars",
        group[last].name()
    );
    let mut members = group.into_iter();
    let mut first = members.next()?;
    problems.warn(first.key.line, text);
    let mut previous = owner;
    for member in members {
        let name = std::mem::replace(&mut previous, member.name().to_owned());
        let build = std::mem::replace(&mut first.build, member.build);
        first
            .sidecar_builds
            .extend(build.map(|build| (name, build)));
        first.local = first.local.or(member.local);
        first.dependencies.extend(member.dependencies);
        first.secrets.extend(member.secrets);
    }
    match serde_json::from_value(Value::Object(shared)) {
        Ok(job) => first.job = JobRequest { sidecars, ..job },
        Err(error) => problems.refuse(first.key.line, error.to_string()),
    }
    Some(first)
}

/// Refuses the keys that only the owner of a network may have.
fn check_member(member: &Service<'_>, owner: &str, problems: &mut Problems) {
    for key in [
        "ports",
        "networks",
        "hostname",
        "dns",
        "dns_search",
        "dns_opt",
    ] {
        if member.node.get(key).is_some() {
            let text =
                format!("`{key}` conflicts with `network_mode`; move it to the service `{owner}`");
            problems.refuse(member.line(key), text);
        }
    }
}

/// Gives all members the longest grace period and the restart policy that restarts most often.
fn share_restart_and_grace(group: &mut [Service<'_>], problems: &mut Problems) {
    let policies = group.iter().map(|it| (it.job.restart, it.job.attempts));
    let rank = |(restart, attempts): &(Option<RestartPolicy>, Option<u32>)| {
        (
            *restart == Some(RestartPolicy::Always),
            restart.is_some(),
            attempts.unwrap_or(u32::MAX),
        )
    };
    let policy = policies.max_by_key(rank).unwrap_or_default();
    let is_always = policy.0 == Some(RestartPolicy::Always);
    let main = group.last().filter(|_| !is_always);
    let service = main.and_then(|main| main.job.service);
    let graces = group.iter_mut().filter_map(|it| take(&mut it.job.grace));
    let grace = graces.max_by_key(|it| it.long_millis("grace").unwrap_or_default());
    for member in group {
        let text = format!(
            "service `{}` shares a network, and so a job, with a service that has another restart policy",
            member.name()
        );
        if member.job.restart.is_none() && policy.0.is_some() && has_policy(member) {
            problems.refuse(
                member.line("restart"),
                format!("{text}; give them the same one"),
            );
        } else if (member.job.restart, member.job.attempts) != policy {
            problems.warn(
                member.line("restart"),
                format!("{text}; that policy applies to both"),
            );
        }
        (member.job.restart, member.job.attempts) = policy;
        member.job.service = service;
        member.job.grace.clone_from(&grace);
    }
}

/// Exchanges the runtime options that belong to a network namespace.
const fn swap_network_options(one: &mut RuntimeRequest, other: &mut RuntimeRequest) {
    use std::mem::swap;
    swap(&mut one.no_network, &mut other.no_network);
    swap(&mut one.external_networks, &mut other.external_networks);
    swap(&mut one.internal_networks, &mut other.internal_networks);
    swap(&mut one.network_options, &mut other.network_options);
    swap(&mut one.dns, &mut other.dns);
    swap(&mut one.dns_search, &mut other.dns_search);
    swap(&mut one.dns_options, &mut other.dns_options);
}

fn object(value: &impl serde::Serialize) -> Map<String, Value> {
    match serde_json::to_value(value) {
        Ok(Value::Object(keys)) => keys,
        _ => Map::new(),
    }
}

/// Adds `more` to `all`, uniting lists and maps. Returns the keys whose values conflict.
fn unite(all: &mut Map<String, Value>, more: Map<String, Value>) -> Vec<String> {
    let mut conflicts = Vec::new();
    for (key, value) in more {
        let agrees = match (all.entry(&key).or_insert_with(|| value.clone()), value) {
            (Value::Array(known), Value::Array(mut more)) => {
                let present: HashSet<&Value> = known.iter().collect();
                more.retain(|item| !present.contains(item));
                known.append(&mut more);
                true
            }
            (Value::Object(known), Value::Object(more)) => unite(known, more).is_empty(),
            (known, value) => *known == value,
        };
        conflicts.extend((!agrees).then_some(key));
    }
    conflicts
}
