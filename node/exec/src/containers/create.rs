//! Builds the request that creates a container.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest as RuntimeDeviceRequest, HostConfig,
    HostConfigLogConfig, Mount, MountType, MountVolumeOptions, PortBinding, ResourcesUlimits,
};
use starling_runner::cgroup::cpu_shares;
use starling_runner::launch::Launch;
use starling_runner::oom_score;
use starling_wire::options::Relabel;
use starling_wire::runtime_options::ulimit;
use starling_wire::{Container, DeviceRequest, Port, RuntimeOptions, Volume};

use super::client::Capabilities;
use super::image::full_name;
use super::labels::Origin;
use super::{health, labels, networks, slices};

/// File size and file count of the runtime's own container log. Output is copied as it is written, so this log only has
/// to cover daemon downtime.
const LOG_FILE: &str = "8m";
const LOG_FILES: &str = "2";

/// The mode that shares a namespace with the host.
const HOST: &str = "host";
/// The network mode that disables networking.
const NO_NETWORK: &str = "none";

/// The minimum CPU limit that runtimes accept, in millicores.
const MIN_CPU_MILLIS: u32 = 10;
/// The period of a CPU quota in microseconds, which is the runtimes' default.
pub(super) const CPU_PERIOD: i64 = 100_000;

/// Returns the create request for a launch, and the requested limits that the runtime cannot enforce.
pub(super) fn body(
    launch: &Launch,
    container: &Container,
    origin: Origin<'_>,
    can: Capabilities,
) -> (ContainerCreateBody, Vec<&'static str>) {
    let mut unsupported = Vec::new();
    let mut limit = |wanted: Option<i64>, able: bool, what| {
        if wanted.is_some() && !able {
            unsupported.push(what);
        }
        wanted.filter(|_| able)
    };
    let isolation = &launch.isolation;
    let cpu = launch.cpu_limit.map(|millis| quota(millis, can));
    let cpu = limit(cpu, can.limit_cpu, "CPU");
    // Docker cannot remove a limit that was set as `NanoCpus`, and Podman cannot change it.
    let (cpu_quota, nano_cpus) = match isolation.is_resizable {
        true => (cpu, None),
        false => (None, cpu.map(|quota| quota * 1_000_000_000 / CPU_PERIOD)),
    };
    let memory = launch
        .memory_limit
        .map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    let memory = limit(memory, can.limit_memory, "memory");
    let runtime = &container.runtime;
    let options = &runtime.options;
    let extended = container.options();
    let network = networks::attached(runtime, origin.node);
    let given = |list: &Vec<String>| (!list.is_empty()).then(|| list.clone());
    let (mut binds, mut mounts) = (Vec::new(), Vec::new());
    for volume in &container.volumes {
        let relabel = extended
            .relabel
            .get(&volume.target)
            .filter(|_| can.relabel && can_relabel(volume));
        if creates_source(volume) || relabel.is_some() {
            binds.push(bind(volume, relabel));
        } else {
            mounts.push(mount(volume, extended.no_copy.contains(&volume.target)));
        }
    }
    let own_devices = runtime.devices.iter().map(|text| device(text));
    let fs_group = container.fs_group.map(|group| group.to_string());
    let groups = runtime.groups.iter().cloned().chain(fs_group);
    let host = HostConfig {
        cap_add: given(&runtime.cap_add),
        cap_drop: given(&runtime.cap_drop),
        security_opt: given(&security(container)),
        tmpfs: Some(runtime.tmpfs.iter().map(|text| tmpfs(text)).collect()),
        shm_size: runtime.shm_size.and_then(|bytes| i64::try_from(bytes).ok()),
        extra_hosts: given(&runtime.extra_hosts),
        init: runtime.init.then_some(true),
        network_mode: match &network {
            Some((name, _)) => Some(name.clone()),
            None if options.no_network => Some(NO_NETWORK.to_owned()),
            None => runtime.host_network.then(|| HOST.to_owned()),
        },
        dns: given(&options.dns),
        dns_search: given(&options.dns_search),
        dns_options: given(&options.dns_options),
        ulimits: Some(ulimits(options)),
        cpu_shares: options
            .cpu_shares
            .map(i64::from)
            .or_else(|| shares(isolation.cpu_request, isolation.is_best_effort, can)),
        cgroup_parent: slices::of(isolation.is_best_effort, can)
            .map(|slice| slices::parent(slice, can)),
        oom_score_adj: Some(match isolation.is_best_effort {
            true => oom_score::BEST_EFFORT.into(),
            false => isolation.oom_score().into(),
        }),
        ipc_mode: options.ipc.clone(),
        runtime: options.runtime.clone(),
        device_requests: Some(options.device_requests.iter().map(devices).collect()),
        nano_cpus,
        cpu_quota,
        cpu_period: cpu_quota.and(Some(CPU_PERIOD)),
        memory,
        // No additional swap unless the job requests it.
        memory_swap: memory.map(|memory| match options.memory_swap {
            Some(both) if both > 0 => both.max(memory),
            both => both.unwrap_or(memory),
        }),
        pids_limit: limit(container.pids.map(i64::from), can.limit_pids, "process"),
        readonly_rootfs: Some(container.read_only),
        privileged: runtime.privileged.then_some(true),
        devices: Some(
            own_devices
                .chain(item_devices(&isolation.devices))
                .collect(),
        ),
        pid_mode: runtime.host_pid.then(|| HOST.to_owned()),
        group_add: given(&groups.chain(device_groups(&isolation.devices)).collect()),
        sysctls: Some(runtime.sysctls.clone().into_iter().collect()),
        binds: Some(binds),
        mounts: Some(mounts),
        port_bindings: Some(bindings(&container.ports)),
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".to_owned()),
            config: Some(
                [("max-size", LOG_FILE), ("max-file", LOG_FILES)]
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            ),
        }),
        ..HostConfig::default()
    };
    let exposed: BTreeSet<String> = container
        .ports
        .iter()
        .map(inside)
        .chain(extended.expose)
        .collect();
    let env = launch
        .env
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let body = ContainerCreateBody {
        image: Some(full_name(&container.image)),
        entrypoint: container.entrypoint.clone(),
        cmd: (!launch.command.is_empty()).then(|| launch.command.clone()),
        env: Some(env.collect()),
        user: launch.user.clone(),
        working_dir: launch.dir.clone(),
        labels: Some(labels::of(launch, origin)),
        exposed_ports: Some(exposed.into_iter().collect()),
        host_config: Some(host),
        hostname: runtime.hostname.clone(),
        domainname: Some(extended.domain).filter(|it| !it.is_empty()),
        volumes: given(&options.own_volumes),
        tty: options.tty.then_some(true),
        open_stdin: options.stdin_open.then_some(true),
        stop_signal: runtime.stop_signal.clone(),
        healthcheck: container.health.as_ref().map(health::config),
        networking_config: network.map(|(_, config)| config),
        ..ContainerCreateBody::default()
    };
    (body, unsupported)
}

