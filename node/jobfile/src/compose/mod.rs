//! Reader for Compose files. Each service becomes a job whose tasks are containers. Every key is implemented, refused
//! with its line, or on the list of harmless keys in `keys.rs`.
//!
//! ```text
//!   files ─ load (include, extends, merge) ─ service, mounts, networks ─ checks ─ groups ─ jobs
//! ```
//!
//! The YAML is read with an event parser that reports positions. Deserializing directly into types would lose line
//! numbers and ignore unknown keys.

mod build;
mod checks;
mod contents;
mod context;
mod depends;
mod deploy;
mod env_file;
mod environment;
mod groups;
mod health;
mod hooks;
mod job_keys;
mod keys;
mod load;
mod merge;
mod mounts;
mod names;
mod networks;
mod ports;
mod problems;
mod project;
pub(crate) mod read;
mod restart;
pub(crate) mod routers;
mod sealed;
mod security;
mod service;
mod sizing;
mod templates;
#[cfg(test)]
mod tests;
mod text;
mod update;
mod uploads;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use starling_sorted::{Order as _, SortedMap, SortedSet};

use crate::budget::Budget;
use crate::desired_jobs::DesiredJobs;
use crate::validation::MAX_ERRORS;
use crate::{JobFileError, Missing, MissingValue};
use context::{Environment, FileContext, Scope};
pub(crate) use deploy::architecture;
use env_file::{Format, ReadError, is_present};
use load::{Loader, Model};
pub use names::{gathered, place};
use problems::Problems;
pub(crate) use read::Warnings;
use read::scalar;
use sealed::Sealing;
use text::Variables;
pub(crate) use text::words;
use yaml::Fault;

/// Name of the variables file next to a Compose file.
pub const VARIABLES: &str = ".env";
/// The variable that names the project.
const PROJECT: &str = "COMPOSE_PROJECT_NAME";
/// The variable that lists the active profiles, separated by commas.
const PROFILES: &str = "COMPOSE_PROFILES";

/// Options that the caller supplies with the file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asked<'a> {
    /// Project name that overrides the one in the file.
    pub project: Option<&'a str>,
    /// Project name to use if the file sets none.
    pub default_project: Option<&'a str>,
    /// Node to pin all jobs to.
    pub on: Option<&'a str>,
    /// Profiles to enable.
    pub profiles: &'a [String],
    /// Files of variables that replace `.env`. A later file overrides an earlier one.
    pub env_files: &'a [PathBuf],
    /// Whether the text comes from another machine, so that no local file or environment variable may be read.
    pub pasted: bool,
    /// The secrets of a followed project, which replace the process environment. A variable without a value or a default
    /// is then an error, because no user would read a warning.
    pub stored: Option<&'a crate::stored::StoredSecrets>,
    /// The keys and kinds whose differences the user accepts.
    pub ignore: &'a [String],
    pub cluster: Option<&'a crate::cluster_state::ClusterState>,
}

