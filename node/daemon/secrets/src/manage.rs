//! The operations of users, which any admin node performs for the whole cluster.

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use starling_api::{
    Answer, ApiError, RemoveSecret, SecretStored, SecretView, SetSecret, clipped, codes,
};
use starling_engine::Engine;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::SortedSet;
use starling_spec::secrets::{MAX_NAME, MAX_VALUE, TLS_PREFIX, is_name};
use starling_spec::{JobSpec, SecretVersion};
use starling_types::ids::{Digest, NodeId};

use crate::call;
use crate::holders::obsolete;
use crate::order::History;
use crate::seal::{Value, label};
use crate::survey::Survey;
use crate::{Sealed, Secrets, random};

/// A job's reference to a version.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Use {
    id: SecretId,
    /// The job's name, or else its ID.
    job: String,
    /// Whether the job may still start tasks.
    is_active: bool,
}

/// The references of the jobs that a node owns.
pub(crate) fn uses(engine: &Engine) -> SortedSet<Use> {
    let all = engine.jobs().flat_map(|job| {
        job.spec.secrets.iter().filter_map(move |secret| {
            let name = Some(job.spec.name.clone()).filter(|name| !name.is_empty());
            Some(Use {
                id: crate::host::id_of(&job.spec, secret)?,
                job: name.unwrap_or_else(|| job.id.to_string()),
                is_active: job.state == starling_engine::JobState::Active,
            })
        })
    });
    // A revision keeps its versions for a rollback.
    let declared = engine.declarations().definitions().flat_map(|spec| {
        spec.secrets.iter().filter_map(|secret| {
            Some(Use {
                id: crate::host::id_of(spec, secret)?,
                job: spec.name.clone(),
                is_active: false,
            })
        })
    });
    all.chain(declared).collect()
}

pub(crate) fn unknown(project: &str, name: &str) -> ApiError {
    let (name, flag) = match project {
        "" => (clipped(name), String::new()),
        _ => (clipped(name), format!(" --project {}", clipped(project))),
    };
    let text = format!("no reachable admin node stores the secret `{name}`");
    ApiError::new(codes::NOT_FOUND, text).with_remedy(format!(
        "store it with `starling secret set {name}{flag}`; `starling secret ls --all` lists the versions"
    ))
}

/// Whether an older version with the value will do. The jobs of a file name their versions, but an ingress serves the
/// latest one.
fn reuses_any_version(request: &SetSecret) -> bool {
    request.from_file && !request.name.starts_with(TLS_PREFIX)
}

/// Validates a request, and decodes its value.
fn value_of(request: &SetSecret) -> Result<Value, ApiError> {
    let certificate = request.name.strip_prefix(TLS_PREFIX);
    let registry = request
        .name
        .strip_prefix(starling_spec::secrets::REGISTRY_PREFIX);
    let host = registry.map(|it| it.replacen(':', ".", 1));
    if !is_name(certificate.or(host.as_deref()).unwrap_or(&request.name)) {
        // The name is not repeated, because it may be `NAME=VALUE`.
        let remedy = format!("use at most {MAX_NAME} letters, digits, `_`, `.` and `-`");
        return Err(ApiError::invalid("name", "the name is invalid", remedy));
    }
    if request.project.len() > MAX_NAME || request.project.contains(char::is_control) {
        let remedy = "use the project of the jobs that need the secret";
        return Err(ApiError::invalid("project", "the name is invalid", remedy));
    }
    let invalid = |problem, remedy| ApiError::invalid("value", problem, remedy);
    let value = BASE64.decode(request.base64.as_bytes()).map(Value::new);
    let value = value.map_err(|_| invalid("the text is not Base64", "encode it, with padding"))?;
    if value.len() > MAX_VALUE {
        let remedy = "store a key as the secret, and pass the encrypted data in `files`";
        return Err(invalid("a secret is limited to 128 KiB", remedy));
    }
    let has = |text: &str| value.windows(text.len()).any(|it| it == text.as_bytes());
    if certificate.is_some() && !(has("PRIVATE KEY-----") && has("BEGIN CERTIFICATE")) {
        let problem = "a TLS secret needs a private key and a certificate";
        return Err(invalid(problem, "concatenate both in PEM format"));
    }
    if registry.is_some() && crate::logins::parse(&value).is_none() {
        return Err(invalid(
            "the credentials of a registry have no user name",
            "write USER:PASSWORD",
        ));
    }
    Ok(value)
}

impl Secrets {
    /// The references of all jobs, and whether every node responded.
    async fn all_uses(&self) -> Result<(SortedSet<Use>, bool), ApiError> {
        let nodes = self.nodes().await?;
        let (answers, silent) = self.ask_each(nodes, &call::Uses).await;
        let uses = answers.into_iter().flat_map(|(_, uses)| uses);
        Ok((uses.collect(), silent.is_empty()))
    }

