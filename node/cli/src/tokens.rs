//! `starling token`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use starling_api::{
    Answer, JoinTokenState, JoinTokenView, MemberRole, NewJoinToken, Quantity, TrustChange,
};

use crate::connect::Connect;
use crate::error::CliError;
use crate::members::{Target, list, role};
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{units, values};

/// Print a token for joining this cluster
///
/// Run `starling join` on the new machine and paste the token when prompted, or pass it in a file or on standard input.
/// Anyone who has the token can join, so limit it with --for. Without flags, it admits any number of admins until it is
/// revoked. Do not put it on a command line, where other users can see it.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// Role of the nodes that join: admin or worker
    #[arg(long, value_parser = role, default_value = "admin")]
    role: MemberRole,
    /// Maximum number of nodes that join [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,
    /// Time until the token expires, for example 10m, or `never`
    #[arg(long = "for", value_name = "TIME", value_parser = lifetime, default_value = "never")]
    lifetime: Lifetime,
    /// Grant a label to the workers that join, for example `ingress`; repeatable
    #[arg(long = "label", value_name = "LABEL")]
    labels: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// List the valid join tokens
    Ls {
        /// Include expired, used and revoked tokens
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Revoke a join token; the nodes that it has admitted remain members
    Revoke {
        /// Token ID from `token ls`, or a unique prefix
        id: String,
        #[command(flatten)]
        target: Target,
    },
}

/// `None` means that a token does not expire.
#[derive(Clone, Copy, Debug)]
struct Lifetime(Option<Duration>);

fn lifetime(text: &str) -> Result<Lifetime, String> {
    match text {
        "never" => Ok(Lifetime(None)),
        _ => values::duration(text).map(|time| Lifetime(Some(time))),
    }
}

pub async fn token(args: TokenArgs) -> Result<ExitCode, CliError> {
    match args.command {
        None => issue(args).await?,
        Some(TokenCommand::Ls { all, target }) => {
            let mut items = target.connect.client()?.trust().await?.tokens;
            items.retain(|token| all || token.state == JoinTokenState::Valid);
            let silent = Vec::new();
            match (target.json, items.is_empty()) {
                (true, _) => output::json(&Answer { items, silent })?,
                (false, true) => output::note("no valid join tokens; `starling token` issues one"),
                (false, false) => output::line(&table(&items, Style::of_stdout()))?,
            }
        }
        Some(TokenCommand::Revoke { id, target }) => {
            let client = target.connect.client()?;
            let changed = client
                .change_trust(&TrustChange::RevokeToken { id })
                .await?;
            let ids = changed.tokens.iter().map(|token| &token.id);
            target.print(&changed, &format!("revoked token {}", list(ids)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn issue(args: TokenArgs) -> Result<(), CliError> {
    let client = args.connect.client()?;
    let millis = args.lifetime.0.map(|time| time.as_millis());
    let token = NewJoinToken {
        role: args.role,
        uses: args.uses,
        labels: args.labels,
        valid_for: millis.map(|millis| Quantity::from(format!("{millis}ms"))),
    };
    // Without options, `--json` prints only the token.
    if token == NewJoinToken::default() {
        let token = client.token().await?;
        return Ok(match args.json {
            true => output::json(&token),
            false => output::line(&token.token),
        }?);
    }
    let issued = client
        .change_trust(&TrustChange::IssueToken { token })
        .await?;
    let target = Target {
        json: args.json,
        connect: args.connect,
    };
    target.print(&issued, issued.token.as_deref().unwrap_or_default())
}

fn table(tokens: &[JoinTokenView], style: Style) -> String {
    let mut rows = Rows::new(&[
        "!ID", "STATE", "ROLE", "LABELS", ">USES", "EXPIRES", "ISSUER",
    ]);
    for token in tokens {
        let tone = match token.state {
            JoinTokenState::Valid => Tone::Plain,
            _ => Tone::Dim,
        };
        let limit = token.max_uses.map(|most| format!(" of {most}"));
        let expiry = token.expires_at_ms.map(units::moment);
        let cells = [
            token.id.clone(),
            token.state.to_string(),
            token.role.to_string(),
            list(&token.labels),
            format!("{}{}", token.uses, limit.unwrap_or_default()),
            expiry.unwrap_or_else(|| "never".to_owned()),
            token.issuer.label().to_owned(),
        ];
        rows.row(tone, cells);
    }
    rows.render(style)
}
