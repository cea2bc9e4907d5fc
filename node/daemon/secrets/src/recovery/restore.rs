//! Restores the catalog of a promoted node: from the backups with the recovery key, and from its own copies.

use starling_api::{ApiError, RestoredSecrets, SecretBackup};
use starling_engine::Engine;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_types::codec;
use starling_types::ids::{Digest, JobId, NodeId};
use starling_types::sign::{Ed25519, Signature, Signer};

use super::store::MAX_KEYS;
use super::{Backup, Document, ENTRIES_LABEL, Inventory, Manifest, Signed, alias, is_trusted};
use crate::catalog::MAX_ENTRIES;
use crate::host::id_of;
use crate::report::listed;
use crate::seal::{Value, label};
use crate::survey::learn;
use crate::{Sealed, SealingKey, SecretError, Secrets, call};

/// The label of a replaced recovery key. Stored data depends on it.
const KEY_LABEL: &[u8] = b"recovery key";
/// Separates the signature of a handover from all others of the recovery key.
const HANDOVER_DOMAIN: &[u8] = b"starling restored secrets 1\0";

/// The result of a recovery.
#[derive(Debug, Default)]
pub struct Restored {
    pub secrets: RestoredSecrets,
    /// The signs that something is missing, each with its remedy.
    pub warnings: Vec<String>,
}

/// The recovery key and its predecessors.
struct Keys(Vec<SealingKey>);

impl Keys {
    fn new(present: SealingKey, mut replaced: Vec<&Sealed>) -> Self {
        let mut keys = Self(vec![present]);
        while keys.0.len() <= MAX_KEYS
            && let Some(at) = replaced.iter().position(|it| keys.find(it).is_some())
        {
            let opened = keys.open(KEY_LABEL, replaced.swap_remove(at));
            let key = opened.and_then(|it| SealingKey::from_private(&it));
            keys.0.extend(key);
        }
        keys
    }

    fn find(&self, sealed: &Sealed) -> Option<&SealingKey> {
        self.0.iter().find(|key| key.public() == sealed.recipient())
    }

    fn open(&self, label: &[u8], sealed: &Sealed) -> Result<Value, SecretError> {
        self.find(sealed)
            .ok_or(SecretError::OtherRecoveryKey)?
            .open(label, sealed)
    }

    fn entries(&self, sealed: &Sealed) -> Result<Vec<Entry>, SecretError> {
        let bytes = self.open(ENTRIES_LABEL, sealed)?;
        codec::decode_shared(&bytes, bytes.len()).map_err(|_| SecretError::Forged)
    }
}

/// A recovery in progress.
struct Recovery<'a> {
    secrets: &'a Secrets,
    keys: Keys,
    /// The merged entries of the verified manifests and values.
    known: SortedMap<SecretId, Entry>,
    /// The versions that a verified manifest lists.
    listed: SortedSet<Digest>,
    /// The versions that are removed or restored.
    settled: SortedSet<Digest>,
    /// The time of each admin's newest manifest.
    dates: SortedMap<NodeId, u64>,
    /// The first reason for which a part of each backup node's backups was ignored.
    refusals: SortedMap<NodeId, ApiError>,
    restored: SortedSet<SecretId>,
}

