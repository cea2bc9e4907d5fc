//! Checks out a branch or a tag with the program `git`. It gets neither the configuration nor the keys of the machine,
//! because a deployer chooses the URL.

use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use starling_local::programs::{Group, tail};
use starling_wire::declared::Repository;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// Maximum time for one run of `git`.
const GIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum length of a program's error, in bytes.
const MAX_ERROR: usize = 1_500;
/// The length of a commit's ID in a repository with SHA-256 objects.
const SHA256_DIGITS: usize = 64;
/// The variables of the daemon that `git` needs to reach a server.
const INHERITED: [&str; 9] = [
    "PATH",
    "http_proxy",
    "https_proxy",
    "HTTPS_PROXY",
    "all_proxy",
    "no_proxy",
    "NO_PROXY",
    "GIT_SSL_CAINFO",
    "SSL_CERT_FILE",
];
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$GIT_USER" "$GIT_PASSWORD"; }; f"#;
const SSH: &str = r#"ssh -F /dev/null -o BatchMode=yes -o ConnectTimeout=20 -o IdentityAgent=none -o IdentitiesOnly=yes -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=../known_hosts -o "IdentityFile=\"$GIT_KEY\"""#;

#[derive(Debug, thiserror::Error)]
pub(super) enum ProgramError {
    #[error("`{0}` is not installed on this node; install it on an admin node")]
    Missing(String),
    #[error("timed out")]
    Timeout,
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl ProgramError {
    /// The message of `git`, with a remedy for the common causes.
    pub(super) fn explain(&self) -> String {
        let text = self.to_string();
        if text.contains("REMOTE HOST IDENTIFICATION HAS CHANGED") {
            "the server's SSH host key has changed; if you expect that, run the `follow` command again".to_owned()
        } else if [
            "could not read Username",
            "Authentication failed",
            "Permission denied",
        ]
        .iter()
        .any(|it| text.contains(it))
        {
            format!(
                "{text}; store a valid password, token or key without a passphrase by `starling secret set`, and name it with --secret"
            )
        } else {
            text
        }
    }
}

async fn run(command: &mut Command, limit: Duration) -> Result<String, ProgramError> {
    run_with_input(command, &[], limit).await
}

/// Runs a program. Returns its output, or the end of its error output.
pub(super) async fn run_with_input(
    command: &mut Command,
    input: &[u8],
    limit: Duration,
) -> Result<String, ProgramError> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = Group(command.spawn().map_err(|error| {
        match error.kind() {
            std::io::ErrorKind::NotFound => ProgramError::Missing(
                command
                    .as_std()
                    .get_program()
                    .to_string_lossy()
                    .into_owned(),
            ),
            _ => error.into(),
        }
    })?);
    let (out, err) = (child.0.stdout.take(), child.0.stderr.take());
    let stdin = child.0.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // The status of a program that has not read its input gives the reason.
            let _ = stdin.write_all(input).await;
        }
    };
    let ended = async { tokio::join!(write, tail(out), tail(err), child.0.wait()) };
    let ((), out, err, status) = tokio::time::timeout(limit, ended)
        .await
        .map_err(|_| ProgramError::Timeout)?;
    let status = status?;
    if status.success() {
        return Ok(out);
    }
    let lines = Vec::from_iter(err.lines().map(str::trim).filter(|it| !it.is_empty()));
    let first = lines
        .iter()
        .position(|it| it.starts_with("error: "))
        .unwrap_or(0);
    let text = lines[first..].join(" ");
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    Err(ProgramError::Failed(if text.is_empty() {
        status.to_string()
    } else {
        text[..text.floor_char_boundary(MAX_ERROR)].to_owned()
    }))
}

pub(super) fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join("git").is_file())
}

/// The reason why a URL is refused, if it is.
pub(super) fn refusal(url: &str) -> Option<&'static str> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let authority = rest.split('/').next().unwrap_or_default();
    let is_scp = scheme.is_empty() && authority.contains(':') && !url.contains("::");
    let user = authority.rsplit_once('@').map(|it| it.0);
    if !(is_scp || ["https", "http", "ssh", "git"].contains(&scheme))
        || rest.starts_with('-')
        || authority.is_empty()
        || url.contains(|c: char| c.is_whitespace() || c.is_control())
    {
        Some(
            "use an https://, http://, ssh:// or git:// URL that the admin nodes can reach, or USER@HOST:PATH",
        )
    } else {
        user.is_some_and(|it| it.contains(':') || scheme.starts_with("http"))
            .then_some("store the credentials with `starling secret set`, and pass --secret")
    }
}

/// The present state of a branch or a tag.
pub(super) struct Head {
    pub(super) reference: String,
    pub(super) commit: String,
}

/// A repository's directory in the data directory.
pub(super) struct Checkout<'a> {
    pub(super) dir: PathBuf,
    pub(super) repository: &'a Repository,
    /// `USER:PASSWORD`, a token or a private key.
    pub(super) secret: Option<&'a [u8]>,
    /// A private directory in memory, if there is a secret.
    pub(super) scratch: Option<&'a Path>,
}

