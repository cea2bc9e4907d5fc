//! Volumes and directories that are mounted in a container.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::content::problem_of_path;
use crate::error::SpecError;
use crate::volumes::is_name;

/// A directory of the node or a named volume, mounted in the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// An absolute path on the node, or a volume name. A missing named volume is created, and is never removed.
    pub source: String,
    /// The absolute path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Whether a missing directory is created on the node. Otherwise the directory must exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// Whether the data of a named volume may be lost. If so, the task may run on any node and starts with an empty
    /// volume on a new one. Otherwise the task runs on the node that stores the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disposable: bool,
    /// Whether `source` names an empty directory that the containers of one task share, and that is removed with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub per_task: bool,
    /// The relative path in the source that is mounted. A missing directory is created. Empty mounts the whole source.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subpath: String,
    /// Whether a directory of the node has the same content on every node, so that it ties no task to one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
}

impl Volume {
    /// Whether this is a named volume rather than a directory of the node or of the task.
    pub fn is_named(&self) -> bool {
        !self.source.starts_with('/') && !self.per_task
    }
}

impl FromStr for Volume {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let wrong = |problem: &str| {
            let shown: String = text.escape_debug().take(60).collect();
            SpecError::new(
                "volumes",
                format!("`{shown}`: {problem}"),
                "write SOURCE:TARGET[:OPTIONS], where SOURCE is an absolute path on the node or a volume name, \
                 for example `/srv/media:/media:ro` or `data:/var/lib/data` (options are separated by commas: \
                 `ro` mounts read-only, `create` creates a missing directory, `subpath=DIR` mounts a part of the \
                 volume, `shared` marks a path that all nodes share, `scope=task` gives each task an empty directory, and `lost=empty` lets the task start \
                 with an empty volume on another node)",
            )
        };
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, options) = match parts[..] {
            [source, target] => (source, target, "rw"),
            [source, target, options] => (source, target, options),
            _ => return Err(wrong("expected two or three parts separated by `:`")),
        };
        let (mut read_only, mut create, mut disposable) = (false, false, false);
        let (mut per_task, mut subpath) = (false, "");
        let mut shared = false;
        for option in options.split(',') {
            if let Some(path) = option.strip_prefix("subpath=") {
                if let Some(problem) = problem_of_path(path) {
                    return Err(wrong(&format!("`subpath`: {problem}")));
                }
                subpath = path;
                continue;
            }
            match option {
                "ro" => read_only = true,
                "rw" => read_only = false,
                "create" => create = true,
                "shared" => shared = true,
                "lost=empty" => disposable = true,
                "scope=task" => per_task = true,
                _ => {
                    return Err(wrong(
                        "unknown option (expected `ro`, `rw`, `create`, `shared`, `subpath=DIR`, `scope=task` or `lost=empty`)",
                    ));
                }
            }
        }
        if text.contains(char::is_control) {
            return Err(wrong("control characters are not allowed"));
        }
        if !target.starts_with('/') || target == "/" {
            return Err(wrong("the target must be an absolute path other than `/`"));
        }
        if !source.starts_with('/') {
            if !is_name(source) {
                return Err(wrong(
                    "the source is neither an absolute path nor a volume name (two or more \
                     letters, digits, `_`, `.`, `-`)",
                ));
            }
        } else if disposable {
            return Err(wrong(
                "`lost=empty` applies to named volumes, not to directories",
            ));
        }
        if shared && !source.starts_with('/') {
            return Err(wrong(
                "`shared` applies to directories, not to named volumes",
            ));
        }
        if per_task && (disposable || source.starts_with('/')) {
            return Err(wrong(
                "`scope=task` takes a name, and excludes `lost=empty`",
            ));
        }
        Ok(Self {
            source: source.to_owned(),
            target: target.to_owned(),
            read_only,
            create,
            disposable,
            per_task,
            subpath: subpath.to_owned(),
            shared,
        })
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.source, self.target)?;
        let subpath = format!("subpath={}", self.subpath);
        let options = [
            (self.read_only, "ro"),
            (self.create, "create"),
            (self.shared, "shared"),
            (self.disposable, "lost=empty"),
            (self.per_task, "scope=task"),
            (!self.subpath.is_empty(), &subpath),
        ];
        let given = options.iter().filter(|(given, _)| *given);
        for (at, (_, option)) in given.enumerate() {
            write!(f, "{}{option}", if at == 0 { ':' } else { ',' })?;
        }
        Ok(())
    }
}
