//! Converts one Compose service into a job.

use std::collections::BTreeMap;
use std::path::Path;

use starling_api::{JobRequest, PullPolicy, RuntimeRequest};
use starling_sorted::SortedMap;
use starling_spec::Port;
use starling_spec::options::ContainerOptions;
use starling_spec::runtime::is_host;

use super::build::{build, is_remote};
use super::context::FileContext;
use super::depends::{Dependency, depends_on};
use super::deploy::{architecture, cpus, deploy, devices};
use super::health::healthcheck;
use super::hooks::hooks;
use super::merge::one_or_more;
use super::ports::{exposed, ports};
use super::problems::Problems;
use super::read::{
    boolean, bytes, command, limit, map, memory, number, options, pairs, scalar, span, texts,
    unknown,
};
use super::restart::restart;
use super::yaml::{Fault, Key, Node, Value};
use super::{environment, security, sizing, templates};
use crate::desired_jobs::{Build, InlineSecret};

/// Default for `stop_grace_period`.
const DEFAULT_GRACE_PERIOD: &str = "10s";

/// A parsed service.
pub(super) struct Service<'a> {
    pub(super) key: &'a Key,
    pub(super) node: &'a Node,
    pub(super) job: JobRequest,
    /// They become labels of the job once those have been read.
    pub(super) options: ContainerOptions,
    pub(super) dependencies: Vec<Dependency>,
    /// Aliases that `links` gives to other services.
    pub(super) links: Vec<Link>,
    /// Whether the service runs one task on each node.
    pub(super) each_node: bool,
    /// Labels from `deploy.labels`, which are not set on containers.
    pub(super) labels: BTreeMap<String, String>,
    /// Line and path of the first bind mount that is relative to the client's file system.
    pub(super) local: Option<(usize, String)>,
    /// Network aliases of the service.
    pub(super) aliases: Vec<String>,
    /// The `network_mode`, if it names another service or its container.
    pub(super) shared_network: Option<String>,
    /// Build settings. Without them, `image` is required.
    pub(super) build: Option<Build>,
    /// Build settings of the sidecars, by name.
    pub(super) sidecar_builds: SortedMap<String, Build>,
    /// The files of the job that are secret.
    pub(super) secrets: Vec<InlineSecret>,
    /// Whether to build the image even if it already exists.
    always_built: bool,
}

/// An alias by which one service refers to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) line: usize,
    pub(super) service: String,
    pub(super) alias: String,
}

impl Service<'_> {
    pub(super) fn name(&self) -> &str {
        &self.key.text
    }

    /// Returns the line of a key, or else the line of the service.
    pub(super) fn line(&self, key: &str) -> usize {
        self.node.get(key).map_or(self.key.line, |node| node.line)
    }

    fn options(&mut self) -> &mut RuntimeRequest {
        self.job.engine.get_or_insert_default()
    }
}

/// Parses the keys of a service that do not refer to top-level entries.
pub(super) fn service<'a>(
    name: &'a Key,
    node: &'a Node,
    file_context: &FileContext<'_>,
    problems: &mut Problems,
) -> Service<'a> {
    let mut service = Service {
        key: name,
        node,
        job: JobRequest::new([""; 0]),
        options: ContainerOptions::default(),
        dependencies: Vec::new(),
        links: Vec::new(),
        each_node: false,
        labels: BTreeMap::new(),
        local: None,
        aliases: vec![name.text.clone()],
        shared_network: None,
        build: None,
        sidecar_builds: SortedMap::new(),
        secrets: Vec::new(),
        always_built: false,
    };
    service.job.name = Some(name.text.clone());
    service.job.grace = Some(DEFAULT_GRACE_PERIOD.into());
    for (key, node) in problems.check(map(node, "a service")).unwrap_or_default() {
        // An empty `entrypoint` is significant: it clears the image's entrypoint.
        if node.value == Value::Null || (node.is_empty() && key.text != "entrypoint") {
            continue;
        }
        let is_implemented = field(&mut service, &key.text, node, file_context, problems);
        if is_implemented.is_err() && problems.ignored.contains(&key.text) {
            continue;
        }
        if problems.check(is_implemented) == Some(false) {
            problems.unimplemented(key, node, &key.text);
        }
    }
    // `deploy` overrides keys such as `restart` and `scale`.
    if let Some(node) = node.get("deploy") {
        deploy(&mut service, node, problems);
    }
    sizing::apply(&mut service.job, node, problems);
    let variables = environment::variables(node, file_context, problems);
    service.job.env = variables.pairs;
    if let Some(path) = variables.absent_file {
        problems
            .absent_env_files
            .insert(service.name().to_owned(), path);
    }
    service.job.labels = environment::labels(node, file_context, problems);
    super::job_keys::apply(&mut service, problems);
    templates::apply(&mut service, problems);
    finish(&mut service, file_context, problems);
    // Labels that the file sets itself, as an exported job has them, remain.
    let mut options = BTreeMap::new();
    service.options.write(&mut options);
    service.job.labels.append(&mut options);
    service
}

