//! The job in whose task `starling exec --new` runs a command.

use starling_api::{HealthRequest, JobRequest, Quantity, Reservation, RuntimeRequest};
use starling_placement::subnet::ADDRESS_KEY;
use starling_spec::JobSpec;
use starling_spec::options::{ContainerOptions, Labels, Relabel};

use crate::{request_from_spec, sharing::priority_view};

/// Time for which the job outlives its client.
const KEEP_ALIVE: &str = "30s";
/// The reservation, which must fit on a node that the service has nearly filled.
const RESERVED_MILLICORES: u32 = 10;
const RESERVED_BYTES: u64 = 4 << 20;
/// Maximum number of characters that the name takes from that of the service.
const MAX_PREFIX: usize = 24;

/// An idle task with the environment of the `service` that has this `id`, but without its names, ports and checks. A
/// container keeps the service's command for an exec session. `suffix` makes the name unique.
pub fn one_off(service: &JobSpec, id: &str, suffix: &str) -> JobRequest {
    let job = request_from_spec(service);
    let prefix = String::from_iter(job.name.as_deref().unwrap_or(id).chars().take(MAX_PREFIX));
    let mut constraints = job.constraints;
    constraints.retain(|text| text.split('=').next() != Some(ADDRESS_KEY));
    let cpu = service
        .cpu_limit
        .map(|limit| limit.min(RESERVED_MILLICORES));
    let memory = service.memory_limit.map(|limit| limit.min(RESERVED_BYTES));
    let common = JobRequest {
        name: Some(format!("{prefix}-run-{suffix}")),
        project: job.project,
        class: Some("one-off".to_owned()),
        keep_alive: Some(Quantity::Text(KEEP_ALIVE.to_owned())),
        priority: Some(priority_view(service.priority())),
        cpu: service
            .cpu_limit
            .map(|limit| Quantity::Text(format!("{limit}m"))),
        memory: service
            .memory_limit
            .map(|limit| Quantity::Text(limit.to_string())),
        request: Some(Reservation {
            cpu: Some(Quantity::Text(format!(
                "{}m",
                cpu.unwrap_or(RESERVED_MILLICORES)
            ))),
            memory: memory.map(|bytes| Quantity::Text(bytes.to_string())),
        }),
        pids: job.pids,
        resources: job.resources,
        constraints,
        env: job.env,
        dir: job.dir,
        user: job.user,
        files: job.files,
        secrets: job.secrets,
        volumes: job.volumes,
        services: job.services,
        ..JobRequest::new(["sleep", "2147483647"])
    };
    if job.image.is_none() {
        return common;
    }
    JobRequest {
        image: job.image,
        pull: job.pull,
        entrypoint: job.entrypoint,
        command: job.command,
        labels: labels(ContainerOptions::of(&job.labels), id),
        networks: job
            .networks
            .into_keys()
            .map(|network| (network, Vec::new()))
            .collect(),
        engine: job.engine.map(without_volume_options),
        health: Some(HealthRequest {
            test: vec!["NONE".to_owned()],
            ..HealthRequest::default()
        }),
        // The idle program handles no signal.
        stop_signal: Some("SIGKILL".to_owned()),
        read_only: job.read_only,
        fs_group: job.fs_group,
        cap_add: job.cap_add,
        cap_drop: job.cap_drop,
        no_new_privileges: job.no_new_privileges,
        tmpfs: job.tmpfs,
        shm_size: job.shm_size,
        extra_hosts: job.extra_hosts,
        init: job.init,
        privileged: job.privileged,
        devices: job.devices,
        host_network: job.host_network,
        host_pid: job.host_pid,
        groups: job.groups,
        sysctls: job.sysctls,
        ..common
    }
}

/// The options of variables and mounts. The service's other labels could make a proxy send it requests.
fn labels(service: ContainerOptions, id: &str) -> Labels {
    // A private label would lock the service's own tasks out.
    let relabel = service
        .relabel
        .keys()
        .map(|path| (path.clone(), Relabel::Shared));
    let options = ContainerOptions {
        one_off: id.to_owned(),
        relabel: relabel.collect(),
        placeholders: service.placeholders,
        no_copy: service.no_copy,
        claims: service.claims,
        storage: service.storage,
        ..ContainerOptions::default()
    };
    let mut labels = Labels::new();
    options.write(&mut labels);
    labels
}

/// The anonymous volumes of a one-off container are removed with it, so they have neither copies nor backups.
fn without_volume_options(mut engine: RuntimeRequest) -> RuntimeRequest {
    for volume in &mut engine.own_volumes {
        volume.truncate(volume.find(':').unwrap_or(volume.len()));
    }
    engine
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;
    use starling_spec::Restart;

    use super::*;
    use crate::spec_from_request;

    #[test]
    fn a_one_off_container_has_the_environment_of_its_service_but_no_traffic_or_data_of_its_own() {
        let service = json!({
            "name": "web", "project": "shop", "image": "app", "command": ["serve"], "restart": "always",
            "env": {"A": "b"}, "secrets": ["key,env=KEY"], "volumes": ["data:/data:copies=2", "/srv/x:/x"],
            "memory": "64MiB..1GiB", "cpu": "2", "ports": ["80:80"], "publish": "shop.test=80", "address": "192.0.2.1",
            "networks": {"shop": ["web", "www:8080=80"]}, "hostname": "web", "labels": {"traefik.enable": "true"},
            "ready": {"port": 80}, "after": ["db"], "constraints": ["disk=ssd"], "update": {"watch": "1s"},
            "sidecars": [{"name": "agent"}], "engine": {"own_volumes": ["/cache:copies=0"]},
        });
        let service = spec_from_request(serde_json::from_value(service).unwrap()).unwrap();
        let spec = spec_from_request(one_off(&service, "id", "x")).unwrap();
        assert_eq!(
            (&spec.env, &spec.secrets, &spec.volume_copies, &spec.command),
            (
                &service.env,
                &service.secrets,
                &service.volume_copies,
                &service.command
            )
        );
        assert_eq!((&*spec.name, spec.restart), ("web-run-x", Restart::Never));
        assert_eq!((spec.memory_limit, spec.need.cpu), (Some(1 << 30), 10));
        assert!(
            spec.binding_volumes().eq(["data"])
                && spec.constraints.contains(&"disk=ssd".parse().unwrap())
        );
        assert!(
            spec.is_one_off() && !spec.may_have_local_data() && spec.batch.keep_alive().is_some()
        );
        assert!(
            spec.ports().is_empty() && !spec.is_published() && spec.addresses().next().is_none()
        );
        let runtime = &spec.container.as_ref().unwrap().runtime;
        assert_eq!(runtime.aliases(), [("shop".to_owned(), Vec::new())].into());
        assert!(runtime.hostname.is_none() && !runtime.labels.contains_key("traefik.enable"));
        assert!(spec.after.is_empty() && !spec.has_ready_check());
    }
}
