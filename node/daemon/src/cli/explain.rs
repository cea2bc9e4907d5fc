//! `starling explain`: describes the keys of job files and of the configuration.

use std::process::ExitCode;

use clap::Args;
use starling_api::clipped;
use starling_api::text::plain;
use starling_cli::{CliError, output};
use starling_jobfile::nearest::{nearest, synonym};

use super::config_file;
use super::help::COLUMNS;

/// A test generates this page from the types of the API.
const JOB_KEYS: &str = include_str!("../../../../docs/reference/job-keys.md");

/// Describe a key of job files or of the configuration
#[derive(Args, Debug)]
pub(super) struct ExplainArgs {
    /// Key, such as `memory` or `update.canary` [default: list all keys]
    key: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Key {
    pub(super) name: String,
    /// `job` or `configuration`.
    pub(super) file: &'static str,
    /// The type of a job key, or a value of a configuration key.
    pub(super) value: String,
    pub(super) description: String,
}

fn job_keys() -> impl Iterator<Item = Key> {
    JOB_KEYS.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let (value, description) = rest.strip_suffix(" |")?.split_once(" | ")?;
        Some(Key {
            name: name.to_owned(),
            file: "job",
            value: value.to_owned(),
            description: description.replace("\\|", "|"),
        })
    })
}

/// The keys with this name, or else those whose last part it is, or else those whose description has it as an option.
fn find(all: &[Key], word: &str) -> Result<Vec<Key>, CliError> {
    let name = word.trim_start_matches('-').replace('-', "_");
    let option = format!("{name}=");
    let has_option = |key: &&Key| {
        key.description
            .split(['`', ','])
            .any(|it| it.starts_with(&option))
    };
    let with = |test: &dyn Fn(&str) -> bool| {
        Vec::from_iter(all.iter().filter(|key| test(&key.name)).cloned())
    };
    let found = [
        with(&|it| it == name),
        with(&|it| it.rsplit('.').next() == Some(&name)),
        with(&|it| synonym(&name).or_else(|| name.strip_prefix("x_")) == Some(it)),
        all.iter().filter(has_option).cloned().collect(),
    ];
    found
        .into_iter()
        .find(|keys| !keys.is_empty())
        .ok_or_else(|| {
            let remedy = match nearest(&name, all.iter().map(|key| key.name.clone())) {
                Some(other) => format!("did you mean `{other}`?"),
                None => "`starling explain` lists all keys".to_owned(),
            };
            CliError::Usage(format!(
                "there is no key `{}`; {remedy}\n  the keys of Compose files are in `starling docs reference/compose`",
                plain(&clipped(word))
            ))
        })
}

fn paragraph(text: &str) -> String {
    format!("  {}", output::wrap(text, COLUMNS - 2).join("\n  "))
}

/// The names of a file's keys that are directly below `prefix`.
fn names(all: &[Key], file: &str, prefix: &str) -> String {
    let names = all.iter().filter(|key| key.file == file);
    let names = names
        .filter_map(|key| key.name.strip_prefix(prefix))
        .filter(|it| !it.contains('.'));
    Vec::from_iter(names).join(", ")
}

fn describe(all: &[Key], key: &Key) -> String {
    let Key {
        name,
        file,
        value,
        description,
    } = key;
    let (head, page) = match *file {
        "job" => (format!("{name}: job key, {value}"), "job-keys"),
        _ => (
            format!("{name} = {value}: configuration key"),
            "configuration",
        ),
    };
    let mut parts = vec![head, paragraph(description)];
    let below = names(all, file, &format!("{name}."));
    parts.extend((!below.is_empty()).then(|| paragraph(&format!("Keys: {below}"))));
    parts.push(format!("  See `starling docs reference/{page}`."));
    parts.join("\n")
}

pub(super) fn explain(args: &ExplainArgs) -> Result<ExitCode, CliError> {
    let all: Vec<Key> = job_keys().chain(config_file::keys()).collect();
    let found = args.key.as_ref().map(|word| find(&all, word)).transpose()?;
    match found {
        found if args.json => output::json(&found.unwrap_or(all))?,
        Some(keys) => {
            output::line(&Vec::from_iter(keys.iter().map(|key| describe(&all, key))).join("\n\n"))?
        }
        None => output::line(&format!(
            "Job keys:\n{}\n\nConfiguration keys:\n{}",
            paragraph(&names(&all, "job", "")),
            paragraph(&names(&all, "configuration", ""))
        ))?,
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_by_its_name_its_flag_its_last_part_or_a_synonym() {
        let all: Vec<Key> = job_keys().chain(config_file::keys()).collect();
        for (word, parts) in [
            ("update", &["Keys: ", "canary"][..]),
            ("canary", &["update.canary: job key"]),
            ("name", &["name: job key", "configuration key"]),
            ("--no-mdns", &["no_mdns = false"]),
            ("replicas", &["count: job key"]),
            ("x-publish", &["publish: job key"]),
            ("lost_after", &["volumes: job key"]),
        ] {
            let text: String = find(&all, word)
                .unwrap()
                .iter()
                .map(|key| describe(&all, key))
                .collect();
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
        assert!(
            find(&all, "memroy")
                .unwrap_err()
                .to_string()
                .contains("`memory`")
        );
    }
}
