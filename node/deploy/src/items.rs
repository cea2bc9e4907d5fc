//! Reads the items of a job from the client's machine.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use starling_api::{ContentRef, ItemSource, JobRequest, clipped};
use starling_content::items::{MAX_LIST_BYTES, lines, terminated};
use starling_content::{Packed, pack_bytes, pack_glob};
use starling_jobfile::{needs_client, text_file};
use starling_spec::items::Array;

use crate::DeployError;

type Pack = fn(&Path, &str) -> io::Result<(Packed, u32)>;

/// The end of each item in the list of `each_line`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Separator {
    Line,
    Null,
}

/// Replaces the path in `each_file` or `each_line` by a hash, sets the job's count, and returns the content to upload.
pub async fn prepare(
    job: &mut JobRequest,
    beside: Option<&Path>,
    separator: Separator,
) -> Result<Option<Arc<Packed>>, DeployError> {
    // Validation reports an invalid array.
    if let (Some(Ok(array)), 1) = (job.array.as_deref().map(Array::parse), job.count) {
        job.count = array.count();
    }
    let (key, source, pack): (_, _, Pack) = match (&mut job.each_file, &mut job.each_line) {
        (Some(source), None) => ("each_file", source, pack_matches),
        (None, Some(source)) if separator == Separator::Null => {
            ("each_line", source, pack_terminated)
        }
        (None, Some(source)) => ("each_line", source, pack_lines),
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            let text = "a job has both `each_file` and `each_line`; set only one";
            return Err(DeployError::Usage(text.to_owned()));
        }
    };
    let ItemSource::Path(path) = source.clone() else {
        return Ok(None);
    };
    let part = format!("{key} `{}`", clipped(&path));
    let beside = beside.map(Path::to_owned);
    let beside = beside.ok_or_else(|| DeployError::Usage(needs_client(&part, "use `array`")))?;
    starling_jobfile::checkout::admit(&beside.join(&path))
        .map_err(|error| DeployError::Usage(format!("{part}: {error}")))?;
    let packed = starling_spawn::spawn_blocking(move || pack(&beside, &path)).await;
    let packed = packed.map_err(|error| DeployError::Other(error.to_string()))?;
    let (packed, count) = packed.map_err(|error| DeployError::Usage(format!("{part}: {error}")))?;
    if job.count != 1 && job.count != count {
        let tasks = job.count;
        let text = format!("count: the job has {count} items, but {tasks} tasks; omit `count`");
        return Err(DeployError::Usage(text));
    }
    job.count = count;
    *source = ItemSource::Uploaded(ContentRef {
        hash: packed.name().to_string(),
        size: packed.list.size(),
    });
    Ok(Some(Arc::new(packed)))
}

fn pack_matches(beside: &Path, glob: &str) -> io::Result<(Packed, u32)> {
    Ok(pack_glob(beside, glob)?)
}

fn read_list(beside: &Path, path: &str) -> io::Result<Vec<u8>> {
    let input: Box<dyn Read> = match path {
        "-" => Box::new(io::stdin()),
        path => Box::new(File::open(beside.join(path))?),
    };
    let mut bytes = Vec::new();
    input
        .take(MAX_LIST_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > MAX_LIST_BYTES {
        let problem = "the list is too large (maximum 16 MiB); submit several jobs";
        return Err(io::Error::other(problem));
    }
    Ok(bytes)
}

/// Packs a list as lines if they can hold its items, so that the same list keeps its hash.
fn pack_terminated(beside: &Path, path: &str) -> io::Result<(Packed, u32)> {
    let text = String::from_utf8(read_list(beside, path)?)
        .map_err(|_| io::Error::other("an item is not valid UTF-8; rename the file"))?;
    let items = terminated(&text)?;
    let mut list = items.join("\n");
    if !lines(&list).is_ok_and(|lines| lines == items) {
        list = items.join("\0") + "\0";
    }
    Ok((pack_bytes(list.into_bytes()), items.len() as u32))
}

/// Packs a list in one canonical form, so that its encoding and line endings do not change the job.
fn pack_lines(beside: &Path, path: &str) -> io::Result<(Packed, u32)> {
    let bytes = read_list(beside, path)?;
    let problem = match bytes.ends_with(b"\0") {
        true => "the list has NUL bytes; if they separate the items, use `run --null`",
        false => "the list is not valid UTF-8 text; save it as UTF-8",
    };
    let text = text_file::decode(bytes).ok_or_else(|| io::Error::other(problem))?;
    let lines = lines(&text)?;
    Ok((
        pack_bytes(lines.join("\n").into_bytes()),
        lines.len() as u32,
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_encoding_of_a_list_gives_the_same_job() {
        let dir = tempfile::tempdir().unwrap();
        let job = async |bytes: &[u8], count| {
            std::fs::write(dir.path().join("list"), bytes).unwrap();
            let mut job = JobRequest::new(["echo", "{}"]);
            (job.each_line, job.count) = (Some(ItemSource::Path("list".into())), count);
            prepare(&mut job, Some(dir.path()), Separator::Line)
                .await
                .map(|_| job)
        };
        let clean = job(b"a\nb\n", 1).await.unwrap();
        assert_eq!(clean.count, 2);
        for bytes in [&b"\xef\xbb\xbfa\r\n\r\nb"[..], b"\xff\xfea\0\r\0\n\0b\0"] {
            assert_eq!(job(bytes, 2).await.unwrap(), clean);
        }
        for (bytes, count, problem) in [
            (&b"\n"[..], 1, "empty"),
            (b"\xfc", 1, "UTF-8"),
            (b"a\0b\0", 1, "--null"),
            (b"a", 3, "omit `count`"),
        ] {
            let error = job(bytes, count).await.unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
