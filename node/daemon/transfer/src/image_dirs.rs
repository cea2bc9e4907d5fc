//! The files that virtual machines may use.

use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directories whose files virtual machines may use, on this node and on others.
#[derive(Clone, Debug, Default)]
pub struct ImageDirs(Arc<[PathBuf]>);

impl ImageDirs {
    pub fn new(directories: &[PathBuf]) -> Self {
        Self(directories.into())
    }

    /// Whether a file is in one of the directories, after resolving symbolic links.
    pub fn hold(&self, file: &Path) -> bool {
        let file = file.canonicalize().ok();
        let is_in = |directory: &PathBuf| {
            let directory = directory.canonicalize().ok()?;
            Some(file.as_ref()?.starts_with(directory))
        };
        self.0
            .iter()
            .any(|directory| is_in(directory) == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_cannot_escape_the_image_directories() {
        let dir = tempfile::tempdir().unwrap();
        let (images, secret) = (dir.path().join("images"), dir.path().join("node.key"));
        std::fs::create_dir(&images).unwrap();
        std::fs::write(&secret, "x").unwrap();
        std::fs::write(images.join("disk"), "x").unwrap();
        std::os::unix::fs::symlink(&secret, images.join("link")).unwrap();
        let directories = ImageDirs::new(std::slice::from_ref(&images));
        assert!(directories.hold(&images.join("disk")));
        assert!(!directories.hold(&images.join("link")));
        assert!(!directories.hold(&images.join("../node.key")) && !directories.hold(&secret));
        assert!(!directories.hold(&images.join("none")));
        assert!(!ImageDirs::default().hold(&images.join("disk")));
    }
}
