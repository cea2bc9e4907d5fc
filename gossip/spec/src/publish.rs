//! Host names under which a job's tasks are reachable from outside the cluster.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::SpecError;
use crate::job::JobSpec;
use crate::validate::check_port;

/// The key in a job file.
pub(crate) const FIELD: &str = "publish";
/// The text form of port 0.
const AUTO: &str = "auto";
/// Maximum length of a host name and of one DNS label, in bytes.
const MAX_HOST: usize = 253;
const MAX_LABEL: usize = 63;
/// Maximum length of a path, in bytes.
const MAX_PATH: usize = 256;

/// A published name. Requests for the host and path prefix are routed to the port of a ready task.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Publish {
    /// The host name, in lower case.
    #[serde(rename = "h")]
    pub host: String,
    /// The path prefix, without a trailing slash. Empty matches every path.
    #[serde(rename = "u", skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// The port on which the task listens, as seen by the task. 0 if unspecified, which stands for the
    /// dynamic port of a process.
    #[serde(rename = "p")]
    pub port: u16,
}

pub(crate) fn invalid(problem: impl Into<String>) -> SpecError {
    let remedy = "write HOST=PORT or HOST/PATH=PORT, for example app.example.com=8080, where the task listens on PORT";
    SpecError::new(FIELD, problem, remedy)
}

impl FromStr for Publish {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let mut published = Self::split(text)?;
        published.path = published.path.trim_end_matches('/').to_owned();
        published.check_name()?;
        Ok(published)
    }
}

/// Formats the name in job file syntax.
impl fmt::Display for Publish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            0 => write!(f, "{}{}={AUTO}", self.host, self.path),
            port => write!(f, "{}{}={port}", self.host, self.path),
        }
    }
}

fn is_label(label: &str) -> bool {
    let inside = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=MAX_LABEL).contains(&label.len())
        && label.chars().all(inside)
        && !label.starts_with('-')
        && !label.ends_with('-')
}

impl Publish {
    /// Splits `HOST[/PATH][=PORT]`, without validating the host and the path.
    pub(crate) fn split(text: &str) -> Result<Self, SpecError> {
        let shown: String = text.chars().take(120).collect();
        let (name, port) = match text.rsplit_once('=') {
            None => (text, 0),
            Some((name, port)) if port.trim() == AUTO => (name, 0),
            Some((name, port)) => {
                let port = port.trim().parse().ok();
                let port = port.ok_or_else(|| invalid(format!("`{shown}` has an invalid port")))?;
                (name, port)
            }
        };
        let name = name.trim();
        let (host, path) = name.find('/').map_or((name, ""), |at| name.split_at(at));
        Ok(Self {
            host: host.to_ascii_lowercase(),
            path: path.to_owned(),
            port,
        })
    }

    /// Checks that the ingress can reach the port in the job's tasks.
    pub(crate) fn check_port(&self, spec: &JobSpec) -> Result<(), SpecError> {
        let Self { host, path, port } = self;
        if *port == 0 && !spec.has_dynamic_port() && !spec.uses_image_port() {
            return Err(invalid(format!("no port is specified for {host}{path}")));
        }
        check_port(FIELD, Some(*port), "", spec).map_err(|error| SpecError {
            field: FIELD.to_owned(),
            ..error
        })
    }

    /// Whether requests for `path` match the path prefix.
    pub fn covers(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.path);
        rest.is_some_and(|rest| self.path.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }

    pub(crate) fn check_name(&self) -> Result<(), SpecError> {
        let host = &self.host;
        let is_name = host.len() <= MAX_HOST && host.split('.').all(is_label);
        // A numeric top-level label indicates an IP address.
        let top = host.rsplit('.').next().unwrap_or_default();
        if !is_name || top.chars().all(|c| c.is_ascii_digit()) {
            let shown: String = host.chars().take(120).collect();
            let problem = match host.starts_with("*.") {
                true => {
                    format!("`{shown}` is a wildcard, which only `routes` accepts")
                }
                false => format!("`{shown}` is not a valid host name"),
            };
            return Err(invalid(problem));
        }
        let is_part = |c: char| c.is_ascii_graphic() && !"?#%\\\"<>`".contains(c);
        let is_step = |part: &str| !part.is_empty() && part != "." && part != "..";
        let path = &self.path;
        let is_path = path.strip_prefix('/').is_some_and(|path| {
            path.len() < MAX_PATH && path.chars().all(is_part) && path.split('/').all(is_step)
        });
        if !path.is_empty() && !is_path {
            return Err(invalid(
                "the path is too long, is not normalized or contains reserved characters",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn published_names_round_trip() {
        for (text, host, path, port) in [
            ("app.example.com=8080", "app.example.com", "", 8080),
            ("App.Example.com/api/ = 80", "app.example.com", "/api", 80),
            ("attic", "attic", "", 0),
            ("attic=0", "attic", "", 0),
            ("a.b/x=y=1", "a.b", "/x=y", 1),
        ] {
            let read: Publish = text.parse().unwrap();
            assert_eq!((&*read.host, &*read.path, read.port), (host, path, port));
            assert_eq!(read.to_string().parse::<Publish>().unwrap(), read);
        }
        for text in [
            "",
            "a b=1",
            "app=http",
            "app=65536",
            "-a.b=1",
            "10.0.0.1=80",
            "[::1]=80",
            "*.b.com=80",
            "a..b=80",
            "a/b//c=80",
            "a/../b=80",
            "a/%2e=80",
            "a/b?c=80",
            "a:80",
            "https://a.b=80",
            "b\u{fc}ro.de=80",
        ] {
            let error = text.parse::<Publish>().unwrap_err();
            assert_eq!(error.field, "publish", "{text}");
            assert!(error.remedy.contains("app.example.com=8080"), "{error}");
        }
    }

    #[test]
    fn a_path_prefix_matches_whole_segments() {
        let api: Publish = "a.b/api=80".parse().unwrap();
        let covered = ["/api", "/api/", "/api/x"].map(|path| api.covers(path));
        assert_eq!(covered, [true; 3]);
        let others = ["/", "/apis", "/API", ""].map(|path| api.covers(path));
        assert_eq!(others, [false; 4]);
        assert!("a.b=80".parse::<Publish>().unwrap().covers("/x"));
    }

    #[test]
    fn names_of_a_job_are_checked_together() {
        let job = |names: &[&str]| JobSpec {
            publish: names.iter().map(|name| name.parse().unwrap()).collect(),
            ..JobSpec::default()
        };
        assert_eq!(Publish::check(&job(&["a.b=80", "a.b/x=80"])), Ok(()));
        for names in [&["a.b=80", "A.b/=81"][..], &["a.b"], &["a.b=1"; 33]] {
            assert_eq!(Publish::check(&job(names)).unwrap_err().field, "publish");
        }
        let machine = JobSpec {
            vm: Some(Box::default()),
            ..job(&["a.b=80"])
        };
        let error = Publish::check(&machine).unwrap_err();
        assert!(
            error.field == "publish" && error.remedy.contains("ports"),
            "{error}"
        );
    }
}
