//! Records: each node's own state, signed by that node and forwarded verbatim. The static part (identity and capacity)
//! is fetched by hash when it is unknown. The load part is small and changes often.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest, Sha256};
use starling_placement::{CONTAINERS_LABEL, Resources, VMS_EMULATED, VMS_KVM, VMS_LABEL};

use crate::codec::{self, CodecError};
use crate::ids::{ArrayVisitor, NodeId};
use crate::sign::{Signature, Signer};

pub use starling_placement::NodeLoad as Load;

/// Maximum size of a node's static part, in bytes.
pub const MAX_STATIC: usize = 8 * 1024;
/// Maximum size of a record's signed body, in bytes.
pub const MAX_RECORD: usize = 256;

/// The properties of a node that rarely change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatic {
    /// The node's display name, also matched by the constraint `name`.
    #[serde(rename = "n")]
    pub name: String,
    /// Its hardware class, for example the processor's model.
    #[serde(rename = "p")]
    pub platform: String,
    /// The total resources available to tasks.
    #[serde(rename = "c")]
    pub capacity: Resources,
    /// Labels, `arch`, `os` and `name` among them.
    #[serde(rename = "l")]
    pub labels: BTreeMap<String, String>,
    /// The node's dialable multiaddresses.
    #[serde(rename = "a")]
    pub addrs: Vec<String>,
    /// The program's version.
    #[serde(rename = "v")]
    pub version: String,
    /// The node's container runtime, if any.
    #[serde(rename = "e", skip_serializing_if = "Option::is_none")]
    pub containers: Option<ContainerRuntime>,
    /// The node's virtual machine monitor, if any.
    #[serde(rename = "m", skip_serializing_if = "Option::is_none")]
    pub vms: Option<VmMonitor>,
    /// The storage fault that prevents the node from saving state and accepting new tasks, if any.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub storage_fault: Option<String>,
    /// Whether a write to the node's disk does not return. The node then renews no lease of a volume.
    #[serde(rename = "hd", skip_serializing_if = "std::ops::Not::not")]
    pub disk_hangs: bool,
    /// The engine protocol version that the node implements; 0 if it is not announced.
    #[serde(rename = "w", skip_serializing_if = "is_unset")]
    pub protocol: u32,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_unset(version: &u32) -> bool {
    *version == 0
}

/// A node's virtual machine monitor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VmMonitor {
    /// QEMU's version.
    #[serde(rename = "v")]
    pub version: String,
    /// Whether KVM acceleration is available. Otherwise guests are emulated, which is many times slower.
    #[serde(rename = "k")]
    pub kvm: bool,
}

impl VmMonitor {
    /// The acceleration mode: `kvm` or `emulated`.
    pub const fn accelerator(&self) -> &'static str {
        if self.kvm { VMS_KVM } else { VMS_EMULATED }
    }
}

/// A node's container runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRuntime {
    /// `docker` or `podman`.
    #[serde(rename = "n")]
    pub engine: String,
    /// Its version.
    #[serde(rename = "v")]
    pub version: String,
    /// The architecture of the images that it runs, as images name it: `amd64`, `arm64`, ...
    #[serde(rename = "a")]
    pub arch: String,
}

impl NodeStatic {
    /// Sets the container runtime and the label that container jobs require.
    pub fn set_containers(&mut self, containers: Option<ContainerRuntime>) {
        match &containers {
            Some(there) => self
                .labels
                .insert(CONTAINERS_LABEL.to_owned(), there.engine.clone()),
            None => self.labels.remove(CONTAINERS_LABEL),
        };
        self.containers = containers;
    }

    /// Sets the virtual machine monitor and the label that VM jobs require.
    pub fn set_vms(&mut self, vms: Option<VmMonitor>) {
        match &vms {
            Some(there) => self
                .labels
                .insert(VMS_LABEL.to_owned(), there.accelerator().to_owned()),
            None => self.labels.remove(VMS_LABEL),
        };
        self.vms = vms;
    }
}

