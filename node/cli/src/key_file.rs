//! The output of a key that is shown only once.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::PathBuf;

use clap::Args;

use crate::error::CliError;
use crate::output;

const MODE: u32 = 0o600;

#[derive(Args, Debug)]
pub(crate) struct KeyOutput {
    /// Write the key to this new file, which only you can read [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// The file that gets a key. It is removed unless a key is written to it.
pub(crate) struct KeyFile(Option<(PathBuf, File)>);

impl KeyOutput {
    /// Creates the file, before the key exists that could be lost without it.
    pub(crate) fn create(self) -> Result<KeyFile, CliError> {
        let Some(path) = self.output else {
            return Ok(KeyFile(None));
        };
        let created = File::options()
            .write(true)
            .create_new(true)
            .mode(MODE)
            .open(&path);
        let file = created.map_err(|error| {
            let shown = path.display();
            CliError::Usage(match error.kind() {
                io::ErrorKind::AlreadyExists => {
                    format!(
                        "{shown} exists, and may have the only copy of a key; choose another file"
                    )
                }
                _ => format!("cannot create {shown}: {error}"),
            })
        })?;
        Ok(KeyFile(Some((path, file))))
    }
}

impl KeyFile {
    /// Writes the key to the file. Returns false if the caller must print it instead.
    pub(crate) fn write(mut self, key: &str) -> bool {
        let Some((path, file)) = &mut self.0 else {
            if let Ok(file) = rustix::io::dup(io::stdout()).map(File::from)
                && file.metadata().is_ok_and(|it| it.is_file())
            {
                // The shell has created the file, usually readable for all users. Some file systems have no permissions.
                let _ = file.set_permissions(std::fs::Permissions::from_mode(MODE));
            }
            return false;
        };
        if let Err(error) = writeln!(file, "{}", key.trim_end()).and_then(|()| file.sync_all()) {
            let shown = path.display();
            output::note(&format!(
                "warning: cannot write {shown}: {error}; the key follows"
            ));
            return false;
        }
        output::note(&format!("wrote the key to {}", path.display()));
        self.0 = None;
        true
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        if let Some((path, _)) = &self.0 {
            // An empty file would only make the next attempt fail.
            let _ = std::fs::remove_file(path);
        }
    }
}
