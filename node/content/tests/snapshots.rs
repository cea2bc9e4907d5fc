//! Snapshots of changing directories, and archives from users.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{XattrFlags, getxattr, setxattr};
use starling_content::{
    ContentError, Hold, Holes, Pass, Snapshot, Store, archive, comment_header, normalize, unpack,
};
use starling_sorted::SortedMap;
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

/// A volume and a store, on a disk: timestamps on tmpfs are never relied on.
struct Bench {
    dir: TempDir,
    store: Store,
}

impl Bench {
    fn new(cache: u64) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        fs::create_dir(dir.path().join("data")).unwrap();
        let store = Store::open(&dir.path().join("store"), cache).unwrap();
        Self { dir, store }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }

    /// Writes bytes that occur nowhere else.
    fn fill(&self, name: &str, offset: u64, len: u64, seed: u8) {
        let mut bytes = vec![0; len as usize];
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(name.as_bytes())
            .update(&offset.to_le_bytes())
            .update(&[seed]);
        hasher.finalize_xof().fill(&mut bytes);
        let mut options = File::options();
        let file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.at(name));
        file.unwrap().write_all_at(&bytes, offset).unwrap();
    }

    fn snapshot(&self, holes: Holes) -> Snapshot {
        Snapshot::new(&self.store, &self.at(""), "volume", holes, Arc::default()).unwrap()
    }

    fn capture(&self, holes: Holes) -> Result<(Vec<u8>, Hold), ContentError> {
        let mut snapshot = self.snapshot(holes);
        snapshot.update(false)?;
        self.finish(snapshot)
    }

    fn finish(&self, snapshot: Snapshot) -> Result<(Vec<u8>, Hold), ContentError> {
        let (name, list) = snapshot.finish()?;
        let chunks: Vec<_> = list
            .chunks
            .iter()
            .map(|chunk| self.store.get(chunk.hash).unwrap())
            .collect();
        Ok((chunks.concat(), self.store.hold_transient(name)))
    }

    fn unpacked(&self, bytes: &[u8]) -> PathBuf {
        let into = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        unpack(bytes, &into, false).unwrap();
        into.join("volume")
    }

    fn normalized(&self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let mut output = Vec::new();
        let done = normalize(bytes, "volume", Holes::Keep, &self.store, &mut output);
        done.map(|_| output).map_err(|error| error.to_string())
    }
}

