//! The node key, the cluster secret and the lock of a data directory. Secret files have mode 0600.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rand::TryRng;
use rand::rngs::SysRng;
use starling_exec::PASSABLE;
use starling_net::ClusterSecret;
use starling_store::Lock;

/// The node's key: the 32-byte seed of an Ed25519 key.
pub const NODE_KEY: &str = "node.key";
/// The cluster's secret, 32 bytes.
pub const CLUSTER_KEY: &str = "cluster.key";
/// A copy of the membership log.
pub const MEMBERS: &str = "cluster.members";
/// The join token, until the node has been admitted or refused.
const JOIN_TOKEN: &str = "join.token";
/// Marks a directory whose tasks are isolated from the daemon: they start with a clean environment, and as another user
/// if the daemon is root. Directories created by 0.1.0 lack it.
const ISOLATED: &str = "isolated";
/// Subdirectories that only the daemon's user may access.
const PRIVATE_DIRS: [&str; 2] = ["content", "results"];

/// An error in opening or using a data directory.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{}: {doing}", path.display())]
    Io {
        path: PathBuf,
        doing: &'static str,
        #[source]
        source: io::Error,
    },
    #[error(
        "{}: the data directory is on a read-only file system; check for a failing disk and remount it \
         read-write, or choose another --data-dir",
        path.display()
    )]
    ReadOnly { path: PathBuf },
    #[error(
        "{}: another daemon is using this data directory; stop it, or choose another --data-dir", path.display()
    )]
    InUse { path: PathBuf },
    #[error(
        "{}: the key is not 32 bytes long; restore it from a backup, or delete it to give the node a new \
         identity (the node retains the jobs that only it owns, and other owners take over the rest)", path.display()
    )]
    BadKey { path: PathBuf },
    #[error(
        "{}: a shared temporary directory cannot be the data directory; choose a dedicated one with --data-dir",
        path.display()
    )]
    Shared { path: PathBuf },
    #[error("cannot get random numbers from the operating system")]
    NoRandomness,
}

fn io_error(path: &Path, doing: &'static str) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_owned();
    move |source| match source.kind() {
        io::ErrorKind::ReadOnlyFilesystem => IdentityError::ReadOnly { path },
        _ => IdentityError::Io {
            path,
            doing,
            source,
        },
    }
}

/// The contents of a key file.
#[derive(Debug, PartialEq, Eq)]
pub enum Key {
    Whole([u8; 32]),
    /// The file is not 32 bytes long.
    Damaged,
    /// The file does not exist.
    Missing,
}

/// A data directory, locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Lock,
}

impl DataDir {
    /// Creates the directory if necessary, and locks it.
    pub fn open(path: &Path) -> Result<Self, IdentityError> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(io_error(path, "cannot create the data directory"))?;
        let path = path
            .canonicalize()
            .map_err(io_error(path, "cannot access the data directory"))?;
        let shared = [
            std::env::temp_dir(),
            "/tmp".into(),
            "/var/tmp".into(),
            "/dev/shm".into(),
        ];
        if shared.contains(&path) {
            return Err(IdentityError::Shared { path });
        }
        let lock_path = path.join("lock");
        let lock = Lock::take(&lock_path)
            .map_err(io_error(&lock_path, "cannot create or acquire the lock"))?;
        let Some(lock) = lock else {
            return Err(IdentityError::InUse { path });
        };
        let data = Self { path, _lock: lock };
        if !data.was_used() {
            let marker = data.path.join(ISOLATED);
            File::create(&marker).map_err(io_error(&marker, "cannot create the file"))?;
        }
        for name in PRIVATE_DIRS {
            let dir = data.path.join(name);
            fs::DirBuilder::new()
                .recursive(true)
                .create(&dir)
                .map_err(io_error(&dir, "cannot create the directory"))?;
        }
        data.close()?;
        Ok(data)
    }

    /// Whether a daemon has used this directory before.
    fn was_used(&self) -> bool {
        let files = [NODE_KEY, CLUSTER_KEY, MEMBERS, starling_store::FILE];
        files.iter().any(|name| self.path.join(name).exists())
    }

    /// Whether tasks are isolated from the daemon.
    pub fn isolates(&self) -> bool {
        self.path.join(ISOLATED).exists()
    }

    /// Denies other users access to the contents. If a root daemon runs tasks as other users, they may traverse the
    /// directory.
    pub fn close(&self) -> Result<(), IdentityError> {
        let passable = self.isolates() && rustix::process::geteuid().is_root();
        let mode = if passable { PASSABLE } else { 0o700 };
        set_mode(&self.path, mode)?;
        for name in PRIVATE_DIRS {
            set_mode(&self.path.join(name), 0o700)?;
        }
        let state = self.path.join(starling_store::FILE);
        if state.exists() {
            set_mode(&state, 0o600)?;
        }
        Ok(())
    }

    /// The token that `starling join` saved for this start.
    pub fn join_token(&self) -> Option<String> {
        fs::read_to_string(self.path.join(JOIN_TOKEN)).ok()
    }

    /// Deletes the join token after it was used or rejected.
    pub fn forget_join_token(&self) {
        // The file may not exist.
        let _ = fs::remove_file(self.path.join(JOIN_TOKEN));
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The seed of the node's key, and whether this call generated it.
    pub fn node_key(&self) -> Result<([u8; 32], bool), IdentityError> {
        let path = self.path.join(NODE_KEY);
        match read_key(&path)? {
            Key::Whole(key) => return Ok((key, false)),
            Key::Damaged => return Err(IdentityError::BadKey { path }),
            Key::Missing => {}
        }
        let mut key = [0; 32];
        SysRng
            .try_fill_bytes(&mut key)
            .map_err(|_| IdentityError::NoRandomness)?;
        write_key(&path, &key)?;
        Ok((key, true))
    }

    /// The secret of the cluster this node belongs to, if it belongs to one.
    pub fn cluster(&self) -> Result<Key, IdentityError> {
        read_key(&self.path.join(CLUSTER_KEY))
    }

    /// Stores the secret of the cluster that this node joins.
    pub fn set_cluster(&self, secret: &ClusterSecret) -> Result<(), IdentityError> {
        write_key(&self.path.join(CLUSTER_KEY), secret.as_bytes())
    }

    /// Deletes a file of the directory, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), IdentityError> {
        remove_file(&self.path.join(name))
    }
}

