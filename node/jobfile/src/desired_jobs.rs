//! The jobs that a file defines, in submission order, with their dependencies.

use std::collections::{BTreeMap, BTreeSet};

use starling_api::{JobRequest, Quantity, SourceFile};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::After;

/// A file's jobs.
#[derive(Debug, Default)]
pub struct DesiredJobs {
    /// Jobs in dependency order.
    pub jobs: Vec<DesiredJob>,
    /// Disabled jobs. Their running tasks are stopped.
    pub off: Vec<DesiredJob>,
    /// The quota of each project for which the file sets one.
    pub quotas: BTreeMap<String, Quota>,
    /// The volume of each Kubernetes claim, with the name that versions up to 0.3 gave it.
    pub claims: BTreeMap<String, String>,
    /// The key and certificates of each TLS Secret that a route names, as PEM, by project and name.
    pub certificates: SortedMap<(String, String), Vec<u8>>,
    /// Warnings, each with its file and line.
    pub warnings: Vec<String>,
    /// Warnings that apply only to clusters without cross-node name resolution.
    pub apart: Vec<String>,
    /// For a Compose service, the first file in its `env_file` that is optional and does not exist.
    pub absent_env_files: BTreeMap<String, String>,
    /// Whether variables of a commit have their defaults, although a `.env` outside the repository may set them.
    pub lacks_variables: bool,
    /// The memory that reading the files has taken, in bytes.
    pub size: usize,
    pub merged: Merged,
}

/// A project, and a name in it.
pub type Name = (String, String);

/// The result of merging manifests with those that their projects have stored.
#[derive(Debug, Default)]
pub struct Merged {
    /// The files that each project stores next, without secret values.
    pub sources: SortedMap<String, Vec<SourceFile>>,
    /// The jobs of stored workloads that another object of the command affects.
    pub implied: SortedSet<Name>,
    /// The Service names and routes that the stored manifests gave each job.
    pub known_names: SortedMap<Name, BTreeSet<String>>,
    /// The values of the Secrets in the files.
    pub secret_values: SortedMap<Name, Vec<u8>>,
    /// For each secret name, the hidden texts that stand for its stored version, and that version.
    pub hidden: SortedMap<(Name, String), String>,
    /// The TLS Secrets that routes name, and whose values are hidden.
    pub hidden_certificates: SortedSet<Name>,
    /// The kinds and names of the stored objects that the files lack.
    pub kept: Vec<String>,
}

/// Limits by resource name.
pub type Quota = BTreeMap<String, Quantity>;

/// A job that a file defines.
#[derive(Clone, Debug)]
pub struct DesiredJob {
    pub job: JobRequest,
    /// Conditions on other jobs that must hold before this job is submitted.
    pub after: Vec<After>,
    /// Whether the job is not a service and runs once on each present node.
    pub once_per_node: bool,
    /// `FILE:LINE` and original text of the first bind mount that is relative to the client's file system.
    pub local: Option<(String, String)>,
    /// Image to build before the job is submitted.
    pub build: Option<Build>,
    /// Images to build for sidecars, by name.
    pub sidecar_builds: SortedMap<String, Build>,
    /// The variables and files of `job` that the file marks as secret.
    pub secrets: Vec<InlineSecret>,
    /// Whether one of those values is from a stored secret, so that it must never be part of the job.
    pub has_stored_values: bool,
    /// The job as it was read, while those values are withheld from `job`.
    pub with_values: Option<Box<JobRequest>>,
}

/// A variable or file of a job whose value is secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineSecret {
    /// The name of the value in the file.
    pub name: String,
    /// The step that gets the value. Empty for the main program.
    pub step: String,
    pub place: SecretPlace,
}

/// The position of a secret value in a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretPlace {
    /// An entry of `env`.
    Variable(String),
    /// The entry of `files` with this `dest`, or the file at `path` in that directory.
    File { dest: String, path: Option<String> },
}

/// Settings for building an image on the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// Arguments for the container runtime's `build` command.
    pub arguments: Vec<String>,
    /// Build context: a directory or a URL.
    pub context: String,
    /// Inline Dockerfile, if any.
    pub text: Option<String>,
    /// Whether the service sets `image`, in which case the built image keeps that name.
    pub is_named: bool,
    /// Whether to build only if the named image is unavailable.
    pub only_if_missing: bool,
}

impl DesiredJob {
    /// Creates a job without dependencies.
    pub const fn alone(job: JobRequest) -> Self {
        Self {
            job,
            after: Vec::new(),
            once_per_node: false,
            local: None,
            build: None,
            sidecar_builds: SortedMap::new(),
            secrets: Vec::new(),
            has_stored_values: false,
            with_values: None,
        }
    }

    /// Returns the builds of the main container and of the sidecars, each with the name of its image.
    pub fn builds(&mut self) -> impl Iterator<Item = (&Build, &mut String)> {
        let builds = &self.sidecar_builds;
        let sidecars = self.job.sidecars.iter_mut();
        let sidecars = sidecars.filter_map(|step| builds.get(&step.name).zip(step.image.as_mut()));
        sidecars.chain(self.build.as_ref().zip(self.job.image.as_mut()))
    }

    pub fn key(&self) -> Name {
        (
            self.job.project.clone().unwrap_or_default(),
            self.name().to_owned(),
        )
    }

    /// Returns the job's name, or an empty string if it has none.
    pub fn name(&self) -> &str {
        self.job.name.as_deref().unwrap_or_default()
    }
}
