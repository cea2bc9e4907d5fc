//! `starling secret`: store, list and remove secrets.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use starling_api::{NodeRef, RemoveSecret, RestoredSecrets, SecretView, SetSecret};
use starling_spec::secrets::{MAX_VALUE, TLS_PREFIX};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::units;

/// Store, list and remove secrets
///
/// A job gets a secret of its project as a file or a variable: `starling run --secret NAME`. No command prints a value.
#[derive(Args, Debug)]
pub struct SecretArgs {
    #[command(subcommand)]
    command: SecretCommand,
}

#[derive(Subcommand, Debug)]
enum SecretCommand {
    Set(SetArgs),
    Ls(ListArgs),
    Rm(RemoveArgs),
}

#[derive(Args, Debug)]
struct Target {
    /// Name of the secret, or PROJECT/NAME; tls:NAME is a TLS key with its certificates, for the ingress
    name: String,
    /// Project of the secret [default: none, for the jobs without a project]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Target {
    /// The project and the name.
    fn names(&self) -> (String, String) {
        let (project, name) = match &self.project {
            Some(project) => (&**project, &*self.name),
            None => self.name.rsplit_once('/').unwrap_or(("", &self.name)),
        };
        (project.to_owned(), name.to_owned())
    }
}

/// Store the value of a secret
///
/// Reads the value from standard input or a file, byte for byte, or prompts for it on a terminal. A changed value
/// becomes a new version. Running jobs keep their version until they are applied or submitted again.
#[derive(Args, Debug)]
struct SetArgs {
    #[command(flatten)]
    target: Target,
    /// File that contains the value, at most 128 KiB [default: standard input]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// List secrets, without their values
#[derive(Args, Debug)]
struct ListArgs {
    /// List only the secrets of this project
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Also list the earlier versions that no job uses
    #[arg(short, long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Remove all versions of a secret
#[derive(Args, Debug)]
struct RemoveArgs {
    #[command(flatten)]
    target: Target,
    /// Remove the secret even if an unfinished job uses it
    #[arg(long)]
    force: bool,
}

pub(crate) async fn secret(args: SecretArgs) -> Result<ExitCode, CliError> {
    match args.command {
        SecretCommand::Set(args) => set(args).await?,
        SecretCommand::Ls(args) => list(args).await?,
        SecretCommand::Rm(args) => remove(args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads one byte more than the limit, so that the daemon refuses a longer value.
fn read(from: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    from.take(MAX_VALUE as u64 + 1).read_to_end(&mut value)?;
    Ok(value)
}

/// Reads a line from the terminal without showing it.
async fn prompt() -> io::Result<Vec<u8>> {
    let mut interrupts = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
    let usual = tcgetattr(io::stdin())?;
    let mut hidden = usual.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
    output::note("type the value and press Enter (it is not shown; use --file for several lines)");
    let (sender, line) = tokio::sync::oneshot::channel();
    // A thread of the runtime would keep the process alive after Ctrl-C.
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let line = tokio::select! {
        line = line => line.ok().flatten().unwrap_or_else(|| Ok(String::new())),
        _ = interrupts.recv() => Err(io::ErrorKind::Interrupted.into()),
    };
    // Further pasted lines must not reach the shell.
    tcsetattr(io::stdin(), OptionalActions::Flush, &usual)?;
    line.map(String::into_bytes)
}

async fn set(SetArgs { target, file }: SetArgs) -> Result<(), CliError> {
    let client = target.connect.client()?;
    let value = match file.as_ref().filter(|file| file.as_os_str() != "-") {
        Some(file) => File::open(file)
            .and_then(read)
            .map_err(|error| CliError::Usage(format!("{}: {error}", file.display())))?,
        None if io::stdin().is_terminal() => prompt().await?,
        None => read(io::stdin())?,
    };
    if value.is_empty() {
        let text = "the value is empty; pipe it to this command, or use --file";
        return Err(CliError::Usage(text.to_owned()));
    }
    let (project, name) = target.names();
    let request = SetSecret {
        project,
        name,
        base64: BASE64.encode(&value),
        from_file: false,
        dry_run: false,
    };
    let stored = client.set_secret(&request).await?;
    if value.iter().position(|byte| *byte == b'\n') == Some(value.len() - 1)
        && !request.name.starts_with(TLS_PREFIX)
        && !request
            .name
            .starts_with(starling_spec::secrets::REGISTRY_PREFIX)
    {
        output::note(
            "note: the value ends with a newline, which tasks get too; `printf %s` adds none",
        );
    }
    if target.json {
        return Ok(output::json(&stored)?);
    }
    let state = if stored.changed {
        "stored on"
    } else {
        "unchanged, on"
    };
    let (version, holders) = (stored.version.unwrap_or_default(), names(&stored.holders));
    let line = format!("{}@{version}  {state} {holders}", request.name);
    output::line(&starling_api::text::plain(&line))?;
    if !stored.outdated_jobs.is_empty() {
        let text = format!(
            "note: these jobs keep an older value, also after `restart`: {}; \
             update them with `starling apply`, or submit them again",
            stored.outdated_jobs.join(", ")
        );
        output::note(&starling_api::text::plain(&text));
    }
    Ok(())
}

/// Describes the result of a recovery.
pub(crate) fn restored(restored: &RestoredSecrets, now_ms: u64) -> String {
    let backups = restored.backups.iter().map(|it| {
        let age = units::ago(now_ms, it.signed_at_ms);
        format!("; the backup of {} was signed {age} ago", it.node.label())
    });
    let count = output::count(restored.count as u64, "secret");
    output::plain(&format!("restored {count}{}", String::from_iter(backups)))
}

fn names(nodes: &[NodeRef]) -> String {
    Vec::from_iter(nodes.iter().map(NodeRef::label)).join(", ")
}

fn note_silent(nodes: &[NodeRef], consequence: &str) {
    if !nodes.is_empty() {
        let text = format!("no response from {}; {consequence}", names(nodes));
        output::note(&starling_api::text::plain(&text));
    }
}

async fn list(args: ListArgs) -> Result<(), CliError> {
    let mut secrets = args.connect.client()?.secrets().await?;
    secrets.items.retain(|it| {
        args.project.iter().all(|project| *project == it.project)
            && (args.all || it.latest || !it.used_by.is_empty())
    });
    note_silent(&secrets.silent, "the results may be incomplete");
    if args.json {
        output::json(&secrets)?;
    } else if secrets.items.is_empty() {
        output::note("no secrets; `starling secret set NAME` stores one");
    } else {
        output::line(&table(&secrets.items, units::now_ms(), Style::of_stdout()))?;
    }
    Ok(())
}

fn table(secrets: &[SecretView], now_ms: u64, style: Style) -> String {
    let mut rows = Rows::new(&["SECRET", "VERSION", "STORED", "HOLDERS", "USED BY"]);
    for secret in secrets {
        let cells = [
            secret.qualified_name(),
            secret.version.clone(),
            match secret.created_at_ms {
                0 => "-".to_owned(),
                at_ms => units::ago(now_ms, at_ms),
            },
            names(&secret.holders),
            secret.used_by.join(", "),
        ];
        rows.row(
            if secret.latest {
                Tone::Plain
            } else {
                Tone::Dim
            },
            cells,
        );
    }
    rows.render(style)
}

async fn remove(RemoveArgs { target, force }: RemoveArgs) -> Result<(), CliError> {
    let mut request = RemoveSecret::default();
    ((request.project, request.name), request.force) = (target.names(), force);
    let removed = target.connect.client()?.remove_secret(&request).await?;
    note_silent(
        &removed.silent,
        "the removal reaches each node when it returns",
    );
    if target.json {
        return Ok(output::json(&removed)?);
    }
    let count = output::count(removed.items.len() as u64, "version");
    let line = format!("{}  removed {count}", target.name);
    Ok(output::line(&starling_api::text::plain(&line))?)
}