/// Applies the rules that involve several keys.
fn finish(service: &mut Service<'_>, file_context: &FileContext<'_>, problems: &mut Problems) {
    let name = service.key;
    let job = &mut service.job;
    match (&job.image, &mut service.build) {
        (None, None)
            if service
                .node
                .get("image")
                .or_else(|| service.node.get("build"))
                .is_none() =>
        {
            let text = format!("service `{}` has neither `image` nor `build`", name.text);
            problems.refuse(name.line, text);
        }
        (Some(image), Some(build)) => {
            build.is_named = true;
            build.only_if_missing = !service.always_built;
            let obstacle = if file_context.sealing.is_some() && build.only_if_missing {
                Some("a followed project builds nothing".to_owned())
            } else if !is_remote(&build.context) && !Path::new(&build.context).exists() {
                Some(format!("{} does not exist", build.context))
            } else {
                None
            };
            if let Some(obstacle) = obstacle {
                let text = format!("`build` has no effect: {obstacle}; using the image {image}");
                problems.warn(name.line, text);
                service.build = None;
            }
        }
        _ => {}
    }
    if job.entrypoint.as_ref().is_some_and(Vec::is_empty) {
        // The image's entrypoint is cleared, so the command's first word is the program.
        if job.command.is_empty() {
            let text = "`entrypoint` is empty and `command` is not set; set one of them";
            problems.refuse(name.line, text);
            job.entrypoint = None;
        } else {
            job.entrypoint = Some(vec![job.command.remove(0)]);
        }
    }
    if job.host_network == Some(true) && !job.ports.is_empty() {
        let text = "`ports` has no effect with `network_mode: host`: the service listens directly on the node";
        problems.warn(name.line, text);
        job.ports.clear();
    }
    if let Some(engine) = job.engine.as_mut().filter(|_| job.memory.is_none()) {
        // A swap limit requires a memory limit.
        engine.memory_swap = None;
    }
    // Docker resolves it too.
    let hostname = job
        .hostname
        .as_ref()
        .filter(|it| is_host(it) && !service.aliases.contains(it));
    service.aliases.extend(hostname.cloned());
    if !service.options.pre_stop.is_empty() && service.node.get("stop_grace_period").is_none() {
        problems.warn(name.line, "`pre_stop` counts towards `stop_grace_period`, which is 10s; set that to the time of both");
    }
    let replicas = job.max_count.unwrap_or(job.count);
    let is_fixed = |port: &&String| port.parse::<Port>().is_ok_and(|port| port.host != 0);
    if replicas > 1
        && let Some(port) = job.ports.iter().find(is_fixed)
    {
        let text = format!(
            "port {port} can be bound by one task per node, so {replicas} replicas need as many nodes"
        );
        problems.warn(name.line, text);
    }
    crate::reservation::clamp(job, name.line, &mut problems.warnings);
}

