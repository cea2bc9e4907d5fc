//! The job request: one type for `POST /v1/jobs`, the TOML job file and the command line.
//!
//! The reference of job keys is generated from the doc comments of these types. Each states the default and the unit.

mod files;
mod items;
mod on;
mod route;
mod sizing;
mod step;

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::{Array, Object, OneOf, RefOr, Schema, Type};

use crate::{
    JobPriority, OverlapPolicy, PartitionPolicy, PullPolicy, Quantity, ReadyRequest,
    ReconcilePolicy, RestartPolicy, RuntimeRequest, UpdateRequest,
};

pub use files::{FileEntry, FileRequest, InlineFile};
pub use items::ItemSource;
pub use on::On;
pub use route::{BasicAuthRequest, ForwardAuthRequest, PathMatch, RouteProtocol, RouteRequest};
pub use sizing::{TargetRequest, TaskCount};
pub use step::StepRequest;

/// A job to submit. One of `command`, `image` and `vm` is required; all other keys are optional.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct JobRequest {
    /// Name of the job. It must be unique only within a project. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Project that the job belongs to. `starling apply` identifies a job by its project and name. Default: none, or
    /// the name of the file's directory for `[[job]]` tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Workload class under which the cluster learns the job's performance, at most 64 bytes. Default: derived from the
    /// program and the job name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Number of tasks (replicas) to run, 1 to 100,000. With a `p95` or `rate` target, a range such as `"2..8"` lets the
    /// cluster choose. Default: 1.
    #[serde(default = "one")]
    #[schema(value_type = TaskCount)]
    pub count: u32,
    /// The end of the range in the key `count`. The field `count` holds its start.
    #[serde(skip)]
    pub max_count: Option<u32>,
    /// Glob pattern, relative to the job file. Runs one task per matching file, which only that task receives. In API
    /// requests: an uploaded directory, with `count` set to its number of files. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub each_file: Option<ItemSource>,
    /// Text file, relative to the job file. Runs one task per line that is not blank. In API requests: an uploaded
    /// file, with `count` set to its number of items. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub each_line: Option<ItemSource>,
    /// Numbers and ranges, such as `"1-9,15"` or `"0-100:10"`. Runs one task per number. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Maximum number of tasks that run at a time in the whole cluster. Not for services or gangs. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_parallel: Option<u32>,
    /// Number of failed tasks after which no further tasks start; `starling retry` starts them. Not for services or
    /// gangs. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u32>,
    /// Time after which the job is stopped unless a client renews it through the API, in seconds or with a unit
    /// (`30s`), from `1s` to `30d`. A service with this key may have a `count` of 0. Default: the job needs no renewal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_alive: Option<Quantity>,
    /// Offers each task to a framework, which launches or declines it through the API. `command` is then optional, and
    /// `count` is the total number of launches, which may be 0. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offers: Option<bool>,
    /// Performance target, which the cluster meets by choosing the size, count and place of the tasks. A target that
    /// cannot be met never stops the job. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetRequest>,
    /// Services only. Idle time after which all tasks are stopped, in seconds or with a unit (`15m`). The next
    /// connection through `publish` or the service name starts them again. Default: the service never sleeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep_after: Option<Quantity>,
    /// Program and arguments, run without a shell. With `image`, the arguments of the image's entrypoint. Required for
    /// processes. Default for containers: the image's command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Container image to run: `NAME:TAG` or `NAME@sha256:DIGEST`. Default: none; without `image` or `vm`, tasks run as
    /// processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Containers only. When to pull the image from its registry. Default: `missing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<PullPolicy>,
    /// Containers only. Overrides the image's entrypoint. Default: the image's entrypoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Containers only. Mounts the root file system read-only. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
    /// Processes and containers. Maximum number of processes and threads per task. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
    /// Volumes and bind mounts. Containers use `SOURCE:TARGET` or `SOURCE:TARGET:ro`, where `SOURCE` is an absolute
    /// path on the node or a volume name. Processes give only the volume name and find its directory in the variable
    /// `STARLING_VOLUME_<NAME>`. A named volume is created on first use and outlives the job, and its tasks run on the
    /// node that stores it. Options such as `copies=1,every=15m` keep copies on other nodes, and `lost_after=10m`
    /// promotes a copy if the home is unreachable for that long. In containers,
    /// `subpath=DIR` mounts one directory of the volume, and `scope=task` makes the volume an empty directory that the
    /// containers of one task share and that is removed with the task. A service stays on the node whose path it has
    /// written to, unless the mount has the option `shared`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Containers only. Group ID that owns the task's volumes and mounted files, and is a supplementary group of all
    /// its containers. Directories of the node are not changed. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<u32>,
    /// Processes only. Services that the tasks connect to, as `JOB`, or `PROJECT/JOB` in another project. The variable
    /// `STARLING_SERVICE_<NAME>` holds an address that forwards to the ports of the service. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// Processes only. TCP ports that other tasks can reach through the service name. The ports of `ready` and `health`
    /// are always exposed. With `"auto"`, the node chooses a free port and passes it in `STARLING_PORT`. Default: none.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "sizing::read_ports",
        serialize_with = "sizing::write_ports"
    )]
    #[schema(value_type = Vec<sizing::ExposedPort>)]
    pub expose: Vec<u16>,
    /// TCP ports of the task that receive the client's address in a PROXY protocol version 2 header. Applies to
    /// connections through the service name or `publish`, not through `ports`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<u16>,
    /// Containers and virtual machines. Node ports to forward to the task: `[ADDRESS:]NODE_PORT:TASK_PORT[/udp]`, where
    /// `ADDRESS` is an IPv4 address of the node. For a container, a `NODE_PORT` of 0 takes a free port. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// Services only. Free IPv4 or IPv6 addresses of the LAN, at most 4, which a node with a ready task holds. Responses
    /// list each as the constraint `floating-address=ADDRESS`. Default: none.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "one_or_more"
    )]
    #[schema(value_type = OneOrMore)]
    pub address: Vec<String>,
    /// Ingress routes: `HOST=PORT` or `HOST/PATH=PORT`. Nodes started with `--ingress` route matching requests to that
    /// port of a ready task. `=PORT` defaults to the `"auto"` port of `expose`, the port of `ready`, or the only TCP
    /// port in `ports`. Takes a string or a list. Default: none.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "one_or_more"
    )]
    pub publish: Vec<String>,
    /// Ingress routes with options: passwords, allowed addresses, forward authentication, prefix stripping, gRPC.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteRequest>,
    /// Health (liveness) check. A task that fails it is stopped and counts as failed. Default: the image's health check
    /// for containers, otherwise none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthRequest>,
    /// Containers only. Labels to set on the container. Keys must not start with `starling.`. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Containers only. Linux capabilities to add, for example `NET_ADMIN` or `ALL`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Containers only. Linux capabilities to drop, for example `NET_RAW` or `ALL`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
    /// Containers only. Prevents processes from gaining privileges, for example through setuid programs. Default:
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_new_privileges: Option<bool>,
    /// Containers only. In-memory file systems to mount: `PATH`, or `PATH:OPTIONS` with the options of mount(8).
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tmpfs: Vec<String>,
    /// Containers only. Size of `/dev/shm`, in bytes or with a unit (`128MiB`). Default: set by the container runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<Quantity>,
    /// Containers only. Hostname inside the container. Default: the container ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Containers only. Additional `/etc/hosts` entries, as `NAME:ADDRESS`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_hosts: Vec<String>,
    /// Containers only. Runs an init process that forwards signals and reaps zombie processes. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Containers only. Signal that stops the container. Default: the image's stop signal, or else `SIGTERM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// Containers only. Grants all capabilities and access to all devices of the node. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileged: Option<bool>,
    /// Containers only. Node devices to pass through: `/dev/dri`, or `/dev/ttyUSB0:/dev/zigbee` to change the path.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Containers only. Uses the node's network namespace, so `ports` is not needed. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_network: Option<bool>,
    /// Containers only. Uses the node's PID namespace. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_pid: Option<bool>,
    /// Containers only. Supplementary groups of the container's user, by name or GID. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Containers only. Namespaced kernel parameters, for example `{ "net.ipv4.ip_forward" = "1" }`. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Containers only. Networks to join, each with the container's DNS aliases in that network, for example `{ shop =
    /// ["db"] }`. Containers that list the same network share it. An alias is `NAME`, or `NAME:PORT=TASK_PORT[/udp]`
    /// to provide one port under another number. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Vec<String>>,
    /// Containers only. Additional options for the container runtime (Docker or Podman). Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<RuntimeRequest>,
    /// Runs each task as a virtual machine with these settings. Cannot be combined with `image` or `command`. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmRequest>,
    /// Environment variables, in addition to the `STARLING_*` variables that every task gets. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Working directory, as an absolute path. Default: a new directory per task, or the image's working directory for
    /// containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// User to run as. Containers accept `USER` or `USER:GROUP`, as names from the image or numeric IDs. Default: the
    /// image's user for containers; otherwise the node's `task_user` if the daemon runs as root, or else the daemon's
    /// user. A process can run as another user only if the node lists that in `allow_user`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// CPU limit per task, in cores (`2`, `0.5`) or millicores (`500m`). It is also reserved, unless `request` sets a
    /// smaller amount. With `"auto"` or a range such as `"0.1..4"`, the cluster chooses the reservation, and the end of
    /// the range is the limit. Default: `"auto"` with `target`, except for virtual machines, gangs and jobs with
    /// `request.cpu`; otherwise `100m` reserved, no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Quantity>,
    /// Memory limit per task, in bytes or with a unit (`64MiB`, `1G`). It is also reserved, unless `request` sets a
    /// smaller amount. For a virtual machine this is the guest memory, and another 256 MiB is reserved for the
    /// hypervisor. With `"auto"` or a range such as `"64MiB..2GiB"`, the cluster chooses the reservation, and the end
    /// of the range is the limit. Default: no reservation or limit; `256MiB` for virtual machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Quantity>,
    /// Disk space to reserve per task, in bytes or with a unit (`10GiB`). Default: no reservation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Quantity>,
    /// CPU and memory to reserve per task, at most the limits. Default: the limits `cpu` and `memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Reservation>,
    /// Processes and containers. Named resources per task, for example `{ gpu = 1 }`: 1 to 256 whole items, or a
    /// fraction of one item. The variable `STARLING_RESOURCE_<NAME>` lists the assigned items. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Quantity>,
    /// Priority of the tasks. A task that finds no free capacity preempts tasks of a lower priority. Default: `service`
    /// with `restart = "always"`, otherwise `batch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<JobPriority>,
    /// Starts all tasks together or none, at most 512. The variable `STARLING_GANG` lists the addresses of their nodes.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<bool>,
    /// Node label over whose values the tasks are spread evenly, for example `rack`. Default: `zone` for services,
    /// otherwise none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    /// Jobs that must each have a task on the node where a task starts, as `JOB`, or `PROJECT/JOB` in another project.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<String>,
    /// Jobs whose tasks never share a node with this job's tasks, as `JOB` or `PROJECT/JOB`. The job's own name allows
    /// at most one task per node. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<String>,
    /// Services only. Maximum number of replicas that drains may take down at a time, until their deadline. Default:
    /// `update.at_once`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<u32>,
    /// Conditions on node labels, all of which must hold: `KEY=VALUE`, `KEY!=VALUE` or `KEY in (A, B)`. Every node has
    /// the labels `arch`, `os` and `name`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<String>,
    /// When to restart a task that exits. `always` makes the job a service. Default: `never`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RestartPolicy>,
    /// Makes the job a service although `restart` is `never` or `on-failure`: it is declared, backed up and updated like
    /// one, but a task that exits with 0 stays finished. Default: `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<bool>,
    /// Maximum number of times a task runs, including the first, 1 to 10,000. Values above 1 require `restart`.
    /// Default: 5 with `on-failure`, no limit with `always`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Grace period between SIGTERM and SIGKILL, in seconds or with a unit (`500ms`, `1m`), at most `1h`. For a virtual
    /// machine, the time between the shutdown request and power-off. Default: `5s`; `30s` for virtual machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<Quantity>,
    /// Maximum run time of a task, in seconds or with a unit (`90s`, `10m`, `2h`). A task that times out is stopped and
    /// counts as failed. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Quantity>,
    /// Behaviour during a network partition: `keep` runs each task at least once, and `stop` at most once. `wait` lets a
    /// single task finish on its node. Default: `wait` for schedules and for the one-time jobs of a project's file if they have one task, and otherwise `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<PartitionPolicy>,
    /// Which instance of a duplicated task to keep when a network partition heals. Default: `longest-running`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reconcile: Option<ReconcilePolicy>,
    /// How long a node may be unreachable before its tasks are rescheduled, in seconds or with a unit (`90s`, `10m`),
    /// at most `30d`. Default: reschedule as soon as the node is marked dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_after: Option<Quantity>,
    /// Slowdown limit: the maximum ratio of a task's run time next to other tasks to its run time alone, 1 to 100.
    /// Nodes with a higher estimate for the job's class are not used. A task that causes a greater slowdown is
    /// restarted on another node, unless it also sets `max_slowdown`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_slowdown: Option<f64>,
    /// Source and total of a task's progress, so that the cluster can measure its speed while it runs. Default: none;
    /// tasks can also report progress through `STARLING_PROGRESS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<sizing::ProgressRequest>)]
    pub progress: Option<MetricRequest>,
    /// The key `progress.total`.
    #[serde(skip)]
    pub progress_total: Option<f64>,
    /// The key `progress.pipe`.
    #[serde(skip)]
    pub progress_pipe: bool,
    /// The key `progress.file`.
    #[serde(skip)]
    pub progress_file: Option<String>,
    /// Gives each task a fencing token in the file named by `STARLING_TOKEN_FILE`. A shared store can use the token to
    /// reject writes from other instances of the task. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<bool>,
    /// Files and directories to upload and place in each task before it starts: `PATH`, `PATH:DEST` or a table.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileRequest>,
    /// Secrets of the job's project, each as `NAME[@VERSION]` with the options `,env=VARIABLE`, `,file=PATH` and
    /// `,mode=OCTAL`. Without options, the latest version is the file `NAME` in the directory `$STARLING_SECRETS`,
    /// which is `/run/secrets` in a container. Not for virtual machines. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Glob patterns of output files, relative to the task directory (`out/*.{csv,png}`, `**`). Matching files are retained
    /// when the task exits; `starling collect` downloads them. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub collect: Vec<String>,
    /// Cron schedule with five fields: minute, hour, day of month, month and day of week, for example `30 3 * * *`.
    /// Each run is a separate job. Default: none; the job runs once, immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Time zone of `schedule`, for example `Europe/Berlin`. Default: the client's time zone, or the node's for a
    /// direct HTTP request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Action to take when a scheduled run is due while the previous run is still active. Requires `schedule`. Default:
    /// `skip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<OverlapPolicy>,
    /// Maximum delay with which a missed run still starts, for example after all nodes were down, in seconds or with a
    /// unit (`10m`, `2h`), at most `1d`. Requires `schedule`. Default: `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late: Option<Quantity>,
    /// With `each-node`, a service has one replica on every eligible node, including nodes that join later, and a
    /// scheduled job runs on every eligible node. Any other value is the name of the only node that may run the tasks.
    /// Default: `any-node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub on: Option<RunsOn>,
    /// Jobs of the same project to wait for before starting: `db` or `db:started` (all its tasks have started),
    /// `db:healthy` (all are ready) or `db:succeeded` (all have succeeded). Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The job ID that a name in `after` refers to. `apply` sets it for the steps of a pipeline. Default: a name refers
    /// to the newest job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub after_jobs: BTreeMap<String, String>,
    /// Jobs whose output files each task receives, as `JOB` or `JOB:DIRECTORY`. The files that the tasks of that job
    /// collected are merged in the directory, which by default has the job's name. Implies `after = ["JOB:succeeded"]`.
    /// Not for services, schedules or virtual machines. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<String>,
    /// Readiness check. Only ready tasks receive traffic, and a rolling update waits for them. Default: a task is ready
    /// when it is running, or when it is healthy if it has a health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<ReadyRequest>,
    /// Rolling update settings, used when `starling apply` changes a service. Default: replace one task at a time and
    /// roll back on failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateRequest>,
    /// Processes and containers. Steps that run one after another before the main program, each time a task starts. If
    /// one fails, the task fails. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub init_steps: Vec<StepRequest>,
    /// Processes and containers. Programs that run beside the main program. They start before it, are restarted when
    /// they exit, and are stopped after it. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<StepRequest>,
}

