//! Returns to the previous configuration if the daemon does not start after a reload.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use starling_cli::CliError;
use starling_driver::reload::Fallback;

use crate::cli::LOADED_CONFIG;

/// The file in the data directory.
const FILE: &str = "previous-config.toml";

/// Stores the running configuration for the next daemon.
pub(super) fn save(dir: &Path) -> Option<Fallback> {
    let (file, text) = (
        dir.join(FILE),
        LOADED_CONFIG.get().map_or("", String::as_str),
    );
    let opened = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&file);
    let written = opened.and_then(|mut it| it.write_all(text.as_bytes()));
    written.inspect_err(|error| tracing::warn!(%error, "cannot store the configuration, so this reload cannot be undone")).ok()?;
    Some(Fallback { file, cause: None })
}

/// The fallback to try after an error, or else the error.
pub(super) fn after_failure(error: CliError) -> Result<Fallback, CliError> {
    let Some(fallback) = Fallback::inherited().filter(|it| it.cause.is_none() && it.file.exists())
    else {
        return Err(error);
    };
    tracing::error!(%error, "reload failed; returning to the previous configuration");
    Ok(Fallback {
        cause: Some(error.to_string()),
        ..fallback
    })
}

/// Ends a reload when the daemon runs. Returns the cause if it was undone.
pub(super) fn finish() -> Option<String> {
    let Fallback { file, cause } = Fallback::inherited()?;
    if cause.is_none() {
        // A file that remains only causes one more start after a later failure.
        let _ = fs::remove_file(file);
    }
    cause
}
