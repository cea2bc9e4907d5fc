//! The file by which clients follow a reload of the daemon, during which its socket is closed.
//!
//! It is empty during a reload, has the cause after one that has failed, and is absent otherwise.

use std::path::Path;
use std::time::Duration;

/// The name of the file in the data directory.
pub const RELOAD_FILE: &str = "reload";

/// Age at which an empty file counts as left by a daemon that did not start again.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Whether the daemon of this socket is reloading.
pub(crate) fn is_under_way(socket: &Path) -> bool {
    let Ok(file) = std::fs::metadata(socket.with_file_name(RELOAD_FILE)) else {
        return false;
    };
    let age = file.modified().ok().and_then(|time| time.elapsed().ok());
    file.len() == 0 && age.unwrap_or_default() < MAX_AGE
}
