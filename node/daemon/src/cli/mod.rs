//! The command line: the commands that run or configure a daemon are here, and those of clients in `starling-cli`.

mod config_file;
mod demo_args;
mod docs;
mod explain;
mod habits;
mod help;
mod ingress_args;
mod join;
mod up_args;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use starling_api::clipped;
use starling_cli::{compose_share, output, tokens};
use starling_sorted::SortedSet;

use config_file::ConfigCommand;
pub(crate) use config_file::{
    LOADED as LOADED_CONFIG, SYSTEM as SYSTEM_CONFIG, example as config_example,
};
pub(crate) use demo_args::DemoArgs;
pub(crate) use starling_cli::CliError;
pub(crate) use up_args::{LogFormat, Placement, UpArgs};

/// The default TCP port for links between nodes.
pub(crate) const DEFAULT_PORT: u16 = 4310;

use crate::service::ServiceArgs;

const AFTER_HELP: &str = "\
Commands connect to the daemon in --data-dir (STARLING_DATA_DIR), or over TCP to --api (STARLING_API) with the token \
from STARLING_API_TOKEN or the data directory's api.token. By default they use ~/.local/share/starling, or else \
/var/lib/starling.

Refer to a job by name, PROJECT/NAME, ID or a unique ID prefix, to a task as JOB.INDEX, and to a node by name or ID prefix. \
If several jobs have the same name, the newest unfinished one is used. A noun may be singular or plural: `node ls`, `nodes ls` \
and `nodes` are the same.

Exit codes: 0 success; 1 the request was refused, or the job failed; 2 invalid command line or job file; 3 the daemon is \
unreachable. With one task, `run --wait` exits with the task's code (124: timed out, 127: could not start, 128 + N: \
signal N). With several, it exits with 1 if any failed. A second Ctrl-C exits with 130. `plan` exits with 2 if there are \
changes, and with 1 for an invalid command line or job file. `whatif` exits with 4 if there are single points of failure.";

/// A masterless cluster scheduler: run it on several machines and submit jobs to any of them
#[derive(Parser, Debug)]
#[command(name = "starling", version, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Up(Box<UpArgs>),
    Token(tokens::TokenArgs),
    Join(join::JoinArgs),
    #[command(flatten)]
    Client(starling_cli::Command),
    Demo(DemoArgs),
    Service(ServiceArgs),
    /// Print a commented configuration file for `up`
    Config {
        #[command(subcommand)]
        command: Option<ConfigCommand>,
    },
    Docs(docs::DocsArgs),
    Explain(explain::ExplainArgs),
    /// Print the version
    Version,
    /// Print shell completions
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man {
        dir: PathBuf,
    },
    #[command(hide = true)]
    ComposeShare(compose_share::ShareArgs),
    #[command(hide = true, disable_help_flag = true)]
    Proxy(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    Digest(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    DemoServer,
    #[command(hide = true, disable_help_flag = true)]
    Press(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    ReadFile,
    #[command(hide = true)]
    ApplyCommit(starling_cli::commit::CommitArgs),
    /// Read a copy of a node's state
    #[command(hide = true)]
    CheckState {
        file: PathBuf,
    },
    #[command(hide = true)]
    WatchUpgrade(crate::upgrade::WatchArgs),
}

/// Arguments of an internal command.
#[derive(clap::Args, Debug)]
struct HiddenArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    if let Some(code) = crate::task_commands::run() {
        return code;
    }
    let args = habits::usual(&Cli::command(), std::env::args_os().collect());
    let args = match config_file::with_file(args) {
        Ok(args) => args,
        Err(error) => return error.report(),
    };
    let cli = match parse(&args) {
        Ok(cli) => cli,
        Err(error) => {
            match short_help(&error, &args) {
                Some(text) if error.use_stderr() => output::note(&text),
                // A closed pipe is not a failure.
                Some(text) => drop(output::line(&text)),
                None => print_usage_error(&error),
            }
            return ExitCode::from(usage_code(&error, &args));
        }
    };
    match dispatch(cli.command) {
        Ok(code) => code,
        Err(error) => error.report(),
    }
}

/// Whether an error concerns the first word, and not the subcommand of a command.
fn is_top_level(error: &clap::Error) -> bool {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    usage.is_some_and(|it| it.contains("starling <COMMAND>"))
}

fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(args).map_err(|error| match (error.kind(), habits::advice(args)) {
        (ErrorKind::DisplayHelp, _) => {
            let parsed = help::decorated(Cli::command()).try_get_matches_from(args);
            parsed.err().unwrap_or(error)
        }
        (ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand, Some(advice)) => {
            let mut error = error;
            error.remove(ContextKind::SuggestedArg);
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![advice.into()]),
            );
            error
        }
        _ => suggest_visible(error),
    })
}

