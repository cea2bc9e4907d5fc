//! The ingress's files in the data directory. Private keys are sealed to the node.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use starling_local::identity::write_secret;
use starling_secrets::{Sealed, SealingKey};
use starling_wire::codec;

use super::{files, text};
use crate::certificate::Certificate;

/// The end of the name of a certificate with its key.
const PEM: &str = ".pem";
/// The suffix that a sealed file has after its name.
const SEALED: &str = ".sealed";

/// A private subdirectory of the data directory for ordered certificates and ACME state.
#[derive(Clone, Debug)]
pub(crate) struct CertificateDir {
    path: PathBuf,
    key: SealingKey,
}

/// Whether a file contains a private key.
fn is_private(name: &str) -> bool {
    name.ends_with(PEM) || name.starts_with("account-") && name.ends_with(".json")
}

impl CertificateDir {
    /// Creates the directory if necessary, and seals the keys that earlier versions stored in clear.
    pub(crate) fn open(path: PathBuf, key: SealingKey) -> io::Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700))?;
        let dir = Self { path, key };
        for name in dir.names() {
            if name.ends_with(starling_replace::DRAFT_SUFFIX) {
                // The remainder of an interrupted write.
                let _ = fs::remove_file(dir.path.join(name));
            } else if is_private(&name)
                && let Some(clear) = dir.read(&name)
                && let Err(error) = dir.write(&name, &clear)
            {
                tracing::warn!(name, error, "cannot seal a TLS key; it remains unencrypted");
            }
        }
        Ok(dir)
    }

    fn names(&self) -> Vec<String> {
        let files = files(&self.path).unwrap_or_default().into_iter();
        let names = files.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
        names.collect()
    }

    fn sealed_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}{SEALED}"))
    }

    /// Loads the stored certificates. Unreadable ones are skipped, so they are ordered again.
    pub(crate) fn load(&self) -> Vec<(String, Certificate)> {
        let read = self.names().into_iter().filter_map(|name| {
            let name = name.strip_suffix(SEALED).unwrap_or(&name);
            let host = name.strip_suffix(PEM)?;
            let pem = self.read(name);
            let pem = pem.ok_or_else(|| "it is damaged, or sealed to another node key".to_owned());
            match pem.and_then(Certificate::read) {
                Ok(certificate) => Some((host.to_owned(), certificate)),
                Err(error) => {
                    tracing::warn!(host, error, "cannot load a stored certificate");
                    None
                }
            }
        });
        read.collect()
    }

    /// Stores a certificate. The error is a message for users.
    pub(crate) fn store(&self, host: &str, pem: &str) -> Result<(), String> {
        self.write(&format!("{host}{PEM}"), pem)
    }

    pub(crate) fn remove(&self, host: &str) {
        let name = format!("{host}{PEM}");
        for path in [self.sealed_path(&name), self.path.join(name)] {
            // The file may not exist.
            let _ = fs::remove_file(path);
        }
    }

    /// Reads a file, if it exists. A clear one is newer than a sealed one, because sealing deletes it.
    pub(crate) fn read(&self, name: &str) -> Option<String> {
        text(&self.path.join(name)).ok().or_else(|| {
            let bytes = fs::read(self.sealed_path(name)).ok()?;
            let sealed = codec::decode_shared(&bytes, bytes.len()).ok()?;
            let clear = self.key.open(name.as_bytes(), &sealed).ok()?;
            Some(String::from_utf8_lossy(&clear).into_owned())
        })
    }

    /// Writes a file atomically, and seals it if it has a key. The error is a message for users.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<(), String> {
        let write = |path: &Path, bytes: &[u8]| {
            write_secret(path, bytes).map_err(|error| starling_api::text::report(&error))
        };
        let clear = self.path.join(name);
        if !is_private(name) {
            return write(&clear, text.as_bytes());
        }
        let sealed = Sealed::new(self.key.public(), name.as_bytes(), text.as_bytes());
        let sealed = sealed.map_err(|error| error.to_string())?;
        write(&self.sealed_path(name), &codec::encode(&sealed))?;
        match fs::remove_file(&clear) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("{}: {error}", clear.display()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::certificate::tests::pem;

    fn open(path: &Path, seed: u8) -> CertificateDir {
        CertificateDir::open(path.to_owned(), SealingKey::from_seed(&[seed; 32])).unwrap()
    }

    #[test]
    fn ordered_certificates_are_stored_privately() {
        let dir = tempfile::tempdir().unwrap();
        let stored = open(&dir.path().join("ingress"), 1);
        stored.store("a.b", &pem(&["a.b"], 2030)).unwrap();
        fs::write(dir.path().join("ingress/torn.pem.sealed"), "x").unwrap();
        let mode = |path: &str| {
            let meta = fs::metadata(dir.path().join(path)).unwrap();
            meta.permissions().mode() & 0o777
        };
        assert_eq!(
            (mode("ingress"), mode("ingress/a.b.pem.sealed")),
            (0o700, 0o600)
        );
        let known = stored.load();
        assert!(known.len() == 1 && known[0].0 == "a.b");
        stored.remove("a.b");
        assert!(stored.load().is_empty());
    }

    #[test]
    fn the_clear_keys_of_earlier_versions_are_sealed() {
        let (dir, certificate) = (tempfile::tempdir().unwrap(), pem(&["a.b"], 2030));
        let account = r#"{"key_pkcs8":"PRIVATE KEY"}"#;
        for (name, text) in [
            ("a.b.pem", &*certificate),
            ("c.d.new", &certificate),
            ("account-00.json", account),
            ("routes.json", "[]"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        for _ in 0..2 {
            let stored = open(dir.path(), 1);
            let names = ["a.b.pem.sealed", "account-00.json.sealed", "routes.json"];
            assert_eq!(stored.names(), names);
            for name in names {
                assert!(
                    !text(&dir.path().join(name))
                        .unwrap()
                        .contains("PRIVATE KEY")
                );
            }
            assert_eq!(stored.load()[0].1.pem, certificate);
            assert_eq!(stored.read("account-00.json").unwrap(), account);
        }
        assert!(open(dir.path(), 2).load().is_empty());
    }
}