/// Parses a key of a service. Returns `false` for an unsupported key.
fn field(
    service: &mut Service<'_>,
    key: &str,
    node: &Node,
    file_context: &FileContext<'_>,
    problems: &mut Problems,
) -> Result<bool, Fault> {
    let job = &mut service.job;
    match key {
        "image" => job.image = Some(scalar(node)?),
        "build" => service.build = Some(build(node, service.key.line, file_context, problems)?),
        "command" => job.command = command(node)?,
        "entrypoint" => job.entrypoint = Some(command(node)?),
        "user" => job.user = Some(scalar(node)?),
        "working_dir" => job.dir = Some(scalar(node)?),
        "read_only" => job.read_only = Some(boolean(node)?),
        "ports" => job.ports = ports(node, problems)?,
        "tmpfs" => job.tmpfs.extend(texts(node)?),
        "restart" => (job.restart, job.attempts) = restart(node)?,
        "pull_policy" if scalar(node)? == "build" => service.always_built = true,
        "pull_policy" => job.pull = Some(pull_policy(node, problems)?),
        "stop_grace_period" => job.grace = Some(span(node)?),
        "stop_signal" => job.stop_signal = Some(scalar(node)?),
        "cpus" => job.cpu = cpus(node)?,
        "mem_limit" => job.memory = memory(node)?,
        "mem_reservation" => job.request.get_or_insert_default().memory = memory(node)?,
        "pids_limit" => job.pids = limit(node)?,
        "shm_size" => job.shm_size = memory(node)?,
        "scale" => job.count = number(node)?,
        "depends_on" => service.dependencies.extend(depends_on(node, problems)?),
        "links" => links(service, node)?,
        "healthcheck" => job.health = Some(healthcheck(node, problems)),
        "cap_add" => job.cap_add = texts(node)?,
        "cap_drop" => job.cap_drop = texts(node)?,
        "security_opt" => security::options(job, node)?,
        "hostname" => job.hostname = Some(scalar(node)?),
        "domainname" => service.options.domain = scalar(node)?,
        "expose" => service.options.expose.extend(exposed(node, problems)?),
        "post_start" => service.options.post_start = hooks(node, key, problems)?,
        "pre_stop" => service.options.pre_stop = hooks(node, key, problems)?,
        "x-share-middlewares" => service.options.shared_middlewares.extend(texts(node)?),
        // These drivers only store the output on the node.
        "logging" => {
            let driver = node.get("driver").map(scalar).transpose()?;
            return Ok(driver.is_none_or(|it| ["json-file", "local"].contains(&&*it)));
        }
        "extra_hosts" => job.extra_hosts = extra_hosts(node)?,
        "init" => job.init = Some(boolean(node)?),
        "network_mode" => match scalar(node)?.as_str() {
            "bridge" | "default" => {}
            "host" => job.host_network = Some(true),
            "none" => service.options().no_network = Some(true),
            other if other.starts_with("service:") || other.starts_with("container:") => {
                service.shared_network = Some(other.to_owned());
            }
            other => {
                return Err(unsupported(
                    key,
                    other,
                    node,
                    "host, none, bridge or service:NAME",
                ));
            }
        },
        "pid" => match scalar(node)?.as_str() {
            "host" => job.host_pid = Some(true),
            other => return Err(unsupported(key, other, node, "host")),
        },
        "privileged" => job.privileged = boolean(node)?.then_some(true),
        "devices" => job.devices = host_devices(node, problems)?,
        "group_add" => job.groups = texts(node)?,
        "sysctls" => job.sysctls = pairs(node, |_, _| None)?.into_iter().collect(),
        "platform" => job.add_constraints(platform(node)?),
        "container_name" => {
            service.aliases.push(scalar(node)?);
            let text = "`container_name` only sets a network alias: containers are named PROJECT-SERVICE-NUMBER";
            problems.warn(node.line, text);
        }
        "x-address" => {
            // One more than the maximum, which the job's validation reports.
            for text in texts(node)?
                .iter()
                .take(starling_spec::addresses::MAX_ADDRESSES + 1)
            {
                job.add_address(text);
            }
        }
        "x-partition" => {
            let policy = serde_json::from_value(json(node));
            job.partition =
                policy.map_err(|error| Fault::new(node.line, format!("`x-partition`: {error}")))?;
        }
        "x-service" => job.service = Some(boolean(node)?),
        "x-update" => super::update::stages(job, node)?,
        "x-publish" => {
            for text in texts(node)? {
                let published = text.parse::<starling_spec::Publish>();
                published.map_err(|error| Fault::new(node.line, error.to_string()))?;
                job.publish.push(text);
            }
        }
        "x-routes" => {
            for node in one_or_more(node) {
                let route = serde_json::from_value(json(node));
                let route =
                    route.map_err(|error| Fault::new(node.line, format!("`x-routes`: {error}")));
                job.routes.extend(problems.check(route));
            }
        }
        "x-proxy-protocol" => {
            let ports = texts(node)?.into_iter().map(|text| {
                let port = text.parse().ok();
                port.ok_or_else(|| Fault::new(node.line, format!("`{text}` is not a valid port")))
            });
            job.proxy_protocol = ports.collect::<Result<_, _>>()?;
        }
        // These keys are parsed before or after the others.
        "profiles" | "extends" | "deploy" | "environment" | "env_file" | "labels"
        | "label_file" | "volumes" | "networks" | "configs" | "secrets" => {}
        // These values are the defaults.
        "oom_kill_disable" | "use_api_socket" if !boolean(node)? => {}
        other if other.starts_with("x-") => {}
        _ => return engine_option(service.options(), key, node, problems),
    }
    Ok(true)
}