    /// Describes the versions that `is_wanted` accepts and that are not removed, each secret's oldest first.
    async fn views(
        &self,
        survey: &Survey,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Answer<SecretView>, ApiError> {
        let uses = match survey.entries.values().all(|it| it.is_removed) {
            true => SortedSet::new(),
            false => self.all_uses().await?.0,
        };
        let mut answer = Answer::complete(Vec::new());
        answer.silent = self.names(survey.silent.clone()).await?;
        for history in History::each(survey.entries.values()) {
            for entry in Vec::from_iter(history.live().filter(|it| is_wanted(it))) {
                let id = &entry.id;
                let users = uses.iter().filter(|it| it.is_active && it.id == *id);
                let view = SecretView {
                    project: id.project.clone(),
                    name: id.name.clone(),
                    version: id.version.to_string(),
                    latest: history.latest() == Some(entry),
                    created_at_ms: entry.created_at_ms,
                    from_file: entry.from_file,
                    holders: self.names(survey.holders(id).to_vec()).await?,
                    used_by: users.map(|it| it.job.clone()).collect(),
                };
                answer.items.push(view);
            }
        }
        Ok(answer)
    }

    /// Lists all versions.
    pub async fn list(&self) -> Result<Answer<SecretView>, ApiError> {
        self.views(&self.survey(None).await?, |_| true).await
    }

    /// Stores a value as a new version, unless a suitable version has it.
    pub async fn set(&self, request: SetSecret) -> Result<SecretStored, ApiError> {
        let value = value_of(&request)?;
        let orders = self.changed_dns_orders(&request, &value).await?;
        let stored = self.store(&request, value).await?;
        for order in orders.iter().filter(|_| !request.dry_run) {
            self.store_dns_order(order).await?;
        }
        Ok(stored)
    }

    pub(crate) async fn store(
        &self,
        request: &SetSecret,
        value: Value,
    ) -> Result<SecretStored, ApiError> {
        let (project, name) = (&request.project, &request.name);
        let _numbering = self.0.numbering.lock().await;
        let survey = self.survey(Some(project)).await?;
        let history = survey.history(project, name);
        let equal = self.find_equal(&survey, request, &value).await?;
        let mut stored = SecretStored {
            changed: equal.is_none(),
            version: None,
            holders: Vec::new(),
            outdated_jobs: Vec::new(),
        };
        let order = Some(history.next_order(self.cluster_time_ms().await?));
        let (id, holders) = match equal {
            Some(mut entry) => {
                if !request.dry_run && !reuses_any_version(request) {
                    entry.order = order;
                    self.confirm(&survey, &entry).await;
                }
                (entry.id.clone(), survey.holders(&entry.id).to_vec())
            }
            None if request.dry_run => return Ok(stored),
            None => {
                let clock = self.0.node.clock;
                let id = SecretId {
                    project: project.clone(),
                    name: name.clone(),
                    version: SecretVersion::new(
                        history.next_number(),
                        u32::from_le_bytes(random()?),
                    ),
                };
                let entry = Entry {
                    created_at_ms: clock.dates().millis(clock.now()),
                    from_file: request.from_file,
                    exposed: [self.0.node.me].into(),
                    order,
                    ..Entry::new(id.clone())
                };
                (id, self.add(&survey, entry, &value).await?)
            }
        };
        stored.version = Some(id.version.to_string());
        stored.holders = self.names(holders).await?;
        // `apply` updates the jobs of its file itself.
        if !request.from_file && history.live().any(|it| it.id != id) {
            let uses = self.all_uses().await?.0.into_iter();
            let outdated =
                uses.filter(|it| it.is_active && it.id.is_same_secret(&id) && it.id != id);
            stored.outdated_jobs = Vec::from_iter(SortedSet::from_iter(outdated.map(|it| it.job)));
        }
        Ok(stored)
    }

    /// Stores a new version, and returns the nodes that have it.
    pub(crate) async fn add(
        &self,
        survey: &Survey,
        entry: Entry,
        value: &[u8],
    ) -> Result<Vec<NodeId>, ApiError> {
        let sealed = Sealed::new(self.0.node.key.public(), &label(&entry.id), value)?;
        let (id, own) = (entry.id.clone(), entry.clone());
        self.blocking(move |shared| shared.catalog.merge(&own, Some(sealed)))
            .await?;
        self.back_up().await;
        let mut confirmed = self.repair(&[entry], &survey.admins).await;
        let mut holders =
            SortedSet::from_iter(confirmed.remove(&id).unwrap_or_default().into_keys());
        holders.extend(self.0.catalog.entry(&id).map(|_| self.0.node.me));
        if let Err(error) = self.prune(survey, &id).await {
            tracing::warn!(secret = %id, %error, "cannot remove old versions of a secret");
        }
        Ok(holders.into_iter().collect())
    }

    /// Gives the holders the new order of a value that was stored again, so that it wins like a new version.
    async fn confirm(&self, survey: &Survey, entry: &Entry) {
        let holders = survey.holders(&entry.id).to_vec();
        self.ask_each(holders, &call::Offer(vec![entry.clone()]))
            .await;
        self.back_up().await;
    }

    /// The version that makes a new one unnecessary. Only its holders see a hash of the value, with a random key.
    async fn find_equal(
        &self,
        survey: &Survey,
        request: &SetSecret,
        value: &[u8],
    ) -> Result<Option<Entry>, ApiError> {
        let history = survey.history(&request.project, &request.name);
        let count = if reuses_any_version(request) {
            usize::MAX
        } else {
            1
        };
        let candidates = Vec::from_iter(history.live().rev().take(count));
        let holders = candidates.iter().flat_map(|it| survey.holders(&it.id));
        let holders = SortedSet::from_iter(holders.copied());
        let salt = random()?;
        let call = call::Compare {
            project: request.project.clone(),
            name: request.name.clone(),
            salt,
            digest: Digest(blake3::keyed_hash(&salt, value).into()),
        };
        let holders = holders.into_iter().collect();
        let (answers, _) = self.ask_each(holders, &call).await;
        if answers.is_empty() && !candidates.is_empty() {
            let text = "the holders of the secret did not respond";
            return Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy("retry"));
        }
        let equal = SortedSet::from_iter(answers.into_iter().flat_map(|(_, versions)| versions));
        // A value that a user stores must outlast `down`.
        let is_suitable = |it: &Entry| request.from_file || !it.from_file;
        let mut candidates = candidates.into_iter();
        Ok(candidates
            .find(|it| equal.contains(&it.id.version) && is_suitable(it))
            .cloned())
    }

