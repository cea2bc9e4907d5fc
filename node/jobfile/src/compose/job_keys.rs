//! The section `x-starling` of a service, which sets job keys directly, and the warnings for mistyped extension keys.

use std::sync::LazyLock;

use serde_json::{Value as Json, json};
use starling_api::{JobRequest, RunsOn, clipped};

use super::keys;
use super::problems::Problems;
use super::service::Service;
use super::yaml::{Fault, Key, Node, Value};
use crate::budget::size;
use crate::nearest::{nearest, synonym};

const SECTION: &str = "x-starling";

/// The extension keys of a service, without their `x-`.
const EXTENSIONS: [&str; 15] = [
    "address",
    "count",
    "cpu",
    "memory",
    "partition",
    "progress",
    "proxy-protocol",
    "publish",
    "routes",
    "service",
    "share-middlewares",
    "sleep-after",
    "starling",
    "target",
    "update",
];

const JOB_FILE: &str = "use a job file";

/// The job keys that refer to other parts of the file, to local files or to stored secrets, each with its replacement.
const REPLACED: [(&str, &str); 19] = [
    ("name", "rename the service"),
    ("project", "use the top-level `name`"),
    ("image", "use `image`"),
    ("command", "use `command`"),
    ("entrypoint", "use `entrypoint`"),
    ("env", "use `environment`"),
    ("labels", "use `labels`"),
    ("ports", "use `ports`"),
    ("volumes", "use `volumes`"),
    ("networks", "use `networks`"),
    ("files", "use `configs`"),
    ("secrets", "use `secrets`"),
    ("after", "use `depends_on`"),
    ("after_jobs", "use `depends_on`"),
    (
        "sidecars",
        "use a service with `network_mode: service:NAME`",
    ),
    (
        "init_steps",
        "use `depends_on` with `service_completed_successfully`",
    ),
    ("each_file", JOB_FILE),
    ("each_line", JOB_FILE),
    ("vm", JOB_FILE),
];

/// The job keys with a list of numbers. All other lists have texts or tables.
const NUMBER_LISTS: [&str; 2] = ["expose", "proxy_protocol"];

/// All job keys. The parser lists them in its error for an unknown one.
static JOB_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let error = serde_json::from_value::<JobRequest>(json!({"": 0})).err();
    let message = error.map(|error| error.to_string()).unwrap_or_default();
    message
        .split('`')
        .skip(3)
        .step_by(2)
        .map(str::to_owned)
        .collect()
});

/// Applies the job keys of a service. They override its other keys; a table is merged.
pub(super) fn apply(service: &mut Service<'_>, problems: &mut Problems) {
    let Value::Map(entries) = &service.node.value else {
        return;
    };
    for (key, _) in entries {
        if let Some(text) = warning(&key.text) {
            problems.warn(key.line, text);
        }
    }
    let Some(section) = service.node.get(SECTION).filter(|node| !node.is_empty()) else {
        return;
    };
    let Value::Map(keys) = &section.value else {
        return problems.refuse(
            section.line,
            format!("`{SECTION}` must be a map of job keys"),
        );
    };
    for (key, node) in keys.iter().filter(|(_, node)| !node.is_empty()) {
        if !problems
            .budget
            .work(JOB_KEYS.len() + size(&service.job) / 8)
        {
            return;
        }
        if let Some(job) = problems.check(with_key(&service.job, key, node)) {
            service.job = job;
        }
    }
    service.each_node |= service.job.on == Some(RunsOn::EachNode);
}

/// The warning for an extension key that was probably meant for Starling. Other tools have such keys too.
fn warning(key: &str) -> Option<String> {
    let name = key
        .strip_prefix("x-")
        .filter(|name| !EXTENSIONS.contains(name))?;
    let job_key = name.replace('-', "_");
    let remedy = match nearest(name, EXTENSIONS.into_iter().map(str::to_owned)) {
        _ if keys::find(&REPLACED, &job_key).is_some() => return None,
        Some(near) if near.replace('-', "_") == job_key => format!("did you mean `x-{near}`?"),
        _ if JOB_KEYS.contains(&job_key) => format!("write `{SECTION}: {{{job_key}: VALUE}}`"),
        near => format!("did you mean `x-{}`?", near?),
    };
    Some(format!("`{}` has no effect; {remedy}", clipped(key)))
}

/// Warns of an extension key on a volume or a mount that was probably meant for Starling. `options` are the words that
/// its `x-starling` accepts.
pub(super) fn check_extensions(node: &Node, options: &str, problems: &mut Problems) {
    let Value::Map(entries) = &node.value else {
        return;
    };
    for (key, _) in entries.iter().filter(|(key, _)| key.text != SECTION) {
        let Some(name) = key.text.strip_prefix("x-") else {
            continue;
        };
        let option = name.replace('-', "_");
        let remedy = if options.split(' ').any(|known| known == option) {
            format!("write `{SECTION}: {{{option}: VALUE}}`")
        } else if nearest(name, ["starling".to_owned()].into_iter()).is_some() {
            format!("did you mean `{SECTION}`?")
        } else {
            continue;
        };
        let text = format!("`{}` has no effect; {remedy}", clipped(&key.text));
        problems.warn(key.line, text);
    }
}

fn with_key(job: &JobRequest, key: &Key, node: &Node) -> Result<JobRequest, Fault> {
    let name = key.text.as_str();
    let fault = |problem: String| {
        Fault::new(
            key.line,
            format!("`{SECTION}.{}`: {problem}", clipped(name)),
        )
    };
    if let Some(remedy) = keys::find(&REPLACED, name) {
        return Err(fault(format!(
            "a Compose file cannot set this job key directly; {remedy}"
        )));
    }
    if !JOB_KEYS.contains(&key.text) {
        let near = synonym(name)
            .map(str::to_owned)
            .or_else(|| nearest(name, JOB_KEYS.iter().cloned()));
        return Err(fault(match near {
            Some(near) => format!("unknown job key; did you mean `{near}`?"),
            None => "unknown job key; `starling explain` lists them".to_owned(),
        }));
    }
    let mut table = serde_json::to_value(job).map_err(|error| fault(error.to_string()))?;
    match (&mut table[name], typed(node, NUMBER_LISTS.contains(&name))) {
        (Json::Object(old), Json::Object(new)) => old.extend(new),
        (old, new) => *old = new,
    }
    serde_json::from_value(table).map_err(|error| fault(error.to_string()))
}

/// Gives each scalar the type that it has in YAML without quotes, which the substitution of variables has removed.
fn typed(node: &Node, lists_numbers: bool) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Scalar(text) => match text.parse() {
            Ok(value @ (Json::Bool(_) | Json::Number(_))) => value,
            _ => text.as_str().into(),
        },
        Value::List(list) => {
            let item = |node: &Node| match &node.value {
                Value::Scalar(text) if !lists_numbers => text.as_str().into(),
                _ => typed(node, false),
            };
            list.iter().map(item).collect()
        }
        Value::Map(map) => map
            .iter()
            .map(|(key, node)| (key.text.clone(), typed(node, false)))
            .collect(),
    }
}
