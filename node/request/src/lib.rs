//! Converts between API job requests and job specifications.
//!
//! Each part takes its own keys out of a request, and puts them back. `tests/round_trip.rs` fails for a key that has no
//! effect, or that does not return.

mod batch;
pub mod confidential;
mod container;
mod copies;
mod engine;
mod files;
mod from_spec;
mod group;
mod health;
mod items;
pub mod middlewares;
mod one_off;
mod parse;
mod partition;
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

use std::mem::take;

use starling_api::{ApiError, JobRequest, MetricRequest, PartitionPolicy, ReconcilePolicy, RunsOn};
use starling_placement::{Constraint, Resources};
use starling_spec::job::{DEFAULT_CPU, DEFAULT_GRACE_MS, Partition, Reconcile};
use starling_spec::vm::DEFAULT_VM_GRACE_MS;
use starling_spec::{Group, JobSpec, Metric, Restart, Sharing, Sizing, SpecError, Vm};

pub use batch::launch_from_request;
pub use from_spec::request_from_spec;
pub use one_off::one_off;
pub use partition::{lacks_partition_policy, supports_waiting};
pub use project::{amount, check_project_name, project_settings};
pub use schedule::fill_in_time_zone;
pub use scheduling::{host_paths, scheduling_request, snapshot_needs};
pub use sharing::priority_view;
pub use sizing::{cpu_range, is_retarget, memory_range, target_from_request};
pub use update::update_settings;

/// Maximum length of a job name, in bytes.
pub const MAX_NAME: usize = 128;
/// Maximum number of attempts per task.
pub const MAX_ATTEMPTS: u32 = 10_000;

/// Validates `request` and fills in the defaults. An error names the invalid field.
pub fn spec_from_request(mut request: JobRequest) -> Result<JobSpec, ApiError> {
    let has_table = request.update.is_some();
    request.read_update_constraints()?;
    let options = update::options_from_request(request.update.clone().unwrap_or_default())?;
    request.update.take_if(|_| !has_table);
    request.inline_addresses();
    let mut spec = convert(request)?;
    spec.set_update_options(Some(options));
    spec.separate_declined_copies();
    spec.check().map_err(from_spec_error)?;
    sizing::check_sleep(&spec)?;
    Ok(spec)
}

