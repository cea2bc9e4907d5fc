//! `starling nodes add`: installs Starling on a machine over the user's own `ssh`, and joins it.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use starling_api::fleet::PackageName;
use starling_api::{Client, Health, MemberRole, NewJoinToken, TrustChange};

use crate::connect::Connect;
use crate::error::CliError;
use crate::members::role;
use crate::output;
use crate::upgrade::package_name;

/// Time for which the token is valid. The installation comes between its issue and its use.
const TOKEN_LIFETIME: &str = "30m";
/// Prints the architecture, a private directory, and the programs that the machine has.
const PROBE: &str = r#"set -e
[ -d /run/systemd/system ] || { echo "the machine does not run systemd; install and join it by hand" >&2; exit 1; }
arch=$(dpkg --print-architecture 2>/dev/null || uname -m); dir=$(mktemp -d)
echo "starling-probe $arch $dir $(command -v dpkg >/dev/null && echo dpkg) $(command -v starling >/dev/null && echo starling)""#;
/// Runs as root in the directory, which has the token and any package.
const INSTALL: &str = r#"set -e
cd "$(dirname "$0")"
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
if [ -e package.deb ]; then
    chmod 711 . && chmod 644 package.deb
    DEBIAN_FRONTEND=noninteractive apt-get install -qy -o DPkg::Lock::Timeout=120 ./package.deb || dpkg -i package.deb
elif [ -e package.tar.gz ]; then
    tar -xzf package.tar.gz && starling-*/install && rm -r starling-*/
fi
systemctl start starling
for _ in $(seq 120); do starling nodes --data-dir /var/lib/starling >/dev/null 2>&1 && break; sleep 1; done
starling join --data-dir /var/lib/starling --json "$@" token >joined
chmod 644 joined
"#;

/// Install Starling on a machine over SSH, and join it to this cluster
///
/// Uses your own `ssh`, and `sudo` unless the user is root. The machine needs systemd. If it has Starling already, it is only
/// joined. The token works once, and never appears on a command line.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// [USER@]HOST, or ssh://USER@HOST:PORT
    #[arg(value_name = "USER@HOST")]
    destination: String,
    /// The .deb or .tar.gz packages to choose from; repeatable [default: those in the current directory]
    #[arg(long = "package", value_name = "FILE")]
    packages: Vec<PathBuf>,
    /// Role of the node: admin or worker
    #[arg(long, value_parser = role, default_value = "admin")]
    role: MemberRole,
    /// Address at which the machine reaches this node, if the token's own addresses do not
    #[arg(long, value_name = "HOST[:PORT]")]
    via: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// One SSH connection, which all commands share so that the user authenticates once.
struct Machine {
    destination: String,
    sockets: tempfile::TempDir,
    /// The private directory on the machine.
    dir: Option<String>,
}

impl Machine {
    fn ssh(&self, flags: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args([
            "-o",
            "ControlMaster=auto",
            "-o",
            "ControlPersist=60",
            "-o",
            "ConnectTimeout=30",
            "-S",
        ]);
        ssh.arg(self.sockets.path().join("s"))
            .args(flags)
            .args(["--", &self.destination]);
        ssh
    }

    /// Runs a script. Its error output and its prompts go to the terminal.
    fn run(
        &self,
        step: &str,
        script: &str,
        flags: &[&str],
        input: Stdio,
        output: Stdio,
    ) -> Result<(), CliError> {
        let status = self
            .ssh(flags)
            .arg(format!("sh -c {}", quoted(script)))
            .stdin(input)
            .stdout(output)
            .status();
        match status.map_err(|error| CliError::Other(format!("cannot run `ssh`: {error}")))? {
            status if status.success() => Ok(()),
            status => Err(CliError::Other(format!(
                "cannot {step} {} (ssh: {status}); correct the cause above, and run the command again",
                output::plain(&self.destination)
            ))),
        }
    }

    /// The output goes to a file, because the shared connection would keep a pipe open.
    fn read(&self, step: &str, script: &str) -> Result<String, CliError> {
        let file = tempfile::NamedTempFile::new_in(self.sockets.path())?;
        self.run(step, script, &["-T"], Stdio::null(), file.reopen()?.into())?;
        Ok(std::fs::read_to_string(file.path())?)
    }

    fn path(&self, name: &str) -> String {
        quoted(&format!(
            "{}/{name}",
            self.dir.as_deref().unwrap_or_default()
        ))
    }

    fn copy(&self, name: &str, file: std::fs::File) -> Result<(), CliError> {
        self.run(
            "copy a file to",
            &format!("umask 077 && cat >{}", self.path(name)),
            &["-T"],
            file.into(),
            Stdio::null(),
        )
    }

    fn write(&self, name: &str, text: &str) -> Result<(), CliError> {
        let mut file = tempfile::tempfile_in(self.sockets.path())?;
        file.write_all(text.as_bytes())?;
        std::io::Seek::rewind(&mut file)?;
        self.copy(name, file)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The token expires, and the connection ends by itself.
        if let Some(dir) = &self.dir {
            let _ = self
                .ssh(&["-T", "-o", "BatchMode=yes"])
                .arg(format!("rm -rf {}", quoted(dir)))
                .stdin(Stdio::null())
                .output();
        }
        let _ = self.ssh(&["-O", "exit"]).output();
    }
}

