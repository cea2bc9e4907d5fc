//! Copies of files into and out of tasks. For a process task, a step of this program makes them as the task's user.

use std::error::Error;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter};
use std::os::fd::AsFd;

use serde::{Deserialize, Serialize};
use starling_content::copy::{extract, pack};

/// The argument that selects the step.
pub(crate) const STEP: &str = "copy";

/// A copy whose tar archive is the input or the output of a [`Dialogue`](crate::Dialogue).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FileCopy {
    /// Into the task. `name` is that of the source; see [`starling_content::copy`].
    Upload { path: String, name: Option<String> },
    /// Out of the task.
    Download { path: String, follows_link: bool },
}

/// Runs the step, whose only argument is the copy in JSON.
pub(crate) fn step_main(args: impl Iterator<Item = OsString>) -> Result<(), Box<dyn Error>> {
    let argument = starling_runner::join_task(args)?.pop().unwrap_or_default();
    match serde_json::from_slice(argument.as_encoded_bytes())? {
        FileCopy::Upload { path, name } => {
            extract(&mut io::stdin().lock(), &path, name.as_deref())?
        }
        FileCopy::Download { path, follows_link } => {
            // `Stdout` would flush at each newline.
            let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            pack(
                &path,
                follows_link,
                &mut BufWriter::with_capacity(64 << 10, output),
            )?;
        }
    }
    Ok(())
}
