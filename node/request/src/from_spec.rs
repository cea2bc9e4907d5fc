//! Converts a job specification back to the request that produces it.

use starling_api::{
    JobRequest, MetricRequest, PartitionPolicy, Quantity, ReconcilePolicy, RestartPolicy, RunsOn,
};
use starling_spec::job::{Partition, Reconcile};
use starling_spec::options::ContainerOptions;
use starling_spec::sizing::{AUTO_CPU, AUTO_MEMORY};
use starling_spec::{JobSpec, Metric, Restart};

use crate::container::{self, ContainerFields};
use crate::schedule::{self, ScheduleFields};
use crate::sharing::{self, SharingFields};
use crate::sizing::{self, SizingFields};
use crate::{
    SharedFields, batch, copies, default_grace, files, group, health, items, routes, update, vm,
};

/// Returns the request that produces `spec`.
pub fn request_from_spec(spec: &JobSpec) -> JobRequest {
    let mut request = convert(spec);
    request.add_update_keys(
        spec.update_options()
            .map(update::options_into_keys)
            .unwrap_or_default(),
    );
    request
}

fn convert(spec: &JobSpec) -> JobRequest {
    let JobSpec {
        name,
        project,
        class,
        count,
        command,
        env,
        dir,
        user,
        need,
        cpu_limit,
        memory_limit,
        pids_limit,
        constraints,
        restart,
        attempts,
        grace_ms,
        timeout_ms,
        partition,
        reconcile,
        replace_after_ms,
        max_slowdown,
        progress,
        fence,
        container,
        vm,
        files,
        secrets,
        volumes,
        volume_copies,
        services,
        expose,
        proxy_protocol,
        collect,
        schedule,
        ready,
        publish,
        routes,
        health,
        update,
        after,
        pipeline,
        sharing,
        sizing,
        batch,
        group: _,
        items: _,
        // Set on submission or by the cluster, not requested.
        attached: _,
        run_of: _,
        replaces: _,
        key: _,
        original: _,
    } = spec;
    let SharingFields {
        request,
        resources,
        priority,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
    } = sharing::into_request(spec);
    let SizingFields {
        target,
        max_count,
        sleep_after,
        progress_pipe,
        progress_total,
        progress_file,
    } = sizing::into_request(sizing);
    let (max_parallel, max_failures, keep_alive, offers) = batch::keys(batch);
    let (each_file, each_line, array) = items::keys(spec);
    let (inputs, after_jobs) = crate::pipeline::keys(pipeline);
    let cpu_range = sizing.cpu.map(|it| sizing::range_text(it, AUTO_CPU, "m"));
    let memory_range = (sizing.memory).map(|it| sizing::range_text(it, AUTO_MEMORY, ""));
    let bytes = |bytes: u64| (bytes > 0).then(|| Quantity::Text(bytes.to_string()));
    let (restart, attempts) = match restart {
        Restart::Never => (None, None),
        Restart::OnFailure => (Some(RestartPolicy::OnFailure), Some(*attempts)),
        Restart::Always => (
            Some(RestartPolicy::Always),
            Some(*attempts).filter(|most| *most != u32::MAX),
        ),
    };
    let reconcile = match reconcile {
        Reconcile::Replacement => Some(ReconcilePolicy::Replacement),
        Reconcile::Original => Some(ReconcilePolicy::Original),
        Reconcile::LongestRunning => None,
    };
    let replace_after = Some(*replace_after_ms).filter(|millis| *millis > 0);
    let constraints = constraints.iter();
    let implied = spec.implied_constraints();
    let asked = constraints.filter(|constraint| !implied.contains(constraint));
    let grace = default_grace(vm.is_some());
    let mut shared = SharedFields {
        memory: bytes(memory_limit.unwrap_or(0)),
        pids: *pids_limit,
        volumes: volumes.clone(),
        ports: Vec::new(),
        health: health.as_deref().map(health::into_request),
    };
    let ScheduleFields {
        schedule,
        time_zone,
        overlap,
        late,
        on,
    } = schedule
        .as_deref()
        .map(schedule::into_request)
        .unwrap_or_default();
    let ContainerFields {
        image,
        pull,
        entrypoint,
        read_only,
        fs_group,
        mut labels,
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
    } = container
        .as_deref()
        .map(|container| container::into_request(container, &mut shared))
        .unwrap_or_default();
    if sharing.set.is_some() && container.is_some() {
        ContainerOptions::edit(&mut labels, |it| it.set.clone_from(&sharing.set));
    }
    let vm = vm.as_deref().map(|vm| vm::into_request(vm, &mut shared));
    let mut policies = volume_copies.clone();
    copies::into_request(
        &mut policies,
        spec.writes_in_minority(),
        &mut shared.volumes,
    );
    copies::add_backup_options(spec.volumes_without_backup(), &mut shared.volumes);
    let (init_steps, sidecars) = group::into_request(spec, &mut policies);
    let SharedFields {
        memory,
        pids,
        volumes,
        ports,
        health,
    } = shared;
    JobRequest {
        name: (!name.is_empty()).then(|| name.clone()),
        project: (!project.is_empty()).then(|| project.clone()),
        class: (!class.is_empty()).then(|| class.clone()),
        count: sizing.count.map_or(*count, |range| range.min),
        each_file,
        each_line,
        array,
        max_parallel,
        max_failures,
        keep_alive,
        offers,
        max_count,
        target,
        sleep_after,
        env: env.clone(),
        dir: dir.clone(),
        user: user.clone(),
        cpu: cpu_range.or_else(|| cpu_limit.map(|cpu| format!("{cpu}m").into())),
        disk: bytes(need.disk),
        request,
        resources,
        priority,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
        constraints: asked.map(ToString::to_string).collect(),
        restart,
        attempts,
        timeout: timeout_ms.map(|millis| format!("{millis}ms").into()),
        partition: (*partition == Partition::Stop).then_some(PartitionPolicy::Stop),
        reconcile,
        progress: progress
            .as_deref()
            .map(|Metric { name, port, path }| MetricRequest {
                metric: name.clone(),
                port: *port,
                path: (!path.is_empty()).then(|| path.clone()),
            }),
        progress_pipe,
        progress_total,
        progress_file,
        fence: fence.then_some(true),
        files: files::of_step(files, ""),
        secrets: crate::secrets::of_step(secrets, ""),
        init_steps,
        sidecars,
        services: services.clone(),
        expose: expose.clone(),
        proxy_protocol: proxy_protocol.clone(),
        collect: collect.clone(),
        replace_after: replace_after.map(|millis| format!("{millis}ms").into()),
        max_slowdown: (*max_slowdown > 0).then(|| f64::from(*max_slowdown) / 1e3),
        ready: ready.as_deref().map(update::ready_into_request),
        publish: publish.iter().map(ToString::to_string).collect(),
        routes: routes::into_request(routes),
        update: update.as_deref().map(update::into_request),
        after_jobs,
        inputs,
        after: after.iter().map(ToString::to_string).collect(),
        grace: (*grace_ms != grace).then(|| format!("{grace_ms}ms").into()),
        command: command.clone(),
        vm,
        memory: memory_range.or(memory),
        pids,
        volumes,
        ports,
        health,
        schedule,
        time_zone,
        overlap,
        late,
        on: on.or_else(|| sharing.each_node.then_some(RunsOn::EachNode)),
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
    }
}
