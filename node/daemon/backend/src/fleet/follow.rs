//! The settings and the state of the projects that follow a repository.

use std::path::{Component, Path};
use std::sync::Arc;

use starling_api::fleet::{FollowRequest, FollowView, short_commit};
use starling_api::{ApiError, Quantity, clipped, codes};
use starling_engine::Engine;
use starling_engine::declared::{Change, Declarations, Progress};
use starling_http::backend::fleet::Delegate;
use starling_views::views::node_ref;
use starling_wire::declared::{Follow, Repository};

use super::git;
use crate::Cluster;

const DEFAULT_INTERVAL_MS: u64 = 60_000;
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
        on: request.on,
        ignore: request.ignore,
    };
    let Repository {
        url,
        branch,
        path,
        secret,
        every_ms,
        on,
        ignore,
        ..
    } = &repository;
    let options = Vec::from_iter(ignore.iter().chain(on).map(String::as_str)).join(" ");
    if let Some(remedy) = git::refusal(url) {
        return Err(ApiError::invalid("url", "the URL is not supported", remedy));
    }
    let is_inside = Path::new(path)
        .components()
        .all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
    #[rustfmt::skip]
    let rules = [
        ([url, branch, path, &options].iter().any(|it| it.len() > MAX_TEXT || it.contains(char::is_control)), "url", "a setting is too long or has control characters", "correct it"),
        (branch.contains([' ', '~', '^', ':', '?', '*', '[', '\\']), "branch", "it is not the name of a branch or a tag", "write, for example, main"),
        (!is_inside || path.is_empty(), "path", "it is not inside the repository", "give a relative path without `..`"),
        (!secret.is_empty() && !starling_wire::secrets::is_name(secret), "secret", "the name is invalid", "name a secret of the project, without the project"),
        (!(1_000..=86_400_000).contains(every_ms), "every", "it is out of range", "specify 1s to 24h"),
    ];
    match rules.into_iter().find(|it| it.0) {
        Some((_, field, problem, remedy)) => Err(ApiError::invalid(field, problem, remedy)),
        None => Ok(repository),
    }
}

pub(super) fn request_of(settings: &Repository) -> FollowRequest {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    FollowRequest {
        url: settings.url.clone(),
        branch: given(&settings.branch),
        path: Some(settings.path.clone()),
        secret: given(&settings.secret),
        every: Some(Quantity::Text(starling_api::text::span(settings.every_ms))),
        on: settings.on.clone(),
        ignore: settings.ignore.clone(),
    }
}

/// The followed projects, each with its poller's entry in `polls`.
pub(super) fn views(engine: &Engine, polls: &[FollowView]) -> Vec<FollowView> {
    let table = engine.declarations();
    let view = |follow: &Arc<Follow>| {
        let project = &follow.project;
        let settings = follow.repository.as_ref()?;
        let since_ms = follow.stamp.at.as_millis();
        let node =
            Declarations::poller(project, engine.gossip()).map(|node| node_ref(engine, &node));
        let is_current =
            |it: &&FollowView| (&it.project, it.since_ms, &it.node) == (project, since_ms, &node);
        let poll = polls.iter().find(is_current).cloned().unwrap_or_default();
        let updating = table
            .services(Some(project))
            .filter(|it| matches!(table.progress(it), Progress::Updating(_)));

        // A scheduled pull reports its own failure.
        let revision = table.last_commit(project);
        let failed = table
            .services(Some(project))
            .filter(|service| {
                revision.is_some_and(|revision| revision.has_definition(service.definition.value))
            })
            .find_map(|it| match table.progress(it) {
                Progress::Failed(reason) => Some(format!(
                    "the update of {} was rolled back: {reason}",
                    it.name.1
                )),
                _ => None,
            });
        let record = revision.and_then(|revision| revision.poll.as_ref());
        Some(FollowView {
            project: project.clone(),
            user: settings.user.clone(),
            since_ms,
            repository: request_of(settings),
            node,
            polled_at_ms: poll.polled_at_ms,
            commit: poll
                .commit
                .or_else(|| table.last_commit(project)?.commit.clone()),
            drift: table.drift(project),
            updating: updating.map(|service| service.name.1.clone()).collect(),
            error: poll.error.or(failed),
            warnings: record
                .map(|record| record.warnings.clone())
                .unwrap_or_default(),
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

    async fn require_follow(&self, project: &str) -> Result<FollowView, ApiError> {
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

    pub(super) async fn secret_of(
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
}
