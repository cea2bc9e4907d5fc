//! The job settings that reach beyond a project, and the permission that each needs.
//!
//! The patterns list every field, so that a new field does not compile until it is classified here.

use starling_api::Permission::{
    Devices, HostMounts, HostNetwork, OtherNetworks, OtherVolumes, Ports, Privileged, Processes,
};
use starling_api::{ApiError, Permission, UserView, clipped};
use starling_spec::options::Storage;
use starling_spec::runtime::Runtime;
use starling_spec::runtime_options::RuntimeOptions;
use starling_spec::{Container, JobSpec};

use super::forbidden;

/// Prefixes of the container labels with which other proxies publish host names.
const PROXY_LABELS: [&str; 2] = ["traefik.", "caddy"];
/// The CPU weight of a container that sets none.
const DEFAULT_CPU_SHARES: u32 = 1024;

/// A key of a job file, whether the job uses it, and the permission that it needs.
type Rule = (&'static str, bool, Permission);

/// Checks the settings of a deployer's job, except for the names of its volumes and networks.
/// `shared_urls` are those of the authentication servers that admins have shared.
pub(super) fn check_settings(
    user: &UserView,
    spec: &JobSpec,
    shared_urls: &[String],
) -> Result<(), ApiError> {
    let name = &user.name;
    if spec
        .containers()
        .any(|it| !it.options().shared_middlewares.is_empty())
    {
        return Err(forbidden("only an admin can share middlewares").with_field("labels"));
    }
    let mut rules = job_rules(user, spec, shared_urls);
    for container in spec.containers() {
        rules.extend(container_rules(user, container));
    }
    let is_refused = |rule: &&Rule| rule.1 && !user.access.allow.contains(&rule.2);
    if let Some((key, _, permission)) = rules.iter().find(is_refused) {
        let permission = permission.name();
        let text = format!("the job needs the permission `{permission}`, which user {name} lacks");
        let remedy = format!("ask an admin for `--allow {permission}`");
        return Err(forbidden(text).with_field(key).with_remedy(remedy));
    }
    // `PROJECT/NAME` would refer to this job.
    if spec.name.contains('/') {
        let refusal = forbidden("the name of a deployer's job cannot contain `/`");
        return Err(refusal.with_field("name"));
    }
    let mut hosts = spec.published().map(|published| &published.host);
    if let Some(host) = hosts.find(|host| !may_publish(user, host)) {
        let host = clipped(host);
        let remedy = format!("ask an admin for `--host {host}`");
        let refusal = forbidden(format!("user {name} may not publish {host}"));
        return Err(refusal.with_field("publish").with_remedy(remedy));
    }
    Ok(())
}

pub(super) fn may_publish(user: &UserView, host: &str) -> bool {
    let covers = |pattern: &String| match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => pattern == host,
    };
    user.access.hosts.iter().any(covers)
}

#[rustfmt::skip]
fn job_rules(user: &UserView, spec: &JobSpec, shared_urls: &[String]) -> Vec<Rule> {
    let JobSpec {
        container, vm, user: run_as, services, sharing, routes, sizing,
        // Checked by the callers.
        name: _, project: _, publish: _, replaces: _, pipeline: _, volumes: _, group: _, constraints: _,
        // These affect only the job or its project, or are limited by quotas.
        class: _, count: _, command: _, env: _, dir: _, need: _, cpu_limit: _, memory_limit: _, pids_limit: _,
        restart: _, attempts: _, grace_ms: _, timeout_ms: _, partition: _, reconcile: _,
        replace_after_ms: _, max_slowdown: _, progress: _, fence: _, attached: _, files: _, secrets: _, volume_copies: _,
        expose: _, proxy_protocol: _, collect: _, schedule: _, run_of: _, ready: _, health: _, update: _, after: _,
        batch: _, items: _, key: _, original: _,
    } = spec;
    let is_process = container.is_none() && vm.is_none();
    let is_foreign = |name: &String| {
        let project = name.rsplit_once('/').map(|(project, _)| project);
        project.is_some_and(|project| !user.access.projects.iter().any(|own| own == project))
    };
    vec![
        ("command", is_process, Processes),
        ("user", is_process && run_as.is_some(), Privileged),
        // Its disk and kernel are files of the node.
        ("vm", vm.is_some(), HostMounts),
        ("ports", spec.ports().iter().any(|port| port.host != 0), Ports),
        ("priority", spec.priority().word() == "system", Privileged),
        ("services", services.iter().any(is_foreign), OtherNetworks),
        // It also keeps the other job off this job's nodes.
        ("apart", sharing.apart.iter().any(is_foreign), Privileged),
        // It runs in another job, which may have permissions that the user lacks.
        ("target.command", sizing.source.iter().any(|it| !it.command.is_empty()), Privileged),
        // The ingress node requests the URL, and returns the response to the client.
        ("routes.forward_auth", routes.iter().flat_map(|it| &it.options.forward_auth).any(|it| !shared_urls.contains(&it.url)), HostNetwork),
    ]
}