impl Checkout<'_> {
    fn git(&self, args: &[&str]) -> Result<Command, ProgramError> {
        let mut command = Command::new("git");
        let home = self.dir.join("git");
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&home)?;
        command.env_clear().current_dir(&home).env("GIT_DIR", ".");
        command.envs(
            INHERITED
                .iter()
                .filter_map(|it| Some((it, std::env::var_os(it)?))),
        );
        command.envs([
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_ALLOW_PROTOCOL", "https:http:ssh:git"),
            ("GIT_SSH_COMMAND", SSH),
            ("GIT_KEY", "none"),
            ("LC_ALL", "C"),
        ]);
        command.args([
            "-c",
            "http.lowSpeedLimit=1",
            "-c",
            "http.lowSpeedTime=20",
            "-c",
            "gc.auto=0",
        ]);
        let secret = String::from_utf8_lossy(self.secret.unwrap_or_default());
        if let Some(scratch) = self.scratch.filter(|_| secret.contains("PRIVATE KEY-----")) {
            let key = scratch.join("key");
            let mut file = std::fs::File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&key)?;
            writeln!(file, "{}", secret.trim_end())?;
            command.env("GIT_KEY", key);
        } else if !secret.is_empty() {
            let (user, password) = secret
                .trim_end()
                .split_once(':')
                .unwrap_or_else(|| ("git", secret.trim_end()));
            // The helper applies only to this host, and not to one that it redirects to.
            let host = Vec::from_iter(self.repository.url.splitn(4, '/').take(3)).join("/");
            command.envs([
                ("GIT_USER", user),
                ("GIT_PASSWORD", password),
                ("GIT_CONFIG_COUNT", "1"),
                ("GIT_CONFIG_KEY_0", &format!("credential.{host}.helper")),
                ("GIT_CONFIG_VALUE_0", CREDENTIAL_HELPER),
            ]);
        }
        command.args(args);
        Ok(command)
    }

    /// As in `git clone`, a branch comes before a tag of the same name.
    pub(super) async fn head(&self) -> Result<Head, ProgramError> {
        let name = &*self.repository.branch;
        let references = match name {
            "" => vec!["HEAD".to_owned()],
            // An annotated tag is an object of its own. The suffix selects its commit.
            _ => vec![
                format!("refs/heads/{name}"),
                format!("refs/tags/{name}^{{}}"),
                format!("refs/tags/{name}"),
            ],
        };
        let mut git = self.git(&["ls-remote", "--", &self.repository.url])?;
        let listed = run(git.args(&references), GIT_TIMEOUT).await?;
        let head = references.iter().find_map(|wanted| {
            let mut heads = listed.lines().filter_map(|line| line.split_once('\t'));
            let (commit, reference) = heads.find(|(_, reference)| reference == wanted)?;
            Some(Head {
                reference: reference.trim_end_matches("^{}").to_owned(),
                commit: commit.to_owned(),
            })
        });
        head.ok_or_else(|| {
            ProgramError::Failed(match name {
                "" => "the repository has no default branch; set --branch".to_owned(),
                _ => format!("the repository has no branch or tag {name}; check --branch"),
            })
        })
    }

    /// Fetches a reference, which may have moved since it was seen. Returns its commit and its files.
    pub(super) async fn fetch(&self, head: &Head) -> Result<(String, PathBuf), ProgramError> {
        let reference = &*head.reference;
        let files = self.dir.join("files");
        // A new clone is immune to force-pushes and to the locks of a process that was killed, and does not grow.
        for old in [self.dir.join("git"), files.clone()]
            .iter()
            .filter(|it| it.exists())
        {
            tokio::fs::remove_dir_all(old).await?;
        }
        let git = async |args: &[&str]| run(&mut self.git(args)?, GIT_TIMEOUT).await;
        let mut init = self.git(&["init", "--quiet", "--bare", "--template="])?;
        // The clone must hash objects as the repository does, whatever the default of this version of git is.
        let hash = if head.commit.len() == SHA256_DIGITS {
            "sha256"
        } else {
            "sha1"
        };
        run(init.env("GIT_DEFAULT_HASH", hash), GIT_TIMEOUT).await?;
        let url = &*self.repository.url;
        match git(&[
            "fetch",
            "--quiet",
            "--no-tags",
            "--depth=1",
            "--",
            url,
            reference,
        ])
        .await
        {
            Err(ProgramError::Failed(error)) if error.contains("shallow") => {
                git(&["fetch", "--quiet", "--no-tags", "--", url, reference]).await?
            }
            fetched => fetched?,
        };
        let commit = git(&["rev-parse", "--verify", "FETCH_HEAD^{commit}"])
            .await?
            .trim()
            .to_owned();
        tokio::fs::create_dir(&files).await?;
        git(&[
            "--work-tree=../files",
            "read-tree",
            "--reset",
            "-u",
            &commit,
        ])
        .await?;
        Ok((commit, files))
    }
}

#[cfg(test)]
mod tests {
    use super::refusal;

    #[test]
    fn only_remote_urls_without_credentials_are_accepted() {
        for url in [
            "https://example.org/a.git",
            "git@example.org:a/b.git",
            "ssh://git@example.org:22/a",
            "git://[::1]:9418/a",
        ] {
            assert_eq!(refusal(url), None, "{url}");
        }
        for url in [
            "/srv/a.git",
            "file:///srv/a",
            "./a:b",
            "ext::sh",
            "-oProxyCommand=x:y",
            "ssh://-x/a",
            "https://ann:pw@example.org/a",
            "https://token@example.org/a",
            "",
        ] {
            assert!(refusal(url).is_some(), "{url}");
        }
    }
}
