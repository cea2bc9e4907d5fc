//! Validation of tar archives that users supply, and their conversion to the form of a volume copy.

use std::cell::Cell;
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use tar::{Archive, Entry, EntryType, Header};

use crate::extents::Extents;
use crate::member::{Attributes, END, Member, Xattrs, padding};
use crate::snapshot::{Holes, MAX_MEMBERS};
use crate::{CHUNK, ContentError, MAX_CHUNKS, Store};

/// Maximum size of the headers of one member. The parser keeps them in memory.
pub(crate) const MAX_HEADERS: u64 = 8 << 20;
/// Maximum size of all files, with their holes.
const MAX_BYTES: u64 = MAX_CHUNKS as u64 * CHUNK as u64;
/// The kernel's limits for a path and for one of its components.
const MAX_PATH: (usize, usize) = (3_800, 255);
/// The unit in which holes are detected.
const PAGE: usize = 4096;
/// Magic numbers of gzip, bzip2, xz and Zstandard.
pub(crate) const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"BZh9", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"];

/// Blocks to put before an archive so that it carries a comment, which tar programs ignore.
pub fn comment_header(comment: &str) -> Vec<u8> {
    // The length of a PAX record includes its own digits.
    let body = format!(" comment={comment}\n");
    let mut len = body.len();
    while len.to_string().len() + body.len() != len {
        len += 1;
    }
    let record = format!("{len}{body}");
    let mut header = Header::new_ustar();
    header.as_old_mut().name[..17].copy_from_slice(b"pax_global_header");
    header.set_entry_type(EntryType::XGlobalHeader);
    header.set_mode(0o644);
    header.set_size(record.len() as u64);
    header.set_cksum();
    [
        header.as_bytes(),
        record.as_bytes(),
        padding(record.len() as u64),
    ]
    .concat()
}

/// Rewrites a tar archive so that its members are in the directory `top`, and returns its comment. If the first member is
/// a directory named `top`, all members must be in it already.
///
/// Fails if the archive is truncated, or if unpacking it would write outside that directory, through a symbolic link or
/// twice to one path. Pipes and devices are skipped. `store` provides temporary files.
pub fn normalize(
    mut from: impl Read,
    top: &str,
    holes: Holes,
    store: &Store,
    to: impl Write,
) -> Result<Option<String>, ContentError> {
    let mut rewriter = Rewriter {
        top: Path::new(top),
        prefix: None,
        members: MemberPaths::default(),
        bytes: 0,
        holes,
        store,
        to,
    };
    let comment = rewriter.archive(&mut from);
    comment.map_err(|error| ContentError::unfit("archive", printable(&error)))
}

/// The message of an error, which may quote an archive.
pub(crate) fn printable(error: &io::Error) -> String {
    let problem = error.to_string().chars().take(300).collect::<String>();
    problem.replace(char::is_control, "?")
}

pub(crate) type StrictEntry<'a, 'b, 'c> = Entry<'a, Strict<'b, &'c mut dyn Read>>;

/// Visits the members of an archive with their paths, reads the input to its end, and returns the archive's comment.
/// Fails if the archive is compressed, truncated or damaged.
pub(crate) fn each_entry(
    mut from: &mut dyn Read,
    visit: &mut dyn FnMut(&mut StrictEntry<'_, '_, '_>, &Path) -> io::Result<()>,
) -> io::Result<Option<String>> {
    let mut start = Vec::new();
    (&mut from).take(8).read_to_end(&mut start)?;
    if COMPRESSED.iter().any(|magic| start.starts_with(magic)) {
        return Err(io::Error::other("it is compressed; decompress it first"));
    }
    let from: &mut dyn Read = &mut start.as_slice().chain(from);
    let budget = &Cell::new(MAX_HEADERS);
    let mut archive = Archive::new(Strict { from, budget });
    let (mut comment, mut has_members) = (None, false);
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|error| match has_members {
            false => io::Error::other("it is truncated, or not a tar archive"),
            true => error,
        })?;
        if entry.header().entry_type() == EntryType::XGlobalHeader {
            let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
            let record = records.find(|record| record.key() == Ok("comment"));
            comment = record.and_then(|record| Some(record.value().ok()?.to_owned()));
            continue;
        }
        has_members = true;
        budget.set(u64::MAX);
        let path = entry.path()?.into_owned();
        let failed = |error| io::Error::other(format!("member `{}`: {error}", path.display()));
        visit(&mut entry, &path).map_err(failed)?;
        budget.set(MAX_HEADERS);
    }
    // A zeroed block in the middle looks like the end.
    let rest = archive.into_inner().from;
    let mut block = vec![0; CHUNK];
    while let count @ 1.. = rest.read(&mut block)? {
        if block[..count].iter().any(|byte| *byte != 0) {
            return Err(io::Error::other(
                "it is damaged: data follows its end marker",
            ));
        }
    }
    Ok(comment)
}

