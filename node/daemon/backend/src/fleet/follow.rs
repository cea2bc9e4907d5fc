//! Keeps projects equal to git branches. One admin polls each repository, and applies its commits in a child process that
//! has the permissions of the user and reads only the checkout.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use starling_api::fleet::{DEFERRED, FollowRequest, FollowView, short_commit};
use starling_api::{ApiError, Quantity, clipped, codes};
use starling_engine::Engine;
use starling_engine::declared::{Change, Declarations, Progress};
use starling_http::backend::fleet::{Delegate, Tickets};
use starling_sorted::{SortedMap, SortedSet};
use starling_units::Backoff;
use starling_views::views::node_ref;
use starling_wire::declared::{Follow, Repository};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::git::{self, Checkout};
use crate::Cluster;

/// The subdirectory of the data directory.
const DIRECTORY: &str = "repositories";
const DEFAULT_INTERVAL_MS: u64 = 60_000;
/// Interval at which the table is checked for repositories.
const TABLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to apply a commit, including the wait for jobs that others depend on.
const APPLY_TIMEOUT: Duration = Duration::from_mins(30);
/// Initial and maximum delay before a commit that could not be applied is tried again.
const RETRY_DELAY: Backoff = Backoff::millis(2_000, 600_000);
/// Maximum length of a setting, in bytes.
const MAX_TEXT: usize = 1_024;

fn convert(request: FollowRequest, user: Delegate) -> Result<Repository, ApiError> {
    let every = request
        .every
        .as_ref()
        .map(|it| it.long_millis("every"))
        .transpose()?;
    let repository = Repository {
        url: request.url,
        branch: request.branch.unwrap_or_default(),
        path: request.path.unwrap_or_else(|| ".".to_owned()),
        secret: request.secret.unwrap_or_default(),
        every_ms: every.unwrap_or(DEFAULT_INTERVAL_MS),
        user: user.name,
        is_local: user.is_local,
    };
    let Repository {
        url,
        branch,
        path,
        secret,
        every_ms,
        ..
    } = &repository;
    if let Some(remedy) = git::refusal(url) {
        return Err(ApiError::invalid("url", "the URL is not supported", remedy));
    }
    let is_inside = Path::new(path)
        .components()
        .all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
    #[rustfmt::skip]
    let rules = [
        ([url, branch, path].iter().any(|it| it.len() > MAX_TEXT || it.contains(char::is_control)), "url", "a setting is too long or has control characters", "correct it"),
        (branch.contains([' ', '~', '^', ':', '?', '*', '[', '\\']), "branch", "it is not the name of a branch", "write, for example, main"),
        (!is_inside || path.is_empty(), "path", "it is not inside the repository", "give a relative path without `..`"),
        (!secret.is_empty() && !starling_wire::secrets::is_name(secret), "secret", "the name is invalid", "name a secret of the project, without the project"),
        (!(1_000..=86_400_000).contains(every_ms), "every", "it is out of range", "specify 1s to 24h"),
    ];
    match rules.into_iter().find(|it| it.0) {
        Some((_, field, problem, remedy)) => Err(ApiError::invalid(field, problem, remedy)),
        None => Ok(repository),
    }
}

/// The followed projects, each with its poller's entry in `polls`.
pub(super) fn views(engine: &Engine, polls: &[FollowView]) -> Vec<FollowView> {
    let table = engine.declarations();
    let view = |follow: &Arc<Follow>| {
        let project = &follow.project;
        let settings = follow.repository.clone()?;
        let since_ms = follow.stamp.at.as_millis();
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        let node =
            Declarations::poller(project, engine.gossip()).map(|node| node_ref(engine, &node));
        let is_current =
            |it: &&FollowView| (&it.project, it.since_ms, &it.node) == (project, since_ms, &node);
        let poll = polls.iter().find(is_current).cloned().unwrap_or_default();
        let updating = table
            .services(Some(project))
            .filter(|it| matches!(table.progress(it), Progress::Updating(_)));

        // A scheduled pull reports its own failure.
        let applied = table.last_commit(project).map(|it| it.stamp);
        let failed = table
            .services(Some(project))
            .filter(|it| Some(it.definition.stamp) <= applied)
            .find_map(|it| match table.progress(it) {
                Progress::Failed(reason) => Some(format!(
                    "the update of {} was rolled back: {reason}",
                    it.name.1
                )),
                _ => None,
            });
        Some(FollowView {
            project: project.clone(),
            user: settings.user,
            since_ms,
            repository: FollowRequest {
                url: settings.url,
                branch: given(settings.branch),
                path: Some(settings.path),
                secret: given(settings.secret),
                every: Some(Quantity::Text(starling_api::text::span(settings.every_ms))),
            },
            node,
            polled_at_ms: poll.polled_at_ms,
            commit: poll
                .commit
                .or_else(|| table.last_commit(project)?.commit.clone()),
            drift: table.drift(project),
            updating: updating.map(|service| service.name.1.clone()).collect(),
            error: poll.error.or(failed),
        })
    };
    table.follows().filter_map(view).collect()
}