/// The help for `-h`, and for a command that lacks its subcommand.
fn short_help(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let is_short = match error.kind() {
        ErrorKind::DisplayHelp => args.iter().any(|it| it == "-h"),
        kind => kind == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    };
    is_short.then(|| help::short(&habits::path(&Cli::command(), args)))
}

/// Removes hidden commands from the suggestions for a mistyped one, and adds those whose letters were swapped.
fn suggest_visible(mut error: clap::Error) -> clap::Error {
    let mut names = match error.remove(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names,
        _ if error.kind() == ErrorKind::InvalidSubcommand && is_top_level(&error) => Vec::new(),
        _ => return error,
    };
    let letters = |word: &str| word.chars().collect::<SortedSet<_>>();
    let typed = error
        .get(ContextKind::InvalidSubcommand)
        .map(|typed| letters(&typed.to_string()));
    for command in Cli::command().get_subcommands() {
        let name = command.get_name().to_owned();
        if command.is_hide_set() {
            names.retain(|other| *other != name);
        } else if typed == Some(letters(&name)) && !names.contains(&name) {
            names.push(name);
        }
    }
    if names.is_empty() {
        // An empty list of tips would be printed as a blank line.
        error.remove(ContextKind::Suggested);
    } else {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(names),
        );
    }
    error
}

/// The exit code after a usage error or the requested help. For `plan`, 2 would mean that there are changes.
fn usage_code(error: &clap::Error, args: &[OsString]) -> u8 {
    match args.get(1) {
        _ if !error.use_stderr() => 0,
        Some(command) if command == "plan" => 1,
        _ => 2,
    }
}

/// Prints a usage error or the requested help. Long arguments are shortened.
fn print_usage_error(error: &clap::Error) {
    let is_long = |text: &String| clipped(text) != *text;
    let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let parts = args.flat_map(|arg| {
        let value = arg.split_once('=').map(|(_, value)| value.to_owned());
        [Some(arg), value].into_iter().flatten()
    });
    let long: Vec<String> = parts.filter(is_long).collect();
    if long.is_empty() || !error.use_stderr() {
        // A closed pipe is not a failure.
        let _ = error.print();
        return;
    }
    let text = error.render().to_string();
    let cut = |text: String, arg: &String| text.replace(arg, &clipped(arg));
    output::note(long.iter().fold(text, cut).trim_end());
}

fn dispatch(command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Up(args) => {
            args.check_ingress_address()?;
            crate::up::up(*args)
        }
        Command::Service(args) => crate::service::service(&args),
        Command::Config { command: None } => config_file::print(),
        Command::Config {
            command: Some(ConfigCommand::Check { file, flags }),
        } => config_file::check(file, flags),
        Command::Docs(args) => docs::docs(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Version => {
            output::line(&Cli::command().render_version())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Man { dir } => man(&dir),
        Command::Demo(args) => crate::demo::demo(args),
        Command::Proxy(hidden) => crate::internal_commands::proxy(&hidden.args),
        Command::Digest(hidden) => crate::internal_commands::digest(hidden.args),
        Command::DemoServer => crate::internal_commands::demo_server(),
        Command::Press(hidden) => crate::internal_commands::press(&hidden.args),
        Command::ReadFile => crate::internal_commands::read_file(),
        Command::ApplyCommit(args) => {
            starling_http::limit_process(4)?;
            block_on(starling_cli::commit::apply_commit(args))
        }
        Command::CheckState { file } => {
            crate::upgrade::check_state(&file).map(|()| ExitCode::SUCCESS)
        }
        Command::WatchUpgrade(args) => crate::upgrade::watch(&args),
        Command::Completions { shell } => completions(shell),
        Command::ComposeShare(args) => compose_share::share(&args),
        Command::Token(args) => block_on(tokens::token(args)),
        Command::Join(args) => block_on(join::join(args)),
        Command::Client(command) => block_on(command.run()),
    }
}

fn block_on(
    command: impl Future<Output = Result<ExitCode, CliError>>,
) -> Result<ExitCode, CliError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(command)
}

fn man(dir: &Path) -> Result<ExitCode, CliError> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(help::decorated(Cli::command()), dir)?;
    Ok(ExitCode::SUCCESS)
}

fn completions(shell: Shell) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "starling", &mut script);
    output::bytes(&script)?;
    Ok(ExitCode::SUCCESS)
}