impl Recovery<'_> {
    /// Decodes a backup node's document if an admin has signed it.
    async fn verify<T: Document>(&self, source: NodeId, signed: &Signed) -> Result<T, ApiError> {
        // This node stored its own backups while their signers were admins.
        if source != self.secrets.0.node.me && !is_trusted(&signed.signer, &self.secrets.roster()) {
            return Err(SecretError::Forged.into());
        }
        self.secrets.verify(signed).await
    }

    async fn read_manifest(&mut self, source: NodeId, signed: &Signed) -> Result<(), ApiError> {
        let manifest: Manifest = self.verify(source, signed).await?;
        self.listed.extend(manifest.live);
        // A removal counts also if its entry is sealed to an earlier key.
        self.settled.extend(manifest.removed);
        for entry in self.keys.entries(&manifest.entries)? {
            learn(&mut self.known, &entry);
        }
        let date = self.dates.entry(signed.signer).or_default();
        *date = manifest.at_ms.max(*date);
        Ok(())
    }

    /// Verifies a value, and adds it to this node's catalog.
    async fn read_value(
        &mut self,
        source: NodeId,
        wanted: Digest,
        signed: &Signed,
    ) -> Result<(), ApiError> {
        let backup: Backup = self.verify(source, signed).await?;
        let mut entries = self.keys.entries(&backup.entries)?.into_iter();
        let entry = entries.find(|it| alias(&it.id) == wanted);
        let mut entry = entry.ok_or(SecretError::Forged)?;
        let (node, id) = (&self.secrets.0.node, entry.id.clone());
        let value = self.keys.open(&label(&id), &backup.value)?;
        let sealed = Sealed::new(node.key.public(), &label(&id), &value)?;
        entry.exposed.insert(node.me);
        if let Some(known) = self.known.get(&id) {
            entry.merge(known);
        }
        (self.secrets)
            .blocking(move |shared| shared.catalog.merge(&entry, Some(sealed)))
            .await?;
        self.settled.insert(wanted);
        self.restored.insert(id);
        Ok(())
    }

    /// Restores a backup node's values, until it fails to respond or presents one that no admin signed or listed.
    async fn read_values(&mut self, source: NodeId, values: &SortedSet<Digest>) {
        let mut values =
            Vec::from_iter(values.difference(&self.settled).take(MAX_ENTRIES).copied());
        values.order_by_key(|it| !self.listed.contains(it));
        for wanted in values {
            let (error, is_last) = match self.secrets.ask(source, &call::StoredBackup(wanted)).await
            {
                Ok(signed) => match self.read_value(source, wanted, &signed).await {
                    Ok(()) => continue,
                    Err(error) => (error, false),
                },
                Err(error) => {
                    let is_unreachable = error.code != starling_api::codes::STORAGE;
                    (error, is_unreachable)
                }
            };
            self.refusals.entry(source).or_insert(error);
            if is_last || !self.listed.contains(&wanted) {
                return;
            }
        }
    }

    /// Stores the removals, so that no copy brings a value back and no number is used twice.
    async fn store_removals(&self) -> Result<(), ApiError> {
        let mut removed = Vec::from_iter(self.known.values().cloned());
        removed.retain(|entry| self.settled.contains(&alias(&entry.id)));
        removed.iter_mut().for_each(|entry| entry.is_removed = true);
        (self.secrets)
            .blocking(move |shared| {
                removed
                    .iter()
                    .try_for_each(|it| shared.catalog.merge(it, None))
            })
            .await
    }

    /// Describes the result. `held` are the versions that other admins store.
    async fn report(self, held: &SortedMap<SecretId, Entry>) -> Result<Restored, ApiError> {
        let (secrets, mut report) = (self.secrets, Restored::default());
        let is_live = |id: &&SecretId| secrets.0.catalog.entry(id).is_some_and(|it| !it.is_removed);
        let names = self
            .restored
            .iter()
            .filter(is_live)
            .map(|id| (&id.project, &id.name));
        report.secrets.count = SortedSet::from_iter(names).len();
        for (node, at_ms) in self.dates {
            let backup = SecretBackup {
                node: secrets.names(vec![node]).await?.pop().unwrap_or_default(),
                signed_at_ms: at_ms,
            };
            report.secrets.backups.push(backup);
        }
        for (source, error) in self.refusals {
            let (name, cause) = (secrets.name_of(source).await, error.message);
            report.warnings.push(format!(
                "a backup of secrets on {name} was ignored: {cause}"
            ));
        }
        let versions = |ids: Vec<&SecretId>| {
            (!ids.is_empty()).then(|| listed(ids.iter().map(|id| format!("{id}@{}", id.version))))
        };
        let lost = self
            .known
            .keys()
            .filter(|id| secrets.0.catalog.entry(id).is_none() && !held.contains_key(id));
        report.warnings.extend(versions(lost.collect()).map(|versions| {
            format!(
                "no reachable node has a valid backup of {versions}, so an earlier value may be the latest; \
                 store the value again with `starling secret set`"
            )
        }));
        let unlisted = self
            .restored
            .iter()
            .filter(is_live)
            .filter(|id| !self.listed.contains(&alias(id)));
        report.warnings.extend(versions(unlisted.collect()).map(|versions| {
            format!("no admin's list of backups confirms {versions}, which may be outdated; check `starling secret ls`")
        }));
        Ok(report)
    }
}

