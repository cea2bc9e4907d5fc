//! Authorises and answers the requests of other nodes.

use futures::FutureExt;
use futures::future::BoxFuture;
use starling_api::{ApiError, codes};
use starling_engine::trust::Roster;
use starling_peer::call::Call;
use starling_peer::secrets::{Entry, Recipient, SecretCall, SecretId};
use starling_spec::SecretVersion;
use starling_spec::secrets::TLS_PREFIX;
use starling_types::codec;
use starling_types::ids::{Digest, JobId, NodeId};

use crate::call;
use crate::release::is_unfinished;
use crate::repair::MAX_OFFER;
use crate::seal::label;
use crate::{INGRESS_GRANT, Sealed, Secrets, manage};

/// Whether a node may make a request. The requests for a value have further conditions.
fn is_permitted(call: &SecretCall, from: &NodeId, roster: &Roster) -> bool {
    match call {
        SecretCall::List(_)
        | SecretCall::Compare { .. }
        | SecretCall::Fetch(..)
        | SecretCall::Standby
        | SecretCall::Relayed(_)
        | SecretCall::BackUp(_)
        | SecretCall::BackedUp
        | SecretCall::Uses => roster.is_admin(from),
        // A demoted admin learns from the response that it may delete its copies.
        SecretCall::Offer(_) => {
            roster.is_admin(from) || roster.is_member(from) && roster.was_admin(from)
        }
        SecretCall::Certificates | SecretCall::Certificate(..) => {
            roster.granted(from, INGRESS_GRANT)
        }
        SecretCall::Release(..)
        | SecretCall::Login(..)
        | SecretCall::Waiting(_)
        | SecretCall::IsUnfinished(_)
        | SecretCall::Removed(_)
        | SecretCall::HandOver(..) => roster.is_member(from),
        // Only the recovery key opens a backup, and the key may be used on any node.
        SecretCall::Manifest
        | SecretCall::Backup(_)
        | SecretCall::Backups
        | SecretCall::StoredBackup(_) => roster.is_member(from),
    }
}

fn require(condition: bool) -> Result<(), ApiError> {
    let text = "the node is not permitted to make this request about secrets";
    condition
        .then_some(())
        .ok_or_else(|| ApiError::new(codes::FORBIDDEN, text))
}

