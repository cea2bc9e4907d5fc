//! The operations of users, which any admin node performs for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use starling_api::{
    Answer, ApiError, NodeRef, RemoveSecret, SecretStored, SecretView, SetSecret, clipped, codes,
};
use starling_engine::Engine;
use starling_peer::secrets::{Entry, SecretId};
use starling_spec::secrets::{MAX_NAME, MAX_VALUE, TLS_PREFIX, is_name};
use starling_spec::{JobSpec, SecretVersion};
use starling_types::ids::{Digest, NodeId};
use starling_views::views::node_ref;

use crate::call;
use crate::holders::obsolete;
use crate::seal::{Value, label};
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
pub(crate) fn uses(engine: &Engine) -> BTreeSet<Use> {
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

/// The merged entries of the admins that responded.
#[derive(Default)]
struct Survey {
    admins: Vec<NodeId>,
    silent: Vec<NodeId>,
    /// Each entry with the nodes that store its value.
    entries: BTreeMap<SecretId, (Entry, Vec<NodeId>)>,
}

impl Survey {
    /// The versions of a secret, oldest first, including the removed ones.
    fn all<'a>(
        &'a self,
        project: &'a str,
        name: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a (Entry, Vec<NodeId>)> {
        let entries = self.entries.values();
        entries.filter(move |(entry, _)| entry.id.project == project && entry.id.name == name)
    }

    /// The versions of a secret that are not removed, oldest first.
    fn live<'a>(
        &'a self,
        project: &'a str,
        name: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a (Entry, Vec<NodeId>)> {
        self.all(project, name).filter(|(it, _)| !it.is_removed)
    }
}

fn unknown(project: &str, name: &str) -> ApiError {
    let (name, flag) = match project {
        "" => (clipped(name), String::new()),
        _ => (clipped(name), format!(" --project {}", clipped(project))),
    };
    let text = format!("no reachable admin node stores the secret `{name}`");
    ApiError::new(codes::NOT_FOUND, text).with_remedy(format!(
        "store it with `starling secret set {name}{flag}`; `starling secret ls --all` lists the versions"
    ))
}

/// Validates a request, and decodes its value.
fn value_of(request: &SetSecret) -> Result<Value, ApiError> {
    let certificate = request.name.strip_prefix(TLS_PREFIX);
    if !is_name(certificate.unwrap_or(&request.name)) {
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
    Ok(value)
}

impl Secrets {
    async fn survey(&self, project: Option<&str>) -> Result<Survey, ApiError> {
        if !self.roster().is_admin(&self.0.node.me) {
            let error = ApiError::new(codes::FORBIDDEN, "a worker node cannot manage secrets");
            return Err(error.with_remedy("send the request to an admin node"));
        }
        let (admins, call) = (self.admins().await?, call::List(project.map(Into::into)));
        let (answers, silent) = self.ask_each(admins.clone(), &call).await;
        let mut survey = Survey {
            admins,
            silent,
            ..Survey::default()
        };
        for (node, entries) in answers {
            for entry in entries {
                let known = survey.entries.entry(entry.id.clone());
                let (known, holders) = known.or_insert_with(|| (entry.clone(), Vec::new()));
                known.merge(&entry);
                holders.extend((!entry.is_removed).then_some(node));
            }
        }
        Ok(survey)
    }

    /// The references of all jobs, and whether every node responded.
    async fn all_uses(&self) -> Result<(BTreeSet<Use>, bool), ApiError> {
        let nodes = self.nodes().await?;
        let (answers, silent) = self.ask_each(nodes, &call::Uses).await;
        let uses = answers.into_iter().flat_map(|(_, uses)| uses);
        Ok((uses.collect(), silent.is_empty()))
    }

    async fn names(&self, nodes: Vec<NodeId>) -> Result<Vec<NodeRef>, ApiError> {
        let read =
            move |engine: &Engine| Vec::from_iter(nodes.iter().map(|it| node_ref(engine, it)));
        let mut names = self.0.node.handle.read(read).await?;
        names.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(names)
    }

    /// Describes the versions that `is_wanted` accepts and that are not removed.
    async fn views(
        &self,
        survey: &Survey,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Answer<SecretView>, ApiError> {
        let live = survey.entries.values().filter(|(it, _)| !it.is_removed);
        let live: Vec<_> = live.collect();
        let uses = match live.is_empty() {
            true => BTreeSet::new(),
            false => self.all_uses().await?.0,
        };
        let mut answer = Answer::complete(Vec::new());
        answer.silent = self.names(survey.silent.clone()).await?;
        for (at, (entry, holders)) in live.iter().enumerate() {
            if !is_wanted(entry) {
                continue;
            }
            let (id, mut view) = (&entry.id, SecretView::default());
            (view.project, view.name) = (id.project.clone(), id.name.clone());
            view.version = id.version.to_string();
            let next = live
                .get(at + 1)
                .map(|(it, _)| (&it.id.project, &it.id.name));
            view.latest = next != Some((&id.project, &id.name));
            (view.created_at_ms, view.from_file) = (entry.created_at_ms, entry.from_file);
            view.holders = self.names(holders.clone()).await?;
            let users = uses.iter().filter(|it| it.is_active && it.id == *id);
            view.used_by = users.map(|it| it.job.clone()).collect();
            answer.items.push(view);
        }
        Ok(answer)
    }

    /// Lists all versions.
    pub async fn list(&self) -> Result<Answer<SecretView>, ApiError> {
        self.views(&self.survey(None).await?, |_| true).await
    }

    /// Stores a value as a new version, unless a suitable version has it.
    pub async fn set(&self, request: SetSecret) -> Result<SecretStored, ApiError> {
        let (value, project, name) = (value_of(&request)?, &request.project, &request.name);
        let _numbering = self.0.numbering.lock().await;
        let survey = self.survey(Some(project)).await?;
        let mut stored = SecretStored::default();
        if let Some((entry, holders)) = self.find_equal(&survey, &request, &value).await? {
            stored.version = Some(entry.id.version.to_string());
            stored.holders = self.names(holders).await?;
            return Ok(stored);
        }
        stored.changed = true;
        if request.dry_run {
            return Ok(stored);
        }
        let last = survey.all(project, name).next_back();
        let number = last.map_or(1, |(it, _)| it.id.version.number.saturating_add(1));
        let (me, clock) = (self.0.node.me, self.0.node.clock);
        let entry = Entry {
            id: SecretId {
                project: project.clone(),
                name: name.clone(),
                version: SecretVersion::new(number, u32::from_le_bytes(random()?)),
            },
            created_at_ms: clock.dates().millis(clock.now()),
            from_file: request.from_file,
            is_removed: false,
            exposed: [me].into(),
        };
        let sealed = Sealed::new(self.0.node.key.public(), &label(&entry.id), &value)?;
        let (id, own) = (entry.id.clone(), entry.clone());
        self.blocking(move |shared| shared.catalog.merge(&own, Some(sealed)))
            .await?;
        let mut confirmed = self.repair(&[entry], &survey.admins).await;
        let mut holders: BTreeSet<_> = confirmed
            .remove(&id)
            .unwrap_or_default()
            .into_keys()
            .collect();
        holders.extend(self.0.catalog.entry(&id).map(|_| me));
        stored.version = Some(id.version.to_string());
        stored.holders = self.names(holders.into_iter().collect()).await?;
        if let Err(error) = self.prune(&survey, &id).await {
            tracing::warn!(secret = %id, %error, "cannot remove old versions of a secret");
        }
        Ok(stored)
    }

    /// The version that makes a new one unnecessary. Only its holders see a hash of the value, with a random key.
    async fn find_equal(
        &self,
        survey: &Survey,
        request: &SetSecret,
        value: &[u8],
    ) -> Result<Option<(Entry, Vec<NodeId>)>, ApiError> {
        // Jobs name their versions, but an ingress serves the latest one.
        let is_any = request.from_file && !request.name.starts_with(TLS_PREFIX);
        let newest = survey.live(&request.project, &request.name).rev();
        let candidates: Vec<_> = newest.take(if is_any { usize::MAX } else { 1 }).collect();
        let holders = BTreeSet::from_iter(candidates.iter().flat_map(|(_, nodes)| nodes).copied());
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
        let equal = BTreeSet::from_iter(answers.into_iter().flat_map(|(_, versions)| versions));
        // A value that a user stores must outlast `down`.
        let is_suitable = |it: &Entry| request.from_file || !it.from_file;
        let mut candidates = candidates.into_iter();
        Ok(candidates
            .find(|(it, _)| equal.contains(&it.id.version) && is_suitable(it))
            .cloned())
    }

    /// Removes the old versions of a secret that no job refers to, after `new` was added.
    async fn prune(&self, survey: &Survey, new: &SecretId) -> Result<(), ApiError> {
        let live = || survey.live(&new.project, &new.name).map(|(it, _)| it);
        let versions = live()
            .map(|it| it.id.version)
            .chain([new.version])
            .collect();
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
        let old = live().filter(|entry| old.contains(&entry.id.version));
        self.mark_removed(survey, old.cloned().collect()).await
    }

    async fn mark_removed(&self, survey: &Survey, mut entries: Vec<Entry>) -> Result<(), ApiError> {
        entries.iter_mut().for_each(|entry| entry.is_removed = true);
        let own = entries.clone();
        self.blocking(move |shared| own.iter().try_for_each(|it| shared.catalog.merge(it, None)))
            .await?;
        // A node that is no longer a holder may still store a value.
        let known = entries.iter().filter_map(|it| survey.entries.get(&it.id));
        let nodes = BTreeSet::from_iter(known.flat_map(|(_, nodes)| nodes).copied());
        for node in nodes {
            let ids = entries.iter().map(|entry| entry.id.clone());
            self.offer(node, ids.collect()).await;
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
        let users = BTreeSet::from_iter(removed.items.iter().flat_map(|it| &it.used_by));
        if let (Some(job), false) = (users.first(), request.force) {
            let text = format!("the job {job} uses the secret {}", first.qualified_name());
            let remedy = "stop the job, or use --force; the job then cannot start on another node";
            return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy));
        }
        let live = survey.live(&request.project, &request.name);
        let entries = live.map(|(it, _)| it.clone()).filter(is_wanted).collect();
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
            let versions = survey.live(&spec.project, &secret.name);
            let mut versions = versions.map(|(it, _)| it.id.version);
            let found = versions.rfind(|it| secret.version.is_none_or(|wanted| wanted == *it));
            drop(versions);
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

    /// Describes the secrets whose values a node has been given, including removed ones.
    pub async fn exposed_to(&self, node: NodeId) -> Result<Vec<String>, ApiError> {
        let survey = self.survey(None).await?;
        let mut secrets: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (entry, _) in survey.entries.values() {
            if entry.is_exposed_to(&node) {
                let versions = secrets.entry(entry.id.to_string()).or_default();
                versions.push(entry.id.version.to_string());
            }
        }
        let lines = secrets.into_iter();
        let mut lines: Vec<_> = lines
            .map(|(name, versions)| format!("secret {name} ({})", versions.join(", ")))
            .collect();
        let silent = survey.silent.into_iter().filter(|it| *it != node);
        for other in self.names(silent.collect()).await? {
            let other = other.label();
            lines.push(format!(
                "possibly secrets known only to {other}, which did not respond"
            ));
        }
        Ok(lines)
    }
}