/// The hash of each file and link, by path.
fn tree(root: &Path) -> SortedMap<PathBuf, String> {
    let (mut all, mut open) = (SortedMap::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        let text = if path.is_symlink() {
            fs::read_link(&path).unwrap().display().to_string()
        } else if path.is_dir() {
            open.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            String::new()
        } else {
            blake3::hash(&fs::read(&path).unwrap()).to_string()
        };
        all.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    all
}

/// Repeats passes until one finds nothing to read. Returns false if none does within `limit`.
fn settles(snapshot: &mut Snapshot, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while snapshot.update(false).unwrap() != Pass::Unchanged {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

#[test]
fn a_snapshot_has_the_state_of_its_last_pass() {
    for holes in [Holes::Keep, Holes::Fill] {
        let bench = Bench::new(1 << 30);
        fs::create_dir(bench.at("old")).unwrap();
        let sizes = [
            ("small", 100),
            ("medium", 200_000),
            ("large", 3 * MIB + 5),
            ("shrinks", 3 * MIB),
        ];
        for (name, len) in sizes
            .into_iter()
            .chain([("old/moves", 2 * MIB), ("goes", 2 * MIB)])
        {
            bench.fill(name, 0, len, 0);
        }
        let mut snapshot = bench.snapshot(holes);
        snapshot.update(false).unwrap();
        for (name, len) in sizes {
            // Neither the size nor the modification time shows this write.
            let modified = fs::metadata(bench.at(name)).unwrap().modified().unwrap();
            bench.fill(name, len / 2, 10, 1);
            File::open(bench.at(name))
                .unwrap()
                .set_modified(modified)
                .unwrap();
        }
        File::options()
            .write(true)
            .open(bench.at("shrinks"))
            .unwrap()
            .set_len(MIB + 1)
            .unwrap();
        bench.fill("shrinks", 5 * MIB, 7, 1);
        fs::rename(bench.at("old"), bench.at("new")).unwrap();
        symlink("/etc", bench.at("old")).unwrap();
        fs::remove_file(bench.at("goes")).unwrap();
        bench.fill("comes", 0, 2 * MIB, 1);
        assert_eq!(snapshot.update(true).unwrap(), Pass::Updated);
        let frozen = tree(&bench.at(""));
        for (name, _) in sizes {
            bench.fill(name, 0, 50, 2);
        }
        fs::remove_dir_all(bench.at("new")).unwrap();
        let (bytes, _hold) = bench.finish(snapshot).unwrap();
        assert_eq!(tree(&bench.unpacked(&bytes)), frozen);
    }
}

#[test]
fn a_store_to_a_dirty_mapped_page_is_seen() {
    let bench = Bench::new(1 << 30);
    bench.fill("mapped", 0, 4096, 0);
    let script = "import mmap, sys\nf = open(sys.argv[1], 'r+b'); m = mmap.mmap(f.fileno(), 0)\n\
                  for line in sys.stdin: m[0] = int(line); print(flush=True)";
    let mut python = Command::new("python3");
    python.args(["-c", script]).arg(bench.at("mapped"));
    let Ok(mut writer) = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() else {
        return starling_testing::skipped("python3 is not installed");
    };
    let mut done = BufReader::new(writer.stdout.take().unwrap()).lines();
    let mut store = |value: u8| {
        writeln!(writer.stdin.as_mut().unwrap(), "{value}").unwrap();
        done.next().unwrap().unwrap();
    };
    store(1);
    let mut snapshot = bench.snapshot(Holes::Keep);
    assert!(settles(&mut snapshot, Duration::from_secs(60)));
    store(2);
    writer.wait().unwrap();
    assert_eq!(snapshot.update(true).unwrap(), Pass::Updated);
    let (bytes, _hold) = bench.finish(snapshot).unwrap();
    assert_eq!(
        fs::read(bench.unpacked(&bytes).join("mapped")).unwrap()[0],
        2
    );
}

#[test]
fn only_new_chunks_count_against_the_cache() {
    let bench = Bench::new(10 * MIB);
    bench.fill("db", 0, 6 * MIB, 0);
    let first = bench.capture(Holes::Keep).unwrap();
    let unchanged = bench.capture(Holes::Keep).unwrap();
    bench.fill("db", MIB, 10, 1);
    let changed = bench.capture(Holes::Keep).unwrap();
    assert!(bench.store.fill().0 < 7 * MIB + 10_000);
    bench.fill("db", 0, 6 * MIB, 2);
    assert!(matches!(
        bench.capture(Holes::Keep),
        Err(ContentError::Full { .. })
    ));
    // Released generations are evicted at once.
    drop((first, unchanged, changed));
    bench.capture(Holes::Keep).unwrap();
}

/// The bytes that this thread has written so far.
fn written() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = counters
        .lines()
        .find_map(|line| line.strip_prefix("wchar: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn one_new_small_file_stores_and_writes_little() {
    let bench = Bench::new(1 << 30);
    for number in 0..4_000 {
        bench.fill(&format!("m{number:04}"), 0, 4_000, 0);
    }
    bench.fill("m2000-large", 0, 100_000, 0);
    fs::hard_link(bench.at("m0000"), bench.at("m3000-link")).unwrap();
    let _first = bench.capture(Holes::Keep).unwrap();
    bench.fill("m1000-new", 0, 3_000, 0);
    let (stored_before, written_before) = (bench.store.fill().0, written());
    let (bytes, _second) = bench.capture(Holes::Keep).unwrap();
    assert!(bench.store.fill().0 - stored_before <= 3 * MIB);
    assert!(written() - written_before <= 5 * MIB);
    assert_eq!(tree(&bench.unpacked(&bytes)), tree(&bench.at("")));
}

#[test]
fn holes_links_and_extended_attributes_are_kept() {
    let bench = Bench::new(16 * MIB);
    // More extents than the header and one further block of the sparse map hold.
    for extent in 0..30 {
        bench.fill("sparse", MIB + extent * 200_000, 5000, 0);
    }
    File::options()
        .write(true)
        .open(bench.at("sparse"))
        .unwrap()
        .set_len(40 * MIB + 3)
        .unwrap();
    File::create(bench.at("hole"))
        .unwrap()
        .set_len(20 * MIB)
        .unwrap();
    let long = "n".repeat(200);
    bench.fill(&long, 0, 10, 0);
    fs::hard_link(bench.at(&long), bench.at("other")).unwrap();
    let xattrs: [(&str, &str, &[u8]); 2] = [
        ("sparse", "user.a", b"plain"),
        ("", "user.b", b"two\nlines\0"),
    ];
    for (name, key, value) in xattrs {
        setxattr(bench.at(name), key, value, XattrFlags::empty()).unwrap();
    }
    let expected = tree(&bench.at(""));
    let (kept, _hold) = bench.capture(Holes::Keep).unwrap();
    let mut streamed = Vec::new();
    archive(&bench.at(""), "volume", &mut streamed).unwrap();
    assert!(kept == streamed && kept.len() < MIB as usize);
    let imported = bench
        .normalized(&[comment_header("text"), kept.clone()].concat())
        .unwrap();
    for bytes in [&kept, &imported] {
        let copy = bench.unpacked(bytes);
        assert_eq!(tree(&copy), expected);
        let meta = |name: &str| fs::metadata(copy.join(name)).unwrap();
        assert!((meta("sparse").blocks() + meta("hole").blocks()) * 512 < MIB);
        assert_eq!(meta(&long).ino(), meta("other").ino());
        for (name, key, value) in xattrs {
            let mut found = [0; 64];
            let len = getxattr(copy.join(name), key, &mut found[..]).unwrap();
            assert_eq!(&found[..len], value);
        }
    }
    // Older nodes unpack with the tar crate alone.
    let old = bench.dir.path().join("old");
    tar::Archive::new(&kept[..]).unpack(&old).unwrap();
    assert_eq!(tree(&old.join("volume")), expected);
    let (filled, _hold) = bench.capture(Holes::Fill).unwrap();
    assert_eq!(tree(&bench.unpacked(&filled)), expected);
}

/// An archive whose names are not checked. Each member has a type, a path and a link target.
fn handmade(members: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, path, target) in members {
        let data: &[u8] = if kind.is_file() { b"data" } else { b"" };
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(*kind);
        header.set_size(data.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs());
        header.set_cksum();
        builder.append(&header, data).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn archives_with_and_without_a_top_directory_give_the_same_volume() {
    use EntryType::{Directory, Link, Regular};
    let bench = Bench::new(MIB);
    let forms: [&[_]; 3] = [
        &[
            (Directory, "./", ""),
            (Regular, "./a/b", ""),
            (Link, "./c", "./a/b"),
        ],
        &[
            (Regular, "a/b", ""),
            (Link, "c", "a/b"),
            (Directory, "a", ""),
        ],
        &[
            (Directory, "volume/", ""),
            (Regular, "volume/a/b", ""),
            (Link, "volume/c", "volume/a/b"),
        ],
    ];
    for members in forms {
        let copy = bench.unpacked(&bench.normalized(&handmade(members)).unwrap());
        let paths: Vec<PathBuf> = tree(&copy).into_keys().collect();
        assert_eq!(
            paths,
            ["", "a", "a/b", "c"].map(PathBuf::from),
            "{members:?}"
        );
    }
    for len in 0..120 {
        let text = "c".repeat(len);
        let bytes = [comment_header(&text), handmade(forms[0])].concat();
        let comment = normalize(
            &bytes[..],
            "volume",
            Holes::Keep,
            &bench.store,
            std::io::sink(),
        );
        assert_eq!(comment.unwrap(), Some(text));
    }
}

#[test]
fn unsafe_and_damaged_archives_are_refused() {
    use EntryType::{Directory, Link, Regular, Symlink};
    let bench = Bench::new(MIB);
    let good = handmade(&[(Regular, "a", ""), (Regular, "b", "")]);
    let mut zeroed = good.clone();
    zeroed[1024..1536].fill(0);
    let cases = [
        (handmade(&[(Regular, "../a", "")]), "leaves the volume"),
        (handmade(&[(Regular, "/a", "")]), "leaves the volume"),
        (handmade(&[(Link, "a", "../b")]), "leaves the volume"),
        (
            handmade(&[(Directory, "volume", ""), (Regular, "a", "")]),
            "leaves the volume",
        ),
        (
            handmade(&[(Symlink, "a", ".."), (Regular, "a/b/c", "")]),
            "below a symbolic link",
        ),
        (
            handmade(&[(Regular, "a/b", ""), (Symlink, "a", "..")]),
            "twice",
        ),
        (
            handmade(&[(Symlink, "a", "../b"), (Regular, "a", "")]),
            "twice",
        ),
        (
            handmade(&[(Symlink, "a", "../b"), (Link, "b", "a")]),
            "no earlier file",
        ),
        (handmade(&[(Symlink, ".", "..")]), "must be a directory"),
        (handmade(&[]), "no members"),
        (Vec::new(), "truncated"),
        (good[..1024].to_vec(), "truncated"),
        (good[..1538].to_vec(), "truncated"),
        (zeroed, "damaged"),
        (vec![b'x'; 2000], "not a tar archive"),
        (b"\x1f\x8b\x08".to_vec(), "compressed"),
    ];
    for (number, (bytes, expected)) in cases.iter().enumerate() {
        let error = bench.normalized(bytes).unwrap_err();
        assert!(error.contains(expected), "case {number}: {error}");
    }
}
