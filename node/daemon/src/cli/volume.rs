//! `starling volume`: where named volumes are.

mod archive;

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::{Client, CopyVolume, NodeState, VolumeDetail, VolumeProgress, VolumeView};

use super::connect::Connect;
use super::error::CliError;
use super::output::{self, Style, Tone};
use super::ps::silent;
use super::table::Rows;
use super::units;

/// Show where named volumes are, copy, move and delete them, or give them up
///
/// The first task that uses a volume makes its node the volume's home. From then on tasks that use it run there, and
/// wait while that node is away.
#[derive(Args, Debug)]
pub(super) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Subcommand, Debug)]
enum VolumeCommand {
    /// List the volumes, each with the node that has its data
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show where a volume is, how large, and which tasks use it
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
    /// What did not change since that node's last copy does not travel again. A copy can take the volume's place when
    /// its node is lost. Ctrl-C gives it up.
    Copy {
        /// The volume's name
        name: String,
        /// The other node: its name or the beginning of its id
        node: String,
        /// Have the volume move there: from then on its tasks run there. None may use it now; those that come meanwhile
        /// wait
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
    /// Delete a volume that no task uses, with its data
    ///
    /// The next task that uses a volume of that name begins with an empty one.
    Rm {
        /// The volume's name
        name: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Give up the data of a volume whose node is gone for good
    ///
    /// The next task that uses the volume may start on any node, with an empty one. What the old node has is not
    /// removed, and does not count any more if that comes back.
    Forget {
        /// The volume's name
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
}

pub(super) async fn volume(args: VolumeArgs) -> Result<ExitCode, CliError> {
    match args.command {
        VolumeCommand::Ls { json, connect } => {
            let volumes = connect.client()?.volumes().await?;
            if json {
                output::json(&volumes)?;
            } else if volumes.items.is_empty() {
                output::note("no task has used a named volume yet");
            } else {
                output::line(&volumes_table(&volumes.items, Style::of_stdout()))?;
                silent(&volumes.silent);
            }
        }
        VolumeCommand::Inspect {
            name,
            json,
            connect,
        } => {
            let volume = connect.client()?.volume(&name).await?;
            if json {
                output::json(&volume)?;
            } else {
                output::line(&detail(&volume))?;
            }
        }
        VolumeCommand::Copy {
            name,
            node,
            moves,
            json,
            connect,
        } => copy(&connect.client()?, &name, CopyVolume { node, moves }, json).await?,
        VolumeCommand::Rm {
            name,
            yes,
            json,
            connect,
        } => {
            let client = connect.client()?;
            if !yes {
                let volume = client.volume(&name).await?;
                confirm(&format!(
                    "All data of volume {} on {} will be deleted.",
                    output::plain(&volume.name),
                    output::plain(volume.node.label())
                ))?;
            }
            let removed = client.remove_volume(&name).await?;
            if json {
                output::json(&removed)?;
            } else {
                output::line(&format!("deleted: {}", output::plain(&removed.volume)))?;
            }
        }
        VolumeCommand::Export(args) => return archive::export(args).await,
        VolumeCommand::Import(args) => return archive::import(args).await,
        VolumeCommand::Forget {
            name,
            json,
            connect,
        } => {
            let forgotten = connect.client()?.forget_volume(&name).await?;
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

/// Copies a volume, and shows how far that is.
async fn copy(
    client: &Client,
    name: &str,
    request: CopyVolume,
    json: bool,
) -> Result<(), CliError> {
    let mut steps = client.copy_volume(name, &request).await?;
    // It shows nothing where standard error is no terminal.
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
        let text =
            format!("nobody says what became of the copy; `starling volume inspect {name}` does");
        return Err(CliError::Other(output::plain(&text)));
    }
    if json {
        return Ok(output::json(&last)?);
    }
    let (name, node) = (output::plain(name), output::plain(&request.node));
    Ok(output::line(&if request.moves {
        format!("moved: tasks that use {name} run on {node} from now on")
    } else {
        format!("copied: {node} has {name} as it was when this began")
    })?)
}

/// Goes on if the user says so.
fn confirm(what: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Usage(format!("{what} Say --yes if it is to be")));
    }
    output::note(&format!("{what} Go on? [y/N]"));
    let mut answer = String::new();
    io::stdin().lock().take(16).read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(CliError::Other("nothing was done".to_owned())),
    }
}

fn detail(volume: &VolumeDetail) -> String {
    let mut lines = vec![(
        "node",
        format!(
            "{} ({})",
            output::plain(volume.node.label()),
            state(volume.node_state).1
        ),
    )];
    if let Some(size) = volume.size {
        lines.push(("size", units::bytes(size)));
    }
    if let Some(problem) = &volume.problem {
        lines.push(("problem", output::plain(problem)));
    }
    for copy in &volume.copies {
        let (node, now) = (output::plain(copy.node.label()), units::now_ms());
        let away = match copy.node_state {
            Some(NodeState::Alive | NodeState::Suspect) => "",
            _ => ", out of sight",
        };
        let (size, age) = (units::bytes(copy.size), units::ago(now, copy.taken_at_ms));
        lines.push(("copy", format!("on {node}{away}: {size}, {age}")));
    }
    for user in &volume.tasks {
        let name = match &*user.name {
            "" => String::new(),
            name => format!(" ({})", output::plain(name)),
        };
        lines.push(("used by", format!("{}{name}", user.task)));
    }
    let lines = lines.iter().map(|(key, value)| format!("{key:<8} {value}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// How the node of a volume is.
const fn state(node: Option<NodeState>) -> (Tone, &'static str) {
    match node {
        Some(NodeState::Alive) => (Tone::Plain, "there"),
        Some(NodeState::Left) => (Tone::Bad, "has left the cluster"),
        _ => (Tone::Bad, "out of sight"),
    }
}

fn volumes_table(volumes: &[VolumeView], style: Style) -> String {
    let mut rows = Rows::new(&["VOLUME", "NODE", "STATE"]);
    for volume in volumes {
        let (tone, state) = state(volume.node_state);
        let node = volume.node.label().to_owned();
        rows.row(tone, [volume.name.clone(), node, state.to_owned()]);
    }
    rows.render(style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_api::{NodeRef, VolumeCopyView, VolumeUser};

    #[test]
    fn a_volume_is_shown_with_its_size_and_users() {
        let volume = VolumeDetail {
            name: "db".into(),
            node: NodeRef {
                id: "1a2b".into(),
                name: "nas\u{1b}[2J".into(),
            },
            node_state: Some(NodeState::Alive),
            size: Some(2 << 20),
            tasks: vec![VolumeUser {
                task: "0123.0".into(),
                name: "web".into(),
            }],
            copies: vec![VolumeCopyView {
                node: NodeRef {
                    id: "3c4d".into(),
                    name: "attic".into(),
                },
                node_state: None,
                taken_at_ms: units::now_ms() - 120_000,
                size: 2 << 20,
            }],
            problem: None,
        };
        let text = detail(&volume);
        assert!(!text.contains('\u{1b}'), "{text}");
        for part in [
            "(there)",
            "2MiB",
            "0123.0 (web)",
            "on attic, out of sight: 2MiB, ",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_volume_is_shown_with_its_node() {
        let volume = |name: &str, node_state| VolumeView {
            name: name.into(),
            node: NodeRef {
                id: "1a2b".into(),
                name: "nas".into(),
            },
            node_state,
        };
        let volumes = [
            volume("db", Some(NodeState::Alive)),
            volume("media", Some(NodeState::Dead)),
            volume("old", None),
        ];
        let style = Style {
            colours: false,
            width: usize::MAX,
        };
        let table = volumes_table(&volumes, style);
        let lines: Vec<Vec<_>> = table
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[1], ["db", "nas", "there"]);
        assert_eq!(lines[2], ["media", "nas", "out", "of", "sight"]);
        assert_eq!(lines[3][..3], ["old", "nas", "out"]);
    }
}
