//! `starling join`: moves this machine's daemon into another cluster.

use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use starling_api::{Client, ClientError, NodeState, NodeView};
use starling_cli::connect::Connect;
use starling_cli::error::CliError;
use starling_cli::output;
use starling_local::identity::leave_token;
use starling_net::HostPort;
use starling_sorted::SortedSet;
use starling_trust::join::cluster_of;
use starling_wire::token::Token;

use super::DEFAULT_PORT;

/// Maximum time to wait for the daemon to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time to wait for a reload after that.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a token, in bytes.
const MAX_TOKEN_BYTES: u64 = 16 << 10;

/// Join this machine to a cluster
///
/// Reads the token that `starling token` prints on a member, from a file, standard input or a prompt. This machine must
/// have no other members and no jobs. If no daemon is running, it joins at its next start.
///
/// A member that has lost contact because addresses have changed can also run this command, with a new token of its own
/// cluster. Its jobs and tasks are not affected.
#[derive(Args, Debug)]
pub(super) struct JoinArgs {
    /// File with the token, or `-` for standard input [default: prompt]
    file: Option<PathBuf>,
    /// Host name or IP address of the node that printed the token, if the token's own addresses do not reach it;
    /// repeatable. The default port is 4310
    #[arg(long, value_name = "HOST[:PORT]")]
    via: Vec<HostPort>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) async fn join(args: JoinArgs) -> Result<ExitCode, CliError> {
    let text = read(args.file.as_ref())?;
    let mut token = Token::parse(&text).map_err(|error| CliError::Usage(error.to_string()))?;
    if let Some((_, addrs)) = token.seeds.first_mut() {
        let via = args.via.iter().map(|host| host.multiaddr(DEFAULT_PORT));
        addrs.splice(..0, via);
    }
    let text = token.print();
    let client = args.connect.client()?;
    let before = client.health().await.ok();
    match client.join(&text).await {
        Err(ClientError::NoDaemon { source, .. })
            if source.kind() != io::ErrorKind::PermissionDenied && args.connect.api.is_none() =>
        {
            let dir = args.connect.dir()?;
            leave_token(&dir, &text).map_err(|error| CliError::Other(error.to_string()))?;
            output::note(&format!(
                "no daemon is running in {}; it will join when you start it with `starling up`",
                dir.display()
            ));
            return Ok(ExitCode::SUCCESS);
        }
        told => told?,
    }
    let cluster = cluster_of(&token).to_string();
    let mut seeds: Vec<String> = token
        .seeds
        .iter()
        .map(|(node, _)| node.to_string())
        .collect();
    let member = before.filter(|health| health.cluster == cluster);
    seeds.retain(|seed| member.as_ref().is_none_or(|health| health.node.id != *seed));
    let members = joined(&client, &cluster, &seeds, member.is_some()).await?;
    await_ingress_settings(&client).await;
    if args.json {
        output::json(&client.health().await?)?;
    } else {
        output::line(&format!(
            "joined a cluster of {}",
            output::count(members, "node")
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for the reload in which the daemon applies the cluster's ingress settings. It would interrupt the next command.
/// `status` reports a node that cannot apply them.
async fn await_ingress_settings(client: &Client) {
    let is_pending = async || {
        let me = client.health().await?.node;
        let pending = client.ingress().await?.pending;
        Ok::<_, ClientError>(pending.iter().any(|node| node.id == me.id))
    };
    let until = Instant::now() + RELOAD_TIMEOUT;
    while is_pending().await.unwrap_or(true) && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the daemon has found a member of the cluster. Returns the number of nodes. `seeds` are the IDs of the
/// other nodes in the token. A node that was a member already must find one of those, because it may still have peers
/// on its own side of a partition.
async fn joined(
    client: &Client,
    cluster: &str,
    seeds: &[String],
    was_member: bool,
) -> Result<u64, CliError> {
    let until = Instant::now() + JOIN_TIMEOUT;
    // Whether the daemon has restarted.
    let mut has_restarted = false;
    let mut reported = SortedSet::new();
    while Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(health) = client.health().await else {
            has_restarted = true;
            continue;
        };
        if health.cluster != cluster {
            if has_restarted {
                let text = "the cluster did not admit this machine, which remains a single node; see the daemon's log, \
                 and get a new token with `starling token` on a member";
                return Err(CliError::Other(text.to_owned()));
            }
            continue;
        }
        has_restarted = true;
        let nodes = client.nodes().await.map(|nodes| nodes.items);
        let there = nodes.unwrap_or_default().into_iter();
        let there = there.filter(|node| node.state == NodeState::Alive && !node.name.is_empty());
        let there: Vec<NodeView> = there.collect();
        let needs_seed = was_member && !seeds.is_empty();
        if there.len() > 1 && (!needs_seed || there.iter().any(|node| seeds.contains(&node.id))) {
            return Ok(u64::try_from(there.len()).unwrap_or(u64::MAX));
        }
        let links = client.links().await.map(|links| links.items);
        for link in links.unwrap_or_default() {
            if let Some(error) = link.error.filter(|_| seeds.contains(&link.node.id)) {
                let line = format!("cannot reach node {}: {error}", link.node.label());
                if reported.insert(line.clone()) {
                    output::note(&line);
                }
            }
        }
    }
    Err(CliError::Other(format!(
        "found no member of the cluster within {} s; the daemon keeps trying. Check that a firewall does not block \
         the members' port, or pass a reachable address with --via",
        JOIN_TIMEOUT.as_secs()
    )))
}

fn read(file: Option<&PathBuf>) -> Result<String, CliError> {
    let Some(file) = file.filter(|file| file.as_os_str() != "-") else {
        return from_input(file.is_none());
    };
    if file.to_str().is_some_and(|text| Token::parse(text).is_ok()) {
        let text = "other users can read a token on the command line; run `starling join` and paste it at the prompt";
        return Err(CliError::Usage(text.to_owned()));
    }
    let mut text = String::new();
    let read =
        std::fs::File::open(file).and_then(|it| it.take(MAX_TOKEN_BYTES).read_to_string(&mut text));
    read.map_err(|error| CliError::Usage(format!("{}: {error}", file.display())))?;
    Ok(text)
}

/// Reads the token from standard input. At a terminal, it prompts and hides the input.
fn from_input(asks: bool) -> Result<String, CliError> {
    let terminal = Term::stderr();
    if asks && io::stdin().is_terminal() && terminal.is_term() {
        output::note("Paste the output of `starling token` from a member (input is hidden):");
        return Ok(terminal.read_secure_line()?);
    }
    let mut text = String::new();
    io::stdin()
        .take(MAX_TOKEN_BYTES)
        .read_to_string(&mut text)?;
    Ok(text)
}
