//! Parses and validates single fields of a request.

use starling_api::{ApiError, JobRequest, RestartPolicy, clipped};
use starling_spec::job::{DEFAULT_ATTEMPTS, MAX_SLOWDOWN};
use starling_spec::{After, Port, Restart};

use crate::{MAX_ATTEMPTS, MAX_NAME, from_spec_error};

/// Parses the job's dependencies.
pub(crate) fn after(asked: &[String]) -> Result<Vec<After>, ApiError> {
    let after = asked.iter().map(|text| text.parse());
    after.collect::<Result<_, _>>().map_err(from_spec_error)
}

/// Returns the slowdown limit in thousandths, or 0 for no limit.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn max_slowdown(times: Option<f64>) -> Result<u32, ApiError> {
    let Some(times) = times else { return Ok(0) };
    let most = f64::from(MAX_SLOWDOWN) / 1e3;
    if !(1.0..=most).contains(&times) {
        return Err(ApiError::invalid(
            "max_slowdown",
            format!("{times} is out of range"),
            format!("use 1 to {most}, for example 1.2, or omit it"),
        ));
    }
    Ok((times * 1e3).round() as u32)
}

/// Parses port mappings.
pub(crate) fn ports(ports: &[String]) -> Result<Vec<Port>, ApiError> {
    let ports = ports.iter().map(|text| text.parse());
    ports.collect::<Result<_, _>>().map_err(from_spec_error)
}

pub(crate) fn restart(
    policy: Option<RestartPolicy>,
    attempts: Option<u32>,
) -> Result<(Restart, u32), ApiError> {
    match (policy, attempts) {
        (_, Some(0)) => Err(ApiError::invalid(
            "attempts",
            "must be at least 1",
            "use a positive number, or omit it",
        )),
        (_, Some(n)) if n > MAX_ATTEMPTS => Err(ApiError::invalid(
            "attempts",
            format!("{n} is too large (maximum {MAX_ATTEMPTS})"),
            format!("use 1 to {MAX_ATTEMPTS}"),
        )),
        (Some(RestartPolicy::OnFailure), attempts) => {
            Ok((Restart::OnFailure, attempts.unwrap_or(DEFAULT_ATTEMPTS)))
        }
        (Some(RestartPolicy::Always), attempts) => {
            Ok((Restart::Always, attempts.unwrap_or(u32::MAX)))
        }
        (_, None | Some(1)) => Ok((Restart::Never, 1)),
        (_, Some(n)) => Err(ApiError::invalid(
            "attempts",
            format!("{n} attempts require a restart policy"),
            "set `restart` to on-failure or always, or omit `attempts`",
        )),
    }
}

/// Whether a job is a service only because of `service`.
pub(crate) fn ends_on_success(job: &JobRequest) -> Result<bool, ApiError> {
    let problem = match job.service {
        Some(_) if job.restart == Some(RestartPolicy::Always) => {
            "a job with `restart = \"always\"` is a service in any case"
        }
        Some(true) if job.schedule.is_some() => "a scheduled job is no service",
        Some(true) if job.keep_alive.is_some() => "a pool needs `restart = \"always\"`",
        service => return Ok(service == Some(true)),
    };
    Err(ApiError::invalid("service", problem, "omit `service`"))
}

pub(crate) fn name(field: &str, name: Option<String>) -> Result<String, ApiError> {
    let name = name.unwrap_or_default();
    if name.len() > MAX_NAME || name.chars().any(char::is_control) {
        return Err(ApiError::invalid(
            field,
            "too long or contains control characters",
            format!("use at most {MAX_NAME} bytes of plain text"),
        ));
    }
    Ok(name)
}

pub(crate) fn directory(dir: Option<String>) -> Result<Option<String>, ApiError> {
    match dir {
        Some(dir) if !dir.starts_with('/') => Err(ApiError::invalid(
            "dir",
            format!("`{}` is not an absolute path", clipped(&dir)),
            "start it with `/`, or omit it to get a new directory per task",
        )),
        dir => Ok(dir),
    }
}

pub(crate) fn user(user: Option<String>, in_container: bool) -> Result<Option<String>, ApiError> {
    let Some(user) = user else {
        return Ok(None);
    };
    // An image has its own users, and containers also accept a group.
    let (name, group) = match user.split_once(':') {
        Some((name, group)) if in_container => (name, Some(group)),
        _ => (user.as_str(), None),
    };
    let wrong = |text: &str| text.is_empty() || text.contains(['\0', ':', '/', '\n']);
    if !wrong(name) && !group.is_some_and(wrong) {
        return Ok(Some(user));
    }
    Err(ApiError::invalid(
        "user",
        "invalid user name",
        if in_container {
            "use USER or USER:GROUP, as names from the image or numeric IDs, or omit it"
        } else {
            "use the name of a user on the node, or omit it"
        },
    ))
}
