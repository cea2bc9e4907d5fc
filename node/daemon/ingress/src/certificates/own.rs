//! Reads the user's certificate directory. File names carry no meaning beyond their extension: a certificate belongs to
//! the private key with the same public key, wherever that is.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use starling_sorted::{SortedMap, SortedSet};
use x509_parser::parse_x509_certificate;

use super::{MAX, files, text};
use crate::certificate::Certificate;

/// Extensions of files with certificates or keys. The binary formats are listed so that they are reported.
const EXTENSIONS: [&str; 8] = ["cer", "cert", "crt", "der", "key", "p12", "pem", "pfx"];
/// Maximum depth of subdirectories.
const MAX_DEPTH: usize = 4;
/// Maximum number of directory entries.
const MAX_ENTRIES: usize = 4 * MAX;
/// Maximum number of problems in one report.
const MAX_REPORTED: usize = 5;
/// Directories in which certbot and lego keep replaced or revoked files, each after the sibling with the current ones.
const SUPERSEDED: [(&str, &str); 4] = [
    ("live", "archive"),
    ("live", "csr"),
    ("live", "keys"),
    ("certificates", "archives"),
];

/// The reason why a file or directory was skipped.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("{0}")]
    Unreadable(#[from] io::Error),
    #[error("no certificate or unencrypted private key in PEM format")]
    NotPem,
    #[error("unsupported private key; use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")]
    UnsupportedKey,
    #[error("no private key in the directory matches this certificate")]
    NoKey,
    #[error("{0}")]
    Invalid(String),
    #[error("more than {MAX_ENTRIES} files")]
    TooManyFiles,
}

/// The contents of the directory at one time.
#[derive(Debug, Default)]
pub(crate) struct OwnCertificates {
    certificates: SortedMap<PathBuf, Arc<Certificate>>,
    problems: SortedMap<PathBuf, Problem>,
}

/// Private keys by their public key, as a DER `SubjectPublicKeyInfo`.
type Keys = SortedMap<Vec<u8>, PrivateKeyDer<'static>>;
type Chain = Vec<CertificateDer<'static>>;

impl OwnCertificates {
    /// Reads a directory. A certificate in `previous` stays while its file has a problem, as it does in the middle of
    /// a renewal.
    pub(crate) fn read(dir: &Path, previous: &Self) -> Self {
        let (mut own, mut keys, mut chains) = (Self::default(), Keys::new(), Vec::new());
        for path in own.walk(dir) {
            match read_file(&path, &mut keys) {
                Ok(chain) => chains.push((path, chain)),
                Err(problem) => own.skip(path, problem),
            }
        }
        for (path, chain) in chains {
            match pair(chain, &keys) {
                Ok(found) => own.certificates.extend(found.map(|it| (path, it.into()))),
                Err(problem) => own.skip(path, problem),
            }
        }
        for (path, certificate) in &previous.certificates {
            if path.ancestors().any(|path| own.problems.contains_key(path)) {
                let entry = own.certificates.entry(path.clone());
                entry.or_insert_with(|| Arc::clone(certificate));
            }
        }
        own
    }

    pub(crate) fn certificates(&self) -> Vec<Arc<Certificate>> {
        self.certificates.values().take(MAX).cloned().collect()
    }

    /// One message about everything that was skipped, if there is a problem.
    pub(crate) fn report(&self, dir: &Path) -> Option<String> {
        if self.problems.is_empty() {
            let none = || format!("no certificate with a private key in {}", dir.display());
            return self.certificates.is_empty().then(none);
        }
        let lines = self.problems.iter().take(MAX_REPORTED);
        let lines = lines.map(|(path, problem)| format!("{} ({problem})", path.display()));
        let mut text = format!("skipped {}", lines.collect::<Vec<_>>().join(", "));
        if self.problems.len() > MAX_REPORTED {
            text += &format!(" and {} more", self.problems.len() - MAX_REPORTED);
        }
        Some(text)
    }

    fn skip(&mut self, path: PathBuf, problem: Problem) {
        self.problems.insert(path, problem);
    }

