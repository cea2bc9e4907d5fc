//! The TLS secrets of an ingress node. It keeps sealed copies, so that it serves them after a restart without a holder.

use starling_api::ApiError;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::SortedMap;
use starling_spec::secrets::TLS_PREFIX;
use starling_types::ids::NodeId;
use zeroize::Zeroizing;

use crate::holders::{HOLDERS, rank};
use crate::order::History;
use crate::survey::learn;
use crate::{INGRESS_GRANT, Secrets, call};

/// The latest version of a TLS secret.
pub struct TlsSecret {
    pub id: SecretId,
    /// The private key and the certificates.
    pub pem: Zeroizing<Vec<u8>>,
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
        let mut known: SortedMap<SecretId, Entry> = SortedMap::new();
        for entry in own.iter().chain(answers.iter().flat_map(|(_, it)| it)) {
            learn(&mut known, entry);
        }
        let latest = Vec::from_iter(
            History::each(known.values())
                .iter()
                .filter_map(History::latest),
        );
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
                new.id.is_same_secret(&id)
                    && new.id != id
                    && self.0.certificates.entry(&new.id).is_some()
            };
            if known.get(&id).is_some_and(|it| it.is_removed) || latest.iter().any(is_successor) {
                self.blocking(move |shared| shared.certificates.drop_if(&id, |_| true))
                    .await?;
            }
        }
        // The grant may have ended while a value was on its way.
        self.delete_ungranted().await?;
        Ok(self.0.certificates.changes())
    }

    /// Whether this node may have TLS keys.
    pub fn may_serve_tls(&self) -> bool {
        self.roster().granted(&self.0.node.me, INGRESS_GRANT)
    }

    async fn delete_ungranted(&self) -> Result<(), ApiError> {
        let is_granted = self.may_serve_tls();
        for Entry { id, .. } in self.0.certificates.entries(|_| !is_granted) {
            self.blocking(move |shared| shared.certificates.drop_if(&id, |_| true))
                .await?;
        }
        Ok(())
    }

    /// Deletes the TLS secrets when the grant ends, also if the node no longer runs an ingress. Never returns.
    pub(crate) async fn follow_ingress_grant(&self) {
        let mut roster = self.0.node.handle.roster();
        loop {
            if let Err(error) = self.delete_ungranted().await {
                tracing::warn!(%error, "cannot delete a TLS secret");
            }
            if roster.changed().await.is_err() {
                return;
            }
        }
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
