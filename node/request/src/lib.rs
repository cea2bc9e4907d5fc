//! Converts between API job requests and job specifications.
//!
//! Both directions destructure their input and build their output without `..`. Together with the
//! lint below, this makes a field that a conversion forgets a compile error.

#![deny(unused_variables)]

mod batch;
#[doc(hidden)]
pub mod confidential;
mod container;
mod copies;
mod engine;
mod files;
mod from_spec;
mod group;
mod health;
mod items;
#[doc(hidden)]
pub mod middlewares;
mod parse;
mod pipeline;
mod project;
mod publish;
mod routes;
mod schedule;
mod scheduling;
mod secrets;
mod sharing;
mod sizing;
mod update;
mod vm;

use starling_api::{
    ApiError, HealthRequest, JobRequest, MetricRequest, PartitionPolicy, Quantity, ReconcilePolicy,
    RunsOn,
};
use starling_placement::{Constraint, Resources};
use starling_spec::job::{DEFAULT_CPU, DEFAULT_GRACE_MS, Partition, Reconcile};
use starling_spec::vm::DEFAULT_VM_GRACE_MS;
use starling_spec::{Group, JobSpec, Metric, Sharing, Sizing, SpecError, Vm};

use crate::container::ContainerFields;
use crate::schedule::ScheduleFields;
use crate::sharing::SharingFields;
use crate::sizing::SizingFields;

pub use batch::launch_from_request;
pub use from_spec::request_from_spec;
pub use project::{amount, check_project_name, project_settings};
pub use schedule::fill_in_time_zone;
#[doc(hidden)]
pub use scheduling::{host_paths, scheduling_request, snapshot_needs};
pub use sharing::priority_view;
pub use sizing::{cpu_range, is_retarget, memory_range, target_from_request};

/// Maximum length of a job name, in bytes.
pub const MAX_NAME: usize = 128;
/// Maximum number of attempts per task.
pub const MAX_ATTEMPTS: u32 = 10_000;

/// The request fields whose place in the specification depends on the kind of task.
struct SharedFields {
    memory: Option<Quantity>,
    pids: Option<u32>,
    volumes: Vec<String>,
    ports: Vec<String>,
    health: Option<HealthRequest>,
}

/// Validates `request` and fills in the defaults. An error names the invalid field.
pub fn spec_from_request(mut request: JobRequest) -> Result<JobSpec, ApiError> {
    let options = update::options_from_keys(request.take_update_keys()?)?;
    let mut spec = convert(request)?;
    spec.set_update_options(Some(options));
    spec.check().map_err(from_spec_error)?;
    sizing::check_sleep(&spec)?;
    Ok(spec)
}

