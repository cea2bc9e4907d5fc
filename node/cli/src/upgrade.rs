//! `starling upgrade`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use starling_api::Client;
use starling_api::fleet::{NodeUpgrade, PackageName, UpgradeRequest, UpgradeView};
use starling_sorted::SortedMap;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::reconnect::Reconnect;
use crate::table::Rows;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which nodes must stay offline before the command ends without them.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Upgrade Starling on all nodes, one at a time, or show the latest upgrade
///
/// Each node checks the new program, and runs it for 30 seconds before it installs the package. Tasks keep running. If the new
/// version fails, the node returns to the old one and the upgrade halts. Nodes that are offline follow when they return.
/// Ctrl-C leaves the upgrade running.
#[derive(Args, Debug)]
pub struct UpgradeArgs {
    /// The .deb or .tar.gz packages of one version, for each architecture
    #[arg(value_name = "PACKAGE")]
    packages: Vec<PathBuf>,
    /// Halt the latest upgrade; nodes that have it keep the new version
    #[arg(long, conflicts_with = "packages")]
    cancel: bool,
    /// Return immediately; the upgrade continues in the background
    #[arg(long)]
    detach: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// The file name of a package, and its parts.
pub(crate) fn package_name(path: &Path) -> Result<(&str, PackageName<'_>), CliError> {
    let name = path
        .file_name()
        .and_then(|it| it.to_str())
        .unwrap_or_default();
    let parsed = PackageName::parse(name).map_err(|error| CliError::Usage(error.to_string()))?;
    match path.is_file() {
        true => Ok((name, parsed)),
        false => Err(CliError::Usage(format!("{}: no such file", path.display()))),
    }
}

pub(crate) async fn upgrade(args: UpgradeArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let waits = !args.packages.is_empty() && !args.detach;
    let view = match &args.packages[..] {
        [] if args.cancel => client.halt_upgrade().await?,
        [] => client.upgrade().await?,
        packages => begin(&client, packages).await?,
    };
    let view = if waits {
        watch(&client, view).await?
    } else {
        view
    };
    match args.json {
        true => output::json(&view)?,
        false => output::line(&table(&view))?,
    }
    match failure(&view) {
        Some(reason) if waits => Err(CliError::Other(output::plain(&format!(
            "the upgrade is halted: {reason}; to continue, run `starling upgrade` with the same or corrected packages"
        )))),
        None if waits && view.nodes.iter().all(|it| it.state != "done") => {
            Err(CliError::Other("no node was upgraded".to_owned()))
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

async fn begin(client: &Client, packages: &[PathBuf]) -> Result<UpgradeView, CliError> {
    let (mut request, mut contents) = (UpgradeRequest::default(), Vec::new());
    for path in packages {
        let name = package_name(path)?.0.to_owned();
        let packed =
            starling_content::pack(path).map_err(|error| CliError::Usage(error.to_string()))?;
        request.packages.insert(name, packed.name().to_string());
        contents.push(Arc::new(packed));
    }
    crate::files::send_all(client, contents).await?;
    Ok(client.begin_upgrade(&request).await?)
}

fn describe(node: &NodeUpgrade) -> String {
    let state = if node.is_live {
        node.state.clone()
    } else {
        format!("{} (offline)", node.state)
    };
    node.detail
        .iter()
        .fold(state, |state, detail| format!("{state}: {detail}"))
}

/// The reason why an upgrade does not continue by itself, if any.
fn failure(view: &UpgradeView) -> Option<String> {
    let failed = view.nodes.iter().find(|it| it.state == "failed");
    view.halted
        .clone()
        .or_else(|| failed.map(|it| format!("{}: {}", it.node.label(), describe(it))))
}

/// Reports each change until the reachable nodes have finished. The daemon restarts meanwhile.
async fn watch(client: &Client, mut view: UpgradeView) -> Result<UpgradeView, CliError> {
    let (mut reported, mut reconnect) = (SortedMap::new(), Reconnect::default());
    let (members, mut last_open) = (view.nodes.len(), Instant::now());
    loop {
        for node in view.nodes.iter().filter(|it| it.state != "waiting") {
            let line = output::plain(&format!("{}: {}", node.node.label(), describe(node)));
            // The detail is missing while a node restarts.
            if !reported
                .get(&node.node.id)
                .is_some_and(|it: &String| it.starts_with(&line))
            {
                output::note(&line);
                reported.insert(node.node.id.clone(), line);
            }
        }
        let is_open =
            |it: &NodeUpgrade| it.state == "installing" || (it.is_live && it.state == "waiting");
        // A daemon that has just restarted may not have reached the others yet.
        if view.nodes.iter().any(is_open) {
            last_open = Instant::now();
        }
        let has_all = view.nodes.iter().all(|it| it.is_live) && !view.nodes.iter().any(is_open);
        if failure(&view).is_some()
            || (has_all && view.nodes.len() >= members)
            || last_open.elapsed() > SETTLE_TIME
        {
            return Ok(view);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.upgrade().await {
            Ok(next) if next.id != view.id => {
                return Err(CliError::Other(
                    "a later upgrade has replaced this one".to_owned(),
                ));
            }
            Ok(next) => view = next,
            Err(error) if reconnect.wait(&error) => continue,
            Err(error) => return Err(error.into()),
        }
        reconnect.reset();
    }
}

fn table(view: &UpgradeView) -> String {
    let mut rows = Rows::new(&["NODE", "VERSION", "STATE"]);
    for node in &view.nodes {
        let tone = match &*node.state {
            "done" => Tone::Plain,
            "failed" => Tone::Bad,
            "skipped" => Tone::Dim,
            _ => Tone::Busy,
        };
        rows.row(
            tone,
            [
                node.node.label().to_owned(),
                node.version.clone(),
                describe(node),
            ],
        );
    }
    let halted = view
        .halted
        .as_ref()
        .map(|it| format!(", halted: {it}"))
        .unwrap_or_default();
    format!(
        "{}\n{}",
        output::plain(&format!("upgrade to {}{halted}", view.version)),
        rows.render(Style::of_stdout())
    )
}
