//! Headers of archive members: GNU tar format, with extended attributes in PAX records.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use data_encoding::BASE64_NOPAD;
use rustix::fs::{XattrFlags, fgetxattr, flistxattr, flistxattr_query, lsetxattr};
use rustix::io::Errno;
use tar::{Builder, Entry, EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::extents::Extents;

/// The block size of the tar format.
pub(crate) const BLOCK: usize = 512;
/// The end-of-archive marker.
pub(crate) const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];
/// Prefix of the PAX record of an extended attribute.
const XATTR: &str = "SCHILY.xattr.";
/// The same in Base64, for values with a newline, which the tar crate cannot parse.
const XATTR_BASE64: &str = "LIBARCHIVE.xattr.";
/// The kernel's limit for a value and for a list of names.
const MAX_XATTR: usize = 64 << 10;

/// The metadata of an archive member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) uid: u64,
    pub(crate) gid: u64,
    pub(crate) mtime: u64,
    pub(crate) xattrs: Xattrs,
}

/// The type of a member.
#[derive(Clone, Copy)]
pub(crate) enum Member<'a> {
    Directory,
    Symlink(&'a [u8]),
    /// Another name of the earlier member with this path.
    HardLink(&'a Path),
    /// Followed by the data of its extents and [`padding`].
    File(&'a Extents),
}

impl Attributes {
    /// Reads the extended attributes from `file`, if there is one.
    pub(crate) fn of(meta: &Metadata, file: Option<&File>) -> io::Result<Self> {
        Ok(Self {
            mode: meta.mode() & 0o7777,
            uid: meta.uid().into(),
            gid: meta.gid().into(),
            mtime: meta.mtime().try_into().unwrap_or(0),
            xattrs: file.map(Xattrs::of_file).transpose()?.unwrap_or_default(),
        })
    }

    /// All blocks that precede a member's data.
    pub(crate) fn header(&self, path: &Path, member: Member<'_>) -> io::Result<Vec<u8>> {
        let mut builder = Builder::new(Vec::new());
        let records = self.xattrs.records();
        builder.append_pax_extensions(records.iter().map(|(key, value)| (&**key, &**value)))?;
        let mut header = Header::new_gnu();
        header.set_mode(self.mode);
        header.set_uid(self.uid);
        header.set_gid(self.gid);
        header.set_mtime(self.mtime);
        header.set_size(0);
        // Joining an empty path leaves a trailing slash.
        let path = path.components().as_path();
        let mut sparse_map = Vec::new();
        match member {
            Member::Directory => {
                header.set_entry_type(EntryType::Directory);
                builder.append_data(&mut header, path, io::empty())?;
            }
            Member::Symlink(target) => {
                header.set_entry_type(EntryType::Symlink);
                builder.append_link(&mut header, path, OsStr::from_bytes(target))?;
            }
            Member::HardLink(target) => {
                header.set_entry_type(EntryType::Link);
                builder.append_link(&mut header, path, target)?;
            }
            Member::File(extents) => {
                header.set_entry_type(EntryType::Regular);
                header.set_size(extents.bytes());
                if extents.bytes() < extents.len {
                    sparse_map = make_sparse(&mut header, extents);
                }
                builder.append_data(&mut header, path, io::empty())?;
            }
        }
        Ok([std::mem::take(builder.get_mut()), sparse_map].concat())
    }
}

/// Turns `header` into that of a sparse file. Returns the blocks with the extents that do not fit into it.
fn make_sparse(header: &mut Header, extents: &Extents) -> Vec<u8> {
    header.set_entry_type(EntryType::GNUSparse);
    // An empty extent marks the end of the file.
    let ranges = extents.ranges.iter().cloned();
    let mut ranges = ranges
        .chain(std::iter::once(extents.len..extents.len))
        .peekable();
    let mut fill = |slots: &mut [GnuSparseHeader]| {
        for (slot, range) in slots.iter_mut().zip(&mut ranges) {
            slot.set_offset(range.start);
            slot.set_length(range.end - range.start);
        }
        ranges.peek().is_some()
    };
    let mut blocks = Vec::new();
    let Some(gnu) = header.as_gnu_mut() else {
        return blocks;
    };
    gnu.set_real_size(extents.len);
    let mut has_more = fill(&mut gnu.sparse);
    gnu.set_is_extended(has_more);
    while has_more {
        let mut block = GnuExtSparseHeader::new();
        has_more = fill(block.sparse_mut());
        block.set_is_extended(has_more);
        blocks.extend_from_slice(block.as_bytes());
    }
    blocks
}

/// The zeros that fill the last block of `len` bytes of data.
pub(crate) fn padding(len: u64) -> &'static [u8] {
    &END[..(len.wrapping_neg() % BLOCK as u64) as usize]
}

/// Extended attributes, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Xattrs(Vec<(String, Vec<u8>)>);

/// Security labels and Starling's own marks apply to one node only.
fn is_portable(name: &str) -> bool {
    let is_kept = (name.starts_with("user.") && !name.starts_with("user.starling."))
        || name.starts_with("system.posix_acl_")
        || name == "security.capability";
    is_kept && !name.contains(['=', '\n', '\0'])
}

impl Xattrs {
    fn of_file(file: &File) -> io::Result<Self> {
        let mut xattrs = Vec::new();
        // Most files have none.
        if matches!(flistxattr_query(file), Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(Self(xattrs));
        }
        let (mut names, mut value) = (vec![0u8; MAX_XATTR], vec![0u8; MAX_XATTR]);
        let len = flistxattr(file, &mut names[..])?;
        let names = names[..len].split(|byte| *byte == 0);
        for name in names
            .flat_map(str::from_utf8)
            .filter(|name| is_portable(name))
        {
            match fgetxattr(file, name, &mut value[..]) {
                Ok(len) => xattrs.push((name.to_owned(), value[..len].to_vec())),
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error.into()),
            }
        }
        xattrs.sort_unstable();
        Ok(Self(xattrs))
    }

    pub(crate) fn of_entry(entry: &mut Entry<'_, impl Read>) -> io::Result<Self> {
        let records = entry.pax_extensions()?.into_iter().flatten().flatten();
        let xattrs = records.filter_map(|record| {
            let (key, value) = (record.key().ok()?, record.value_bytes());
            let (name, value) = match key.strip_prefix(XATTR_BASE64) {
                Some(name) => (name, BASE64_NOPAD.decode(value).ok()?),
                None => (key.strip_prefix(XATTR)?, value.to_vec()),
            };
            is_portable(name).then(|| (name.to_owned(), value))
        });
        Ok(Self(xattrs.collect()))
    }

    fn records(&self) -> Vec<(String, Vec<u8>)> {
        let record = |(name, value): &(String, Vec<u8>)| match value.contains(&b'\n') {
            true => (
                format!("{XATTR_BASE64}{name}"),
                BASE64_NOPAD.encode(value).into_bytes(),
            ),
            false => (format!("{XATTR}{name}"), value.clone()),
        };
        self.0.iter().map(record).collect()
    }

    /// Sets the attributes. Those that the file system or this user cannot set are skipped: the data matters more.
    pub(crate) fn apply(&self, path: &Path) -> io::Result<()> {
        for (name, value) in &self.0 {
            let set = lsetxattr(path, name.as_str(), value, XattrFlags::empty());
            if let Err(error @ (Errno::IO | Errno::DQUOT)) = set {
                return Err(error.into());
            }
        }
        Ok(())
    }
}