/// Deletes a file, if it exists.
pub fn remove_file(path: &Path) -> Result<(), IdentityError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error(path, "cannot remove the file")),
    }
}

/// Saves a join token for the daemon's next start. Creates the data directory if necessary.
pub fn leave_token(dir: &Path, token: &str) -> Result<(), IdentityError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(io_error(dir, "cannot create the data directory"))?;
    write_secret(&dir.join(JOIN_TOKEN), token.as_bytes())
}

/// Sets the permissions of a file or directory to exactly `mode`.
fn set_mode(path: &Path, mode: u32) -> Result<(), IdentityError> {
    let meta = fs::metadata(path).map_err(io_error(path, "cannot read its metadata"))?;
    let before = meta.permissions().mode() & 0o777;
    if before == mode {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(io_error(path, "cannot revoke other users' permissions"))
}

fn read_key(path: &Path) -> Result<Key, IdentityError> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Key::Missing),
        Err(error) => return Err(io_error(path, "cannot read the key")(error)),
    };
    let mode = file.metadata().map_or(0, |meta| meta.permissions().mode());
    if mode & 0o077 != 0 {
        tracing::warn!(path = %path.display(), "secret file is accessible to other users; setting mode 0600");
        file.set_permissions(fs::Permissions::from_mode(0o600))
            .map_err(io_error(path, "cannot set mode 0600"))?;
    }
    let mut bytes = Vec::new();
    (&mut file)
        .take(33)
        .read_to_end(&mut bytes)
        .map_err(io_error(path, "cannot read the key"))?;
    Ok(<[u8; 32]>::try_from(bytes).map_or(Key::Damaged, Key::Whole))
}

fn write_key(path: &Path, key: &[u8; 32]) -> Result<(), IdentityError> {
    write_secret(path, key)
}

/// Writes a secret atomically, so that a crash leaves no partial file.
pub fn write_secret(path: &Path, secret: &[u8]) -> Result<(), IdentityError> {
    starling_replace::replace_private(path, secret)
        .map_err(io_error(path, "cannot write the secret"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_generated_once_with_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let (key, new) = data.node_key().unwrap();
        assert!(new);
        assert_eq!(data.node_key().unwrap(), (key, false));
        let mode = fs::metadata(dir.path().join(NODE_KEY))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(data.cluster().unwrap(), Key::Missing);
        data.set_cluster(&ClusterSecret::from_bytes([3; 32]))
            .unwrap();
        assert_eq!(data.cluster().unwrap(), Key::Whole([3; 32]));
    }

    #[test]
    fn permissions_are_restricted_and_a_shared_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let set = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let state = dir.path().join(starling_store::FILE);
        fs::write(&state, "x").unwrap();
        set(&state, 0o644);
        set(dir.path(), 0o755);
        let data = DataDir::open(dir.path()).unwrap();
        // The directory predates task isolation.
        assert!(!data.isolates());
        assert_eq!((mode(dir.path()), mode(&state)), (0o700, 0o600));
        drop(data);
        let error = DataDir::open(&std::env::temp_dir())
            .unwrap_err()
            .to_string();
        assert!(error.contains("--data-dir"), "{error}");
        let fresh = tempfile::tempdir().unwrap();
        let data = DataDir::open(fresh.path()).unwrap();
        assert!(data.isolates());
        leave_token(fresh.path(), "starling1").unwrap();
        assert_eq!(mode(&fresh.path().join(JOIN_TOKEN)), 0o600);
        assert_eq!(data.join_token().as_deref(), Some("starling1"));
        data.forget_join_token();
        assert_eq!(data.join_token(), None);
    }

    #[test]
    fn a_second_daemon_and_a_damaged_key_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        let second = DataDir::open(dir.path()).unwrap_err();
        assert!(second.to_string().contains("another daemon"), "{second}");
        fs::write(dir.path().join(NODE_KEY), b"short").unwrap();
        let error = first.node_key().unwrap_err();
        assert!(error.to_string().contains("32 bytes"), "{error}");
    }
}
