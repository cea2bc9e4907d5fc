//! The calls of the program restic.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde::Deserialize;
use starling_local::programs::{Group, tail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::BackupError;
use crate::key::Access;
use crate::manifest::{self, Archive, Manifest};
use crate::retention::{self, Part, Snapshot};

/// The tag of all snapshots that retention may delete.
const TAG: &str = "starling";
/// Maximum time without data, and for a short command. restic retries a request for 15 minutes.
const STALL_TIMEOUT: Duration = Duration::from_mins(30);
/// Maximum time for a command that reads or rewrites much of the repository.
const LONG_TIMEOUT: Duration = Duration::from_hours(7 * 24);
/// Maximum size of a manifest or a list of snapshots, in bytes.
const MAX_OUTPUT: usize = 256 << 20;
/// Maximum length of restic's message in an error, in characters.
const MAX_MESSAGE: usize = 400;
/// Maximum size of one read, in bytes.
const PIECE: usize = 256 << 10;
/// The daemon's variables that restic gets.
const INHERITED: &str = "PATH HOME SSH_AUTH_SOCK SSL_CERT_FILE SSL_CERT_DIR http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY";

pub fn is_installed() -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|it| it.join("restic").is_file())
}

pub struct Repository {
    pub access: Access,
    /// Names this node in snapshots.
    pub host: String,
    /// The directory for restic's cache and temporary files. Without it, restic only reads, and takes no lock.
    pub work_dir: Option<PathBuf>,
    /// The cluster's time at an instant, in milliseconds since 1970. restic would use the clock of its machine.
    pub date_ms: (Instant, u64),
}

/// A running restic. Dropping it kills restic and its ssh.
struct Process {
    group: Group,
    messages: JoinHandle<String>,
    credentials: Vec<String>,
}

/// With `--json`, restic 0.18 and later print the error that ends them in this form.
#[derive(serde::Deserialize)]
struct ExitError {
    message: String,
}

/// The error that restic's messages describe.
fn failure(messages: &str, credentials: &[String]) -> BackupError {
    let decode = |line: &str| {
        serde_json::from_slice(line.as_bytes())
            .map_or_else(|_| line.to_owned(), |error: ExitError| error.message)
    };
    let messages = Vec::from_iter(messages.lines().map(decode)).join("\n");
    if messages.contains("wrong password or no key found") {
        return BackupError::WrongKey;
    }
    if messages.contains("repository is already locked") {
        return BackupError::Locked;
    }
    // A stack trace may follow the cause, and ssh's message precedes it.
    let lines = messages
        .lines()
        .filter(|it| !it.starts_with('\t') && it.contains(' ') && !it.contains("retrying after"));
    let mut text =
        Vec::from_iter(lines.map(|it| it.trim_start_matches("Fatal: ")).take(3)).join("; ");
    for value in credentials.iter().filter(|it| it.len() >= 8) {
        text = text.replace(value, "[hidden]");
    }
    let mut text = String::from_iter(text.chars().take(MAX_MESSAGE));
    // ssh has exited before the SFTP session began. restic does not always pass on its message.
    if messages.contains("unable to start the sftp session") {
        text += "; the daemon's user must be able to log in without a question: run `sudo ssh USER@HOST` on this node, \
                 accept the host key, and install a key without a passphrase";
    }
    if messages.contains("\"ssh\": executable file not found") {
        text += "; install an SSH client on this node, such as the package openssh-client";
    }
    match text.is_empty() {
        true => BackupError::Killed,
        false => BackupError::Restic(starling_api::text::plain(&text)),
    }
}

/// restic has no exit code for a lock that it cannot write or refresh.
fn is_about_lock(cause: &str) -> bool {
    cause
        .split(|it: char| !it.is_ascii_alphabetic())
        .any(|it| it == "lock")
}