fn handover_bytes(from: NodeId, to: NodeId) -> Vec<u8> {
    [HANDOVER_DOMAIN, &from.0, &to.0].concat()
}

impl Secrets {
    /// Restores the secrets for a node that the recovery key has promoted. The key does not leave this node.
    pub async fn restore(&self, seed: &[u8; 32], promoted: NodeId) -> Result<Restored, ApiError> {
        let (me, _numbering) = (self.0.node.me, self.0.numbering.lock().await);
        let before =
            SortedSet::from_iter(self.0.catalog.entries(|_| true).into_iter().map(|it| it.id));
        let (nodes, survey) = (self.nodes().await?, self.survey(None));
        let ((mut found, _), survey) = tokio::join!(self.ask_each(nodes, &call::Backups), survey);
        found.order_by_key(|(node, _): &(NodeId, Inventory)| *node != me);
        let replaced = found
            .iter()
            .flat_map(|(_, it)| it.keys.iter().take(MAX_KEYS));
        let held = survey.map(|it| it.entries).unwrap_or_default();
        let removed = held.values().filter(|entry| entry.is_removed);
        let mut recovery = Recovery {
            secrets: self,
            keys: Keys::new(SealingKey::for_recovery(seed)?, replaced.collect()),
            known: SortedMap::new(),
            listed: SortedSet::new(),
            settled: removed.map(|entry| alias(&entry.id)).collect(),
            dates: SortedMap::new(),
            refusals: SortedMap::new(),
            restored: SortedSet::new(),
        };
        for (source, inventory) in &found {
            for signed in inventory.manifests.iter().take(MAX_ENTRIES) {
                if let Err(error) = recovery.read_manifest(*source, signed).await {
                    recovery.refusals.entry(*source).or_insert(error);
                }
            }
        }
        recovery.store_removals().await?;
        for (source, inventory) in &found {
            recovery.read_values(*source, &inventory.values).await;
        }
        if promoted == me {
            recovery.restored.extend(self.adopt_copies().await?);
        }
        let mut report = recovery.report(&held).await?;
        let roster = self.roster();
        let mut absent = Vec::from_iter(roster.members().keys().copied());
        absent.retain(|node| !roster.is_admin(node) && found.iter().all(|(it, _)| it != node));
        if !absent.is_empty() {
            let names = listed(
                self.names(absent)
                    .await?
                    .iter()
                    .map(|it| it.label().to_owned()),
            );
            report.warnings.push(format!(
                "workers that did not respond may have newer backups of secrets: {names}; repeat the command when they return"
            ));
        }
        match self.is_admin() {
            true => self.spread().await?,
            false => {
                self.hand_over(&Ed25519::from_seed(seed), promoted, before)
                    .await?
            }
        }
        let object = format!("{} secrets", report.secrets.count);
        let user = format!("node:{}", self.name_of(me).await);
        self.0
            .node
            .audit
            .record(&user, "restore secrets", &object, "ok");
        Ok(report)
    }

    async fn spread(&self) -> Result<(), ApiError> {
        self.back_up().await;
        self.repair(&self.0.catalog.entries(|_| true), &self.admins().await?)
            .await;
        Ok(())
    }

