//! `run --stdin`. The input becomes a file of the job, so that a retried or rescheduled task reads all of it again. A
//! shell on the host opens that file and then executes the program.

use std::io::{self, Read as _};
use std::sync::Arc;

use rustix::fs::{FileType, fstat};
use starling_api::{FileEntry, FileRequest, ItemSource, JobRequest};
use starling_content::{Packed, pack_bytes};
use starling_request::spec_from_request;

use crate::error::CliError;
use crate::output;

/// The file's name in the task directory.
const FILE: &str = ".stdin";
/// Maximum size of the input, which is held in memory.
const MAX_BYTES: u64 = 256 << 20;

/// Adds standard input to the job if `is_wanted`, and returns the content to upload.
pub(super) fn attach(
    job: &mut JobRequest,
    is_wanted: bool,
    waits: bool,
) -> Result<Option<Arc<Packed>>, CliError> {
    let is_list = matches!(&job.each_line, Some(ItemSource::Path(path)) if path == "-");
    if !is_wanted {
        if waits && !is_list && has_piped_data() {
            output::note("warning: the task does not get standard input; add --stdin");
        }
        return Ok(None);
    }
    if is_list {
        let text = "--stdin and `--each-line -` both read standard input; put the list into a file";
        return Err(CliError::Usage(text.to_owned()));
    }
    redirect(job)?;
    let mut bytes = Vec::new();
    io::stdin().take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        let text =
            "--stdin: the input is too large (maximum 256 MiB); save it, and upload it with --file";
        return Err(CliError::Usage(text.to_owned()));
    }
    let packed = pack_bytes(bytes);
    job.files.push(FileRequest::Long(FileEntry {
        hash: Some(packed.name().to_string()),
        size: Some(packed.list.size()),
        dest: Some(FILE.to_owned()),
        mode: Some("644".to_owned()),
        ..FileEntry::default()
    }));
    Ok(Some(Arc::new(packed)))
}

fn has_piped_data() -> bool {
    let is_pipe =
        fstat(io::stdin()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Fifo);
    is_pipe && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0)
}

/// Puts the shell before the job's program. The job keeps the class of that program.
fn redirect(job: &mut JobRequest) -> Result<(), CliError> {
    let program = JobRequest {
        name: job.name.clone(),
        class: job.class.clone(),
        image: job.image.clone(),
        ..JobRequest::new(job.command.clone())
    };
    job.class = spec_from_request(program)
        .ok()
        .map(|spec| spec.class_name());
    let words = match (&job.image, &mut job.entrypoint) {
        (None, _) => &mut job.command,
        (Some(_), Some(entrypoint)) => entrypoint,
        (Some(_), None) => {
            let text =
                "--stdin replaces the image's entrypoint; name the program with --entrypoint";
            return Err(CliError::Usage(text.to_owned()));
        }
    };
    let script = format!(r#"exec "$@" <"$STARLING_DIR/{FILE}""#);
    words.splice(..0, ["sh", "-c", &script, "starling"].map(str::to_owned));
    Ok(())
}