impl Process {
    /// The next part of the output, or `None` after a successful exit.
    async fn next(&mut self, limit: Duration) -> Result<Option<Vec<u8>>, BackupError> {
        let next = async {
            let mut piece = Vec::with_capacity(PIECE);
            if let Some(output) = &mut self.group.0.stdout
                && output.read_buf(&mut piece).await? > 0
            {
                return Ok(Some(piece));
            }
            match self.group.0.wait().await?.success() {
                true => Ok(None),
                false => Err(failure(
                    &(&mut self.messages).await.unwrap_or_default(),
                    &self.credentials,
                )),
            }
        };
        timeout(limit, next)
            .await
            .map_err(|_| BackupError::Stalled)?
    }

    async fn output(mut self, limit: Duration) -> Result<Vec<u8>, BackupError> {
        let mut all = Vec::new();
        while let Some(piece) = self.next(limit).await? {
            all.extend(piece);
            if all.len() > MAX_OUTPUT {
                return Err(BackupError::Restic("its output exceeds 256 MiB".to_owned()));
            }
        }
        Ok(all)
    }
}

/// A snapshot that is being written. Dropping it stores none.
pub struct Upload {
    /// It is dropped first, because restic takes the end of its input for success.
    process: Process,
    input: ChildStdin,
    hasher: blake3::Hasher,
    file: String,
}

impl Upload {
    pub async fn write(mut self, bytes: &[u8]) -> Result<Self, BackupError> {
        self.hasher.update(bytes);
        match timeout(STALL_TIMEOUT, self.input.write_all(bytes)).await {
            Ok(Ok(())) => Ok(self),
            Ok(Err(error)) => Err(self
                .process
                .output(STALL_TIMEOUT)
                .await
                .err()
                .unwrap_or_else(|| error.into())),
            Err(_) => Err(BackupError::Stalled),
        }
    }

    /// The ID of the result may be abbreviated.
    pub async fn finish(self) -> Result<Archive, BackupError> {
        #[derive(Deserialize)]
        struct Summary {
            snapshot_id: String,
        }
        drop(self.input);
        let output = self.process.output(STALL_TIMEOUT).await?;
        let summary = output
            .rsplit(|it| *it == b'\n')
            .find_map(|it| serde_json::from_slice::<Summary>(it).ok());
        let summary = summary
            .filter(|it| !it.snapshot_id.is_empty())
            .ok_or_else(|| BackupError::Restic("it reported no snapshot".to_owned()))?;
        Ok(Archive {
            file: self.file,
            snapshot: summary.snapshot_id,
            size: self.hasher.count(),
            blake3: self.hasher.finalize().to_hex().to_string(),
        })
    }
}

/// An archive that is being read.
pub struct Download {
    process: Process,
    hasher: blake3::Hasher,
    archive: Archive,
}

impl Download {
    /// The next piece. `None` confirms the archive's length and hash.
    pub async fn read(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let piece = self
            .process
            .next(STALL_TIMEOUT)
            .await
            .map_err(|error| match error {
                BackupError::Restic(cause) => {
                    BackupError::Restic(format!("cannot read {}: {cause}", self.archive.file))
                }
                other => other,
            })?;
        self.hasher.update(piece.as_deref().unwrap_or_default());
        if self.hasher.count() > self.archive.size
            || piece.is_none() && *self.hasher.finalize().to_hex() != *self.archive.blake3
        {
            return Err(BackupError::Damaged(format!(
                "{} differs from its manifest",
                self.archive.file
            )));
        }
        Ok(piece)
    }
}