/// The first 16 bytes of the SHA-256 of a static part's bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StaticHash(pub [u8; 16]);

impl Ord for StaticHash {
    /// The order of the bytes, compared as one number.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for StaticHash {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl StaticHash {
    /// A short number that stands for a name in a list that must fit into one frame.
    pub fn key_of(name: &str) -> u32 {
        let [a, b, c, d, ..] = Self::of(name.as_bytes()).0;
        u32::from_le_bytes([a, b, c, d])
    }

    /// The hash of an encoded static part.
    pub fn of(bytes: &[u8]) -> Self {
        let digest = Sha256::digest(bytes);
        let mut hash = [0; 16];
        hash.copy_from_slice(&digest[..16]);
        Self(hash)
    }
}

impl Serialize for StaticHash {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for StaticHash {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(ArrayVisitor::<16>).map(Self)
    }
}

/// A node's statement of its own state. The greater (incarnation, version) wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The node that the record describes.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// The SWIM incarnation number. It increases when the node starts and when it refutes a suspicion.
    #[serde(rename = "i")]
    pub incarnation: u32,
    /// Increases with each change within an incarnation.
    #[serde(rename = "v")]
    pub version: u32,
    /// The hash of the static part.
    #[serde(rename = "s")]
    pub fixed: StaticHash,
    /// The node's current load.
    #[serde(rename = "l")]
    pub load: Load,
}

impl Record {
    /// The (incarnation, version) pair, which orders the records of a node.
    pub const fn stamp(&self) -> (u32, u32) {
        (self.incarnation, self.version)
    }
}

/// A record's bytes as its node signed them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecord {
    #[serde(rename = "b")]
    body: ByteBuf,
    #[serde(rename = "g")]
    signature: Signature,
}

/// A signed record with its age when it was sent, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aged {
    /// The record.
    #[serde(rename = "r")]
    pub record: Arc<SignedRecord>,
    /// Milliseconds since the record was signed, as estimated by the sender.
    #[serde(rename = "a")]
    pub age_ms: u32,
}

/// A verified record, together with its signed encoding. It is immutable and can be shared.
#[derive(Debug, PartialEq, Eq)]
pub struct OpenRecord {
    /// The decoded record.
    pub record: Record,
    /// The signed encoding, for forwarding.
    pub signed: Arc<SignedRecord>,
    /// The encoded size of `signed`, in bytes.
    pub size: usize,
}

/// A static part, together with the encoding that its hash refers to. It is immutable and can be shared.
#[derive(Debug, PartialEq, Eq)]
pub struct StaticPart {
    /// The decoded static part.
    pub fixed: NodeStatic,
    /// The original encoding, for forwarding.
    pub bytes: ByteBuf,
}

impl StaticPart {
    /// Reads a static part of at most [`MAX_STATIC`] bytes.
    pub fn read(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(Self {
            fixed: codec::decode_shared(bytes, MAX_STATIC)?,
            bytes: ByteBuf::from(bytes),
        })
    }
}

