//! The secrets that the daemon uses for a project: the credentials of registries and of a git repository, and the values
//! that its commits lack.

use futures::future::BoxFuture;
use starling_api::{ApiError, codes};
use starling_engine::Engine;
use starling_exec::{Login, Logins};
use starling_peer::secrets::SecretId;
use starling_spec::secrets::{is_name, registry_secret};
use starling_types::ids::JobId;

use crate::order::History;
use crate::seal::{Value, label};
use crate::{Secrets, call};

/// Parses `USER:PASSWORD`.
pub(crate) fn parse(value: &[u8]) -> Option<Login> {
    let (user, password) = str::from_utf8(value)
        .ok()?
        .trim_end_matches(['\r', '\n'])
        .split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

impl Secrets {
    /// The latest value of a secret. Only for admins.
    pub async fn latest_value(&self, project: &str, name: &str) -> Result<Option<Value>, ApiError> {
        let survey = self.survey(Some(project)).await?;
        match survey.history(project, name).latest() {
            Some(entry) => self.read_value(&survey, entry).await.map(Some),
            None => Ok(None),
        }
    }

    /// The latest version that a user has stored of each secret that a project's jobs can use, by name. Only for admins.
    pub async fn user_versions(&self, project: &str) -> Result<Vec<SecretId>, ApiError> {
        let survey = self.survey(Some(project)).await?;
        let histories = History::each(survey.entries.values());
        let latest = histories
            .iter()
            .filter_map(|history| history.live().rfind(|entry| !entry.from_file));
        let ids = latest.map(|entry| entry.id.clone());
        Ok(ids
            .filter(|id| id.project == project && is_name(&id.name))
            .collect())
    }

    /// The values of versions of a project's secrets. Only for admins.
    pub async fn values_of(&self, project: &str, ids: &[SecretId]) -> Result<Vec<Value>, ApiError> {
        let survey = self.survey(Some(project)).await?;
        let mut values = Vec::new();
        for id in ids {
            let entry = survey.entries.get(id);
            let entry = entry.ok_or_else(|| ApiError::not_found("secret", &id.to_string()))?;
            values.push(self.read_value(&survey, entry).await?);
        }
        Ok(values)
    }

    /// A project's credentials for an image. A worker gets them only for a job that is placed on it.
    pub async fn registry_login(
        &self,
        project: &str,
        image: &str,
        job: Option<JobId>,
    ) -> Result<Option<Login>, ApiError> {
        let name = registry_secret(image);
        if self.is_admin() {
            return Ok(self
                .latest_value(project, &name)
                .await?
                .and_then(|it| parse(&it)));
        }
        let request = call::Login(project.to_owned(), name);
        let (answers, _) = self.ask_each(self.admins().await?, &request).await;
        let mut entries = starling_sorted::SortedMap::new();
        for entry in answers.into_iter().flat_map(|it| it.1) {
            entries
                .entry(entry.id.clone())
                .or_insert_with(|| entry.clone())
                .merge(&entry);
        }
        let entries = Vec::from_iter(entries.into_values());
        let Some(id) = History::of(&entries).latest().map(|it| it.id.clone()) else {
            return Ok(None);
        };
        let job = job.ok_or_else(|| {
            ApiError::new(
                codes::FORBIDDEN,
                format!("a worker gets the secret {id} only for its tasks"),
            )
        })?;
        let sealed = self.request(job, &id, Engine::claim_proof).await?;
        Ok(parse(&self.0.node.key.open(&label(&id), &sealed)?))
    }
}

impl Logins for Secrets {
    fn login<'a>(&'a self, image: &'a str, job: JobId) -> BoxFuture<'a, Option<Login>> {
        Box::pin(async move {
            let project = move |engine: &Engine| {
                let hosted = engine
                    .hosted()
                    .find(|it| it.job == job)
                    .and_then(|it| it.spec);
                let fetched = || engine.fetches().find(|it| it.0 == job).map(|it| &**it.1);
                hosted.or_else(fetched).map(|it| it.project.clone())
            };
            let project = self.0.node.handle.read(project).await.ok()??;
            let login = self.registry_login(&project, image, Some(job)).await;
            login
                .inspect_err(
                    |error| tracing::warn!(%error, %image, "cannot get the registry's credentials"),
                )
                .ok()?
        })
    }
}