impl Secrets {
    /// Returns the encoded response to a request. `from` must be the authenticated peer of the link.
    pub fn answer(&self, from: NodeId, call: SecretCall) -> BoxFuture<'_, Vec<u8>> {
        self.respond(from, call).boxed()
    }

    async fn respond(&self, from: NodeId, call: SecretCall) -> Vec<u8> {
        let (roster, catalog) = (self.roster(), &self.0.catalog);
        if let Err(error) = require(is_permitted(&call, &from, &roster)) {
            return codec::encode(&Err::<(), _>(error));
        }
        let handle = &self.0.node.handle;
        match call {
            SecretCall::List(project) => call::List::reply(&Ok(
                catalog.entries(|id| project.as_ref().is_none_or(|it| *it == id.project))
            )),
            SecretCall::Compare {
                project,
                name,
                salt,
                digest,
            } => {
                let entries = catalog.entries(|id| id.project == project && id.name == name);
                call::Compare::reply(&self.compare(entries, salt, digest).await)
            }
            SecretCall::Offer(offered) => {
                let is_accepted = roster.is_admin(&from) && self.is_admin();
                call::Offer::reply(&Ok(self.on_offer(from, offered, is_accepted).await))
            }
            SecretCall::HandOver(offered, signature) => {
                call::HandOver::reply(&match require(self.is_handover(from, &signature)) {
                    Ok(()) => Ok(self.on_offer(from, offered, true).await),
                    Err(error) => Err(error),
                })
            }
            SecretCall::Fetch(id, to) => {
                let is_offered = catalog.entry(&id).is_some_and(|it| it.is_exposed_to(&from));
                let request = ("copy secret", require(is_offered).map(|()| None));
                call::Fetch::reply(&self.give(id, (from, to), request).await)
            }
            SecretCall::Release(id, to, proof) => {
                let action = format!("read secret for job {}", proof.job());
                let allowed = self.check_release(&id, from, proof).await;
                call::Release::reply(&self.give(id, (from, to), (&action, allowed)).await)
            }
            SecretCall::Certificates => call::Certificates::reply(&Ok(
                catalog.entries(|id| id.name.starts_with(TLS_PREFIX))
            )),
            SecretCall::Certificate(id, to) => {
                let allowed = require(id.name.starts_with(TLS_PREFIX));
                let request = ("read TLS key", allowed.map(|()| None));
                call::Certificate::reply(&self.give(id, (from, to), request).await)
            }
            SecretCall::Login(project, name) => call::Login::reply(&Ok(catalog.entries(|id| {
                id.project == project
                    && id.name == name
                    && name.starts_with(starling_spec::secrets::REGISTRY_PREFIX)
            }))),
            SecretCall::Uses => {
                call::Uses::reply(&handle.read(manage::uses).await.map_err(Into::into))
            }
            SecretCall::Waiting(task) => call::Waiting::reply(&Ok(self.0.waits.reason(task))),
            SecretCall::IsUnfinished(job) => {
                let known = handle.read(move |engine| is_unfinished(engine, job)).await;
                call::IsUnfinished::reply(&known.map_err(Into::into))
            }
            SecretCall::Removed(mut ids) => {
                ids.retain(|id| catalog.entry(id).is_some_and(|it| it.is_removed));
                call::Removed::reply(&Ok(ids))
            }
            SecretCall::Standby => call::Standby::reply(&self.own_standby_copies().await),
            SecretCall::Relayed(node) => {
                let records = self.0.relayed.entries(|_| true).into_iter();
                let given = records.filter(|it| it.is_exposed_to(&node));
                call::Relayed::reply(&Ok(given.map(|it| it.id).collect()))
            }
            SecretCall::BackUp(state) => {
                call::BackUp::reply(&self.fetch_backups(from, Some(state)).await)
            }
            SecretCall::Manifest => call::Manifest::reply(&self.signed_manifest().await),
            SecretCall::Backup(alias) => call::Backup::reply(&self.signed_backup(alias).await),
            SecretCall::BackedUp => call::BackedUp::reply(&Ok(self.backed_up())),
            SecretCall::Backups => call::Backups::reply(&Ok(self.0.backups.inventory())),
            SecretCall::StoredBackup(alias) => {
                let stored = self.blocking(move |shared| shared.backups.value(&alias));
                call::StoredBackup::reply(&stored.await)
            }
        }
    }

    /// Returns this node's entries of the offered versions, after merging them if that `is_accepted`.
    async fn on_offer(
        &self,
        from: NodeId,
        mut offered: Vec<Entry>,
        is_accepted: bool,
    ) -> Vec<Entry> {
        offered.truncate(MAX_OFFER);
        if is_accepted {
            self.accept(from, &offered).await;
        }
        let own = offered.iter().filter_map(|it| self.0.catalog.entry(&it.id));
        own.collect()
    }

    async fn compare(
        &self,
        entries: Vec<Entry>,
        salt: [u8; 32],
        digest: Digest,
    ) -> Result<Vec<SecretVersion>, ApiError> {
        self.blocking(move |shared| {
            let equal = entries.iter().filter(|entry| {
                let value = shared.catalog.value(&entry.id);
                // `blake3::Hash` compares in constant time.
                value.is_ok_and(|value| blake3::keyed_hash(&salt, &value) == digest.0)
            });
            Ok(equal.map(|entry| entry.id.version).collect())
        })
        .await
    }

    /// Seals a value to a node if that is allowed: from a job's copy if `allowed` names one, and else from the catalog.
    /// Records the result in the audit, unless the node will retry.
    async fn give(
        &self,
        id: SecretId,
        (node, to): (NodeId, Recipient),
        (action, allowed): (&str, Result<Option<JobId>, ApiError>),
    ) -> Result<Sealed, ApiError> {
        let object = format!("{id}@{}", id.version);
        let sealed = async {
            let copy = allowed?;
            self.blocking(move |shared| {
                let value = match copy {
                    Some(job) => shared.relay(&(job, id.clone()), node)?,
                    None => {
                        let value = shared.catalog.value(&id)?;
                        shared.catalog.expose(&id, node)?;
                        value
                    }
                };
                Sealed::new(to, &label(&id), &value)
            })
            .await
        };
        let sealed = sealed.await;
        let result = match &sealed {
            Ok(_) => "ok",
            Err(error) if error.code == codes::FORBIDDEN => codes::FORBIDDEN,
            Err(_) => return sealed,
        };
        let name = self.name_of(node).await;
        let audit = &self.0.node.audit;
        audit.record(&format!("node:{name}"), action, &object, result);
        sealed
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_engine::trust::Log;
    use starling_types::sign::{Ed25519, Signer};
    use starling_types::time::Time;
    use starling_types::trust::{Action, NodeRole};

    use super::*;
    use crate::catalog::tests::id;

    #[test]
    fn workers_cannot_list_or_copy_secrets_and_need_a_grant_for_tls_keys() {
        let (admin, mut log) = (Ed25519::from_seed(&[1; 32]), Log::default());
        let [worker, ingress, stranger] = [2, 3, 4].map(|byte| NodeId([byte; 32]));
        let genesis = Action::Genesis {
            cluster: [0; 8],
            proof: None,
            admins: Vec::new(),
            locked: true,
        };
        let grant = |node, label: &str| Action::Grant {
            node,
            role: NodeRole::Worker,
            labels: [(label.to_owned(), "yes".to_owned())].into(),
        };
        for action in [genesis, grant(worker, "site"), grant(ingress, "ingress")] {
            log.append(&admin, Time::default(), action).unwrap();
        }
        let (db, to) = (id("db", 1), Recipient([0; 32]));
        for (call, is_for_ingress) in [
            (SecretCall::List(None), false),
            (SecretCall::Uses, false),
            (SecretCall::Standby, false),
            (SecretCall::Relayed(worker), false),
            (SecretCall::BackUp(Digest([0; 32])), false),
            (SecretCall::Offer(Vec::new()), false),
            (SecretCall::Fetch(db.clone(), to), false),
            (SecretCall::Certificates, true),
            (SecretCall::Certificate(db, to), true),
        ] {
            let callers = [admin.node(), ingress, worker, stranger];
            let permitted = callers.map(|node| is_permitted(&call, &node, log.roster()));
            assert_eq!(permitted, [true, is_for_ingress, false, false], "{call:?}");
        }
    }
}