/// The CPU and memory that a task reserves. The task can use more, up to its limits, while its node has some to spare.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// CPU in cores (`0.2`) or millicores (`200m`). Tasks that compete for a node's CPU get it in this proportion.
    /// Default: the job's `cpu`, or else `100m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Quantity>,
    /// Memory in bytes or with a unit (`256MiB`). Not available for virtual machines. Default: the job's `memory`, or
    /// else none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Quantity>,
}

/// The nodes on which a service or a scheduled job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum RunsOn {
    /// Any eligible node.
    AnyNode,
    /// One replica or run on every node that meets the job's constraints.
    EachNode,
}

/// A counter in the Prometheus text format, which the node scrapes while the task runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricRequest {
    /// Name of a counter that increases by one per unit of work, for example `requests_total`. Series with different
    /// labels are summed. Required.
    pub metric: String,
    /// Port of the task that serves the metrics over HTTP. Required.
    pub port: u16,
    /// HTTP path of the metrics. Default: `/metrics`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// A health check, which runs a command or probes a port while the task runs. Omitted keys use the image's values if
/// the container runtime runs the check, and otherwise their defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HealthRequest {
    /// Command to run: `["CMD", "PROGRAM", "ARGUMENT"]`, or `["CMD-SHELL", "TEXT"]` to use a shell. `["NONE"]` disables
    /// the image's check. Not available for virtual machines. Default: the image's check, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
    /// TCP port to probe, as seen inside the task. Default without `test`: the `"auto"` port of `expose`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Path of an HTTP request to `port`, or `http://HOST/PATH` to set the `Host` header. A status from 200 to 399
    /// passes. Default: none; a TCP connection passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Time between checks, in seconds or with a unit (`500ms`, `1m`). May be written `every`. Default: `30s`.
    #[serde(default, alias = "every", skip_serializing_if = "Option::is_none")]
    pub interval: Option<Quantity>,
    /// Time after which a check fails, in seconds or with a unit. Default: `30s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Quantity>,
    /// Number of consecutive failures after which the task is unhealthy. Default: 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Startup period during which failures do not count, in seconds or with a unit. Default: `0s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_period: Option<Quantity>,
    /// Time between checks during `start_period`, in seconds or with a unit. Default: `5s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_interval: Option<Quantity>,
}

