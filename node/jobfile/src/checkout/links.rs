//! Replaces the symbolic links of a checkout by copies of their targets.

use std::fs;
use std::io::Result;
use std::path::{Path, PathBuf};

use starling_sorted::SortedMap;

/// Maximum number of files and directories that are copied. Links to directories of links multiply.
const MAX_COPIES: usize = 100_000;

struct Copier {
    /// The final target of each link that has one in the checkout.
    targets: SortedMap<PathBuf, Option<PathBuf>>,
    /// The directories whose copies are in progress.
    open: Vec<PathBuf>,
    copies: usize,
    broken: Vec<PathBuf>,
}

/// Removes all links below a canonical directory. Returns those that nothing replaces.
pub(super) fn replace(root: &Path) -> Result<Vec<PathBuf>> {
    let (mut targets, mut pending) = (SortedMap::new(), vec![root.to_owned()]);
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir()? {
            let entry = entry?;
            let (path, kind) = (entry.path(), entry.file_type()?);
            if kind.is_symlink() {
                let target = path.canonicalize().ok();
                targets.insert(path, target.filter(|target| target.starts_with(root)));
            } else if kind.is_dir() {
                pending.push(path);
            }
        }
    }
    let links = Vec::from_iter(targets.keys().cloned());
    let mut copier = Copier {
        targets,
        open: Vec::new(),
        copies: 0,
        broken: Vec::new(),
    };
    for link in &links {
        fs::remove_file(link)?;
        copier.copy(link, link)?;
    }
    Ok(copier.broken)
}

impl Copier {
    fn copy(&mut self, from: &Path, to: &Path) -> Result<()> {
        self.copies += 1;
        let source = self
            .targets
            .get(from)
            .cloned()
            .unwrap_or_else(|| Some(from.to_owned()));
        let is_cycle = |source: &PathBuf| to.starts_with(source) || self.open.contains(source);
        let Some(source) = source.filter(|source| !is_cycle(source) && self.copies <= MAX_COPIES)
        else {
            self.broken.push(to.to_owned());
            return Ok(());
        };
        if !source.is_dir() {
            return fs::hard_link(source, to);
        }
        fs::create_dir(to)?;
        let entries = source.read_dir()?.map(|entry| Ok(entry?.path()));
        let mut entries = entries.collect::<Result<Vec<_>>>()?;
        entries.extend(
            self.broken
                .iter()
                .filter(|link| link.parent() == Some(&source))
                .cloned(),
        );
        self.open.push(source);
        for entry in entries {
            self.copy(&entry, &to.join(entry.file_name().unwrap_or_default()))?;
        }
        self.open.pop();
        Ok(())
    }
}