/// Fails at the end of the input, which a complete archive never reaches, and when `budget` is used up.
pub(crate) struct Strict<'a, R> {
    pub(crate) from: R,
    pub(crate) budget: &'a Cell<u64>,
}

impl<R: Read> Read for Strict<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::other("it is truncated"));
        }
        let left = self.budget.get().checked_sub(count as u64);
        self.budget
            .set(left.ok_or_else(|| io::Error::other("a header is too large"))?);
        Ok(count)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// A directory that is known only from the paths of its entries.
    Parent,
    Directory,
    File,
    Symlink,
}

/// The paths of an archive's members so far.
#[derive(Default)]
pub(crate) struct MemberPaths(HashMap<PathBuf, Seen>);

impl MemberPaths {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each path, and whether it is a directory. That includes the directories that have no member of their own.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Path, bool)> {
        let all = self.0.iter();
        all.map(|(path, seen)| (&**path, matches!(seen, Seen::Parent | Seen::Directory)))
    }

    /// Fails if unpacking the member would write through a symbolic link or twice to one path.
    pub(crate) fn add(&mut self, path: &Path, member: Member<'_>) -> io::Result<()> {
        let seen = match member {
            Member::Directory => Seen::Directory,
            Member::Symlink(_) => Seen::Symlink,
            Member::HardLink(target) if self.0.get(target) != Some(&Seen::File) => {
                return Err(io::Error::other("it is a hard link to no earlier file"));
            }
            Member::HardLink(_) | Member::File(_) => Seen::File,
        };
        for parent in path.ancestors().skip(1) {
            match self.0.get(parent) {
                Some(Seen::Parent | Seen::Directory) => break,
                Some(_) => return Err(io::Error::other("it is below a symbolic link or a file")),
                None => drop(self.0.insert(parent.to_owned(), Seen::Parent)),
            }
        }
        match self.0.insert(path.to_owned(), seen) {
            Some(Seen::Parent | Seen::Directory) if seen == Seen::Directory => {}
            Some(_) => return Err(io::Error::other("its path occurs twice")),
            None => {}
        }
        if self.0.len() > MAX_MEMBERS {
            return Err(io::Error::other(format!(
                "there are more than {MAX_MEMBERS} files"
            )));
        }
        Ok(())
    }
}

struct Rewriter<'a, W> {
    top: &'a Path,
    /// The directory of the input that becomes `top`; known from the first member on.
    prefix: Option<&'a Path>,
    members: MemberPaths,
    bytes: u64,
    holes: Holes,
    store: &'a Store,
    to: W,
}