/// The CPU weight of a container's request. Without the idle parent group, only the minimum weight marks best-effort.
pub(super) fn shares(request: Option<u32>, is_best_effort: bool, can: Capabilities) -> Option<i64> {
    let millis = request.filter(|_| can.limit_cpu)?;
    let is_lowest = is_best_effort && can.cgroups.is_none();
    i64::try_from(cpu_shares(if is_lowest { 0 } else { millis })).ok()
}

/// The CPU time per [`CPU_PERIOD`] of a limit in millicores, within the range that runtimes accept.
pub(super) fn quota(millis: u32, can: Capabilities) -> i64 {
    let most = can.processors.saturating_mul(1_000).max(MIN_CPU_MILLIS);
    i64::from(millis.clamp(MIN_CPU_MILLIS, most)) * CPU_PERIOD / 1_000
}

/// Maps the device files of a task's items to the same paths. Unlike in [`device`], a path may contain colons.
fn item_devices(files: &[PathBuf]) -> impl Iterator<Item = DeviceMapping> {
    files.iter().map(|file| DeviceMapping {
        path_on_host: Some(file.display().to_string()),
        path_in_container: Some(file.display().to_string()),
        cgroup_permissions: Some("rw".to_owned()),
    })
}

/// The groups that let a container's user open these device files, except for root's group.
fn device_groups(files: &[PathBuf]) -> BTreeSet<String> {
    let groups = files
        .iter()
        .flat_map(std::fs::metadata)
        .map(|file| file.gid());
    groups
        .filter(|gid| *gid != 0)
        .map(|gid| gid.to_string())
        .collect()
}

