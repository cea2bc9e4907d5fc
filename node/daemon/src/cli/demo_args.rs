//! The flags of `starling demo`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

/// Run a demo cluster on this machine and kill one of its nodes
///
/// Starts several daemons in a temporary directory, hashes files on them, kills one daemon with its tasks halfway, and
/// verifies every result. Then a service holds a latency target while its load rises and a node is killed again.
#[derive(Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// Number of daemons
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..=50))]
    pub(crate) nodes: u32,
    /// Exit after the jobs finish, with 0 only if every result is correct
    #[arg(long)]
    pub(crate) exit: bool,
    /// Directory whose files are hashed [default: generated sample files]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Approximate number of hashing tasks
    #[arg(long, value_name = "N", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) tasks: u32,
    /// Duration of the rising load on the service
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = load)]
    pub(crate) load: Duration,
}

fn load(text: &str) -> Result<Duration, String> {
    let duration = starling_cli::values::duration(text).map_err(|error| error.to_string())?;
    let is_valid = (Duration::from_secs(1)..=Duration::from_hours(1)).contains(&duration);
    is_valid
        .then_some(duration)
        .ok_or_else(|| "specify a duration between 1s and 1h".to_owned())
}
