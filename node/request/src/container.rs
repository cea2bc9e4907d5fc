//! The part of a request that is for containers only.

use std::mem::take;

use starling_api::{ApiError, HealthRequest, JobRequest, PullPolicy};
use starling_spec::options::ContainerOptions;
use starling_spec::{Container, HealthCheck, Pull, ResolvedImage, Runtime};

use crate::{engine, from_spec_error, health, parse};

/// Takes the keys of a container out of a request. Returns `None` without an image. The health check stays unless the
/// container runtime runs it.
pub(crate) fn take_container(job: &mut JobRequest) -> Result<Option<Box<Container>>, ApiError> {
    let Some(image) = job.image.take() else {
        return reject_without_image(job).map(|()| None);
    };
    let volumes = job.volumes.iter().map(|text| text.parse());
    let is_delayed = ContainerOptions::parse(&job.labels)
        .map_err(from_spec_error)?
        .checks
        .is_some();
    let container = Container {
        image,
        pull: match job.pull {
            None | Some(PullPolicy::Missing) => Pull::Missing,
            Some(PullPolicy::Never) => Pull::Never,
            Some(PullPolicy::Always) => Pull::Always,
        },
        processors: Vec::new(),
        resolved: ResolvedImage::default(),
        entrypoint: take(&mut job.entrypoint),
        read_only: job.read_only.unwrap_or_default(),
        fs_group: job.fs_group,
        pids: job.pids,
        volumes: volumes.collect::<Result<_, _>>().map_err(from_spec_error)?,
        ports: parse::ports(&job.ports)?,
        health: engine_check(&mut job.health, is_delayed)?,
        runtime: Runtime {
            labels: take(&mut job.labels),
            cap_add: take(&mut job.cap_add),
            cap_drop: take(&mut job.cap_drop),
            no_new_privileges: job.no_new_privileges.unwrap_or_default(),
            tmpfs: take(&mut job.tmpfs),
            shm_size: job
                .shm_size
                .take()
                .map(|size| size.disk("shm_size"))
                .transpose()?,
            hostname: take(&mut job.hostname),
            extra_hosts: take(&mut job.extra_hosts),
            init: job.init.unwrap_or_default(),
            stop_signal: take(&mut job.stop_signal),
            privileged: job.privileged.unwrap_or_default(),
            devices: take(&mut job.devices),
            host_network: job.host_network.unwrap_or_default(),
            host_pid: job.host_pid.unwrap_or_default(),
            groups: take(&mut job.groups),
            sysctls: take(&mut job.sysctls),
            networks: take(&mut job.networks),
            options: job
                .engine
                .take()
                .map(engine::from_request)
                .unwrap_or_default(),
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
fn reject_without_image(job: &JobRequest) -> Result<(), ApiError> {
    let is_vm = job.vm.is_some();
    let given = [
        ("pull", job.pull.is_some()),
        ("entrypoint", job.entrypoint.is_some()),
        ("read_only", job.read_only.is_some()),
        ("fs_group", job.fs_group.is_some()),
        ("pids", job.pids.is_some() && is_vm),
        ("volumes", !job.volumes.is_empty() && is_vm),
        ("labels", !job.labels.is_empty()),
        ("cap_add", !job.cap_add.is_empty()),
        ("cap_drop", !job.cap_drop.is_empty()),
        ("no_new_privileges", job.no_new_privileges.is_some()),
        ("tmpfs", !job.tmpfs.is_empty()),
        ("shm_size", job.shm_size.is_some()),
        ("hostname", job.hostname.is_some()),
        ("extra_hosts", !job.extra_hosts.is_empty()),
        ("init", job.init.is_some()),
        ("stop_signal", job.stop_signal.is_some()),
        ("privileged", job.privileged.is_some()),
        ("devices", !job.devices.is_empty()),
        ("host_network", job.host_network.is_some()),
        ("host_pid", job.host_pid.is_some()),
        ("groups", !job.groups.is_empty()),
        ("sysctls", !job.sysctls.is_empty()),
        ("networks", !job.networks.is_empty()),
        ("engine", job.engine.is_some()),
        ("ports", !job.ports.is_empty() && !is_vm),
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

/// Sets the keys of a container. A health check that the request has already stays.
pub(crate) fn put_container(container: &Container, job: &mut JobRequest) {
    job.networks = container.runtime.aliases();
    let runtime = container.runtime.clone();
    job.image = Some(container.image.clone());
    job.pull = match container.pull {
        Pull::Missing => None,
        Pull::Never => Some(PullPolicy::Never),
        Pull::Always => Some(PullPolicy::Always),
    };
    job.entrypoint.clone_from(&container.entrypoint);
    job.read_only = container.read_only.then_some(true);
    job.fs_group = container.fs_group;
    job.pids = container.pids;
    job.volumes = container.volumes.iter().map(ToString::to_string).collect();
    job.ports = container.ports.iter().map(ToString::to_string).collect();
    if job.health.is_none() {
        job.health = container.health.as_ref().map(health::into_request);
    }
    job.labels = runtime.labels;
    job.cap_add = runtime.cap_add;
    job.cap_drop = runtime.cap_drop;
    job.tmpfs = runtime.tmpfs;
    job.hostname = runtime.hostname;
    job.extra_hosts = runtime.extra_hosts;
    job.stop_signal = runtime.stop_signal;
    job.devices = runtime.devices;
    job.groups = runtime.groups;
    job.sysctls = runtime.sysctls;
    job.no_new_privileges = runtime.no_new_privileges.then_some(true);
    job.init = runtime.init.then_some(true);
    job.privileged = runtime.privileged.then_some(true);
    job.host_network = runtime.host_network.then_some(true);
    job.host_pid = runtime.host_pid.then_some(true);
    job.shm_size = runtime.shm_size.map(|bytes| bytes.to_string().into());
    job.engine = engine::into_request(runtime.options);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_api::{DeviceRequest, RuntimeRequest};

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
