//! The text of a run: a seed, a number of nodes, and one step on each line.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::features::{FEATURES, Kind, OTHER_STEPS};

const MAX_NODES: usize = 64;

/// A run of the composed fuzzer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Determines node IDs and timing.
    pub seed: u64,
    pub(super) nodes: usize,
    pub(super) steps: Vec<Step>,
}

/// A line such as `scale j1 n0 count=3`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) verb: String,
    pub(super) job: Option<u32>,
    pub(super) nodes: Vec<usize>,
    /// The value of a flag is empty.
    pub(super) options: Vec<(String, String)>,
}

/// A line that is not a valid step.
#[derive(Debug, PartialEq, Eq)]
pub struct PlanError {
    line: usize,
    problem: String,
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.problem)
    }
}

impl std::error::Error for PlanError {}

fn numbered<T: FromStr>(word: &str, prefix: &str) -> Option<T> {
    word.strip_prefix(prefix)?.parse().ok()
}

/// The bounds of `A..B`.
pub(super) fn range(text: &str) -> Option<(u32, u32)> {
    let (least, most) = text.split_once("..")?;
    least.parse().ok().zip(most.parse().ok())
}

impl Step {
    pub(super) fn read(line: &str) -> Self {
        let mut words = line.split_whitespace();
        let mut step = Self {
            verb: words.next().unwrap_or_default().to_owned(),
            ..Self::default()
        };
        for word in words {
            if let Some(node) = numbered(word, "n") {
                step.nodes.push(node);
            } else if let Some(job) = numbered(word, "j") {
                step.job = Some(job);
            } else {
                let (key, value) = word.split_once('=').unwrap_or((word, ""));
                step.options.push((key.to_owned(), value.to_owned()));
            }
        }
        step
    }

    /// Compares the step with its template.
    pub(super) fn check(&self, nodes: usize) -> Result<(), String> {
        let verbs = FEATURES
            .iter()
            .filter(|it| !matches!(it.kind, Kind::Setting(_)));
        let mut templates = verbs.map(|it| it.template).chain(OTHER_STEPS);
        let template = templates.find(|it| it.split(' ').next() == Some(&self.verb));
        let template = template.ok_or_else(|| format!("unknown step `{}`", self.verb))?;
        let takes = |any: &[&str]| template.split(' ').any(|word| any.contains(&word));
        let takes_job = takes(&["J", "S", "B", "D"]) || self.kind() == Some(Kind::Job);
        let mut required = template.split(' ').filter_map(|word| word.split_once('='));
        if takes_job != self.job.is_some()
            || takes(&["N", "NN"]) == self.nodes.is_empty()
            || required.any(|(key, _)| !self.has(key))
        {
            let job = if takes_job {
                ", with a job such as j0"
            } else {
                ""
            };
            return Err(format!("expected `{template}`{job}"));
        }
        if let Some(node) = self.nodes.iter().find(|node| **node >= nodes) {
            return Err(format!("there is no n{node} among {nodes} nodes"));
        }
        let settings = FEATURES
            .iter()
            .filter(|it| self.takes(it.kind))
            .map(|it| it.template);
        let forms = settings.chain([template]).flat_map(|it| it.split(' '));
        for (key, value) in &self.options {
            let form = forms
                .clone()
                .find(|form| form.split('=').next() == Some(key));
            let form = form.ok_or_else(|| format!("`{}` has no option `{key}`", self.verb))?;
            let is_valid = match form.split_once('=') {
                None => value.is_empty(),
                Some((_, "N")) => numbered(value, "n").is_some_and(|node: usize| node < nodes),
                Some((_, form)) => match range(form) {
                    Some((least, most)) => value
                        .parse()
                        .is_ok_and(|it: u32| (least..=most).contains(&it)),
                    None => numbered::<u32>(value, "j").is_some(),
                },
            };
            if !is_valid {
                return Err(format!("`{key}={value}` does not match `{form}`"));
            }
        }
        Ok(())
    }

    /// Whether the step submits a job that can have such a setting.
    pub(super) fn takes(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Setting(jobs) if jobs.split(' ').any(|it| it == self.verb))
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.options.iter().any(|(other, _)| other == key)
    }

    pub(super) fn get(&self, key: &str) -> Option<u32> {
        let (_, value) = self.options.iter().find(|(other, _)| other == key)?;
        value.trim_start_matches(['j', 'n']).parse().ok()
    }

    /// The value of an option, or 0.
    pub(super) fn number(&self, key: &str) -> u32 {
        self.get(key).unwrap_or(0)
    }

    /// The value of `s` or `ms`.
    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(self.number("s").into())
            + Duration::from_millis(self.number("ms").into())
    }
}

impl Plan {
    /// Whether a step has this verb or option.
    pub(in crate::fuzz) fn uses(&self, name: &str) -> bool {
        self.steps
            .iter()
            .any(|step| step.verb == name || step.has(name))
    }
}

impl FromStr for Plan {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let mut plan = Self {
            seed: 0,
            nodes: 3,
            steps: Vec::new(),
        };
        for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let text = text.split('#').next().unwrap_or_default().trim();
            let wrong = |problem| PlanError { line, problem };
            if let Some(seed) = text.strip_prefix("seed ") {
                plan.seed = seed
                    .trim()
                    .parse()
                    .map_err(|error| wrong(format!("invalid seed: {error}")))?;
            } else if let Some(nodes) = text.strip_prefix("nodes ") {
                let is_valid =
                    |nodes: &usize| (1..=MAX_NODES).contains(nodes) && plan.steps.is_empty();
                let nodes = nodes.trim().parse().ok().filter(is_valid);
                plan.nodes = nodes.ok_or_else(|| {
                    wrong(format!(
                        "specify 1 to {MAX_NODES} nodes, before the first step"
                    ))
                })?;
            } else if !text.is_empty() {
                let step = Step::read(text);
                step.check(plan.nodes).map_err(wrong)?;
                plan.steps.push(step);
            }
        }
        Ok(plan)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.verb)?;
        self.job.iter().try_for_each(|job| write!(f, " j{job}"))?;
        self.nodes
            .iter()
            .try_for_each(|node| write!(f, " n{node}"))?;
        self.options
            .iter()
            .try_for_each(|(key, value)| match value.is_empty() {
                true => write!(f, " {key}"),
                false => write!(f, " {key}={value}"),
            })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}\nnodes {}", self.seed, self.nodes)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}