fn security(container: &Container) -> Vec<String> {
    let runtime = &container.runtime;
    let alone = runtime
        .no_new_privileges
        .then(|| "no-new-privileges".to_owned());
    let others = runtime.options.security.iter().cloned();
    alone.into_iter().chain(others).collect()
}

fn ulimits(options: &RuntimeOptions) -> Vec<ResourcesUlimits> {
    let limits = options.ulimits.iter().filter_map(|(name, text)| {
        let (soft, hard) = ulimit(text)?;
        Some(ResourcesUlimits {
            name: Some(name.clone()),
            soft: Some(soft),
            hard: Some(hard),
        })
    });
    limits.collect()
}

fn devices(asked: &DeviceRequest) -> RuntimeDeviceRequest {
    RuntimeDeviceRequest {
        driver: Some(asked.driver.clone()),
        count: Some(asked.count.into()),
        device_ids: (!asked.ids.is_empty()).then(|| asked.ids.clone()),
        // Each inner list is one alternative that satisfies the request.
        capabilities: Some(vec![asked.capabilities.clone()]),
        options: None,
    }
}

/// Parses a tmpfs mount: `PATH[:OPTIONS]`.
fn tmpfs(text: &str) -> (String, String) {
    let (path, options) = text.split_once(':').unwrap_or((text, ""));
    (path.to_owned(), options.to_owned())
}

/// Parses a device mapping: `HOST_PATH[:CONTAINER_PATH[:PERMISSIONS]]`.
fn device(text: &str) -> DeviceMapping {
    let mut parts = text.split(':').map(str::to_owned);
    let path = parts.next();
    DeviceMapping {
        path_in_container: parts.next().or_else(|| path.clone()),
        cgroup_permissions: parts.next().or_else(|| Some("rwm".to_owned())),
        path_on_host: path,
    }
}

/// Whether the runtime should create the host directory if it is missing.
fn creates_source(volume: &Volume) -> bool {
    volume.create && volume.source.starts_with('/')
}

/// Only the bind syntax has labels. It cannot express a path with a colon, and would create a missing directory.
fn can_relabel(volume: &Volume) -> bool {
    let source = Path::new(&volume.source);
    let has_colon = volume.source.contains(':') || volume.target.contains(':');
    source.is_absolute() && !has_colon && (volume.create || source.exists())
}

/// Formats a volume in bind syntax, for which the runtime creates a missing source.
fn bind(volume: &Volume, relabel: Option<&Relabel>) -> String {
    let mode = if volume.read_only { "ro" } else { "rw" };
    let label = match relabel {
        Some(Relabel::Shared) => ",z",
        Some(Relabel::Private) => ",Z",
        None => "",
    };
    format!("{}:{}:{mode}{label}", volume.source, volume.target)
}