/// The package for a machine: of the cluster's version if there is one, and a Debian package if the machine has dpkg.
fn choose<'a>(
    packages: &'a [PathBuf],
    arch: &str,
    has_dpkg: bool,
    version: &str,
) -> Option<(&'a Path, PackageName<'a>)> {
    let named = packages
        .iter()
        .filter_map(|it| Some((&**it, package_name(it).ok()?.1)));
    let suitable = named.filter(|(_, it)| {
        Some(it.arch) == PackageName::architecture(arch) && (has_dpkg || !it.is_deb)
    });
    suitable.max_by_key(|(_, it)| (it.version == version, it.is_deb, it.version))
}

fn install(
    machine: &mut Machine,
    args: &AddArgs,
    version: &str,
    token: &str,
) -> Result<Health, CliError> {
    let probed = machine.read("log in to or use", PROBE)?;
    let line = probed
        .lines()
        .find_map(|it| it.strip_prefix("starling-probe "))
        .unwrap_or_default();
    let [arch, dir, programs @ ..] = &Vec::from_iter(line.split_whitespace())[..] else {
        return Err(CliError::Other(
            "the machine did not report its architecture; it needs a POSIX shell".to_owned(),
        ));
    };
    machine.dir = Some((*dir).to_owned());
    if !programs.contains(&"starling") {
        let here = || {
            std::fs::read_dir(".")
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path())
                .collect()
        };
        let packages: Vec<PathBuf> = if args.packages.is_empty() {
            here()
        } else {
            args.packages.clone()
        };
        let (path, package) = choose(&packages, arch, programs.contains(&"dpkg"), version)
            .ok_or_else(|| {
                CliError::Other(format!(
                    "found no package for the machine's architecture, {}; pass one with --package, or put it in the current directory",
                    output::plain(arch)
                ))
            })?;
        output::note(&format!("copying {}", path.display()));
        machine.copy(
            if package.is_deb {
                "package.deb"
            } else {
                "package.tar.gz"
            },
            std::fs::File::open(path)?,
        )?;
    }
    machine.write("token", token)?;
    machine.write("install", INSTALL)?;
    let via = args
        .via
        .as_ref()
        .map(|it| format!(" --via {}", quoted(it)))
        .unwrap_or_default();
    let script = format!(
        r#"sudo=sudo; [ "$(id -u)" != 0 ] || sudo=; $sudo sh {}{via}"#,
        machine.path("install")
    );
    // With a terminal, sudo can ask for a password.
    let flags = if std::io::stdin().is_terminal() {
        ["-q", "-t"]
    } else {
        ["-T", "-n"]
    };
    machine.run(
        "install or join Starling on",
        &script,
        &flags,
        Stdio::inherit(),
        std::io::stderr().into(),
    )?;
    let joined = machine.read(
        "read the result from",
        &format!("cat {}", machine.path("joined")),
    )?;
    serde_json::from_str(&joined[joined.find('{').unwrap_or(0)..])
        .map_err(|error| CliError::Other(format!("cannot read the machine's response: {error}")))
}

pub(crate) async fn add(args: AddArgs) -> Result<ExitCode, CliError> {
    args.packages
        .iter()
        .try_for_each(|it| package_name(it).map(drop))?;
    let (client, json): (Client, _) = (args.connect.client()?, args.json);
    let version = client.health().await?.version;
    let token = NewJoinToken {
        role: args.role,
        uses: Some(1),
        valid_for: Some(TOKEN_LIFETIME.into()),
        labels: Vec::new(),
    };
    let issued = client
        .change_trust(&TrustChange::IssueToken { token })
        .await?;
    // Ctrl-C ends `ssh`, after which the token is revoked.
    let _interrupts = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
    let mut machine = Machine {
        destination: args.destination.clone(),
        sockets: tempfile::tempdir()?,
        dir: None,
    };
    let joined = install(
        &mut machine,
        &args,
        &version,
        issued.token.as_deref().unwrap_or_default(),
    );
    drop(machine);
    let is_issued = |id: &str| issued.tokens.iter().any(|it| it.id == id);
    let tokens = client.trust().await.map(|it| it.tokens).unwrap_or_default();
    for unused in tokens
        .into_iter()
        .filter(|it| is_issued(&it.id) && it.state == starling_api::JoinTokenState::Valid)
    {
        if let Err(error) = client
            .change_trust(&TrustChange::RevokeToken { id: unused.id })
            .await
        {
            output::note(&format!(
                "warning: the unused token stays valid for {TOKEN_LIFETIME}: {error}"
            ));
        }
    }
    let joined = joined?;
    match json {
        true => output::json(&joined)?,
        false => output::line(&output::plain(&format!(
            "{} is a member, with version {}",
            joined.node.label(),
            joined.version
        )))?,
    }
    Ok(ExitCode::SUCCESS)
}
