//! Checks of parsed services: the daemon's validation, and warnings about differences from one machine.

use std::collections::HashMap;

use starling_api::JobRequest;
use starling_request::spec_from_request;
use starling_sorted::SortedSet;

use super::names::{self, gathered};
use super::problems::Problems;
use super::read::Warnings;
use super::service::Service;
use super::yaml::Fault;
use crate::budget::{Budget, VALUE, size};
use crate::validation::checkable;

/// Replaces an invalid image name while the other fields are validated.
const VALID_IMAGE: &str = "image";
/// Words of programs whose members register each other under the source addresses of their connections.
const ADDRESS_USERS: [&str; 4] = ["-sentinel", "/sentinel", "cluster-enabled", "redis-cluster"];
/// The steps that one more validation of an empty job takes.
const REPEAT_STEPS: usize = 500;

/// Applies the daemon's validation here, where the line is known.
pub(super) fn validate(service: &mut Service<'_>, problems: &mut Problems) {
    if !problems.budget.holds() {
        return;
    }
    let mut job = match checkable(&mut service.job) {
        Ok(job) => job,
        Err(text) => {
            return problems.refuse(
                service.key.line,
                format!("service `{}`: {text}", service.name()),
            );
        }
    };
    while let Err(error) = spec_from_request(job.clone()) {
        let field = error.field.as_deref().unwrap_or_default();
        problems.refuse(
            line_of(service, field),
            format!("service `{}`: {error}", service.name()),
        );
        // The validation stops at the first error, so repeat it without that field.
        problems.budget.work(REPEAT_STEPS + size(&job) / 8);
        match without(&job, field).filter(|_| problems.budget.holds()) {
            Some(rest) => job = rest,
            None => break,
        }
    }
}

/// Returns the job without a field, unless other fields depend on it.
fn without(job: &JobRequest, field: &str) -> Option<JobRequest> {
    let mut value = serde_json::to_value(job).ok()?;
    let mut parts = field.split(['.', '[']);
    let removed = match parts.next()? {
        "image" if value["image"] != VALID_IMAGE => {
            Some(std::mem::replace(&mut value["image"], VALID_IMAGE.into()))
        }
        "image" | "count" | "restart" | "networks" => None,
        "engine" => value
            .get_mut("engine")?
            .as_object_mut()?
            .remove(parts.next()?),
        field => value.as_object_mut()?.remove(field),
    };
    removed.and_then(|_| serde_json::from_value(value).ok())
}

/// Returns the line of the key that produced a job field, or else the line of the service.
fn line_of(service: &Service<'_>, field: &str) -> usize {
    let field = field.strip_prefix("engine.").unwrap_or(field);
    let names: &[&str] = match field.split('.').next().unwrap_or_default() {
        "dir" => &["working_dir"],
        "env" => &["environment", "env_file"],
        "grace" => &["stop_grace_period"],
        "memory" => &["mem_limit", "deploy"],
        "cpu" => &["cpus", "deploy"],
        "request" => &["mem_reservation", "deploy"],
        "resources" | "spread" | "apart" => &["deploy"],
        "pids" => &["pids_limit", "deploy"],
        "count" => &["deploy", "scale"],
        "constraints" => &["deploy", "platform"],
        "attempts" => &["restart", "deploy"],
        "health" => &["healthcheck"],
        "tmpfs" => &["tmpfs", "volumes"],
        "networks" => &["networks", "container_name"],
        "no_new_privileges" => &["security_opt"],
        "groups" => &["group_add"],
        "security" => &["security_opt"],
        "dns_options" => &["dns_opt"],
        "memory_swap" => &["memswap_limit"],
        "address" => &["x-address"],
        "partition" => &["x-partition"],
        "service" => &["x-service"],
        "update" => &["x-update", "deploy"],
        "publish" => &["x-publish", "labels"],
        "routes" => &["x-routes", "labels"],
        "own_volumes" => &["volumes"],
        "network_options" => &["networks"],
        "device_requests" => &["gpus", "deploy"],
        other => &[other][..],
    };
    let job_key = field.split(['.', '[']).next().unwrap_or_default();
    let direct = service
        .node
        .get("x-starling")
        .and_then(|section| section.get(job_key));
    let found = direct.or_else(|| names.iter().find_map(|name| service.node.get(name)));
    found.map_or(service.key.line, |node| node.line)
}

