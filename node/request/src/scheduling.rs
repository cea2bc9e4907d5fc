//! The part of a job that affects scheduling, for snapshots.

use std::collections::BTreeSet;

use starling_api::JobRequest;
use starling_api::whatif::SnapshotNeeds;
use starling_spec::{Batch, Condition, Container, CopyPolicy, JobSpec, Volume};

use crate::request_from_spec;

/// Stands for the command and the image.
const PLACEHOLDER: &str = "redacted";

/// The directories and devices of its node that a job uses.
fn host_data(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let mounts = spec
        .containers()
        .flat_map(|it| &it.volumes)
        .map(|it| it.source.as_str());
    let devices = spec
        .containers()
        .flat_map(|it| &it.runtime.devices)
        .filter_map(|it| it.split(':').next());
    let dir = spec.dir.as_deref().filter(|_| spec.container.is_none());
    mounts
        .chain(devices)
        .chain(dir)
        .filter(|it| it.starts_with('/'))
}

/// The absolute paths that a job needs on its node.
pub fn host_paths(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let program = spec
        .command
        .first()
        .filter(|it| spec.container.is_none() && it.starts_with('/'));
    host_data(spec).chain(program.map(String::as_str))
}

/// The needs that a spec shows. Only the cluster knows which nodes meet them.
pub fn snapshot_needs(spec: &JobSpec) -> SnapshotNeeds {
    let awaited = spec
        .after
        .iter()
        .filter(|it| it.condition != Condition::Succeeded)
        .map(|it| &it.name);
    SnapshotNeeds {
        serves: spec.is_published()
            || spec.ready.is_some()
            || !spec.expose.is_empty()
            || !spec.ports().is_empty(),
        services: spec
            .services
            .iter()
            .chain(awaited)
            .map(|it| spec.resolve_name(it))
            .collect(),
        host_paths: host_paths(spec).next().is_some(),
        host_data: host_data(spec).next().is_some(),
        secrets: !spec.secrets.is_empty(),
        ..SnapshotNeeds::default()
    }
}

/// A valid request that is scheduled like `spec`. It has only the fields that are listed here, so a new field with
/// sensitive text stays out of it. The size is fixed at the present one, and a virtual machine becomes a process.
pub fn scheduling_request(spec: &JobSpec) -> JobRequest {
    let (mut volumes, mut expose) = (Vec::new(), Vec::new());
    let container = spec.container.is_some().then(|| {
        let mounts = spec.kept_volumes().map(|name| Volume {
            source: name.to_owned(),
            target: format!("/volumes/{name}"),
            ..Volume::default()
        });
        Box::new(Container {
            image: PLACEHOLDER.to_owned(),
            volumes: mounts.collect(),
            ports: spec.reserved_ports(),
            ..Container::default()
        })
    });
    if container.is_none() {
        volumes.extend(spec.kept_volumes().map(str::to_owned));
        let ports: BTreeSet<u16> = spec.reserved_ports().iter().map(|it| it.host).collect();
        expose.extend(ports);
    }
    let copies = spec.volume_copies.iter().map(|(name, policy)| {
        let policy = CopyPolicy {
            count: policy.count,
            every_ms: policy.every_ms,
            before: String::new(),
            lost_after_ms: policy.lost_after_ms,
        };
        (name.clone(), policy)
    });
    let batch = Batch {
        max_parallel: spec.batch.max_parallel,
        ..Batch::default()
    };
    // The omitted features still restrict the job to the nodes that support them.
    let mut constraints = spec.constraints.clone();
    let implied = spec.implied_constraints().into_iter();
    constraints.extend(implied.filter(|it| !spec.constraints.contains(it)));
    let mut reduced = JobSpec {
        name: spec.name.clone(),
        project: spec.project.clone(),
        class: spec.class_name(),
        count: spec.count.max(1),
        command: vec![PLACEHOLDER.to_owned()],
        need: spec.need,
        constraints,
        restart: spec.restart,
        attempts: spec.attempts,
        grace_ms: spec.grace_ms,
        partition: spec.partition,
        reconcile: spec.reconcile,
        replace_after_ms: spec.replace_after_ms,
        max_slowdown: spec.max_slowdown,
        container,
        volumes,
        volume_copies: copies.collect(),
        expose,
        schedule: spec.schedule.clone(),
        update: spec.update.clone(),
        after: spec.after.clone(),
        sharing: spec.sharing.clone(),
        batch,
        ..JobSpec::default()
    };
    reduced.set_writes_in_minority(spec.writes_in_minority());
    reduced.set_ends_on_success(spec.ends_on_success());
    request_from_spec(&reduced)
}