    /// Removes the old versions of a secret that no job refers to, after `new` was added.
    async fn prune(&self, survey: &Survey, new: &SecretId) -> Result<(), ApiError> {
        let history = survey.history(&new.project, &new.name);
        let versions = Vec::from_iter(history.live().map(|it| it.id.version).chain([new.version]));
        if obsolete(&versions, |_| false).is_empty() {
            return Ok(());
        }
        let (uses, is_complete) = self.all_uses().await?;
        let old = obsolete(&versions, |version| {
            let id = SecretId {
                version,
                ..new.clone()
            };
            !is_complete || uses.iter().any(|it| it.id == id)
        });
        let old = history
            .live()
            .filter(|entry| old.contains(&entry.id.version));
        self.mark_removed(survey, old.cloned().collect()).await
    }

    async fn mark_removed(&self, survey: &Survey, mut entries: Vec<Entry>) -> Result<(), ApiError> {
        entries.iter_mut().for_each(|entry| entry.is_removed = true);
        let own = entries.clone();
        self.blocking(move |shared| own.iter().try_for_each(|it| shared.catalog.merge(it, None)))
            .await?;
        self.back_up().await;
        // A node that is no longer a holder may still store a value.
        let nodes = SortedSet::from_iter(
            entries
                .iter()
                .flat_map(|it| survey.holders(&it.id))
                .copied(),
        );
        for node in nodes {
            let ids = entries.iter().map(|entry| entry.id.clone());
            self.offer(node, ids.collect(), None).await;
        }
        self.repair(&entries, &survey.admins).await;
        Ok(())
    }

    /// Removes the versions of a secret, and returns them.
    pub async fn remove(&self, request: RemoveSecret) -> Result<Answer<SecretView>, ApiError> {
        let survey = self.survey(Some(&request.project)).await?;
        let is_wanted =
            |it: &Entry| it.id.name == request.name && (it.from_file || !request.from_file);
        let removed = self.views(&survey, is_wanted).await?;
        let Some(first) = removed.items.first() else {
            return Err(unknown(&request.project, &request.name)
                .with_remedy("`starling secret ls` lists the secrets with their projects"));
        };
        let users = SortedSet::from_iter(removed.items.iter().flat_map(|it| &it.used_by));
        if let (Some(job), false) = (users.first(), request.force) {
            let text = format!("the job {job} uses the secret {}", first.qualified_name());
            let remedy = "stop the job, or use --force; the job then cannot start on another node";
            return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy));
        }
        if let Some(order) = self
            .dns_orders_of(&request.project, &request.name)
            .await?
            .first()
        {
            let text = format!(
                "the certificate for {} uses the secret {}",
                order.name, request.name
            );
            return Err(ApiError::new(codes::IMPOSSIBLE, text)
                .with_remedy("remove it first with `starling certificate rm`"));
        }
        let history = survey.history(&request.project, &request.name);
        let entries = history.live().filter(|it| is_wanted(it)).cloned().collect();
        self.mark_removed(&survey, entries).await?;
        Ok(removed)
    }

    /// Checks that the secrets of a new job exist, and gives each reference without a version the latest one.
    pub async fn pin(&self, spec: &mut JobSpec) -> Result<(), ApiError> {
        if spec.secrets.is_empty() {
            return Ok(());
        }
        let survey = self.survey(Some(&spec.project)).await?;
        for secret in &mut spec.secrets {
            let history = survey.history(&spec.project, &secret.name);
            let mut versions = history.live().map(|it| it.id.version);
            let found = versions.rfind(|it| secret.version.is_none_or(|wanted| wanted == *it));
            if found.is_none() {
                let mut error = unknown(&spec.project, &secret.name).with_field("secrets");
                error.code = codes::INVALID.to_owned();
                error
                    .message
                    .extend(secret.version.map(|it| format!(" in version {it}")));
                return Err(error);
            }
            secret.version = found;
        }
        Ok(())
    }
}