/// Virtual machine settings. Paths are absolute paths on the node. At least one of `disk` and `kernel` is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmRequest {
    /// Disk image, qcow2 or raw. The machine boots from it unless `kernel` is set. The image is never modified: a
    /// task's writes are discarded with the task. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// Kernel to boot directly. Default: none; the machine boots from `disk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel: Option<String>,
    /// Initial RAM disk. Requires `kernel`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initrd: Option<String>,
    /// Kernel command line, for example `console=ttyS0`. Requires `kernel`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub append: Option<String>,
    /// User data for cloud-init, at most 16 KiB, starting with `#cloud-config` or `#!`. Anyone who can read jobs can
    /// read it. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_data: Option<String>,
    /// Number of virtual CPUs. Default: `cpu` rounded up to whole cores, at least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u32>,
}

const fn one() -> u32 {
    1
}

/// A string or a list of strings.
struct OneOrMore;

impl utoipa::PartialSchema for OneOrMore {
    fn schema() -> RefOr<Schema> {
        let text = || Object::with_type(Type::String);
        OneOf::builder()
            .item(text())
            .item(Array::new(text()))
            .into()
    }
}

impl ToSchema for OneOrMore {}

/// Deserializes a string or a list of strings.
fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct Form;

    impl<'de> Visitor<'de> for Form {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string or a list of strings")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            Ok(vec![text.to_owned()])
        }

        fn visit_seq<S: SeqAccess<'de>>(self, list: S) -> Result<Self::Value, S::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(list))
        }
    }

    deserializer.deserialize_any(Form)
}

impl JobRequest {
    /// Creates a job with one task that runs `command`. The default value has neither.
    pub fn new<S: Into<String>>(command: impl IntoIterator<Item = S>) -> Self {
        Self {
            count: 1,
            command: command.into_iter().map(Into::into).collect(),
            ..Self::default()
        }
    }

    /// Whether the job is a service, as opposed to a schedule or a batch job.
    pub fn is_service(&self) -> bool {
        self.schedule.is_none()
            && (self.restart == Some(RestartPolicy::Always) || self.service == Some(true))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
