//! Uploads a job's input files before submission, skipping chunks that the daemon already has.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use data_encoding::BASE64;
use starling_api::{Client, FileEntry, FileRequest, InlineFile, JobRequest, clipped};
use starling_content::{Packed, pack, pack_bytes, pack_files};
use starling_jobfile::needs_client;
use starling_types::Digest;

use crate::DeployError;
use crate::items::Separator;

/// Replaces the paths and inline contents of a job's files and items by hashes, and returns the contents to upload. Relative paths
/// start at `beside`. Without it, any path is an error.
pub async fn prepare(
    job: &mut JobRequest,
    beside: Option<&Path>,
) -> Result<Vec<Arc<Packed>>, DeployError> {
    let mut contents = Vec::from_iter(crate::items::prepare(job, beside, Separator::Line).await?);
    for file in job.all_files_mut() {
        let mut entry = match std::mem::replace(file, FileRequest::Short(String::new())) {
            FileRequest::Short(text) => from_short(&text, directory(beside, &text)?)?,
            FileRequest::Long(entry) => entry,
        };
        if let Some(packed) = packed(&mut entry, beside).await? {
            entry.hash = Some(packed.name().to_string());
            entry.size = Some(packed.list.size());
            if entry.mode.is_none() {
                entry.mode = Some(format!("{:o}", packed.mode));
            }
            contents.push(packed);
        }
        *file = FileRequest::Long(entry);
    }
    Ok(contents)
}

/// Returns the directory in which `path` is looked up. Pasted text has none.
fn directory<'a>(beside: Option<&'a Path>, path: &str) -> Result<&'a Path, DeployError> {
    beside.ok_or_else(|| {
        let part = format!("files: `{}`", clipped(path));
        DeployError::Usage(needs_client(&part, "set `text` and `dest` instead"))
    })
}

/// Parses `PATH` or `PATH:DEST`. If the whole text names an existing file, a colon is part of the path.
fn from_short(text: &str, beside: &Path) -> Result<FileEntry, DeployError> {
    let (path, dest) = match text.rsplit_once(':') {
        Some((path, dest)) if !beside.join(text).exists() => (path, Some(dest.to_owned())),
        _ => (text, None),
    };
    if path.is_empty() || dest.as_deref() == Some("") {
        return Err(DeployError::Usage(format!(
            "--file {text}: expected PATH or PATH:DEST, for example data.csv:in/data.csv"
        )));
    }
    Ok(FileEntry {
        path: Some(path.to_owned()),
        dest,
        ..FileEntry::default()
    })
}

/// Takes the path or inline content out of an entry and packs it. Returns `None` if the entry has neither.
async fn packed(
    entry: &mut FileEntry,
    beside: Option<&Path>,
) -> Result<Option<Arc<Packed>>, DeployError> {
    let wrong = |problem: &str| Err(DeployError::Usage(format!("files: {problem}")));
    let sources = [
        ("path", entry.path.is_some()),
        ("text", entry.text.is_some()),
        ("base64", entry.base64.is_some()),
        ("entries", entry.entries.is_some()),
        ("hash", entry.hash.is_some()),
    ];
    let mut sources = sources
        .into_iter()
        .filter_map(|(key, is_given)| is_given.then_some(key));
    let packed = match (sources.next(), sources.next(), entry.path.take()) {
        (Some(one), Some(other), _) => {
            return wrong(&format!(
                "an entry has both `{one}` and `{other}`; use only one"
            ));
        }
        (None | Some("hash"), ..) => return Ok(None),
        (Some(key), _, None) => {
            if entry.dest.is_none() {
                return wrong(&format!("an entry with `{key}` requires `dest`"));
            }
            let mode = entry.mode.get_or_insert_with(|| "644".to_owned());
            let inline = match entry.entries.take() {
                Some(files) => inline_directory(files, mode),
                None => inline_bytes(entry.text.take(), entry.base64.take()).map(pack_bytes),
            };
            let dest = clipped(entry.dest.as_deref().unwrap_or_default());
            inline.map_err(|problem| DeployError::Usage(format!("files: `{dest}`: {problem}")))?
        }
        (_, _, Some(path)) => {
            let path = directory(beside, &path)?.join(path);
            starling_jobfile::checkout::admit(&path).map_err(|error| {
                DeployError::Usage(format!("files: {}: {error}", path.display()))
            })?;
            let name = || path.file_name().and_then(|name| name.to_str());
            entry.dest = match entry.dest.take() {
                // A trailing slash names the destination directory.
                Some(dest) if dest.len() > 1 && dest.ends_with('/') => {
                    name().map(|name| format!("{dest}{name}"))
                }
                Some(dest) => Some(dest),
                None => name().map(str::to_owned),
            };
            if entry.dest.is_none() {
                let shown = path.display();
                return wrong(&format!(
                    "`{shown}` has no file name; use PATH:DEST, or PATH:. for its contents"
                ));
            }
            let packed = starling_spawn::spawn_blocking(move || pack(&path)).await;
            let packed = packed.map_err(|error| DeployError::Other(error.to_string()))?;
            packed.map_err(|error| DeployError::Usage(format!("files: {error}")))?
        }
    };
    Ok(Some(Arc::new(packed)))
}

pub(crate) fn inline_bytes(
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err("a file has both `text` and `base64`; use only one".to_owned()),
        (text, None) => Ok(text.unwrap_or_default().into_bytes()),
        (None, Some(mut base64)) => {
            base64.retain(|c| !c.is_ascii_whitespace());
            let bytes = BASE64.decode(base64.as_bytes());
            bytes.map_err(|error| format!("`base64` is invalid: {error}"))
        }
    }
}

