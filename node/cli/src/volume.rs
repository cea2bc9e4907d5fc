//! `starling volume`: manage named volumes.

pub(crate) mod archive;

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::{
    AdoptVolume, Client, CopyVolume, PromoteVolume, Streamed, VolumeProgress, VolumeView,
};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, volume_status};

/// List, copy, move, recover and delete named volumes
///
/// The node that first runs a task with a volume becomes the volume's home. Tasks that use the volume then run on that
/// node, and wait while it is unreachable.
#[derive(Args, Debug)]
pub struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Subcommand, Debug)]
enum VolumeCommand {
    /// List the volumes with their homes, copies, errors and leftovers
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show a volume's home, size and copies, and the tasks that use it
    Inspect {
        /// The volume's name
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Copy a volume to another node
    ///
    /// Transfers only the changes since that node's last copy. A copy can be promoted if the volume's home is lost.
    /// Ctrl-C cancels the transfer.
    Copy {
        /// The volume's name
        name: String,
        /// Destination node, by name or ID prefix
        node: String,
        /// Make the destination the volume's home. The volume must not be in use; new tasks wait for the move
        #[arg(long = "move")]
        moves: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    Export(archive::ExportArgs),
    Import(archive::ImportArgs),
    /// Continue from a copy of a volume whose home is gone or has lost the data
    ///
    /// The volumes that are copied together with it are promoted too. Writes since the copy are missing. Data that the
    /// old home still has becomes a leftover.
    Promote {
        /// The volume's name
        name: String,
        /// The new home. By default the old home if it is reachable, else the node with the newest copy
        node: Option<String>,
        /// Use the previous generation of the copy. The new home is the node that has it
        #[arg(long)]
        older: bool,
        /// Promote even if the home is reachable and has its data. Running tasks are restarted
        #[arg(long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Declare the data on a node to be the volume, and make that node its home
    ///
    /// Use it after a reinstall that kept the data, or after moving a disk. A former home adopts its latest leftover. On
    /// a home that has lost the data, it accepts an empty volume.
    Adopt {
        /// The volume's name
        name: String,
        /// The node that has the data
        node: String,
        /// Adopt even if that replaces a reachable home, or replaces copies by empty or old data
        #[arg(long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Delete a volume that no task uses, with its data and leftovers
    ///
    /// The next task that uses a volume of that name begins with an empty one.
    Rm {
        /// The volume's name
        name: String,
        /// Delete it even if it has copies, which are discarded too
        #[arg(long)]
        force: bool,
        /// Delete only its leftovers, and keep the volume
        #[arg(long, conflicts_with = "force")]
        leftovers: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Abandon the data of a volume whose home is permanently lost
    ///
    /// The next task that uses the volume may start on any node, with an empty one. If the old node comes back, its
    /// data becomes a leftover. To continue from a copy, use `promote` instead.
    Forget {
        /// The volume's name
        name: String,
        /// Forget it even if a task uses it, or if it has copies, which are discarded
        #[arg(long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
}

pub(crate) async fn volume(args: VolumeArgs) -> Result<ExitCode, CliError> {
    match args.command {
        VolumeCommand::Ls { json, connect } => {
            volume_status::list(&connect.client()?, json).await?;
        }
        VolumeCommand::Inspect {
            name,
            json,
            connect,
        } => volume_status::inspect(&connect.client()?, &name, json).await?,
        VolumeCommand::Copy {
            name,
            node,
            moves,
            json,
            connect,
        } => copy(&connect.client()?, &name, CopyVolume { node, moves }, json).await?,
        VolumeCommand::Promote {
            name,
            node,
            older,
            force,
            json,
            connect,
        } => {
            let request = PromoteVolume { node, older, force };
            let promoted = connect.client()?.promote_volume(&name, &request).await?;
            recovered(promoted, "promoted", json).await?;
        }
        VolumeCommand::Adopt {
            name,
            node,
            force,
            json,
            connect,
        } => {
            let request = AdoptVolume { node, force };
            let adopted = connect.client()?.adopt_volume(&name, &request).await?;
            recovered(adopted, "adopted", json).await?;
        }
        VolumeCommand::Rm {
            name,
            force,
            leftovers,
            yes,
            json,
            connect,
        } => {
            let client = connect.client()?;
            if !yes {
                confirm(&volume_status::deletion(&client, &name, leftovers).await?)?;
            }
            let finds_none = leftovers && {
                let all = client.volume_status().await?;
                all.items
                    .iter()
                    .flat_map(|it| &it.leftovers)
                    .chain(&all.leftovers)
                    .all(|it| it.volume != name)
            };
            let (removed, what) = match (leftovers, force) {
                (true, _) => (
                    client.remove_volume_leftovers(&name).await?,
                    "the leftovers of ",
                ),
                (false, true) => (client.force_remove_volume(&name).await?, ""),
                (false, false) => (client.remove_volume(&name).await?, ""),
            };
            if json {
                output::json(&removed)?;
            } else if finds_none {
                output::line(&format!(
                    "nothing was deleted: no reachable node has leftovers of {}",
                    output::plain(&name)
                ))?;
            } else {
                output::line(&format!(
                    "deleted: {what}{}",
                    output::plain(&removed.volume)
                ))?;
            }
        }
        VolumeCommand::Export(args) => return archive::export(args).await,
        VolumeCommand::Import(args) => return archive::import(args).await,
        VolumeCommand::Forget {
            name,
            force,
            json,
            connect,
        } => {
            let client = connect.client()?;
            let forgotten = if force {
                client.force_forget_volume(&name).await?
            } else {
                client.forget_volume(&name).await?
            };
            if json {
                output::json(&forgotten)?;
            } else {
                output::line(&format!(
                    "forgotten: the next task that uses {} may start on any node, with an empty volume",
                    output::plain(&forgotten.volume)
                ))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for a promotion or an adoption, and shows the new home.
async fn recovered(
    mut answer: Streamed<VolumeView>,
    done: &str,
    json: bool,
) -> Result<(), CliError> {
    let Some(home) = answer.next().await.transpose()? else {
        let text = "the daemon closed the connection without a result; check `starling volume ls`";
        return Err(CliError::Other(text.to_owned()));
    };
    if json {
        return Ok(output::json(&home)?);
    }
    let text = format!(
        "{done}: tasks that use {} run on {}",
        home.name,
        home.node.label()
    );
    Ok(output::line(&output::plain(&text))?)
}

/// Copies a volume and shows the progress.
async fn copy(
    client: &Client,
    name: &str,
    request: CopyVolume,
    json: bool,
) -> Result<(), CliError> {
    let mut steps = client.copy_volume(name, &request).await?;
    // The bar is hidden unless standard error is a terminal.
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes}  {elapsed}") {
        bar.set_style(style);
    }
    let mut last = VolumeProgress::default();
    while let Some(far) = steps.next().await {
        last = far.inspect_err(|_| bar.finish_and_clear())?;
        bar.set_length(last.total);
        bar.set_position(last.came);
    }
    bar.finish_and_clear();
    if !last.done {
        let text = format!(
            "the daemon closed the connection without a result; check `starling volume inspect {name}`"
        );
        return Err(CliError::Other(output::plain(&text)));
    }
    if json {
        return Ok(output::json(&last)?);
    }
    let (name, node) = (output::plain(name), output::plain(&request.node));
    Ok(output::line(&if request.moves {
        format!("moved: tasks that use {name} now run on {node}")
    } else {
        format!("copied: {node} has {name} as of the start of the copy")
    })?)
}

/// Asks the user for confirmation.
pub(crate) fn confirm(what: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Usage(format!("{what} Pass --yes to confirm")));
    }
    output::note(&format!("{what} Continue? [y/N]"));
    let mut answer = String::new();
    io::stdin().lock().take(16).read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(CliError::Other("cancelled".to_owned())),
    }
}
