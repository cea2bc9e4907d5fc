//! Finds the files that a glob pattern names, as a shell does.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use starling_sorted::SortedMap;
use starling_spec::job::MAX_COUNT;

use crate::glob::alternatives;
use crate::items::too_many;
use crate::{ContentError, Entry, Node, Pattern};

/// Returns a directory, and the listing of the regular files below it that match `glob`. The directory is `beside`,
/// unless the pattern leads out of it. Then it is the last directory before the first wildcard.
pub(crate) fn expand(beside: &Path, glob: &str) -> Result<(PathBuf, Vec<Entry>), ContentError> {
    let mut parts = components(glob);
    let mut root = Path::new(".").join(beside);
    if glob.starts_with('/') || parts.contains(&"..") {
        root.push(if glob.starts_with('/') { "/" } else { "" });
        while let [first, _, ..] = parts[..]
            && !first.contains(['*', '?'])
            && (!first.contains(['[', '{']) || root.join(first).is_dir())
        {
            root.push(parts.remove(0));
        }
    }
    let mut files = SortedMap::new();
    for alternative in alternatives(&parts.join("/")) {
        let parts = components(&alternative);
        if parts.contains(&"..") {
            let problem = "`..` cannot follow a wildcard or stand in braces";
            return Err(ContentError::Items(problem.to_owned()));
        }
        add_matching(&root, &parts, &mut files)?;
    }
    if files.is_empty() {
        let problem = "no file matches; the wildcards are `*`, `?`, `**`, `[a-c]` and `{a,b}`";
        return Err(ContentError::Items(problem.to_owned()));
    }
    // Paths are ordered by component, so each directory precedes its entries.
    let mut all = SortedMap::new();
    for (path, node) in files {
        let parents = path.ancestors().skip(1);
        for parent in parents.filter(|parent| !parent.as_os_str().is_empty()) {
            all.insert(parent.to_owned(), Node::Folder(0o755));
        }
        all.insert(path, node);
    }
    let entry = |(path, node): (PathBuf, Node)| match path.into_os_string().into_string() {
        Ok(path) => Ok(Entry { path, node }),
        Err(path) => Err(ContentError::unfit(
            path,
            "the name is not valid UTF-8; rename the file",
        )),
    };
    Ok((root, all.into_iter().map(entry).collect::<Result<_, _>>()?))
}

fn components(glob: &str) -> Vec<&str> {
    let mut parts: Vec<&str> = glob.split('/').collect();
    parts.retain(|part| !["", "."].contains(part));
    parts.dedup_by(|one, other| (*one, *other) == ("**", "**"));
    if parts.last() == Some(&"**") {
        parts.push("*");
    }
    parts
}

/// Wildcards skip hidden names, and `**` does not follow symbolic links.
fn add_matching(
    root: &Path,
    parts: &[&str],
    files: &mut SortedMap<PathBuf, Node>,
) -> Result<(), ContentError> {
    let is_absent = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory);
    let mut open = vec![(PathBuf::new(), parts)];
    while let Some((path, parts)) = open.pop() {
        let on_disk = root.join(&path);
        let failed = |error| ContentError::io("read", &on_disk, error);
        let Some((part, rest)) = parts.split_first() else {
            match fs::metadata(&on_disk) {
                Ok(meta) if meta.is_file() => {
                    let mode = meta.permissions().mode() & 0o777;
                    files.insert(path, Node::File(mode, meta.len()));
                }
                Err(error) if !is_absent(error.kind()) => return Err(failed(error)),
                _ => {}
            }
            if files.len() > MAX_COUNT as usize {
                return Err(too_many());
            }
            continue;
        };
        if !part.contains(['*', '?', '[']) {
            open.push((path.join(part), rest));
            continue;
        }
        let entries = match fs::read_dir(&on_disk) {
            Err(error) if is_absent(error.kind()) => continue,
            entries => entries.map_err(failed)?,
        };
        let pattern = Pattern::new(part);
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            let text = name.to_string_lossy();
            if text.starts_with('.') && !part.starts_with('.') || !pattern.matches(&text) {
                continue;
            }
            if *part != "**" {
                open.push((path.join(name), rest));
            } else if entry.file_type().map_err(failed)?.is_dir() {
                open.push((path.join(name), parts));
            }
        }
        if *part == "**" {
            open.push((path, rest));
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::items::ItemList;
    use crate::{CHUNK, pack_bytes, pack_glob};

    #[test]
    fn each_matching_file_is_an_item_with_its_own_content() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir_all(at("a/b.x")).unwrap();
        let files = [("-\n {}.x", 0), ("a/1.x", CHUNK + 1), ("a/b.x/1.x", 3)];
        for (path, size) in files.into_iter().chain([("a/.2.x", 1), ("a/3.y", 2)]) {
            fs::write(at(path), vec![7; size]).unwrap();
        }
        symlink("a/3.y", at("link.x")).unwrap();
        symlink(".", at("a/loop")).unwrap();
        let items = |glob: &str| {
            let (packed, count) = pack_glob(dir.path(), glob)?;
            let items = ItemList::read(&packed.list, &mut |_| packed.chunk(0))?;
            assert_eq!(items.count(), count);
            let items = (0..count).filter_map(|index| items.get(index));
            let items = items.map(|item| (item.text, item.file.unwrap().1));
            Ok::<Vec<_>, ContentError>(items.collect())
        };
        let file = |(path, size): (&str, usize)| (path.to_owned(), pack_bytes(vec![7; size]).list);
        let all: Vec<_> = files.into_iter().chain([("link.x", 2)]).map(file).collect();
        assert_eq!(items("**/*.x").unwrap(), all);
        assert_eq!(items("./a/*.x").unwrap(), [file(files[1])]);
        assert_eq!(items("{a/b.x,[a-c]}/1.{x,z}").unwrap(), all[1..3]);
        for outside in [at("a/[2-4].y").to_str().unwrap(), "a/../a/3.y"] {
            assert_eq!(items(outside).unwrap(), [file(("3.y", 2))]);
        }
        fs::write(dir.path().join(OsStr::from_bytes(b"\xff.z")), "").unwrap();
        assert!(items("*.x").is_ok());
        for (glob, problem) in [
            ("*.z", "UTF-8"),
            ("{..,a}/*", "`..`"),
            ("no/*", "no file"),
            ("a", "no file"),
            ("", "no file"),
        ] {
            let error = items(glob).unwrap_err().to_string();
            assert!(error.contains(problem), "{glob}: {error}");
        }
    }
}
