//! Brings each entry of this node to its holders, and deletes those of which this node is no longer a holder.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use starling_api::ApiError;
use starling_engine::trust::Roster;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::SortedMap;
use starling_types::codec;
use starling_types::ids::NodeId;
use starling_types::sign::Signature;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Secrets;
use crate::call;
use crate::holders::{holders, may_drop};

/// Time in which changes of the admins or of the entries are collected.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// Interval between checks without a signal. A member's labels may arrive after it.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a repair that a holder did not confirm.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Interval between repairs without a change, which replace the files that a holder has lost.
pub(crate) const REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of entries in one offer.
pub(crate) const MAX_OFFER: usize = 32;
/// Maximum encoded size of the entries in one offer, in bytes. A request is limited to 64 KiB.
const MAX_OFFER_BYTES: usize = 48 << 10;

/// The entries that each node has confirmed, by version.
pub(crate) type Confirmed = SortedMap<SecretId, SortedMap<NodeId, Entry>>;

/// Signals the changes of the entries, the roles and the members.
pub(crate) struct Changes(
    watch::Receiver<u64>,
    watch::Receiver<Arc<Roster>>,
    watch::Receiver<()>,
);

impl Changes {
    /// Waits for a change or for `due`, unless that has passed.
    pub(crate) async fn next(&mut self, due: Instant) {
        let now = Instant::now();
        let latest = now + CHECK_INTERVAL;
        tokio::select! {
            biased;
            _ = self.0.changed() => {}
            _ = self.1.changed() => {}
            _ = self.2.changed() => {}
            () = sleep_until(if due > now { due.min(latest) } else { latest }) => return,
        }
        sleep(BATCH_DELAY).await;
    }
}

impl Secrets {
    /// The first wait is short.
    pub(crate) fn changes(&self) -> Changes {
        let (handle, mut entries) = (&self.0.node.handle, self.0.catalog.subscribe());
        entries.mark_changed();
        Changes(entries, handle.roster(), handle.member_changes())
    }

    pub(crate) async fn keep_repaired(&self) {
        let (mut repaired, mut due) = (None, Instant::now());
        let mut changes = self.changes();
        loop {
            changes.next(due).await;
            if self.0.catalog.is_empty() {
                continue;
            }
            let Ok(admins) = self.admins().await else {
                continue;
            };
            let state = (self.0.catalog.changes(), admins);
            if repaired.as_ref() == Some(&state) && Instant::now() < due {
                continue;
            }
            let entries = self.0.catalog.entries(|_| true);
            let confirmed = self.repair(&entries, &state.1).await;
            let is_complete = entries.iter().all(|entry| {
                let count = confirmed.get(&entry.id).map_or(0, SortedMap::len);
                count == holders(&entry.id, &state.1).len()
            });
            let delay = if is_complete {
                REPAIR_INTERVAL
            } else {
                RETRY_DELAY
            };
            (repaired, due) = (Some(state), Instant::now() + delay);
        }
    }

    /// Offers entries of this node to their holders, and returns the holders' confirmations.
    pub(crate) async fn repair(&self, entries: &[Entry], admins: &[NodeId]) -> Confirmed {
        let mut offers: SortedMap<NodeId, Vec<SecretId>> = SortedMap::new();
        for entry in entries {
            for holder in holders(&entry.id, admins) {
                offers.entry(holder).or_default().push(entry.id.clone());
            }
        }
        let offers = offers
            .into_iter()
            .map(|(node, ids)| async move { (node, self.offer(node, ids, None).await) });
        let mut confirmed = Confirmed::new();
        for (node, theirs) in join_all(offers).await {
            for entry in theirs {
                let nodes = confirmed.entry(entry.id.clone()).or_default();
                nodes.insert(node, entry);
            }
        }
        let (all, admins) = (confirmed.clone(), admins.to_vec());
        let dropped = self.blocking(move |shared| {
            all.iter().try_for_each(|(id, confirmed)| {
                let is_redundant = |own: &Entry| may_drop(shared.node.me, own, &admins, confirmed);
                shared.catalog.drop_if(id, is_redundant)
            })
        });
        if let Err(error) = dropped.await {
            tracing::warn!(%error, "cannot delete a secret that other nodes now store");
        }
        confirmed
    }

