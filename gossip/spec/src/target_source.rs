//! The requests or the queue by which a target is measured.

use serde::{Deserialize, Serialize};

use crate::error::SpecError;
use crate::job::JobSpec;
use crate::metric::Metric;
use crate::sizing::PerformanceTarget;

/// Maximum number of routes, and the maximum length of each in bytes.
const MAX_ROUTES: (usize, usize) = (32, 256);

/// The source of a target's measurements. The default is all requests through the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSource {
    /// Whether requests by service name count towards `p95`.
    #[serde(rename = "n", skip_serializing_if = "std::ops::Not::not")]
    pub by_name: bool,
    /// The requests through the ingress that count towards `p95`. See [`selects`].
    #[serde(rename = "r", skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<String>,
    /// The service of the same project from which the backlog is read.
    #[serde(rename = "s", skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// A command that prints the backlog in a task of that service.
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// A gauge of that service. Its name may select labels, as in `length{queue="mail"}`.
    #[serde(rename = "m", skip_serializing_if = "Option::is_none")]
    pub metric: Option<Metric>,
}

/// Whether a request matches `routes`, whose entries are `[!][HOST][/PREFIX]`. It must match none with `!`, and one of
/// the others if there are any.
pub fn selects(routes: &[String], host: &str, path: &str) -> bool {
    let matches = |route: &str| {
        let (name, prefix) = split(route);
        let rest = path.strip_prefix(prefix.trim_end_matches('/'));
        (name.is_empty() || name.eq_ignore_ascii_case(host))
            && rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
    };
    let mut included = routes.iter().filter(|it| !it.starts_with('!')).peekable();
    !routes
        .iter()
        .filter_map(|it| it.strip_prefix('!'))
        .any(matches)
        && (included.peek().is_none() || included.any(|it| matches(it)))
}

fn excludes_all(routes: &[String]) -> bool {
    let included: Vec<_> = routes
        .iter()
        .filter(|it| !it.starts_with('!'))
        .map(|it| split(it))
        .collect();
    !included
        .into_iter()
        .chain([("", "/")])
        .any(|(host, path)| selects(routes, host, path))
}

/// The host and the path of a route.
fn split(route: &str) -> (&str, &str) {
    route.split_at(route.find('/').unwrap_or(route.len()))
}

fn is_route(spec: &JobSpec, route: &str) -> bool {
    let route = route.strip_prefix('!').unwrap_or(route);
    let (host, _) = split(route);
    let is_served = |own: &str| {
        host.is_empty()
            || own.eq_ignore_ascii_case(host)
            || own.strip_prefix('*').is_some_and(|it| host.ends_with(it))
    };
    (1..=MAX_ROUTES.1).contains(&route.len())
        && route
            .chars()
            .all(|c| c.is_ascii_graphic() && !"*?".contains(c))
        && spec.published().any(|it| is_served(&it.host))
}

pub(crate) fn check(spec: &JobSpec) -> Result<(), SpecError> {
    let (target, none) = (spec.sizing.target, TargetSource::default());
    let it = spec.sizing.source.as_deref().unwrap_or(&none);
    let (is_p95, is_backlog) = (
        matches!(target, Some(PerformanceTarget::P95(_))),
        spec.sizing.has_backlog(),
    );
    let readers = usize::from(!it.command.is_empty()) + usize::from(it.metric.is_some());
    let is_listening = !spec.name.is_empty()
        && (spec.container.is_some()
            || spec.is_published()
            || !spec.expose.is_empty()
            || spec.ready.iter().any(|it| it.port != 0)
            || spec.health.iter().any(|it| it.port != 0));
    #[rustfmt::skip]
    let rules = [
        (!is_p95 && (it.by_name || !it.routes.is_empty()), "target", "`by_name` and `routes` apply only to `p95`", "omit them"),
        (is_p95 && !it.by_name && !spec.is_published(), "publish", "`p95` is measured in the ingress, and the job publishes no name", "add `publish`, for example `publish = [\"app.example.com=8080\"]`, or `by_name = true` in `target`"),
        (it.by_name && !is_listening, "target.by_name", "no client can reach the service by its name", "add `name` and `expose`"),
        (!it.routes.is_empty() && !spec.is_published(), "target.routes", "the job publishes no name", "add `publish`, or omit `routes`"),
        (it.command.first().is_some_and(String::is_empty), "target.command", "the program is empty", "specify a program that prints the number of items"),
        (!it.by_name && excludes_all(&it.routes), "target.routes", "every request is excluded", "remove an entry with `!`"),
        (it.routes.len() > MAX_ROUTES.0 || !it.routes.iter().all(|it| is_route(spec, it)), "target.routes", "an entry is not a path or a published name of the job", "list up to 32 prefixes, such as `/api`, `!/export` or `app.example.com/api`"),
        (!is_backlog && (readers > 0 || !it.service.is_empty()), "target", "`service`, `command` and `metric` apply only to `backlog`", "omit them"),
        (is_backlog && (it.service.is_empty() || it.service.contains(|c: char| c == '/' || c.is_control())), "target.service", "the service that has the queue is missing or invalid", "name a service of the same project, for example `service = \"redis\"`"),
        (is_backlog && readers != 1, "target", "a backlog is read from one source", "specify either `command` or `metric`"),
        (is_backlog && spec.sizing.count.is_none(), "count", "`backlog` is met by adding tasks, and their number is fixed", "specify a range, for example `0..4`"),
        (is_backlog && spec.sizing.sleep_after_ms.is_some(), "sleep_after", "a queue worker is not woken by connections", "omit it, and start `count` at 0"),
        (is_backlog && it.service == spec.name && spec.sizing.may_sleep(), "count", "without a task, the job could not read its own backlog", "start `count` at 1, or read the backlog from another service"),
    ];
    if let Some((_, field, problem, remedy)) = rules.into_iter().find(|it| it.0) {
        return Err(SpecError::new(field, problem, remedy));
    }
    let is_gauge = |metric: &Metric| {
        let (name, labels) = metric.name.split_once('{').unwrap_or((&metric.name, "}"));
        labels.ends_with('}')
            && Metric {
                name: name.to_owned(),
                ..metric.clone()
            }
            .check(true)
            .is_ok()
    };
    match it.metric.iter().all(is_gauge) {
        true => Ok(()),
        false => Err(SpecError::new(
            "target.metric",
            "the name or the path is invalid",
            "specify, for example, `length{queue=\"mail\"}` and `/metrics`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_include_and_exclude_whole_segments() {
        let selected = |routes: &str| {
            let routes: Vec<_> = routes.split_whitespace().map(str::to_owned).collect();
            ["/", "/api", "/apis", "/api/export/1"]
                .map(|path| u8::from(selects(&routes, "a.lan", path)))
        };
        assert_eq!(selected(""), [1, 1, 1, 1]);
        assert_eq!(selected("/api/"), [0, 1, 0, 1]);
        assert_eq!(selected("!/api/export"), [1, 1, 1, 0]);
        assert_eq!(selected("A.lan/api !/api/export b.lan"), [0, 1, 0, 0]);
    }

    #[test]
    fn routes_that_leave_no_request_are_recognised() {
        let is_empty =
            |routes: &str| excludes_all(&routes.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(
            ["!/", "/a/b !/a", "/a !/a/b", "!a.lan"].map(is_empty),
            [true, true, false, false]
        );
    }
}
