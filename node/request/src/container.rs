//! The part of a request that is for containers only.

use std::collections::BTreeMap;

use starling_api::{ApiError, HealthRequest, PullPolicy, Quantity, RuntimeRequest};
use starling_spec::options::ContainerOptions;
use starling_spec::{Container, HealthCheck, Pull, ResolvedImage, Runtime};

use crate::{SharedFields, engine, from_spec_error, health, parse};

/// The request fields that only containers have.
#[derive(Default)]
pub(crate) struct ContainerFields {
    pub(crate) image: Option<String>,
    pub(crate) pull: Option<PullPolicy>,
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) read_only: Option<bool>,
    pub(crate) fs_group: Option<u32>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) cap_add: Vec<String>,
    pub(crate) cap_drop: Vec<String>,
    pub(crate) no_new_privileges: Option<bool>,
    pub(crate) tmpfs: Vec<String>,
    pub(crate) shm_size: Option<Quantity>,
    pub(crate) hostname: Option<String>,
    pub(crate) extra_hosts: Vec<String>,
    pub(crate) init: Option<bool>,
    pub(crate) stop_signal: Option<String>,
    pub(crate) privileged: Option<bool>,
    pub(crate) devices: Vec<String>,
    pub(crate) host_network: Option<bool>,
    pub(crate) host_pid: Option<bool>,
    pub(crate) groups: Vec<String>,
    pub(crate) sysctls: BTreeMap<String, String>,
    pub(crate) networks: BTreeMap<String, Vec<String>>,
    pub(crate) engine: Option<RuntimeRequest>,
}

/// Returns the container of a request, or `None` without an image. Takes the health check out of
/// `shared` if the container runtime runs it.
pub(crate) fn from_request(
    fields: ContainerFields,
    shared: &mut SharedFields,
    is_vm: bool,
) -> Result<Option<Box<Container>>, ApiError> {
    if fields.image.is_none() {
        return reject_without_image(&fields, shared, is_vm).map(|()| None);
    }
    let ContainerFields {
        image,
        pull,
        entrypoint,
        read_only,
        fs_group,
        labels,
        cap_add,
        cap_drop,
        no_new_privileges,
        tmpfs,
        shm_size,
        hostname,
        extra_hosts,
        init,
        stop_signal,
        privileged,
        devices,
        host_network,
        host_pid,
        groups,
        sysctls,
        networks,
        engine,
    } = fields;
    let volumes = shared.volumes.iter().map(|text| text.parse());
    let is_delayed = ContainerOptions::parse(&labels)
        .map_err(from_spec_error)?
        .checks
        .is_some();
    let container = Container {
        image: image.unwrap_or_default(),
        pull: match pull {
            None | Some(PullPolicy::Missing) => Pull::Missing,
            Some(PullPolicy::Never) => Pull::Never,
            Some(PullPolicy::Always) => Pull::Always,
        },
        processors: Vec::new(),
        resolved: ResolvedImage::default(),
        entrypoint,
        read_only: read_only.unwrap_or_default(),
        fs_group,
        pids: shared.pids,
        volumes: volumes.collect::<Result<_, _>>().map_err(from_spec_error)?,
        ports: parse::ports(&shared.ports)?,
        health: engine_check(&mut shared.health, is_delayed)?,
        runtime: Runtime {
            labels,
            cap_add,
            cap_drop,
            no_new_privileges: no_new_privileges.unwrap_or_default(),
            tmpfs,
            shm_size: shm_size.map(|size| size.disk("shm_size")).transpose()?,
            hostname,
            extra_hosts,
            init: init.unwrap_or_default(),
            stop_signal,
            privileged: privileged.unwrap_or_default(),
            devices,
            host_network: host_network.unwrap_or_default(),
            host_pid: host_pid.unwrap_or_default(),
            groups,
            sysctls,
            networks,
            options: engine.map(engine::from_request).unwrap_or_default(),
        }
        .with_split_aliases(),
    };
    Ok(Some(Box::new(container)))
}

/// Takes the health check out of the request if the container runtime runs it: a command, or the image's check. The
/// daemon probes ports itself, and runs a command that `is_delayed`.
fn engine_check(
    check: &mut Option<HealthRequest>,
    is_delayed: bool,
) -> Result<Option<HealthCheck>, ApiError> {
    let is_own =
        |health: &HealthRequest| health.port.is_some() || (is_delayed && health.test.len() > 1);
    if check.as_ref().is_some_and(is_own) {
        // Disable the image's check, which could contradict the port probe.
        return Ok(Some(HealthCheck {
            test: vec!["NONE".to_owned()],
            ..HealthCheck::default()
        }));
    }
    let check = check.take();
    check.as_ref().map(health::from_request).transpose()
}

