//! Task groups: the init steps and sidecars that run with a job's main program. A group is one task to the scheduler.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use starling_placement::Resources;
use starling_sorted::SortedSet;

use crate::container::Container;
use crate::error::SpecError;
use crate::health::HealthCheck;
use crate::job::JobSpec;
use crate::readiness::Readiness;
use crate::runtime_options::RuntimeOptions;
use crate::update_options::UpdateOptions;
use crate::version::Version;

/// Maximum number of init steps and sidecars of a job.
pub const MAX_STEPS: usize = 16;
/// Maximum length of a step's name, in bytes.
const MAX_NAME: usize = 63;

/// The steps of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Group {
    /// The init steps and sidecars, in the order in which they start.
    pub steps: Vec<Step>,
    /// The part of [`JobSpec::need`] that the steps add to the main program's reservation.
    pub reserved: Resources,
    /// See [`JobSpec::version`]. It is here because `JobSpec` cannot gain fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Version>,
    /// See [`JobSpec::writes_in_minority`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) writes_in_minority: bool,
    /// See [`JobSpec::volumes_without_backup`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_backup: Vec<String>,
    /// See [`JobSpec::volumes_without_copies`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_copies: Vec<String>,
    /// See [`JobSpec::update_options`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) update_options: Option<Box<UpdateOptions>>,
    /// See [`JobSpec::skip_stages`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) skips_stages: bool,
    /// See [`JobSpec::ends_on_success`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ends_on_success: bool,
}

/// An init step or a sidecar. Its files are in [`JobSpec::files`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The name, which is unique in the job.
    pub name: String,
    /// Whether the step runs beside the main program. Otherwise it must succeed before the next step starts.
    pub is_sidecar: bool,
    /// See [`JobSpec::command`].
    pub command: Vec<String>,
    /// Environment variables.
    pub env: BTreeMap<String, String>,
    /// Working directory.
    pub dir: Option<String>,
    /// The user of a container.
    pub user: Option<String>,
    /// Resources that the step needs while it runs.
    pub need: Resources,
    /// Hard CPU limit of a container, in millicores.
    pub cpu_limit: Option<u32>,
    /// Hard memory limit of a container, in bytes.
    pub memory_limit: Option<u64>,
    /// Container settings, without network settings. `None` in a process job.
    pub container: Option<Box<Container>>,
    /// The readiness check of a sidecar.
    pub ready: Option<Box<Readiness>>,
    /// Whether later steps start before `ready` passes.
    pub no_wait: bool,
    /// The health check of a sidecar that probes a port. The container runtime runs other checks.
    pub health: Option<Box<HealthCheck>>,
}

impl Group {
    /// Creates the group of a main program that needs `main`. Sidecars add up; init steps run one at a time, beside
    /// the sidecars that started earlier.
    pub fn new(steps: Vec<Step>, main: Resources) -> Self {
        let extra = |of: fn(&Resources) -> u64| {
            let (mut sidecars, mut peak) = (0_u64, 0);
            for step in &steps {
                let total = sidecars.saturating_add(of(&step.need));
                peak = total.max(peak);
                if step.is_sidecar {
                    sidecars = total;
                }
            }
            sidecars.max(peak.saturating_sub(of(&main)))
        };
        let reserved = Resources {
            cpu: u32::try_from(extra(|need| need.cpu.into())).unwrap_or(u32::MAX),
            memory: extra(|need| need.memory),
            disk: 0,
        };
        Self {
            steps,
            reserved,
            ..Self::default()
        }
    }

    pub(crate) const fn is_default(&self) -> bool {
        self.is_empty()
            && self.version.is_none()
            && !self.writes_in_minority
            && self.without_backup.is_empty()
            && self.without_copies.is_empty()
            && self.update_options.is_none()
            && !self.ends_on_success
    }