    /// The files that may hold certificates or keys. Symbolic links are followed.
    fn walk(&mut self, root: &Path) -> Vec<PathBuf> {
        let (mut found, mut visited, mut count) = (Vec::new(), SortedSet::new(), 0);
        let mut queue = VecDeque::from([(root.to_owned(), 0)]);
        while let Some((dir, depth)) = queue.pop_front() {
            if fs::canonicalize(&dir).is_ok_and(|real| !visited.insert(real)) {
                continue;
            }
            let entries = files(&dir).unwrap_or_else(|error| {
                self.skip(dir, error.into());
                Vec::new()
            });
            for path in entries {
                count += 1;
                if count > MAX_ENTRIES {
                    self.skip(root.to_owned(), Problem::TooManyFiles);
                    return found;
                }
                let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
                if !path.is_dir() {
                    found.extend(EXTENSIONS.iter().any(|it| extension == *it).then_some(path));
                } else if depth < MAX_DEPTH && is_current(&path) {
                    queue.push_back((path, depth + 1));
                }
            }
        }
        found
    }
}

/// Whether a subdirectory may hold current files. A Kubernetes volume keeps its versions in `..data` and similar
/// directories, and links to the current files from the top.
fn is_current(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let is_superseded =
        |(current, old): &(&str, &str)| name == *old && dir.with_file_name(current).is_dir();
    !name.starts_with("..") && !SUPERSEDED.iter().any(is_superseded)
}

/// Adds a file's private keys to `keys`, and returns its certificates.
fn read_file(path: &Path, keys: &mut Keys) -> Result<Chain, Problem> {
    let pem = text(path)?;
    let chain: Result<Chain, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let private: Result<Vec<_>, _> = PrivateKeyDer::pem_slice_iter(pem.as_bytes()).collect();
    let (Ok(chain), Ok(private)) = (chain, private) else {
        return Err(Problem::NotPem);
    };
    if chain.is_empty() && private.is_empty() {
        // certbot's Diffie-Hellman parameters, for example, are no mistake.
        let is_other = pem.contains("-----END ") && !pem.contains("PRIVATE KEY");
        return is_other.then_some(chain).ok_or(Problem::NotPem);
    }
    for key in private {
        let signer = ring::sign::any_supported_type(&key).map_err(|_| Problem::UnsupportedKey)?;
        let public = signer.public_key().ok_or(Problem::UnsupportedKey)?.to_vec();
        keys.insert(public, key);
    }
    Ok(chain)
}

