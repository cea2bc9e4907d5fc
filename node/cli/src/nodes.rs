//! `starling nodes`, `drain` and `undrain`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use starling_api::text::clock_off;
use starling_api::{
    Answer, Drain, LinkRoute, LinkView, MemberRole, MemberView, NodeState, NodeView,
};

use crate::connect::Connect;
use crate::error::CliError;
use crate::node_conditions::conditions;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::table::Rows;
use crate::{units, values};

/// List the cluster's nodes with state, load, free resources and route
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct NodesArgs {
    #[command(subcommand)]
    command: Option<NodesCommand>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum NodesCommand {
    Add(crate::new_node::AddArgs),
    Label(LabelArgs),
    Replace(crate::replace_node::ReplaceArgs),
    Rm(RemoveArgs),
}

/// Set or remove the labels of a node, or list them
///
/// The node stores the changes, which override its configuration. Running tasks stay where they are. A worker gets no
/// permission this way; see `starling trust grant`.
#[derive(Args, Debug)]
struct LabelArgs {
    /// Node name or ID prefix
    node: String,
    /// KEY=VALUE sets a label, and KEY- removes one
    #[arg(value_name = "LABEL", value_parser = label_change)]
    labels: Vec<(String, Option<String>)>,
    /// Return to the labels of the node's configuration first
    #[arg(long)]
    reset: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

fn label_change(text: &str) -> Result<(String, Option<String>), String> {
    match text.strip_suffix('-').filter(|it| !it.contains('=')) {
        Some(key) => Ok((key.to_owned(), None)),
        None => values::label(text).map(|(key, value)| (key, Some(value))),
    }
}

async fn label(args: LabelArgs) -> Result<ExitCode, CliError> {
    let change = starling_api::fleet::LabelChange {
        labels: args.labels.into_iter().collect(),
        reset: args.reset,
    };
    let node = args
        .connect
        .client()?
        .label_node(&args.node, &change)
        .await?;
    let labels = Vec::from_iter(
        node.labels
            .iter()
            .map(|(key, value)| format!("{key}={value}")),
    );
    let labels = if labels.is_empty() {
        "no labels".to_owned()
    } else {
        labels.join(" ")
    };
    match args.json {
        true => output::json(&node)?,
        false => output::line(&output::plain(&format!("{}: {labels}", node.node.label())))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Remove a node that is dead or has left
///
/// All nodes stop listing it and waiting for it, and its jobs get other owners. It rejoins if it is started again. For a
/// node that is alive, use `leave`.
#[derive(Args, Debug)]
struct RemoveArgs {
    /// Node name or ID prefix
    node: String,
    /// Remove the node even if it is the home of a volume; the volume's tasks keep waiting
    #[arg(long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Stop placing new tasks on a node
#[derive(Args, Debug)]
pub struct DrainArgs {
    /// Node name or ID prefix
    node: String,
    /// Move services and volumes now, and evict the tasks that remain after this time. Waits for the volumes, and fails
    /// if data stays on the node [default: nothing is moved]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    deadline: Option<Duration>,
    /// Do not wait for the volumes
    #[arg(long)]
    detach: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Let a drained node accept tasks again
#[derive(Args, Debug)]
pub struct UndrainArgs {
    /// Node name or ID prefix
    node: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// A node in the output of `nodes --json`.
#[derive(Serialize)]
struct LinkedNode<'a> {
    #[serde(flatten)]
    node: &'a NodeView,
    #[serde(skip_serializing_if = "Option::is_none")]
    link: Option<&'a LinkView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<MemberRole>,
}

async fn remove(args: RemoveArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let node = client.remove_node(&args.node, args.force).await?;
    if args.json {
        output::json(&node)?;
    } else {
        output::line(&format!("removed node {}", output::plain(node.label())))?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn nodes(args: NodesArgs) -> Result<ExitCode, CliError> {
    match args.command {
        Some(NodesCommand::Add(args)) => return crate::new_node::add(args).await,
        Some(NodesCommand::Label(args)) => return label(args).await,
        Some(NodesCommand::Replace(args)) => return crate::replace_node::replace(args).await,
        Some(NodesCommand::Rm(args)) => return remove(args).await,
        None => {}
    }
    let client = args.connect.client()?;
    let nodes = client.nodes().await?;
    // The nodes are listed even if their links or roles are unavailable.
    let links = client
        .links()
        .await
        .map(|links| links.items)
        .unwrap_or_default();
    let trust = client.trust().await.unwrap_or_default();
    if args.json {
        let items = nodes.items.iter().map(|node| LinkedNode {
            node,
            link: link_to(node, &links),
            role: membership(node, &trust.members).and_then(|it| it.role),
        });
        output::json(&Answer {
            items: items.collect(),
            silent: nodes.silent,
        })?;
    } else {
        let table = nodes_table(&nodes.items, &links, &trust.members, Style::of_stdout());
        output::line(&table)?;
        if let Some(text) = guarantee(&nodes.items) {
            output::line(&text)?;
        }
        let clocks = nodes.items.iter().filter_map(clock_off);
        for text in clocks.chain(nodes.items.iter().flat_map(conditions)) {
            output::line(&text)?;
        }
        for node in nodes.items.iter().filter(|it| it.state == NodeState::Alive) {
            if let Some(error) = link_to(node, &links).and_then(|link| link.error.as_ref()) {
                let text = format!("no route to {}: {error}", node.reference().label());
                output::line(&output::plain(&text))?;
            }
        }
        silent(&nodes.silent);
        crate::members::warn(&trust.problems());
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn drain(args: DrainArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let drain = client.drain(&args.node, args.deadline).await?;
    print_drain(&drain, args.json)?;
    match args.deadline.filter(|_| !args.detach) {
        Some(deadline) => {
            let remedy = "the node keeps draining, and the tasks of these volumes wait for `starling undrain`";
            crate::volume_moves::follow(&client, &drain.node, deadline, remedy).await?;
        }
        None => crate::volume_moves::warn(&client, &drain.node, args.deadline.is_some()).await,
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn undrain(args: UndrainArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    print_drain(&client.undrain(&args.node).await?, args.json)?;
    Ok(ExitCode::SUCCESS)
}

/// Describes the guarantees that hold while nodes are dead. Returns `None` if no node is dead.
pub(crate) fn guarantee(nodes: &[NodeView]) -> Option<String> {
    let members = nodes.iter().filter(|node| node.state != NodeState::Left);
    let all = members.clone().count();
    let there = members.filter(|node| node.state != NodeState::Dead).count();
    if there == all {
        return None;
    }
    Some(format!(
        "{there} of {all} nodes reachable: at-least-once jobs fail over from the other nodes; \
         at-most-once jobs run only where a majority of their owners is reachable"
    ))
}

fn print_drain(drain: &Drain, json: bool) -> Result<(), CliError> {
    if json {
        output::json(drain)?;
        return Ok(());
    }
    let node = output::plain(drain.node.label());
    let tasks = output::count(drain.running.into(), "task");
    output::line(&if drain.draining {
        format!("{node} is draining; {tasks} still running")
    } else {
        format!("{node} accepts tasks; {tasks} running")
    })?;
    Ok(())
}

fn link_to<'a>(node: &NodeView, links: &'a [LinkView]) -> Option<&'a LinkView> {
    links.iter().find(|link| link.node.id == node.id)
}

fn membership<'a>(node: &NodeView, members: &'a [MemberView]) -> Option<&'a MemberView> {
    members.iter().find(|member| member.node.id == node.id)
}

/// A node's role, or the reason why it has none.
fn role(member: &MemberView) -> String {
    let role = member.role.map(|role| role.to_string());
    role.unwrap_or_else(|| member.admission.to_string())
}

fn route(link: &LinkView) -> String {
    match (&link.via, link.route) {
        (Some(relay), _) => format!("via {}", relay.label()),
        (None, LinkRoute::Punched) => "punched".to_owned(),
        (None, LinkRoute::NoRoute) => "no route".to_owned(),
        (None, _) => "direct".to_owned(),
    }
}

fn round_trip(millis: f64) -> String {
    format!("{millis:.*}ms", usize::from(millis < 10.0))
}

/// An empty table of nodes. The last column, the role, is omitted if all nodes are admins.
fn nodes_header(nodes: &[NodeView], links: &[LinkView], members: &[MemberView]) -> Rows {
    let is_indirect =
        |link: &LinkView| matches!(link.route, LinkRoute::Relayed | LinkRoute::Punched);
    let shows_routes = links.iter().any(is_indirect);
    let has_versions = nodes.iter().any(|it| it.version != nodes[0].version);
    let mut columns = vec![
        "NODE",
        "?ID",
        "STATE",
        if has_versions { "VERSION" } else { "?VERSION" },
        "?SYSTEM",
        "?CONTAINERS",
        "?VMS",
        ">TASKS",
        ">CPU FREE",
        "?>CPU IDLE",
        ">MEMORY FREE",
        "?>DISK FREE",
        ">PRESSURE",
        ">SEEN",
        if shows_routes { "ROUTE" } else { "?ROUTE" },
        "?>RTT",
    ];
    let mut listed = nodes.iter().filter_map(|node| membership(node, members));
    if listed.any(|member| member.role != Some(MemberRole::Admin)) {
        columns.push("ROLE");
    }
    Rows::new(&columns)
}

pub(crate) fn nodes_table(
    nodes: &[NodeView],
    links: &[LinkView],
    members: &[MemberView],
    style: Style,
) -> String {
    let mut rows = nodes_header(nodes, links, members);
    for node in nodes {
        let state = match node.state {
            NodeState::Alive if node.storage_fault.is_some() => "disk error".to_owned(),
            NodeState::Alive if node.draining => "draining".to_owned(),
            state => state.to_string(),
        };
        let (worst, pressure) = node.pressure.worst();
        let of = |free: String, all: String| format!("{free} of {all}");
        let link = link_to(node, links);
        let none = || "-".to_owned();
        let here = if node.is_self { " *" } else { "" };
        rows.row(
            tone(node),
            [
                format!("{}{here}", node.reference().label()),
                node.id.get(..8).unwrap_or(&node.id).to_owned(),
                state,
                node.version.clone(),
                format!("{} {}", node.os, node.arch),
                containers(node),
                vms(node),
                node.running.to_string(),
                of(
                    units::cores(node.free.cpu_millis),
                    units::cores(node.capacity.cpu_millis),
                ),
                units::cores(node.idle_cpu_millis),
                of(
                    units::bytes(node.free.memory),
                    units::bytes(node.capacity.memory),
                ),
                units::bytes(node.free.disk),
                format!("{worst} {}", units::percent(pressure)),
                units::span(node.record_age_ms),
                link.map_or_else(none, route),
                link.and_then(|link| link.rtt_ms)
                    .map_or_else(none, round_trip),
                membership(node, members).map_or_else(none, role),
            ],
        );
    }
    rows.render(style)
}

/// Formats a node's container runtime.
pub(crate) fn containers(node: &NodeView) -> String {
    node.containers.as_ref().map_or_else(
        || "-".to_owned(),
        |there| format!("{} {}", there.engine, there.version),
    )
}

/// Formats a node's hypervisor.
pub(crate) fn vms(node: &NodeView) -> String {
    let there = node.vms.as_ref();
    there.map_or_else(|| "-".to_owned(), |there| there.accelerator.clone())
}

const fn tone(node: &NodeView) -> Tone {
    match node.state {
        NodeState::Alive if node.draining => Tone::Busy,
        NodeState::Alive => Tone::Plain,
        NodeState::Suspect => Tone::Busy,
        NodeState::Dead => Tone::Bad,
        NodeState::Left => Tone::Dim,
    }
}
