//! Finds how far a task has read a file, from the descriptors of its processes.

use std::fs;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, OFlags, Statx, StatxFlags, statx};

/// Maximum number of descriptors inspected per reading.
const MAX_DESCRIPTORS: usize = 1_024;

/// A file's device and inode.
type Identity = (u32, u32, u64);

/// The file whose read position is a task's progress.
#[derive(Debug, Default)]
pub(super) struct InputFile {
    /// Known once the path was found to name a file that the task reads.
    identity: Option<Identity>,
}

impl InputFile {
    /// The furthest read position and the file's size, in bytes. `None` while no process has the file open for reading.
    pub(super) fn position(&mut self, path: &str, processes: &[u32]) -> Option<(u64, u64)> {
        let path: PathBuf = Path::new(path)
            .components()
            .filter(|part| *part != Component::CurDir)
            .collect();
        let named = self
            .identity
            .or_else(|| resolve(&path, *processes.first()?));
        let descriptors = processes.iter().flat_map(|pid| {
            let entries = fs::read_dir(format!("/proc/{pid}/fd"));
            entries.into_iter().flatten().flatten()
        });
        let positions = descriptors.take(MAX_DESCRIPTORS).filter_map(|entry| {
            let link = entry.path();
            let file = regular_file(&link)?;
            let is_wanted = match named {
                Some(named) => named == identity(&file),
                // The task may have changed its working directory.
                None => fs::read_link(&link).ok()?.ends_with(&path),
            };
            let info = link.parent()?.with_file_name("fdinfo");
            let info = is_wanted.then(|| fs::read_to_string(info.join(entry.file_name())))?;
            let position = read_position(&info.ok()?)?;
            Some((position.min(file.stx_size), file.stx_size))
        });
        let found = positions.max()?;
        self.identity = named;
        Some(found)
    }
}

/// The file that a path names for a process, which may be in a container.
fn resolve(path: &Path, pid: u32) -> Option<Identity> {
    let seen = match path.strip_prefix("/") {
        Ok(rest) => Path::new(&format!("/proc/{pid}/root")).join(rest),
        Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
    };
    regular_file(&seen).as_ref().map(identity)
}

/// Uses cached attributes, so that an unresponsive file server does not block the sensors.
fn regular_file(path: &Path) -> Option<Statx> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
    let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::SIZE;
    let file = statx(CWD, path, flags, wanted).ok()?;
    (FileType::from_raw_mode(file.stx_mode.into()) == FileType::RegularFile).then_some(file)
}

const fn identity(file: &Statx) -> Identity {
    (file.stx_dev_major, file.stx_dev_minor, file.stx_ino)
}

/// The offset in the text of `/proc/PID/fdinfo/N`, unless the descriptor is only for writing.
fn read_position(info: &str) -> Option<u64> {
    let field = |key| info.lines().find_map(|line| line.strip_prefix(key));
    let flags = u32::from_str_radix(field("flags:")?.trim(), 8).ok()?;
    let position = field("pos:")?.trim().parse().ok()?;
    (!OFlags::from_bits_retain(flags).contains(OFlags::WRONLY)).then_some(position)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Seek, SeekFrom};

    use super::*;

    #[test]
    fn the_position_is_that_of_the_furthest_reader() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("input.tar"), dir.path().join("link"));
        fs::write(&path, [0; 100]).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let position = |path: &str| InputFile::default().position(path, &[std::process::id()]);
        let open = |is_reader: bool, at| {
            let mut options = fs::File::options();
            let mut file = options
                .read(is_reader)
                .write(!is_reader)
                .open(&path)
                .unwrap();
            file.seek(SeekFrom::Start(at)).unwrap();
            file
        };
        let _writer = open(false, 90);
        assert_eq!(position(path.to_str().unwrap()), None);
        let _readers = [open(true, 40), open(true, 10)];
        for name in [
            path.to_str().unwrap(),
            link.to_str().unwrap(),
            "./input.tar",
        ] {
            assert_eq!(position(name), Some((40, 100)), "{name}");
        }
        assert_eq!(position("put.tar"), None);
    }
}
