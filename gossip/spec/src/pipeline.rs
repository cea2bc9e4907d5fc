//! Pipelines: jobs that start after other jobs have succeeded, and receive their output files.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_types::ids::JobId;

use crate::after::{After, Condition};
use crate::content::problem_of_path;
use crate::error::SpecError;
use crate::job::{JobSpec, Restart};

/// A job's relation to earlier jobs, in addition to [`JobSpec::after`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pipeline {
    /// The jobs whose output files each task receives.
    #[serde(rename = "i", skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<Input>,
    /// The job that a name in [`JobSpec::after`] refers to. Any other name refers to the newest job.
    #[serde(rename = "j", skip_serializing_if = "SortedMap::is_empty")]
    pub jobs: SortedMap<String, JobId>,
}

impl Pipeline {
    /// Whether no setting is specified.
    pub fn is_default(&self) -> bool {
        self.inputs.is_empty() && self.jobs.is_empty()
    }
}

/// The merged output files of an earlier job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    /// The name of the job, in the same project.
    #[serde(rename = "n")]
    pub name: String,
    /// The directory for the files, relative to the task directory. `.` is the task directory itself.
    #[serde(rename = "d")]
    pub dest: String,
}

impl Input {
    /// The dependency that the input implies.
    pub fn after(&self) -> After {
        After {
            name: self.name.clone(),
            condition: Condition::Succeeded,
        }
    }
}

impl FromStr for Input {
    type Err = SpecError;

    /// Parses `NAME` or `NAME:DIRECTORY`.
    fn from_str(text: &str) -> Result<Self, SpecError> {
        let (name, dest) = text.rsplit_once(':').unwrap_or((text, text));
        let problem = match (name, dest) {
            ("", _) => Some("the job name is empty"),
            (_, ".") => None,
            _ => problem_of_path(dest),
        };
        if let Some(problem) = problem {
            let shown: String = text.escape_debug().take(60).collect();
            let remedy =
                "specify JOB or JOB:DIRECTORY, with a directory relative to the task directory";
            return Err(error(format!("`{shown}`: {problem}"), remedy));
        }
        Ok(Self {
            name: name.to_owned(),
            dest: dest.to_owned(),
        })
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name == self.dest && !self.name.contains(':') {
            true => f.write_str(&self.name),
            false => write!(f, "{}:{}", self.name, self.dest),
        }
    }
}

fn error(problem: String, remedy: &str) -> SpecError {
    SpecError::new("inputs", problem, remedy)
}

/// Checks the inputs, and their combination with the job's other settings.
pub(crate) fn check(spec: &JobSpec) -> Result<(), SpecError> {
    let is_awaited = |name: &String| spec.after.iter().any(|after| after.name == *name);
    if !spec.pipeline.jobs.keys().all(is_awaited) {
        let problem = "it names a job that is not in `after`";
        return Err(SpecError::new("after_jobs", problem, "omit this key"));
    }
    let mut dests = SortedSet::new();
    for input in &spec.pipeline.inputs {
        input.to_string().parse::<Input>()?;
        if !spec.after.contains(&input.after()) {
            let problem = format!("the job does not wait for `{}`", input.name.escape_debug());
            return Err(error(problem, "add that job to `after`"));
        }
        if !dests.insert(&input.dest) {
            let problem = format!("two inputs have the directory `{}`", input.dest);
            return Err(error(problem, "use a different directory for each"));
        }
    }
    // Output files expire, so a job that starts tasks indefinitely cannot depend on them.
    let conflicts = [
        (spec.restart == Restart::Always, "restart = \"always\""),
        (spec.schedule.is_some(), "schedule"),
        (spec.vm.is_some(), "vm"),
        (spec.container.is_none() && spec.dir.is_some(), "dir"),
    ];
    match conflicts.iter().find(|(is_set, _)| *is_set) {
        Some((_, other)) if !dests.is_empty() => Err(error(
            format!("this key cannot be combined with `{other}`"),
            "omit one of them",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_input_stays_inside_the_task_directory() {
        for (text, dest) in [("a", "a"), ("a:.", "."), ("a:b:in/x", "in/x")] {
            let input: Input = text.parse().unwrap();
            assert_eq!((&*input.dest, &*input.to_string()), (dest, text));
        }
        for bad in ["", ":in", "a:", "a:/in", "a:../in", ".."] {
            assert_eq!(bad.parse::<Input>().unwrap_err().field, "inputs", "{bad}");
        }
    }
}
