//! `starling backup` and `starling restore`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use starling_api::{
    BackupProgress, BackupResult, BackupStatus, BackupView, ClientError, InitBackup, RemoveSecret,
    RestoreBackup, SelectBackup, SetBackup, Streamed,
};
use starling_spec::secrets::BACKUP_SETTINGS;

use crate::connect::Common;
use crate::error::CliError;
use crate::key_file::KeyOutput;
use crate::output::{self, Page, Style, Tone, plain};
use crate::signals::INTERRUPTED;
use crate::table::Rows;
use crate::volume::archive::{show, with_progress};
use crate::{units, values};

/// Maximum size of a key or a file of variables, in bytes.
const MAX_FILE: u64 = 64 << 10;
/// Interval between lines of progress if standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Back up the whole cluster with restic
#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Args, Debug)]
struct Settings {
    /// Cron pattern [default: "0 3 * * *"]
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule [default: that of this machine]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Backups to retain: the latest N, and the last of N hours (h), days (d), weeks (w), months (m) and years (y)
    /// [default: 3,7d,4w,12m]
    #[arg(long, value_name = "LIST")]
    keep: Option<String>,
    /// Admin node that runs restic [default: this node]
    #[arg(long)]
    node: Option<String>,
    /// File with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, as lines of NAME=VALUE
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum BackupCommand {
    /// Create a repository, back up to it on a schedule, and write its key
    ///
    /// Use --output, and store that file outside the cluster. Nothing can be restored without it.
    Init {
        /// Absolute directory on the node, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET
        repository: String,
        /// Change to another repository, or get a new key for the present one
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        key: KeyOutput,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change the settings; those that are not specified keep their values
    Set(Settings),
    /// Make a backup, and wait for it; exits with 1 unless it is complete
    Now(Common),
    /// Show the settings, the backups, and the data that they do not cover
    Ls(Common),
    /// Read the whole repository, and validate the archives of one backup
    Verify {
        /// A backup's ID, or a time before which it started [default: the latest]
        #[arg(long, value_name = "ID|TIME", value_parser = selection)]
        at: Option<SelectBackup>,
        #[command(flatten)]
        common: Common,
    },
    /// Cancel the present run, and make and delete no backups
    Pause(Common),
    /// Continue after `pause` or `restore`, and start the schedules that a restore has paused
    Resume(Common),
    /// End backups for good; the repository and its key stay valid for `restore`
    Stop(Common),
}

/// Restore a backup: settings, secrets, images, volumes and jobs
///
/// The node reads the backup once before it changes anything. From then on the restore continues without this command,
/// and `starling status` shows it. Repeat the command if a part has failed.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// The file that `backup init` wrote, or - for standard input
    key: PathBuf,
    /// The repository's location, if it has moved
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
    /// A backup's ID, or a time before which it started [default: the latest]
    #[arg(long, value_name = "ID|TIME", value_parser = selection)]
    at: Option<SelectBackup>,
    /// Restore only this project
    #[arg(long, conflicts_with = "volume")]
    project: Option<String>,
    /// Restore only this volume
    #[arg(long)]
    volume: Option<String>,
    /// Give that volume another name
    #[arg(long = "as", value_name = "NAME", requires = "volume")]
    rename: Option<String>,
    /// The node that replaces a former one; repeatable
    #[arg(long, value_name = "OLD=NEW", value_parser = mapping)]
    map: Vec<(String, String)>,
    /// Replace existing data. The previous data of a volume is kept under another name
    #[arg(long)]
    force: bool,
    /// Read the backup and list its parts, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

fn selection(text: &str) -> Result<SelectBackup, String> {
    let mut selected = SelectBackup::default();
    match text.len() == 12 && text.bytes().all(|it| it.is_ascii_hexdigit()) {
        true => selected.id = Some(text.to_ascii_lowercase()),
        false => {
            selected.at_ms = Some(
                values::moment(text).map_err(|error| format!("{error}; or a backup's whole ID"))?,
            )
        }
    }
    Ok(selected)
}

fn mapping(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW")?;
    Ok((old.to_owned(), new.to_owned()))
}

fn read(path: &Path) -> Result<String, CliError> {
    let text = match path == Path::new("-") {
        true => io::read_to_string(io::stdin().take(MAX_FILE)),
        false => File::open(path).and_then(|it| io::read_to_string(it.take(MAX_FILE))),
    };
    text.map_err(|error| CliError::Usage(format!("cannot read {}: {error}", path.display())))
}

impl Settings {
    fn request(&self, is_new: bool) -> Result<SetBackup, CliError> {
        let local = jiff::tz::TimeZone::system()
            .iana_name()
            .map(str::to_owned)
            .filter(|_| is_new || self.schedule.is_some());
        Ok(SetBackup {
            schedule: self.schedule.clone(),
            keep: self.keep.clone(),
            node: self.node.clone(),
            time_zone: self.time_zone.clone().or(local),
            variables: self.env_file.as_deref().map(read).transpose()?,
            paused: None,
        })
    }
}

/// Shows the progress of an operation. `None` after Ctrl-C, with the note `interrupted`.
pub(crate) async fn follow(
    start: impl Future<Output = Result<Streamed<BackupProgress>, ClientError>>,
    interrupted: &str,
) -> Result<Option<BackupResult>, CliError> {
    let work = async |bar: &ProgressBar| {
        let (mut progress, mut noted) = (start.await?, Instant::now());
        while let Some(item) = progress.next().await.transpose()? {
            if let Some(result) = item.result {
                return Ok(result);
            }
            show(bar, &item.step, item.bytes, item.total.max(item.bytes));
            if !io::stderr().is_terminal() && noted.elapsed() >= PROGRESS_INTERVAL {
                output::note(&plain(&step(&item)));
                noted = Instant::now();
            }
        }
        Err(CliError::Other(
            "the connection ended before the result was reported".to_owned(),
        ))
    };
    let result = with_progress(work).await?;
    if result.is_none() {
        output::note(interrupted);
    }
    Ok(result)
}

fn step(progress: &BackupProgress) -> String {
    match progress.bytes {
        0 => progress.step.clone(),
        bytes => format!("{} ({})", progress.step, units::bytes(bytes)),
    }
}

fn summary(view: &BackupView) -> String {
    let (volumes, jobs) = (
        output::count(view.volumes.len() as u64, "volume"),
        output::count(view.jobs.len() as u64, "job"),
    );
    plain(&format!(
        "backup {} of {}: {volumes}, {jobs}, {}",
        view.id,
        units::moment(view.at_ms),
        units::bytes(view.size)
    ))
}

/// Prints the notes and problems of a result.
pub(crate) fn finish(result: &BackupResult) -> ExitCode {
    result
        .notes
        .iter()
        .for_each(|it| output::note(&plain(&format!("note: {it}"))));
    result
        .problems
        .iter()
        .for_each(|it| output::note(&plain(&format!("error: {it}"))));
    if result.problems.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn page(status: &BackupStatus) -> String {
    let mut page = Page::new(Style::of_stdout());
    page.fact(
        "Repository",
        &plain(&format!("{}, through {}", status.repository, status.node)),
    );
    let next = status.next_at_ms.map_or_else(
        || "paused".to_owned(),
        |at| format!("next at {}", units::moment(at)),
    );
    page.fact(
        "Schedule",
        &plain(&format!(
            "{} ({}), {next}",
            status.schedule, status.time_zone
        )),
    );
    page.fact("Keep", &plain(&status.keep));
    if let Some(progress) = &status.running {
        page.fact("Running", &plain(&step(progress)));
    }
    if let Some(problem) = &status.problem {
        page.fact("Problem", &plain(&problem.text));
    }
    page.finish().trim_end().to_owned()
}

async fn set(request: &SetBackup, common: Common) -> Result<ExitCode, CliError> {
    let status = common.connect.client()?.set_backups(request).await?;
    match common.json {
        true => output::json(&status)?,
        false => output::line(&page(&status))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn init(
    repository: String,
    force: bool,
    key: KeyOutput,
    settings: Settings,
) -> Result<ExitCode, CliError> {
    let file = key.create()?;
    let request = InitBackup {
        repository,
        force,
        settings: settings.request(true)?,
    };
    let mut created = settings
        .common
        .connect
        .client()?
        .init_backups(&request)
        .await?;
    if file.write(&created.key) {
        created.key.clear();
    }
    if settings.common.json {
        output::json(&created)?;
    } else if !created.key.is_empty() {
        output::line(&created.key)?;
    }
    output::note(&page(&created.status));
    output::note(
        "Store the key outside the cluster: it is shown only once, and nothing can be restored without it. `starling backup now` makes the first backup with it.",
    );
    Ok(ExitCode::SUCCESS)
}

/// `pause` cancels the present run.
async fn stop(pause: &SetBackup, common: Common) -> Result<ExitCode, CliError> {
    let client = common.connect.client()?;
    let status = client.set_backups(pause).await?;
    let settings = RemoveSecret {
        name: BACKUP_SETTINGS.to_owned(),
        ..RemoveSecret::default()
    };
    client.remove_secret(&settings).await?;
    match common.json {
        true => output::json(&status)?,
        false => output::line(&plain(&format!(
            "backups have ended; {} keeps those that it has",
            status.repository
        )))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(common: Common) -> Result<ExitCode, CliError> {
    let client = common.connect.client()?;
    let status = client.backup_status().await?;
    if !common.json {
        output::line(&page(&status))?;
    }
    let Some(result) = follow(client.backups(), "interrupted").await? else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let mut rows = Rows::new(&["BACKUP", "TIME", ">VOLUMES", ">JOBS", ">SIZE", "STATE"]);
    for view in &result.backups {
        let (tone, state) = if view.missing.is_empty() {
            (Tone::Plain, "complete")
        } else {
            (Tone::Busy, "partial")
        };
        rows.row(
            tone,
            [
                view.id.clone(),
                units::moment(view.at_ms),
                view.volumes.len().to_string(),
                view.jobs.len().to_string(),
                units::bytes(view.size),
                state.to_owned(),
            ],
        );
    }
    match result.backups.last() {
        _ if common.json => {
            output::json(&serde_json::json!({"status": status, "items": result.backups}))?
        }
        None => output::note("no backups yet; `starling backup now` makes one"),
        Some(last) => {
            output::line(&format!("\n{}", rows.render(Style::of_stdout())))?;
            for (kind, texts) in [
                ("missing", &last.missing),
                ("not covered", &last.not_covered),
            ] {
                texts
                    .iter()
                    .try_for_each(|it| output::line(&plain(&format!("{kind}: {it}"))))?;
            }
        }
    }
    Ok(finish(&result))
}

pub(crate) async fn backup(args: BackupArgs) -> Result<ExitCode, CliError> {
    let paused = |paused| SetBackup {
        paused: Some(paused),
        schedule: None,
        time_zone: None,
        keep: None,
        node: None,
        variables: None,
    };
    let (result, verb, json) = match args.command {
        BackupCommand::Init {
            repository,
            force,
            key,
            settings,
        } => return init(repository, force, key, settings).await,
        BackupCommand::Set(settings) => {
            return set(&settings.request(false)?, settings.common).await;
        }
        BackupCommand::Pause(common) => return set(&paused(true), common).await,
        BackupCommand::Resume(common) => return set(&paused(false), common).await,
        BackupCommand::Stop(common) => return stop(&paused(true), common).await,
        BackupCommand::Ls(common) => return list(common).await,
        BackupCommand::Now(common) => (
            follow(
                common.connect.client()?.back_up(),
                "the backup continues; `starling backup pause` cancels it",
            )
            .await?,
            "stored",
            common.json,
        ),
        BackupCommand::Verify { at, common } => (
            follow(
                common
                    .connect
                    .client()?
                    .verify_backup(&at.unwrap_or_default()),
                "interrupted",
            )
            .await?,
            "verified",
            common.json,
        ),
    };
    let Some(result) = result else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    match json {
        true => output::json(&result)?,
        false => result.backups.iter().try_for_each(|it| {
            output::line(&format!(
                "{verb} {}{}",
                if it.missing.is_empty() {
                    ""
                } else {
                    "the partial "
                },
                summary(it)
            ))
        })?,
    }
    Ok(finish(&result))
}

pub(crate) async fn restore(args: RestoreArgs) -> Result<ExitCode, CliError> {
    let request = RestoreBackup {
        key: read(&args.key)?,
        repository: args.repository,
        backup: args.at.unwrap_or_default(),
        project: args.project,
        volume: args.volume,
        rename: args.rename,
        map: args.map.into_iter().collect(),
        force: args.force,
        dry_run: args.dry_run,
    };
    let client = args.common.connect.client()?;
    let Some(mut result) = follow(
        client.restore_backup(&request),
        "interrupted; if the restore has begun to change the cluster, it continues, and `starling status` shows it",
    )
    .await?
    else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let mut credentials = starling_sorted::SortedMap::new();
    for user in std::mem::take(&mut result.users) {
        match client.add_user(&user).await {
            Ok(added) => drop(credentials.insert(user.name, added.credential)),
            Err(error) => result.problems.push(format!("user {}: {error}", user.name)),
        }
    }
    if args.common.json {
        let mut all = serde_json::json!(result);
        all["users"] = serde_json::json!(credentials);
        output::json(&all)?;
        return Ok(finish(&result));
    }
    let verb = if args.dry_run {
        "would restore"
    } else {
        "restored"
    };
    result
        .backups
        .iter()
        .try_for_each(|it| output::line(&summary(it)))?;
    result
        .restored
        .iter()
        .try_for_each(|it| output::line(&plain(&format!("{verb} {it}"))))?;
    credentials.iter().try_for_each(|(name, line)| {
        output::line(&plain(&format!(
            "restored user {name}, with the new credential {line}"
        )))
    })?;
    Ok(finish(&result))
}
