//! The TLS secrets of an ingress node. It keeps sealed copies, so that it serves them after a restart without a holder.

use std::collections::BTreeMap;

use starling_api::ApiError;
use starling_peer::secrets::{Entry, SecretId};
use starling_spec::secrets::TLS_PREFIX;
use starling_types::ids::NodeId;
use zeroize::Zeroizing;

use crate::Secrets;
use crate::call;
use crate::holders::{HOLDERS, rank};

/// The latest version of a TLS secret.
pub struct TlsSecret {
    pub id: SecretId,
    /// The private key and the certificates.
    pub pem: Zeroizing<Vec<u8>>,
}

/// The latest version of each secret that is not removed.
fn latest(entries: &BTreeMap<SecretId, Entry>) -> Vec<&Entry> {
    let live = entries.values().filter(|entry| !entry.is_removed);
    let by_name = live.map(|entry| ((&entry.id.project, &entry.id.name), entry));
    by_name.collect::<BTreeMap<_, _>>().into_values().collect()
}

impl Secrets {
    /// Updates this node's TLS secrets from their holders. Returns a number that changes when they do.
    pub async fn update_certificates(&self) -> Result<u64, ApiError> {
        let mut holders = rank("", TLS_PREFIX, &self.admins().await?);
        // The next admins store the values while a repair is in progress.
        holders.truncate(2 * HOLDERS);
        let call = call::Certificates;
        let (answers, _) = self.ask_each(holders, &call).await;
        let own = self.0.certificates.entries(|_| true);
        let mut known: BTreeMap<SecretId, Entry> = BTreeMap::new();
        for entry in own.iter().chain(answers.iter().flat_map(|(_, it)| it)) {
            let merged = known.entry(entry.id.clone());
            merged.or_insert_with(|| entry.clone()).merge(entry);
        }
        let latest = latest(&known);
        for entry in &latest {
            let has_it =
                |(_, theirs): &&(NodeId, Vec<Entry>)| theirs.iter().any(|it| it.id == entry.id);
            for (holder, _) in answers.iter().filter(has_it) {
                if self.0.certificates.entry(&entry.id).is_none()
                    && let Err(error) = self.fetch_certificate(*holder, entry).await
                {
                    tracing::debug!(secret = %entry.id, %error, "cannot fetch a TLS secret");
                }
            }
        }
        for Entry { id, .. } in own {
            let is_successor = |new: &&Entry| {
                (&new.id.project, &new.id.name) == (&id.project, &id.name)
                    && new.id != id
                    && self.0.certificates.entry(&new.id).is_some()
            };
            if known.get(&id).is_some_and(|it| it.is_removed) || latest.iter().any(is_successor) {
                self.blocking(move |shared| shared.certificates.drop_if(&id, |_| true))
                    .await?;
            }
        }
        Ok(self.0.certificates.changes())
    }

    async fn fetch_certificate(&self, holder: NodeId, entry: &Entry) -> Result<(), ApiError> {
        let call = call::Certificate(entry.id.clone(), self.0.node.key.public());
        let (sealed, entry) = (self.ask(holder, &call).await?, entry.clone());
        self.blocking(move |shared| shared.certificates.merge(&entry, Some(sealed)))
            .await
    }

    /// Decrypts this node's TLS secrets. Blocks.
    pub fn certificates(&self) -> Vec<TlsSecret> {
        let entries = self.0.certificates.entries(|_| true).into_iter();
        let opened = entries.filter_map(|Entry { id, .. }| {
            let pem = self.0.certificates.value(&id).ok()?;
            Some(TlsSecret { id, pem })
        });
        opened.collect()
    }
}
