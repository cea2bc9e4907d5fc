//! `starling user`: credentials for the API.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use starling_api::{AddUser, CredentialKind, Permission, UserRole, UserView};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Page, Style, Tone};
use crate::table::Rows;
use crate::{units, values};

/// Add, list and remove users of the API
#[derive(Args, Debug)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Subcommand, Debug)]
enum UserCommand {
    Add(AddArgs),
    Ls(ListArgs),
    Rm(RemoveArgs),
}

/// Add a user, and print a one-time line or a token
///
/// The user passes the line to `starling context add` within 24 hours. A user has one machine or one token.
#[derive(Args, Debug)]
struct AddArgs {
    /// User name, for example alice or alice@laptop
    name: String,
    /// The user's role
    #[arg(long, value_enum)]
    role: UserRole,
    /// Project that a deployer may change; repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    project: Vec<String>,
    /// Additional permission of a deployer; repeatable. Most of them give access to other projects or to the node
    #[arg(long, value_name = "PERMISSION", value_enum, value_delimiter = ',')]
    allow: Vec<Permission>,
    /// Host name that a deployer may publish: NAME, *.DOMAIN or *; repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Print a bearer token, for Prometheus, the web UI, a script or a task. Not for admins
    #[arg(long)]
    token: bool,
    /// Time after which the user's access ends, for example 12h or 90d [default: never]
    #[arg(long = "for", value_name = "DURATION", value_parser = values::duration)]
    valid_for: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// List users
#[derive(Args, Debug)]
struct ListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Revoke a user's credential
///
/// The user's open streams end. Prints the users that it added and the jobs of its projects, which all stay, and the
/// secrets that it could read.
#[derive(Args, Debug)]
struct RemoveArgs {
    /// User name
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn user(args: UserArgs) -> Result<ExitCode, CliError> {
    match args.command {
        UserCommand::Add(args) => add(args).await?,
        UserCommand::Ls(args) => match args.connect.client()?.users().await? {
            users if args.json => output::json(&users)?,
            users if users.items.is_empty() => {
                output::note("no users; add one with `starling user add`");
            }
            users => output::line(&table(&users.items, Style::of_stdout()))?,
        },
        UserCommand::Rm(args) => match args.connect.client()?.remove_user(&args.name).await? {
            user if args.json => output::json(&user)?,
            user => output::line(removed(&user, Style::of_stdout()).trim_end())?,
        },
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(args: AddArgs) -> Result<(), CliError> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let request = AddUser {
        name: args.name,
        token: args.token,
        access: starling_api::UserAccess {
            role: args.role,
            projects: args.project,
            allow: args.allow,
            hosts: args.host,
        },
        valid_for_ms: args.valid_for.map(millis),
        added_by: String::new(),
    };
    let added = args.connect.client()?.add_user(&request).await?;
    for warning in &added.warnings {
        output::note(&format!("warning: {}", output::plain(warning)));
    }
    if args.json {
        return Ok(output::json(&added)?);
    }
    output::line(&output::plain(&added.credential))?;
    output::note(match args.token {
        true => "The token is shown only once. Clients read it from STARLING_API_TOKEN.",
        false => {
            "On the user's machine, run `starling context add NAME` and paste this line. It works once, within 24 hours."
        }
    });
    Ok(())
}

fn removed(user: &UserView, style: Style) -> String {
    let mut page = Page::new(style);
    for name in &user.added_users {
        page.fact("added", &format!("user {name}, which stays valid"));
    }
    for secret in &user.exposed {
        page.fact("exposed", &format!("secret {secret}"));
    }
    for job in &user.jobs {
        page.fact("running", &format!("job {job}"));
    }
    format!(
        "removed user {}\n{}",
        output::plain(&user.name),
        page.finish()
    )
}

fn table(users: &[UserView], style: Style) -> String {
    let mut rows = Rows::new(&[
        "USER",
        "ROLE",
        "PROJECTS",
        "ALLOWED",
        "CREDENTIAL",
        "EXPIRES",
        "?ADDED BY",
    ]);
    for user in users {
        let allowed = user.access.allow.iter().map(|it| it.name().to_owned());
        let allowed: Vec<_> = allowed.chain(user.access.hosts.iter().cloned()).collect();
        let kind = match user.kind {
            CredentialKind::Invite => "unused line",
            CredentialKind::Key => "key",
            CredentialKind::Token => "token",
        };
        let expires = user
            .expires_at_ms
            .map_or_else(|| "never".to_owned(), units::moment);
        let (role, projects) = (user.access.role.to_string(), user.access.projects.join(","));
        let issuer = user.added_by.as_deref().into_iter();
        let issuer: Vec<_> = issuer
            .chain(user.issuer.as_ref().map(|it| it.label()))
            .collect();
        let cells = [
            user.name.clone(),
            role,
            projects,
            allowed.join(","),
            kind.to_owned(),
            expires,
            issuer.join(" on "),
        ];
        rows.row(Tone::Plain, cells);
    }
    rows.render(style)
}