    /// Whether the job has no steps.
    pub const fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Checks the steps as part of `job`.
    pub(crate) fn check(&self, job: &JobSpec) -> Result<(), SpecError> {
        let mut names = SortedSet::new();
        for step in &self.steps {
            let wrong = |problem: String, remedy| Err(SpecError::new(step.key(), problem, remedy));
            if job.vm.is_some() {
                let problem = "a virtual machine cannot have init steps or sidecars";
                return wrong(problem.to_owned(), "omit them, or omit `vm`");
            }
            if !is_name(&step.name) || !names.insert(&step.name) {
                let shown: String = step.name.escape_debug().take(MAX_NAME).collect();
                return wrong(
                    format!("the step name `{shown}` is invalid or used twice"),
                    "give each step its own name of at most 63 letters, digits, `-`, `_` and `.`",
                );
            }
            if names.len() > MAX_STEPS {
                let problem = format!("too many steps ({}, maximum {MAX_STEPS})", self.steps.len());
                return wrong(problem, "combine some steps");
            }
            step.check(job).map_err(|error| step.blame(&error))?;
        }
        Ok(())
    }
}

fn is_name(text: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric();
    text.len() <= MAX_NAME
        && text.starts_with(word)
        && text.chars().all(|c| word(c) || "-_.".contains(c))
}

impl Step {
    /// The job key that lists the step.
    pub const fn key(&self) -> &'static str {
        if self.is_sidecar {
            "sidecars"
        } else {
            "init_steps"
        }
    }

    /// Turns an error about a key of the step into an error about the job.
    pub fn blame(&self, error: &SpecError) -> SpecError {
        let field = format!("{}.{}", self.key(), error.field);
        SpecError::new(&field, format!("{self}: {}", error.problem), &error.remedy)
    }

    /// A job that runs only this step, without its files.
    pub fn as_job(&self) -> JobSpec {
        JobSpec {
            count: 1,
            attempts: 1,
            command: self.command.clone(),
            env: self.env.clone(),
            dir: self.dir.clone(),
            user: self.user.clone(),
            need: Resources {
                cpu: self.need.cpu.max(1),
                ..self.need
            },
            cpu_limit: self.cpu_limit,
            memory_limit: self.memory_limit,
            container: self.container.clone(),
            ready: self.ready.clone(),
            health: self.health.clone(),
            ..JobSpec::default()
        }
    }

    fn check(&self, job: &JobSpec) -> Result<(), SpecError> {
        let refuse = |keys: &[(&str, bool)], problem: &str, remedy: &str| {
            let given = keys.iter().find(|(_, given)| *given);
            given.map_or(Ok(()), |(key, _)| Err(SpecError::new(key, problem, remedy)))
        };
        let container = self.container.as_deref();
        let has_health = self.health.is_some() || container.is_some_and(|it| it.health.is_some());
        if !self.is_sidecar {
            let keys = [
                ("ready", self.ready.is_some()),
                ("wait", self.no_wait),
                ("health", has_health),
            ];
            refuse(&keys, "applies only to sidecars", "omit this key")?;
        }
        let keys = [("image", container.is_some() != job.container.is_some())];
        let problem = "containers and processes cannot be mixed in one task";
        refuse(
            &keys,
            problem,
            "set `image` on the job, or omit it on the step",
        )?;
        let Some(container) = container else {
            let keys = [
                ("user", self.user.is_some()),
                ("cpu", self.cpu_limit.is_some()),
                ("memory", self.memory_limit.is_some()),
                ("request", self.need != Resources::default()),
                ("wait", self.no_wait),
                ("health", has_health),
            ];
            let remedy = "omit this key; the job's user, limits and checks cover all its processes";
            refuse(&keys, "applies only to containers", remedy)?;
            return self.as_job().check();
        };
        let RuntimeOptions {
            no_network,
            dns,
            dns_search,
            dns_options,
            ..
        } = &container.runtime.options;
        let has_dns = !(dns.is_empty() && dns_search.is_empty() && dns_options.is_empty());
        let problem = "a step uses the job's network";
        refuse(
            &[("engine", *no_network || has_dns)],
            problem,
            "set network and DNS options on the job",
        )?;
        self.as_job().check()
    }
}

/// Formats the step for messages, such as ``init step `migrate` ``.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_sidecar {
            "sidecar"
        } else {
            "init step"
        };
        write!(f, "{kind} `{}`", self.name.escape_debug())
    }
}
