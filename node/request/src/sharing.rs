//! Converts reservations, priorities, named resources and placement rules.

use std::mem::take;

use starling_api::{ApiError, JobPriority, JobRequest, Quantity, Reservation};
use starling_placement::Priority;
use starling_placement::items::WHOLE;
use starling_spec::JobSpec;
use starling_spec::job::DEFAULT_CPU;
use starling_spec::options::ContainerOptions;

/// The API's name for a priority.
pub const fn priority_view(priority: Priority) -> JobPriority {
    match priority {
        Priority::BestEffort => JobPriority::BestEffort,
        Priority::Service => JobPriority::Service,
        Priority::System => JobPriority::System,
        _ => JobPriority::Batch,
    }
}

/// Moves the keys to a specification that has its limits and its restart policy.
pub(crate) fn take_sharing(job: &mut JobRequest, spec: &mut JobSpec) -> Result<(), ApiError> {
    if let Some(request) = &job.request {
        reserve(request, spec)?;
    }
    // The default is not stored, so that specifying it does not change a job.
    let default = spec.priority();
    let mut others = Priority::ALL.into_iter().filter(|other| *other != default);
    let sharing = &mut spec.sharing;
    sharing.priority = others.find(|other| Some(priority_view(*other)) == job.priority);
    for (name, amount) in take(&mut job.resources) {
        sharing.resources.insert(name, amount.items("resources")?);
    }
    sharing.gang = job.gang.unwrap_or_default();
    sharing.spread = job.spread.take();
    sharing.near = take(&mut job.near);
    sharing.apart = take(&mut job.apart);
    sharing.max_unavailable = job.max_unavailable;
    if let Some(container) = &mut spec.container {
        sharing.set = ContainerOptions::edit(&mut container.runtime.labels, |it| it.set.take());
    }
    Ok(())
}

fn reserve(request: &Reservation, spec: &mut JobSpec) -> Result<(), ApiError> {
    let above_limit = |limit: &str, amount: &Quantity| {
        ApiError::invalid(
            &format!("request.{limit}"),
            format!("`{amount}` is above the {limit} limit"),
            format!("request less, or raise `{limit}`"),
        )
    };
    if let Some(cpu) = &request.cpu {
        spec.need.cpu = cpu.cpu_millis("request.cpu")?;
        if spec.cpu_limit.is_some_and(|limit| spec.need.cpu > limit) {
            return Err(above_limit("cpu", cpu));
        }
    }
    if let Some(memory) = &request.memory {
        if spec.vm.is_some() {
            let problem = "a virtual machine always reserves all of its memory";
            return Err(ApiError::invalid(
                "request.memory",
                problem,
                "set only `memory`",
            ));
        }
        spec.need.memory = memory.memory("request.memory")?;
        if spec
            .memory_limit
            .is_some_and(|limit| spec.need.memory > limit)
        {
            return Err(above_limit("memory", memory));
        }
    }
    Ok(())
}

/// Sets the keys in a request that has the labels of its container.
pub(crate) fn put_sharing(spec: &JobSpec, job: &mut JobRequest) {
    let need = spec.main_need();
    let mut request = Reservation::default();
    let is_specified = need.cpu != spec.cpu_limit.unwrap_or(DEFAULT_CPU)
        || crate::sizing::defaults_to_auto(spec, spec.sizing.target.is_some());
    if is_specified && spec.sizing.cpu.is_none() {
        request.cpu = Some(format!("{}m", need.cpu).into());
    }
    if need.memory > 0 && Some(need.memory) != spec.memory_limit && spec.sizing.memory.is_none() {
        request.memory = Some(need.memory.to_string().into());
    }
    let items = |amount: u32| Quantity::Number(f64::from(amount) / f64::from(WHOLE));
    let sharing = spec.sharing.clone();
    job.request = (request != Reservation::default()).then_some(request);
    job.resources = sharing
        .resources
        .into_iter()
        .map(|(name, amount)| (name, items(amount)))
        .collect();
    job.priority = sharing.priority.map(priority_view);
    job.gang = sharing.gang.then_some(true);
    job.spread = sharing.spread;
    job.near = sharing.near;
    job.apart = sharing.apart;
    job.max_unavailable = sharing.max_unavailable;
    if sharing.set.is_some() && spec.container.is_some() {
        ContainerOptions::edit(&mut job.labels, |options| options.set = sharing.set);
    }
}
