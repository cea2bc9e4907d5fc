//! The directory listing, which is the first part of a directory's content.

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_spec::content::{MAX_PATH, problem_of_path};
use starling_types::codec;

use crate::ContentError;

/// Maximum number of files, directories and links in a listing.
pub const MAX_ENTRIES: usize = 50_000;
/// Maximum size of an encoded listing, in bytes.
pub const MAX_LISTING: usize = 16 << 20;

/// An entry of a directory listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The path, relative to the listed directory.
    #[serde(rename = "p")]
    pub path: String,
    /// The entry's type and metadata.
    #[serde(rename = "n")]
    pub node: Node,
}

/// The type and metadata of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Node {
    /// A directory, with its permissions.
    #[serde(rename = "d")]
    Folder(u32),
    /// A file, with its permissions and its size in bytes.
    #[serde(rename = "f")]
    File(u32, u64),
    /// A symbolic link, with a relative target inside the listed directory.
    #[serde(rename = "l")]
    Link(String),
}

/// Encodes a listing.
pub(crate) fn to_bytes(entries: &[Entry]) -> Vec<u8> {
    codec::encode(&entries)
}

/// Decodes an untrusted listing and validates it with [`check`].
pub(crate) fn read(bytes: &[u8]) -> Result<Vec<Entry>, ContentError> {
    read_at_most(bytes, MAX_ENTRIES)
}

/// Like [`read`], with another limit for the number of entries.
pub(crate) fn read_at_most(bytes: &[u8], most: usize) -> Result<Vec<Entry>, ContentError> {
    let entries: Vec<Entry> = codec::decode_shared(bytes, MAX_LISTING)
        .map_err(|_| ContentError::Corrupt("the directory listing"))?;
    check_at_most(&entries, most)?;
    Ok(entries)
}

/// Checks that every entry and link target is inside the directory, and that each entry is listed after its parent.
pub(crate) fn check(entries: &[Entry]) -> Result<(), ContentError> {
    check_at_most(entries, MAX_ENTRIES)
}

/// Like [`check`], with another limit for the number of entries.
pub(crate) fn check_at_most(entries: &[Entry], most: usize) -> Result<(), ContentError> {
    let refuse = |path: &str, problem: &str| Err(ContentError::unfit(path, problem));
    if entries.len() > most {
        let problem = format!("too many files, directories and links (maximum {most})");
        return refuse(".", &problem);
    }
    let mut known = SortedMap::new();
    for Entry { path, node } in entries {
        if let Some(problem) = problem_of_path(path) {
            return refuse(path, problem);
        }
        if let Some((parent, _)) = path.rsplit_once('/')
            && known.get(parent) != Some(&true)
        {
            return refuse(path, "the parent directory is not listed");
        }
        match node {
            Node::Folder(mode) | Node::File(mode, _) if mode & !0o777 != 0 => {
                return refuse(path, "only read, write and execute permissions are allowed");
            }
            Node::Link(target) => {
                if let Some(problem) = link_error(path, target) {
                    return refuse(path, problem);
                }
            }
            _ => {}
        }
        if known
            .insert(path.as_str(), matches!(node, Node::Folder(_)))
            .is_some()
        {
            return refuse(path, "the path is listed twice");
        }
    }
    Ok(())
}

/// Returns the reason why a link at `path` could point outside the directory, if any. All `..` components must come
/// first and must not exceed the link's depth, so they traverse only real directories. The remaining components only
/// descend, or follow links that obey the same rule.
pub(crate) fn link_error(path: &str, target: &str) -> Option<&'static str> {
    if target.is_empty() || target.len() > MAX_PATH || target.contains('\0') {
        return Some("the symbolic link's target is empty, too long or contains a NUL byte");
    }
    if target.starts_with('/') {
        return Some(
            "the symbolic link has an absolute target, which may not exist on other nodes; use a relative target",
        );
    }
    let depth = path.split('/').count() - 1;
    let mut parts = target
        .split('/')
        .filter(|part| !part.is_empty() && *part != ".");
    let mut ups = 0;
    for part in parts.by_ref() {
        if part != ".." {
            break;
        }
        ups += 1;
    }
    if ups > depth || parts.any(|part| part == "..") {
        return Some("the symbolic link points outside the directory");
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(path: &str, node: Node) -> Entry {
        Entry {
            path: path.into(),
            node,
        }
    }

    #[test]
    fn unsafe_listings_are_rejected() {
        let directory = || entry("a", Node::Folder(0o755));
        let file = |path: &str| entry(path, Node::File(0o644, 1));
        let link = |path: &str, to: &str| entry(path, Node::Link(to.into()));
        assert!(
            check(&[
                directory(),
                file("a/b"),
                link("a/c", "../a/b"),
                link("d", "a")
            ])
            .is_ok()
        );
        for bad in [
            vec![file("../x")],
            vec![file("/x")],
            vec![file("a/b")],
            vec![link("a", "b"), file("a/b")],
            vec![file("a"), file("a/b")],
            vec![file("a"), file("a")],
            vec![link("a", "/etc/passwd")],
            vec![link("a", "..")],
            vec![directory(), link("a/b", "../..")],
            vec![directory(), link("a/b", "x/../../..")],
            vec![entry("a", Node::File(0o4755, 0))],
        ] {
            assert!(check(&bad).is_err(), "{bad:?}");
            assert!(read(&to_bytes(&bad)).is_err(), "{bad:?}");
        }
    }

    proptest! {
        /// Following accepted links on a real file system never leaves the directory.
        #[test]
        fn accepted_links_stay_inside_the_directory(
            links in prop::collection::vec(("(d/|d/e/)?[xyz]", "(\\.\\./){0,2}(d/|e/|[xyz]/){0,2}(\\.\\.|[dexyz])"), 1..6)
        ) {
            let root = tempfile::tempdir().unwrap();
            let inside = root.path().join("inside");
            std::fs::create_dir_all(inside.join("d/e")).unwrap();
            for (path, target) in &links {
                if link_error(path, target).is_none() {
                    let _ = std::os::unix::fs::symlink(target, inside.join(path));
                }
            }
            let inside = inside.canonicalize().unwrap();
            for (path, _) in &links {
                if let Ok(real) = inside.join(path).canonicalize() {
                    prop_assert!(real.starts_with(&inside), "{links:?}: {path} is {real:?}");
                }
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&bytes);
        }
    }
}
