//! Hidden subcommands that Starling runs itself.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use starling_api::text::report;
use starling_cli::CliError;
use starling_probe::press::{Pressing, press as press_on};
use starling_probe::{Calibration, Hardware, Kind};

/// The process that forwards connections, so that they outlive the daemon.
pub(crate) fn proxy(args: &[OsString]) -> Result<ExitCode, CliError> {
    match args {
        [flag] if flag == starling_services::supervisor::CHECK => {}
        [socket] => starling_proxy::main(Path::new(socket))?,
        _ => {
            return Err(CliError::Other(
                "proxy is an internal command, and takes its socket".into(),
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a pasted file within limits, before the daemon does.
pub(crate) fn read_file() -> Result<ExitCode, CliError> {
    starling_http::trial_main()?;
    Ok(ExitCode::SUCCESS)
}

/// One task of the demo.
pub(crate) fn digest(args: Vec<OsString>) -> Result<ExitCode, CliError> {
    let [list, results] = args.as_slice() else {
        return Err(CliError::Other(
            "digest is an internal command, and takes LIST and RESULTS".into(),
        ));
    };
    crate::demo::digest_task(Path::new(list), Path::new(results))
        .map(|()| ExitCode::SUCCESS)
        .map_err(|error| CliError::Other(format!("digest: {error}")))
}

/// One task of the demo's service.
pub(crate) fn demo_server() -> Result<ExitCode, CliError> {
    let port = std::env::var("STARLING_PORT").ok();
    let port = port.and_then(|port| port.parse().ok()).ok_or_else(|| {
        CliError::Other("demo-server is an internal command, and needs STARLING_PORT".into())
    })?;
    crate::demo::serve(port)?;
    Ok(ExitCode::SUCCESS)
}

/// Maximum duration of a load, in seconds.
const MAX_PRESS: u64 = 3_600;

/// Puts load on a resource. The arguments are the kind, the percentage of time, the seconds and, optionally, this
/// machine's calibration file.
pub(crate) fn press(args: &[OsString]) -> Result<ExitCode, CliError> {
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    let pressing = words.get(..3).and_then(|words| {
        let kind = Kind::from_str(words[0]).ok()?;
        let intensity = words[1]
            .parse()
            .ok()
            .filter(|share| (1..=100).contains(share))?;
        let seconds = words[2]
            .parse()
            .ok()
            .filter(|seconds| *seconds <= MAX_PRESS)?;
        Some(Pressing {
            kind,
            intensity,
            threads: Pressing::threads(kind, &Hardware::here()),
            duration: Duration::from_secs(seconds),
        })
    });
    let pressing = pressing.ok_or_else(|| {
        let usage = "press is an internal command, and takes KIND, PERCENT, SECONDS and FILE";
        CliError::Other(usage.to_owned())
    })?;
    let file = args.get(3).map(Path::new);
    let known = file.map(|file| Calibration::load(file, Hardware::here()));
    let never = AtomicBool::new(false);
    // The scratch file goes in the working directory, which is the task's own.
    let pressed = press_on(pressing, known.as_ref(), Path::new("."), &never);
    let (steps, share) = pressed.map_err(|error| CliError::Other(report(&error)))?;
    let share = share.map_or_else(String::new, |share| {
        format!(", {:.0}% of an uncontended thread's rate", share * 100.0)
    });
    starling_cli::output::line(&format!("{steps} steps{share}"))?;
    Ok(ExitCode::SUCCESS)
}
