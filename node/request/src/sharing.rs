//! Converts reservations, priorities, named resources and placement rules.

use std::collections::BTreeMap;

use starling_api::{ApiError, JobPriority, Quantity, Reservation};
use starling_placement::Priority;
use starling_placement::items::WHOLE;
use starling_spec::job::DEFAULT_CPU;
use starling_spec::options::ContainerOptions;
use starling_spec::{JobSpec, Sharing};

/// The request fields by which a job shares the cluster with others.
pub(crate) struct SharingFields {
    pub(crate) request: Option<Reservation>,
    pub(crate) resources: BTreeMap<String, Quantity>,
    pub(crate) priority: Option<JobPriority>,
    pub(crate) gang: Option<bool>,
    pub(crate) spread: Option<String>,
    pub(crate) near: Vec<String>,
    pub(crate) apart: Vec<String>,
    pub(crate) max_unavailable: Option<u32>,
}

/// The API's name for a priority.
pub const fn priority_view(priority: Priority) -> JobPriority {
    match priority {
        Priority::BestEffort => JobPriority::BestEffort,
        Priority::Service => JobPriority::Service,
        Priority::System => JobPriority::System,
        _ => JobPriority::Batch,
    }
}

/// Applies the fields to a specification that has its limits and its restart policy.
pub(crate) fn apply(fields: SharingFields, spec: &mut JobSpec) -> Result<(), ApiError> {
    let SharingFields {
        request,
        resources,
        priority,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
    } = fields;
    reserve(&request.unwrap_or_default(), spec)?;
    // The default is not stored, so that specifying it does not change a job.
    let default = spec.priority();
    let mut others = Priority::ALL.into_iter().filter(|other| *other != default);
    let sharing = &mut spec.sharing;
    sharing.priority = others.find(|other| Some(priority_view(*other)) == priority);
    for (name, amount) in resources {
        sharing.resources.insert(name, amount.items("resources")?);
    }
    sharing.gang = gang.unwrap_or_default();
    sharing.spread = spread;
    sharing.near = near;
    sharing.apart = apart;
    sharing.max_unavailable = max_unavailable;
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

pub(crate) fn into_request(spec: &JobSpec) -> SharingFields {
    let Sharing {
        priority,
        resources,
        gang,
        spread,
        near,
        apart,
        max_unavailable,
        ..
    } = spec.sharing.clone();
    let (need, mut request) = (spec.main_need(), Reservation::default());
    let is_specified = need.cpu != spec.cpu_limit.unwrap_or(DEFAULT_CPU)
        || crate::sizing::defaults_to_auto(spec, spec.sizing.target.is_some());
    if is_specified && spec.sizing.cpu.is_none() {
        request.cpu = Some(format!("{}m", need.cpu).into());
    }
    if need.memory > 0 && Some(need.memory) != spec.memory_limit && spec.sizing.memory.is_none() {
        request.memory = Some(need.memory.to_string().into());
    }
    let items = |amount| Quantity::Number(f64::from(amount) / f64::from(WHOLE));
    let resources = resources
        .into_iter()
        .map(|(name, amount): (_, u32)| (name, items(amount)));
    SharingFields {
        request: (request != Reservation::default()).then_some(request),
        resources: resources.collect(),
        priority: priority.map(priority_view),
        gang: gang.then_some(true),
        spread,
        near,
        apart,
        max_unavailable,
    }
}