pub(super) fn problems(view: &FollowView) -> Vec<String> {
    let (project, commit) = (
        &view.project,
        short_commit(view.commit.as_deref().unwrap_or_default()),
    );
    let drift = (!view.drift.is_empty()).then(|| {
        format!(
            "project {project} differs from commit {commit} in {}; the next poll restores it",
            clipped(&view.drift.join(", "))
        )
    });
    let error = view
        .error
        .as_ref()
        .map(|it| format!("project {project} is behind its repository: {it}"));
    error.into_iter().chain(drift).collect()
}

/// The memory of the polls of one repository.
#[derive(Default)]
struct Polls {
    /// The last commit that was applied here, and that of the project's last revision then. They differ if the commit has
    /// changed nothing.
    applied: Option<(String, Option<String>)>,
    /// A commit that could not be applied, its error, the time of the next attempt and the delay before it.
    failed: Option<(String, String, Instant, Duration)>,
}

impl Cluster {
    pub(super) async fn set_follow(
        &self,
        project: String,
        request: Option<FollowRequest>,
        user: Delegate,
    ) -> Result<FollowView, ApiError> {
        let repository = request.map(|it| convert(it, user)).transpose()?;
        if let Some(repository) = &repository {
            self.secret_of(&project, repository).await?;
            self.write(Change::Follow(project.clone(), Some(repository.clone())))
                .await?;
        }
        let view = self.require_follow(&project).await?;
        if repository.is_none() {
            self.write(Change::Follow(project, None)).await?;
        }
        Ok(view)
    }

    pub(crate) async fn require_follow(&self, project: &str) -> Result<FollowView, ApiError> {
        let all = self.local.read(|engine| views(engine, &[])).await?;
        let none = || {
            ApiError::new(
                codes::NOT_FOUND,
                format!("project `{}` follows no repository", clipped(project)),
            )
        };
        all.into_iter()
            .find(|it| it.project == project)
            .ok_or_else(none)
    }

