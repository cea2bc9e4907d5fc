//! Brings the backups of each admin's catalog to the backup nodes. An admin announces its state, and a backup node fetches what
//! it lacks.

use std::time::Duration;

use futures::future::join_all;
use starling_api::{ApiError, codes};
use starling_peer::RESPONSE_TIMEOUT;
use starling_peer::secrets::{Entry, Recipient};
use starling_sorted::SortedSet;
use starling_types::codec;
use starling_types::ids::{Digest, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{Backup, ENTRIES_LABEL, Manifest, Signed, alias, is_trusted};
use crate::holders::rank;
use crate::repair::{REPAIR_INTERVAL, RETRY_DELAY};
use crate::seal::label;
use crate::{Sealed, SecretError, Secrets, call};

/// Number of workers that store the backups.
const BACKUP_NODES: usize = 8;
/// Interval at which an unchanged manifest gets a new date, in milliseconds.
const RENEWAL_INTERVAL_MS: u64 = 3_600_000;
/// Interval at which a node with backups asks the admins itself, because it may no longer be a backup node.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// An admin's catalog at one time.
struct State {
    key: Recipient,
    entries: Vec<Entry>,
    at_ms: u64,
}

impl State {
    fn digest(&self) -> Digest {
        let parts = (self.key, &self.entries, self.at_ms / RENEWAL_INTERVAL_MS);
        Digest(blake3::hash(&codec::encode(&parts)).into())
    }

    fn manifest(&self) -> Result<Manifest, SecretError> {
        let aliases = |is_removed| {
            let entries = self.entries.iter().filter(|it| it.is_removed == is_removed);
            entries.map(|it| alias(&it.id)).collect()
        };
        Ok(Manifest {
            state: self.digest(),
            at_ms: self.at_ms,
            live: aliases(false),
            removed: aliases(true),
            entries: Sealed::new(self.key, ENTRIES_LABEL, &codec::encode(&self.entries))?,
        })
    }
}

fn unavailable(text: &str) -> ApiError {
    ApiError::new(codes::UNAVAILABLE, text)
}

impl Secrets {
    /// The live workers that store backups. There are none without a recovery key.
    pub(crate) async fn backup_nodes(&self) -> Result<Vec<NodeId>, ApiError> {
        if self.roster().recovery_key().is_none() {
            return Ok(Vec::new());
        }
        let mut nodes = rank("", "", &self.workers().await?);
        nodes.truncate(BACKUP_NODES);
        Ok(nodes)
    }

    /// The key to which this node seals its backups.
    fn backup_key(&self) -> Result<Recipient, ApiError> {
        let key = self.recovery_recipient().filter(|_| self.is_admin());
        key.ok_or_else(|| unavailable("the node is no admin, or knows no recovery key"))
    }

    async fn state(&self) -> Result<State, ApiError> {
        Ok(State {
            key: self.backup_key()?,
            at_ms: self.cluster_time_ms().await?,
            entries: self.0.catalog.entries(|_| true),
        })
    }

    /// Announces each change of the catalog, the backup nodes or the roster. Never returns.
    pub(crate) async fn keep_backed_up(&self) {
        let (mut announced, mut due) = (None, Instant::now());
        let mut changes = self.changes();
        loop {
            changes.next(due).await;
            if self.0.catalog.is_empty() || !self.is_admin() {
                continue;
            }
            let Ok(nodes) = self.backup_nodes().await else {
                continue;
            };
            let state = Some((self.0.catalog.changes(), nodes, self.roster()));
            if announced != state || due <= Instant::now() {
                let is_complete = self.announce().await.unwrap_or_default();
                let delay = if is_complete {
                    REPAIR_INTERVAL
                } else {
                    RETRY_DELAY
                };
                (announced, due) = (state, Instant::now() + delay);
            }
        }
    }

    /// Backs up a user's change before it is acknowledged. A backup node that is slow gets it later.
    pub async fn back_up(&self) {
        let _ = timeout(RESPONSE_TIMEOUT, self.announce()).await;
    }

    /// Returns whether all backup nodes have the state of the catalog.
    async fn announce(&self) -> Result<bool, ApiError> {
        let nodes = self.backup_nodes().await?;
        if nodes.is_empty() || self.0.catalog.is_empty() {
            return Ok(true);
        }
        let call = &call::BackUp(self.state().await?.digest());
        let announced = nodes.into_iter().map(|node| async move {
            match self.ask(node, call).await {
                Ok(manifests) => self.apply_removals(manifests).await.is_ok(),
                Err(_) => false,
            }
        });
        Ok(join_all(announced).await.into_iter().all(|is_done| is_done))
    }

    /// Removes the versions that another admin held and removed. They were restored while this backup node was off.
    async fn apply_removals(&self, manifests: Vec<Signed>) -> Result<(), ApiError> {
        let roster = self.roster();
        for signed in manifests
            .iter()
            .filter(|it| is_trusted(&it.signer, &roster))
        {
            let Manifest { removed, .. } = self.verify(signed).await?;
            let mut entries = self.0.catalog.entries(|id| removed.contains(&alias(id)));
            entries.retain(|entry| entry.is_exposed_to(&signed.signer));
            entries.iter_mut().for_each(|entry| entry.is_removed = true);
            self.blocking(move |shared| {
                entries
                    .iter()
                    .try_for_each(|it| shared.catalog.merge(it, None))
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn signed_manifest(&self) -> Result<Signed, ApiError> {
        let state = self.state().await?;
        let manifest = self.blocking(move |_| state.manifest()).await?;
        self.sign(&manifest).await
    }

    pub(crate) async fn signed_backup(&self, wanted: Digest) -> Result<Signed, ApiError> {
        let key = self.backup_key()?;
        let backup = self.blocking(move |shared| {
            let entries = shared.catalog.entries(|id| alias(id) == wanted);
            let Some(Entry { id, .. }) = entries.first() else {
                return Ok(None);
            };
            Ok(Some(Backup {
                alias: wanted,
                entries: Sealed::new(key, ENTRIES_LABEL, &codec::encode(&entries))?,
                value: Sealed::new(key, &label(id), &shared.catalog.value(id)?)?,
            }))
        });
        let missing = || ApiError::new(codes::NOT_FOUND, "the node no longer stores the version");
        self.sign(&backup.await?.ok_or_else(missing)?).await
    }

    /// The versions that this backup node stores for the present recovery key.
    pub(crate) fn backed_up(&self) -> SortedSet<Digest> {
        let key = self.recovery_recipient();
        key.map(|key| self.0.backups.sealed_to(key))
            .unwrap_or_default()
    }

    /// Fetches an admin's manifest, unless it has this `state`, and the missing values. Returns the manifests that
    /// contradict it.
    pub(crate) async fn fetch_backups(
        &self,
        admin: NodeId,
        state: Option<Digest>,
    ) -> Result<Vec<Signed>, ApiError> {
        let (store, roster) = (&self.0.backups, self.roster());
        let _turn = store.turn.lock().await;
        // One of the two nodes may not know yet that the key was replaced.
        let check = |signed: &Signed, sealed: &Sealed| match signed.signer == admin
            && Some(sealed.recipient()) == self.recovery_recipient()
        {
            true => Ok(()),
            false => Err(unavailable(
                "the backup is not for this node's recovery key",
            )),
        };
        if state.is_none() || store.state_of(&admin) != state {
            let signed = self.ask(admin, &call::Manifest).await?;
            let manifest: Manifest = self.verify(&signed).await?;
            check(&signed, &manifest.entries)?;
            self.blocking(move |shared| shared.backups.put_manifest(signed, manifest))
                .await?;
        }
        let missing = store.missing(&admin, &roster);
        self.blocking(move |shared| shared.backups.prune(&roster))
            .await?;
        for wanted in missing {
            let signed = self.ask(admin, &call::Backup(wanted)).await?;
            let backup: Backup = self.verify(&signed).await?;
            check(&signed, &backup.value)?;
            self.blocking(move |shared| shared.backups.put_value(&signed, &backup))
                .await?;
        }
        Ok(store.contradicting(&admin))
    }

    /// Lets a former backup node learn of removals and of a new key. Never returns.
    pub(crate) async fn refresh_backups(&self) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            if self.0.backups.is_empty() {
                continue;
            }
            for admin in self.admins().await.unwrap_or_default() {
                if let Err(error) = self.fetch_backups(admin, None).await {
                    tracing::debug!(node = %admin.short(), %error, "cannot fetch the backups of secrets");
                }
            }
        }
    }
}