    /// Gives the versions that this worker has restored to the new admin, and deletes them here in any case.
    async fn hand_over(
        &self,
        key: &Ed25519,
        to: NodeId,
        before: SortedSet<SecretId>,
    ) -> Result<(), ApiError> {
        let entries = self.0.catalog.entries(|id| !before.contains(id));
        let ids = Vec::from_iter(entries.into_iter().map(|it| it.id));
        let signature = key.sign(&handover_bytes(self.0.node.me, to));
        let is_complete = self.offer(to, ids.clone(), Some(signature)).await.len() == ids.len();
        self.blocking(move |shared| {
            ids.iter()
                .try_for_each(|id| shared.catalog.drop_if(id, |_| true))
        })
        .await?;
        match is_complete {
            true => Ok(()),
            false => Err(SecretError::Handover(self.name_of(to).await).into()),
        }
    }

    /// Whether the recovery key has authorised a node to give its entries to this one.
    pub(crate) fn is_handover(&self, from: NodeId, signature: &Signature) -> bool {
        let bytes = handover_bytes(from, self.0.node.me);
        // Verification does not use the signer's own key.
        let verify = |key: NodeId| Ed25519::from_seed(&[0; 32]).verify(&key, &bytes, signature);
        self.roster()
            .recovery_key()
            .is_some_and(|key| verify(NodeId(key.0)))
    }

    /// Seals a replaced recovery key to its successor, which then opens the backups that no admin has renewed.
    pub async fn note_replaced_key(&self, seed: &[u8; 32]) -> Result<(), ApiError> {
        let Some(successor) = self.recovery_recipient() else {
            return Ok(());
        };
        let sealed = Sealed::new(
            successor,
            KEY_LABEL,
            &SealingKey::for_recovery(seed)?.private_bytes(),
        )?;
        let _turn = self.0.backups.turn.lock().await;
        self.blocking(move |shared| shared.backups.put_key(sealed))
            .await
    }

    /// Adopts this node's copies whenever it becomes an admin. Never returns.
    pub(crate) async fn adopt_on_promotion(&self) {
        let (mut roster, mut was_admin) = (self.0.node.handle.roster(), self.is_admin());
        while roster.changed().await.is_ok() {
            let is_admin = self.is_admin();
            if is_admin
                && !was_admin
                && let Err(error) = self.adopt_copies().await
            {
                tracing::warn!(%error, "cannot adopt this node's copies of secrets");
            }
            was_admin = is_admin;
        }
    }

    /// Adds the copies of this node's jobs to its catalog, unless another admin knows the version or it is known to be
    /// removed. Returns the adopted versions.
    async fn adopt_copies(&self) -> Result<Vec<SecretId>, ApiError> {
        let (survey, used) = (
            self.survey(None).await?,
            self.0.node.handle.read(used).await?,
        );
        self.blocking(move |shared| {
            let mut adopted = Vec::new();
            for (job, id) in used {
                let is_elsewhere =
                    survey.entries.contains_key(&id) && survey.holders(&id) != [shared.node.me];
                if is_elsewhere
                    || shared.backups.is_removed(&alias(&id))
                    || shared.withdrawn.lock().contains(&id)
                {
                    continue;
                }
                if let Some(value) = shared.copies.read(job, &id) {
                    let sealed = Sealed::new(shared.node.key.public(), &label(&id), &value)?;
                    let mut entry = Entry::new(id.clone());
                    entry.exposed.insert(shared.node.me);
                    shared.catalog.merge(&entry, Some(sealed))?;
                    adopted.push(id);
                }
            }
            Ok(adopted)
        })
        .await
    }
}

/// The versions that the jobs name which this node hosts or owns.
fn used(engine: &Engine) -> SortedSet<(JobId, SecretId)> {
    let hosted = engine.hosted().filter_map(|it| Some((it.job, it.spec?)));
    let jobs = hosted.chain(engine.jobs().map(|job| (job.id, &*job.spec)));
    let used = jobs.flat_map(|(job, spec)| {
        let secrets = spec.secrets.iter();
        secrets.filter_map(move |secret| Some((job, id_of(spec, secret)?)))
    });
    used.collect()
}