#[rustfmt::skip]
fn container_rules(user: &UserView, container: &Container) -> Vec<Rule> {
    let Container {
        volumes, runtime,
        image: _, pull: _, processors: _, resolved: _, entrypoint: _, read_only: _, pids: _, fs_group: _, ports: _,
        health: _,
    } = container;
    let Runtime {
        labels, cap_add, privileged, devices, host_network, host_pid, options,
        cap_drop: _, no_new_privileges: _, tmpfs: _, shm_size: _, hostname: _, extra_hosts: _, init: _,
        stop_signal: _, groups: _, sysctls: _, networks: _,
    } = runtime;
    let RuntimeOptions {
        external_networks, network_options, ipc, runtime, security, device_requests, cpu_shares, ulimits,
        tty: _, stdin_open: _, no_network: _, internal_networks: _, extended_aliases: _, dns: _, dns_search: _,
        dns_options: _, memory_swap: _, own_volumes: _,
    } = options;
    let is_proxy_label = |key: &String| {
        PROXY_LABELS.iter().any(|prefix| key.to_ascii_lowercase().starts_with(prefix))
    };
    vec![
        ("volumes", volumes.iter().any(|volume| volume.source.starts_with('/')), HostMounts),
        // The node mounts it, with its own address.
        ("volumes", container.options().storage.values().any(|it| !matches!(it, Storage::Memory(_))), HostMounts),
        ("devices", !devices.is_empty(), Devices),
        ("engine.device_requests", !device_requests.is_empty(), Devices),
        ("host_network", *host_network, HostNetwork),
        ("engine.external_networks", !external_networks.is_empty(), HostNetwork),
        ("engine.network_options", !network_options.is_empty(), HostNetwork),
        ("privileged", *privileged, Privileged),
        ("cap_add", !cap_add.is_empty(), Privileged),
        ("host_pid", *host_pid, Privileged),
        ("engine.ipc", ipc.as_deref() == Some("host"), Privileged),
        ("engine.runtime", runtime.is_some(), Privileged),
        ("engine.security", security.iter().any(|option| !option.starts_with("no-new-privileges")), Privileged),
        ("engine.cpu_shares", cpu_shares.is_some_and(|shares| shares > DEFAULT_CPU_SHARES), Privileged),
        ("engine.ulimits", ulimits.contains_key("rtprio") || ulimits.contains_key("nice"), Privileged),
        ("labels", labels.keys().any(is_proxy_label) && !may_publish(user, "*"), Privileged),
    ]
}

/// The volumes and networks of a job, whose names are shared by all projects.
pub(super) fn shared_names(spec: &JobSpec) -> Vec<(Permission, &'static str, &str)> {
    let runtimes = spec.containers().map(|container| &container.runtime);
    let networks = runtimes.flat_map(|runtime| {
        let names = runtime
            .networks
            .keys()
            .chain(runtime.options.extended_aliases.keys());
        names.filter(|name| !runtime.options.external_networks.contains(*name))
    });
    let networks = networks.map(|name| (OtherNetworks, "network", name.as_str()));
    let volumes = spec.named_volumes();
    let volumes = volumes.map(|name| (OtherVolumes, "volume", name));
    volumes.chain(networks).collect()
}