impl<W: Write> Rewriter<'_, W> {
    fn archive(&mut self, from: &mut dyn Read) -> io::Result<Option<String>> {
        let comment = each_entry(from, &mut |entry, path| self.member(entry, path))?;
        if self.members.is_empty() {
            return Err(io::Error::other("it has no members"));
        }
        self.to.write_all(&END)?;
        self.to.flush().map(|()| comment)
    }

    fn member(&mut self, entry: &mut Entry<'_, impl Read>, path: &Path) -> io::Result<()> {
        let kind = entry.header().entry_type();
        let attributes = attributes(entry)?;
        let is_top = kind.is_dir() && path == self.top;
        self.prefix
            .get_or_insert_with(|| if is_top { self.top } else { Path::new("") });
        let path = self.rebase(path)?;
        if self.members.is_empty() && path != self.top {
            let top = Attributes {
                mode: 0o755,
                xattrs: Xattrs::default(),
                ..attributes
            };
            self.add(self.top, &top, Member::Directory)?;
        }
        let target = entry.link_name_bytes().unwrap_or_default().into_owned();
        match kind {
            EntryType::Directory => self.add(&path, &attributes, Member::Directory),
            EntryType::Symlink if (1..=MAX_PATH.0).contains(&target.len()) => {
                self.add(&path, &attributes, Member::Symlink(&target))
            }
            EntryType::Link => {
                let target = self.rebase(&entry.link_name()?.unwrap_or_default())?;
                self.add(&path, &attributes, Member::HardLink(&target))
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.file(entry, &path, &attributes)
            }
            EntryType::Fifo | EntryType::Char | EntryType::Block => Ok(()),
            _ => Err(io::Error::other("its type or link target is not supported")),
        }
    }

    /// The path of a member in the output.
    fn rebase(&self, path: &Path) -> io::Result<PathBuf> {
        let outside = || io::Error::other("its path or link target leaves the volume");
        let prefix = self.prefix.unwrap_or_else(|| Path::new(""));
        let mut rebased = self.top.to_owned();
        for part in path
            .strip_prefix(prefix)
            .map_err(|_| outside())?
            .components()
        {
            match part {
                Component::CurDir => {}
                Component::Normal(name) if name.len() <= MAX_PATH.1 => rebased.push(name),
                Component::Normal(_) => return Err(io::Error::other("its name is too long")),
                _ => return Err(outside()),
            }
        }
        if rebased.as_os_str().len() > MAX_PATH.0 {
            return Err(io::Error::other("its path is too long"));
        }
        Ok(rebased)
    }

    /// Checks a member against the earlier ones, and writes its header.
    fn add(&mut self, path: &Path, attributes: &Attributes, member: Member<'_>) -> io::Result<()> {
        if path == self.top && !matches!(member, Member::Directory) {
            return Err(io::Error::other("it must be a directory"));
        }
        self.members.add(path, member)?;
        self.to.write_all(&attributes.header(path, member)?)
    }

    fn file(
        &mut self,
        entry: &mut Entry<'_, impl Read>,
        path: &Path,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let len = entry.size();
        self.bytes = self.bytes.saturating_add(len);
        if self.bytes > MAX_BYTES {
            return Err(io::Error::other("the files are larger than 400 GiB"));
        }
        if !entry.header().entry_type().is_gnu_sparse() || self.holes == Holes::Fill {
            self.add(path, attributes, Member::File(&Extents::dense(len)))?;
            io::copy(entry, &mut self.to)?;
            return self.to.write_all(padding(len));
        }
        // The parser does not expose the sparse map, so the holes are found again.
        let (file, mut page) = (self.store.temporary_file()?, [0; PAGE]);
        for offset in (0..len).step_by(PAGE) {
            let page = &mut page[..(len - offset).min(PAGE as u64) as usize];
            entry.read_exact(page)?;
            if *page != [0; PAGE][..page.len()] {
                file.write_all_at(page, offset)?;
            }
        }
        let extents = Extents::of(&file, len)?;
        self.add(path, attributes, Member::File(&extents))?;
        extents.copy(&file, &mut self.to)?;
        self.to.write_all(padding(extents.bytes()))
    }
}

pub(crate) fn attributes(entry: &mut Entry<'_, impl Read>) -> io::Result<Attributes> {
    let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
    if records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")) {
        let problem =
            "PAX sparse files are not supported; create the archive with `tar --format=gnu`";
        return Err(io::Error::other(problem));
    }
    let xattrs = Xattrs::of_entry(entry)?;
    let header = entry.header();
    let (uid, gid) = (header.uid()?, header.gid()?);
    if uid.max(gid) >= u64::from(u32::MAX) {
        return Err(io::Error::other("its owner is out of range"));
    }
    Ok(Attributes {
        mode: header.mode()? & 0o7777,
        mtime: header.mtime()?,
        uid,
        gid,
        xattrs,
    })
}
