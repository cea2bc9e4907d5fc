//! The reply type of each request about secrets.

use starling_engine::ClaimProof;
use starling_peer::secrets::{Entry, Recipient, SecretCall, SecretId};
use starling_sorted::SortedSet;
use starling_spec::SecretVersion;
use starling_types::ids::{Digest, JobId, NodeId, TaskId};
use starling_types::sign::Signature;

use crate::Sealed;
use crate::manage::Use;
use crate::recovery::{Inventory, Signed};
use crate::standby::JobSecret;

starling_peer::calls! {
    SecretCall:
    pub(crate) List(project: Option<String>) -> Vec<Entry>;
    pub(crate) Compare { project: String, name: String, salt: [u8; 32], digest: Digest } -> Vec<SecretVersion>;
    pub(crate) Offer(entries: Vec<Entry>) -> Vec<Entry>;
    pub(crate) Fetch(id: SecretId, to: Recipient) -> Sealed;
    pub(crate) Release(id: SecretId, to: Recipient, proof: Box<ClaimProof>) -> Sealed;
    pub(crate) Certificates -> Vec<Entry>;
    pub(crate) Certificate(id: SecretId, to: Recipient) -> Sealed;
    pub(crate) Login(project: String, name: String) -> Vec<Entry>;
    pub(crate) Uses -> SortedSet<Use>;
    pub(crate) Waiting(task: TaskId) -> Option<String>;
    pub(crate) IsUnfinished(job: JobId) -> Option<bool>;
    pub(crate) Removed(ids: Vec<SecretId>) -> Vec<SecretId>;
    pub(crate) Standby -> SortedSet<JobSecret>;
    pub(crate) Relayed(node: NodeId) -> Vec<SecretId>;
    pub(crate) BackUp(state: Digest) -> Vec<Signed>;
    pub(crate) Manifest -> Signed;
    pub(crate) Backup(alias: Digest) -> Signed;
    pub(crate) BackedUp -> SortedSet<Digest>;
    pub(crate) Backups -> Inventory;
    pub(crate) StoredBackup(alias: Digest) -> Signed;
    pub(crate) HandOver(entries: Vec<Entry>, signature: Signature) -> Vec<Entry>;
}
