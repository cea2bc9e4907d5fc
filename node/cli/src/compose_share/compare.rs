//! Derives the expected job fields from Compose's JSON, and compares them. This module uses no code of the Compose
//! reader, so that a fault there cannot cancel out.

mod attachments;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use serde_json::{Value, json};
use starling_sorted::SortedSet;

/// Service keys that Compose has resolved, or that `docs/reference/compose.md` lists as harmless.
const NOT_COMPARED: [&str; 12] = [
    "profiles",
    "env_file",
    "label_file",
    "annotations",
    "attach",
    "logging",
    "develop",
    "mem_swappiness",
    "deploy/endpoint_mode",
    "deploy/rollback_config",
    "deploy/restart_policy/delay",
    "deploy/restart_policy/window",
];

/// Service keys and the job fields that have the same value.
#[rustfmt::skip]
const SAME: [(&str, &str); 16] = [
    ("user", "user"), ("working_dir", "dir"), ("read_only", "read_only"), ("init", "init"),
    ("cap_add", "cap_add"), ("cap_drop", "cap_drop"), ("privileged", "privileged"), ("group_add", "groups"),
    ("stop_signal", "stop_signal"), ("shm_size", "shm_size"), ("tty", "engine/tty"), ("stdin_open", "engine/stdin_open"),
    ("cpu_shares", "engine/cpu_shares"), ("ipc", "engine/ipc"), ("runtime", "engine/runtime"),
    ("healthcheck/retries", "health/retries"),
];

/// A service of Compose's model, and the differences found so far.
struct Comparison<'a> {
    model: &'a Value,
    name: &'a str,
    service: &'a Value,
    /// The keys that have been compared.
    used: RefCell<BTreeSet<String>>,
    found: RefCell<Vec<String>>,
}

/// Returns one line for each field in which `jobs`, which are pinned to `node`, differ from Compose's `model`.
pub(super) fn differences(model: &Value, jobs: &[Value], node: &str) -> Vec<String> {
    let (mut found, mut containers) = (Vec::new(), 0);
    for (name, service) in entries(&model["services"]).filter(|(_, it)| replicas(it) != 0) {
        containers += 1;
        let owner = owner(model, name);
        let Some(job) = jobs.iter().find(|job| job["name"] == owner) else {
            found.push(format!("{name} is missing"));
            continue;
        };
        let (used, own) = (RefCell::default(), RefCell::default());
        let it = Comparison {
            model,
            name,
            service,
            used,
            found: own,
        };
        let sidecar = list(&job["sidecars"]).find(|step| step["name"] == name);
        it.program(sidecar.unwrap_or(job));
        it.resources(sidecar.unwrap_or(job));
        it.mounts(sidecar.unwrap_or(job));
        it.lifecycle(job);
        it.placement(job, node);
        if owner == name {
            it.network(job);
        } else {
            // The service has no address of its own that the name could resolve to.
            it.get("container_name");
        }
        it.report_unused("", service);
        found.extend(it.found.into_inner());
    }
    if jobs
        .iter()
        .map(|job| 1 + list(&job["sidecars"]).count())
        .sum::<usize>()
        > containers
    {
        found.push("there are more containers than services".to_owned());
    }
    found
}

