//! Orders with a DNS challenge, through the program lego. Its files exist only in memory, and its account is stored sealed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};
use starling_local::programs::{Group, tail};
use starling_secrets::{DnsOrder, SecretError, Secrets};
use starling_sorted::SortedMap;
use tokio::process::Command;

use super::{Authority, OrderError};
use crate::certificate::Certificate;

/// Maximum time for an order. Some providers take many minutes to publish a record.
const TIMEOUT: Duration = Duration::from_mins(30);
/// A daemon that is root runs lego with this user and group ID, which distributions leave unused.
const USER: u32 = 65_533;
/// Maximum size of a file that is kept, in bytes.
const MAX_BYTES: usize = 64 << 10;
/// Maximum number of directory entries that are searched for lego's files.
const MAX_ENTRIES: usize = 64;
/// Maximum length of lego's message in an error, in characters.
const MAX_MESSAGE: usize = 600;
/// A variable with a value of this length may be a credential.
const MIN_CREDENTIAL: usize = 8;
/// The daemon's variables that lego gets.
const INHERITED: [&str; 7] = [
    "PATH",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];

const RELEASES: &str = "https://github.com/go-acme/lego/releases";

/// Texts by their path in lego's directory.
type Files = SortedMap<PathBuf, String>;

#[derive(Debug, thiserror::Error)]
enum LegoError {
    #[error("the program lego is not installed; install it on each ingress node from {RELEASES}")]
    Missing,
    #[error(
        "this node's lego lacks the DNS provider `{0}`; check the name with `lego dnshelp`. Debian's build omits many \
         providers that it lists, so install lego from {RELEASES}"
    )]
    UnknownProvider(String),
    #[error("lego needs an email address; set `acme_contact` on each ingress node")]
    NoContact,
    #[error(
        "Let's Encrypt issues only for public names; use a domain of yours, or set `acme` to a private certificate authority"
    )]
    PrivateName,
    #[error("lego failed: {message}")]
    Failed {
        message: String,
        /// The delay that the CA has asked for in seconds, or 0.
        retry_after: u64,
    },
    #[error("lego did not finish within 30 minutes")]
    TimedOut,
    #[error("cannot use the result of lego: {0}")]
    Unusable(String),
    #[error("cannot run lego: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Directory(#[from] SecretError),
    #[error(transparent)]
    Binding(#[from] instant_acme::Error),
}

/// Returns whether lego has succeeded, and its output.
async fn run(
    dir: &Path,
    arguments: &[String],
    variables: &BTreeMap<String, String>,
) -> Result<(bool, String), LegoError> {
    let mut command = Command::new("lego");
    let inherited = INHERITED
        .iter()
        .filter_map(|name| Some((name, std::env::var_os(name)?)));
    command
        .args(arguments)
        .env_clear()
        .envs(inherited)
        .env("HOME", dir)
        .envs(variables)
        .current_dir(dir);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    if geteuid().is_root() {
        command.uid(USER).gid(USER);
    }
    let mut group = Group(command.spawn().map_err(|error| match error.kind() {
        // A search ends with the second error if `PATH` has a private directory.
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => LegoError::Missing,
        _ => error.into(),
    })?);
    let (stdout, stderr) = tokio::join!(tail(group.0.stdout.take()), tail(group.0.stderr.take()));
    Ok((group.0.wait().await?.success(), stdout + &stderr))
}

/// lego's last message, without the values of its variables.
fn message(output: &str, variables: &BTreeMap<String, String>) -> String {
    let lines = Vec::from_iter(output.lines());
    // Each message starts with its date.
    let start = lines.iter().rposition(|line| {
        line.starts_with(|it: char| it.is_ascii_digit()) || line.starts_with("time=")
    });
    let mut text = lines[start.unwrap_or(0)..].join(" ");
    for (name, value) in variables
        .iter()
        .filter(|(_, value)| value.len() >= MIN_CREDENTIAL)
    {
        text = text.replace(value, &format!("${name}"));
    }
    let text = text.trim_start_matches(|it: char| it.is_ascii_digit() || "/: ".contains(it));
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    starling_api::text::plain(&String::from_iter(words.chars().take(MAX_MESSAGE)))
}