    /// Offers versions to a node until a request fails. Returns the node's entries of them. A worker needs the
    /// recovery key's signature of a `handover`.
    pub(crate) async fn offer(
        &self,
        node: NodeId,
        ids: Vec<SecretId>,
        handover: Option<Signature>,
    ) -> Vec<Entry> {
        let own = self.blocking(move |shared| {
            let exposed = ids.iter().filter_map(|id| {
                shared.catalog.expose(id, node).ok()?;
                shared.catalog.entry(id)
            });
            Ok(exposed.collect::<Vec<_>>())
        });
        let own = own.await.unwrap_or_default();
        if node == self.0.node.me {
            return own;
        }
        let mut theirs = Vec::new();
        for page in pages(own) {
            match self.exchange(node, page, handover).await {
                Ok(entries) => theirs.extend(entries),
                Err(error) => {
                    tracing::debug!(node = %node.short(), %error, "cannot offer secrets");
                    break;
                }
            }
        }
        theirs
    }

    async fn exchange(
        &self,
        node: NodeId,
        page: Vec<Entry>,
        handover: Option<Signature>,
    ) -> Result<Vec<Entry>, ApiError> {
        let mut theirs: Vec<Entry> = match handover {
            Some(signature) => {
                self.ask(node, &call::HandOver(page.clone(), signature))
                    .await?
            }
            None => self.ask(node, &call::Offer(page.clone())).await?,
        };
        theirs.retain(|entry| page.iter().any(|own| own.id == entry.id));
        self.blocking(move |shared| {
            for entry in &theirs {
                // A concurrent repair may have deleted the entry.
                if shared.catalog.entry(&entry.id).is_some() {
                    shared.catalog.merge(entry, None)?;
                }
            }
            Ok(theirs)
        })
        .await
    }

    /// Merges the entries that an admin offers, and fetches the missing values from it.
    pub(crate) async fn accept(&self, from: NodeId, offered: &[Entry]) {
        for entry in offered {
            let stored = async {
                let value = match entry.is_removed || self.0.catalog.entry(&entry.id).is_some() {
                    true => None,
                    false => {
                        let call = call::Fetch(entry.id.clone(), self.0.node.key.public());
                        Some(self.ask(from, &call).await?)
                    }
                };
                let entry = entry.clone();
                self.blocking(move |shared| shared.catalog.merge(&entry, value))
                    .await
            };
            if let Err(error) = stored.await {
                tracing::warn!(secret = %entry.id, %error, "cannot store a secret");
            }
        }
    }
}

/// Splits entries into offers that fit in a request.
fn pages(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let (mut pages, mut bytes) = (Vec::<Vec<Entry>>::new(), 0);
    for entry in entries {
        let size = codec::encode(&entry).len();
        bytes += size;
        match pages.last_mut() {
            Some(page) if page.len() < MAX_OFFER && bytes <= MAX_OFFER_BYTES => page.push(entry),
            _ => {
                pages.push(vec![entry]);
                bytes = size;
            }
        }
    }
    pages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::entry;

    #[test]
    fn offers_of_widely_used_secrets_fit_in_a_request() {
        let mut large = entry("db", 1);
        large.exposed = (0..=u8::MAX).map(|node| NodeId([node; 32])).collect();
        let entries = [vec![large; 20], vec![entry("db", 2); 100]].concat();
        let pages = pages(entries.clone());
        assert_eq!(pages.concat(), entries);
        for page in pages {
            assert!(page.len() <= MAX_OFFER && codec::encode(&page).len() < 50 << 10);
        }
    }
}
