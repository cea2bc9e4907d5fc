//! `starling up`: assembles the daemon and runs it in the foreground until it shuts down.

mod admission;
mod canary;
mod executors;
mod facts;
mod fallback;
mod machine;
mod resources;
mod services;
mod shared_ingress;
mod signals;
mod uplink;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use starling_api::text::report;
use starling_cli::CliError;
use starling_driver::reload;
use starling_local::identity::DataDir;
use tracing_subscriber::prelude::*;

use crate::cli::{LogFormat, UpArgs};
use admission::Entry;
use machine::Machine;
use shared_ingress::SharedIngressState;

/// Runs the daemon until it shuts down.
pub(crate) fn up(args: UpArgs) -> Result<ExitCode, CliError> {
    start_log(args.log_format);
    starling_exec::raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| CliError::Other(format!("cannot start the runtime: {error}")))?;
    reload::installed_program()?;
    let dir = args
        .data_dir
        .clone()
        .map_or_else(starling_cli::default_data_dir, Ok)?;
    let result = runtime.block_on(run(args, &dir));
    // A blocked thread, for example on a slow disk, must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    let fallback = match result {
        Ok(Shutdown::Exit(code)) => {
            crate::upgrade::abandon_trial(&dir);
            return Ok(code);
        }
        Ok(Shutdown::Reload) => fallback::save(&dir),
        Err(error) => Some(fallback::after_failure(error)?),
    };
    Err(reload::begin_anew(reload::next_program()?, fallback).into())
}

pub(crate) enum Shutdown {
    Exit(ExitCode),
    /// Another daemon replaces it in this process.
    Reload,
}

fn start_log(format: LogFormat) {
    let filter = starling_proxy::log::filter();
    let colours = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let log = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_ansi(colours)
        // Reporting a failed write would panic when the log's disk is full.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    // A second start in one process (a test) keeps the first log.
    let _ = match format {
        LogFormat::Text => log.with_target(false).finish().with(filter).try_init(),
        LogFormat::Json => log.json().finish().with(filter).try_init(),
    };
}

fn failed(error: impl std::error::Error) -> CliError {
    CliError::Other(report(&error))
}

/// The join token from any source, and whether `starling join` stored it.
fn join_token(args: &UpArgs, data: &DataDir) -> Result<(Option<String>, bool), CliError> {
    let Some(file) = &args.join_file else {
        let left = data.join_token().filter(|_| args.join.is_none());
        let was_left = left.is_some();
        return Ok((args.join.clone().or(left), was_left));
    };
    let text = match file.to_str() {
        Some("-") => std::io::read_to_string(std::io::stdin()),
        _ => std::fs::read_to_string(file),
    };
    let text =
        text.map_err(|error| CliError::Usage(format!("--join-file: {}: {error}", file.display())))?;
    Ok((Some(text), false))
}

async fn run(mut args: UpArgs, dir: &Path) -> Result<Shutdown, CliError> {
    // Before the runner and the proxy start.
    if !args.ingress_address.is_empty() {
        starling_driver::addresses::check_permission()
            .map_err(|error| CliError::Other(format!("ingress_address: {error}")))?;
    }
    let data = DataDir::open(dir).map_err(failed)?;
    let labels = starling_backend::Labels::open(data.path(), &mut args.labels)?;
    args.labels
        .extend(crate::upgrade::stored_label(data.path()));
    let shared = SharedIngressState::apply(data.path(), &mut args);
    let (token, was_left) = join_token(&args, &data)?;
    args.join = token;
    let (store, mut saved) = admission::open_store(&data, &args)?;
    data.close().map_err(failed)?;
    let first = saved.rows.is_empty();
    let admission = admission::admission(&data, &args, was_left, &mut saved);
    if !admission.as_ref().is_ok_and(|it| it.entry == Entry::Joins) {
        data.forget_join_token();
    }
    let admission = admission?;
    let unfinished = admission.entry != Entry::Rejoins;
    let (created, has_jobs) = (admission.created, admission.has_jobs);
    let joined = async {
        let machine = Machine::open(&args, &data, &admission, shared).await?;
        services::run(&args, labels, &data, admission, machine, store, saved).await
    };
    let joined = joined.await;
    if joined.is_err() && unfinished {
        // Undo the incomplete join, so that the next attempt starts clean.
        data.forget_join_token();
        if let Some(name) = created {
            data.remove(name).map_err(failed)?;
        }
        // The state lists the token's members, which would make it look like that of a node that has lost its key.
        if first || !(has_jobs || admission::has_cluster(&data)) {
            data.remove(starling_store::FILE).map_err(failed)?;
        }
        if was_left {
            let error = joined.as_ref().err().map(ToString::to_string);
            tracing::error!(
                error,
                "failed to join the cluster; continuing as a single node"
            );
            return Ok(Shutdown::Reload);
        }
    }
    joined
}
