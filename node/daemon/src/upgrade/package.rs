//! Fetches, unpacks and checks the package of an upgrade.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::Access;
use semver::Version;
use starling_backend::Cluster;
use starling_driver::reload;
use starling_engine::{Engine, RestoreError};
use starling_wire::trust::{EntryHash, Package, Upgrade};
use tokio::process::Command;

/// Maximum time to unpack a package, or for the new program to read the state.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of attempts to copy the state between two of its writes.
const COPY_ATTEMPTS: usize = 10;

#[derive(Debug)]
pub(super) enum Obstacle {
    /// It does not depend on the package, so the other nodes continue.
    Passing(String),
    Broken(String),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self::Passing(format!("cannot store the package: {error}"))
    }
}

/// A package for this node.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    package: Package,
    /// Whether dpkg has installed this program.
    uses_dpkg: bool,
}

/// An unpacked package that has passed the checks.
#[derive(Debug)]
pub(super) struct Staged {
    /// The directory with the files `package` and `root`.
    pub(super) dir: PathBuf,
    pub(super) uses_dpkg: bool,
    /// Whether its program is the installed one.
    pub(super) is_installed: bool,
}

/// Returns a program's output. The error has the beginning of its error output.
async fn run(program: impl AsRef<OsStr>, args: &[&OsStr]) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(PROGRAM_TIMEOUT, command.output()).await;
    let output = output
        .map_err(|_| "timed out".to_owned())?
        .map_err(|error| error.to_string())?;
    let error = String::from_utf8_lossy(&output.stderr);
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!(
            "{:.300} ({})",
            Vec::from_iter(error.split_whitespace()).join(" "),
            output.status
        )),
    }
}

/// The error is the reason why this node does not take part.
pub(super) async fn choose(upgrade: &Upgrade) -> Result<Choice, String> {
    let installed = reload::installed_program().map_err(|error| error.to_string())?;
    let versions = [env!("CARGO_PKG_VERSION"), &upgrade.version].map(|it| Version::parse(it).ok());
    if versions[0] > versions[1] {
        return Err("the node has a later version".to_owned());
    }
    if std::process::id() == 1 || !Path::new("/bin/sh").exists() {
        return Err("the daemon runs in a container; replace its image".to_owned());
    }
    if installed
        .parent()
        .is_none_or(|it| rustix::fs::access(it, Access::WRITE_OK).is_err())
    {
        return Err(format!(
            "the daemon may not replace {}; install the package on the node",
            installed.display()
        ));
    }
    let uses_dpkg = run("dpkg-query", &["--search".as_ref(), installed.as_ref()])
        .await
        .is_ok();
    let has_dpkg = run("dpkg-deb", &["--version".as_ref()]).await.is_ok();
    let arch = std::env::consts::ARCH;
    let suitable = upgrade
        .packages
        .iter()
        .filter(|it| it.arch == arch && if it.is_deb { has_dpkg } else { !uses_dpkg });
    let package = suitable.min_by_key(|it| it.is_deb).cloned();
    let kind = if uses_dpkg { ".deb" } else { ".tar.gz" };
    package
        .map(|package| Choice { package, uses_dpkg })
        .ok_or_else(|| format!("the upgrade has no {kind} package for {arch}"))
}

