//! The manifest, whose snapshot commits a run. Stored data depends on the fields of these types.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_api::{BackupView, ProjectView, UserView, VolumeKind};
use starling_peer::secrets::Recipient;
use starling_secrets::{SavedSecret, Sealed};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::JobSpec;
use starling_types::{JobId, codec};
use starling_wire::declared::{PollRecord, Repository};

use crate::BackupError;
use crate::schedule::Policy;

pub const FORMAT: u32 = 1;
pub const FILE: &str = "manifest.json";

/// A value in the encoding that nodes store, as Base64.
#[derive(Clone, Default)]
pub struct Encoded<T>(pub T);

impl<T: Serialize> Serialize for Encoded<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(&codec::encode(&self.0)))
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Encoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64
            .decode(String::deserialize(deserializer)?.as_bytes())
            .map_err(D::Error::custom)?;
        codec::decode_shared(&bytes, bytes.len())
            .map(Self)
            .map_err(D::Error::custom)
    }
}

/// The one file of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub file: String,
    pub snapshot: String,
    pub size: u64,
    pub blake3: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    pub node: String,
    /// False if each node has its own volume of this name.
    pub has_home: bool,
    pub kind: VolumeKind,
    /// The time of its data, which precedes that of the run if the node was unreachable.
    pub at_ms: u64,
    pub archive: Archive,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Image {
    pub name: String,
    pub archive: Archive,
}

/// A service or schedule.
#[derive(Clone, Serialize, Deserialize)]
pub struct Job {
    pub name: String,
    /// The job's ID, unless it is declared.
    pub undeclared: Option<Encoded<JobId>>,
    /// The count of the last `scale` or `apply`.
    pub count: Option<u32>,
    pub spec: Encoded<JobSpec>,
    /// Whether it had not started yet because of its `after`.
    #[serde(default)]
    pub is_waiting: bool,
    /// Whether a user had stopped it.
    #[serde(default)]
    pub is_stopped: bool,
}

/// The repository that a project follows, and its last commit.
#[derive(Clone, Serialize, Deserialize)]
pub struct Followed {
    pub repository: Repository,
    pub commit: Option<String>,
    pub poll: Option<PollRecord>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// The text of its configuration file.
    pub configuration: String,
    /// The arguments of `starling trust grant` that give it its role and labels.
    pub grant: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    pub at_ms: u64,
    pub missing: Vec<String>,
    pub not_covered: Vec<String>,
    pub volumes: Vec<Volume>,
    /// By ID.
    pub images: SortedMap<String, Image>,
    /// Input files and sources, by their hash as content. Each has the length of its list in four bytes, the list and
    /// the chunks.
    pub contents: SortedMap<String, Archive>,
    pub jobs: Vec<Job>,
    /// The jobs of the same projects that run once, and whose last run had succeeded. Oldest first.
    pub succeeded: Vec<Encoded<JobSpec>>,
    /// The hash of the last source of each project.
    pub sources: BTreeMap<String, String>,
    /// By project.
    pub follows: SortedMap<String, Encoded<Followed>>,
    pub projects: Vec<ProjectView>,
    pub users: Vec<UserView>,
    pub nodes: SortedMap<String, Node>,
    /// The command that gives a cluster these ingress settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<String>,
    pub policy: Policy,
    /// The key to which the secrets and certificates are sealed.
    pub recipient: Option<Encoded<Recipient>>,
    pub secrets: Encoded<Vec<SavedSecret>>,
    /// By host, which is also the label.
    pub certificates: SortedMap<String, Encoded<Sealed>>,
}

impl Manifest {
    pub fn read(bytes: &[u8]) -> Result<Self, BackupError> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let damaged = |error| BackupError::Damaged(format!("a manifest is invalid: {error}"));
        match serde_json::from_slice::<Head>(bytes)
            .map_err(damaged)?
            .format
        {
            FORMAT => serde_json::from_slice(bytes).map_err(damaged),
            other => Err(BackupError::Format(other)),
        }
    }

    pub fn to_bytes(&self) -> Result<Vec<u8>, BackupError> {
        Ok(serde_json::to_vec_pretty(self).map_err(std::io::Error::from)?)
    }

    /// The specs of the jobs, and of those that had succeeded.
    pub fn specs(&self) -> impl Iterator<Item = &JobSpec> {
        self.jobs
            .iter()
            .map(|it| &it.spec)
            .chain(&self.succeeded)
            .map(|it| &it.0)
    }

    /// The names under which jobs use an image. `apply` tags a build with its ID, and `plan` looks for the untagged name.
    pub fn image_names(&self, id: &str) -> SortedSet<&str> {
        let containers = self.specs().flat_map(JobSpec::containers);
        let names = containers
            .filter(|it| it.resolved.ids.iter().any(|it| it.id == id))
            .map(|it| it.image.as_str());
        let is_own =
            |tag: &str| tag.len() == 12 && id.trim_start_matches("sha256:").starts_with(tag);
        names
            .flat_map(|name| {
                name.rsplit_once(':')
                    .filter(|it| is_own(it.1))
                    .map(|it| it.0)
                    .into_iter()
                    .chain([name])
            })
            .collect()
    }

    pub fn archives(&self) -> impl Iterator<Item = &Archive> {
        let volumes = self.volumes.iter().map(|it| &it.archive);
        volumes
            .chain(self.images.values().map(|it| &it.archive))
            .chain(self.contents.values())
    }

    pub fn archives_mut(&mut self) -> impl Iterator<Item = &mut Archive> {
        let volumes = self.volumes.iter_mut().map(|it| &mut it.archive);
        volumes
            .chain(self.images.values_mut().map(|it| &mut it.archive))
            .chain(self.contents.values_mut())
    }

    pub fn view(&self) -> BackupView {
        BackupView {
            id: self.id.clone(),
            at_ms: self.at_ms,
            size: self
                .archives()
                .fold(0, |sum: u64, it| sum.saturating_add(it.size)),
            volumes: self.volumes.iter().map(Volume::label).collect(),
            jobs: self.jobs.iter().map(|it| it.name.clone()).collect(),
            missing: self.missing.clone(),
            not_covered: self.not_covered.clone(),
        }
    }
}

impl Volume {
    pub fn label(&self) -> String {
        match self.has_home {
            true => self.name.clone(),
            false => format!("{}@{}", self.name, self.node),
        }
    }
}