/// With `no_copy`, the runtime does not fill an empty volume from the image.
fn mount(volume: &Volume, no_copy: bool) -> Mount {
    let typ = if volume.source.starts_with('/') {
        MountType::BIND
    } else {
        MountType::VOLUME
    };
    Mount {
        source: Some(volume.source.clone()),
        target: Some(volume.target.clone()),
        typ: Some(typ),
        read_only: Some(volume.read_only),
        volume_options: (no_copy && volume.is_named()).then(|| MountVolumeOptions {
            no_copy: Some(true),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    }
}

fn inside(port: &Port) -> String {
    format!("{}/{}", port.inside, port.transport)
}

fn bindings(ports: &[Port]) -> HashMap<String, Option<Vec<PortBinding>>> {
    let mut all: HashMap<String, Option<Vec<PortBinding>>> = HashMap::new();
    for port in ports {
        let binding = PortBinding {
            host_ip: port.address.map(|address| address.to_string()),
            host_port: Some(port.host.to_string()),
        };
        all.entry(inside(port))
            .or_default()
            .get_or_insert_default()
            .push(binding);
    }
    all
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_runner::cgroup::IDLE_SLICE;
    use starling_wire::options::ContainerOptions;

    use super::*;
    use crate::containers::client::CgroupDriver;
    use crate::containers::tests::launch;

    const ALL_LIMITS: Capabilities = Capabilities {
        limit_cpu: true,
        limit_memory: true,
        limit_pids: true,
        cgroups: Some(CgroupDriver::Systemd),
        use_own_slice: false,
        relabel: false,
        processors: 2,
    };

    fn made(launch: &Launch, can: Capabilities) -> (ContainerCreateBody, Vec<&'static str>) {
        let container = launch.container.as_deref().unwrap();
        let origin = Origin {
            node: "node",
            home: "/home",
            boot: "boot",
        };
        body(launch, container, origin, can)
    }

    #[test]
    fn omitted_settings_keep_the_image_defaults() {
        let (body, unsupported) = made(&launch(), ALL_LIMITS);
        assert_eq!(body.image.as_deref(), Some("app:latest"));
        assert_eq!((body.cmd, body.entrypoint, body.user), (None, None, None));
        let host = body.host_config.unwrap();
        assert_eq!(
            (host.memory, host.nano_cpus, host.pids_limit),
            (None, None, None)
        );
        assert!(unsupported.is_empty());
    }

    #[test]
    fn limits_are_clamped_or_reported_as_unsupported() {
        let mut launch = launch();
        launch.cpu_limit = Some(64_000);
        launch.memory_limit = Some(64 << 20);
        launch.container.as_mut().unwrap().pids = Some(9);
        let host = made(&launch, ALL_LIMITS).0.host_config.unwrap();
        // The CPU limit is capped at the machine's CPUs, and the memory limit allows no swap.
        assert_eq!(host.nano_cpus, Some(2_000_000_000));
        assert_eq!(
            (host.memory, host.memory_swap),
            (Some(64 << 20), Some(64 << 20))
        );
        assert_eq!(host.pids_limit, Some(9));
        launch.cpu_limit = Some(1);
        let host = made(&launch, ALL_LIMITS).0.host_config.unwrap();
        assert_eq!(host.nano_cpus, Some(10_000_000));
        let unable = Capabilities {
            limit_cpu: false,
            limit_memory: false,
            limit_pids: false,
            cgroups: None,
            processors: 1,
            ..ALL_LIMITS
        };
        let (body, mut unsupported) = made(&launch, unable);
        unsupported.sort_unstable();
        assert_eq!(unsupported, ["CPU", "memory", "process"]);
        let host = body.host_config.unwrap();
        assert_eq!(
            (host.memory, host.memory_swap, host.nano_cpus),
            (None, None, None)
        );
    }

    #[test]
    fn the_weight_follows_the_request_unless_the_job_sets_one() {
        let settings = |launch: &Launch, can| {
            let host = made(launch, can).0.host_config.unwrap();
            (host.cpu_shares, host.cgroup_parent, host.oom_score_adj)
        };
        let mut launch = launch();
        launch.isolation.cpu_request = Some(250);
        assert_eq!(settings(&launch, ALL_LIMITS), (Some(256), None, Some(200)));
        launch.isolation.is_batch = true;
        assert_eq!(settings(&launch, ALL_LIMITS), (Some(256), None, Some(600)));
        launch.isolation.is_best_effort = true;
        let idle = (Some(256), Some(IDLE_SLICE.to_owned()), Some(1_000));
        assert_eq!(settings(&launch, ALL_LIMITS), idle);
        let rootless = Capabilities {
            cgroups: None,
            ..ALL_LIMITS
        };
        assert_eq!(settings(&launch, rootless), (Some(2), None, Some(1_000)));
        launch
            .container
            .as_mut()
            .unwrap()
            .runtime
            .options
            .cpu_shares = Some(77);
        assert_eq!(settings(&launch, rootless).0, Some(77));
    }

    #[test]
    fn a_container_runs_below_the_slice_of_the_service() {
        let can = Capabilities {
            use_own_slice: true,
            ..ALL_LIMITS
        };
        let host = made(&launch(), can).0.host_config.unwrap();
        assert_eq!(
            host.cgroup_parent.as_deref(),
            Some("starling-containers.slice")
        );
    }

    #[test]
    fn only_requested_and_own_mounts_are_labelled_for_selinux() {
        let mut launch = launch();
        let container = launch.container.as_mut().unwrap();
        let volumes = [
            "/proc/self:/own:ro",
            "/dev:/private",
            "/sys:/plain",
            "/absent:/absent",
        ];
        container.volumes = volumes.map(|text| text.parse().unwrap()).to_vec();
        container.relabel_below(Path::new("/proc"));
        ContainerOptions::edit(&mut container.runtime.labels, |options| {
            options.relabel.extend(
                ["/private", "/absent"].map(|target| (target.to_owned(), Relabel::Private)),
            );
        });
        let host = made(
            &launch,
            Capabilities {
                relabel: true,
                ..ALL_LIMITS
            },
        )
        .0
        .host_config
        .unwrap();
        assert_eq!(
            host.binds.unwrap(),
            ["/proc/self:/own:ro,z", "/dev:/private:rw,Z"]
        );
        assert_eq!(host.mounts.unwrap().len(), 2);
        assert_eq!(
            made(&launch, ALL_LIMITS)
                .0
                .host_config
                .unwrap()
                .binds
                .unwrap(),
            [""; 0]
        );
    }

    #[test]
    fn options_are_passed_on() {
        let mut launch = launch();
        let container = launch.container.as_mut().unwrap();
        container.runtime.no_new_privileges = true;
        container.runtime.options = RuntimeOptions {
            tty: true,
            stdin_open: true,
            no_network: true,
            dns: vec!["192.168.1.1".into()],
            ulimits: [("nofile".to_owned(), "5:6".to_owned())].into(),
            memory_swap: Some(-1),
            security: vec!["label=disable".into()],
            device_requests: vec![DeviceRequest {
                count: -1,
                capabilities: vec!["gpu".into()],
                ..DeviceRequest::default()
            }],
            ..RuntimeOptions::default()
        };
        launch.memory_limit = Some(64 << 20);
        let (body, _) = made(&launch, ALL_LIMITS);
        assert_eq!((body.tty, body.open_stdin), (Some(true), Some(true)));
        let host = body.host_config.unwrap();
        assert_eq!(host.network_mode.as_deref(), Some("none"));
        assert_eq!(
            host.security_opt.unwrap(),
            ["no-new-privileges", "label=disable"]
        );
        assert_eq!(host.dns.unwrap(), ["192.168.1.1"]);
        let limits = &host.ulimits.unwrap()[0];
        assert_eq!((limits.soft, limits.hard), (Some(5), Some(6)));
        assert_eq!((host.memory, host.memory_swap), (Some(64 << 20), Some(-1)));
        let devices = &host.device_requests.unwrap()[0];
        assert_eq!(devices.count, Some(-1));
    }

    #[test]
    fn volumes_and_ports_are_mapped() {
        let mut launch = launch();
        let container = launch.container.as_mut().unwrap();
        container.volumes = vec!["/srv:/a:ro".parse().unwrap(), "data:/b".parse().unwrap()];
        container.ports = ["80:8080", "127.0.0.1:81:8080", "53:53/udp"]
            .map(|text| text.parse().unwrap())
            .to_vec();
        let (body, _) = made(&launch, ALL_LIMITS);
        let host = body.host_config.unwrap();
        let mounts = host.mounts.unwrap();
        assert_eq!(
            (mounts[0].typ, mounts[0].read_only),
            (Some(MountType::BIND), Some(true))
        );
        assert_eq!(
            (mounts[1].typ, mounts[1].read_only),
            (Some(MountType::VOLUME), Some(false))
        );
        let bindings = host.port_bindings.unwrap();
        assert_eq!(bindings["8080/tcp"].as_ref().unwrap().len(), 2);
        assert_eq!(bindings["53/udp"].as_ref().unwrap().len(), 1);
        assert!(body.exposed_ports.unwrap().contains(&"53/udp".to_owned()));
    }
}