/// Warns about services that behave differently on a cluster.
pub(super) fn warn(all: &[Service<'_>], problems: &mut Problems) {
    let references = references(all, &problems.budget);
    warn_of_hosts(&references, problems);
    warn_of_names(all, &references, problems);
    warn_of_volumes(all, &mut problems.warnings);
    warn_of_gpus(all, &mut problems.warnings);
    all.iter().for_each(|it| warn_of_behaviour(it, problems));
}

/// Warns about a service whose container is treated differently than under Compose.
fn warn_of_behaviour(service: &Service<'_>, problems: &mut Problems) {
    let job = &service.job;
    let is_checked = job
        .health
        .as_ref()
        .is_some_and(|it| it.test.first().is_none_or(|kind| kind != "NONE"));
    // Swarm stops such a container too.
    if is_checked && service.node.get("deploy").is_none() {
        problems.warn(service.line("healthcheck"), "`healthcheck` stops a container that fails it, and its `restart` policy applies; Compose only marks it");
    }
    let mut words = job
        .image
        .iter()
        .chain(&job.command)
        .chain(job.entrypoint.iter().flatten());
    if words.any(|it| ADDRESS_USERS.iter().any(|word| it.contains(word))) {
        problems.warn(service.key.line, "this `command` or `image` identifies peers by address, but connections by name come from the network's gateway; let each member announce its name, see `starling docs reference/limits`");
    }
}

/// A service, another one that it appears to refer to by name, and the place of that name.
type Reference<'a> = (&'a Service<'a>, &'a Service<'a>, String);

fn references<'a>(all: &'a [Service<'a>], budget: &Budget) -> Vec<Reference<'a>> {
    let mut named: HashMap<&str, Vec<(usize, usize)>> = HashMap::new();
    for (at, service) in all.iter().enumerate() {
        for (index, alias) in service.aliases.iter().enumerate() {
            named.entry(alias).or_default().push((at, index));
        }
    }
    let mut references = Vec::new();
    for (own, service) in all.iter().enumerate() {
        let words: SortedSet<&str> = names::possible_hosts(&service.job).collect();
        let candidates = words.iter().filter_map(|word| named.get(word)).flatten();
        let candidates: SortedSet<_> = candidates.filter(|(at, _)| *at != own).collect();
        let job = &service.job;
        let steps = size(&(&job.env, &job.entrypoint, &job.command)) / (VALUE / 2);
        let mut found = None;
        for &(at, index) in candidates {
            if !budget.work(1 + steps) {
                return Vec::new();
            }
            if found != Some(at)
                && let Some(place) = names::mentions(job, &all[at].aliases[index])
            {
                budget.take_each(1, place.len());
                found = Some(at);
                references.push((service, &all[at], place));
            }
        }
    }
    references
}

/// Warns about replicas that a shared volume confines to one node.
fn warn_of_volumes(all: &[Service<'_>], warnings: &mut Warnings) {
    for service @ Service { key, .. } in all.iter().filter(|service| !service.each_node) {
        let text = gathered(&service.job);
        let text = text.map(|text| format!("service `{}`: {text}", key.text));
        warnings.extend(text.map(|text| Fault::new(key.line, text)));
    }
}

/// Warns about services that would share a GPU under Compose, but each reserve their own.
fn warn_of_gpus(all: &[Service<'_>], warnings: &mut Warnings) {
    let mut users = all
        .iter()
        .filter(|service| service.job.resources.contains_key("gpu"));
    if let (Some(first), Some(second)) = (users.next(), users.next()) {
        let text = format!(
            "`{}` and `{}` each reserve their own GPU; to share one, use `count: all` or `device_ids`",
            first.name(),
            second.name()
        );
        warnings.push(Fault::new(second.key.line, text));
    }
}

/// Warns when a service refers to another by name and either uses the host network, where service names do not resolve.
fn warn_of_hosts(references: &[Reference<'_>], problems: &mut Problems) {
    let on_host = |service: &Service<'_>| service.job.host_network == Some(true);
    for (service, referenced, place) in references {
        let remedy = match (on_host(service), on_host(referenced)) {
            (true, _) => "publish a port of the other service and connect to `localhost`",
            (_, true) => "add `extra_hosts: [\"NAME:host-gateway\"]`",
            _ => continue,
        };
        let text = format!(
            "`{}` refers to `{}` ({place}) but cannot resolve that name, because one of them uses the \
             host network; {remedy}",
            service.name(),
            referenced.name()
        );
        problems.warn(service.key.line, text);
    }
}

/// Warns when services that may run on different nodes appear to refer to each other by name. These warnings apply only
/// to clusters without cross-node name resolution.
fn warn_of_names(all: &[Service<'_>], references: &[Reference<'_>], problems: &mut Problems) {
    if all.len() < 2 || names::are_together(all.iter().map(|service| &service.job)) {
        return;
    }
    let remedy = "pin both to one node with `--on NODE` or a node.hostname constraint, or publish a \
                  port and use the address of a node that runs the service";
    let mut has_warned = false;
    for (service, referenced, place) in references {
        if !names::are_together([&service.job, &referenced.job]) {
            has_warned = true;
            let text = format!(
                "`{}` refers to `{}` ({place}), but that name resolves on the same node only: {remedy}",
                service.name(),
                referenced.name()
            );
            problems.add_warning(Fault::same_node_warning(service.key.line, text));
        }
    }
    if let (false, [_, second, ..]) = (has_warned, all) {
        let text = format!("service names resolve on the same node only: {remedy}");
        problems.add_warning(Fault::same_node_warning(second.key.line, text));
    }
}