fn inline_directory(
    files: BTreeMap<String, InlineFile>,
    default_mode: &str,
) -> Result<Packed, String> {
    let file = |(path, file): (String, InlineFile)| {
        let mode = file.mode.as_deref().unwrap_or(default_mode);
        let mode = u32::from_str_radix(mode, 8).map_err(|_| {
            format!(
                "`{}` is not a valid file mode; use for example 644",
                clipped(mode)
            )
        })?;
        Ok((path, mode, inline_bytes(file.text, file.base64)?))
    };
    let files: Result<Vec<_>, String> = files.into_iter().map(file).collect();
    pack_files(&files?).map_err(|error| error.to_string())
}

/// Sends the chunks that the daemon lacks, and reports the size of each before it is sent.
pub async fn upload(
    client: &Client,
    packed: Arc<Packed>,
    mut report: impl FnMut(u64),
) -> Result<(), DeployError> {
    let name = packed.name().to_string();
    let list = packed.list.to_bytes();
    let mut places: Vec<(Digest, usize)> = (packed.list.chunks.iter().enumerate())
        .map(|(at, chunk)| (chunk.hash, at))
        .collect();
    places.sort_unstable();
    loop {
        let missing = client.offer_content(&name, list.clone()).await?.missing;
        if missing.is_empty() {
            return Ok(());
        }
        for hash in missing {
            let at = hash.parse::<Digest>().ok().and_then(|hash| {
                let at = places.binary_search_by_key(&hash, |(hash, _)| *hash).ok()?;
                Some(places[at].1)
            });
            let at = at.ok_or_else(|| {
                DeployError::Other(
                    "the daemon requested a chunk that is not part of the file".to_owned(),
                )
            })?;
            let from = Arc::clone(&packed);
            let chunk = starling_spawn::spawn_blocking(move || from.chunk(at)).await;
            let chunk = chunk.map_err(|error| DeployError::Other(error.to_string()))?;
            let chunk = chunk.map_err(|error| DeployError::Other(format!("files: {error}")))?;
            report(chunk.len() as u64);
            client.send_chunk(&hash, chunk).await?;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_separates_path_and_destination() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a:b"), "x").unwrap();
        let read = |text| {
            let entry = from_short(text, dir.path()).unwrap();
            (entry.path.unwrap(), entry.dest)
        };
        assert_eq!(read("x"), ("x".into(), None));
        assert_eq!(read("x:y/z"), ("x".into(), Some("y/z".into())));
        assert_eq!(read("a:b"), ("a:b".into(), None));
        assert_eq!(read("a:b:c"), ("a:b".into(), Some("c".into())));
        for text in ["", ":x", "x:"] {
            let error = from_short(text, dir.path()).unwrap_err();
            assert!(matches!(error, DeployError::Usage(_)), "{text}");
        }
    }

    #[tokio::test]
    async fn an_inline_directory_is_packed_like_one_on_disk() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let chmod = |path, mode| {
            std::fs::set_permissions(dir.path().join(path), PermissionsExt::from_mode(mode))
        };
        std::fs::create_dir(dir.path().join("a")).unwrap();
        chmod("a", 0o755).unwrap();
        for (path, bytes, mode) in [
            ("a/key", &[0_u8, 255][..], 0o400),
            ("a.conf", b"x", 0o640),
            ("none", b"", 0o640),
        ] {
            std::fs::write(dir.path().join(path), bytes).unwrap();
            chmod(path, mode).unwrap();
        }
        let job = |entries: &str| {
            let file =
                format!(r#"{{"dest": "/etc/app", "mode": "640", "entries": {{{entries}}}}}"#);
            let job =
                format!(r#"{{"image": "app", "sidecars": [{{"name": "a", "files": [{file}]}}]}}"#);
            serde_json::from_str::<JobRequest>(&job).unwrap()
        };
        let mut good = job(
            r#""a/key": {"base64": "AP8=", "mode": "400"}, "a.conf": {"text": "x"}, "none": {}"#,
        );
        let contents = prepare(&mut good, None).await.unwrap();
        let expected = pack(dir.path()).unwrap();
        assert_eq!(contents[0].name(), expected.name());
        assert_eq!(contents[0].chunk(1).unwrap(), [0, 255]);
        for bad in [
            r#""../a": {}"#,
            r#""a": {}, "a/b": {}"#,
            r#""a": {"base64": "!"}"#,
            r#""a": {"mode": "4755"}"#,
        ] {
            assert!(prepare(&mut job(bad), None).await.is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn an_entry_needs_one_source_and_a_destination() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("f"), "x").unwrap();
        let entry = |path: Option<&str>, text: Option<&str>, dest: Option<&str>| FileEntry {
            path: path.map(str::to_owned),
            text: text.map(str::to_owned),
            dest: dest.map(str::to_owned),
            ..FileEntry::default()
        };
        for (mut bad, word) in [
            (entry(Some("f"), Some("x"), None), "both"),
            (entry(None, Some("x"), None), "dest"),
            (entry(Some("none"), None, None), "none"),
            (entry(Some(".."), None, None), "PATH:DEST"),
        ] {
            let error = packed(&mut bad, Some(dir.path())).await.unwrap_err();
            assert!(error.to_string().contains(word), "{error}");
        }
        let mut into = entry(Some("f"), None, Some("in/"));
        assert!(packed(&mut into, Some(dir.path())).await.unwrap().is_some());
        assert_eq!(into.dest.as_deref(), Some("in/f"));
    }
}
