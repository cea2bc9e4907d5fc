//! `starling trust`, `expel` and `recovery-key`.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use starling_api::{MemberRole, MemberView, TrustChange, TrustChanged, TrustMode, TrustView};

use crate::connect::Connect;
use crate::error::CliError;
use crate::key_file::KeyOutput;
use crate::output::{self, Page, Style, Tone};
use crate::table::Rows;
use crate::volume::confirm;

/// Maximum size of a file with a recovery key, in bytes.
const MAX_KEY_BYTES: u64 = 1024;

/// The daemon to ask, and the output format.
#[derive(Args, Debug)]
pub(crate) struct Target {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connect: Connect,
}

/// The options of a change that the recovery key can authorise.
#[derive(Args, Debug)]
struct Recoverable {
    /// Authorise the change with the recovery key in this file, or `-` for standard input; works on any node
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Show or change the roles of nodes, and upgrade from a shared secret
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TrustArgs {
    #[command(subcommand)]
    command: Option<TrustCommand>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum TrustCommand {
    /// List the members with their roles (the default)
    Status(Target),
    /// Change a node's role or granted labels
    Grant(GrantArgs),
    /// Admit a node that is suspended or unlisted
    Confirm {
        /// Node name or ID prefix
        node: String,
        #[command(flatten)]
        target: Target,
    },
    /// Create the membership log of a cluster that has only a shared secret
    ///
    /// The current members become admins. Old tokens work until `trust lock`.
    Enable {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Stop accepting the shared secret; this cannot be undone
    Lock(Target),
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
struct GrantArgs {
    /// Node name or ID prefix
    node: String,
    /// The new role: admin or worker
    #[arg(long, value_parser = role, group = "change")]
    role: Option<MemberRole>,
    /// Replace the granted labels, for example with `ingress`; repeatable
    #[arg(long = "label", value_name = "LABEL", group = "change")]
    labels: Vec<String>,
    /// Remove all granted labels
    #[arg(long, group = "change", conflicts_with = "labels")]
    no_labels: bool,
    #[command(flatten)]
    options: Recoverable,
}

/// Revoke a node's membership permanently
///
/// All nodes refuse its key, and reschedule its tasks. The tokens that it knows are revoked. Prints the secrets, TLS keys
/// and jobs that it may have read, and the users and nodes that it has added.
#[derive(Args, Debug)]
pub struct ExpelArgs {
    /// Node name or ID prefix
    node: String,
    /// Expel the node although the cluster is not locked; its shared secret still admits new nodes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: Recoverable,
}

/// Create the recovery key, which can expel any node and promote a worker
///
/// The key is written once, and no node stores it. Keep it away from the cluster. To revoke it, pass it with --recovery-key.
#[derive(Args, Debug)]
pub struct RecoveryKeyArgs {
    /// Replace a lost key, on an admin node; if the lost key is ever used, the new one becomes void
    #[arg(long, conflicts_with = "recovery_key")]
    replace_lost: bool,
    #[command(flatten)]
    key: KeyOutput,
    #[command(flatten)]
    options: Recoverable,
}

pub(crate) fn role(text: &str) -> Result<MemberRole, String> {
    match text {
        "admin" => Ok(MemberRole::Admin),
        "worker" => Ok(MemberRole::Worker),
        _ => Err("use admin or worker".to_owned()),
    }
}

/// Joins names with commas. An empty list is `-`.
pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    match names.is_empty() {
        true => "-".to_owned(),
        false => output::plain(&names.join(", ")),
    }
}

/// Prints warnings to standard error, so that scripts can read the output.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        output::note(&format!("warning: {}", output::plain(warning)));
    }
}

impl Target {
    async fn send(&self, change: TrustChange) -> Result<TrustChanged, CliError> {
        let mut client = self.connect.client()?;
        // A context may have chosen the node that is to lose its role.
        if let TrustChange::Expel { node, .. }
        | TrustChange::Grant {
            node,
            role: Some(MemberRole::Worker),
            ..
        } = &change
            && client.is_tls()
            && let Ok(node) = starling_api::choose_node(node, &client.nodes().await?.items)
        {
            client = client.avoiding(&node.id);
        }
        Ok(client.change_trust(&change).await?)
    }

    pub(crate) fn print(&self, changed: &TrustChanged, text: &str) -> Result<(), CliError> {
        if self.json {
            return Ok(output::json(changed)?);
        }
        output::line(text)?;
        warn(&changed.warnings);
        Ok(())
    }
}

impl Recoverable {
    async fn send(&self, change: TrustChange) -> Result<TrustChanged, CliError> {
        let Some(file) = &self.recovery_key else {
            return self.target.send(change).await;
        };
        // The path is not quoted, because a user may have passed the key itself.
        let key = read_key(file).map_err(|error| {
            CliError::Usage(format!("cannot read the file of --recovery-key: {error}"))
        })?;
        Ok(self.target.connect.client()?.recover(key, change).await?)
    }
}

fn read_key(file: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = match file.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(std::fs::File::open(file)?),
    };
    io::read_to_string(source.take(MAX_KEY_BYTES))
}

