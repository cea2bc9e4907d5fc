//! Polls repositories. One admin polls each, and applies its commits in a child process that has the permissions of the
//! user and reads only the checkout.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use starling_api::ApiError;
use starling_api::fleet::{CommitOrder, CommitOutcome, FollowView, LastCommit, short_commit};
use starling_engine::Engine;
use starling_engine::declared::{Apply, Change, Declarations};
use starling_http::backend::fleet::{Delegate, Tickets};
use starling_peer::secrets::SecretId;
use starling_sorted::{SortedMap, SortedSet};
use starling_units::Backoff;
use starling_wire::declared::{Follow, Repository, RestoreState, Stamp};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::follow::request_of;
use super::git::{self, Checkout, ProgramError};
use crate::Cluster;

/// The subdirectory of the data directory.
const DIRECTORY: &str = "repositories";
/// Interval at which the table is checked for repositories.
const TABLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to apply a commit, including the wait for jobs that others depend on.
const APPLY_TIMEOUT: Duration = Duration::from_mins(30);
/// Initial and maximum delay before a commit that could not be applied is tried again.
const RETRY_DELAY: Backoff = Backoff::millis(2_000, 600_000);

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("cannot read the repository: {}", .0.explain())]
    Repository(#[from] ProgramError),
    #[error("{0}")]
    Cluster(#[from] ApiError),
    #[error("cannot apply commit {}: {cause}", short_commit(commit))]
    Refused { commit: String, cause: String },
    #[error("{0}")]
    Waiting(String),
}

/// The values on which the result of a poll depends.
#[derive(Clone, PartialEq)]
struct Inputs {
    commit: String,
    secrets: Vec<SecretId>,
}

/// A commit that could not be applied.
struct Failure {
    inputs: Inputs,
    cause: String,
    retry_at: Instant,
    delay: Duration,
}

/// The state of a followed project in this node's table.
struct Standing {
    /// The stamp of the last revision with a commit, unless the project has drifted from that.
    intact: Option<Stamp>,
    is_restoring: bool,
    last: LastCommit,
}

impl Standing {
    fn of(table: &Declarations, follow: &Follow) -> Self {
        let project = &follow.project;
        let revision = table.last_commit(project);
        let current = revision.filter(|revision| follow.stamp < revision.stamp);
        let record = current
            .and_then(|revision| revision.poll.clone())
            .unwrap_or_default();
        let is_intact = table.drift(project).is_empty();
        let mut marks = table.restore_marks();
        Self {
            intact: revision
                .filter(|_| is_intact)
                .map(|revision| revision.stamp),
            is_restoring: marks.any(|(service, mark)| {
                service.name.0 == *project && mark.state == RestoreState::InProgress
            }),
            last: LastCommit {
                inputs: (is_intact && record.hold.is_none()).then_some(record.inputs),
                is_restored: record.hold.is_some(),
                failure: record.failure,
                defined: table.defined_by_commits(project),
                secrets: record.secrets,
            },
        }
    }
}

/// Polls one repository.
struct Poller {
    cluster: Cluster,
    follow: Arc<Follow>,
    repository: Repository,
    tickets: Tickets,
    /// The last commit that was applied here, or that has changed nothing.
    commit: Option<String>,
    /// The inputs for which nothing is left to do, as long as this revision is intact.
    settled: Option<(Inputs, Stamp)>,
    failure: Option<Failure>,
}

impl Cluster {
    /// Each `follow` command has its own, so that it forgets the SSH host keys.
    fn checkout_dir(&self, follow: &Follow) -> PathBuf {
        let name = format!("{} {}", follow.stamp.at.as_millis(), follow.project);
        self.data_dir
            .join(DIRECTORY)
            .join(data_encoding::HEXLOWER.encode(&starling_wire::StaticHash::of(name.as_bytes()).0))
    }

    pub(super) async fn poll_all(self, tickets: Tickets) {
        let (mut pollers, mut pace) = (SortedMap::new(), self.local.handle.pace());
        let mut known = None;
        loop {
            pace.next(TABLE_INTERVAL, false).await;
            let read = |engine: &Engine| {
                let is_own = |it: &Follow| {
                    Declarations::poller(&it.project, engine.gossip()) == Some(engine.gossip().me())
                };
                Vec::from_iter(
                    engine
                        .declarations()
                        .follows()
                        .map(|it| (Arc::clone(it), is_own(it))),
                )
            };
            let Ok(follows) = self.local.read(read).await else {
                continue;
            };
            pollers.retain(|follow: &Arc<Follow>, _| follows.contains(&(Arc::clone(follow), true)));
            {
                let mut notes = self.local.handle.notes();
                notes
                    .follows
                    .retain(|project, _| pollers.keys().any(|it| it.project == *project));
                let label = (!follows.is_empty() && git::is_installed()).then(|| "yes".to_owned());
                notes
                    .labels
                    .insert(starling_spec::labels::FOLLOWS.to_owned(), label);
            }
            let dirs = SortedSet::from_iter(follows.iter().map(|it| self.checkout_dir(&it.0)));
            if known.replace(dirs.clone()).as_ref() != Some(&dirs) {
                let all = std::fs::read_dir(self.data_dir.join(DIRECTORY))
                    .into_iter()
                    .flatten()
                    .flatten();
                for unused in all.map(|it| it.path()).filter(|it| !dirs.contains(it)) {
                    // The next change tries again.
                    let _ = tokio::fs::remove_dir_all(unused).await;
                }
            }
            for (follow, _) in follows.into_iter().filter(|it| it.1) {
                pollers.entry(Arc::clone(&follow)).or_insert_with(|| {
                    AbortOnDropHandle::new(starling_spawn::spawn(
                        self.clone().poll(follow, Arc::clone(&tickets)),
                    ))
                });
            }
        }
    }

    async fn poll(self, follow: Arc<Follow>, tickets: Tickets) {
        let Some(repository) = follow.repository.clone() else {
            return;
        };
        let interval = Duration::from_millis(repository.every_ms);
        let mut view = FollowView {
            project: follow.project.clone(),
            since_ms: follow.stamp.at.as_millis(),
            node: Some(self.me.clone()),
            ..FollowView::default()
        };
        let mut poller = Poller {
            cluster: self.clone(),
            follow,
            repository,
            tickets,
            commit: None,
            settled: None,
            failure: None,
        };
        // A node that has just started would not find the running jobs.
        self.local.services.settle().await;
        loop {
            let next = sleep(interval);
            let error = poller.poll().await.err().map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| error != view.error) {
                tracing::warn!(project = %view.project, %error, "cannot follow the repository");
            }
            (view.error, view.polled_at_ms) = (error, Some(self.local.date_ms()));
            view.commit.clone_from(&poller.commit);
            self.local
                .handle
                .notes()
                .follows
                .insert(view.project.clone(), view.clone());
            next.await;
        }
    }
}

