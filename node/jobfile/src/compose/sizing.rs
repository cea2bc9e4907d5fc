//! The extension keys for performance targets, ranges and sleep.

use starling_api::{ApiError, JobRequest, Quantity, TargetRequest, TaskCount};

use super::problems::Problems;
use super::read::{boolean, memory, options, scalar, texts, unknown};
use super::yaml::{Fault, Node, Value};

/// Applies a service's extension keys. They override the standard keys, which other tools read instead.
pub(super) fn apply(job: &mut JobRequest, service: &Node, problems: &mut Problems) {
    if let Value::Map(entries) = &service.value {
        for (key, node) in entries.iter().filter(|(_, node)| !node.is_empty()) {
            problems.check(extension(job, &key.text, node));
        }
    }
}

fn extension(job: &mut JobRequest, key: &str, node: &Node) -> Result<(), Fault> {
    let invalid = |error: ApiError| Fault::new(node.line, error.to_string());
    match key {
        "x-target" => {
            let mut target = TargetRequest::default();
            for (key, node) in options(node, "`x-target`")? {
                match (&*key.text, &node.value) {
                    ("routes", _) => target.routes = texts(node)?,
                    ("command", Value::List(_)) => target.command = texts(node)?,
                    (key, _) => target.set(key, &scalar(node)?).map_err(invalid)?,
                }
            }
            starling_request::target_from_request(&target).map_err(invalid)?;
            job.target = Some(target);
        }
        "x-count" => {
            let count: TaskCount = scalar(node)?.parse().map_err(invalid)?;
            (job.count, job.max_count) = (count.min, count.max);
        }
        "x-cpu" => {
            job.cpu = Some(scalar(node)?.into());
            job.request.iter_mut().for_each(|it| it.cpu = None);
        }
        "x-memory" => {
            job.memory = Some(memory_range(node)?);
            job.request.iter_mut().for_each(|it| it.memory = None);
        }
        "x-sleep-after" => job.sleep_after = Some(scalar(node)?.into()),
        "x-progress" => progress(job, node)?,
        _ => {}
    }
    Ok(())
}

/// Parses `auto` or a range, whose ends have the units of a Compose file.
fn memory_range(node: &Node) -> Result<Quantity, Fault> {
    let end = |text: &str| {
        if ["", starling_api::quantity::AUTO].contains(&text) {
            return Ok(text.to_owned());
        }
        let value = Value::Scalar(text.to_owned());
        let size = memory(&Node { value, ..*node })?;
        Ok(size.map(|size| size.to_string()).unwrap_or_default())
    };
    let ends: Result<Vec<_>, Fault> = scalar(node)?.split("..").map(end).collect();
    Ok(ends?.join("..").into())
}

fn progress(job: &mut JobRequest, section: &Node) -> Result<(), Fault> {
    let (mut metric, mut port, mut path) = (None, None, None);
    for (key, node) in options(section, "`x-progress`")? {
        let text = scalar(node)?;
        let invalid = || Fault::new(node.line, format!("`{text}` is not a valid {}", key.text));
        match key.text.as_str() {
            "total" => job.progress_total = Some(text.parse().map_err(|_| invalid())?),
            "port" => port = Some(text.parse().map_err(|_| invalid())?),
            "pipe" => job.progress_pipe = boolean(node)?,
            "file" => job.progress_file = Some(text),
            "metric" => metric = Some(text),
            "path" => path = Some(text),
            other => return Err(unknown(key, node, &format!("x-progress.{other}"))),
        }
    }
    job.progress = match (metric, port, path) {
        (Some(metric), Some(port), path) => {
            Some(starling_api::MetricRequest { metric, port, path })
        }
        (None, None, None) => None,
        _ => {
            let text = "a metric in `x-progress` requires both `metric` and `port`";
            return Err(Fault::new(section.line, text));
        }
    };
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_request::spec_from_request;
    use starling_spec::sizing::{AUTO_CPU, Bounds};
    use starling_spec::{PerformanceTarget, Sizing};

    use crate::compose::{Asked, parse};

    #[test]
    fn extension_keys_override_the_standard_ones() {
        let text = "
services:
  web:
    image: x
    restart: always
    x-publish: web.lan=80
    x-target: {p95: 200ms}
    x-count: 2..8
    x-cpu: auto
    x-memory: 64m..2g
    x-sleep-after: 15m
    deploy: {replicas: 3, resources: {reservations: {cpus: '1', memory: 1g}}}
";
        let mut file = parse(&[("compose.yaml", text)], Asked::default()).unwrap();
        assert_eq!(file.warnings, [""; 0]);
        let job = file.jobs.remove(0).job;
        let sizing = Sizing {
            target: Some(PerformanceTarget::P95(200_000)),
            count: Some(Bounds::new(2, Some(8))),
            cpu: Some(AUTO_CPU),
            memory: Some(Bounds::new(64 << 20, Some(2 << 30))),
            sleep_after_ms: Some(900_000),
            ..Sizing::default()
        };
        assert_eq!(spec_from_request(job).unwrap().sizing, sizing);
    }

    #[test]
    fn a_range_from_zero_does_not_disable_a_service() {
        let text = "
services:
  redis: {image: x, restart: always}
  worker:
    image: x
    restart: always
    x-count: 0..4
    x-target: {backlog: 10, service: redis, command: [redis-cli, llen, q]}
";
        let file = parse(&[("compose.yaml", text)], Asked::default()).unwrap();
        let counts: Vec<_> = file
            .jobs
            .iter()
            .map(|it| (it.job.count, it.job.max_count))
            .collect();
        assert_eq!(counts, [(1, None), (0, Some(4))]);
        let without = text.replace("x-target", "x-unused");
        assert!(parse(&[("compose.yaml", &without)], Asked::default()).is_err());
    }
}
