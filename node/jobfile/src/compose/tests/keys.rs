//! Every key of the Compose specification changes the jobs, is refused, or is documented as harmless.

use proptest::prelude::*;
use serde_json::{Value, json};
use starling_sorted::SortedSet;

use super::super::keys::{DESCRIPTIVE, IGNORED};
use super::*;

/// The maps of the specification: the path in messages, the place in [`base`], and the keys. Each key has a value that
/// differs from its default and from `base`; it is 1 if omitted. The keys below a refused or harmless key are omitted.
#[rustfmt::skip]
const MAPS: [(&str, &str, &str); 35] = [
    ("", "", r#"version name=n include=["other.yml"] services={"z":{"image":"x"}} networks=1 volumes=1 configs=1 secrets=1 models"#),
    ("include", "/include/0", r#"path=["in.yml","other.yml"] env_file=vars project_directory=sub"#),
    ("", "/services/b", r#"annotations attach blkio_config build=. cap_add=["KILL"] cap_drop=["KILL"] cgroup cgroup_parent
        command configs=["c"] container_name=n cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime
        cpu_shares=2 cpus cpuset credential_spec depends_on=["i"] deploy={"replicas":2} develop device_cgroup_rules
        devices=["/dev/a"] dns=1.1.1.1 dns_opt=a dns_search=a domainname entrypoint env_file=vars environment=["A=1"] expose
        extends=i external_links extra_hosts=["a:1.1.1.1"] gpus=all group_add healthcheck={"retries":1} hostname image init
        ipc=host isolation label_file=vars labels=["a"] links=["i"] logging mac_address mem_limit=2g mem_reservation=9m
        mem_swappiness memswap_limit=2g models network_mode=host networks=["n"] oom_kill_disable oom_score_adj pid=host
        pids_limit=9 platform=linux/arm64 ports=[80] post_start pre_start pre_stop privileged profiles=["p"] provider
        pull_policy=always pull_refresh_after read_only restart=always runtime scale=2 secrets=["s"]
        security_opt=["label=disable"] shm_size=1g stdin_open stop_grace_period=1s stop_signal=SIGINT storage_opt
        sysctls=["net.a=1"] tmpfs=/a tty ulimits={"core":1} use_api_socket user userns_mode uts volumes=["/a:/a"]
        volumes_from working_dir=/a"#),
    ("build", "/services/a/build", r#"additional_contexts args=["A=1"] cache_from cache_to context=sub dockerfile
        dockerfile_inline entitlements extra_hosts isolation labels=["a=1"] network no_cache no_cache_filter platforms
        privileged provenance pull sbom secrets shm_size ssh tags target ulimits"#),
    ("configs", "/services/a/configs/0", "source=d target=/t uid gid mode=0400"),
    ("secrets", "/services/a/secrets/0", "source=t target=/t uid gid mode=0400"),
    ("depends_on", "/services/a/depends_on/i", "condition=service_healthy restart"),
    ("depends_on", "/services/a/depends_on/none", "required"),
    ("deploy", "/services/a/deploy", r#"mode=global endpoint_mode replicas=0 rollback_config
        labels={"traefik.http.routers.a.rule":"Host(`a.b`)"}"#),
    ("deploy.update_config", "/services/a/deploy/update_config", "parallelism=2 delay=9s monitor=9s failure_action=pause max_failure_ratio order=stop-first"),
    ("deploy.restart_policy", "/services/a/deploy/restart_policy", "condition=none delay max_attempts window"),
    ("deploy.placement", "/services/a/deploy/placement", r#"constraints=["node.labels.a==b"] max_replicas_per_node"#),
    ("deploy.placement.preferences", "/services/a/deploy/placement/preferences/0", "spread=node.labels.a"),
    ("deploy.resources", "/services/a/deploy/resources", r#"limits={"cpus":1} reservations={"cpus":1}"#),
    ("deploy.resources.limits", "/services/a/deploy/resources/limits", "cpus memory=1g pids=9"),
    ("deploy.resources.reservations", "/services/a/deploy/resources/reservations", r#"cpus memory=9m pids
        generic_resources=[{"discrete_resource_spec":{"kind":"a","value":1}}]"#),
    ("deploy.resources.reservations.devices", "/services/a/deploy/resources/reservations/devices/0", r#"capabilities=["a"] count device_ids driver options={"a":1}"#),
    ("gpus", "/services/a/gpus/0", r#"capabilities=["a"] count device_ids driver options={"a":1}"#),
    ("devices", "/services/a/devices/0", "source=/dev/b target=/dev/b permissions=r"),
    ("env_file", "/services/a/env_file/0", "path=vars required format=other"),
    ("extends", "/services/a/extends", "service=b file=other.yml"),
    ("healthcheck", "/services/a/healthcheck", "disable interval=1s retries test timeout=1s start_period=1s start_interval=1s"),
    ("networks", "/services/a/networks/n", r#"aliases=["x"] interface_name ipv4_address=10.0.0.9 ipv6_address=fd00::9
        link_local_ips mac_address driver_opts priority gw_priority"#),
    ("ports", "/services/a/ports/0", "name mode=ingress host_ip=10.0.0.1 target published protocol=udp app_protocol"),
    ("ulimits.core", "/services/a/ulimits/core", "soft=2 hard=9"),
    ("volumes", "/services/a/volumes/0", "type=image source=/b target=/b read_only consistency image"),
    ("volumes.bind", "/services/a/volumes/0/bind", "propagation=shared create_host_path=false recursive selinux=z"),
    ("volumes.volume", "/services/a/volumes/1/volume", "labels nocopy subpath"),
    ("volumes.tmpfs", "/services/a/volumes/2/tmpfs", "size mode"),
    ("networks.NAME", "/networks/default", r#"name driver driver_opts={"a":1} ipam external internal enable_ipv4=false
        enable_ipv6 attachable labels"#),
    ("networks.NAME.ipam", "/networks/n/ipam", "driver options"),
    ("networks.NAME.ipam.config", "/networks/n/ipam/config/0", "subnet=10.0.0.0/16 ip_range gateway=10.0.0.2 aux_addresses"),
    ("volumes.NAME", "/volumes/v", r#"name=other driver driver_opts={"type":"nfs"} external labels"#),
    ("secrets.NAME", "/secrets/s", "name environment file external labels driver driver_opts template_driver"),
    ("configs.NAME", "/configs/c", "name content environment file external labels template_driver"),
];

/// A valid file that has each of the maps.
fn base() -> Value {
    let a = json!({
        "build": {}, "configs": [{"source": "c"}], "secrets": [{"source": "s"}],
        "depends_on": {"i": {}, "none": {"required": false}},
        "deploy": {
            "update_config": {}, "restart_policy": {}, "placement": {"preferences": [{}]},
            "resources": {"limits": {}, "reservations": {"devices": [{}]}},
        },
        "gpus": [{}], "devices": [{"source": "/dev/a"}], "env_file": [{"path": "none", "required": false}],
        "extends": {"service": "e"}, "healthcheck": {}, "networks": {"n": {"ipv4_address": "10.0.0.5"}},
        "ports": [{"target": 80}], "ulimits": {"core": {"soft": 1, "hard": 5}},
        "volumes": [
            {"type": "bind", "source": "/a", "target": "/a", "bind": {}},
            {"type": "volume", "source": "v", "target": "/v", "volume": {}},
            {"type": "tmpfs", "target": "/m", "tmpfs": {}},
        ],
    });
    json!({
        "name": "shop",
        "include": [{"path": "in.yml"}],
        "services": {"a": a, "b": {"image": "x", "mem_limit": "1g"}, "e": {"image": "x"}, "i": {"user": "i"}},
        "networks": {"default": {}, "n": {"ipam": {"config": [{"subnet": "10.0.0.0/24"}]}}},
        "volumes": {"v": {}},
        "configs": {"c": {"content": "c"}, "d": {"content": "d"}},
        "secrets": {"s": {"content": "s"}, "t": {"content": "t"}},
    })
}

#[derive(Clone, Debug)]
struct Sample {
    path: String,
    place: &'static str,
    key: String,
    value: Value,
}

fn samples() -> Vec<Sample> {
    let all = MAPS.iter().flat_map(|(path, place, keys)| {
        keys.split_whitespace().map(move |entry| {
            let (key, value) = entry.split_once('=').unwrap_or((entry, "1"));
            Sample {
                path: format!("{path}.{key}").trim_start_matches('.').to_owned(),
                place,
                key: key.to_owned(),
                value: serde_json::from_str(value).unwrap_or_else(|_| value.into()),
            }
        })
    });
    all.collect()
}

fn directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("sub")).unwrap();
    for (name, text) in [
        ("vars", "A=1"),
        (
            "in.yml",
            "services: {i: {image: x, command: '${A-}', volumes: [./a:/a]}}",
        ),
        (
            "other.yml",
            "services: {e: {image: other}, i: {image: other}}",
        ),
    ] {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    directory
}

/// Returns the jobs of [`base`] with these keys, or the errors.
fn outcome(directory: &Path, samples: &[Sample]) -> Result<String, String> {
    let mut file = base();
    for sample in samples {
        if let Some(Value::Object(map)) = file.pointer_mut(sample.place) {
            map.insert(sample.key.clone(), sample.value.clone());
        }
    }
    let name = directory.join("compose.yaml").display().to_string();
    let asked = Asked {
        on: Some("nas"),
        ..Asked::default()
    };
    let parsed = parse(&[(&name, &format!("{file:#}"))], asked);
    let parsed = parsed.map_err(|error| error.to_string())?;
    Ok(format!("{:?}", (parsed.jobs, parsed.off)))
}

fn harmless() -> SortedSet<&'static str> {
    IGNORED
        .iter()
        .map(|(key, _)| *key)
        .chain(DESCRIPTIVE)
        .collect()
}

#[test]
fn exactly_the_harmless_keys_have_no_effect() {
    let directory = directory();
    let before = outcome(directory.path(), &[]).unwrap();
    let has_no_effect = |sample: &Sample| {
        outcome(directory.path(), std::slice::from_ref(sample)).is_ok_and(|after| after == before)
    };
    let dropped: Vec<_> = samples().into_iter().filter(has_no_effect).collect();
    let dropped: SortedSet<_> = dropped.iter().map(|it| it.path.as_str()).collect();
    assert_eq!(dropped, harmless());
}

#[test]
fn the_manual_lists_the_harmless_keys() {
    let manual = include_str!("../../../../../docs/reference/compose.md");
    let section = manual
        .split("\n## ")
        .find(|it| it.starts_with("Harmless keys"))
        .unwrap();
    let rows = section
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed = rows.flat_map(|keys| keys.split('`').skip(1).step_by(2));
    assert_eq!(listed.collect::<SortedSet<_>>(), harmless());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn harmless_keys_change_nothing_and_all_unknown_keys_are_reported(
        ignored in prop::sample::subsequence(samples().into_iter().filter(|it| harmless().contains(&it.path[..])).collect::<Vec<_>>(), 0..8),
        maps in prop::sample::subsequence(&MAPS[..], 1..6),
        key in "zz[a-z_]{1,8}",
    ) {
        let directory = directory();
        prop_assert_eq!(outcome(directory.path(), &ignored), outcome(directory.path(), &[]));
        let unknown = maps.iter().enumerate().map(|(at, (_, place, _))| Sample {
            path: String::new(),
            place,
            key: format!("{key}{at}"),
            value: json!(1),
        });
        let unknown: Vec<_> = unknown.collect();
        let errors = outcome(directory.path(), &[ignored, unknown.clone()].concat()).unwrap_err();
        for sample in unknown {
            prop_assert!(errors.contains(&format!("{}` is not supported", sample.key)), "{sample:?}: {errors}");
        }
    }
}