impl Poller {
    async fn standing(&self) -> Result<Standing, ApiError> {
        let follow = Arc::clone(&self.follow);
        let read = move |engine: &Engine| Standing::of(engine.declarations(), &follow);
        self.cluster.local.read(read).await
    }

    /// Writes the change that the table decides on for the project, if there is one.
    async fn write(
        &self,
        decide: impl FnOnce(&Declarations, &str) -> Option<Apply> + Send + 'static,
    ) -> Result<(), ApiError> {
        let project = self.follow.project.clone();
        let read = move |engine: &Engine| decide(engine.declarations(), &project);
        match self.cluster.local.read(read).await? {
            Some(apply) => self.cluster.write(Change::Apply(apply)).await,
            None => Ok(()),
        }
    }

    fn user(&self) -> Delegate {
        Delegate {
            name: self.repository.user.clone(),
            is_local: self.repository.is_local,
        }
    }

    async fn poll(&mut self) -> Result<(), PollError> {
        let (cluster, repository) = (self.cluster.clone(), self.repository.clone());
        let project = self.follow.project.clone();
        drop((self.tickets)(&self.user())?);
        self.write(Declarations::undo_drift).await?;
        let secret = cluster.secret_of(&project, &repository).await?;
        let scratch = secret.as_ref().map(|_| cluster.local.secrets.scratch_dir());
        let scratch = scratch
            .transpose()
            .map_err(|error| ApiError::internal(error.to_string()))?;
        let checkout = Checkout {
            dir: cluster.checkout_dir(&self.follow),
            repository: &repository,
            secret: secret.as_ref().map(|value| value.as_slice()),
            scratch: scratch.as_ref().map(|dir| dir.path()),
        };
        let head = checkout.head().await?;
        let mut inputs = Inputs {
            commit: head.commit.clone(),
            secrets: cluster.local.secrets.user_versions(&project).await?,
        };
        inputs.secrets.retain(|id| id.name != repository.secret);
        let standing = self.standing().await?;
        let now = standing.intact.map(|stamp| (inputs.clone(), stamp));
        if standing.is_restoring || (now.is_some() && now == self.settled) {
            return Ok(());
        }
        self.failure.take_if(|failure| failure.inputs != inputs);
        if let Some(failure) = self
            .failure
            .as_ref()
            .filter(|it| Instant::now() < it.retry_at)
        {
            return Err(PollError::Refused {
                commit: inputs.commit,
                cause: failure.cause.clone(),
            });
        }
        let (commit, files) = checkout.fetch(&head).await?;
        inputs.commit = commit;
        let standing = self.standing().await?;
        let mut order = self.order(&inputs, standing.last).await?;
        let mut outcome = self.apply(&order, &files).await;
        if let Ok(CommitOutcome::Seen(head)) = &outcome {
            if self.is_held_against(head).await? {
                // The project does not run this commit.
                (self.commit, self.failure) = (None, None);
                self.settled = standing.intact.map(|stamp| (inputs, stamp));
                return Ok(());
            }
            order.last.is_restored = false;
            outcome = self.apply(&order, &files).await;
        }
        match outcome {
            Ok(outcome) => self.note_success(inputs, standing.intact, outcome),
            Err(error) => Err(self.note_failure(inputs, error.to_string())),
        }
    }