/// Rejects fields that would be ignored without an image.
fn reject_without_image(
    fields: &ContainerFields,
    shared: &SharedFields,
    is_vm: bool,
) -> Result<(), ApiError> {
    let ContainerFields {
        image: _,
        pull,
        entrypoint,
        read_only,
        fs_group,
        labels,
        cap_add,
        cap_drop,
        no_new_privileges,
        tmpfs,
        shm_size,
        hostname,
        extra_hosts,
        init,
        stop_signal,
        privileged,
        devices,
        host_network,
        host_pid,
        groups,
        sysctls,
        networks,
        engine,
    } = fields;
    let given = [
        ("pull", pull.is_some()),
        ("entrypoint", entrypoint.is_some()),
        ("read_only", read_only.is_some()),
        ("fs_group", fs_group.is_some()),
        ("pids", shared.pids.is_some() && is_vm),
        ("volumes", !shared.volumes.is_empty() && is_vm),
        ("labels", !labels.is_empty()),
        ("cap_add", !cap_add.is_empty()),
        ("cap_drop", !cap_drop.is_empty()),
        ("no_new_privileges", no_new_privileges.is_some()),
        ("tmpfs", !tmpfs.is_empty()),
        ("shm_size", shm_size.is_some()),
        ("hostname", hostname.is_some()),
        ("extra_hosts", !extra_hosts.is_empty()),
        ("init", init.is_some()),
        ("stop_signal", stop_signal.is_some()),
        ("privileged", privileged.is_some()),
        ("devices", !devices.is_empty()),
        ("host_network", host_network.is_some()),
        ("host_pid", host_pid.is_some()),
        ("groups", !groups.is_empty()),
        ("sysctls", !sysctls.is_empty()),
        ("networks", !networks.is_empty()),
        ("engine", engine.is_some()),
        ("ports", !shared.ports.is_empty() && !is_vm),
    ];
    match given.into_iter().find(|(_, given)| *given) {
        None => Ok(()),
        Some((field, _)) => Err(ApiError::invalid(
            field,
            match field {
                "ports" => "applies only to containers and virtual machines",
                _ => "applies only to containers",
            },
            "set `image`, or omit this key",
        )),
    }
}

