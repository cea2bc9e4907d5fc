//! Liveness, startup and readiness probes, and lifecycle hooks.

use starling_api::{HealthRequest, JobRequest, Quantity, ReadyRequest};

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
        "grpc" => Some("gRPC"),
        "httpGet" => {
            let path = action.get("path").string();
            check.http = Some(format!("/{}", path.strip_prefix('/').unwrap_or(path)));
            let headers = action.get("httpHeaders");
            headers.accept();
            let is_https = action.get("scheme").one_of(&["HTTP", "HTTPS"]) == Some("HTTPS");
            is_https
                .then_some("HTTPS")
                .or_else(|| (!headers.is_empty()).then_some("`httpHeaders`"))
        }
        _ => None,
    };
    if let Some(feature) = unavailable {
        check.http = None;
        action.warn(format!("a probe with {feature} only checks that the port accepts connections; use `exec` to check more"));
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

/// Sets `health` and `ready` from a container's probes.
pub(super) fn apply(job: &mut JobRequest, container: Field<'_>, ports: &[ContainerPort<'_>]) {
    let [liveness, readiness, startup] =
        ["livenessProbe", "readinessProbe", "startupProbe"].map(|key| container.get(key));
    let mut start_period = setting(liveness, "initialDelaySeconds", 0);
    if !startup.is_empty() {
        let checks = setting(startup, "periodSeconds", PERIOD).saturating_mul(setting(
            startup,
            "failureThreshold",
            FAILURES,
        ));
        start_period =
            start_period.max(checks.saturating_add(setting(startup, "initialDelaySeconds", 0)));
        if liveness.is_empty() {
            startup.warn("without a `livenessProbe`, a container that does not start in time is not restarted");
        }
    }
    // Kubernetes ignores the health check of the image.
    let mut health = HealthRequest {
        test: vec!["NONE".to_owned()],
        ..HealthRequest::default()
    };
    if !liveness.is_empty() {
        let Check {
            command,
            port,
            http,
        } = check(liveness, job, ports);
        let prefix = (!command.is_empty()).then(|| "CMD".to_owned());
        health = HealthRequest {
            test: prefix.into_iter().chain(command).collect(),
            port,
            http,
            interval: duration(liveness, "periodSeconds", PERIOD),
            timeout: duration(liveness, "timeoutSeconds", TIMEOUT),
            retries: Some(setting(liveness, "failureThreshold", FAILURES)),
            start_period: (start_period > 0).then(|| seconds(start_period)),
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

/// Reads `lifecycle`. The only supported hook is a delay before the stop, which Starling does not need.
pub(super) fn lifecycle(job: &mut JobRequest, lifecycle: Field<'_>) {
    job.stop_signal = lifecycle.get("stopSignal").owned();
    lifecycle
        .get("postStart")
        .forbid("run the command in an init container or in the container's `command`");
    let hook = lifecycle.get("preStop");
    let command = hook.get("exec").get("command").texts().join(" ");
    let words: Vec<_> = command
        .split_whitespace()
        .map(|word| word.rsplit('/').next().unwrap_or(word))
        .collect();
    let sleeps = match words.as_slice() {
        ["sleep", time] | ["sh" | "bash", "-c", "sleep", time] => {
            time.trim_end_matches('s').parse::<f64>().is_ok()
        }
        _ => hook.get("sleep").exists(),
    };
    if sleeps {
        hook.accept();
        hook.warn(
            "the `preStop` delay is skipped: a task that is being replaced gets no new connections",
        );
    } else {
        hook.forbid("handle the stop signal in the container's `command`");
    }
}
