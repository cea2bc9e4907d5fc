//! Converts a job specification back to the request that produces it.

use starling_api::{
    JobRequest, MetricRequest, PartitionPolicy, Quantity, ReconcilePolicy, RestartPolicy, RunsOn,
};
use starling_spec::job::{Partition, Reconcile};
use starling_spec::{JobSpec, Metric, Restart};

use crate::{
    batch, container, copies, default_grace, files, group, health, items, pipeline, routes,
    schedule, secrets, sharing, sizing, update, vm,
};

/// Returns the request that produces `spec`.
pub fn request_from_spec(spec: &JobSpec) -> JobRequest {
    let bytes = |bytes: u64| (bytes > 0).then(|| Quantity::Text(bytes.to_string()));
    let millis = |millis: u64| Quantity::Text(format!("{millis}ms"));
    let given = |text: &String| (!text.is_empty()).then(|| text.clone());
    let (restart, attempts) = match spec.restart {
        Restart::Never => (None, None),
        Restart::OnFailure => (Some(RestartPolicy::OnFailure), Some(spec.attempts)),
        Restart::Always if spec.ends_on_success() => match spec.attempts {
            1 => (None, None),
            attempts => (Some(RestartPolicy::OnFailure), Some(attempts)),
        },
        Restart::Always => (
            Some(RestartPolicy::Always),
            Some(spec.attempts).filter(|most| *most != u32::MAX),
        ),
    };
    let implied = spec.implied_constraints();
    let asked = spec
        .constraints
        .iter()
        .filter(|constraint| !implied.contains(constraint));
    let has_own_grace = spec.grace_ms != default_grace(spec.vm.is_some());
    let mut job = JobRequest {
        name: given(&spec.name),
        project: given(&spec.project),
        class: given(&spec.class),
        count: spec.count,
        command: spec.command.clone(),
        env: spec.env.clone(),
        dir: spec.dir.clone(),
        user: spec.user.clone(),
        cpu: spec.cpu_limit.map(|cpu| format!("{cpu}m").into()),
        memory: spec.memory_limit.and_then(bytes),
        disk: bytes(spec.need.disk),
        pids: spec.pids_limit,
        constraints: asked.map(ToString::to_string).collect(),
        on: spec.sharing.each_node.then_some(RunsOn::EachNode),
        restart,
        service: spec.ends_on_success().then_some(true),
        attempts,
        grace: has_own_grace.then(|| millis(spec.grace_ms.into())),
        timeout: spec.timeout_ms.map(millis),
        partition: match spec.partition {
            // A schedule would otherwise get `wait` when it is submitted again.
            Partition::Keep if spec.schedule.is_some() && spec.obstacle_to_waiting().is_none() => {
                Some(PartitionPolicy::Keep)
            }
            Partition::Keep => None,
            Partition::Stop => Some(PartitionPolicy::Stop),
            Partition::Wait => Some(PartitionPolicy::Wait),
        },
        reconcile: match spec.reconcile {
            Reconcile::Replacement => Some(ReconcilePolicy::Replacement),
            Reconcile::Original => Some(ReconcilePolicy::Original),
            Reconcile::LongestRunning => None,
        },
        replace_after: (spec.replace_after_ms > 0).then(|| millis(spec.replace_after_ms)),
        max_slowdown: (spec.max_slowdown > 0).then(|| f64::from(spec.max_slowdown) / 1e3),
        progress: spec
            .progress
            .as_deref()
            .map(|Metric { name, port, path }| MetricRequest {
                metric: name.clone(),
                port: *port,
                path: given(path),
            }),
        fence: spec.fence.then_some(true),
        files: files::of_step(&spec.files, ""),
        secrets: secrets::of_step(&spec.secrets, ""),
        volumes: spec.volumes.clone(),
        services: spec.services.clone(),
        expose: spec.expose.clone(),
        proxy_protocol: spec.proxy_protocol.clone(),
        collect: spec.collect.clone(),
        ready: spec.ready.as_deref().map(update::ready_into_request),
        health: spec.health.as_deref().map(health::into_request),
        publish: spec.publish.iter().map(ToString::to_string).collect(),
        routes: routes::into_request(&spec.routes),
        update: update::update_settings(spec),
        after: spec.after.iter().map(ToString::to_string).collect(),
        ..JobRequest::default()
    };
    if let Some(container) = &spec.container {
        container::put_container(container, &mut job);
    }
    if let Some(vm) = &spec.vm {
        vm::put_vm(vm, &mut job);
    }
    if let Some(schedule) = &spec.schedule {
        schedule::put_schedule(schedule, &mut job);
    }
    sharing::put_sharing(spec, &mut job);
    sizing::put_sizing(&spec.sizing, &mut job);
    batch::put_batch(&spec.batch, &mut job);
    items::put_items(spec, &mut job);
    pipeline::put_pipeline(&spec.pipeline, &mut job);
    let mut policies = copies::policies(spec);
    copies::into_request(&mut policies, spec.writes_in_minority(), &mut job.volumes);
    copies::add_backup_options(spec.volumes_without_backup(), &mut job.volumes);
    if let Some(engine) = &mut job.engine {
        copies::into_request(&mut policies, false, &mut engine.own_volumes);
        copies::add_backup_options(spec.volumes_without_backup(), &mut engine.own_volumes);
    }
    (job.init_steps, job.sidecars) = group::into_request(spec, &mut policies);
    job
}