    async fn secret_of(
        &self,
        project: &str,
        repository: &Repository,
    ) -> Result<Option<impl std::ops::Deref<Target = Vec<u8>> + use<>>, ApiError> {
        let name = &repository.secret;
        if name.is_empty() {
            return Ok(None);
        }
        let missing = || {
            ApiError::invalid(
                "secret",
                format!("no reachable admin has the secret {project}/{name}"),
                "store it with `starling secret set`",
            )
        };
        self.local
            .secrets
            .latest_value(project, name)
            .await?
            .ok_or_else(missing)
            .map(Some)
    }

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
        let mut polls = Polls::default();
        let Some(repository) = &follow.repository else {
            return;
        };
        let mut view = FollowView {
            project: follow.project.clone(),
            since_ms: follow.stamp.at.as_millis(),
            node: Some(self.me.clone()),
            repository: Default::default(),
            user: String::new(),
            polled_at_ms: None,
            commit: None,
            drift: Vec::new(),
            updating: Vec::new(),
            error: None,
        };
        // A node that has just started would not find the running jobs.
        self.local.services.settle().await;
        loop {
            let next = sleep(Duration::from_millis(repository.every_ms));
            let error = self
                .poll_once(&follow, repository, &mut polls, &tickets)
                .await
                .err();
            if let Some(error) = error.as_ref().filter(|_| error != view.error) {
                tracing::warn!(project = %follow.project, %error, "cannot follow the repository");
            }
            (view.error, view.polled_at_ms) = (error, Some(self.local.date_ms()));
            view.commit = polls.applied.as_ref().map(|it| it.0.clone());
            self.local
                .handle
                .notes()
                .follows
                .insert(follow.project.clone(), view.clone());
            next.await;
        }
    }

    /// The commit of a project's last revision that has one, unless the project has drifted, and whether it follows the
    /// last `follow` command.
    async fn intact_commit(&self, project: &str) -> Option<(String, bool)> {
        let project = project.to_owned();
        let read = move |engine: &Engine| {
            let table = engine.declarations();
            let revision = table
                .last_commit(&project)
                .filter(|_| table.drift(&project).is_empty())?;
            let is_later = table
                .follows()
                .any(|it| it.project == project && it.stamp < revision.stamp);
            Some((revision.commit.clone()?, is_later))
        };
        self.local.read(read).await.ok()?
    }

    /// The error is a message for users.
    async fn poll_once(
        &self,
        follow: &Follow,
        repository: &Repository,
        polls: &mut Polls,
        tickets: &Tickets,
    ) -> Result<(), String> {
        let project = &*follow.project;
        let user = Delegate {
            name: repository.user.clone(),
            is_local: repository.is_local,
        };
        drop(tickets(&user).map_err(|it| it.to_string())?);
        let secret = self
            .secret_of(project, repository)
            .await
            .map_err(|it| it.message)?;
        let scratch = secret
            .as_ref()
            .map(|_| self.local.secrets.scratch_dir())
            .transpose()
            .map_err(|it| it.to_string())?;
        let checkout = Checkout {
            dir: self.checkout_dir(follow),
            repository,
            secret: secret.as_ref().map(|it| it.as_slice()),
            scratch: scratch.as_ref().map(|it| it.path()),
        };
        let unreadable =
            |error: git::ProgramError| format!("cannot read the repository: {}", error.explain());
        let head = checkout.head().await.map_err(unreadable)?;
        let intact = self.intact_commit(project).await;
        if intact
            .as_ref()
            .is_some_and(|it| polls.applied == Some((head.clone(), Some(it.0.clone()))))
        {
            polls.failed = None;
            return Ok(());
        }
        let failed = polls.failed.take_if(|it| it.0 == head);
        if let Some(failed) = failed.as_ref().filter(|it| Instant::now() < it.2) {
            return Err(polls.failed.insert(failed.clone()).1.clone());
        }
        let (commit, files) = checkout.fetch().await.map_err(unreadable)?;
        let ticket = tickets(&user).map_err(|it| it.to_string())?;
        let mut apply = tokio::process::Command::new("/proc/self/exe");
        let data_dir = std::path::absolute(&self.data_dir).map_err(|it| it.to_string())?;
        apply
            .env_clear()
            .env("STARLING_TICKET", &ticket.text)
            .current_dir(files);
        apply
            .arg("apply-commit")
            .args((intact == Some((commit.clone(), true))).then_some("--resume"))
            .arg("--")
            .arg(data_dir)
            .args([project, &commit, &repository.path]);
        let result = git::run(&mut apply, APPLY_TIMEOUT).await;
        if result
            .as_ref()
            .is_ok_and(|it| it.trim_end().ends_with(DEFERRED))
        {
            (polls.applied, polls.failed) = (None, None);
            return Ok(());
        }
        if let Err(error) = result {
            let error = format!("cannot apply commit {}: {error}", short_commit(&commit));
            let delay = failed.map_or(RETRY_DELAY.first, |it| RETRY_DELAY.after(it.3));
            polls.failed = Some((commit, error.clone(), Instant::now() + delay, delay));
            return Err(error);
        }
        tracing::info!(%project, commit = short_commit(&commit), "applied a commit");
        (polls.applied, polls.failed) = (
            Some((commit, self.intact_commit(project).await.map(|it| it.0))),
            None,
        );
        Ok(())
    }
}
