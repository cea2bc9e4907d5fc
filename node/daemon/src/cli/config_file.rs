//! The configuration file of `starling up`. Each flag is a key with the same values, and a flag overrides its key. The
//! keys are converted to flags, so that both are parsed by the same code.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches as _, Subcommand};
use starling_cli::error::CliError;
use starling_cli::output;
use starling_driver::reload::Fallback;
use starling_jobfile::nearest::nearest;
use starling_jobfile::text_file;
use toml::{Table, Value};

use super::Cli;
use super::UpArgs;
use super::explain::Key;

/// The default path for root.
pub(crate) const SYSTEM: &str = "/etc/starling/config.toml";
/// The text of the file that this process has read.
pub(crate) static LOADED: OnceLock<String> = OnceLock::new();

/// Flags that are not valid as keys, each with the reason.
const FLAGS_ONLY: [(&str, &str); 5] = [
    ("config", "a configuration file cannot include another"),
    (
        "join",
        "use `starling join`, which does not store the token",
    ),
    ("join_file", "use `starling join`"),
    (
        "recover",
        "it applies to one start only; pass it on the command line",
    ),
    ("help", "see `starling up --help`"),
];

#[derive(Subcommand, Debug)]
pub(super) enum ConfigCommand {
    /// Check the keys and values of a configuration file
    Check {
        /// Configuration file [default: the one that `up` reads]
        file: Option<PathBuf>,
        /// Flags of `up` to check together with the file
        #[arg(last = true)]
        flags: Vec<OsString>,
    },
}

/// Parses the configuration as `up` would.
pub(super) fn check(path: Option<PathBuf>, flags: Vec<OsString>) -> Result<ExitCode, CliError> {
    let mut args = vec!["starling".into(), "up".into()];
    args.extend(
        path.into_iter()
            .flat_map(|it| ["--config".into(), it.into()])
            .chain(flags),
    );
    let matches = Cli::command()
        .try_get_matches_from(with_file(args)?)
        .map_err(|error| CliError::Usage(reason(&error)))?;
    if let Some(Ok(up)) = matches
        .subcommand_matches("up")
        .map(UpArgs::from_arg_matches)
    {
        up.check_ingress_address()?;
    }
    matches
        .subcommand_matches("up")
        .filter(|_| rustix::process::geteuid().is_root())
        .map_or(Ok(()), check_users)?;
    output::line(&match matches.subcommand_matches("up").and_then(file) {
        Some(path) => format!("{} is valid", path.display()),
        None => "there is no configuration file, so the defaults apply".to_owned(),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// A daemon that runs as root does not start if one of these users is missing.
fn check_users(up: &ArgMatches) -> Result<(), CliError> {
    for key in ["task_user", "allow_user"] {
        for user in up
            .get_many::<String>(key)
            .into_iter()
            .flatten()
            .filter(|it| *it != "*")
        {
            starling_exec::user_ids(user)
                .map_err(|error| CliError::Usage(format!("{key}: {error}")))?;
        }
    }
    Ok(())
}

/// Adds the configuration file's flags to the arguments, if they start a daemon.
pub(super) fn with_file(args: Vec<OsString>) -> Result<Vec<OsString>, CliError> {
    // The real parse reports invalid arguments later.
    let Ok(matches) = Cli::command().try_get_matches_from(&args) else {
        return Ok(args);
    };
    let Some(up) = matches.subcommand_matches("up") else {
        return Ok(args);
    };
    let fallback = Fallback::inherited().filter(|it| it.cause.is_some());
    let Some(path) = fallback.map(|it| it.file).or_else(|| file(up)) else {
        return Ok(args);
    };
    let wrong = |problem: String| CliError::Usage(format!("{}: {problem}", path.display()));
    let text = text_file::read(&path).map_err(|error| wrong(error.to_string()))?;
    let table: Table = toml::from_str(&text).map_err(|error| wrong(error.to_string()))?;
    let flags = flags(&table, up).map_err(wrong)?;
    LOADED.get_or_init(|| text);
    let at = args.iter().position(|arg| arg == "up");
    let mut args = args;
    let at = at.map_or(args.len(), |at| at + 1);
    args.splice(at..at, flags);
    Ok(args)
}

/// The file from `--config`, or else the default file if it exists.
fn file(up: &ArgMatches) -> Option<PathBuf> {
    if let Some(path) = up.get_one::<PathBuf>("config") {
        return Some(path.clone());
    }
    let usual = if rustix::process::geteuid().is_root() {
        PathBuf::from(SYSTEM)
    } else {
        let dirs = directories::ProjectDirs::from("", "", "starling")?;
        dirs.config_dir().join("config.toml")
    };
    usual.exists().then_some(usual)
}

/// The flags for a file's keys, except those that the command line sets or conflicts with.
fn flags(table: &Table, up: &ArgMatches) -> Result<Vec<OsString>, String> {
    let command = up_command();
    let given = |id: &str| {
        let source = up.value_source(id);
        matches!(
            source,
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        )
    };
    let mut flags = Vec::new();
    for (key, value) in table {
        let arg = find(&command, key)?;
        let own = words(arg, value).map_err(|problem| format!("{key}: {problem}"))?;
        let line = ["starling".into(), "up".into()]
            .into_iter()
            .chain(own.iter().cloned());
        if let Err(error) = Cli::command().try_get_matches_from(line) {
            return Err(format!("{key}: {}", reason(&error)));
        }
        let is_rival = |other: &&Arg| {
            let conflict = |one, two: &Arg| {
                let rivals = command.get_arg_conflicts_with(one);
                rivals.iter().any(|rival| rival.get_id() == two.get_id())
            };
            conflict(arg, other) || conflict(other, arg)
        };
        let mut rivals = command.get_arguments().filter(is_rival);
        let is_overruled =
            given(arg.get_id().as_str()) || rivals.any(|rival| given(rival.get_id().as_str()));
        if !is_overruled {
            flags.extend(own);
        }
    }
    Ok(flags)
}

fn up_command() -> Command {
    let command = Cli::command();
    let up = command.find_subcommand("up").cloned();
    up.unwrap_or(command)
}

/// The flag of a key.
fn find<'a>(command: &'a Command, key: &str) -> Result<&'a Arg, String> {
    let wanted = key.replace('-', "_");
    if let Some((_, why)) = FLAGS_ONLY.iter().find(|(name, _)| *name == wanted) {
        return Err(format!("{key}: {why}"));
    }
    let found = command.get_arguments().find(|arg| name(arg) == wanted);
    found.ok_or_else(|| {
        let remedy = match nearest(&wanted, command.get_arguments().map(name)) {
            None => "`starling explain` lists all keys".to_owned(),
            Some(name) => format!("did you mean `{name}`?"),
        };
        format!("{key}: unknown key; {remedy}")
    })
}

/// A flag's name as a key.
fn name(arg: &Arg) -> String {
    arg.get_long().unwrap_or_default().replace('-', "_")
}

/// The command-line arguments for a value.
fn words(arg: &Arg, value: &Value) -> Result<Vec<OsString>, String> {
    let long = arg.get_long().unwrap_or_default();
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
    let is_list = matches!(arg.get_action(), ArgAction::Append);
    let flag = |text: &str| OsString::from(format!("--{long}={text}"));
    match value {
        Value::Boolean(on) if is_switch => {
            Ok(on.then(|| format!("--{long}").into()).into_iter().collect())
        }
        _ if is_switch => Err("expected true or false".to_owned()),
        Value::Array(items) if is_list => items.iter().map(|item| Ok(flag(&text(item)?))).collect(),
        Value::Table(pairs) if is_list => {
            let pairs = pairs.iter();
            let pairs = pairs.map(|(key, value)| Ok(flag(&format!("{key}={}", text(value)?))));
            pairs.collect()
        }
        Value::Array(_) | Value::Table(_) => Err("expected one value".to_owned()),
        value => Ok(vec![flag(&text(value)?)]),
    }
}

fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        _ => Err("expected a string or a number".to_owned()),
    }
}