/// Deletes the unpacked packages of which no program runs. A runner can outlive the daemon that started it.
pub(super) fn remove_unused(dir: &Path) {
    let entries = |dir: &Path| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path())
    };
    let unpacked = Vec::from_iter(
        entries(dir)
            .filter_map(|it| it.canonicalize().ok())
            .filter(|it| it.is_dir()),
    );
    for path in unpacked {
        let mut programs =
            entries(Path::new("/proc")).filter_map(|it| fs::read_link(it.join("exe")).ok());
        if !programs.any(|it| it.starts_with(&path)) {
            // The next start tries again.
            let _ = fs::remove_dir_all(path);
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    starling_spawn::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}

fn are_equal(one: &Path, other: &Path) -> io::Result<bool> {
    let mut files = [fs::File::open(one)?, fs::File::open(other)?];
    loop {
        let mut parts = [Vec::new(), Vec::new()];
        for (file, part) in files.iter_mut().zip(&mut parts) {
            file.take(1 << 20).read_to_end(part)?;
        }
        if parts[0] != parts[1] || parts[0].is_empty() {
            return Ok(parts[0] == parts[1]);
        }
    }
}

impl Staged {
    pub(super) fn program(&self) -> PathBuf {
        self.dir.join("root/usr/bin/starling")
    }

    pub(super) async fn prepare(
        cluster: &Cluster,
        dir: &Path,
        id: EntryHash,
        choice: &Choice,
        version: &str,
    ) -> Result<Self, Obstacle> {
        let (
            store,
            Package {
                content, is_deb, ..
            },
        ) = (cluster.contents.store().clone(), choice.package.clone());
        let _hold = store.hold(content);
        let fetched = cluster.contents.fetch_declared(content).await;
        fetched.map_err(|error| Obstacle::Passing(format!("cannot fetch the package: {error}")))?;
        remove_unused(dir);
        let mut staged = Self {
            dir: dir.join(format!("{:.8}", id.to_string())),
            uses_dpkg: choice.uses_dpkg,
            is_installed: false,
        };
        let (file, root, program) = (
            staged.dir.join("package"),
            staged.dir.join("root"),
            staged.program(),
        );
        fs::create_dir_all(&root)?;
        let mut written = fs::File::create(&file)?;
        // The store verifies each chunk against the hash that the admin has signed.
        blocking(move || {
            let list = store.list(content).ok_or(io::ErrorKind::NotFound)?;
            list.chunks.iter().try_for_each(|it| {
                written.write_all(&store.get(it.hash).map_err(io::Error::other)?)
            })
        })
        .await?;
        let unpacked = match is_deb {
            true => {
                run(
                    "dpkg-deb",
                    &["--extract".as_ref(), file.as_ref(), root.as_ref()],
                )
                .await
            }
            false => {
                run(
                    "tar",
                    &[
                        "--strip-components=1".as_ref(),
                        "-xzf".as_ref(),
                        file.as_ref(),
                        "-C".as_ref(),
                        root.as_ref(),
                    ],
                )
                .await
            }
        };
        let broken =
            |step: &'static str| move |error: String| Obstacle::Broken(format!("{step}: {error}"));
        unpacked.map_err(broken("cannot unpack the package"))?;
        let shown = run(&program, &["--version".as_ref()])
            .await
            .map_err(broken("the new program does not start"))?;
        if shown.trim() != format!("starling {version}") {
            return Err(Obstacle::Broken(format!(
                "the package of version {version} contains `{:.60}`",
                shown.trim()
            )));
        }
        let (new, installed) = (program.clone(), reload::installed_program()?);
        // The running program differs from the installed one after an installation without a reload.
        staged.is_installed = blocking(move || are_equal(&new, installed)).await?
            && Path::new("/proc/self/exe").canonicalize().is_ok();
        reload::check(&program)
            .await
            .map_err(|it| broken("the new program refuses the configuration")(it.to_string()))?;
        let (state, copy) = (
            cluster.data_dir.join(starling_store::FILE),
            tempfile::NamedTempFile::new_in(&staged.dir)?,
        );
        let path = copy.path().to_owned();
        blocking(move || copy_state(&state, &path)).await?;
        run(&program, &["check-state".as_ref(), copy.path().as_ref()])
            .await
            .map_err(broken(
                "the new program cannot read a copy of the node's data",
            ))?;
        Ok(staged)
    }
}

/// Copies the state while the daemon writes it, until this version can read the copy.
fn copy_state(state: &Path, copy: &Path) -> io::Result<()> {
    let attempt = || {
        fs::copy(state, copy)?;
        let saved = super::open_state(copy).map_err(|error| io::Error::other(error.to_string()))?;
        match Engine::can_restore(&saved) {
            Err(RestoreError::Unreadable(error)) => Err(io::Error::other(error)),
            // The new program judges the members.
            Ok(()) | Err(RestoreError::Outdated(_)) => Ok(()),
        }
    };
    (1..COPY_ATTEMPTS).fold(attempt(), |result, _| result.or_else(|_| attempt()))
}
