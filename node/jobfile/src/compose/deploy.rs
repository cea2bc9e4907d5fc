//! A service's `deploy` section: replicas, placement, resources and restart policy.

use starling_api::{DeviceRequest, JobRequest, Quantity};

use super::problems::Problems;
use super::read::{items, labels, limit, memory, number, options, pairs, scalar, texts, unknown};
use super::restart::restart_policy;
use super::service::Service;
use super::update::update_config;
use super::yaml::{Fault, Node};

pub(super) fn deploy(service: &mut Service<'_>, node: &Node, problems: &mut Problems) {
    let job = &mut service.job;
    problems.section(node, "deploy", |key, node, problems| {
        match key {
            "replicas" => job.count = number(node)?,
            "mode" => service.each_node = mode(node)?,
            "resources" => problems.section(node, "deploy.resources", |key, node, problems| {
                match key {
                    "limits" => limits(job, node, problems),
                    "reservations" => reservations(job, node, problems),
                    _ => return Ok(false),
                }
                Ok(true)
            }),
            "restart_policy" => restart_policy(job, node, problems),
            "update_config" => update_config(job, node, problems),
            "placement" => placement(job, node, problems),
            "labels" => {
                service.labels = labels(node)?.into_iter().collect();
                if !service.labels.keys().all(|key| key.starts_with("traefik.")) {
                    let text = "`deploy.labels` has no effect except for Traefik labels; use `labels` to label containers";
                    problems.warn(node.line, text);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    });
    if service.each_node && job.count != 1 {
        let text = "`deploy.mode: global` runs one task on each node; remove `replicas`";
        problems.refuse(node.line, text);
    }
}

/// Returns whether the mode is `global` (one task on each node).
fn mode(node: &Node) -> Result<bool, Fault> {
    match scalar(node)?.as_str() {
        "replicated" => Ok(false),
        "global" => Ok(true),
        other => Err(Fault::new(
            node.line,
            format!("`deploy.mode: {other}` is not supported; use `replicated` or `global`"),
        )),
    }
}

fn limits(job: &mut JobRequest, node: &Node, problems: &mut Problems) {
    problems.section(node, "deploy.resources.limits", |key, node, _| {
        match key {
            "cpus" => job.cpu = cpus(node)?,
            "memory" => job.memory = memory(node)?,
            "pids" => job.pids = limit(node)?,
            _ => return Ok(false),
        }
        Ok(true)
    });
}

/// Parses a CPU limit. Zero means unlimited.
pub(super) fn cpus(node: &Node) -> Result<Option<Quantity>, Fault> {
    let text = scalar(node)?;
    let is_zero = text.trim().parse::<f64>().is_ok_and(|cpus| cpus == 0.0);
    Ok((!is_zero).then_some(Quantity::Text(text)))
}

fn reservations(job: &mut JobRequest, node: &Node, problems: &mut Problems) {
    problems.section(
        node,
        "deploy.resources.reservations",
        |key, node, problems| {
            let path = format!("deploy.resources.reservations.{key}");
            match key {
                "cpus" => job.request.get_or_insert_default().cpu = cpus(node)?,
                "memory" => job.request.get_or_insert_default().memory = memory(node)?,
                "devices" => {
                    for device in devices(node, &path, problems)? {
                        match gpu_count(&device).filter(|_| !job.resources.contains_key("gpu")) {
                            Some(count) => drop(job.resources.insert("gpu".to_owned(), count)),
                            None => job
                                .engine
                                .get_or_insert_default()
                                .device_requests
                                .push(device),
                        }
                    }
                }
                "generic_resources" => generic_resources(job, node, &path)?,
                _ => return Ok(false),
            }
            Ok(true)
        },
    );
}

/// The number of GPUs that a request reserves. Requests for all or for specific devices go to the container runtime.
fn gpu_count(device: &DeviceRequest) -> Option<Quantity> {
    let is_gpu = device.capabilities == ["gpu"]
        && device
            .driver
            .as_deref()
            .is_none_or(|driver| driver == "nvidia");
    let count = device
        .count
        .filter(|count| is_gpu && *count > 0 && device.ids.is_empty());
    count.map(|count| Quantity::Number(count.into()))
}

/// Parses `generic_resources` into named resources.
fn generic_resources(job: &mut JobRequest, node: &Node, path: &str) -> Result<(), Fault> {
    for entry in items(node, "`generic_resources`")? {
        for (key, node) in options(entry, "a resource")? {
            if key.text != "discrete_resource_spec" {
                return Err(unknown(key, node, &format!("{path}.{}", key.text)));
            }
            let (mut kind, mut value) = (None, None);
            for (key, node) in options(node, "`discrete_resource_spec`")? {
                match key.text.as_str() {
                    "kind" => kind = Some(scalar(node)?.to_ascii_lowercase().replace('_', "-")),
                    "value" => value = Some(scalar(node)?),
                    other => return Err(unknown(key, node, &format!("{path}.{other}"))),
                }
            }
            let missing = || Fault::new(node.line, "a resource needs `kind` and `value`");
            let (kind, value) = kind.zip(value).ok_or_else(missing)?;
            let name = if kind == "nvidia-gpu" {
                "gpu".to_owned()
            } else {
                kind
            };
            job.resources.insert(name, value.into());
        }
    }
    Ok(())
}

/// Parses requests for devices that a container runtime driver provides, such as GPUs.
pub(super) fn devices(
    node: &Node,
    path: &str,
    problems: &mut Problems,
) -> Result<Vec<DeviceRequest>, Fault> {
    let mut all = Vec::new();
    for node in items(node, &format!("`{path}`"))? {
        let mut asked = DeviceRequest::default();
        problems.section(node, path, |key, node, _| {
            match key {
                "driver" => asked.driver = Some(scalar(node)?),
                "count" if ["all", "-1"].contains(&scalar(node)?.as_str()) => {
                    asked.count = Some(-1)
                }
                "count" => asked.count = i32::try_from(number(node)?).ok(),
                "device_ids" => asked.ids = texts(node)?,
                "capabilities" => asked.capabilities = texts(node)?,
                "options" if pairs(node, |_, _| None)?.is_empty() => {}
                _ => return Ok(false),
            }
            Ok(true)
        });
        if asked.capabilities.is_empty() {
            asked.capabilities.push("gpu".to_owned());
        }
        if asked.ids.is_empty() {
            // Default to all devices, as the container runtime does.
            asked.count.get_or_insert(-1);
        }
        all.push(asked);
    }
    Ok(all)
}

fn placement(job: &mut JobRequest, node: &Node, problems: &mut Problems) {
    problems.section(node, "deploy.placement", |key, node, problems| {
        match key {
            "constraints" => {
                for node in super::merge::one_or_more(node) {
                    let text = scalar(node)?;
                    match constraint(&text) {
                        Ok(Some(constraint)) => job.add_constraints([constraint]),
                        Ok(None) => problems.warn(node.line, format!(
                            "`{text}` has no effect: Swarm's roles have no counterpart; to choose nodes, use node.hostname or node.labels.NAME"
                        )),
                        Err(problem) => problems.refuse(node.line, problem),
                    }
                }
            }
            "preferences" => preferences(job, node, problems)?,
            "max_replicas_per_node" => match number(node)? {
                0 => {}
                1 => job.apart.extend(job.name.clone()),
                other => {
                    let text = format!(
                        "`max_replicas_per_node: {other}` is not supported; use 1, or remove it"
                    );
                    return Err(Fault::new(node.line, text));
                }
            },
            _ => return Ok(false),
        }
        Ok(true)
    });
}

/// Parses `preferences`. The first label becomes `spread`.
fn preferences(job: &mut JobRequest, node: &Node, problems: &mut Problems) -> Result<(), Fault> {
    for entry in items(node, "`preferences`")? {
        problems.section(
            entry,
            "deploy.placement.preferences",
            |key, node, problems| {
                let problem = match label(&scalar(node)?) {
                    _ if key != "spread" => return Ok(false),
                    Ok(label) if job.spread.is_none() => {
                        job.spread = Some(label.to_owned());
                        return Ok(true);
                    }
                    Ok(_) => "tasks are spread over one label only".to_owned(),
                    Err(problem) => problem,
                };
                let text = format!(
                    "this entry of `deploy.placement.preferences` has no effect: {problem}"
                );
                problems.warn(node.line, text);
                Ok(true)
            },
        );
    }
    Ok(())
}

/// Converts a Swarm node attribute into the key of a node label.
fn label(attribute: &str) -> Result<&str, String> {
    match attribute {
        "node.hostname" => Ok("name"),
        "node.platform.os" => Ok("os"),
        "node.platform.arch" => Ok("arch"),
        _ => attribute.strip_prefix("node.labels.").ok_or_else(|| {
            format!(
                "`{attribute}` is not a supported node attribute; use node.hostname, node.platform.os, \
                 node.platform.arch or node.labels.NAME"
            )
        }),
    }
}

/// Converts a Swarm constraint into a constraint on node labels, which include `name`, `arch` and `os`. Returns
/// `None` for `node.role`, because every node is both a manager and a worker.
fn constraint(text: &str) -> Result<Option<String>, String> {
    let (key, equal, value) = if let Some((key, value)) = text.split_once("==") {
        (key, "=", value)
    } else if let Some((key, value)) = text.split_once("!=") {
        (key, "!=", value)
    } else {
        return Err(format!("`{text}`: expected KEY == VALUE or KEY != VALUE"));
    };
    if key.trim() == "node.role" {
        return Ok(None);
    }
    let (label, value) = (label(key.trim())?, value.trim());
    let value = if label == "arch" {
        architecture(value)
    } else {
        value
    };
    Ok(Some(format!("{label}{equal}{value}")))
}

/// Converts a Docker architecture name into the name that nodes report.
pub(crate) fn architecture(word: &str) -> &str {
    match word {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "386" => "x86",
        other => other,
    }
}
