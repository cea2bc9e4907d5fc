//! A service's `healthcheck` section.

use starling_api::HealthRequest;

use super::problems::Problems;
use super::read::{boolean, number, scalar, span, texts};
use super::yaml::{Fault, Node, Value};

pub(super) fn healthcheck(node: &Node, problems: &mut Problems) -> HealthRequest {
    let mut is_disabled = false;
    let mut health = HealthRequest::default();
    problems.section(node, "healthcheck", |key, node, _| {
        match key {
            "test" => health.test = test(node)?,
            "disable" => is_disabled = boolean(node)?,
            "interval" => health.interval = Some(span(node)?),
            "timeout" => health.timeout = Some(span(node)?),
            "retries" => health.retries = Some(number(node)?),
            "start_period" => health.start_period = Some(span(node)?),
            "start_interval" => health.start_interval = Some(span(node)?),
            _ => return Ok(false),
        }
        Ok(true)
    });
    if is_disabled {
        health.test = vec!["NONE".to_owned()];
    }
    health
}

/// A string runs in the image's shell; a list starts with its own kind, such as `CMD`.
fn test(node: &Node) -> Result<Vec<String>, Fault> {
    match &node.value {
        Value::Scalar(_) => Ok(vec!["CMD-SHELL".to_owned(), scalar(node)?]),
        _ => texts(node),
    }
}
