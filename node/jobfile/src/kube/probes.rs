//! Liveness, startup and readiness probes, and lifecycle hooks.

use starling_api::{HealthRequest, JobRequest, Quantity, ReadyRequest};
use starling_spec::HealthCheck;
use starling_spec::options::{Checks, Hook, MAX_DELAY_MS};

use super::field::Field;
use super::pod::{ContainerPort, find_port, seconds};

/// Defaults for `periodSeconds`, `timeoutSeconds` and `failureThreshold`.
const PERIOD: u32 = 10;
const TIMEOUT: u32 = 1;
const FAILURES: u32 = 3;

/// The action of a probe.
#[derive(Default)]
struct Check {
    command: Vec<String>,
    port: Option<u16>,
    http: Option<String>,
}

impl Check {
    /// The command in the form of a health check.
    fn test(&self) -> Vec<String> {
        let prefix = (!self.command.is_empty()).then(|| "CMD".to_owned());
        prefix
            .into_iter()
            .chain(self.command.iter().cloned())
            .collect()
    }
}

fn check(probe: Field<'_>, job: &JobRequest, ports: &[ContainerPort<'_>]) -> Check {
    let mut check = Check::default();
    let actions = ["exec", "httpGet", "tcpSocket", "grpc"].map(|key| probe.get(key));
    let Some(action) = actions.into_iter().find(|action| action.exists()) else {
        probe.error("the probe has neither `exec` nor a port");
        return check;
    };
    if action.key == "exec" {
        let words = action.get("command").required().texts();
        check.command = words
            .iter()
            .map(|word| action.expand(word, &job.env))
            .collect();
        return check;
    }
    let port = action.get("port").required();
    check.port = port.text().and_then(|text| {
        let problem = || {
            port.refused(format!(
                "`{text}` is neither a port number nor the name of one of `ports`"
            ))
        };
        find_port(ports, text).or_else(problem)
    });
    action.get("host").one_of(&["localhost", "127.0.0.1"]);
    let unavailable = match action.key {
        "grpc" => Some("`grpc`"),
        "httpGet" => {
            let path = action.get("path").string();
            let headers = action.get("httpHeaders");
            headers.accept();
            let is_host =
                |header: &Field<'_>| header.get("name").string().eq_ignore_ascii_case("host");
            let host = headers
                .items()
                .find(is_host)
                .map(|header| header.get("value").string());
            let origin = host
                .filter(|host| !host.is_empty())
                .map(|host| format!("http://{host}"));
            let path = path.strip_prefix('/').unwrap_or(path);
            check.http = Some(format!("{}/{path}", origin.unwrap_or_default()));
            let has_others = !headers.items().all(|header| is_host(&header));
            let is_https = action.get("scheme").one_of(&["HTTP", "HTTPS"]) == Some("HTTPS");
            is_https
                .then_some("`scheme: HTTPS`")
                .or_else(|| has_others.then_some("`httpHeaders` other than `Host`"))
        }
        _ => None,
    };
    if let Some(feature) = unavailable {
        check.http = None;
        action.warn(format!("with {feature}, a probe only checks that the port accepts connections; use `exec` to check more"));
    }
    check
}

/// Returns a setting of a probe. 0 selects the default.
fn setting(probe: Field<'_>, key: &'static str, default: u32) -> u32 {
    probe
        .get(key)
        .number()
        .filter(|it| *it > 0)
        .unwrap_or(default)
}

fn duration(probe: Field<'_>, key: &'static str, default: u32) -> Option<Quantity> {
    Some(seconds(setting(probe, key, default)))
}

fn millis(parent: Field<'_>, key: &'static str, default: u32) -> u32 {
    let millis = setting(parent, key, default).saturating_mul(1_000);
    if millis > MAX_DELAY_MS {
        parent
            .get(key)
            .warn(format!("`{key}` is limited to {}", MAX_DELAY_MS / 1_000));
    }
    millis.min(MAX_DELAY_MS)
}

