//! Proofs that an admin has signed a job, and that a worker owns or hosts it. Since protocol 10.
//!
//! Signatures cover the encoding of [`JobFacts`] and [`Delegation`], so these types cannot gain fields.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use starling_spec::job::JobSpec;
use starling_spec::schedule::RunOf;
use starling_types::codec::encode;
use starling_types::ids::{JobId, NodeId};
use starling_types::record::StaticHash;
use starling_types::sign::Signature;
use starling_types::time::Time;
use starling_types::trust::EntryHash;

use crate::jobs::{JobMessage, is_default};

/// A SHA-256 digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl Fingerprint {
    /// The digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// The digest of a spec with its fields in canonical order. A version that does not know all of them computes the same.
    pub fn of_spec(spec: &JobSpec) -> Self {
        let bytes = encode(spec);
        let sorted = crate::codec::read::<serde_cbor::Value>(&bytes);
        Self::of(&sorted.map_or(bytes, |value| encode(&value)))
    }
}

/// An admin's statement about a job. It has what a node without the spec needs to judge a message of the job's owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFacts {
    /// The job.
    #[serde(rename = "j")]
    pub job: JobId,
    /// The digest of its spec, without the values that its owners choose.
    #[serde(rename = "s")]
    pub spec: Fingerprint,
    /// For a scheduled job, the digest of the spec that its runs have in common.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<Fingerprint>,
    /// The hash of its project.
    #[serde(rename = "p")]
    pub project: StaticHash,
    /// The hash of its project and name. A run has the name of its schedule.
    #[serde(rename = "n")]
    pub name: StaticHash,
    /// The hashes of the names of its volumes.
    #[serde(rename = "v", default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<StaticHash>,
    /// The first version of its service.
    #[serde(rename = "f")]
    pub service: JobId,
    /// Its submit time.
    #[serde(rename = "b")]
    pub submitted: Time,
}

/// Makes nodes the owners of a job, or a node its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    /// An admin, or an owner that an earlier delegation names.
    #[serde(rename = "a")]
    pub signer: NodeId,
    /// The job, or one of its runs.
    #[serde(rename = "j")]
    pub job: JobId,
    /// The owners, or the host.
    #[serde(rename = "n")]
    pub nodes: Vec<NodeId>,
    /// Whether `nodes` is a host.
    #[serde(rename = "h", default, skip_serializing_if = "is_default")]
    pub is_host: bool,
    /// Covers the cluster, the facts and the fields above.
    #[serde(rename = "s")]
    pub signature: Signature,
}

impl Delegation {
    /// The bytes that the signature covers, in the cluster whose log begins with `genesis`.
    pub fn signed_bytes(&self, facts: &JobFacts, genesis: Option<EntryHash>) -> Vec<u8> {
        let delegation = (self.signer, self.job, &self.nodes, self.is_host);
        encode(&("starling job delegation 1", genesis, facts, delegation))
    }
}

/// A chain of delegations that leads from an admin to an owner or a host of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobProof {
    /// The job that the admin signed.
    #[serde(rename = "f")]
    pub facts: JobFacts,
    /// Set if the proof is about a run of that job.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunOf>,
    /// The delegations. The admin's is the first.
    #[serde(rename = "c")]
    pub chain: Vec<Delegation>,
}

/// A job message with proofs. Only messages from and to workers have any.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proven {
    /// At most one proof per job.
    #[serde(rename = "p")]
    pub proofs: Vec<JobProof>,
    /// `None` if the proofs did not fit into its frame. They then belong to the sender's next job message.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub message: Option<JobMessage>,
}
