//! Job files: a job in TOML, or several in tables `[[job]]`. Errors name the file, the line and the key.

use std::cell::OnceCell;

use serde::Deserialize;
use starling_api::{ApiError, JobRequest};
use starling_request::spec_from_request;
use toml::de::{DeTable, DeValue};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::JobFileError;
use crate::budget::{self, Budget, VALUE};
use crate::compose::words;
use crate::nearest::{nearest, synonym};
use crate::validation::MAX_ERRORS;

/// The table of a file with several jobs.
const JOB: &str = "job";
/// The size of a table in the parser, in bytes.
const TABLE: usize = 1 << 10;

/// A file with several jobs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Several {
    /// Default project for jobs that set none.
    project: Option<String>,
    job: Vec<JobRequest>,
}

/// The contents of a job file.
#[derive(Debug)]
pub struct JobFile {
    pub jobs: Vec<JobRequest>,
    /// Whether the jobs are `[[job]]` tables. Such jobs belong to a project.
    pub in_tables: bool,
    /// The `project` key above the tables.
    pub project: Option<String>,
}

/// Accounts for the memory that the parser will take, because it cannot be interrupted.
fn admit(text: &str, budget: &Budget) -> bool {
    let size = |kind| match kind {
        // Each can become a job.
        TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => 3 * TABLE,
        TokenKind::Dot => TABLE,
        TokenKind::Equals | TokenKind::Comma => 4 * VALUE,
        _ => VALUE,
    };
    budget.admit(text)
        && Source::new(text)
            .lex()
            .all(|token| budget.take(size(token.kind())))
}

/// Whether `text` is TOML with at least one key, and within the budget.
pub fn is_toml(text: &str) -> bool {
    admit(text, &Budget::default())
        && DeTable::parse(text).is_ok_and(|table| !table.get_ref().is_empty())
}

/// The jobs in `text`, which was read from `file`.
pub fn parse(file: &str, text: &str) -> Result<JobFile, JobFileError> {
    parse_within(file, text, &Budget::default())
}

/// Like [`parse`], for one of several files that share a budget.
pub fn parse_within(file: &str, text: &str, budget: &Budget) -> Result<JobFile, JobFileError> {
    let check_budget = || {
        budget.check().map_err(|excess| JobFileError::Unreadable {
            file: file.to_owned(),
            problem: excess.to_string(),
        })
    };
    admit(text, budget);
    check_budget()?;
    let in_tables = is_several(text);
    let mut project = None;
    let jobs = if in_tables {
        toml::from_str::<Several>(text).map(|mut several| {
            for job in &mut several.job {
                if job.project.is_none()
                    && budget.take(several.project.as_ref().map_or(0, String::len))
                {
                    job.project.clone_from(&several.project);
                }
            }
            project = several.project;
            several.job
        })
    } else {
        toml::from_str::<JobRequest>(text).map(|job| vec![job])
    };
    // The error shows the line, its number and the column.
    let jobs = jobs.map_err(|error| JobFileError::Unreadable {
        file: file.to_owned(),
        problem: explain_error(&error, text),
    })?;
    budget.take_each(jobs.len(), budget::JOB / 2);
    check_budget()?;
    let places = Places::new(file, text);
    let check = |(at, job): (usize, &JobRequest)| {
        if job.command.is_empty() && job.image.is_none() && job.vm.is_none() {
            return Err(JobFileError::Invalid {
                place: places.of(at, None),
                problem:
                    "the job has no `command`, `image` or [vm]; set one, for example command = [\"sleep\", \"5\"]"
                        .to_owned(),
            });
        }
        // Apply the daemon's validation here, which gives the line and saves a round trip. Files are omitted because
        // they have no hashes yet.
        let mut checked = JobRequest {
            files: Vec::new(),
            each_file: None,
            each_line: None,
            ..job.clone()
        };
        checked.steps_mut().for_each(|step| step.files.clear());
        spec_from_request(checked)
            .map(drop)
            .map_err(|error| JobFileError::Invalid {
                place: places.of(at, error.field.as_deref()),
                problem: error.to_string(),
            })
    };
    let errors: Vec<_> = jobs
        .iter()
        .enumerate()
        .filter_map(|it| check(it).err())
        .take(MAX_ERRORS)
        .collect();
    if !errors.is_empty() {
        return Err(JobFileError::Several(errors));
    }
    Ok(JobFile {
        jobs,
        in_tables,
        project,
    })
}

