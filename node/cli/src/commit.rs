//! The internal command with which the daemon applies a commit of a followed repository.

mod checks;
mod messages;
mod removals;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use starling_api::fleet::{CommitOrder, CommitOutcome};
use starling_api::{
    Client, CommitNotes, Declaration, DeployEvent, DeployEventKind, PlanAction, SOCKET_FILE,
};
use starling_deploy::plan::Plan;
use starling_deploy::source::{Draft, Skipped, Source};
use starling_deploy::{Asked, DEPENDENCY_TIMEOUT, DeployError, Deployer, Rollout};
use starling_jobfile::checkout::Checkout;
use starling_jobfile::stored::StoredSecrets;
use starling_types::StaticHash;

use crate::error::CliError;
use crate::{files, output};
use removals::{Readiness, Removals};

/// A commit whose files are in the current directory. Standard input has its `CommitOrder`, and `STARLING_TICKET` gives the
/// permissions of a user.
#[derive(Args, Debug)]
pub struct CommitArgs {
    data_dir: PathBuf,
}

struct Commit {
    client: Client,
    order: CommitOrder,
    checkout: &'static Checkout,
    stored: StoredSecrets,
    warnings: Mutex<Vec<String>>,
}

pub async fn apply_commit(args: CommitArgs) -> Result<ExitCode, CliError> {
    let internal = || CliError::Usage("apply-commit is an internal command".to_owned());
    let ticket = std::env::var("STARLING_TICKET").map_err(|_| internal())?;
    let order: CommitOrder =
        serde_json::from_reader(std::io::stdin().lock()).map_err(|_| internal())?;
    let values = order
        .secrets
        .iter()
        .map(|(name, (_, value))| (name.clone(), value.clone()));
    let commit = Commit {
        client: Client::unix(args.data_dir.join(SOCKET_FILE)).with_ticket(&ticket),
        checkout: Checkout::open(Path::new("."))?.confine(),
        stored: StoredSecrets::new(values.collect()),
        order,
        warnings: Mutex::default(),
    };
    let outcome = commit.apply().await;
    let outcome = outcome.map_err(|error| CliError::Other(commit.shown(&error.text())))?;
    output::line(&serde_json::to_string(&outcome).map_err(std::io::Error::other)?)?;
    Ok(ExitCode::SUCCESS)
}

impl Commit {
    /// A message as the users of the cluster may see it.
    fn shown(&self, message: &str) -> String {
        let root = format!("{}/", self.checkout.root().display());
        let message = self.stored.hide(message).replace(&root, "");
        messages::for_follow(&message, &self.order.project)
    }

