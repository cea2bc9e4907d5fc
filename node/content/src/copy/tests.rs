use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use tar::{Archive, EntryType, Header};

use super::*;

/// Has `file`, `old`, `dir/sub/a`, the empty directory `into`, and `link`, which leads to `file`.
struct Tree(tempfile::TempDir);

impl Tree {
    fn new() -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(tree.at("dir/sub")).unwrap();
        fs::create_dir(tree.at("into")).unwrap();
        for (path, text) in [("file", "new"), ("dir/sub/a", "new"), ("old", "old")] {
            fs::write(tree.at(path), text).unwrap();
        }
        symlink("file", tree.at("link")).unwrap();
        tree
    }

    fn at(&self, path: &str) -> String {
        format!("{}/{path}", self.0.path().display())
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap()
    }

    fn count(&self, path: &str) -> usize {
        fs::read_dir(self.at(path)).unwrap().count()
    }

    fn archive(&self, source: &str, follows_link: bool) -> Result<Vec<u8>, ContentError> {
        let mut archive = Vec::new();
        pack(&self.at(source), follows_link, &mut archive).map(|()| archive)
    }

    fn copy(&self, source: &str, destination: &str) -> Result<(), ContentError> {
        let archive = self.archive(source, false)?;
        extract(
            &mut &archive[..],
            &self.at(destination),
            source_name(source),
        )
    }
}

/// An empty member.
fn member(kind: EntryType, path: &str, link: &str) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_cksum();
    header.as_bytes().to_vec()
}

#[test]
fn paths_mean_what_they_mean_to_docker() {
    for (source, destination, copy) in [
        ("file", "other", "other"),
        ("file", "old", "old"),
        ("file", "into", "into/file"),
        ("file", "into/", "into/file"),
        ("dir", "other", "other/sub/a"),
        ("dir/", "other/", "other/sub/a"),
        ("dir", "into", "into/dir/sub/a"),
        ("dir/.", "into", "into/sub/a"),
        ("dir/.", "other", "other/sub/a"),
    ] {
        let tree = Tree::new();
        tree.copy(source, destination).unwrap();
        assert_eq!(tree.read(copy), "new", "{source} to {destination}");
    }
    for (source, destination, problem) in [
        ("file", "other/", "no such directory"),
        ("file", "other/file", "No such file"),
        ("dir", "old", "the source is a directory"),
        ("dir/.", "old", "the source is a directory"),
        ("missing", "old", "cannot read"),
    ] {
        let tree = Tree::new();
        let error = tree.copy(source, destination).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
        assert_eq!((&*tree.read("old"), tree.count("")), ("old", 5));
    }
    assert!(Target::new(Path::new("/dev/null"), PathKind::Special, Some("file")).is_err());
    assert!(Target::new(Path::new("/"), PathKind::Directory, Some("../file")).is_err());
}

#[test]
fn a_link_is_followed_at_the_destination_and_on_request_at_the_source() {
    let tree = Tree::new();
    tree.copy("link", "into").unwrap();
    assert!(Path::new(&tree.at("into/link")).is_symlink());
    extract(
        &mut &tree.archive("link", true).unwrap()[..],
        &tree.at("into"),
        Some("link"),
    )
    .unwrap();
    assert_eq!(tree.read("into/link"), "new");
    tree.copy("old", "link").unwrap();
    assert_eq!(tree.read("file"), "old");
}

#[test]
fn modes_times_and_hard_links_are_kept() {
    let tree = Tree::new();
    fs::hard_link(tree.at("dir/sub/a"), tree.at("dir/b")).unwrap();
    for (path, mode) in [("dir/b", 0o4750), ("dir/sub", 0o700)] {
        fs::set_permissions(tree.at(path), Permissions::from_mode(mode)).unwrap();
    }
    fs::File::open(tree.at("dir/b"))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    tree.copy("dir", "other").unwrap();
    let [file, sub] = ["other/b", "other/sub"].map(|path| fs::metadata(tree.at(path)).unwrap());
    assert_eq!(
        (file.mode() & 0o7777, file.nlink(), file.mtime()),
        (0o750, 2, 0)
    );
    assert_eq!(sub.mode() & 0o7777, 0o700);
}

#[test]
fn a_bad_archive_changes_nothing() {
    let tree = Tree::new();
    fs::write(tree.at("into/first"), "old").unwrap();
    symlink("../dir", tree.at("into/way")).unwrap();
    let file = |path| member(EntryType::Regular, path, "");
    let ended = |members: &[Vec<u8>]| [&members.concat()[..], &END].concat();
    for (rest, problem) in [
        (Vec::new(), "truncated"),
        (ended(&[file("../old")]), "leaves the destination"),
        (
            ended(&[member(EntryType::Link, "x", "../old")]),
            "leaves the destination",
        ),
        (
            ended(&[member(EntryType::Symlink, "up", ".."), file("up/old")]),
            "below a symbolic link",
        ),
        (ended(&[file("way/x")]), "not a directory"),
    ] {
        let archive = [file("first"), rest].concat();
        let error = extract(&mut &archive[..], &tree.at("into"), None).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
        assert_eq!([tree.read("into/first"), tree.read("old")], ["old"; 2]);
        assert_eq!((tree.count("into"), tree.count("dir")), (2, 1));
    }
    // A task that is asked for one file sends another.
    let archive = ended(&[file("asked"), file("first")]);
    assert!(extract(&mut &archive[..], &tree.at("into"), Some("asked")).is_err());
    extract(
        &mut &ended(&[file("first")])[..],
        &tree.at("into"),
        Some("asked"),
    )
    .unwrap();
    assert_eq!(tree.read("into/first"), "old");
}

#[test]
fn a_runtime_gets_the_new_name_and_owner_and_no_holes() {
    let tree = Tree::new();
    fs::File::create(tree.at("dir/sub/a"))
        .unwrap()
        .set_len(1 << 20)
        .unwrap();
    let target = Target::new(Path::new("/srv/new"), PathKind::Missing, Some("sub")).unwrap();
    let mut rewritten = Vec::new();
    rewrite(
        &mut &tree.archive("dir/sub", false).unwrap()[..],
        &target,
        (7, 8),
        &mut rewritten,
    )
    .unwrap();
    let mut archive = Archive::new(&rewritten[..]);
    let last = archive.entries().unwrap().last().unwrap().unwrap();
    let header = last.header();
    assert_eq!(
        target.directory.join(last.path().unwrap()),
        Path::new("/srv/new/a")
    );
    assert_eq!(
        (header.entry_type(), last.size()),
        (EntryType::Regular, 1 << 20)
    );
    assert_eq!((header.uid().unwrap(), header.gid().unwrap()), (7, 8));
}