    /// Records the head of a restored project, and returns whether the project stays as it is.
    async fn is_held_against(&self, head: &str) -> Result<bool, ApiError> {
        let inputs = head.to_owned();
        self.write(move |table, project| table.note_head(project, &inputs))
            .await?;
        let (project, inputs) = (self.follow.project.clone(), head.to_owned());
        let read = move |engine: &Engine| engine.declarations().is_held_against(&project, &inputs);
        self.cluster.local.read(read).await
    }

    async fn order(&self, inputs: &Inputs, last: LastCommit) -> Result<CommitOrder, ApiError> {
        let project = self.follow.project.clone();
        let values = self
            .cluster
            .local
            .secrets
            .values_of(&project, &inputs.secrets)
            .await?;
        let secrets = inputs.secrets.iter().zip(values);
        let secrets =
            secrets.map(|(id, value)| (id.name.clone(), (id.version.to_string(), value.to_vec())));
        Ok(CommitOrder {
            project,
            commit: inputs.commit.clone(),
            settings: request_of(&self.repository),
            secrets: secrets.collect(),
            last,
        })
    }

    async fn apply(
        &self,
        order: &CommitOrder,
        files: &Path,
    ) -> Result<CommitOutcome, ProgramError> {
        let ticket = (self.tickets)(&self.user());
        let ticket = ticket.map_err(|error| ProgramError::Failed(error.to_string()))?;
        let mut command = tokio::process::Command::new("/proc/self/exe");
        command
            .env_clear()
            .env("STARLING_TICKET", &ticket.text)
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .current_dir(files)
            .args(["apply-commit", "--"])
            .arg(std::path::absolute(&self.cluster.data_dir)?);
        let input = serde_json::to_vec(order).map_err(std::io::Error::other)?;
        let output = git::run_with_input(&mut command, &input, APPLY_TIMEOUT).await?;
        let outcome = serde_json::from_str(output.lines().last().unwrap_or_default());
        Ok(outcome.map_err(std::io::Error::other)?)
    }

    /// `intact` is the revision with which the commit was compared.
    fn note_success(
        &mut self,
        inputs: Inputs,
        intact: Option<Stamp>,
        outcome: CommitOutcome,
    ) -> Result<(), PollError> {
        (self.settled, self.failure) = (None, None);
        self.commit = Some(inputs.commit.clone());
        match outcome {
            CommitOutcome::Waiting(None) | CommitOutcome::Seen(_) => {}
            CommitOutcome::Waiting(Some(problem)) => return Err(PollError::Waiting(problem)),
            CommitOutcome::Unchanged => self.settled = intact.map(|stamp| (inputs, stamp)),
            // The next poll compares again, because another node may have applied a commit meanwhile.
            CommitOutcome::Applied => {
                let commit = short_commit(&inputs.commit);
                tracing::info!(project = %self.follow.project, commit, "applied a commit");
            }
        }
        Ok(())
    }

    fn note_failure(&mut self, inputs: Inputs, cause: String) -> PollError {
        let before = self.failure.take();
        let delay = before.map_or(RETRY_DELAY.first, |failure| {
            RETRY_DELAY.after(failure.delay)
        });
        let commit = inputs.commit.clone();
        self.failure = Some(Failure {
            inputs,
            cause: cause.clone(),
            retry_at: Instant::now() + delay,
            delay,
        });
        PollError::Refused { commit, cause }
    }
}