/// The seconds until the latest time that the CA has named for a retry, or 0. lego omits the `Retry-After` header, but
/// prints the CA's message, in which Let's Encrypt repeats it.
fn retry_after(output: &str, now: Timestamp) -> u64 {
    let output = output.to_ascii_uppercase();
    let times = output.split("RETRY AFTER ").skip(1).filter_map(|rest| {
        // `2027-01-01 10:00:00 UTC` or `2027-01-01T10:00:00Z`
        let (time, zone) = rest.split_at_checked("2027-01-01 10:00:00".len())?;
        let time: Timestamp = format!("{time}Z").parse().ok()?;
        (zone.starts_with(" UTC") || zone.starts_with('Z')).then_some(time)
    });
    let seconds = times.max().map(|time| time.as_second() - now.as_second());
    seconds
        .and_then(|seconds| seconds.try_into().ok())
        .unwrap_or(0)
}

/// Writes lego's files, and then gives it the directory.
fn write_files(dir: &Path, files: &Files) -> io::Result<()> {
    let owner = geteuid().is_root().then_some(USER);
    for (name, text) in files {
        let path = dir.join(name);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&path, text)?;
        path.ancestors()
            .take_while(|it| *it != dir)
            .try_for_each(|it| chown(it, owner, owner))?;
    }
    chown(dir, owner, owner)
}

/// Reads the files below `top` that lego itself owns, so that a link cannot expose one of the daemon.
fn read_files(dir: &Path, top: &str) -> io::Result<Files> {
    let (owner, mut files, mut pending) = (
        fs::metadata(dir)?.uid(),
        Files::new(),
        vec![PathBuf::from(top)],
    );
    for _ in 0..MAX_ENTRIES {
        let Some(name) = pending.pop() else { break };
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(dir.join(&name), flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            pending.extend(
                fs::read_dir(dir.join(&name))?
                    .flatten()
                    .take(MAX_ENTRIES)
                    .map(|it| name.join(it.file_name())),
            );
        } else if metadata.is_file() && metadata.uid() == owner {
            files.insert(name, io::read_to_string(file.take(MAX_BYTES as u64))?);
        }
    }
    Ok(files)
}

impl Authority {
    pub(crate) async fn order_by_dns(
        self,
        order: DnsOrder,
        secrets: Secrets,
    ) -> Result<Certificate, OrderError> {
        let result = tokio::time::timeout(TIMEOUT, self.run_lego(&order, &secrets)).await;
        result
            .unwrap_or(Err(LegoError::TimedOut))
            .map_err(|error| OrderError {
                cause: error.to_string(),
                is_for_all_hosts: false,
                retry_after: match error {
                    LegoError::Failed { retry_after, .. } => retry_after,
                    _ => 0,
                },
            })
    }