impl Repository {
    fn start(&self, arguments: &[&str], input: Stdio) -> Result<Process, BackupError> {
        let mut command = Command::new("restic");
        let inherited = INHERITED
            .split(' ')
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        command
            .env_clear()
            .envs(inherited)
            .envs(self.access.environment())
            .env("TZ", "UTC")
            .arg("--quiet")
            .args(arguments);
        match &self.work_dir {
            Some(dir) => command
                .env("RESTIC_CACHE_DIR", dir.join("cache"))
                .env("TMPDIR", dir),
            None => command.args(["--no-cache", "--no-lock"]),
        };
        command
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => BackupError::NoRestic,
            _ => error.into(),
        })?;
        Ok(Process {
            messages: starling_spawn::spawn(tail(child.stderr.take())),
            group: Group(child),
            credentials: self.access.variables.values().cloned().collect(),
        })
    }

    async fn run(&self, arguments: &[&str], limit: Duration) -> Result<Vec<u8>, BackupError> {
        self.start(arguments, Stdio::null())?.output(limit).await
    }

    pub async fn create(&self) -> Result<(), BackupError> {
        self.run(&["init"], STALL_TIMEOUT).await.map(drop)
    }

    /// Removes the locks of processes that have died.
    pub async fn unlock(&self) -> Result<(), BackupError> {
        self.run(&["unlock"], STALL_TIMEOUT).await.map(drop)
    }

    /// The snapshots of Starling. The manifest of the latest backup is last.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, BackupError> {
        #[derive(Deserialize)]
        struct Listed {
            id: String,
            time: String,
            hostname: String,
            tags: Vec<String>,
        }
        let mut process = self.start(&["snapshots", "--json", "--tag", TAG], Stdio::null())?;
        let messages = std::mem::replace(
            &mut process.messages,
            starling_spawn::spawn(async { String::new() }),
        );
        let (output, credentials) = (
            process.output(STALL_TIMEOUT).await,
            Vec::from_iter(self.access.variables.values().cloned()),
        );
        let messages = timeout(STALL_TIMEOUT, messages)
            .await
            .map_err(|_| BackupError::Stalled)?
            .unwrap_or_default();
        // restic skips a snapshot that it cannot read, and succeeds. It may be a manifest.
        if matches!(output, Err(BackupError::Restic(_) | BackupError::Killed))
            || messages.contains("load snapshot")
        {
            return Err(failure(&messages, &credentials));
        }
        let listed: Option<Vec<Listed>> =
            serde_json::from_slice(&output?).map_err(io::Error::from)?;
        let all = listed.into_iter().flatten().filter_map(|it| {
            let part = Part::ALL
                .into_iter()
                .find(|part| it.tags.iter().any(|tag| tag == part.tag()))?;
            let at_ms = it
                .time
                .parse::<jiff::Timestamp>()
                .ok()?
                .as_millisecond()
                .try_into()
                .ok()?;
            let run = it
                .tags
                .iter()
                .find_map(|tag| tag.strip_prefix("run="))?
                .to_owned();
            let mut numbers = it.tags.iter().filter_map(|tag| tag.strip_prefix("number="));
            Some(Snapshot {
                number: numbers.find_map(|text| text.parse().ok()).unwrap_or(0),
                id: it.id,
                at_ms,
                host: it.hostname,
                part,
                run,
            })
        });
        let mut all = Vec::from_iter(all);
        retention::sort(&mut all);
        Ok(all)
    }

    /// Begins the start marker or an archive of a run.
    pub fn upload(&self, run: &str, part: Part, file: &str) -> Result<Upload, BackupError> {
        self.upload_with(&format!("{},run={run}", part.tag()), file)
    }

    /// Stores the manifest that makes a run a backup. See [`Snapshot::number`].
    pub async fn commit(&self, manifest: &Manifest, number: u64) -> Result<(), BackupError> {
        let tags = format!(
            "{},run={},number={number}",
            Part::Manifest.tag(),
            manifest.id
        );
        let upload = self.upload_with(&tags, manifest::FILE)?;
        upload.write(&manifest.to_bytes()?).await?.finish().await?;
        Ok(())
    }

    fn upload_with(&self, tags: &str, file: &str) -> Result<Upload, BackupError> {
        let (instant, date_ms) = self.date_ms;
        let now = jiff::Timestamp::from_millisecond(date_ms.cast_signed())
            .and_then(|date| date.checked_add(instant.elapsed()))
            .map_err(io::Error::other)?;
        let mut process = self.start(
            &[
                "backup",
                "--json",
                "--stdin",
                &format!("--stdin-filename={file}"),
                &format!("--tag={TAG},{tags}"),
                &format!("--time={}", now.strftime("%F %T%.3f")),
                "--host",
                &self.host,
            ],
            Stdio::piped(),
        )?;
        let input = process
            .group
            .0
            .stdin
            .take()
            .ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(Upload {
            process,
            input,
            hasher: blake3::Hasher::new(),
            file: file.to_owned(),
        })
    }

    fn dump(&self, snapshot: &str, file: &str) -> Result<Process, BackupError> {
        if snapshot.is_empty() || !snapshot.bytes().all(|it| it.is_ascii_hexdigit()) {
            return Err(BackupError::Damaged(
                "a snapshot's ID is invalid".to_owned(),
            ));
        }
        self.start(&["dump", snapshot, &format!("/{file}")], Stdio::null())
    }

    pub fn download(&self, archive: &Archive) -> Result<Download, BackupError> {
        Ok(Download {
            process: self.dump(&archive.snapshot, &archive.file)?,
            hasher: blake3::Hasher::new(),
            archive: archive.clone(),
        })
    }

    /// `None` if the manifest is a fragment. restic stores one if the daemon dies while it writes.
    pub async fn manifest(&self, snapshot: &str) -> Result<Option<Manifest>, BackupError> {
        let bytes = self
            .dump(snapshot, manifest::FILE)?
            .output(STALL_TIMEOUT)
            .await?;
        match serde_json::from_slice::<serde::de::IgnoredAny>(&bytes) {
            Err(error) if error.is_eof() => Ok(None),
            _ => Manifest::read(&bytes).map(Some),
        }
    }

    /// Checks the structure, and reads the part `(n, of)` of the data.
    pub async fn check(&self, (part, parts): (u64, u64)) -> Result<(), BackupError> {
        let checked = self
            .run(
                &["check", &format!("--read-data-subset={part}/{parts}")],
                LONG_TIMEOUT,
            )
            .await;
        match checked {
            // A lost connection also fails the check.
            Err(BackupError::Restic(cause))
                if !is_about_lock(&cause) && self.snapshots().await.is_ok() =>
            {
                Err(BackupError::Damaged(cause))
            }
            other => other.map(drop),
        }
    }

    pub async fn forget(&self, snapshots: &[String]) -> Result<(), BackupError> {
        for some in snapshots.chunks(500) {
            let arguments = Vec::from_iter(
                ["forget"]
                    .into_iter()
                    .chain(some.iter().map(String::as_str)),
            );
            self.run(&arguments, STALL_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Deletes the data that no snapshot has. Without `repacks` that needs hardly any free space.
    pub async fn prune(&self, repacks: bool) -> Result<(), BackupError> {
        let arguments: &[&str] = if repacks {
            &["prune"]
        } else {
            &["prune", "--max-repack-size=0"]
        };
        self.run(arguments, LONG_TIMEOUT).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_in_json_is_shown_as_text() {
        let json = r#"{"message_type":"exit_error","code":10,"message":"Fatal: repository does not exist\nIs there one at /b?"}"#;
        let text = failure(json, &[]).to_string();
        assert!(
            text.ends_with(": repository does not exist; Is there one at /b?"),
            "{text}"
        );
    }

    #[test]
    fn a_failed_login_by_ssh_has_a_remedy() {
        let messages = "Fatal: unable to start the sftp session, error: error receiving version packet from server";
        assert!(
            failure(messages, &[])
                .to_string()
                .contains("sudo ssh USER@HOST")
        );
    }

    #[test]
    fn a_corrupt_block_is_no_problem_of_a_lock() {
        assert!(is_about_lock(
            "unable to create lock in backend: no space left on device"
        ));
        assert!(!is_about_lock(
            "decompressing blob failed: invalid block size"
        ));
    }

    #[test]
    fn an_error_has_the_cause_without_retries_traces_or_credentials() {
        let messages = "Save(<data/1>) returned error, retrying after 1s: full\nFatal: key hunter2222 has no quota\nmain.run\n\tmain.go:1 x\n";
        assert_eq!(
            failure(messages, &["hunter2222".to_owned()]).to_string(),
            "restic failed: key [hidden] has no quota"
        );
    }
}
