//! References to jobs and tasks, as users write them.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use starling_api::{ApiError, JobState, JobSummary, ambiguous, clipped};
use starling_request::MAX_NAME;
use starling_sorted::Order as _;
use starling_types::{JobId, TaskId};

/// The target of a stop request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopTarget {
    /// All tasks of a job.
    Job(JobRef),
    /// One task.
    Task(TaskRef),
}

/// A reference to a job: an ID, an ID prefix, a name or `PROJECT/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRef(String);

/// Maximum length of a job reference: a project, a slash and a name.
const MAX_REF: usize = 2 * MAX_NAME + 1;

impl JobRef {
    /// Returns the ID if the reference is a full ID.
    pub fn exact(&self) -> Option<JobId> {
        self.0.to_ascii_lowercase().parse().ok()
    }

    /// Whether the reference is a prefix of `id`.
    pub fn matches(&self, id: JobId) -> bool {
        id.to_string().starts_with(&self.0.to_ascii_lowercase())
    }

    /// Whether the reference is this name, with or without the project.
    pub fn is_name_of(&self, project: &str, name: &str) -> bool {
        let whole = self.0.strip_prefix(project);
        let whole = whole.and_then(|rest| rest.strip_prefix('/'));
        !name.is_empty() && (self.0 == name || (!project.is_empty() && whole == Some(name)))
    }

    /// Finds the job by full ID, else by name, else by ID prefix. Among jobs with the same name it prefers active jobs,
    /// then stopping ones, then the newest.
    pub fn choose(&self, jobs: &[JobSummary]) -> Result<JobId, ApiError> {
        let ids = || jobs.iter().filter_map(|job| job.id.parse::<JobId>().ok());
        if let Some(id) = self.exact().filter(|id| ids().any(|known| known == *id)) {
            return Ok(id);
        }
        let mut named: Vec<&JobSummary> = jobs
            .iter()
            .filter(|job| self.is_name_of(&job.project, &job.name))
            .collect();
        let rank = |job: &JobSummary| (job.state.is_over(), job.state == JobState::Stopping);
        if let Some(first) = named.iter().map(|job| rank(job)).min() {
            named.retain(|job| rank(job) == first);
        }
        named.order_by_key(|job| Reverse((job.submitted_at_ms, &job.id)));
        let Some(newest) = named.first() else {
            return self.resolve(ids());
        };
        if named.iter().all(|job| job.project == newest.project) {
            return newest
                .id
                .parse()
                .map_err(|_| ApiError::internal("invalid job ID"));
        }
        let found = named.iter().map(|job| match &job.project[..] {
            "" => format!("{}, without a project", job.id),
            project => format!("{}, in project {project}", job.id),
        });
        let message = format!("several projects have a job named `{}`", clipped(&self.0));
        Err(ambiguous(&message, "use the job ID or PROJECT/NAME", found))
    }

    /// Finds the only ID in `known` that has this prefix.
    pub fn resolve(&self, known: impl IntoIterator<Item = JobId>) -> Result<JobId, ApiError> {
        let mut found: Vec<JobId> = known.into_iter().filter(|id| self.matches(*id)).collect();
        found.sort_unstable();
        found.dedup();
        match found[..] {
            [] => {
                Err(ApiError::not_found("job", &self.0).with_remedy("list jobs with `starling ps`"))
            }
            [id] => Ok(id),
            _ => Err(ambiguous(
                &format!("{} job IDs start with `{}`", found.len(), self.0),
                "use a longer ID prefix",
                found.iter().map(ToString::to_string),
            )),
        }
    }
}

impl FromStr for JobRef {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        if (1..=MAX_REF).contains(&text.len()) && !text.chars().any(char::is_control) {
            return Ok(Self(text.to_owned()));
        }
        Err(ApiError::invalid(
            "id",
            format!("`{}` is not a valid job name or ID", clipped(text)),
            "use the job's name, its 13-character ID, or a prefix of the ID",
        ))
    }
}

impl fmt::Display for JobRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A reference to a task: `JOB.INDEX`, where `JOB` is a [`JobRef`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskRef {
    /// The task's job.
    pub job: JobRef,
    /// Index in the job.
    pub index: u32,
}

impl TaskRef {
    /// Returns the task ID if the job reference is a full ID.
    pub fn exact(&self) -> Option<TaskId> {
        let job = self.job.exact()?;
        Some(TaskId {
            job,
            index: self.index,
        })
    }
}

impl FromStr for TaskRef {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        // Job names may contain dots.
        let parts = text.rsplit_once('.');
        let parsed = parts.and_then(|(job, index)| Some((job, index.parse::<u32>().ok()?)));
        let (job, index) = parsed.ok_or_else(|| {
            ApiError::invalid(
                "id",
                format!("`{}` is not a valid task ID", clipped(text)),
                "use JOB.INDEX, for example 7k2m.0; `starling ps JOB` lists a job's tasks",
            )
        })?;
        let job = job.parse()?;
        Ok(Self { job, index })
    }
}

impl fmt::Display for TaskRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job, self.index)
    }
}