/// Formats a parse error with a suggestion where possible. The TOML parser has no typed error kinds, so the helpers
/// match on its messages.
fn explain_error(error: &toml::de::Error, text: &str) -> String {
    if let Some(better) = unknown_field(error, text) {
        return better;
    }
    let shown = error.to_string();
    let shown = match suggest_list(error, text) {
        Some(better) => shown.replace(error.message(), &better),
        None => shown,
    };
    shown.trim_end().to_owned()
}

/// Reports the first unknown key in the offending table and suggests the nearest valid key.
fn unknown_field(error: &toml::de::Error, text: &str) -> Option<String> {
    let (field, known) = error
        .message()
        .strip_prefix("unknown field `")?
        .split_once("`, expected ")?;
    let names: Vec<&str> = known.split('`').skip(1).step_by(2).collect();
    let place = error.span()?.start;
    let mut tables = keys(text).into_iter();
    let table = tables.find(|keys| keys.iter().any(|(at, _)| *at == place));
    let first = table.and_then(|keys| {
        let unknown = keys
            .into_iter()
            .filter(|(_, key)| !names.contains(&key.as_str()));
        unknown.min()
    });
    let (place, field) = first.unwrap_or_else(|| (place, field.to_owned()));
    let line = 1 + text.get(..place)?.matches('\n').count();
    let of_job = |field: &str| {
        let error = toml::from_str::<JobRequest>(&format!("{field:?} = 0")).err();
        error.is_some_and(|error| !error.message().starts_with("unknown field"))
    };
    if names.contains(&JOB) && of_job(&field) {
        let text = format!("line {line}: `{field}` is a per-job key; move it below [[job]]");
        return Some(text);
    }
    let known = names.into_iter().chain([JOB]).map(str::to_owned);
    let is_job = known.clone().any(|name| name == "count");
    let synonym = synonym(&field).filter(|_| is_job).map(str::to_owned);
    let remedy = match synonym.or_else(|| nearest(&field, known)) {
        None => "`starling explain` lists the valid keys".to_owned(),
        Some(name) if name == JOB => "did you mean [[job]]?".to_owned(),
        Some(name) => format!("did you mean `{name}`? See `starling explain {name}`"),
    };
    Some(format!("line {line}: unknown field `{field}`; {remedy}"))
}

/// Returns the keys of the root table and of each job, with their byte offsets.
fn keys(text: &str) -> Vec<Vec<(usize, String)>> {
    let of = |table: &DeTable<'_>| {
        let keys = table.keys();
        keys.map(|key| (key.span().start, key.get_ref().to_string()))
            .collect()
    };
    let Ok(root) = DeTable::parse(text) else {
        return Vec::new();
    };
    let mut all = vec![of(root.get_ref())];
    if let Some(DeValue::Array(jobs)) = root.get_ref().get(JOB).map(|jobs| jobs.get_ref()) {
        all.extend(jobs.iter().filter_map(|job| match job.get_ref() {
            DeValue::Table(job) => Some(of(job)),
            _ => None,
        }));
    }
    all
}

/// Suggests the equivalent list for a string given where a list is expected.
fn suggest_list(error: &toml::de::Error, text: &str) -> Option<String> {
    let message = error.message();
    if !message.starts_with("invalid type: string") || !message.ends_with("expected a sequence") {
        return None;
    }
    let span = error.span()?;
    let key = text
        .get(..span.start)?
        .lines()
        .next_back()?
        .split('=')
        .next()?
        .trim();
    let value: toml::Table = toml::from_str(&format!("x = {}", text.get(span)?)).ok()?;
    let value = value.get("x")?.as_str()?.to_owned();
    let list = match key {
        "command" | "entrypoint" => words(&value).ok()?,
        _ => vec![value],
    };
    let list: Vec<String> = list
        .into_iter()
        .map(|word| toml::Value::String(word).to_string())
        .collect();
    Some(format!("expected a list: {key} = [{}]", list.join(", ")))
}

