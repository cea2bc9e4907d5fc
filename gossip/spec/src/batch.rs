//! Settings for batch work and frameworks: limits on parallel and failed tasks, keep-alive, and offers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::content::JobFile;
use crate::error::SpecError;
use crate::job::{JobSpec, MAX_COUNT, Partition, Restart};

/// Time after which an offer that was neither launched nor declined lapses.
pub const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Range of [`Batch::keep_alive_ms`]: a second to 30 days.
const KEEP_ALIVE_MS: RangeInclusive<u64> = 1_000..=30 * 24 * 3_600_000;

/// The batch settings of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Batch {
    /// Maximum number of tasks that are placed at a time in the whole cluster. `None` is unlimited.
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub max_parallel: Option<u32>,
    /// Number of failed tasks after which the tasks that have not started are skipped. `None` is unlimited.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u32>,
    /// The job is stopped when it has not been renewed for this many milliseconds.
    #[serde(rename = "k", skip_serializing_if = "Option::is_none")]
    pub keep_alive_ms: Option<u64>,
    /// Whether tasks are offered to a framework, which supplies a [`Launch`] for each. `count` is then the total
    /// number of launches that the framework wants, including those that it has made.
    #[serde(rename = "o", skip_serializing_if = "std::ops::Not::not")]
    pub offers: bool,
}

impl Batch {
    /// Whether no setting is specified.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the hosts of the tasks must know these settings.
    pub const fn needs_host(&self) -> bool {
        self.offers || self.keep_alive_ms.is_some()
    }

    /// [`Batch::keep_alive_ms`] as a duration.
    pub fn keep_alive(&self) -> Option<Duration> {
        self.keep_alive_ms.map(Duration::from_millis)
    }
}

/// The program that a framework runs in an offered task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Launch {
    /// Program and arguments. If empty, the job's command is used.
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Environment variables. They take precedence over those of the job.
    #[serde(rename = "e", skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Input files in addition to those of the job.
    #[serde(rename = "f", skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<JobFile>,
}

impl Launch {
    /// Creates a launch.
    pub const fn new(
        command: Vec<String>,
        env: BTreeMap<String, String>,
        files: Vec<JobFile>,
    ) -> Self {
        Self {
            command,
            env,
            files,
        }
    }

    /// The spec with which a task of `job` starts. It is that of an ordinary job.
    pub fn apply(&self, job: &JobSpec) -> JobSpec {
        let mut spec = job.clone();
        (spec.batch, spec.count, spec.original) = (Batch::default(), job.count.max(1), None);
        if !self.command.is_empty() {
            spec.command.clone_from(&self.command);
        }
        spec.env.extend(self.env.clone());
        spec.files.extend(self.files.iter().cloned());
        spec
    }
}

/// Whether a job may be submitted with `count = 0`, because a framework scales it.
pub fn may_start_empty(spec: &JobSpec) -> bool {
    let is_pool = spec.batch.keep_alive_ms.is_some() && spec.restart == Restart::Always;
    spec.batch.offers || (is_pool && spec.replaces.is_none() && spec.sizing.is_default())
}

/// Checks the batch settings, and their combination with the job's other settings.
pub fn check(spec: &JobSpec) -> Result<(), SpecError> {
    let batch = &spec.batch;
    let together = [
        (spec.sharing.gang, "`gang`"),
        (spec.sharing.each_node, "`on = \"each-node\"`"),
        (spec.restart == Restart::Always, "`restart = \"always\"`"),
        (spec.replaces.is_some(), "a rolling update"),
    ];
    for (key, limit) in [
        ("max_parallel", batch.max_parallel),
        ("max_failures", batch.max_failures),
    ] {
        let Some(limit) = limit else { continue };
        if !(1..=MAX_COUNT).contains(&limit) {
            let remedy = format!("specify 1 to {MAX_COUNT}, or omit it");
            let problem = format!("{limit} tasks is out of range");
            return Err(SpecError::new(key, problem, remedy));
        }
        exclude(key, &together)?;
    }
    let scheduled = (spec.schedule.is_some(), "`schedule`");
    if let Some(span) = batch.keep_alive_ms {
        if !KEEP_ALIVE_MS.contains(&span) {
            return Err(SpecError::new(
                "keep_alive",
                "the duration is shorter than a second or longer than 30 days",
                "specify a duration such as 30s, or omit it",
            ));
        }
        exclude("keep_alive", &[scheduled, together[0]])?;
    }
    if batch.offers {
        exclude("offers", &together)?;
        let others = [
            scheduled,
            (spec.restart != Restart::Never, "`restart`"),
            (batch.max_failures.is_some(), "`max_failures`"),
            (spec.partition == Partition::Stop, "`partition = \"stop\"`"),
            (spec.vm.is_some(), "a virtual machine"),
            (spec.items.is_some(), "`each_file`, `each_line` or `array`"),
            (!spec.sizing.is_default(), "a target or an automatic size"),
        ];
        exclude("offers", &others)?;
    }
    Ok(())
}

/// Refuses `key` if one of the named settings is specified.
fn exclude(key: &str, settings: &[(bool, &str)]) -> Result<(), SpecError> {
    match settings.iter().find(|(is_specified, _)| *is_specified) {
        Some((_, other)) => Err(SpecError::new(
            key,
            format!("it cannot be combined with {other}"),
            "omit one of the two",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use super::*;

    #[test]
    fn errors_name_the_invalid_key() {
        type Mutation = fn(&mut JobSpec);
        let cases: [(&str, Mutation); 5] = [
            ("max_parallel", |s| s.batch.max_parallel = Some(0)),
            ("max_failures", |s| {
                (s.batch.max_failures, s.restart) = (Some(1), Restart::Always);
            }),
            ("keep_alive", |s| s.batch.keep_alive_ms = Some(999)),
            ("offers", |s| {
                (s.batch.offers, s.restart) = (true, Restart::OnFailure);
            }),
            ("offers", |s| {
                (s.batch.offers, s.sharing.gang) = (true, true)
            }),
        ];
        for (key, mutate) in cases {
            let mut spec = JobSpec::default();
            assert_eq!(check(&spec), Ok(()));
            mutate(&mut spec);
            assert_eq!(check(&spec).unwrap_err().field, key);
        }
    }

    #[test]
    fn a_launch_overrides_the_command_and_variables_of_its_job() {
        let env = |value: &str| BTreeMap::from([("A".to_owned(), value.to_owned())]);
        let mut job = JobSpec::default();
        (job.command, job.env, job.batch.offers) = (vec!["job".into()], env("job"), true);
        assert_eq!(Launch::default().apply(&job).command, ["job"]);
        let spec = Launch::new(vec!["own".into()], env("own"), Vec::new()).apply(&job);
        assert_eq!((&*spec.command[0], &*spec.env["A"]), ("own", "own"));
        assert!(spec.batch.is_default());
    }
}