impl<'a> Comparison<'a> {
    fn get(&self, path: &str) -> &'a Value {
        self.used.borrow_mut().insert(path.to_owned());
        at(self.service, path)
    }

    /// Returns the first of two keys that is set.
    fn either(&self, one: &str, other: &str) -> &'a Value {
        let (one, other) = (self.get(one), self.get(other));
        if one.is_null() { other } else { one }
    }

    fn equal(&self, field: &str, actual: &Value, expected: &Value) {
        if plain(actual) != plain(expected) {
            let text = format!(
                "{}.{field} is {actual}, but Compose has {expected}",
                self.name
            );
            self.found.borrow_mut().push(text);
        }
    }

    fn expect(&self, job: &Value, field: &str, expected: &Value) {
        self.equal(field, at(job, field), expected);
    }

    /// Compares lists in any order.
    fn same_set(
        &self,
        field: &str,
        actual: impl Iterator<Item = String>,
        expected: impl IntoIterator<Item = String>,
    ) {
        let expected: SortedSet<_> = expected.into_iter().collect();
        self.equal(
            field,
            &json!(actual.collect::<SortedSet<_>>()),
            &json!(expected),
        );
    }

    fn expect_set(&self, job: &Value, field: &str, expected: impl IntoIterator<Item = String>) {
        self.same_set(field, texts(at(job, field)), expected);
    }

    /// Reports each key that was neither compared nor is harmless.
    fn report_unused(&self, prefix: &str, section: &Value) {
        for (key, value) in entries(section) {
            let path = format!("{prefix}{key}");
            if self.used.borrow().contains(&path)
                || NOT_COMPARED.contains(&&path[..])
                || key.starts_with("x-")
            {
                continue;
            }
            match value {
                Value::Object(_) => self.report_unused(&format!("{path}/"), value),
                _ => self.equal(&path, &Value::Null, value),
            }
        }
    }

    fn program(&self, job: &Value) {
        for (key, field) in SAME {
            self.expect(job, field, self.get(key));
        }
        self.labels(job);
        let built = json!(format!("{}-{}", text(&self.model["name"]), self.name).to_lowercase());
        self.expect(
            job,
            "image",
            Some(self.get("image"))
                .filter(|it| !it.is_null())
                .unwrap_or(&built),
        );
        let pull = self.get("pull_policy");
        self.expect(
            job,
            "pull",
            &json!((pull == "always" || pull == "never").then_some(pull)),
        );
        self.build(&job["build"]);
        let (mut entrypoint, mut command) =
            (self.get("entrypoint").clone(), list(self.get("command")));
        if entrypoint == json!([]) {
            entrypoint = json!([command.next()]);
        }
        self.expect(job, "entrypoint", &entrypoint);
        self.expect(job, "command", &command.cloned().collect());
        let variables = entries(self.get("environment")).filter(|(_, value)| !value.is_null());
        self.same_set(
            "env",
            assignments(entries(&job["env"])),
            assignments(variables),
        );
        self.expect(job, "host_pid", &json!(self.get("pid") == "host"));
        let options = texts(self.get("security_opt")).map(|it| {
            if it.contains('=') {
                it
            } else {
                it.replacen(':', "=", 1)
            }
        });
        let (flags, options): (Vec<_>, Vec<_>) =
            options.partition(|it| it.starts_with("no-new-privileges"));
        self.expect(
            job,
            "no_new_privileges",
            &json!(flags.iter().any(|it| !it.ends_with("false"))),
        );
        self.expect_set(job, "engine/security", options);
        let test = match self.get("healthcheck/disable").as_bool() {
            Some(true) => &json!(["NONE"]),
            _ => at(self.service, "healthcheck/test"),
        };
        self.get("healthcheck/test");
        self.expect(job, "health/test", test);
        for key in ["interval", "timeout", "start_period", "start_interval"] {
            let expected = millis(self.get(&format!("healthcheck/{key}")));
            self.equal(
                &format!("health/{key}"),
                &json!(millis(&job["health"][key])),
                &json!(expected),
            );
        }
    }

    /// Compares the labels, and the keys that become options among them.
    fn labels(&self, job: &Value) {
        let own = entries(&job["labels"]).filter(|it| !it.0.starts_with("starling/"));
        self.same_set(
            "labels",
            assignments(own),
            assignments(entries(self.get("labels"))),
        );
        let option = |name: &str| {
            serde_json::from_str(&text(&job["labels"][format!("starling/{name}")]))
                .unwrap_or(Value::Null)
        };
        self.equal("domainname", &option("domain"), self.get("domainname"));
        let exposed = texts(self.get("expose")).flat_map(|it| {
            let (ports, protocol) = it.split_once('/').unwrap_or((&it, "tcp"));
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            let ports = first.parse::<u16>().unwrap_or(0)..=last.parse().unwrap_or(0);
            Vec::from_iter(ports.map(|port| format!("{port}/{protocol}")))
        });
        self.same_set("expose", texts(&option("expose")), exposed);
        for key in ["post_start", "pre_stop"] {
            let actual: Value = list(&option(key))
                .map(|it| it["run"]["command"].clone())
                .collect();
            self.equal(
                key,
                &actual,
                &list(self.get(key))
                    .map(|it| it["command"].clone())
                    .collect(),
            );
        }
    }

    /// Compares a build, given as its context and its arguments. A service with an image needs no context.
    fn build(&self, actual: &Value) {
        let build = self.get("build");
        let context = text(&build["context"]);
        if build.is_null() || (!self.service["image"].is_null() && !Path::new(&context).exists()) {
            return;
        }
        self.equal(
            "build",
            &json!(absolute(&text(&actual[0]))),
            &json!(absolute(&context)),
        );
        let arguments: Vec<_> = texts(&actual[1]).collect();
        let values = |flag: &'static str| {
            arguments
                .windows(2)
                .filter(move |it| it[0] == flag)
                .map(|it| it[1].clone())
        };
        let set = entries(&build["args"]).filter(|(_, value)| !value.is_null());
        self.same_set("build/args", values("--build-arg"), assignments(set));
        self.equal(
            "build/target",
            &json!(values("--target").next()),
            &build["target"],
        );
        if let Some(expected) = build["dockerfile"].as_str() {
            let file = arguments.iter().find_map(|it| it.strip_prefix("--file="));
            let file = file.map_or_else(|| format!("{context}/Dockerfile"), str::to_owned);
            let expected = Path::new(&context).join(expected).display().to_string();
            self.equal(
                "build/dockerfile",
                &json!(absolute(&file)),
                &json!(absolute(&expected)),
            );
        }
    }

    fn resources(&self, job: &Value) {
        let millicores = |cpus: &Value| {
            let cpus = text(cpus).parse::<f64>().ok().filter(|cpus| *cpus > 0.0);
            json!(cpus.map(|cpus| format!("{:.0}m", cpus * 1e3)))
        };
        let cpu = millicores(self.either("deploy/resources/limits/cpus", "cpus"));
        let memory = self.either("deploy/resources/limits/memory", "mem_limit");
        self.expect(job, "cpu", &cpu);
        self.expect(job, "memory", memory);
        let pids = self.either("deploy/resources/limits/pids", "pids_limit");
        self.expect(job, "pids", &json!(pids.as_u64()));
        let swap = self.get("memswap_limit");
        self.expect(
            job,
            "engine/memory_swap",
            &json!((!memory.is_null()).then_some(swap)),
        );
        for (field, reserved, limit) in [
            (
                "request/cpu",
                &millicores(self.get("deploy/resources/reservations/cpus")),
                &cpu,
            ),
            (
                "request/memory",
                self.either("deploy/resources/reservations/memory", "mem_reservation"),
                memory,
            ),
        ] {
            // A reservation that equals its default is not stored.
            let is_default = reserved == limit || (limit.is_null() && reserved == "100m");
            if !(is_default && at(job, field).is_null()) {
                self.expect(job, field, reserved);
            }
        }
        let limits = entries(self.get("ulimits")).map(|(name, limit)| match limit {
            Value::Object(_) => format!(
                "{name}={}:{}",
                limit["soft"].as_i64().unwrap_or(0),
                limit["hard"].as_i64().unwrap_or(0)
            ),
            _ => format!("{name}={limit}:{limit}"),
        });
        let actual = entries(&job["engine"]["ulimits"]).map(|(name, limit)| match text(limit) {
            both if both.contains(':') => format!("{name}={both}"),
            one => format!("{name}={one}:{one}"),
        });
        self.same_set("ulimits", actual, limits);
        let requests =
            list(self.get("deploy/resources/reservations/devices")).chain(list(self.get("gpus")));
        let actual = list(&job["engine"]["device_requests"]).count()
            + usize::from(!job["resources"]["gpu"].is_null());
        self.equal("gpus", &json!(actual), &json!(requests.count()));
    }

    fn lifecycle(&self, job: &Value) {
        self.expect(job, "project", &self.model["name"]);
        self.either("deploy/replicas", "scale");
        self.expect(job, "count", &json!(replicas(self.service)));
        let (restart, update) = (text(self.get("restart")), self.get("deploy/update_config"));
        let (condition, most) = (
            self.get("deploy/restart_policy/condition"),
            self.get("deploy/restart_policy/max_attempts"),
        );
        let (mut restart, mut retries) = restart
            .split_once(':')
            .map_or((&restart[..], None), |(it, most)| (it, most.parse().ok()));
        if !self.service["deploy"]["restart_policy"].is_null() {
            (restart, retries) = (condition.as_str().unwrap_or("any"), most.as_u64());
        }
        let restart = match restart {
            _ if !update.is_null() => "always",
            "always" | "unless-stopped" | "any" => "always",
            "on-failure" => "on-failure",
            _ => "",
        };
        // In a group, the restart policy of another service applies if this one has none.
        if !restart.is_empty() || job["sidecars"].is_null() {
            self.expect(job, "restart", &json!(restart));
        }
        if let Some(retries @ 1..) = retries.filter(|_| !restart.is_empty()) {
            self.expect(job, "attempts", &json!(retries + 1));
        }
        if let Some(order) = update["order"].as_str() {
            self.expect(job, "update/order", &json!(order));
        }
        let is_global = self.get("deploy/mode") == "global" && restart == "always";
        self.expect(job, "on", &json!(is_global.then_some("each-node")));
        let own = owner(self.model, self.name);
        let group =
            entries(&self.model["services"]).filter(|(name, _)| owner(self.model, name) == own);
        let group: Vec<_> = group.map(|(_, service)| service).collect();
        self.get("stop_grace_period");
        let grace = group
            .iter()
            .map(|it| millis(&it["stop_grace_period"]).unwrap_or(10_000))
            .max();
        self.equal(
            "grace",
            &json!(millis(&job["grace"]).unwrap_or(5_000)),
            &json!(grace),
        );
        self.either("depends_on", "links");
        self.get("network_mode");
        let mut after = SortedSet::new();
        for (name, dependency) in group.iter().flat_map(|it| entries(&it["depends_on"])) {
            let (service, other) = (&self.model["services"][name], owner(self.model, name));
            let condition = match dependency["condition"].as_str() {
                Some("service_healthy") => "Healthy",
                Some("service_completed_successfully") => "Succeeded",
                _ => "Started",
            };
            if !service.is_null() && replicas(service) != 0 && other != own {
                after.insert(json!([other, condition]).to_string());
            }
        }
        // `links` adds a dependency on the start of a service, which any other condition implies.
        let is_implied = |it: &String| {
            !after.contains(it) && it.contains("Started") && !self.service["links"].is_null()
        };
        self.same_set(
            "after",
            texts(&job["after"]).filter(|it| !is_implied(it)),
            after.iter().cloned(),
        );
    }

    fn placement(&self, job: &Value, node: &str) {
        let arch = |name: &str| name.replace("amd64", "x86_64").replace("arm64", "aarch64");
        let constraints =
            texts(self.get("deploy/placement/constraints")).filter(|it| !it.contains("node.role"));
        let constraints = constraints.map(|it| {
            let it = it
                .replace(' ', "")
                .replace("==", "=")
                .replace("node.hostname", "name");
            match it.strip_prefix("node.platform.") {
                Some(platform) => arch(platform),
                None => it.replace("node.labels.", ""),
            }
        });
        let platform = text(self.get("platform"))
            .split('/')
            .nth(1)
            .map(|it| format!("arch={}", arch(it)));
        let expected = constraints.chain(platform).chain([format!("name={node}")]);
        self.same_set(
            "constraints",
            texts(&job["constraints"]).map(|it| it.replace(' ', "")),
            expected,
        );
        let spread = text(&self.get("deploy/placement/preferences")[0]["spread"]);
        self.expect(job, "spread", &json!(spread.strip_prefix("node.labels.")));
        let is_apart = self.get("deploy/placement/max_replicas_per_node") == 1;
        self.expect_set(job, "apart", is_apart.then(|| self.name.to_owned()));
        // Each host of a Traefik rule must be published, unless it needs a middleware from Traefik's own configuration.
        let published = format!("{}{}", job["publish"], job["routes"]);
        let labels: Vec<_> = entries(self.get("deploy/labels"))
            .chain(entries(self.get("labels")))
            .collect();
        let is_disabled = labels
            .iter()
            .any(|(key, value)| *key == "traefik.enable" && *value == "false");
        for (key, rule) in labels
            .iter()
            .filter(|(key, _)| key.starts_with("traefik.http.routers.") && !is_disabled)
        {
            let rule = text(rule).to_lowercase();
            let hosts = rule
                .split("host(`")
                .skip(1)
                .filter_map(|rest| rest.split('`').next());
            let middlewares = key.replace(".rule", ".middlewares");
            let is_withheld = labels
                .iter()
                .any(|(key, value)| *key == middlewares && text(value).contains("@file"));
            for host in hosts {
                let state = |is_published| {
                    json!(format!(
                        "{host} {}",
                        if is_published {
                            "published"
                        } else {
                            "withheld"
                        }
                    ))
                };
                self.equal(key, &state(published.contains(host)), &state(!is_withheld));
            }
        }
    }
}