fn process_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Parses Compose files, given by name and text, and merges each over the earlier ones. Relative paths start at the
/// directory of the first file. Variables come from the process environment, then from `.env` in that directory. Pasted
/// text has neither.
pub fn parse(files: &[(&str, &str)], asked: Asked<'_>) -> Result<DesiredJobs, JobFileError> {
    let outer_variable = |name: &str| match asked.stored {
        Some(stored) => stored.text(name),
        None => process_variable(name),
    };
    let environment: Option<Environment<'_>> = (!asked.pasted).then_some(&outer_variable);
    let directory = load::parent(Path::new(files.first().map_or("", |(name, _)| name)));
    let budget = Budget::default();
    let sealing = asked.stored.map(|stored| Sealing::new(stored, directory));
    let (variables, mut missing) = match environment {
        Some(environment) => variables(
            directory,
            asked.env_files,
            environment,
            sealing.as_ref(),
            &budget,
        )?,
        None => Default::default(),
    };
    let mut context = FileContext::new(environment, &budget);
    context.sealing = sealing;
    let (mut desired, problems) = convert(
        files,
        asked,
        &Scope::new(directory, variables),
        &mut context,
    );
    let mut warnings = Vec::new();
    for MissingValue { place, missing } in &missing {
        if let Missing::Variable(name) = missing {
            warnings.push(format!(
                "{place}: the variable {name} is not set; using an empty string"
            ));
        }
    }
    if asked.stored.is_some() {
        let uses = problems.missing.into_iter();
        missing.extend(uses.map(|(line, missing)| MissingValue {
            place: context.place(line),
            missing,
        }));
        let mut seen = SortedSet::new();
        missing.retain(|value| seen.insert(value.missing.clone()));
        // The other errors could be consequences.
        if !missing.is_empty() {
            return Err(JobFileError::MissingValues(missing));
        }
    }
    desired.absent_env_files = problems.absent_env_files;
    let defaults = context
        .sealing
        .as_ref()
        .and_then(Sealing::warning_of_defaults);
    desired.lacks_variables = defaults.is_some();
    warnings.extend(defaults);
    let located = |mut faults: Vec<Fault>| {
        faults.order_by_key(|fault| fault.line);
        // Aliases and `extends` can repeat a problem.
        let mut seen = SortedSet::new();
        let all = faults
            .into_iter()
            .map(|fault| (context.place(fault.line), fault.text));
        all.filter(move |it| seen.insert(it.clone()))
    };
    if !problems.errors.is_empty() {
        let errors = located(problems.errors).take(MAX_ERRORS);
        let errors = errors.map(|(place, problem)| JobFileError::Invalid { place, problem });
        return Err(JobFileError::Several(errors.collect()));
    }
    let (apart, others) = problems
        .warnings
        .into_iter()
        .partition(|it| it.same_node_only);
    let is_accepted = |text: &str| {
        asked.ignore.iter().any(|key| {
            ['`', ':']
                .iter()
                .any(|end| text.contains(&format!("`{key}{end}")))
        })
    };
    warnings.extend(once_per_cause(
        located(others).filter(|it| !is_accepted(&it.1)),
    ));
    (desired.warnings, desired.apart) = (warnings, once_per_cause(located(apart)));
    desired.size = budget.size();
    Ok(desired)
}

/// Shows each text at its first place.
fn once_per_cause(warnings: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let mut causes = SortedMap::<String, (usize, String, usize)>::new();
    for (at, (place, text)) in warnings.enumerate() {
        causes
            .entry(text)
            .and_modify(|it| it.2 += 1)
            .or_insert((at, place, 0));
    }
    let shown = causes
        .into_iter()
        .map(|(text, (at, place, others))| (at, format!("{place}: {text}{}", elsewhere(others))));
    shown.collect::<SortedMap<_, _>>().into_values().collect()
}

/// The end of a warning that applies to other places too.
pub(crate) fn elsewhere(others: usize) -> String {
    match others {
        0 => String::new(),
        1 => " (and in 1 other place)".to_owned(),
        _ => format!(" (and in {others} other places)"),
    }
}

/// Parses the text of an environment file that may use no other variables.
pub fn parse_variables(text: &str) -> Result<Vec<(String, String)>, String> {
    env_file::parse(text, &mut Variables::new(&|_| None), &Budget::default())
}

/// Returns the files that `COMPOSE_FILE` lists for a command in `directory`.
pub fn listed_files(directory: &Path, env_files: &[PathBuf]) -> Vec<PathBuf> {
    // The directory may hold no Compose project, so only `parse` reports errors in `.env`.
    let (variables, _) = variables(
        directory,
        env_files,
        &process_variable,
        None,
        &Budget::default(),
    )
    .unwrap_or_default();
    let variable = |name: &str| {
        let value = process_variable(name).or_else(|| variables.get(name).cloned());
        value.filter(|value| !value.is_empty())
    };
    let separator = variable("COMPOSE_PATH_SEPARATOR");
    let list = variable("COMPOSE_FILE").unwrap_or_default();
    let names = list.split(separator.as_deref().unwrap_or(":"));
    names
        .filter(|name| !name.is_empty())
        .map(|name| directory.join(name))
        .collect()
}