/// Why a record was rejected.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The body cannot be decoded.
    #[error("malformed record")]
    Malformed(#[source] CodecError),
    /// The signature does not match the record's node.
    #[error("record of node {0:?} has an invalid signature")]
    Forged(NodeId),
    /// A value lies outside its range.
    #[error("record of node {0:?}: {1} is out of range")]
    OutOfRange(NodeId, &'static str),
}

impl SignedRecord {
    /// Signs `record`.
    pub fn sign(record: &Record, signer: &dyn Signer) -> Self {
        let body = codec::encode(record);
        let signature = signer.sign(&body);
        Self {
            body: ByteBuf::from(body),
            signature,
        }
    }

    /// Decodes the record, and checks its ranges and signature.
    pub fn open(
        self: &Arc<Self>,
        signer: &(impl Signer + ?Sized),
    ) -> Result<OpenRecord, RecordError> {
        let record: Record =
            codec::decode_shared(&self.body, MAX_RECORD).map_err(RecordError::Malformed)?;
        if record.incarnation == 0 {
            return Err(RecordError::OutOfRange(record.node, "incarnation"));
        }
        if !signer.verify(&record.node, &self.body, &self.signature) {
            return Err(RecordError::Forged(record.node));
        }
        Ok(OpenRecord {
            record,
            size: codec::encode(self).len(),
            signed: Arc::clone(self),
        })
    }

    /// The signature, which also serves as a digest of the record.
    pub const fn signature(&self) -> &Signature {
        &self.signature
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::sign::Ed25519;

    fn record(node: NodeId) -> Record {
        Record {
            node,
            incarnation: 3,
            version: 70_000,
            fixed: StaticHash::of(b"x"),
            load: Load {
                free: Resources {
                    cpu: 128_000,
                    memory: 1 << 39,
                    disk: 1 << 44,
                },
                idle_cpu: 128_000,
                queue: 1_000,
                running: 1_000,
                waiting: 65_536,
                mix: starling_placement::Mix([0xffff; 4]),
                pressure: [255; 4].into(),
                draining: true,
            },
        }
    }

    #[test]
    fn a_record_needs_its_nodes_signature() {
        let (a, b) = (Ed25519::from_seed(&[1; 32]), Ed25519::from_seed(&[2; 32]));
        let signed = Arc::new(SignedRecord::sign(&record(a.node()), &a));
        let open = b.open(&signed).unwrap();
        assert_eq!(open.record, record(a.node()));
        assert_eq!(open.size, codec::encode(&*signed).len());

        let forged = Arc::new(SignedRecord::sign(&record(a.node()), &b));
        assert!(matches!(a.open(&forged), Err(RecordError::Forged(_))));

        let mut changed = (*signed).clone();
        let last = changed.body.len() - 1;
        changed.body[last] ^= 1;
        assert!(a.open(&Arc::new(changed)).is_err());

        let mut zero = record(a.node());
        zero.incarnation = 0;
        let zero = Arc::new(SignedRecord::sign(&zero, &a));
        assert!(matches!(
            b.open(&zero),
            Err(RecordError::OutOfRange(_, "incarnation"))
        ));
    }

    #[test]
    fn the_static_part_advertises_the_container_runtime() {
        let runs = starling_placement::Constraint::runs_containers();
        let mut fixed = NodeStatic::default();
        let before = codec::encode(&fixed);
        assert!(!runs.met_by(&fixed.labels));
        for engine in ["docker", "podman"] {
            fixed.set_containers(Some(ContainerRuntime {
                engine: engine.into(),
                version: "1.0".into(),
                arch: "amd64".into(),
            }));
            assert!(runs.met_by(&fixed.labels));
            let read = StaticPart::read(&codec::encode(&fixed)).unwrap();
            assert_eq!(read.fixed, fixed);
        }
        fixed.set_containers(None);
        // Without a container runtime, the encoding and its hash match those of versions that lack the field.
        assert_eq!(codec::encode(&fixed), before);
    }

    #[test]
    fn the_static_part_advertises_the_vm_monitor() {
        let runs = starling_placement::Constraint::runs_vms();
        let mut fixed = NodeStatic::default();
        let before = codec::encode(&fixed);
        assert!(!runs.met_by(&fixed.labels));
        for kvm in [true, false] {
            fixed.set_vms(Some(VmMonitor {
                version: "7.2.22".into(),
                kvm,
            }));
            assert!(runs.met_by(&fixed.labels));
            let fast = "vm=kvm".parse::<starling_placement::Constraint>().unwrap();
            assert_eq!(fast.met_by(&fixed.labels), kvm);
            let read = StaticPart::read(&codec::encode(&fixed)).unwrap();
            assert_eq!(read.fixed, fixed);
        }
        fixed.set_vms(None);
        assert_eq!(codec::encode(&fixed), before);
    }

    #[test]
    fn the_load_part_stays_small() {
        let node = Ed25519::from_seed(&[1; 32]).node();
        assert!(codec::encode(&record(node).load).len() <= 64);
        assert!(codec::encode(&record(node)).len() <= MAX_RECORD);
    }
}
