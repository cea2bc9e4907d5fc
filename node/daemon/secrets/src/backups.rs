//! Secrets in the backups of the cluster, and the settings of those backups, which are a secret themselves.

use serde::{Deserialize, Serialize};
use starling_api::{ApiError, SetSecret};
use starling_peer::secrets::{Entry, Recipient, SecretId};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::SecretVersion;
use starling_spec::secrets::BACKUP_SETTINGS;

use crate::order::History;
use crate::seal::{Value, label};
use crate::{Sealed, SealingKey, SecretError, Secrets};

fn is_settings(id: &SecretId) -> bool {
    id.project.is_empty() && id.name == BACKUP_SETTINGS
}

/// One version, sealed to the key of the backups. Stored data depends on its fields.
#[derive(Clone, Serialize, Deserialize)]
pub struct SavedSecret {
    pub id: SecretId,
    created_at_ms: u64,
    from_file: bool,
    value: Sealed,
}

impl SavedSecret {
    pub fn open(&self, key: &SealingKey) -> Result<Value, SecretError> {
        key.open(&label(&self.id), &self.value)
    }
}

#[derive(Default)]
pub struct SecretsForBackup {
    /// Each secret's oldest version is first.
    pub saved: Vec<SavedSecret>,
    /// The versions that no reachable admin could supply.
    pub missing: SortedSet<SecretId>,
}

impl Secrets {
    pub async fn backup_settings(&self) -> Result<Option<Value>, ApiError> {
        self.latest_value("", BACKUP_SETTINGS).await
    }

    /// The settings if this node is one of their holders. It calls no other node.
    pub async fn held_backup_settings(&self) -> Option<Value> {
        let id = History::of(&self.0.catalog.entries(is_settings))
            .latest()?
            .id
            .clone();
        self.blocking(move |shared| shared.catalog.value(&id))
            .await
            .ok()
    }

    /// Whether this node knows that a user has removed the settings.
    pub fn has_removed_backup_settings(&self) -> bool {
        let entries = self.0.catalog.entries(is_settings);
        !entries.is_empty() && entries.iter().all(|it| it.is_removed)
    }

    pub async fn store_backup_settings(&self, settings: Vec<u8>) -> Result<(), ApiError> {
        let request = SetSecret {
            name: BACKUP_SETTINGS.to_owned(),
            project: String::new(),
            base64: String::new(),
            from_file: false,
            dry_run: false,
        };
        self.store(&request, Value::new(settings)).await.map(drop)
    }

    /// Seals all versions to a key. Those of the `previous` backup stay while their holders are unreachable.
    pub async fn for_backup(
        &self,
        to: Recipient,
        previous: &[SavedSecret],
    ) -> Result<SecretsForBackup, ApiError> {
        let (survey, mut all) = (self.survey(None).await?, SecretsForBackup::default());
        for old in previous
            .iter()
            .filter(|it| !survey.entries.contains_key(&it.id))
        {
            all.missing.insert(old.id.clone());
            all.saved.push(old.clone());
        }
        let histories = History::each(survey.entries.values().filter(|it| !is_settings(&it.id)));
        for entry in Vec::from_iter(histories.iter().flat_map(History::live)) {
            let id = entry.id.clone();
            match self.read_value(&survey, entry).await {
                Ok(value) => {
                    let value = Sealed::new(to, &label(&id), &value)?;
                    all.saved.push(SavedSecret {
                        id,
                        created_at_ms: entry.created_at_ms,
                        from_file: entry.from_file,
                        value,
                    });
                }
                Err(_) => {
                    all.saved
                        .extend(previous.iter().find(|it| it.id == id).cloned());
                    all.missing.insert(id);
                }
            }
        }
        Ok(all)
    }

    /// The secrets that have another value than their latest in `saved`.
    pub async fn conflicts(
        &self,
        saved: &[SavedSecret],
        key: &SealingKey,
    ) -> Result<Vec<SecretId>, ApiError> {
        let (survey, mut found) = (self.survey(None).await?, Vec::new());
        for last in latest(saved).into_values() {
            if let Some(own) = survey.history(&last.id.project, &last.id.name).latest()
                && !saved.iter().any(|it| it.id == own.id)
                && self.read_value(&survey, own).await? != last.open(key)?
            {
                found.push(last.id.clone());
            }
        }
        Ok(found)
    }

    /// Stores versions under their IDs. One that was removed here gets a new ID, which the result has.
    pub async fn restore_saved(
        &self,
        saved: &[SavedSecret],
        key: &SealingKey,
    ) -> Result<SortedMap<SecretId, SecretVersion>, ApiError> {
        let mut renamed = SortedMap::new();
        let store = |secret: &SavedSecret, from_file| {
            let request = SetSecret {
                project: secret.id.project.clone(),
                name: secret.id.name.clone(),
                from_file,
                base64: String::new(),
                dry_run: false,
            };
            let value = secret.open(key);
            async move { self.store(&request, value?).await }
        };
        for secret in saved {
            let (id, survey) = (&secret.id, self.survey(Some(&secret.id.project)).await?);
            match survey.entries.get(id) {
                Some(known) if known.is_removed => {
                    let version = store(secret, secret.from_file).await?.version;
                    renamed.extend(version.and_then(|it| Some((id.clone(), it.parse().ok()?))));
                }
                Some(_) => {}
                None => {
                    let now_ms = self.cluster_time_ms().await?;
                    let entry = Entry {
                        created_at_ms: secret.created_at_ms,
                        from_file: secret.from_file,
                        exposed: [self.0.node.me].into(),
                        order: Some(survey.history(&id.project, &id.name).next_order(now_ms)),
                        ..Entry::new(id.clone())
                    };
                    self.add(&survey, entry, &secret.open(key)?).await?;
                }
            }
        }
        let survey = self.survey(None).await?;
        for last in latest(saved).into_values() {
            let own = survey.history(&last.id.project, &last.id.name).latest();
            if own.is_some_and(|it| {
                it.id.version != *renamed.get(&last.id).unwrap_or(&last.id.version)
            }) {
                let version = store(last, false).await?.version;
                renamed.extend(version.and_then(|it| Some((last.id.clone(), it.parse().ok()?))));
            }
        }
        Ok(renamed)
    }
}

fn latest(saved: &[SavedSecret]) -> SortedMap<(&str, &str), &SavedSecret> {
    saved
        .iter()
        .map(|it| ((&*it.id.project, &*it.id.name), it))
        .collect()
}
