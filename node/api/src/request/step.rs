//! Init steps and sidecars: the programs that a task runs in addition to its main program.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{FileRequest, HealthRequest, JobRequest, Reservation};
use crate::{PullPolicy, Quantity, ReadyRequest, RuntimeRequest};

/// An init step or a sidecar. It shares the network and the task directory with the main program. A step of a container
/// job is a container, and a step of a process job is a process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StepRequest {
    /// Name of the step in logs and errors: at most 63 letters, digits, `-`, `_` and `.`, unique in the job. Required.
    pub name: String,
    /// Program and arguments, as for the job. Required for processes. Default for containers: the image's command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Containers only. Container image to run. Default: the job's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Containers only. When to pull the image. Default: `missing`, or the job's `pull` without `image`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<PullPolicy>,
    /// Containers only. Overrides the image's entrypoint. Default: the image's entrypoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Environment variables, in addition to the `STARLING_*` variables. A process also gets the job's `env`; a
    /// container does not. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Working directory, as an absolute path. Default: that of the image, or of the main process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Containers only. User to run as, `USER` or `USER:GROUP`. Default: the image's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Containers only. Volumes and bind mounts, as for the job. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Containers only. Files and directories to mount in this step, each at an absolute `dest`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileRequest>,
    /// Secrets, as for the job. A process also gets the job's secrets; a container does not. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Containers only. In-memory file systems to mount: `PATH` or `PATH:OPTIONS`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tmpfs: Vec<String>,
    /// Containers only. Size of `/dev/shm`, in bytes or with a unit. Default: set by the container runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<Quantity>,
    /// Containers only. Mounts the root file system read-only. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
    /// Containers only. Linux capabilities to add. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Containers only. Linux capabilities to drop. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
    /// Containers only. Grants all capabilities and access to all devices of the node. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileged: Option<bool>,
    /// Containers only. Prevents processes from gaining privileges. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_new_privileges: Option<bool>,
    /// Containers only. Node devices to pass through. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Containers only. Supplementary groups of the container's user, by name or GID. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Containers only. Uses the node's PID namespace. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_pid: Option<bool>,
    /// Containers only. Runs an init process that forwards signals and reaps zombie processes. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Containers only. Signal that stops the container. Default: the image's stop signal, or else `SIGTERM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// Containers only. Labels to set on the container. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Containers only. Additional options for the container runtime, except for network and DNS options. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<RuntimeRequest>,
    /// Containers only. Maximum number of processes and threads. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
    /// Containers only. CPU limit of the step, in cores or millicores. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Quantity>,
    /// Containers only. Memory limit of the step, in bytes or with a unit. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Quantity>,
    /// Containers only. CPU and memory that the task reserves for this step. Default: the step's limits, or else none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Reservation>,
    /// Sidecars only. Readiness check. Later steps and the main program start when it passes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<ReadyRequest>,
    /// Sidecars of containers only. With false, `ready` delays only the task's readiness, and not the start of later
    /// steps and the main program. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<bool>,
    /// Sidecars of containers only. Health check. A sidecar that fails it is restarted. Default: the image's check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthRequest>,
    /// Sidecars only. Name of an init step before which the sidecar starts. Default: it starts after all init steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<String>,
}

impl StepRequest {
    /// Creates a step with this name and no other keys.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// Creates a step with the keys of `job` that a step has. All other keys are the caller's to move or refuse.
    pub fn from_job(name: impl Into<String>, job: JobRequest) -> Self {
        Self {
            name: name.into(),
            command: job.command,
            image: job.image,
            pull: job.pull,
            entrypoint: job.entrypoint,
            env: job.env,
            dir: job.dir,
            user: job.user,
            volumes: job.volumes,
            files: job.files,
            secrets: job.secrets,
            tmpfs: job.tmpfs,
            shm_size: job.shm_size,
            read_only: job.read_only,
            cap_add: job.cap_add,
            cap_drop: job.cap_drop,
            privileged: job.privileged,
            no_new_privileges: job.no_new_privileges,
            devices: job.devices,
            groups: job.groups,
            host_pid: job.host_pid,
            init: job.init,
            stop_signal: job.stop_signal,
            labels: job.labels,
            engine: job.engine,
            pids: job.pids,
            cpu: job.cpu,
            memory: job.memory,
            request: job.request,
            ready: job.ready,
            wait: None,
            health: job.health,
            before: None,
        }
    }
}

impl JobRequest {
    /// The init steps and the sidecars.
    pub fn steps(&self) -> impl Iterator<Item = &StepRequest> {
        self.init_steps.iter().chain(&self.sidecars)
    }

    /// The init steps and the sidecars.
    pub fn steps_mut(&mut self) -> impl Iterator<Item = &mut StepRequest> {
        self.init_steps.iter_mut().chain(&mut self.sidecars)
    }

    /// The `files` of the job and of its steps.
    pub fn all_files_mut(&mut self) -> impl Iterator<Item = &mut FileRequest> {
        let steps = self.init_steps.iter_mut().chain(&mut self.sidecars);
        (self.files.iter_mut()).chain(steps.flat_map(|step| &mut step.files))
    }

    /// The `volumes` of the job and of its steps.
    pub fn all_volumes_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let steps = self.init_steps.iter_mut().chain(&mut self.sidecars);
        (self.volumes.iter_mut()).chain(steps.flat_map(|step| &mut step.volumes))
    }
}