/// The longest of `projects` for which `name` is `PROJECT` or starts with `PROJECT_`.
pub(super) fn owner_of<'a>(name: &str, projects: &'a [String]) -> Option<&'a str> {
    let owns = |project: &&str| {
        let rest = name.strip_prefix(project).filter(|_| !project.is_empty());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
    };
    let owners = projects.iter().map(String::as_str).filter(owns);
    owners.max_by_key(|project| project.len())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};
    use starling_request::spec_from_request;

    use super::*;

    fn container(mut keys: Value) -> JobSpec {
        if keys.get("command").is_none() && keys.get("vm").is_none() {
            keys["image"] = "app".into();
        }
        keys["project"] = "shop".into();
        spec_from_request(serde_json::from_value(keys).unwrap()).unwrap()
    }

    fn refused_key(spec: &JobSpec, allow: &[Permission], hosts: &[&str]) -> Option<String> {
        let mut user = UserView::default();
        user.access.projects = vec!["shop".into()];
        user.access.allow = allow.to_vec();
        user.access.hosts = hosts.iter().map(ToString::to_string).collect();
        check_settings(&user, spec, &["http://shared/".to_owned()])
            .err()
            .map(|error| error.field.unwrap())
    }

    #[test]
    #[rustfmt::skip]
    fn each_setting_needs_exactly_its_permission() {
        let step = |key: &str, value: Value| json!([{"name": "s", "image": "app", key: value}]);
        let cases = [
            ("command", Processes, json!({"command": ["true"]})),
            ("user", Privileged, json!({"command": ["true"], "user": "root"})),
            ("vm", HostMounts, json!({"vm": {"disk": "/images/a.qcow2"}, "memory": "256MiB"})),
            ("ports", Ports, json!({"ports": ["8080:80"]})),
            ("priority", Privileged, json!({"priority": "system", "restart": "always"})),
            ("services", OtherNetworks, json!({"command": ["true"], "services": ["bank/db"]})),
            ("apart", Privileged, json!({"apart": ["bank/db"]})),
            ("routes.forward_auth", HostNetwork, json!({"routes": [{"publish": "a.example=80", "forward_auth": {"url": "http://auth:9091/"}}]})),
            ("volumes", HostMounts, json!({"volumes": ["/etc:/host:ro"]})),
            ("volumes", HostMounts, json!({"init_steps": step("volumes", json!(["/etc:/host"]))})),
            ("volumes", HostMounts, json!({"labels": {"starling/storage": r#"{"a": {"remote": {"kind": "nfs", "device": ":/", "options": ""}}}"#}})),
            ("devices", Devices, json!({"devices": ["/dev/dri"]})),
            ("engine.device_requests", Devices, json!({"engine": {"device_requests": [{"count": 1, "capabilities": ["gpu"]}]}})),
            ("host_network", HostNetwork, json!({"host_network": true})),
            ("engine.external_networks", HostNetwork, json!({"networks": {"lan": []}, "engine": {"external_networks": ["lan"]}})),
            ("engine.network_options", HostNetwork, json!({"networks": {"shop": []}, "engine": {"network_options": {"shop": {"subnets": ["192.168.1.0/24"]}}}})),
            ("privileged", Privileged, json!({"privileged": true})),
            ("privileged", Privileged, json!({"sidecars": step("privileged", json!(true))})),
            ("cap_add", Privileged, json!({"cap_add": ["SYS_ADMIN"]})),
            ("host_pid", Privileged, json!({"host_pid": true})),
            ("engine.ipc", Privileged, json!({"engine": {"ipc": "host"}})),
            ("engine.runtime", Privileged, json!({"engine": {"runtime": "nvidia"}})),
            ("engine.security", Privileged, json!({"engine": {"security": ["seccomp=unconfined"]}})),
            ("engine.cpu_shares", Privileged, json!({"engine": {"cpu_shares": 100_000}})),
            ("engine.ulimits", Privileged, json!({"engine": {"ulimits": {"rtprio": "99"}}})),
            ("labels", Privileged, json!({"labels": {"Traefik.http.routers.a.rule": "Host(`bank.example`)"}})),
        ];
        for (key, needed, keys) in cases {
            let spec = container(keys);
            let others: Vec<_> = Permission::ALL.iter().copied().filter(|it| *it != needed).collect();
            assert_eq!(refused_key(&spec, &others, &["a.example"]).as_deref(), Some(key));
            assert_eq!(refused_key(&spec, &[needed, Processes], &["a.example"]), None, "{key}");
        }
        let ordinary = json!({"ports": ["0:80"], "user": "root", "volumes": ["shop_data:/data"], "apart": ["db", "shop/web"]});
        assert_eq!(refused_key(&container(ordinary), &[], &[]), None);
        let protected = json!({"routes": [{"publish": "a.example=80", "forward_auth": {"url": "http://shared/"}}]});
        assert_eq!(refused_key(&container(protected), &[], &["a.example"]), None);
        let sharing = json!({"labels": {"starling/shared_middlewares": r#"["auth"]"#}});
        assert_eq!(refused_key(&container(sharing), Permission::ALL, &["*"]).unwrap(), "labels");
        assert_eq!(refused_key(&container(json!({"name": "bank/db"})), Permission::ALL, &[]).unwrap(), "name");
    }

    #[test]
    fn only_granted_host_names_can_be_published() {
        for (host, is_allowed) in [
            ("shop.example", true),
            ("a.b.shop.example.org", true),
            ("*.shop.example.org", true),
            ("myshop.example.org", false),
            ("a.shop.example", false),
            ("*.example.org", false),
            ("*", false),
        ] {
            let spec = container(json!({"routes": [{"publish": format!("{host}=80")}]}));
            let refused = refused_key(
                &spec,
                Permission::ALL,
                &["shop.example", "*.shop.example.org"],
            );
            assert_eq!(refused.is_none(), is_allowed, "{host}");
            assert_eq!(refused_key(&spec, &[], &["*"]), None);
        }
        let spec = container(json!({"publish": "bank.example/shop=80"}));
        assert_eq!(
            refused_key(&spec, &[], &["shop.example"]).unwrap(),
            "publish"
        );
    }

    #[test]
    fn a_name_belongs_to_the_longest_matching_project() {
        let projects = ["", "shop", "shop_eu"].map(str::to_owned);
        let names = [
            "shop",
            "shop_data",
            "shop_eu_data",
            "shopping_data",
            "_data",
        ];
        let owners = names.map(|name| owner_of(name, &projects).unwrap_or("-"));
        assert_eq!(owners, ["shop", "shop", "shop_eu", "-", "-"]);
        let step = json!([{"name": "s", "image": "app", "volumes": ["bank_data:/d"]}]);
        let spec = container(json!({"networks": {"bank": ["db"]}, "init_steps": step}));
        let expected = [
            (OtherVolumes, "volume", "bank_data"),
            (OtherNetworks, "network", "bank"),
        ];
        assert_eq!(shared_names(&spec), expected);
    }
}
