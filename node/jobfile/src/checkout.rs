//! The files of a commit. The process that applies it reads no other files, and none whose real content is elsewhere.

mod links;

use std::fs::File;
use std::io::{Error, Read as _};
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use starling_sorted::SortedSet;

/// Number of bytes at the start of a file that are searched for the marks of ciphertext.
const MAX_SEARCHED: u64 = 1 << 20;
/// The first bytes of the files of git-crypt, age, OpenPGP, Ansible Vault and OpenSSL.
const CIPHER_HEADERS: [&[u8]; 7] = [
    b"\0GITCRYPT",
    b"age-encryption.org/",
    b"-----BEGIN AGE ENCRYPTED FILE-----",
    b"-----BEGIN PGP MESSAGE-----",
    b"$ANSIBLE_VAULT;",
    b"Salted__",
    b"U2FsdGVkX1",
];
/// The beginnings of the values that SOPS and dotenvx have encrypted.
const CIPHER_VALUES: [&str; 3] = ["ENC[AES256_GCM,data:", "=\"encrypted:B", "=encrypted:B"];
const LFS_HEADER: &[u8] = b"version https://git-lfs.github.com/spec/";

static CHECKOUT: OnceLock<Checkout> = OnceLock::new();

/// The reason why a commit does not have the content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Absence {
    #[error("the path is outside of the repository")]
    Outside,
    #[error("it is a link that leads to no file of the repository; commit the file itself")]
    BrokenLink,
    #[error(
        "it is encrypted; commit the plain text, or make it an `env_file` or one of the `secrets`, which stored secrets can replace"
    )]
    Encrypted,
    #[error(
        "it is a Git LFS pointer, and a followed project fetches no LFS objects; commit the file itself"
    )]
    LfsPointer,
}

/// A directory with the files of a commit.
#[derive(Debug)]
pub struct Checkout {
    root: PathBuf,
    /// The links that lead out of it, or nowhere. They have been removed.
    broken_links: Vec<PathBuf>,
    /// The files that have been read.
    used: Mutex<SortedSet<PathBuf>>,
}

impl Checkout {
    /// Replaces the symbolic links in a directory by their targets, so that no path in it leads out of it.
    pub fn open(root: &Path) -> std::io::Result<Self> {
        let root = root.canonicalize()?;
        Ok(Self {
            broken_links: links::replace(&root)?,
            root,
            used: Mutex::default(),
        })
    }

    /// Restricts the rest of this process to these files.
    pub fn confine(self) -> &'static Self {
        CHECKOUT.get_or_init(|| self)
    }

    fn used(&self) -> MutexGuard<'_, SortedSet<PathBuf>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The absolute form of a path or pattern, unless it leaves the checkout at any point.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let whole = self.root.join(path);
        let mut inside = PathBuf::new();
        for part in whole.strip_prefix(&self.root).ok()?.components() {
            match part {
                Component::ParentDir => inside.pop().then_some(())?,
                // The pattern also matches no directory at all.
                Component::Normal(name) if name != "**" => inside.push(name),
                _ => {}
            }
        }
        Some(self.root.join(inside))
    }

    /// The reason why the commit lacks the content of a file, unless it simply has no such file.
    pub fn absence(&self, path: &Path) -> Option<Absence> {
        let Some(path) = self.resolve(path) else {
            return Some(Absence::Outside);
        };
        if self.broken_links.iter().any(|link| path.starts_with(link)) {
            return Some(Absence::BrokenLink);
        }
        let mut start = Vec::new();
        // The reader reports a file that cannot be read.
        File::open(path)
            .ok()?
            .take(MAX_SEARCHED)
            .read_to_end(&mut start)
            .ok()?;
        absence_in(&start)
    }

    /// Records the use of a file or a directory. Fails if the commit lacks any part of its content.
    fn admit(&self, path: &Path) -> std::io::Result<()> {
        if let Some(absence) = self.absence(path) {
            return Err(Error::other(absence));
        }
        if let Some(link) = self.broken_links_in(path).next() {
            return Err(Error::other(format!(
                "{}: {}",
                link.display(),
                Absence::BrokenLink
            )));
        }
        let mut pending = Vec::from_iter(self.resolve(path));
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                for entry in path.read_dir()? {
                    pending.push(entry?.path());
                }
            } else if let Some(absence) = self.absence(&path) {
                let shown = self.relative(&path).display();
                return Err(Error::other(format!("{shown}: {absence}")));
            } else if path.is_file() {
                self.used().insert(path);
            }
        }
        Ok(())
    }

    fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root).unwrap_or(path)
    }

    /// The removed links below a directory, relative to the root.
    pub fn broken_links_in(&self, directory: &Path) -> impl Iterator<Item = &Path> {
        let directory = self.resolve(directory);
        let is_inside =
            move |link: &&PathBuf| directory.as_ref().is_some_and(|it| link.starts_with(it));
        self.broken_links
            .iter()
            .filter(is_inside)
            .map(|link| self.relative(link))
    }

    pub fn was_used(&self, file: &Path) -> bool {
        self.resolve(file)
            .is_some_and(|file| self.used().contains(&file))
    }

    /// The files that have been read, relative to the root.
    pub fn used_files(&self) -> Vec<PathBuf> {
        self.used()
            .iter()
            .map(|file| self.relative(file).to_owned())
            .collect()
    }

    pub fn root(&self) -> &Path {
        &self.root
    }
}