/// Returns the service whose network namespace a service uses.
fn owner<'a>(model: &'a Value, name: &'a str) -> &'a str {
    let mode = model["services"][name]["network_mode"]
        .as_str()
        .unwrap_or_default();
    let container = mode.strip_prefix("container:");
    let mut services = entries(&model["services"]);
    let named = container.and_then(|name| services.find(|(_, it)| it["container_name"] == name));
    mode.strip_prefix("service:")
        .or_else(|| Some(named?.0))
        .unwrap_or(name)
}

fn replicas(service: &Value) -> u64 {
    let set = service["deploy"]["replicas"].as_u64();
    set.or_else(|| service["scale"].as_u64()).unwrap_or(1)
}

fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('/').fold(value, |value, key| &value[key])
}

fn entries(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let all = value.as_object().into_iter().flatten();
    all.map(|(key, value)| (key.as_str(), value))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn texts(value: &Value) -> impl Iterator<Item = String> {
    list(value).map(text)
}

fn assignments<'a>(
    all: impl Iterator<Item = (&'a str, &'a Value)>,
) -> impl Iterator<Item = String> {
    all.map(|(key, value)| format!("{key}={}", text(value)))
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns a field as text. All ways to leave it unset give the same text.
fn plain(value: &Value) -> String {
    let is_unset = [json!(false), json!([]), json!({})].contains(value);
    if is_unset { String::new() } else { text(value) }
}

/// Parses a duration as Go prints it, such as `1m30s`. Returns `None` for zero.
fn millis(value: &Value) -> Option<u64> {
    let text = text(value).replace("ms", "M");
    let parts = text.split_inclusive(['h', 'm', 's', 'M']).map(|part| {
        let units = [('h', 3600.0), ('m', 60.0), ('s', 1.0), ('M', 0.001)];
        let seconds =
            |(unit, size): (char, f64)| Some(part.strip_suffix(unit)?.parse::<f64>().ok()? * size);
        units.into_iter().find_map(seconds)
    });
    let millis = format!("{:.0}", parts.sum::<Option<f64>>()? * 1e3);
    millis.parse().ok().filter(|millis| *millis > 0)
}

/// Returns an absolute path without `.`, `..` and a trailing slash.
fn absolute(path: &str) -> String {
    let mut whole = PathBuf::new();
    for part in std::path::absolute(path).unwrap_or_default().components() {
        match part {
            Component::ParentDir => drop(whole.pop()),
            part => whole.push(part),
        }
    }
    whole.display().to_string()
}
