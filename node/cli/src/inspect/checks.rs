//! Formats a job's health check, readiness check, update settings and batch settings.

use starling_api::{
    HealthRequest, JobRequest, Quantity, ReadyRequest, UpdateFailure, UpdateOrder, UpdateRequest,
};

use super::command;
use crate::units;

pub(super) fn health(health: &HealthRequest) -> String {
    let test = match health.test.first().map(String::as_str) {
        None => probe(health.port, health.http.as_deref())
            .unwrap_or_else(|| "from the image".to_owned()),
        Some("NONE") => "none".to_owned(),
        Some(_) => command(&health.test[1..]),
    };
    join([
        Some(test),
        span("interval", health.interval.as_ref()),
        span("timeout", health.timeout.as_ref()),
        span("start period", health.start_period.as_ref()),
        span("start interval", health.start_interval.as_ref()),
        health.retries.map(|retries| format!("{retries} retries")),
    ])
}

pub(super) fn ready(ready: &ReadyRequest) -> String {
    let test = match &ready.command[..] {
        [] => probe(ready.port.or(Some(0)), ready.http.as_deref()),
        words => Some(command(words)),
    };
    join([
        test,
        span("every", ready.every.as_ref()),
        span("timeout", ready.timeout.as_ref()),
    ])
}

pub(super) fn update(spec: &JobRequest) -> String {
    let update: UpdateRequest = spec.update.clone().unwrap_or_default();
    let order = update.order.map(|order| match order {
        UpdateOrder::StartFirst => "start first",
        UpdateOrder::StopFirst => "stop first",
    });
    let on_failure = update.on_failure.map(|action| match action {
        UpdateFailure::Rollback => "roll back on failure",
        UpdateFailure::Pause => "pause on failure",
    });
    join([
        order.map(str::to_owned),
        update.at_once.map(|tasks| format!("{tasks} at a time")),
        span("watch", update.watch.as_ref()),
        span("ready within", update.within.as_ref()),
        on_failure.map(str::to_owned),
        update.canary.map(|tasks| format!("canary {tasks}")),
        (!update.waves.is_empty()).then(|| format!("waves {}", update.waves.join(" then "))),
        span(
            "promote after",
            update
                .promote
                .as_ref()
                .filter(|it| it.to_string() != "manual"),
        ),
        update.pull.map(|cron| format!("pull at `{cron}`")),
    ])
}

pub(super) fn batch(spec: &JobRequest) -> String {
    join([
        spec.each_file
            .as_ref()
            .map(|_| "one task per file".to_owned()),
        spec.each_line
            .as_ref()
            .map(|_| "one task per line".to_owned()),
        spec.array.as_ref().map(|array| format!("array {array}")),
        spec.max_parallel
            .map(|tasks| format!("max parallel {tasks}")),
        spec.max_failures
            .map(|tasks| format!("max failures {tasks}")),
        span("keep alive", spec.keep_alive.as_ref()),
        spec.offers.map(|_| "offers".to_owned()),
    ])
}

fn probe(port: Option<u16>, path: Option<&str>) -> Option<String> {
    let port = match (port, path) {
        (None, None) => return None,
        (None | Some(0), _) => "the dynamic port".to_owned(),
        (Some(port), _) => format!("port {port}"),
    };
    Some(match path {
        Some(path) => format!("GET {path} on {port}"),
        None => format!("connect to {port}"),
    })
}

fn span(label: &str, time: Option<&Quantity>) -> Option<String> {
    Some(format!(
        "{label} {}",
        units::span(time?.long_millis(label).ok()?)
    ))
}

fn join<const N: usize>(parts: [Option<String>; N]) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
