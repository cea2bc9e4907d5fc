//! `starling volume export` and `starling volume import`.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::{
    ArchiveProgress, Client, ExportVolume, ImportVolume, Streamed, VolumeArchive, VolumeKind,
};
use starling_content::{List, comment_header, digest, pack};
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use crate::connect::Connect;
use crate::error::CliError;
use crate::signals::{INTERRUPTED, Stop};
use crate::{files, output, units};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Process,
    Container,
}

impl From<Kind> for VolumeKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Process => Self::Process,
            Kind::Container => Self::Container,
        }
    }
}

/// Write a volume to a tar archive
///
/// The archive is crash-consistent: tasks that are writing to the volume are frozen briefly. The files are in the
/// archive's directory `volume`.
#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// The volume's name
    name: String,
    /// The archive, or - for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The node whose data is exported, for a leftover or a job that names its node [default: the volume's home]
    #[arg(long)]
    node: Option<String>,
    /// Which volume to export if both processes and containers have one of this name
    #[arg(long)]
    kind: Option<Kind>,
    /// Print JSON; needs a FILE
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Create or replace a volume from a tar archive
///
/// The archive is one from `volume export`, or any uncompressed tar archive of the volume's files. It is validated before
/// anything changes.
#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// The volume's name
    name: String,
    /// The archive, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The home of a new volume, or of one whose home is unreachable [default: this node]
    #[arg(long)]
    node: Option<String>,
    /// Which tasks will use it [default: as the existing volume, or as the exported one]
    #[arg(long)]
    kind: Option<Kind>,
    /// Replace existing data, and restart the tasks that use it. The home keeps the old data under another name
    #[arg(long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) async fn export(args: ExportArgs) -> Result<ExitCode, CliError> {
    let is_stdout = args.file == Path::new("-");
    if is_stdout && (args.json || io::stdout().is_terminal()) {
        let text = "name a FILE for the archive, or redirect standard output and omit --json";
        return Err(CliError::Usage(text.to_owned()));
    }
    let client = args.connect.client()?;
    let Some(archive) = with_progress(async |bar| save(&client, &args, bar).await).await? else {
        output::note("interrupted");
        return Ok(ExitCode::from(INTERRUPTED));
    };
    if args.json {
        output::json(&archive)?;
    } else if !is_stdout {
        let (size, file) = (units::bytes(archive.size), args.file.display());
        output::line(&output::plain(&format!(
            "exported: {} to {file} ({size})",
            archive.volume
        )))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn save(
    client: &Client,
    args: &ExportArgs,
    bar: &ProgressBar,
) -> Result<VolumeArchive, CliError> {
    let failed = |error: io::Error| {
        CliError::Other(format!("cannot write {}: {error}", args.file.display()))
    };
    // A regular file is replaced only by a complete archive.
    let mut partial = None;
    let target = args
        .file
        .canonicalize()
        .unwrap_or_else(|_| args.file.clone());
    let file = if args.file == Path::new("-") {
        rustix::io::dup(io::stdout())
            .map(File::from)
            .map_err(io::Error::from)
    } else if target.exists() && !target.is_file() {
        File::create(&target)
    } else {
        let directory = target.parent().unwrap_or_else(|| Path::new("."));
        NamedTempFile::new_in(directory).and_then(|file| partial.insert(file).reopen())
    };
    let mut file = file.map_err(failed)?;
    let request = ExportVolume {
        node: args.node.clone(),
        kind: args.kind.map(Into::into),
    };
    // The daemon keeps the archive while this stream is open.
    let mut progress = client.export_volume(&args.name, &request).await?;
    let archive = follow(&mut progress, bar).await?;
    let list = List::read(&client.content(&archive.content).await?);
    let list = list.map_err(|error| CliError::Other(error.to_string()))?;
    show(bar, "downloading", 0, archive.size);
    let mut comment = comment_header(archive.kind.comment());
    for chunk in &list.chunks {
        let bytes = client.chunk(&chunk.hash.to_string()).await?;
        if digest(&bytes) != chunk.hash {
            return Err(CliError::Other(
                "the daemon sent a corrupt chunk".to_owned(),
            ));
        }
        let comment = std::mem::take(&mut comment);
        let write = move || {
            file.write_all(&comment)
                .and_then(|()| file.write_all(&bytes))
                .map(|()| file)
        };
        file = detached(write).await?.map_err(failed)?;
        bar.inc(chunk.len.into());
    }
    if let Some(partial) = partial {
        file.sync_all().map_err(failed)?;
        partial
            .persist(&target)
            .map_err(|error| failed(error.error))?;
    }
    Ok(archive)
}

pub(super) async fn import(args: ImportArgs) -> Result<ExitCode, CliError> {
    if args.file == Path::new("-") && io::stdin().is_terminal() {
        let text = "name the archive's FILE, or pipe it to standard input";
        return Err(CliError::Usage(text.to_owned()));
    }
    let client = args.connect.client()?;
    let Some(archive) = with_progress(async |bar| load(&client, &args, bar).await).await? else {
        output::note(
            "interrupted: the volume is unchanged, unless unpacking had begun; that is completed",
        );
        return Ok(ExitCode::from(INTERRUPTED));
    };
    if args.json {
        output::json(&archive)?;
        return Ok(ExitCode::SUCCESS);
    }
    let VolumeArchive {
        volume, node, size, ..
    } = &archive;
    output::line(&output::plain(&format!(
        "imported: {volume} on {node} ({})",
        units::bytes(*size)
    )))?;
    if archive.replaced {
        output::note("the previous data is kept under another name; `starling volume ls` lists it");
    }
    Ok(ExitCode::SUCCESS)
}

async fn load(
    client: &Client,
    args: &ImportArgs,
    bar: &ProgressBar,
) -> Result<VolumeArchive, CliError> {
    let failed =
        |error: io::Error| CliError::Usage(format!("cannot read {}: {error}", args.file.display()));
    show(bar, "reading", 0, 0);
    // The archive is read twice, so a pipe goes through a temporary file.
    let mut spool = None;
    let is_stdin = args.file == Path::new("-");
    if is_stdin || !args.file.is_file() {
        let mut to = spool.insert(NamedTempFile::new()?).reopen()?;
        let path = args.file.clone();
        let copy = move || match is_stdin {
            true => io::copy(&mut io::stdin(), &mut to),
            false => io::copy(&mut File::open(path)?, &mut to),
        };
        detached(copy).await?.map_err(failed)?;
    }
    let path = spool
        .as_ref()
        .map_or(&*args.file, NamedTempFile::path)
        .to_owned();
    let packed = detached(move || pack(&path)).await?;
    let packed = packed.map_err(|error| CliError::Usage(error.to_string()))?;
    let request = ImportVolume {
        content: packed.name().to_string(),
        node: args.node.clone(),
        kind: args.kind.map(Into::into),
        force: args.force,
    };
    show(bar, "uploading", 0, packed.list.size());
    files::upload(client, Arc::new(packed), |bytes| bar.inc(bytes)).await?;
    follow(&mut client.import_volume(&args.name, &request).await?, bar).await
}

/// Does `work` with a progress bar, which is hidden unless standard error is a terminal. None after Ctrl-C.
pub(crate) async fn with_progress<T>(
    work: impl AsyncFnOnce(&ProgressBar) -> Result<T, CliError>,
) -> Result<Option<T>, CliError> {
    let (mut stop, bar) = (Stop::new()?, ProgressBar::new(0));
    if let Ok(style) =
        ProgressStyle::with_template("{msg:18} {bar:30} {bytes}/{total_bytes}  {elapsed}")
    {
        bar.set_style(style);
    }
    let result = tokio::select! {
        result = work(&bar) => result.map(Some),
        () = stop.asked() => Ok(None),
    };
    bar.finish_and_clear();
    result
}

pub(crate) fn show(bar: &ProgressBar, step: &str, bytes: u64, total: u64) {
    bar.set_message(output::plain(step));
    bar.set_length(total);
    bar.set_position(bytes);
}

async fn follow(
    progress: &mut Streamed<ArchiveProgress>,
    bar: &ProgressBar,
) -> Result<VolumeArchive, CliError> {
    while let Some(item) = progress.next().await.transpose()? {
        match item.archive {
            Some(archive) => return Ok(archive),
            None => show(bar, &item.step, item.bytes, item.total),
        }
    }
    Err(CliError::Other(
        "the connection ended before the result was reported".to_owned(),
    ))
}

/// Runs blocking work on a thread that does not delay the exit after Ctrl-C.
async fn detached<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    result.await.map_err(io::Error::other)
}
