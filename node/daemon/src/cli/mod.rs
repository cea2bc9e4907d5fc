//! The command line: the commands that run or configure a daemon are here, and those of clients in `starling-cli`.

mod config_file;
mod demo_args;
mod ingress_args;
mod join;
mod up_args;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use starling_api::clipped;
use starling_cli::{compose_share, nodes, output};

pub(crate) use config_file::{SYSTEM as SYSTEM_CONFIG, example as config_example};
pub use demo_args::DemoArgs;
use demo_args::DemoCommand;
pub use ingress_args::{Acme, IngressArgs};
pub use starling_cli::{CliError, default_data_dir};
pub use up_args::{LogFormat, Placement, UpArgs};

/// The default TCP port for links between nodes.
pub(crate) const DEFAULT_PORT: u16 = 4310;

use crate::service::ServiceArgs;

const AFTER_HELP: &str = "\
Commands connect to the daemon in --data-dir (STARLING_DATA_DIR), or over TCP to --api (STARLING_API) with the token \
from STARLING_API_TOKEN or the data directory's api.token. By default they use ~/.local/share/starling, or else \
/var/lib/starling.

Refer to a job by name, ID or a unique ID prefix, to a task as JOB.INDEX, and to a node by name or ID prefix. If several \
jobs have the same name, the newest unfinished one is used.

Exit codes: 0 success; 1 the request was refused, or the job failed; 2 invalid command line or job file; 3 the daemon is \
unreachable. With one task, `run --wait` exits with the task's code (124: timed out, 127: could not start, 128 + N: \
signal N). With several, it exits with 1 if any failed. A second Ctrl-C exits with 130.";

/// A masterless cluster scheduler: run it on several machines and submit jobs to any of them
#[derive(Parser, Debug)]
#[command(name = "starling", version, after_help = AFTER_HELP, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Up(Box<UpArgs>),
    Token(nodes::TokenArgs),
    Join(join::JoinArgs),
    #[command(flatten)]
    Client(starling_cli::Command),
    Demo(DemoCommand),
    Service(ServiceArgs),
    /// Print a commented configuration file for `up`
    Config,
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
    Runner(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    Enter(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    Digest(HiddenArgs),
    #[command(hide = true, disable_help_flag = true)]
    DemoServer,
    #[command(hide = true, disable_help_flag = true)]
    Press(HiddenArgs),
}

/// Arguments of an internal command.
#[derive(clap::Args, Debug)]
struct HiddenArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    // Usage errors, --help and --version exit here, with 2 or 0.
    let args = match config_file::with_file(std::env::args_os().collect()) {
        Ok(args) => args,
        Err(error) => return error.report(),
    };
    let cli = Cli::try_parse_from(args).unwrap_or_else(|error| refuse(&error));
    match dispatch(cli.command) {
        Ok(code) => code,
        Err(error) => error.report(),
    }
}

/// Prints a usage error or the requested help, and exits. Long arguments are shortened.
fn refuse(error: &clap::Error) -> ! {
    let is_long = |text: &String| clipped(text) != *text;
    let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let parts = args.flat_map(|arg| {
        let value = arg.split_once('=').map(|(_, value)| value.to_owned());
        [Some(arg), value].into_iter().flatten()
    });
    let long: Vec<String> = parts.filter(is_long).collect();
    if long.is_empty() || !error.use_stderr() {
        error.exit();
    }
    let text = error.render().to_string();
    let cut = |text: String, arg: &String| text.replace(arg, &clipped(arg));
    output::note(long.iter().fold(text, cut).trim_end());
    std::process::exit(error.exit_code())
}

fn dispatch(command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Up(args) => crate::up::up(*args),
        Command::Service(args) => crate::service::service(&args),
        Command::Config => config_file::print(),
        Command::Man { dir } => man(&dir),
        Command::Demo(DemoCommand { args, load }) => crate::demo::demo(args, load),
        Command::Runner(hidden) => crate::internal_commands::runner(hidden.args),
        Command::Enter(hidden) => crate::internal_commands::enter(hidden.args),
        Command::Digest(hidden) => crate::internal_commands::digest(hidden.args),
        Command::DemoServer => crate::internal_commands::demo_server(),
        Command::Press(hidden) => crate::internal_commands::press(&hidden.args),
        Command::Completions { shell } => completions(shell),
        Command::ComposeShare(args) => compose_share::share(&args),
        Command::Token(args) => block_on(nodes::token(args)),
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
    clap_mangen::generate_to(Cli::command(), dir)?;
    Ok(ExitCode::SUCCESS)
}

fn completions(shell: Shell) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "starling", &mut script);
    output::bytes(&script)?;
    Ok(ExitCode::SUCCESS)
}
