//! Checks of the settings that name a port of the task: readiness, health and published names.

use crate::container::{Port, Transport};
use crate::error::SpecError;
use crate::health::{HealthCheck, MAX_TEST};
use crate::job::JobSpec;
use crate::publish::{FIELD, Publish};
use crate::readiness::{Readiness, is_http_target};

/// Maximum number of published names of a job.
const MAX_NAMES: usize = 32;

/// Maximum length of a path, in bytes.
const MAX_PATH: usize = 256;
/// Maximum duration in a readiness check, in milliseconds (one hour).
const MAX_SPAN_MS: u32 = 3_600_000;

impl Readiness {
    /// Checks the readiness settings as part of `spec`.
    pub(crate) fn check(&self, spec: &JobSpec) -> Result<(), SpecError> {
        let error = |field: &str, problem: &str, remedy: &str| {
            let field = format!("ready.{field}");
            Err(SpecError::new(&field, problem, remedy))
        };
        match (self.port, self.command.is_empty()) {
            (0, true) if !spec.has_dynamic_port() => {
                return error(
                    "port",
                    "the check has neither a port nor a command",
                    "specify a port (with `http` for an HTTP check) or a command",
                );
            }
            (1.., false) => {
                return error(
                    "command",
                    "both a port and a command are set",
                    "specify only one of them",
                );
            }
            _ => {}
        }
        let port = self.command.is_empty().then_some(self.port);
        check_port("ready", port, &self.path, spec)?;
        let bytes: usize = self.command.iter().map(String::len).sum();
        if self.command.first().is_some_and(String::is_empty)
            || bytes > MAX_TEST
            || self.command.iter().any(|word| word.contains('\0'))
        {
            return error(
                "command",
                "the command is empty, too long or contains a NUL byte",
                "write [\"PROGRAM\", \"ARGUMENT\"]",
            );
        }
        if !self.command.is_empty() && spec.vm.is_some() {
            return error(
                "command",
                "commands cannot be run inside a virtual machine",
                "specify a port on which the guest listens",
            );
        }
        for (field, span) in [("every", self.interval_ms), ("timeout", self.timeout_ms)] {
            if !(1..=MAX_SPAN_MS).contains(&span) {
                return error(
                    field,
                    "the duration is zero or longer than an hour",
                    "specify 1ms to 1h",
                );
            }
        }
        Ok(())
    }
}

impl HealthCheck {
    /// Validates a health check that the node's daemon runs for the tasks of `spec`.
    pub(crate) fn check_for(&self, spec: &JobSpec) -> Result<(), SpecError> {
        self.check()?;
        // Otherwise the container runtime runs the test.
        let is_container = spec
            .container
            .as_ref()
            .is_some_and(|it| it.options().checks.is_none());
        let has_port = self.port != 0 || (self.test.is_empty() && spec.has_dynamic_port());
        if !has_port && (self.test.len() < 2 || is_container || spec.vm.is_some()) {
            return Err(SpecError::new(
                "health",
                "the check has neither a port nor a usable test",
                "specify a port (with `http` for an HTTP check) or a test; virtual machines support only a port",
            ));
        }
        check_port("health", has_port.then_some(self.port), &self.path, spec)
    }
}

impl Publish {
    /// Checks the published names of a job.
    pub(crate) fn check(spec: &JobSpec) -> Result<(), SpecError> {
        let all = &spec.publish;
        if all.len() > MAX_NAMES {
            let remedy = format!("specify at most {MAX_NAMES}");
            return Err(SpecError::new(FIELD, "too many names", remedy));
        }
        for (at, published) in all.iter().enumerate() {
            published.check_name()?;
            let Self { host, path, .. } = published;
            if all[..at]
                .iter()
                .any(|other| (&other.host, &other.path) == (host, path))
            {
                return Err(SpecError::new(
                    FIELD,
                    format!("{host}{path} is listed twice"),
                    "remove the duplicate",
                ));
            }
            published.check_port(spec)?;
        }
        Ok(())
    }
}

/// Validates the port and HTTP path on which a job's tasks are probed. `field` is the key to name in errors.
pub(crate) fn check_port(
    field: &str,
    port: Option<u16>,
    path: &str,
    spec: &JobSpec,
) -> Result<(), SpecError> {
    if !path.is_empty() && (port.is_none() || !is_http_target(path) || path.len() > MAX_PATH) {
        return Err(SpecError::new(
            &format!("{field}.http"),
            "the path is invalid, or no port is set",
            "specify a port and a path that starts with a slash, for example /healthz, or http://HOST/healthz to set the Host header",
        ));
    }
    let is_forwarded = |led: &Port| Some(led.inside) == port && led.transport == Transport::Tcp;
    let vm = spec.vm.as_ref().filter(|_| port.is_some());
    if vm.is_some_and(|vm| !vm.ports.iter().any(is_forwarded)) {
        return Err(SpecError::new(
            &format!("{field}.port"),
            "no port of the node is forwarded to this port",
            "add it to `ports`, for example ports = [\"8080:80\"]",
        ));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Vm;
    use crate::readiness::DEFAULT_SPAN_MS;

    #[test]
    fn errors_name_the_invalid_field() {
        let http = Readiness {
            port: 80,
            path: "/healthz".into(),
            command: Vec::new(),
            interval_ms: DEFAULT_SPAN_MS,
            timeout_ms: DEFAULT_SPAN_MS,
        };
        let spec = JobSpec::default();
        assert_eq!(http.check(&spec), Ok(()));
        type Mutation = fn(&mut Readiness);
        let cases: [(&str, Mutation); 7] = [
            ("ready.port", |r| r.port = 0),
            ("ready.command", |r| r.command.push("true".into())),
            ("ready.http", |r| r.path = "healthz".into()),
            ("ready.http", |r| {
                (r.port, r.command) = (0, vec!["true".into()]);
            }),
            ("ready.command", |r| {
                *r = Readiness {
                    command: vec![String::new()],
                    ..r.clone()
                };
                (r.port, r.path) = (0, String::new());
            }),
            ("ready.every", |r| r.interval_ms = 0),
            ("ready.timeout", |r| r.timeout_ms = MAX_SPAN_MS + 1),
        ];
        for (field, mutate) in cases {
            let mut ready = http.clone();
            mutate(&mut ready);
            assert_eq!(ready.check(&spec).unwrap_err().field, field);
        }
        let command = Readiness {
            port: 0,
            path: String::new(),
            command: vec!["true".into()],
            ..http.clone()
        };
        assert_eq!(command.check(&spec), Ok(()));
        let machine = JobSpec {
            vm: Some(Box::new(Vm::default())),
            ..spec
        };
        let error = command.check(&machine).unwrap_err();
        assert_eq!(error.field, "ready.command");
        assert_eq!(http.check(&machine).unwrap_err().field, "ready.port");
    }
}