/// Converts a value that has only strings and booleans.
pub(super) fn json(node: &Node) -> serde_json::Value {
    match &node.value {
        Value::Null => serde_json::Value::Null,
        Value::Scalar(text) => text
            .parse::<bool>()
            .map_or_else(|_| text.as_str().into(), Into::into),
        Value::List(list) => list.iter().map(json).collect(),
        Value::Map(map) => map
            .iter()
            .map(|(key, node)| (key.text.clone(), json(node)))
            .collect(),
    }
}

fn unsupported(key: &str, value: &str, node: &Node, supported: &str) -> Fault {
    let text = format!("`{key}: {value}` is not supported; use {supported}, or remove it");
    Fault::new(node.line, text)
}

/// Parses a key that is passed through to the container runtime. Returns `false` for any other key.
fn engine_option(
    options: &mut RuntimeRequest,
    key: &str,
    node: &Node,
    problems: &mut Problems,
) -> Result<bool, Fault> {
    match key {
        "tty" => options.tty = boolean(node)?.then_some(true),
        "stdin_open" => options.stdin_open = boolean(node)?.then_some(true),
        "dns" => options.dns = texts(node)?,
        "dns_search" => options.dns_search = texts(node)?,
        "dns_opt" => options.dns_options = texts(node)?,
        "ulimits" => options.ulimits = ulimits(node)?,
        "cpu_shares" => options.cpu_shares = limit(node)?,
        "memswap_limit" if scalar(node)?.trim() == "-1" => options.memory_swap = Some(-1),
        "memswap_limit" => options.memory_swap = bytes(node)?.and_then(|it| it.try_into().ok()),
        "ipc" => options.ipc = Some(scalar(node)?),
        "runtime" => options.runtime = Some(scalar(node)?),
        "gpus" if scalar(node).is_ok_and(|text| text == "all") => {
            options.device_requests.push(starling_api::DeviceRequest {
                count: Some(-1),
                capabilities: vec!["gpu".to_owned()],
                ..Default::default()
            });
        }
        "gpus" => options
            .device_requests
            .extend(devices(node, "gpus", problems)?),
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses `devices` into `SOURCE[:TARGET[:PERMISSIONS]]`.
fn host_devices(node: &Node, problems: &mut Problems) -> Result<Vec<String>, Fault> {
    let mut all = Vec::new();
    for node in one_or_more(node) {
        if !matches!(node.value, Value::Map(_)) {
            all.push(scalar(node)?);
            continue;
        }
        let (mut source, mut target, mut permissions) = (String::new(), None, String::new());
        problems.section(node, "devices", |key, node, _| {
            match key {
                "source" => source = scalar(node)?,
                "target" => target = Some(scalar(node)?),
                "permissions" => permissions = format!(":{}", scalar(node)?),
                _ => return Ok(false),
            }
            Ok(true)
        });
        all.push(format!(
            "{source}:{}{permissions}",
            target.as_ref().unwrap_or(&source)
        ));
    }
    Ok(all)
}

/// Parses `ulimits`. Each limit is a number, or a map with `soft` and `hard`.
fn ulimits(node: &Node) -> Result<BTreeMap<String, String>, Fault> {
    let mut limits = BTreeMap::new();
    for (name, node) in options(node, "`ulimits`")? {
        let text = if matches!(node.value, Value::Map(_)) {
            let (mut soft, mut hard) = (None, None);
            for (key, node) in options(node, "a limit")? {
                match key.text.as_str() {
                    "soft" => soft = Some(scalar(node)?),
                    "hard" => hard = Some(scalar(node)?),
                    other => {
                        return Err(unknown(
                            key,
                            node,
                            &format!("ulimits.{}.{other}", name.text),
                        ));
                    }
                }
            }
            let (Some(soft), Some(hard)) = (soft, hard) else {
                return Err(Fault::new(
                    node.line,
                    "a limit needs both `soft` and `hard`",
                ));
            };
            format!("{soft}:{hard}")
        } else {
            scalar(node)?
        };
        limits.insert(name.text.clone(), text);
    }
    Ok(limits)
}

fn pull_policy(node: &Node, problems: &mut Problems) -> Result<PullPolicy, Fault> {
    let policy = scalar(node)?;
    Ok(match policy.as_str() {
        "always" => PullPolicy::Always,
        "never" => PullPolicy::Never,
        "missing" | "if_not_present" => PullPolicy::Missing,
        other if ["daily", "weekly"].contains(&other) || other.starts_with("every_") => {
            let text = format!("`pull_policy: {other}` is treated as `missing`");
            problems.warn(node.line, text);
            PullPolicy::Missing
        }
        other => {
            let text = format!("`{other}`: expected always, never or missing");
            return Err(Fault::new(node.line, text));
        }
    })
}

/// Parses `links`. Each link adds a dependency and, optionally, an alias.
fn links(service: &mut Service<'_>, node: &Node) -> Result<(), Fault> {
    for text in texts(node)? {
        let (name, alias) = text.split_once(':').unwrap_or((&text, &text));
        if alias != name {
            service.links.push(Link {
                line: node.line,
                service: name.to_owned(),
                alias: alias.to_owned(),
            });
        }
        service
            .dependencies
            .push(Dependency::started(node.line, name));
    }
    Ok(())
}

/// `NAME:ADDRESS` or `NAME=ADDRESS`, or a map.
pub(super) fn extra_hosts(node: &Node) -> Result<Vec<String>, Fault> {
    let mut hosts = Vec::new();
    if let Value::Map(map) = &node.value {
        for (key, node) in map {
            hosts.extend(
                texts(node)?
                    .iter()
                    .map(|address| format!("{}:{address}", key.text)),
            );
        }
    } else {
        hosts = texts(node)?;
    }
    let plain = |text: &String| text.replacen('=', ":", 1).replace(['[', ']'], "");
    Ok(hosts.iter().map(plain).collect())
}

/// Converts `OS/ARCH` into node constraints.
fn platform(node: &Node) -> Result<Vec<String>, Fault> {
    let text = scalar(node)?;
    let (os, arch) = text.split_once('/').unwrap_or(("linux", &text));
    // Nodes do not report architecture variants.
    let arch = arch.split('/').next().unwrap_or(arch);
    if os != "linux" {
        let text = format!("`{text}`: expected linux/amd64 or linux/arm64");
        return Err(Fault::new(node.line, text));
    }
    Ok(vec![format!("arch={}", architecture(arch))])
}