/// Classifies the start of a file. The reader of manifests judges an encrypted Secret.
fn absence_in(bytes: &[u8]) -> Option<Absence> {
    let text = String::from_utf8_lossy(bytes);
    let has_ciphertext = CIPHER_VALUES.iter().any(|mark| text.contains(mark));
    if bytes.starts_with(LFS_HEADER) {
        Some(Absence::LfsPointer)
    } else if CIPHER_HEADERS
        .iter()
        .any(|header| bytes.starts_with(header))
        || (has_ciphertext && !crate::kube::is_manifest(&text))
    {
        Some(Absence::Encrypted)
    } else {
        None
    }
}

/// Must precede the reading of a file, a directory or a pattern for a job. It fails only in a confined process.
pub fn admit(path: &Path) -> std::io::Result<()> {
    CHECKOUT
        .get()
        .map_or(Ok(()), |checkout| checkout.admit(path))
}

/// See [`Checkout::absence`]. Always `None` unless the process is confined.
pub fn absence(path: &Path) -> Option<Absence> {
    CHECKOUT.get()?.absence(path)
}

/// A path relative to the root of the checkout, if the process is confined and the path is inside.
pub(crate) fn shown(path: &Path) -> Option<PathBuf> {
    let checkout = CHECKOUT.get()?;
    Some(checkout.relative(&checkout.resolve(path)?).to_owned())
}

/// Whether a file with secret values is missing or unusable, so that a stored secret may replace it.
pub(crate) fn lacks(file: &Path) -> bool {
    absence(file).is_some() || !file.exists()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_within_the_checkout_are_followed_and_all_others_are_refused() {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("files");
        for directory in ["common", "app", "a", "b"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(outer.path().join("node.key"), "key").unwrap();
        fs::write(root.join("common/app.conf"), "text").unwrap();
        for (link, target) in [
            ("common/alias", "app.conf"),
            ("app/app.conf", "../common/app.conf"),
            ("app/all", "../common"),
            ("key", "../node.key"),
            ("out", ".."),
            ("dangling", "none"),
            ("itself", "."),
            ("a/next", "../b"),
            ("b/next", "../a"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        let checkout = Checkout::open(&root).unwrap();
        for path in ["app/app.conf", "app/all/alias"] {
            assert!(root.join(path).symlink_metadata().unwrap().is_file());
            assert_eq!(fs::read_to_string(root.join(path)).unwrap(), "text");
        }
        checkout.admit(Path::new("app")).unwrap();
        assert!(checkout.was_used(Path::new("./app/all/app.conf")));
        assert!(!checkout.was_used(Path::new("common/app.conf")));
        for path in [
            "key",
            "out/node.key",
            "dangling",
            "itself",
            "a",
            "../node.key",
            "**/../node.key",
            "/etc",
        ] {
            assert!(checkout.admit(Path::new(path)).is_err(), "{path}");
        }
        assert!(!root.join("key").exists());
    }

    #[test]
    fn ciphertext_and_pointers_are_recognised() {
        let sops = "ENC[AES256_GCM,data:x,iv:y,type:str]";
        for (text, expected) in [
            (format!("PASSWORD={sops}\n"), Some(Absence::Encrypted)),
            ("\0GITCRYPT\0x".to_owned(), Some(Absence::Encrypted)),
            (
                "version https://git-lfs.github.com/spec/v1\noid".to_owned(),
                Some(Absence::LfsPointer),
            ),
            (
                format!("apiVersion: v1\nkind: Secret\ndata:\n  a: {sops}\n"),
                None,
            ),
            ("MODE=encrypted\n".to_owned(), None),
        ] {
            assert_eq!(absence_in(text.as_bytes()), expected, "{text}");
        }
    }
}
