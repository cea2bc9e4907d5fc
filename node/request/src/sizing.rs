//! Converts performance targets, ranges and `sleep_after`.

use starling_api::quantity::AUTO;
use starling_api::{ApiError, JobRequest, Quantity, TargetRequest};
use starling_spec::sizing::{AUTO_CPU, AUTO_MEMORY, Bounds};
use starling_spec::target_source::TargetSource;
use starling_spec::version::Transition;
use starling_spec::{JobSpec, Metric, PerformanceTarget, Sizing};

/// Maximum rate and total, in units of progress.
const MAX_UNITS: f64 = 1e15;

/// Parses `auto`, `MIN..MAX`, `MIN..` or `..MAX`. Returns `None` for a single amount.
fn range<T: Copy + Ord>(
    amount: Option<&Quantity>,
    auto: Bounds<T>,
    parse: impl Fn(&Quantity) -> Result<T, ApiError>,
) -> Result<Option<Bounds<T>>, ApiError> {
    let text = amount.map(ToString::to_string).unwrap_or_default();
    let Some((min, max)) = text.split_once("..").filter(|_| text != "..") else {
        return Ok((text == AUTO).then_some(auto));
    };
    let end = |end: &str| (!end.trim().is_empty()).then(|| parse(&end.into()));
    let min = end(min).transpose()?.unwrap_or(auto.min);
    Ok(Some(Bounds::new(min, end(max).transpose()?)))
}

/// The range in `cpu`, in millicores. `None` for a single amount.
pub fn cpu_range(cpu: Option<&Quantity>) -> Result<Option<Bounds<u32>>, ApiError> {
    range(cpu, AUTO_CPU, |cpu| cpu.cpu_millis("cpu"))
}

/// The range in `memory`, in bytes. `None` for a single amount.
pub fn memory_range(memory: Option<&Quantity>) -> Result<Option<Bounds<u64>>, ApiError> {
    range(memory, AUTO_MEMORY, |memory| memory.memory("memory"))
}

/// The value of `cpu` or `memory` that specifies a range.
fn range_text<T: Copy + Ord + ToString>(range: Bounds<T>, auto: Bounds<T>, unit: &str) -> Quantity {
    let end = |end: T| end.to_string() + unit;
    let max = range.max.map(end).unwrap_or_default();
    match range == auto {
        true => AUTO.into(),
        false => format!("{}..{max}", end(range.min)).into(),
    }
}

/// Converts units of progress to thousandths.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn thousandths(field: &str, units: f64) -> Result<u64, ApiError> {
    if !(0.001..=MAX_UNITS).contains(&units) {
        let problem = format!("{units} is out of range");
        return Err(ApiError::invalid(field, problem, "use 0.001 to 1e15"));
    }
    Ok((units * 1e3).round() as u64)
}

#[allow(clippy::cast_precision_loss)]
fn units(thousandths: u64) -> f64 {
    thousandths as f64 / 1e3
}

/// Validates a target.
pub fn target_from_request(target: &TargetRequest) -> Result<PerformanceTarget, ApiError> {
    Ok(
        match (&target.p95, target.rate, &target.finish, target.backlog) {
            (Some(time), None, None, None) => {
                PerformanceTarget::P95(time.long_millis("target.p95")? * 1_000)
            }
            (None, Some(rate), None, None) => {
                PerformanceTarget::Rate(thousandths("target.rate", rate)?)
            }
            (None, None, Some(time), None) => {
                PerformanceTarget::Finish(time.long_millis("target.finish")?)
            }
            (None, None, None, Some(items)) => PerformanceTarget::Backlog(items),
            _ => {
                let remedy = "specify one of `p95`, `rate`, `finish` and `backlog`";
                return Err(ApiError::invalid("target", "a job has one target", remedy));
            }
        },
    )
}

fn source_from_request(target: TargetRequest) -> Result<Option<Box<TargetSource>>, ApiError> {
    let TargetRequest {
        by_name,
        routes,
        service,
        command,
        metric,
        port,
        path,
        ..
    } = target;
    if metric.is_none() && (port.is_some() || path.is_some()) {
        return Err(ApiError::invalid(
            "target",
            "`port` and `path` apply only to `metric`",
            "omit them",
        ));
    }
    let metric = metric.map(|name| Metric {
        name,
        port: port.unwrap_or(0),
        path: path.unwrap_or_default(),
    });
    let source = TargetSource {
        by_name,
        routes,
        service: service.unwrap_or_default(),
        command,
        metric,
    };
    Ok((source != TargetSource::default()).then(|| Box::new(source)))
}