pub(crate) async fn trust(args: TrustArgs) -> Result<ExitCode, CliError> {
    match args.command.unwrap_or(TrustCommand::Status(args.target)) {
        TrustCommand::Status(target) => {
            let view = target.connect.client()?.trust().await?;
            if target.json {
                output::json(&view)?;
            } else {
                output::line(&status(&view, Style::of_stdout()))?;
                warn(&view.warnings);
            }
        }
        TrustCommand::Grant(args) => {
            let (node, role) = (args.node, args.role);
            let labels = Some(args.labels).filter(|labels| args.no_labels || !labels.is_empty());
            let changed = args.options.send(TrustChange::Grant { node, role, labels });
            let changed = changed.await?;
            let restored = changed.restored.iter();
            let restored = restored.map(|it| crate::secrets::restored(it, crate::units::now_ms()));
            let lines = Vec::from_iter([granted(&changed)].into_iter().chain(restored));
            args.options.target.print(&changed, &lines.join("\n"))?;
        }
        TrustCommand::Confirm { node, target } => {
            let changed = target.send(TrustChange::Confirm { node }).await?;
            target.print(&changed, &granted(&changed))?;
        }
        TrustCommand::Enable { yes, target } => enable(yes, &target).await?,
        TrustCommand::Lock(target) => {
            let changed = target.send(TrustChange::Lock {}).await?;
            let text = "the cluster is locked; the shared secret and old tokens no longer work";
            target.print(&changed, text)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn enable(yes: bool, target: &Target) -> Result<(), CliError> {
    let view = target.connect.client()?.trust().await?;
    if !yes && view.mode == TrustMode::SharedSecret {
        output::note(members_table(&view.members, Style::of_stdout()).trim_end());
        confirm("These nodes become the admins of the cluster.")?;
    }
    let nodes: Vec<String> = view.members.into_iter().map(|it| it.node.id).collect();
    let admins = output::count(nodes.len() as u64, "admin");
    let changed = target.send(TrustChange::Enable { nodes }).await?;
    let text = format!(
        "created the membership log with {admins}; run `starling trust lock` when all nodes are upgraded"
    );
    target.print(&changed, &text)
}

pub(crate) async fn expel(args: ExpelArgs) -> Result<ExitCode, CliError> {
    let (node, force) = (args.node, args.force);
    let changed = args
        .options
        .send(TrustChange::Expel { node, force })
        .await?;
    let text = expelled(&changed, Style::of_stdout());
    args.options.target.print(&changed, &text)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn recovery_key(args: RecoveryKeyArgs) -> Result<ExitCode, CliError> {
    let file = args.key.create()?;
    let change = TrustChange::CreateRecoveryKey {
        replace_lost: args.replace_lost,
    };
    let mut changed = args.options.send(change).await?;
    let target = args.options.target;
    changed.recovery_key.take_if(|key| file.write(key));
    if target.json || changed.recovery_key.is_some() {
        target.print(
            &changed,
            changed.recovery_key.as_deref().unwrap_or_default(),
        )?;
    }
    if !target.json {
        output::note("This key is shown only once. Store it away from the cluster's machines.");
    }
    Ok(ExitCode::SUCCESS)
}

fn granted(changed: &TrustChanged) -> String {
    let member = changed.member.clone().unwrap_or_default();
    let name = output::plain(member.node.label());
    let role = member.role.unwrap_or_default();
    match member.labels.is_empty() {
        true => format!("{name} has the role {role}"),
        false => format!(
            "{name} has the role {role} and the labels {}",
            list(&member.labels)
        ),
    }
}

fn expelled(changed: &TrustChanged, style: Style) -> String {
    let node = changed.member.clone().unwrap_or_default().node;
    let mut page = Page::new(style);
    for token in &changed.tokens {
        page.fact("revoked", &format!("token {}", token.id));
    }
    for user in &changed.credentials {
        page.fact("revoked", &format!("credential of {user}"));
    }
    for exposed in &changed.exposed {
        page.fact("exposed", exposed);
    }
    for job in &changed.jobs {
        page.fact("exposed", &format!("variables and files of job {job}"));
    }
    if !changed.possible_jobs.is_empty() {
        let jobs = list(&changed.possible_jobs);
        page.fact(
            "possibly",
            &format!("variables and files of the jobs {jobs}"),
        );
    }
    for user in &changed.added_users {
        page.fact("added", &format!("user {user}, which stays valid"));
    }
    for node in &changed.admitted_nodes {
        page.fact(
            "added",
            &format!("node {}, which stays a member", node.label()),
        );
    }
    let name = output::plain(node.label());
    format!("expelled node {name}\n{}", page.finish())
}

fn status(view: &TrustView, style: Style) -> String {
    let key = match view.has_recovery_key {
        true => "has a key",
        false => "has no key",
    };
    Page::new(style)
        .fact("mode", &view.mode.to_string())
        .fact("recovery", key)
        .block(&members_table(&view.members, style))
        .finish()
}

fn members_table(members: &[MemberView], style: Style) -> String {
    let note = |member: &MemberView| member.presence.clone().filter(|it| it != "connected");
    let columns = ["NODE", "!ID", "STATE", "ROLE", "LABELS", "?TOKEN", "NOTE"];
    let has_notes = members.iter().any(|it| note(it).is_some());
    let mut rows = Rows::new(&columns[..columns.len() - usize::from(!has_notes)]);
    for member in members {
        let node = &member.node;
        let cells = [
            node.label().to_owned(),
            node.id.get(..8).unwrap_or(&node.id).to_owned(),
            member.admission.to_string(),
            list(&member.role.map(|role| role.to_string())),
            list(&member.labels),
            list(&member.token),
            note(member).unwrap_or_default(),
        ];
        rows.row(member.role.map_or(Tone::Dim, |_| Tone::Plain), cells);
    }
    rows.render(style)
}