/// Returns the request fields for `container`, and sets those that it has in `shared`.
pub(crate) fn into_request(container: &Container, shared: &mut SharedFields) -> ContainerFields {
    let Container {
        image,
        pull,
        // Found when the image is resolved, not requested.
        processors: _,
        resolved: _,
        entrypoint,
        read_only,
        fs_group,
        pids,
        volumes,
        ports,
        health,
        runtime,
    } = container.clone();
    let networks = runtime.aliases();
    let Runtime {
        labels,
        cap_add,
        cap_drop,
        no_new_privileges,
        tmpfs,
        shm_size,
        hostname,
        extra_hosts,
        init,
        stop_signal,
        privileged,
        devices,
        host_network,
        host_pid,
        groups,
        sysctls,
        networks: _,
        options,
    } = runtime;
    shared.pids = pids;
    shared.volumes = volumes.iter().map(ToString::to_string).collect();
    shared.ports = ports.iter().map(ToString::to_string).collect();
    if shared.health.is_none() {
        shared.health = health.as_ref().map(health::into_request);
    }
    ContainerFields {
        image: Some(image),
        pull: match pull {
            Pull::Missing => None,
            Pull::Never => Some(PullPolicy::Never),
            Pull::Always => Some(PullPolicy::Always),
        },
        entrypoint,
        read_only: read_only.then_some(true),
        fs_group,
        labels,
        cap_add,
        cap_drop,
        no_new_privileges: no_new_privileges.then_some(true),
        tmpfs,
        shm_size: shm_size.map(|bytes| bytes.to_string().into()),
        hostname,
        extra_hosts,
        init: init.then_some(true),
        stop_signal,
        privileged: privileged.then_some(true),
        devices,
        host_network: host_network.then_some(true),
        host_pid: host_pid.then_some(true),
        groups,
        sysctls,
        networks,
        engine: engine::into_request(options),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_api::{DeviceRequest, JobRequest};

    use super::super::{request_from_spec, spec_from_request};
    use super::*;

    fn whole() -> JobRequest {
        JobRequest {
            image: Some("registry.lan:5000/team/app:1.4".into()),
            pull: Some(PullPolicy::Never),
            entrypoint: Some(vec!["/init".into()]),
            read_only: Some(true),
            pids: Some(64),
            volumes: vec![
                "/srv/media:/media:ro".into(),
                "/srv/app:/app:create".into(),
                "data:/var/lib/data".into(),
            ],
            ports: vec!["8080:80".into(), "127.0.0.1:53:53/udp".into()],
            health: Some(HealthRequest {
                test: vec!["CMD".into(), "check".into()],
                interval: Some("1500ms".into()),
                timeout: Some("2000ms".into()),
                retries: Some(3),
                start_period: Some("60000ms".into()),
                start_interval: Some("500ms".into()),
                ..HealthRequest::default()
            }),
            labels: [("a".to_owned(), "b".to_owned())].into(),
            cap_add: vec!["NET_ADMIN".into()],
            cap_drop: vec!["ALL".into()],
            no_new_privileges: Some(true),
            tmpfs: vec!["/run:size=1m".into()],
            shm_size: Some("1048576".into()),
            hostname: Some("web".into()),
            extra_hosts: vec!["db:10.0.0.1".into()],
            init: Some(true),
            stop_signal: Some("SIGINT".into()),
            privileged: Some(true),
            devices: vec!["/dev/dri".into()],
            host_pid: Some(true),
            groups: vec!["video".into()],
            sysctls: [("net.core.somaxconn".to_owned(), "1024".to_owned())].into(),
            networks: [("app".to_owned(), vec!["web".to_owned()])].into(),
            engine: Some(RuntimeRequest {
                tty: Some(true),
                internal_networks: vec!["app".into()],
                ulimits: [("nofile".to_owned(), "1024:4096".to_owned())].into(),
                memory_swap: Some(-1),
                device_requests: vec![DeviceRequest {
                    count: Some(-1),
                    capabilities: vec!["gpu".into()],
                    ..DeviceRequest::default()
                }],
                ..RuntimeRequest::default()
            }),
            user: Some("1000:1000".into()),
            dir: Some("/app".into()),
            ..JobRequest::new(["serve"])
        }
    }

    #[test]
    fn a_container_round_trips() {
        let mut spec = spec_from_request(whole()).unwrap();
        assert_eq!(request_from_spec(&spec), whole());
        // Implied constraints are not part of the request.
        spec.imply_constraints();
        assert_eq!(request_from_spec(&spec), whole());
        let bare = JobRequest {
            image: Some("alpine".into()),
            ..JobRequest::new([""; 0])
        };
        let spec = spec_from_request(bare.clone()).unwrap();
        assert_eq!(request_from_spec(&spec), bare);
    }

    #[test]
    fn each_bad_field_is_named() {
        type Spoil = fn(&mut JobRequest);
        let cases: [(&str, Spoil); 15] = [
            ("health.interval", |r| {
                r.health.as_mut().unwrap().interval = Some("2h".into());
            }),
            ("health.test", |r| {
                r.health.as_mut().unwrap().test = vec!["check".into()];
            }),
            ("cap_add", |r| r.cap_add = vec!["NET ADMIN".into()]),
            ("labels", |r| {
                *r = JobRequest {
                    labels: r.labels.clone(),
                    ..JobRequest::new(["x"])
                };
            }),
            ("image", |r| r.image = Some("Not An Image".into())),
            ("volumes", |r| r.volumes = vec!["here:there".into()]),
            ("ports", |r| r.ports = vec!["80".into()]),
            ("pids", |r| r.pids = Some(0)),
            ("memory", |r| r.memory = Some("1MiB".into())),
            ("user", |r| r.user = Some("a:b:c".into())),
            ("pull", |r| r.image = None),
            ("entrypoint", |r| (r.image, r.pull) = (None, None)),
            ("volumes", |r| {
                *r = JobRequest {
                    volumes: r.volumes.clone(),
                    ..JobRequest::new(["x"])
                };
            }),
            ("ports", |r| {
                *r = JobRequest {
                    ports: r.ports.clone(),
                    ..JobRequest::new(["x"])
                };
            }),
            ("user", |r| {
                *r = JobRequest {
                    user: r.user.clone(),
                    ..JobRequest::new(["x"])
                };
            }),
        ];
        for (field, spoil) in cases {
            let mut request = whole();
            spoil(&mut request);
            let error = spec_from_request(request).unwrap_err();
            assert_eq!(error.field.as_deref(), Some(field), "{error}");
            assert!(error.remedy.is_some_and(|remedy| !remedy.is_empty()));
        }
    }
}