fn target_into_request(target: PerformanceTarget, source: Option<&TargetSource>) -> TargetRequest {
    let TargetSource {
        by_name,
        routes,
        service,
        command,
        metric,
    } = source.cloned().unwrap_or_default();
    let given = |text: String| (!text.is_empty()).then_some(text);
    let mut request = TargetRequest {
        by_name,
        routes,
        service: given(service),
        command,
        p95: None,
        rate: None,
        finish: None,
        backlog: None,
        metric: None,
        port: None,
        path: None,
    };
    if let Some(Metric { name, port, path }) = metric {
        (request.metric, request.port, request.path) =
            (Some(name), (port > 0).then_some(port), given(path));
    }
    match target {
        PerformanceTarget::Backlog(items) => request.backlog = Some(items),
        PerformanceTarget::P95(micros) => request.p95 = Some(millis(micros.div_ceil(1_000))),
        PerformanceTarget::Rate(rate) => request.rate = Some(units(rate)),
        PerformanceTarget::Finish(ms) => request.finish = Some(millis(ms)),
    }
    request
}

fn millis(millis: u64) -> Quantity {
    format!("{millis}ms").into()
}

/// Whether a job's CPU is `auto` unless it specifies `cpu` or `request.cpu`.
pub(crate) fn defaults_to_auto(spec: &JobSpec, has_target: bool) -> bool {
    has_target && spec.cpu_limit.is_none() && spec.vm.is_none() && !spec.sharing.gang
}

/// Moves the keys, and the ranges that `cpu` and `memory` had, to an otherwise complete specification.
pub(crate) fn take_sizing(
    job: &mut JobRequest,
    cpu: Option<Bounds<u32>>,
    memory: Option<Bounds<u64>>,
    spec: &mut JobSpec,
) -> Result<(), ApiError> {
    let request = job.request.take().unwrap_or_default();
    let target = job.target.take();
    for (key, is_conflict) in [
        ("cpu", cpu.is_some() && request.cpu.is_some()),
        ("memory", memory.is_some() && request.memory.is_some()),
    ] {
        if is_conflict {
            let problem = format!("the cluster chooses the reservation if `{key}` is not a number");
            let remedy = format!("omit it; a range in `{key}` sets a minimum");
            return Err(ApiError::invalid(
                &format!("request.{key}"),
                problem,
                remedy,
            ));
        }
    }
    let is_auto = request.cpu.is_none()
        && defaults_to_auto(spec, target.as_ref().is_some_and(|it| it.backlog.is_none()));
    let sleep_after = job
        .sleep_after
        .take()
        .map(|time| time.long_millis("sleep_after"));
    let total = job
        .progress_total
        .map(|total| thousandths("progress.total", total));
    let sizing = Sizing {
        target: target.as_ref().map(target_from_request).transpose()?,
        source: source_from_request(target.unwrap_or_default())?,
        count: job.max_count.map(|max| Bounds::new(spec.count, Some(max))),
        cpu: cpu.or_else(|| is_auto.then_some(AUTO_CPU)),
        sleep_after_ms: sleep_after.transpose()?,
        total: total.transpose()?,
        file: job.progress_file.take(),
        pipe: job.progress_pipe,
        memory,
        ..Sizing::default()
    };
    spec.set_sizing(sizing);
    Ok(())
}

/// Refuses a service that its clients could not wake. Stored jobs are exempt, because they must stay readable.
pub(crate) fn check_sleep(spec: &JobSpec) -> Result<(), ApiError> {
    match spec
        .sizing
        .sleep_after_ms
        .and_then(|_| spec.direct_network())
    {
        None => Ok(()),
        Some(network) => Err(ApiError::invalid(
            "sleep_after",
            format!(
                "connections in the external or internal network `{network}` are not seen, \
                 so they could not wake the service"
            ),
            "omit `sleep_after`, or use an ordinary network or `publish`",
        )),
    }
}

/// Sets the keys. A range replaces the request's `count`, `cpu` or `memory`.
pub(crate) fn put_sizing(sizing: &Sizing, job: &mut JobRequest) {
    job.target = sizing
        .target
        .map(|target| target_into_request(target, sizing.source.as_deref()));
    if let Some(range) = sizing.count {
        job.count = range.min;
        job.max_count = range.max;
    }
    if let Some(range) = sizing.cpu {
        job.cpu = Some(range_text(range, AUTO_CPU, "m"));
    }
    if let Some(range) = sizing.memory {
        job.memory = Some(range_text(range, AUTO_MEMORY, ""));
    }
    job.sleep_after = sizing.sleep_after_ms.map(millis);
    job.progress_pipe = sizing.pipe;
    job.progress_total = sizing.total.map(units);
    job.progress_file.clone_from(&sizing.file);
}

/// Whether a job can change from `current` to `next` without a restart. Both must have been converted from requests.
pub fn is_retarget(current: &JobSpec, next: &JobSpec) -> bool {
    let is_sized = !current.sizing.is_default() && current.schedule.is_none();
    is_sized && current.transition_to(next) <= Transition::Retarget
}