/// Reads the variables of a project in `directory`. Returns them with the unset ones that they refer to.
fn variables(
    directory: &Path,
    env_files: &[PathBuf],
    environment: Environment<'_>,
    sealing: Option<&Sealing>,
    budget: &Budget,
) -> Result<(BTreeMap<String, String>, Vec<MissingValue>), JobFileError> {
    let mut files = env_files.to_vec();
    if files.is_empty() {
        let listed = environment("COMPOSE_ENV_FILES").unwrap_or_default();
        files.extend(
            listed
                .split(',')
                .filter(|it| !it.is_empty())
                .map(PathBuf::from),
        );
    }
    let is_disabled = environment("COMPOSE_DISABLE_ENV_FILE");
    if files.is_empty() && !matches!(is_disabled.as_deref(), Some("1" | "true")) {
        files.extend(Some(directory.join(VARIABLES)).filter(|file| is_present(file, sealing)));
    }
    let (mut all, mut missing) = (BTreeMap::<String, String>::new(), Vec::new());
    for path in files {
        let file = path.display().to_string();
        let known = |name: &str| environment(name).or_else(|| all.get(name).cloned());
        let mut variables = Variables::new(&known);
        let pairs = match env_file::read(&path, Format::Dotenv, &mut variables, sealing, budget) {
            Err(ReadError::Missing(absent)) => {
                missing.push(MissingValue {
                    place: file,
                    missing: absent,
                });
                continue;
            }
            pairs => pairs.map_err(|error| error.to_string()),
        };
        missing.extend(variables.unset.into_iter().map(|name| MissingValue {
            place: file.clone(),
            missing: Missing::Variable(name),
        }));
        all.extend(pairs.map_err(|problem| JobFileError::Unreadable { file, problem })?);
    }
    Ok((all, missing))
}

/// Converts the files. The jobs are incomplete if there are errors.
fn convert(
    files: &[(&str, &str)],
    asked: Asked<'_>,
    scope: &Scope,
    context: &mut FileContext<'_>,
) -> (DesiredJobs, Problems) {
    let mut problems = Problems::new(&context.budget);
    problems.ignored = asked.ignore.iter().cloned().collect();
    let roots = files
        .iter()
        .map(|(name, text)| context.parse(name, text, scope.clone()));
    let roots: Vec<_> = roots.collect();
    if let Some(Err(fault)) = roots.iter().find(|root| root.is_err()) {
        context.note_excess(fault.line);
    }
    let name = roots
        .iter()
        .flatten()
        .filter_map(|root| root.get("name"))
        .next_back();
    let name = name.map(|node| scalar(&context.filled(node, &mut problems)?));
    let name = name.and_then(|name| problems.check(name));
    context.project = project(asked, context.variable(1, PROJECT), name);
    let mut loader = Loader {
        context,
        model: Model::default(),
        included: Vec::new(),
    };
    for root in roots {
        loader.add(root, &mut problems);
    }
    let desired = project::jobs(loader.model, asked, context, &mut problems);
    if let Err(fault) = context
        .budget
        .check_at(*context.excess_line.get_or_init(|| 1))
    {
        // Any other error could be a consequence.
        problems.errors = vec![fault];
    }
    (desired, problems)
}

/// Returns a top-level key with the project prefix, as the container runtime sees it.
fn prefixed(project: Option<&str>, key: &str) -> String {
    match project {
        Some(project) => format!("{project}_{key}"),
        None => key.to_owned(),
    }
}

/// Chooses the project name: the caller's option, then the variable, then the file's `name`, then the default.
fn project(
    asked: Asked<'_>,
    variable: Option<String>,
    name_in_file: Option<String>,
) -> Option<String> {
    let known = variable.map(|name| project_name(&name));
    let some = |name: &String| !name.is_empty();
    let asked_for = asked.project.map(str::to_owned);
    asked_for
        .or_else(|| known.filter(some))
        .or_else(|| name_in_file.filter(some))
        .or_else(|| asked.default_project.map(str::to_owned))
}

/// Normalizes `text` to a project name: lowercase letters, digits, `-` and `_`.
pub fn project_name(text: &str) -> String {
    let retained = |c: &char| c.is_ascii_alphanumeric() || "-_".contains(*c);
    let name: String = text.to_lowercase().chars().filter(retained).collect();
    name.trim_start_matches(['-', '_']).to_owned()
}
