//! `starling leave`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::{Client, ClientError, MemberRole, NodeRef, NodeState, choose_node};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, volume_moves};

/// Interval between requests for the node's state.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of failed requests after which the daemon counts as stopped. A proxy in front of it still accepts connections.
const MAX_FAILURES: u32 = 40;
/// Time after which tasks are evicted, so that their volumes can move.
const DRAIN_DEADLINE: Duration = Duration::from_secs(120);

/// Move a node's tasks and volumes to other nodes and stop its daemon
///
/// Services move as in an update, and other tasks restart elsewhere. The command fails if data would stay on the node.
/// The node rejoins when its daemon is started again. For a node that is dead, use `nodes rm`.
#[derive(Args, Debug)]
pub struct LeaveArgs {
    /// Node name or ID prefix [default: the node of the daemon]
    node: Option<String>,
    /// Leave the node's volumes and host paths where they are; their tasks wait for the node
    #[arg(long)]
    keep_data: bool,
    /// Return once the volumes have moved; the node leaves in the background
    #[arg(long)]
    detach: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn leave(args: LeaveArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let (me, nodes) = (client.health().await?.node, client.nodes().await?.items);
    let node =
        choose_node(args.node.as_ref().unwrap_or(&me.id), &nodes).map_err(ClientError::Refused)?;
    let name = output::plain(node.label());
    let is_gone = |state| matches!(state, NodeState::Dead | NodeState::Left);
    if nodes.iter().any(|it| it.id == node.id && is_gone(it.state)) {
        return Err(CliError::Other(format!(
            "node {name} is not running; `starling nodes rm {name}` removes it"
        )));
    }
    if !args.keep_data {
        let was_draining = nodes.iter().any(|it| it.id == node.id && it.draining);
        move_volumes(&client, &node, was_draining).await?;
    }
    warn_of_only_admin(&client, &node).await;
    client.leave(&node.id).await?;
    if !args.detach {
        follow(&client, &node, node.id == me.id).await?;
    }
    match (args.json, args.detach) {
        (true, _) => output::json(&node)?,
        (false, true) => output::line(&format!("{name} is leaving the cluster"))?,
        (false, false) => output::line(&format!("{name} has left the cluster"))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Moves the volumes with a drain. That ends afterwards, so that the node accepts tasks if it stays or returns.
async fn move_volumes(client: &Client, node: &NodeRef, was_draining: bool) -> Result<(), CliError> {
    let remedy = "the node has not left; use --keep-data to leave without this data";
    if !volume_moves::check(client, node, remedy).await? {
        return Ok(());
    }
    client.drain(&node.id, Some(DRAIN_DEADLINE)).await?;
    let moved = volume_moves::follow(client, node, DRAIN_DEADLINE, remedy).await;
    if !was_draining {
        client.undrain(&node.id).await?;
    }
    moved
}

/// A node that has left can return, but only with its data directory.
async fn warn_of_only_admin(client: &Client, node: &NodeRef) {
    let Ok(trust) = client.trust().await else {
        return;
    };
    let present = trust.members.iter();
    let present =
        present.filter(|it| it.role.is_some() && it.presence.as_deref() != Some("removed"));
    let (admins, workers): (Vec<_>, Vec<_>) =
        present.partition(|it| it.role == Some(MemberRole::Admin));
    if !workers.is_empty() && matches!(admins[..], [only] if only.node.id == node.id) {
        output::note(&format!(
            "{} is the only admin, so the cluster cannot be changed without it; before you delete its data directory, \
             start it again and run `starling trust grant NODE --role admin`",
            output::plain(node.label())
        ));
    }
}

/// Prints the number of remaining tasks until the node has left. The client's own daemon stops responding instead.
async fn follow(client: &Client, node: &NodeRef, is_own: bool) -> Result<(), CliError> {
    let name = output::plain(node.label());
    let (mut last, mut failures) = (None, 0);
    loop {
        let nodes = match client.nodes().await {
            Err(error) if is_own && (error.is_no_daemon() || failures == MAX_FAILURES) => {
                return Ok(());
            }
            Err(_) if is_own => {
                failures += 1;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            nodes => nodes?.items,
        };
        let found = nodes.iter().find(|it| it.id == node.id);
        let Some(found) = found.filter(|it| it.state != NodeState::Left) else {
            return Ok(());
        };
        if found.state == NodeState::Dead {
            return Err(CliError::Other(format!(
                "node {name} stopped responding before it had left; if it stays down, run `starling nodes rm {name}`"
            )));
        }
        if last.replace(found.running) != Some(found.running) && found.running > 0 {
            let tasks = output::count(found.running.into(), "task");
            output::note(&format!("{name} is leaving: {tasks} still running"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