fn convert(request: JobRequest) -> Result<JobSpec, ApiError> {
    let JobRequest {
        name,
        project,
        class,
        count,
        max_count,
        each_file,
        each_line,
        array,
        max_parallel,
        max_failures,
        keep_alive,
        offers,
        target,
        sleep_after,
        command,
        image,
        pull,
        entrypoint,
        read_only,
        fs_group,
        pids,
        volumes,
        services,
        expose,
        proxy_protocol,
        ports,
        publish,
        routes,
        health,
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
        vm,
        env,
        dir,
        user,
        cpu,
        memory,
        disk,
        request,
        resources,
        priority,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
        constraints,
        restart,
        attempts,
        grace,
        timeout,
        partition,
        reconcile,
        replace_after,
        max_slowdown,
        progress,
        progress_pipe,
        progress_total,
        progress_file,
        fence,
        files,
        secrets,
        collect,
        schedule,
        time_zone,
        overlap,
        late,
        on,
        after,
        after_jobs,
        inputs,
        ready,
        update,
        init_steps,
        sidecars,
    } = request;
    let ranges = (cpu_range(cpu.as_ref())?, memory_range(memory.as_ref())?);
    let cpu = cpu.filter(|_| ranges.0.is_none());
    let mut shared = SharedFields {
        memory: memory.filter(|_| ranges.1.is_none()),
        pids,
        volumes,
        ports,
        health,
    };
    let container_fields = ContainerFields {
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
    };
    let without_backup = copies::take_backup_options(&mut shared.volumes)?;
    let (volume_copies, writes_in_minority) = copies::from_request(&mut shared.volumes)?;
    let container = container::from_request(container_fields, &mut shared, vm.is_some())?;
    let cpu = cpu.as_ref().map(|cpu| cpu.cpu_millis("cpu")).transpose()?;
    let memory = shared
        .memory
        .as_ref()
        .map(|memory| memory.memory("memory"))
        .transpose()?;
    let vm = vm::from_request(vm, &shared.ports, memory)?;
    // A virtual machine needs memory for the hypervisor in addition to the guest.
    let memory = vm.as_deref().map(Vm::needs_memory).or(memory);
    let disk = disk.as_ref().map(|disk| disk.disk("disk")).transpose()?;
    let grace_ms = grace.as_ref().map_or_else(
        || Ok(default_grace(vm.is_some())),
        |grace| grace.millis("grace"),
    )?;
    let constraints = constraints
        .iter()
        .map(|text| text.parse::<Constraint>())
        .collect::<Result<_, _>>()
        .map_err(|error| {
            let remedy = "`starling inspect NODE` lists a node's labels";
            ApiError::invalid("constraints", error.to_string(), remedy)
        })?;
    let timeout_ms = timeout
        .as_ref()
        .map(|timeout| timeout.long_millis("timeout"))
        .transpose()?;
    let replace_after_ms = replace_after
        .as_ref()
        .map_or(Ok(0), |after| after.long_millis("replace_after"))?;
    let (restart, attempts) = parse::restart(restart, attempts)?;
    let schedule = schedule::from_request(ScheduleFields {
        schedule,
        time_zone,
        overlap,
        late,
        on,
    })?;
    let is_process = container.is_none() && vm.is_none();
    let mut spec = JobSpec {
        name: parse::name("name", name)?,
        project: parse::name("project", project)?,
        class: class.unwrap_or_default(),
        count,
        command,
        env,
        dir: parse::directory(dir)?,
        user: parse::user(user, container.is_some())?,
        need: Resources {
            cpu: cpu.unwrap_or(DEFAULT_CPU),
            memory: memory.unwrap_or(0),
            disk: disk.unwrap_or(0),
        },
        cpu_limit: cpu,
        memory_limit: memory,
        pids_limit: shared.pids.filter(|_| container.is_none()),
        constraints,
        restart,
        attempts,
        grace_ms,
        timeout_ms,
        partition: match partition {
            None | Some(PartitionPolicy::Keep) => Partition::Keep,
            Some(PartitionPolicy::Stop) => Partition::Stop,
        },
        reconcile: match reconcile {
            Some(ReconcilePolicy::Replacement) => Reconcile::Replacement,
            Some(ReconcilePolicy::Original) => Reconcile::Original,
            None | Some(ReconcilePolicy::LongestRunning) => Reconcile::LongestRunning,
        },
        replace_after_ms,
        max_slowdown: parse::max_slowdown(max_slowdown)?,
        progress: progress.map(|MetricRequest { metric, port, path }| {
            Box::new(Metric {
                name: metric,
                port,
                path: path.unwrap_or_default(),
            })
        }),
        fence: fence.unwrap_or_default(),
        // Set on submission, not in the request.
        attached: false,
        container,
        vm,
        group: Group::default(),
        files: files::from_request(files)?,
        secrets: secrets::from_request(&secrets)?,
        volumes: if is_process {
            shared.volumes
        } else {
            Vec::new()
        },
        volume_copies,
        services,
        expose,
        proxy_protocol,
        collect,
        schedule,
        run_of: None,
        ready: update::ready_from_request(ready)?,
        publish: publish::from_request(&publish)?,
        routes: routes::from_request(routes)?,
        health: shared
            .health
            .as_ref()
            .map(|asked| health::from_request(asked).map(Box::new))
            .transpose()?,
        update: update::from_request(update)?,
        replaces: None,
        after: parse::after(&after)?,
        pipeline: starling_spec::pipeline::Pipeline::default(),
        sharing: Sharing::default(),
        sizing: Sizing::default(),
        batch: batch::from_request((max_parallel, max_failures, keep_alive, offers))?,
        items: None,
        key: String::new(),
        original: None,
    };
    spec.set_writes_in_minority(writes_in_minority);
    spec.set_volumes_without_backup(without_backup);
    spec.sharing.each_node = on == Some(RunsOn::EachNode) && spec.schedule.is_none();
    let reservation = request.clone().unwrap_or_default();
    let sharing = SharingFields {
        request,
        resources,
        priority,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
    };
    sharing::apply(sharing, &mut spec)?;
    let sizing = SizingFields {
        target,
        max_count,
        sleep_after,
        progress_pipe,
        progress_total,
        progress_file,
    };
    sizing::apply(sizing, ranges, &reservation, &mut spec)?;
    items::apply(&mut spec, (each_file, each_line, array))?;
    pipeline::apply(&mut spec, (inputs, after_jobs))?;
    publish::fill_in(&mut spec);
    group::apply(init_steps, sidecars, &mut spec)?;
    Ok(spec)
}

/// The default grace period, in milliseconds.
const fn default_grace(is_vm: bool) -> u32 {
    if is_vm {
        DEFAULT_VM_GRACE_MS
    } else {
        DEFAULT_GRACE_MS
    }
}

/// Converts a validation error to an API error.
pub fn from_spec_error(error: SpecError) -> ApiError {
    ApiError::invalid(&error.field, error.problem, error.remedy)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