/// Formats an error found after parsing, prefixed with its location in the job at index `at`.
pub fn locate(file: &str, text: &str, at: usize, error: &ApiError) -> String {
    let place = Places::new(file, text).of(at, error.field.as_deref());
    format!("{place}: {error}")
}

fn is_several(text: &str) -> bool {
    DeTable::parse(text).is_ok_and(|table| table.get_ref().contains_key(JOB))
}

/// Finds the lines of jobs and their fields. The file is parsed once, when the first one is needed.
pub struct Places<'a> {
    file: &'a str,
    text: &'a str,
    /// The root table, and the offsets of the line feeds.
    parsed: OnceCell<Option<(DeTable<'a>, Vec<usize>)>>,
}

impl<'a> Places<'a> {
    /// `text` must have been accepted by the budget.
    pub const fn new(file: &'a str, text: &'a str) -> Self {
        let parsed = OnceCell::new();
        Self { file, text, parsed }
    }

    /// Returns `FILE:LINE` for a field of the job at index `at`. Falls back to the start of the job's `[[job]]` table,
    /// then to the file name alone.
    pub fn of(&self, at: usize, field: Option<&str>) -> String {
        let file = self.file;
        self.line(at, field)
            .map_or_else(|| file.to_owned(), |line| format!("{file}:{line}"))
    }