/// Combines a chain with its key. `None` for an empty chain, and for the certificate of a CA.
fn pair(chain: Chain, keys: &Keys) -> Result<Option<Certificate>, Problem> {
    let Some(first) = chain.first() else {
        return Ok(None);
    };
    let (_, parsed) = parse_x509_certificate(first).map_err(|_| Problem::NotPem)?;
    // `openssl req -x509` marks a self-signed server certificate as a CA too.
    let has_names = matches!(parsed.subject_alternative_name(), Ok(Some(_)));
    let is_authority = parsed.is_ca() && !has_names;
    match keys
        .get(parsed.public_key().raw)
        .map(PrivateKeyDer::clone_key)
    {
        Some(key) => Certificate::new(chain, key)
            .map(Some)
            .map_err(Problem::Invalid),
        None if is_authority => Ok(None),
        None => Err(Problem::NoKey),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::symlink;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use tempfile::TempDir;

    use super::*;
    use crate::certificate::tests::pem;
    use crate::certificates::Certificates;

    /// A key and a certificate for `a.b`.
    fn issue(year: i32) -> (String, String) {
        let mut key = pem(&["a.b"], year);
        let certificate = key.split_off(key.find("-----BEGIN CERTIFICATE").unwrap());
        (key, certificate)
    }

    fn authority() -> String {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().pem()
    }

    /// A directory with these files. A text that starts with `>` is the target of a link.
    fn directory(files: &[(&str, &str)]) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match text.strip_prefix('>') {
                Some(target) => symlink(target, path).unwrap(),
                None => fs::write(path, text).unwrap(),
            }
        }
        dir
    }

    fn read(dir: &Path) -> OwnCertificates {
        OwnCertificates::read(dir, &OwnCertificates::default())
    }

    /// The expiry and the chain length of the certificate that is served.
    fn served(own: &OwnCertificates) -> Option<(u64, usize)> {
        let all = Certificates::default();
        all.set_own(own.certificates());
        all.find("a.b").map(|it| (it.validity.1, it.key.cert.len()))
    }

    const YEAR_2100: u64 = 4_102_444_800;

    #[test]
    fn the_layouts_of_common_tools_yield_the_current_full_chain() {
        let ((key, leaf), (old_key, revoked), ca) = (issue(2100), issue(2101), authority());
        let (full, old) = (leaf.clone() + &ca, old_key.clone() + &revoked);
        let one_file = full.clone() + &key;
        let layouts: [&[(&str, &str)]; 6] = [
            &[
                ("archive/a.b/cert1.pem", &revoked),
                ("archive/a.b/privkey1.pem", &old_key),
                ("archive/a.b/cert2.pem", &leaf),
                ("archive/a.b/fullchain2.pem", &full),
                ("archive/a.b/privkey2.pem", &key),
                ("live/a.b/cert.pem", ">../../archive/a.b/cert2.pem"),
                (
                    "live/a.b/fullchain.pem",
                    ">../../archive/a.b/fullchain2.pem",
                ),
                ("live/a.b/privkey.pem", ">../../archive/a.b/privkey2.pem"),
                ("live/README", "x"),
            ],
            &[
                ("accounts/ca/me/keys/me.key", &old_key),
                ("archives/1.a.b.pem", &old),
                ("certificates/a.b.crt", &full),
                ("certificates/a.b.issuer.crt", &ca),
                ("certificates/a.b.key", &key),
            ],
            &[
                ("a.b_ecc/a.b.cer", &leaf),
                ("a.b_ecc/a.b.key", &key),
                ("a.b_ecc/ca.cer", &ca),
                ("a.b_ecc/fullchain.cer", &full),
                ("a.b_ecc/z.cer", &leaf),
            ],
            &[
                ("a.b+1.pem", &full),
                ("a.b+1-key.pem", &key),
                ("loop", ">."),
            ],
            &[
                ("..1/tls.pem", &old),
                ("..2/tls.crt", &full),
                ("..2/tls.key", &key),
                ("..data", ">..2"),
                ("tls.crt", ">..data/tls.crt"),
                ("tls.key", ">..data/tls.key"),
            ],
            &[("a.pem", &one_file), ("b.pem", &pem(&["a.b"], 2099))],
        ];
        for files in layouts {
            let dir = directory(files);
            let own = read(dir.path());
            assert_eq!(own.report(dir.path()), None);
            assert_eq!(served(&own), Some((YEAR_2100, 2)), "{}", files[0].0);
        }
    }

    #[test]
    fn unusable_files_are_reported_together_and_block_nothing() {
        let dir = directory(&[
            ("a.pem", &pem(&["a.b"], 2100)),
            ("dangling.crt", ">nowhere"),
            ("lonely.crt", &issue(2101).1),
            ("notes.pem", "x"),
        ]);
        let fifo = rustix::fs::FileType::Fifo;
        let path = dir.path().join("pipe.key");
        rustix::fs::mknodat(rustix::fs::CWD, path, fifo, 0o600.into(), 0).unwrap();
        let own = read(dir.path());
        assert_eq!(served(&own), Some((YEAR_2100, 1)));
        let report = own.report(dir.path()).unwrap();
        for part in ["dangling.crt", "lonely.crt (no private", "notes", "pipe"] {
            assert!(report.contains(part), "{report}");
        }
        let missing = dir.path().join("missing");
        assert!(read(&missing).report(&missing).unwrap().contains("missing"));
    }

    #[test]
    fn a_certificate_stays_until_both_files_are_renewed() {
        let ((key, leaf), (new_key, new_leaf)) = (issue(2100), issue(2101));
        let dir = directory(&[("a.crt", &leaf), ("a.key", &key)]);
        let first = read(dir.path());
        fs::write(dir.path().join("a.key"), new_key).unwrap();
        let second = OwnCertificates::read(dir.path(), &first);
        assert_eq!(served(&second), served(&first));
        fs::write(dir.path().join("a.crt"), new_leaf).unwrap();
        let third = OwnCertificates::read(dir.path(), &second);
        assert!(served(&third) > served(&first));
        fs::remove_file(dir.path().join("a.crt")).unwrap();
        assert_eq!(served(&OwnCertificates::read(dir.path(), &third)), None);
    }
}