    async fn run_lego(
        &self,
        order: &DnsOrder,
        secrets: &Secrets,
    ) -> Result<Certificate, LegoError> {
        if !self.signs(&order.name) {
            return Err(LegoError::PrivateName);
        }
        let (_, help) = run(Path::new("/"), &["--help".to_owned()], &BTreeMap::new()).await?;
        // Version 5 has moved the flags behind the command, and has another layout of files.
        let is_version_4 = help.contains("--accept-tos");
        let identity = format!("{} {:?} {is_version_4}", self.directory, self.contact);
        let account_file = format!(
            "account-lego-{}.json",
            HEXLOWER.encode(&Sha256::digest(identity)[..8])
        );
        let mut files: Files = self
            .dir
            .read(&account_file)
            .and_then(|it| serde_json::from_str(&it).ok())
            .unwrap_or_default();
        let (scratch, mut variables) = (secrets.scratch_dir()?, order.variables.clone());
        let dir = scratch.path();
        let mut arguments = self.lego_flags(order, dir);
        if self.contact.is_none() && is_version_4 {
            return Err(LegoError::NoContact);
        }
        if let Some((id, key)) = self.binding()? {
            let key = data_encoding::BASE64URL_NOPAD.encode(&key);
            arguments.push("--eab".to_owned());
            if is_version_4 && !help.contains("LEGO_EAB_HMAC") {
                arguments.extend([format!("--kid={id}"), format!("--hmac={key}")]);
            }
            variables.extend([
                ("LEGO_EAB_KID".to_owned(), id),
                ("LEGO_EAB_HMAC".to_owned(), key),
            ]);
        }
        arguments.insert(
            if is_version_4 { arguments.len() } else { 0 },
            "run".to_owned(),
        );
        // lego's user may be unable to read the daemon's file.
        if let Some(roots) = std::env::var_os("SSL_CERT_FILE") {
            files.insert(
                "roots.pem".into(),
                crate::certificates::text(roots.as_ref())?,
            );
            variables.insert(
                "SSL_CERT_FILE".to_owned(),
                dir.join("roots.pem").display().to_string(),
            );
        }
        write_files(dir, &files)?;
        let (has_succeeded, output) = run(dir, &arguments, &variables).await?;
        // A reinstalled CA has lost the account, or has given its URL to another key.
        let is_lost = ["accountDoesNotExist", "JWS verification error"]
            .iter()
            .any(|it| output.contains(it));
        let account = if is_lost {
            Ok(Files::new())
        } else {
            read_files(dir, "accounts")
        };
        if let Some(text) = account.ok().and_then(|it| serde_json::to_string(&it).ok())
            && let Err(error) = self.dir.write(&account_file, &text)
        {
            tracing::warn!(error, "cannot store lego's account");
        }
        if !has_succeeded && output.contains("unrecognized DNS provider") {
            return Err(LegoError::UnknownProvider(order.provider.clone()));
        }
        if !has_succeeded {
            return Err(LegoError::Failed {
                message: message(&output, &variables),
                retry_after: retry_after(&output, Timestamp::now()),
            });
        }
        let mut issued = read_files(dir, "certificates")?.into_iter();
        let pem = issued.find(|(name, _)| name.extension().is_some_and(|it| it == "pem"));
        Certificate::read(pem.unwrap_or_default().1).map_err(LegoError::Unusable)
    }

    fn lego_flags(&self, order: &DnsOrder, dir: &Path) -> Vec<String> {
        let flags = [
            "--accept-tos".to_owned(),
            "--pem".to_owned(),
            format!("--path={}", dir.display()),
            format!("--server={}", self.directory),
            format!("--domains={}", order.name),
            format!("--dns={}", order.provider),
        ];
        let resolvers = order
            .resolvers
            .iter()
            .map(|it| format!("--dns.resolvers={it}"));
        flags
            .into_iter()
            .chain(resolvers)
            .chain(self.contact.iter().map(|it| format!("--email={it}")))
            .collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_time_in_a_rate_limit_error_delays_the_next_order() {
        let now = "2027-01-01T10:00:00Z".parse().unwrap();
        for (advice, seconds) in [
            (
                "retry after 2027-01-01 13:00:00 UTC: see https://ca.test",
                10_800,
            ),
            (
                "Retry after 2027-01-02T10:00:00Z: see https://ca.test",
                86_400,
            ),
            ("retry after 2026-01-01 13:00:00 UTC", 0),
            ("retry after a while", 0),
        ] {
            let output = format!(
                "acme: error: 429 :: urn:ietf:params:acme:error:rateLimited :: too many, {advice}"
            );
            assert_eq!(retry_after(&output, now), seconds, "{advice}");
        }
    }

    #[test]
    fn an_error_has_the_last_message_without_credentials() {
        let output = "2027/01/01 10:00:00 [INFO] trying\n2027/01/01 10:00:01 Could not obtain:\n\tGET /?token=hunter2222 failed\n";
        let variables = [("TOKEN".to_owned(), "hunter2222".to_owned())].into();
        assert_eq!(
            message(output, &variables),
            "Could not obtain: GET /?token=$TOKEN failed"
        );
    }

    #[test]
    fn files_are_read_back_but_no_link_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::from([("accounts/ca/me/key".into(), "text".to_owned())]);
        write_files(dir.path(), &files).unwrap();
        assert_eq!(read_files(dir.path(), "accounts").unwrap(), files);
        std::os::unix::fs::symlink("accounts", dir.path().join("certificates")).unwrap();
        assert!(read_files(dir.path(), "certificates").is_err());
    }
}