fn startup_check(probe: Field<'_>, job: &JobRequest, ports: &[ContainerPort<'_>]) -> HealthCheck {
    let check = check(probe, job, ports);
    HealthCheck {
        test: check.test(),
        port: check.port.unwrap_or(0),
        path: check.http.unwrap_or_default(),
        interval_ms: millis(probe, "periodSeconds", PERIOD),
        timeout_ms: millis(probe, "timeoutSeconds", TIMEOUT),
        retries: setting(probe, "failureThreshold", FAILURES),
        start_period_ms: millis(probe, "initialDelaySeconds", 0),
        ..HealthCheck::default()
    }
}

/// Sets `health` and `ready` from a container's probes.
pub(super) fn apply(job: &mut JobRequest, container: Field<'_>, ports: &[ContainerPort<'_>]) {
    let [liveness, readiness, startup] =
        ["livenessProbe", "readinessProbe", "startupProbe"].map(|key| container.get(key));
    let mut checks = Checks {
        startup: (!startup.is_empty()).then(|| startup_check(startup, job, ports)),
        health_delay_ms: millis(liveness, "initialDelaySeconds", 0),
        ready_delay_ms: millis(readiness, "initialDelaySeconds", 0),
        ready_failures: setting(readiness, "failureThreshold", FAILURES),
        ready_successes: setting(readiness, "successThreshold", 1),
    };
    for (value, default) in [
        (&mut checks.ready_failures, FAILURES),
        (&mut checks.ready_successes, 1),
    ] {
        *value = if *value == default { 0 } else { *value };
    }
    for probe in [liveness, startup] {
        probe.get("successThreshold").one_of(&["0", "1"]);
    }
    crate::options::edit(job, |it| {
        it.checks = Some(checks).filter(|it| *it != Checks::default())
    });
    // Kubernetes ignores the health check of the image.
    let mut health = HealthRequest {
        test: vec!["NONE".to_owned()],
        ..HealthRequest::default()
    };
    if !liveness.is_empty() {
        let check = check(liveness, job, ports);
        health = HealthRequest {
            test: check.test(),
            port: check.port,
            http: check.http,
            interval: duration(liveness, "periodSeconds", PERIOD),
            timeout: duration(liveness, "timeoutSeconds", TIMEOUT),
            retries: Some(setting(liveness, "failureThreshold", FAILURES)),
            start_period: None,
            start_interval: None,
        };
    }
    job.health = Some(health);
    let probe = if readiness.is_empty() {
        startup
    } else {
        readiness
    };
    if !probe.is_empty() {
        let Check {
            command,
            port,
            http,
        } = check(probe, job, ports);
        job.ready = Some(ReadyRequest {
            command,
            port,
            http,
            every: duration(probe, "periodSeconds", PERIOD),
            timeout: probe
                .get("timeoutSeconds")
                .number()
                .filter(|it| *it > 0)
                .map(seconds),
        });
    }
}

pub(super) fn lifecycle(job: &mut JobRequest, lifecycle: Field<'_>, ports: &[ContainerPort<'_>]) {
    job.stop_signal = lifecycle.get("stopSignal").owned();
    let [post_start, pre_stop] =
        ["postStart", "preStop"].map(|key| Vec::from_iter(hook(lifecycle.get(key), job, ports)));
    crate::options::edit(job, |it| {
        (it.post_start, it.pre_stop) = (post_start, pre_stop)
    });
}

fn hook(hook: Field<'_>, job: &JobRequest, ports: &[ContainerPort<'_>]) -> Option<Hook> {
    if hook.is_empty() {
        return None;
    }
    if hook.get("sleep").exists() {
        return Some(Hook::SleepMs(millis(hook.get("sleep"), "seconds", 0)));
    }
    let request = hook.get("httpGet");
    if !request.exists() {
        // Kubernetes substitutes no variables here.
        return Some(Hook::Run(
            hook.get("exec").get("command").required().texts().into(),
        ));
    }
    if request.get("scheme").peek() == Some("HTTPS") || !request.get("httpHeaders").is_empty() {
        hook.forbid("a hook sends plain HTTP requests without headers; use `exec`");
        return None;
    }
    let Check { port, http, .. } = check(hook, job, ports);
    Some(Hook::Get {
        port: port?,
        path: http?,
    })
}
