//! The hidden subcommands that hold and start tasks. They are part of `starling` and of `starling-runner`, and run before
//! the command line parser is built.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use starling_api::text::report;

/// Identifies the sources of these subcommands. `starling-runner` prints it when it has no subcommand.
pub(crate) const BUILD: &str = concat!(
    "starling-runner ",
    env!("CARGO_PKG_VERSION"),
    "-",
    env!("STARLING_RUNNER_SOURCES")
);

/// The `starling-runner` program. It has only these subcommands, and therefore starts several times faster.
pub fn runner_main() -> ExitCode {
    run().unwrap_or_else(|| {
        println!("{BUILD}");
        ExitCode::SUCCESS
    })
}

/// `None` unless the arguments of this process name one of the subcommands.
pub(crate) fn run() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    match args.next()?.to_str()? {
        "enter" => starling_exec::enter_main(args),
        "runner" => Some(runner(&Vec::from_iter(args)).map_or_else(
            |error| {
                eprintln!("error: {error}");
                ExitCode::FAILURE
            },
            |()| ExitCode::SUCCESS,
        )),
        _ => None,
    }
}

/// The process that holds tasks, so that they outlive the daemon.
fn runner(args: &[OsString]) -> Result<(), String> {
    match args {
        [dir] => starling_exec::runner_main(Path::new(dir)).map_err(|error| report(&error)),
        // Root starts the runner for a daemon of another user, and the runner switches to that user.
        [flag, dir] if flag == "--for-owner" => {
            let exe = std::env::current_exe().map_err(|error| report(&error))?;
            Err(report(&starling_exec::become_owner(
                Path::new(dir),
                &exe,
                &["runner"],
            )))
        }
        _ => Err("runner is an internal command, and takes its directory".to_owned()),
    }
}