    fn line(&self, at: usize, field: Option<&str>) -> Option<usize> {
        let parsed = self.parsed.get_or_init(|| {
            let ends = self.text.match_indices('\n').map(|(at, _)| at);
            Some((DeTable::parse(self.text).ok()?.into_inner(), ends.collect()))
        });
        let (root, ends) = parsed.as_ref()?;
        let field = field.and_then(|field| field.split(['.', '[']).next());
        let several = root.get(JOB).map(|jobs| match jobs.get_ref() {
            DeValue::Array(jobs) => jobs.get(at),
            _ => None,
        });
        let (table, begin) = match several {
            None => (root, None),
            Some(job) => {
                let job = job?;
                let DeValue::Table(table) = job.get_ref() else {
                    return None;
                };
                (table, Some(job.span().start))
            }
        };
        let key = table
            .iter()
            .find(|(key, _)| Some(key.get_ref().as_ref()) == field);
        let start = key.map(|(key, _)| key.span().start).or(begin)?;
        Some(1 + ends.partition_point(|end| *end < start))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_job_file() {
        let text = "
name = 'digest'
count = 200
command = ['sh', '-c', 'exit 0']
cpu = 0.5
memory = '64MiB'
constraints = ['arch in (x86_64, aarch64)']
restart = 'on-failure'
grace = '5s'
[env]
KEY = 'VALUE'
";
        let jobs = parse("job.toml", text).unwrap().jobs;
        assert_eq!((jobs.len(), jobs[0].count, jobs[0].env.len()), (1, 200, 1));
    }

    #[test]
    fn a_file_with_jobs_of_each_kind() {
        let text = "
[[job]]
name = 'web'
image = 'nginx:1.27'
ports = ['8080:80']

[[job]]
name = 'guest'
[job.vm]
disk = '/srv/debian.qcow2'

[[job]]
command = ['true']
cpu = 1
";
        let file = parse("jobs.toml", text).unwrap();
        assert!(file.in_tables);
        let jobs = file.jobs;
        let [web, guest, plain] = &jobs[..] else {
            panic!("{jobs:?}")
        };
        assert!(web.image.is_some() && guest.vm.is_some());
        assert_eq!(plain.command, ["true"]);
        for (from, to, line) in [
            ("cpu = 1", "cpu = 0", "jobs.toml:14: cpu"),
            (
                "ports = ['8080:80']",
                "ports = ['80']",
                "jobs.toml:5: ports",
            ),
            ("command = ['true']", "", "jobs.toml:12: the job has no"),
            ("]]\n", "]]\ncount = 0\n", "\njobs.toml:15: count"),
            ("cpu = 1", "cpus = 1", "line 14"),
            ("cpu = 1", "[more]", "line 14"),
            ("/srv/debian.qcow2", "debian.qcow2", "jobs.toml:9: vm.disk"),
        ] {
            let text = text.replace(from, to);
            let error = parse("jobs.toml", &text).unwrap_err();
            let shown = error.to_string();
            assert!(shown.contains(line), "{to}: {shown}");
        }
        for text in ["job = 3\n", "job = [3]\n", "[job]\ncommand = ['x']\n"] {
            let shown = parse("jobs.toml", text).unwrap_err().to_string();
            assert!(shown.contains("line 1"), "{text}: {shown}");
        }
    }

    #[test]
    fn top_level_project_is_the_default() {
        let text =
            "project = 'home'\n[[job]]\ncommand = ['x']\n[[job]]\ncommand = ['x']\nproject = 'a'\n";
        let jobs = parse("jobs.toml", text).unwrap().jobs;
        let projects: Vec<_> = jobs.iter().map(|job| job.project.as_deref()).collect();
        assert_eq!(projects, [Some("home"), Some("a")]);
    }

    #[test]
    fn errors_suggest_a_correction() {
        for (text, parts) in [
            ("name = 'a'\ncomand = ['x']\n", ["line 2", "`command`"]),
            ("Name = 'a'\nCommand = ['x']\n", ["line 1", "`name`"]),
            (
                "command = \"sleep 60\"\n",
                ["line 1", "command = [\"sleep\", \"60\"]"],
            ),
            (
                "command = ['x']\nports = '80:80'\n",
                ["line 2", "ports = [\"80:80\"]"],
            ),
            ("[[jobs]]\ncommand = ['x']\n", ["line 1", "[[job]]"]),
            (
                "name = 'a'\n[[job]]\ncommand = ['x']\n",
                ["line 1", "below [[job]]"],
            ),
            ("zzz = 'a'\n", ["line 1", "`starling explain`"]),
            ("replicas = 2\n", ["line 1", "`count`"]),
            ("on = 'each_node'\n", ["line 1", "each-node"]),
        ] {
            let shown = parse("job.toml", text).unwrap_err().to_string();
            for part in parts {
                assert!(shown.contains(part), "{part}: {shown}");
            }
            assert!(!shown.contains("expected one of"), "{shown}");
        }
    }

    #[test]
    fn a_key_accepts_the_spelling_of_its_flag_or_its_sibling() {
        let job = |text| {
            parse("job.toml", &format!("command = ['x']\n{text}"))
                .unwrap()
                .jobs
        };
        for (habit, usual) in [
            ("on = 'attic'", "constraints = ['name=attic']"),
            (
                "ready = { port = 1, interval = 2 }",
                "ready = { port = 1, every = 2 }",
            ),
            (
                "health = { port = 1, every = 2 }",
                "health = { port = 1, interval = 2 }",
            ),
        ] {
            assert_eq!(job(habit), job(usual));
        }
    }

    #[test]
    fn errors_name_file_line_and_key() {
        let text = "command = ['x']\ncuont = 3\n";
        let error = parse("job.toml", text).unwrap_err();
        let shown = error.to_string();
        assert!(matches!(error, JobFileError::Unreadable { .. }));
        for part in ["job.toml", "line 2", "cuont", "`count`"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let shown = parse("-", "command = 'x'\n").unwrap_err().to_string();
        assert!(shown.contains("line 1"), "{shown}");
        assert!(parse("-", "").unwrap_err().to_string().contains("command"));

        let text = "# first\ncommand = ['x']\n\ncpu = '0'\n";
        let shown = parse("job.toml", text).unwrap_err().to_string();
        assert!(shown.starts_with("job.toml:4: cpu: "), "{shown}");
        let shown = locate("job.toml", text, 0, &ApiError::internal("x"));
        assert_eq!(shown, "job.toml: x");
    }
}