    fn warn(&self, text: &str) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        warnings.push(self.shown(text));
    }

    async fn read(&self, deployer: Deployer<'_>) -> Result<(Source, Vec<Skipped>), CliError> {
        let settings = &self.order.settings;
        let path = Path::new(settings.path.as_deref().unwrap_or("."));
        if !path.exists() {
            return Err(CliError::Usage(format!(
                "it has no `{}`; restore that, or run `follow` with another --path",
                path.display()
            )));
        }
        // With the prefix, the name `-` is no special case.
        let path = if path == "-" { Path::new("./-") } else { path };
        let asked = Asked {
            project: Some(&self.order.project),
            on: settings.on.as_deref(),
            ignore: &settings.ignore,
            stored: Some(&self.stored),
            ..Asked::default()
        };
        let (draft, skipped) = Draft::of_commit(self.checkout, path, asked)?;
        let state = deployer.cluster_state(&draft.needs(asked, true)).await?;
        let mut file = draft.parse(Asked {
            cluster: Some(&state),
            ..asked
        })?;
        checks::check_secrets(&self.order, &self.stored)?;
        checks::check_jobs(&self.order.project, &mut file.wanted)?;
        file.commit = Some(self.order.commit.clone());
        file.warn(deployer.progress);
        Ok((file, skipped))
    }

    /// Identifies everything that the project's jobs depend on: the files that were read, and the versions of its secrets.
    fn inputs(&self, file: &Source) -> Result<String, CliError> {
        let mut lines = Vec::new();
        for path in self.checkout.used_files() {
            let is_program = path.metadata()?.permissions().mode() & 0o100 != 0;
            let hash = StaticHash::of(&std::fs::read(&path)?);
            lines.push(format!("{path:?} {is_program} {:?}", hash.0));
        }
        // The files that a pattern matches are known only by their content.
        let items = file
            .wanted
            .jobs
            .iter()
            .map(|one| (&one.job.each_file, &one.job.each_line));
        lines.extend(items.map(|items| format!("{items:?}")));
        let references = file.wanted.jobs.iter().flat_map(|one| {
            let steps = one.job.steps().flat_map(|step| &step.secrets);
            one.job.secrets.iter().chain(steps)
        });
        let referenced = references.filter_map(|text| text.split(',').next());
        let (used, _) = self.stored.requested();
        let mut versions = Vec::new();
        for name in used.iter().map(String::as_str).chain(referenced) {
            let version = self.order.secrets.get(name).map(|(version, _)| version);
            versions.push(format!("{name} {version:?}"));
        }
        let [files, secrets] = [lines, versions].map(|lines| {
            data_encoding::HEXLOWER.encode(&StaticHash::of(lines.join("\n").as_bytes()).0)
        });
        Ok(format!("{files}/{secrets}"))
    }

    fn notes(&self, inputs: String, file: &Source) -> CommitNotes {
        let warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let jobs = file.wanted.jobs.iter().chain(&file.wanted.off);
        CommitNotes {
            inputs,
            defined: jobs.map(|one| one.name().to_owned()).collect(),
            secrets: self.stored.requested().0,
            warnings: warnings.clone(),
            failure: None,
        }
    }

    async fn apply(&self) -> Result<CommitOutcome, CliError> {
        let (client, project) = (&self.client, &self.order.project);
        let progress = |event: DeployEvent| {
            if event.kind == DeployEventKind::Warning {
                self.warn(&event.text);
            }
        };
        let deployer = Deployer {
            client,
            progress: &progress,
        };
        let (mut file, mut skipped) = self.read(deployer).await?;
        let contents = file.prepare_files().await?;
        file.admit_secret_files()?;
        skipped.retain(|part| !part.was_used(self.checkout));
        let inputs = self.inputs(&file)?;
        if self.order.last.is_restored {
            return Ok(CommitOutcome::Seen(inputs));
        }
        let is_declared = self.order.last.inputs.as_ref() == Some(&inputs);
        if is_declared {
            if let Some(failure) = &self.order.last.failure {
                return Err(CliError::Other(failure.clone()));
            }
            let names = self.notes(String::new(), &file).defined;
            let keys = Vec::from_iter(names.iter().map(|name| StaticHash::key_of(name)));
            if self.order.last.defined.iter().all(|key| keys.contains(key)) {
                return Ok(CommitOutcome::Unchanged);
            }
        }
        for part in &skipped {
            if let Some(reason) = part.reason {
                self.warn(&format!(
                    "{} is skipped because {reason}",
                    part.path.display()
                ));
            }
        }
        checks::check_absent_env_files(client, project, &file.wanted).await?;
        files::send_all(client, contents).await?;
        file.fit_and_store(deployer).await?;
        let removals = Removals::find(client, &self.order, &file.wanted).await?;
        let notes = self.notes(inputs, &file);
        if is_declared {
            return self.finish(deployer, &file, removals, notes).await;
        }
        removals.check_skipped(project, &skipped)?;
        self.roll_out(deployer, file, removals, notes).await
    }

    async fn roll_out(
        &self,
        deployer: Deployer<'_>,
        mut file: Source,
        mut deferred: Removals,
        mut notes: CommitNotes,
    ) -> Result<CommitOutcome, CliError> {
        let replaced = deferred.take_conflicting(&file.wanted.jobs);
        replaced.add_to(&mut file.wanted);
        notes.defined.extend(deferred.names());
        file.poll = Some(notes.clone());
        let plan = Plan::make(deployer, &file, false).await?;
        checks::fetch_images(&self.client, &file.wanted.jobs, &plan).await?;
        let rollout = Rollout {
            deployer,
            file: &file,
            within: DEPENDENCY_TIMEOUT,
            detach: true,
            takes_over: false,
        };
        let applied = rollout.execute(&plan).await?;
        if !replaced.is_empty() {
            let jobs = file.wanted.jobs.iter().zip(&applied);
            let new =
                jobs.filter(|(one, done)| one.job.is_service() && done.action == PlanAction::New);
            let (ids, names): (Vec<_>, Vec<_>) =
                new.map(|(_, done)| (&*done.job, done.name.clone())).unzip();
            if let Err(DeployError::Other(report)) = deployer.watch(&ids).await {
                let cause = report.lines().next().unwrap_or_default();
                let failure = self.shown(&format!(
                    "{} runs again, because its replacement has failed: {cause}",
                    replaced.names().join(", ")
                ));
                notes.failure = Some(failure.clone());
                replaced
                    .undo(&self.client, &self.order, names, notes)
                    .await?;
                return Err(CliError::Other(failure));
            }
        }
        if deferred.is_empty() {
            return Ok(CommitOutcome::Applied);
        }
        notes
            .defined
            .retain(|name| !deferred.names().contains(name));
        self.finish(deployer, &file, deferred, notes).await
    }

    /// Stops the jobs that a declared commit removes, if its other jobs are ready.
    async fn finish(
        &self,
        deployer: Deployer<'_>,
        file: &Source,
        removals: Removals,
        notes: CommitNotes,
    ) -> Result<CommitOutcome, CliError> {
        let project = &self.order.project;
        if !removals.is_empty() {
            match removals::readiness(deployer, project, &file.wanted.jobs).await? {
                Readiness::Ready => {}
                Readiness::NotYet => return Ok(CommitOutcome::Waiting(None)),
                Readiness::Failing(problem) => {
                    let text = format!(
                        "{} keeps running although the commit removes it, because {problem}",
                        removals.names().join(", ")
                    );
                    return Ok(CommitOutcome::Waiting(Some(self.shown(&text))));
                }
            }
        }
        let last = Declaration {
            source: Some(file.stored_files(project)),
            commit: Some(self.order.commit.clone()),
            poll: Some(notes),
            ..Declaration::default()
        };
        removals.stop(&self.client, &self.order, last).await?;
        Ok(CommitOutcome::Applied)
    }
}