/// The reason why a value is invalid, without clap's usage text.
fn reason(error: &clap::Error) -> String {
    let text = error.to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let first = text
        .split("\n\nFor more information")
        .next()
        .unwrap_or(text);
    let first = first.split("\n\nUsage:").next().unwrap_or(first);
    first.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Prints a configuration file with every key commented out.
pub(super) fn print() -> Result<ExitCode, CliError> {
    output::line(&example())?;
    Ok(ExitCode::SUCCESS)
}

/// A template with each key, its description and its default.
pub(crate) fn example() -> String {
    let mut text = String::from(
        "# Configuration of `starling up`. Command-line flags override it.\n\
         # `systemctl reload starling` applies changes while tasks keep running.\n",
    );
    for key in keys() {
        text.push('\n');
        for line in output::wrap(&key.description, 98) {
            let _ = writeln!(text, "# {line}");
        }
        let _ = writeln!(text, "#{} = {}", key.name, key.value);
    }
    text
}

/// All keys, in the order of their flags.
pub(super) fn keys() -> Vec<Key> {
    let command = up_command();
    let keys = command.get_arguments().map(|arg| Key {
        name: name(arg),
        file: "configuration",
        value: value_of(arg),
        description: arg.get_help().map(ToString::to_string).unwrap_or_default(),
    });
    keys.filter(|key| {
        !key.name.is_empty() && FLAGS_ONLY.iter().all(|(other, _)| *other != key.name)
    })
    .collect()
}

/// A flag's default, or else a placeholder for its value.
fn value_of(arg: &Arg) -> String {
    let names = arg.get_value_names().into_iter().flatten();
    let kind = names.map(|name| name.as_str()).next().unwrap_or("VALUE");
    let default = arg.get_default_values().first();
    let default = default.map(|value| value.to_string_lossy().into_owned());
    match arg.get_action() {
        ArgAction::SetTrue => "false".to_owned(),
        ArgAction::Append => match kind.split_once('=') {
            Some((key, value)) => format!("{{ {key} = \"{value}\" }}"),
            None => format!("[\"{kind}\"]"),
        },
        _ => match default {
            Some(value) if value.parse::<f64>().is_ok() => value,
            Some(value) => format!("\"{value}\""),
            None => format!("\"{kind}\""),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Command as Chosen, UpArgs};

    /// The arguments of `up` from a file and a command line.
    fn up(file: &str, line: &[&str]) -> Result<UpArgs, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.toml");
        std::fs::write(&path, file).unwrap();
        let config = format!("--config={}", path.display());
        let begin = ["starling", "up", &config];
        let args = begin.iter().chain(line);
        let args =
            with_file(args.map(OsString::from).collect()).map_err(|error| error.to_string())?;
        let cli = Cli::try_parse_from(args).map_err(|error| error.to_string())?;
        match cli.command {
            Chosen::Up(args) => args
                .check_ingress_address()
                .map(|()| *args)
                .map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_ingress_must_listen_at_its_floating_addresses() {
        let file = "ingress_address = ['10.0.0.9', 'fd00::9']";
        assert_eq!(
            up(file, &["--ingress"]).unwrap().ingress_address,
            ["10.0.0.9", "fd00::9"].map(|text| text.parse::<std::net::IpAddr>().unwrap())
        );
        assert!(up(file, &[]).unwrap_err().contains("no ingress"));
        for flag in ["--ingress-http=10.0.0.1:80", "--ingress-https=0.0.0.0:443"] {
            assert!(
                up(file, &["--ingress", flag])
                    .unwrap_err()
                    .contains("listens only on")
            );
        }
    }

    #[test]
    fn keys_match_flags_and_flags_override_them() {
        let file = "name = \"attic\"\nlisten = [\"/ip4/0.0.0.0/tcp/1\", \"/ip4/0.0.0.0/tcp/2\"]\n\
                    no-mdns = true\noutput_tasks = 7\nprobe_budget = 0.5\ndocker_host = \"/d\"\n\
                    [label]\nzone = \"cellar\"\nrack = 3\n[resource]\ngpu = \"0,1\"\n";
        let args = up(file, &[]).unwrap();
        assert_eq!(
            (args.name.as_deref(), args.listen.len()),
            (Some("attic"), 2)
        );
        assert!(args.no_mdns && args.output_tasks == 7 && args.docker_host.is_some());
        assert_eq!(args.resources, ["gpu=0..1".parse().unwrap()]);
        let labels = [("zone", "cellar"), ("rack", "3")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        assert!(labels.iter().all(|label| args.labels.contains(label)));
        let args = up(file, &["--name", "roof", "--no-containers", "--label=a=b"]).unwrap();
        assert_eq!(args.name.as_deref(), Some("roof"));
        assert!(args.no_containers && args.docker_host.is_none());
        assert_eq!(args.labels, [("a".to_owned(), "b".to_owned())]);
    }

    #[test]
    fn an_error_names_its_key() {
        for (file, words) in [
            ("retenton = \"1h\"", &["retenton", "retention"][..]),
            ("retention = \"soon\"", &["retention", "soon"]),
            ("no_mdns = \"yes\"", &["no_mdns", "true or false"]),
            ("name = [\"a\"]", &["name", "one value"]),
            ("join = \"starling1abc\"", &["join", "starling join"]),
            ("recover = true", &["recover", "one start"]),
            ("resource = { gpu = \"\" }", &["resource", "not an item"]),
            ("label = [\"resource.gpu=1\"]", &["label", "--resource"]),
            ("name = ", &["config.toml", "name"]),
        ] {
            let error = up(file, &[]).unwrap_err();
            assert!(
                words.iter().all(|word| error.contains(word)),
                "{file}: {error}"
            );
        }
        assert!(
            up("", &["--config=/nonexistent"])
                .unwrap_err()
                .contains("config")
        );
    }

    #[test]
    fn the_template_parses_when_uncommented() {
        let text = example();
        assert!(toml::from_str::<Table>(&text).unwrap().is_empty(), "{text}");
        let said: String = text
            .lines()
            .filter(|line| !line.starts_with("# "))
            .map(|line| format!("{}\n", line.trim_start_matches('#')))
            .collect();
        let table: Table = toml::from_str(&said).unwrap();
        let command = up_command();
        assert!(table.len() > 20);
        assert!(table.keys().all(|key| find(&command, key).is_ok()));
    }
}