fn convert(mut job: JobRequest) -> Result<JobSpec, ApiError> {
    let cpu_range = cpu_range(job.cpu.as_ref())?;
    let memory_range = memory_range(job.memory.as_ref())?;
    let mut without_backup = copies::take_backup_options(&mut job.volumes)?;
    let (mut volume_copies, writes_in_minority) = copies::from_request(&mut job.volumes)?;
    if let Some(engine) = &mut job.engine {
        without_backup.extend(copies::take_backup_options(&mut engine.own_volumes)?);
        volume_copies.extend(copies::from_request(&mut engine.own_volumes)?.0);
    }
    let container = container::take_container(&mut job)?;
    let cpu = job.cpu.as_ref().filter(|_| cpu_range.is_none());
    let cpu = cpu.map(|cpu| cpu.cpu_millis("cpu")).transpose()?;
    let memory = job.memory.as_ref().filter(|_| memory_range.is_none());
    let memory = memory.map(|memory| memory.memory("memory")).transpose()?;
    let vm = vm::from_request(job.vm.take(), &job.ports, memory)?;
    // A virtual machine needs memory for the hypervisor in addition to the guest.
    let memory = vm.as_deref().map(Vm::needs_memory).or(memory);
    let disk = job
        .disk
        .as_ref()
        .map(|disk| disk.disk("disk"))
        .transpose()?;
    let grace_ms = job.grace.as_ref().map_or_else(
        || Ok(default_grace(vm.is_some())),
        |grace| grace.millis("grace"),
    )?;
    let constraints = job
        .constraints
        .iter()
        .map(|text| text.parse::<Constraint>())
        .collect::<Result<_, _>>()
        .map_err(|error| {
            let remedy = "`starling inspect NODE` lists a node's labels";
            ApiError::invalid("constraints", error.to_string(), remedy)
        })?;
    let timeout_ms = job
        .timeout
        .as_ref()
        .map(|timeout| timeout.long_millis("timeout"))
        .transpose()?;
    let replace_after_ms = job
        .replace_after
        .as_ref()
        .map_or(Ok(0), |after| after.long_millis("replace_after"))?;
    let (restart, attempts) = parse::restart(job.restart, job.attempts)?;
    let ends_on_success = parse::ends_on_success(&job)?;
    let schedule = schedule::take_schedule(&mut job)?;
    let is_process = container.is_none() && vm.is_none();
    let mut spec = JobSpec {
        name: parse::name("name", job.name.take())?,
        project: parse::name("project", job.project.take())?,
        class: job.class.take().unwrap_or_default(),
        count: job.count,
        command: take(&mut job.command),
        env: take(&mut job.env),
        dir: parse::directory(job.dir.take())?,
        user: parse::user(job.user.take(), container.is_some())?,
        need: Resources {
            cpu: cpu.unwrap_or(DEFAULT_CPU),
            memory: memory.unwrap_or(0),
            disk: disk.unwrap_or(0),
        },
        cpu_limit: cpu,
        memory_limit: memory,
        pids_limit: job.pids.filter(|_| container.is_none()),
        constraints,
        restart: if ends_on_success {
            Restart::Always
        } else {
            restart
        },
        attempts,
        grace_ms,
        timeout_ms,
        partition: match job.partition {
            None | Some(PartitionPolicy::Keep) => Partition::Keep,
            Some(PartitionPolicy::Stop) => Partition::Stop,
            Some(PartitionPolicy::Wait) => Partition::Wait,
        },
        reconcile: match job.reconcile {
            Some(ReconcilePolicy::Replacement) => Reconcile::Replacement,
            Some(ReconcilePolicy::Original) => Reconcile::Original,
            None | Some(ReconcilePolicy::LongestRunning) => Reconcile::LongestRunning,
        },
        replace_after_ms,
        max_slowdown: parse::max_slowdown(job.max_slowdown)?,
        progress: job
            .progress
            .take()
            .map(|MetricRequest { metric, port, path }| {
                Box::new(Metric {
                    name: metric,
                    port,
                    path: path.unwrap_or_default(),
                })
            }),
        fence: job.fence.unwrap_or_default(),
        // Set on submission, not in the request.
        attached: false,
        container,
        vm,
        group: Group::default(),
        files: files::from_request(take(&mut job.files))?,
        secrets: secrets::from_request(&job.secrets)?,
        volumes: if is_process {
            take(&mut job.volumes)
        } else {
            Vec::new()
        },
        volume_copies,
        services: take(&mut job.services),
        expose: take(&mut job.expose),
        proxy_protocol: take(&mut job.proxy_protocol),
        collect: take(&mut job.collect),
        schedule,
        run_of: None,
        ready: update::ready_from_request(job.ready.take())?,
        publish: publish::from_request(&job.publish)?,
        routes: routes::from_request(take(&mut job.routes))?,
        health: job
            .health
            .as_ref()
            .map(|asked| health::from_request(asked).map(Box::new))
            .transpose()?,
        update: update::from_request(job.update.take())?,
        replaces: None,
        after: parse::after(&job.after)?,
        pipeline: starling_spec::pipeline::Pipeline::default(),
        sharing: Sharing::default(),
        sizing: Sizing::default(),
        batch: batch::take_batch(&mut job)?,
        items: None,
        key: String::new(),
        original: None,
    };
    spec.set_writes_in_minority(writes_in_minority);
    spec.set_volumes_without_backup(without_backup);
    spec.sharing.each_node = job.on == Some(RunsOn::EachNode) && spec.schedule.is_none();
    sharing::take_sharing(&mut job, &mut spec)?;
    sizing::take_sizing(&mut job, cpu_range, memory_range, &mut spec)?;
    items::take_items(&mut job, &mut spec)?;
    pipeline::take_pipeline(&mut job, &mut spec)?;
    publish::fill_in(&mut spec);
    group::apply(job.init_steps, job.sidecars, &mut spec)?;
    spec.set_ends_on_success(ends_on_success);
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
