//! The job specification, which is the same on every node.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_placement::{Capability, Constraint, Operator, Priority, Resources, items};
use starling_sorted::{SortedMap, SortedSet};

use crate::after::After;
pub use crate::error::SpecError;
use starling_types::ids::JobId;
use starling_types::newer::{self, Original};
pub use starling_types::observation::MAX_CLASS;

use crate::batch::Batch;
use crate::container::{Container, Port, Volume};
use crate::content::JobFile;
use crate::group::Group;
use crate::health::HealthCheck;
use crate::items::Items;
use crate::metric::Metric;
pub use crate::outcome::Outcome;
use crate::pipeline::Pipeline;
pub use crate::policy::{MIN_GRANTORS, Partition, Reconcile, Restart};
use crate::publish::Publish;
use crate::readiness::Readiness;
use crate::route::Route;
use crate::schedule::{RunOf, Schedule};
use crate::secrets::SecretRef;
use crate::sharing::Sharing;
use crate::sizing::Sizing;
use crate::update::Update;
use crate::vm::Vm;
use crate::volume_copies::CopyPolicy;

/// The fencing number of a task's placement. It increases monotonically, so a program can pass it to a shared store,
/// which then rejects writes from an older task instance.
pub type Epoch = u64;

/// Maximum number of tasks in a job.
pub const MAX_COUNT: u32 = 100_000;
/// Maximum encoded size of a job, including command, environment, labels and constraints, in bytes. The limit ensures
/// that a claim fits in one frame.
pub const MAX_SPEC_BYTES: usize = 32 * 1024;
/// Default CPU reservation of a task, in millicores.
pub const DEFAULT_CPU: u32 = 100;
/// Default time between SIGTERM and SIGKILL, in milliseconds.
pub const DEFAULT_GRACE_MS: u32 = 5_000;
/// Default number of attempts of a task with `restart = on-failure`.
pub const DEFAULT_ATTEMPTS: u32 = 5;
/// Maximum value of [`JobSpec::max_slowdown`], in thousandths.
pub const MAX_SLOWDOWN: u32 = 100_000;
/// Maximum value of [`JobSpec::replace_after_ms`] (30 days).
pub const MAX_REPLACE_AFTER_MS: u64 = 30 * 24 * 3_600_000;

/// A job as the user submitted it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct JobSpec {
    /// Display name. It need not be unique.
    pub name: String,
    /// The job's project. Empty if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// The workload class under which the job's speed is learned. If empty, [`JobSpec::class_name`] derives one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub class: String,
    /// Number of tasks.
    pub count: u32,
    /// Program and arguments. For a container these are the arguments of the entry point, and empty uses the image's
    /// command.
    pub command: Vec<String>,
    /// Environment variables in addition to the `STARLING_*` variables.
    pub env: BTreeMap<String, String>,
    /// Working directory. `None` creates a new directory for each task.
    pub dir: Option<String>,
    /// User to run as. `None` uses the node's default.
    pub user: Option<String>,
    /// Resources that each task reserves on its node.
    pub need: Resources,
    /// Hard CPU limit in millicores. `None` is unlimited.
    pub cpu_limit: Option<u32>,
    /// Hard memory limit in bytes. `None` is unlimited.
    pub memory_limit: Option<u64>,
    /// Maximum number of processes and threads of a task that is not a container. `None` is unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<u32>,
    /// Constraints that a node must satisfy.
    #[serde(deserialize_with = "known_constraints")]
    pub constraints: Vec<Constraint>,
    /// The restart policy.
    pub restart: Restart,
    /// Maximum number of starts of a task, unless `restart` is never. `u32::MAX` is unlimited.
    pub attempts: u32,
    /// Milliseconds between SIGTERM and SIGKILL.
    pub grace_ms: u32,
    /// Run time in milliseconds after which a task is stopped and counts as failed. `None` is unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Behaviour of the tasks during a network partition.
    #[serde(skip_serializing_if = "Partition::is_default")]
    pub partition: Partition,
    /// Which of two instances of a task keeps running when a partition heals.
    #[serde(skip_serializing_if = "Reconcile::is_default")]
    pub reconcile: Reconcile,
    /// How long a node may be unreachable before its tasks are rescheduled, in milliseconds. With 0 they are
    /// rescheduled as soon as the node is marked dead.
    #[serde(skip_serializing_if = "is_zero")]
    pub replace_after_ms: u64,
    /// The slowdown limit relative to running alone, in thousandths, or 0 for no limit. Placement avoids nodes that
    /// would exceed the limit, and tasks that cause a larger slowdown are moved.
    #[serde(skip_serializing_if = "is_unlimited")]
    pub max_slowdown: u32,
    /// The metric through which tasks report progress. Without one they can use the progress pipe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<Metric>>,
    /// Whether each task gets a fencing token file, whose number distinguishes the current instance from older ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fence: bool,
    /// Whether the submitting client streams all output of the tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub attached: bool,
    /// Container settings. `None` if tasks do not run in containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<Container>>,
    /// Virtual machine settings. If set, `command` must be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vm: Option<Box<Vm>>,
    /// Init steps and sidecars.
    #[serde(skip_serializing_if = "Group::is_default")]
    pub group: Group,
    /// Input files and directories that are in place before a task starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<JobFile>,
    /// The secrets that tasks get as files or variables.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretRef>,
    /// Named volumes of a process job: directories on the node that outlive the tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Copy policies by volume name. Volumes without an entry are not copied.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub volume_copies: SortedMap<String, CopyPolicy>,
    /// The services that a process job connects to, as `JOB`, or `PROJECT/JOB` for another project.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// The TCP ports on which a process listens. 0 is a dynamic port, see [`JobSpec::has_dynamic_port`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expose: Vec<u16>,
    /// The TCP ports whose connections start with a PROXY protocol header that identifies the client.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<u16>,
    /// Patterns of the output files in the task directory that are retained after the task exits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub collect: Vec<String>,
    /// The cron schedule. `None` runs the job once, immediately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Box<Schedule>>,
    /// The scheduled job that started this run, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_of: Option<RunOf>,
    /// The readiness check. Without one, a task is ready when it is running and passes its health checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<Box<Readiness>>,
    /// Host names under which the tasks are reachable from outside the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<Publish>,
    /// Published names with options.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The health check that the node's daemon runs. The container runtime has its own checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Box<HealthCheck>>,
    /// Rolling update settings. `None` uses the defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<Box<Update>>,
    /// The job that this one replaces, task by task, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<JobId>,
    /// Dependencies that must be met before the tasks start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<After>,
    /// Inputs from earlier jobs, and the jobs that the dependencies refer to.
    #[serde(skip_serializing_if = "Pipeline::is_default")]
    pub pipeline: Pipeline,
    /// Priority, named resources and placement rules.
    #[serde(skip_serializing_if = "Sharing::is_default")]
    pub sharing: Sharing,
    /// The performance target, and the ranges of size and count.
    #[serde(skip_serializing_if = "Sizing::is_default")]
    pub sizing: Sizing,
    /// Limits on parallel and failed tasks, keep-alive, and offers.
    #[serde(skip_serializing_if = "Batch::is_default")]
    pub batch: Batch,
    /// The items of which each task gets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Box<Items>>,
    /// Idempotency key of the submit request. Empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The spec as received, if a newer version wrote it with fields that this version does not know.
    #[serde(skip)]
    pub original: Option<Original>,
}

impl Serialize for JobSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.original {
            Some(original) => original.serialize(serializer),
            None => FieldWriter(self).erased().serialize(serializer),
        }
    }
}

/// Writes the fields of a spec that this version understands.
struct FieldWriter<'a>(&'a JobSpec);

impl FieldWriter<'_> {
    /// Not generic, so that the serializers of the spec's many types are compiled once.
    #[inline(never)]
    fn erased(&self) -> &dyn erased_serde::Serialize {
        self
    }
}

impl Serialize for FieldWriter<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        JobSpec::serialize(self.0, serializer)
    }
}

impl<'de> Deserialize<'de> for JobSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_spec(Deserialize::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// Not generic, so that the deserializers of the spec's many types are compiled once instead of in every calling
/// package.
fn read_spec(written: serde_cbor::Value) -> serde_cbor::Result<JobSpec> {
    let (SupportedFields(spec), original) = newer::read_whole(written)?;
    Ok(JobSpec { original, ..spec })
}

/// The fields of a spec that this version understands.
#[derive(Serialize, Deserialize)]
struct SupportedFields(#[serde(deserialize_with = "JobSpec::deserialize")] JobSpec);

/// Decodes constraints. A constraint with an unknown operator matches no node.
fn known_constraints<'de, D>(deserializer: D) -> Result<Vec<Constraint>, D::Error>
where
    D: Deserializer<'de>,
{
    #[derive(Deserialize)]
    struct RawConstraint {
        #[serde(rename = "k")]
        key: String,
        #[serde(rename = "o", deserialize_with = "newer::read")]
        operator: Option<Operator>,
        #[serde(rename = "v")]
        values: Vec<String>,
    }
    let asked = Vec::<RawConstraint>::deserialize(deserializer)?.into_iter();
    let known = asked.map(|asked| Constraint {
        key: asked.key,
        operator: asked.operator.unwrap_or(Operator::In),
        values: asked.operator.map_or_else(Vec::new, |_| asked.values),
    });
    Ok(known.collect())
}

impl JobSpec {
    /// Adds the constraints that the job's features imply. They are stored in the spec instead of being derived by each
    /// node, so that a node of an older version does not accept a task whose features it does not know.
    pub fn imply_constraints(&mut self) {
        for implied in self.implied_constraints() {
            if !self.constraints.contains(&implied) {
                self.constraints.push(implied);
            }
        }
    }

    /// The constraints that the job's features imply.
    pub fn implied_constraints(&self) -> Vec<Constraint> {
        let container = self.container.as_deref();
        let processors = container.map(|container| &container.processors[..]);
        let processors = processors.filter(|processors| !processors.is_empty());
        let has_mount_options = self.containers().any(Container::has_mount_options);
        let has_options = self.containers().any(|it| !it.runtime.options.is_default());
        let has_network_features = container.is_some_and(|it| it.runtime.needs_network_features());
        let is_checked = self.ready.is_some() || self.health.is_some();
        let sharing = &self.sharing;
        let shares =
            sharing.gang || sharing.has_affinity() || self.priority() == Priority::BestEffort;
        let is_dynamic = self.has_dynamic_port() || self.ports().iter().any(|port| port.host == 0);
        let mut variables = self.secrets.iter().map(|secret| &secret.variable);
        let has_sealed_words = variables.any(|name| name.starts_with(crate::secrets::SEALED_WORD));
        let of = |asked: bool, implied: fn() -> Constraint| asked.then(implied);
        let needs = |asked: bool, capability: Capability| asked.then(|| capability.constraint());
        let all = [
            of(container.is_some(), Constraint::runs_containers),
            processors.map(Constraint::has_processor),
            of(self.vm.is_some(), Constraint::runs_vms),
            needs(self.has_folder(), Capability::FILES),
            needs(!self.volumes.is_empty(), Capability::PROCESS_VOLUMES),
            needs(!self.volume_copies.is_empty(), Capability::VOLUME_COPIES),
            needs(!self.services.is_empty(), Capability::SERVICE_NAMES),
            needs(has_options, Capability::ENGINE_OPTIONS),
            needs(self.pids_limit.is_some(), Capability::PROCESS_LIMITS),
            needs(is_checked, Capability::READINESS),
            needs(!self.publish.is_empty(), Capability::ENDPOINTS),
            needs(!self.proxy_protocol.is_empty(), Capability::PROXY_PROTOCOL),
            needs(shares, Capability::SHARING),
            needs(!self.sizing.is_default(), Capability::RESIZING),
            needs(is_dynamic, Capability::DYNAMIC_PORTS),
            needs(!self.group.is_empty(), Capability::TASK_GROUPS),
            needs(self.items.is_some(), Capability::ITEMS),
            needs(has_mount_options, Capability::MOUNT_OPTIONS),
            needs(self.batch.needs_host(), Capability::FRAMEWORKS),
            needs(!self.pipeline.inputs.is_empty(), Capability::INPUTS),
            needs(!self.routes.is_empty(), Capability::ROUTES),
            needs(!self.secrets.is_empty(), Capability::SECRETS),
            needs(has_sealed_words, Capability::SEALED_WORDS),
            needs(has_network_features, Capability::NETWORK_FEATURES),
            needs(
                self.is_one_off() || self.has_check_with_host(),
                Capability::SERVICE_TOOLS,
            ),
            needs(self.sizing.source.is_some(), Capability::TARGET_SOURCES),
            needs(
                self.containers().any(|it| it.options().need_support()),
                Capability::CONTAINER_OPTIONS,
            ),
        ];
        let of_steps = self.containers().skip(1).map(|step| &step.processors[..]);
        let of_steps = of_steps.filter(|processors| !processors.is_empty());
        let all = all.into_iter().flatten();
        let all = all.chain(of_steps.map(Constraint::has_processor));
        let resources = sharing.resources.iter();
        let resources = resources.map(|(name, amount)| items::constraint(name, *amount));
        all.chain(resources).collect()
    }

    /// Whether hosts report the readiness of its tasks. A group is not ready until its main program has started.
    pub const fn has_ready_check(&self) -> bool {
        self.ready.is_some() || !self.group.is_empty()
    }

    /// Whether its task is a one-off container.
    pub fn is_one_off(&self) -> bool {
        self.container.as_deref().is_some_and(Container::is_one_off)
    }

    /// The reservation of the main program, without the steps.
    pub const fn main_need(&self) -> Resources {
        Resources {
            cpu: self.need.cpu.saturating_sub(self.group.reserved.cpu),
            memory: self.need.memory.saturating_sub(self.group.reserved.memory),
            disk: self.need.disk,
        }
    }

    /// The main container, followed by those of the steps.
    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        let steps = self.group.steps.iter().map(|step| &step.container);
        let all = std::iter::once(&self.container).chain(steps);
        all.filter_map(Option::as_deref)
    }

    /// The names of the volumes of a process, and of the mounts that `filter` accepts, each once.
    fn volume_names(&self, filter: fn(&Volume) -> bool) -> impl Iterator<Item = &str> {
        let mounts = self.containers().flat_map(|container| &container.volumes);
        let names = mounts.filter(move |it| filter(it)).map(|it| &*it.source);
        let mut seen = SortedSet::new();
        let own = self.volumes.iter().map(String::as_str);
        names.filter(move |name| seen.insert(*name)).chain(own)
    }

    /// The node ports that are forwarded to each task.
    pub fn ports(&self) -> &[Port] {
        match (&self.container, &self.vm) {
            (Some(container), _) => &container.ports,
            (None, Some(vm)) => &vm.ports,
            (None, None) => &[],
        }
    }

    /// The named volumes whose data must not be lost.
    pub fn kept_volumes(&self) -> impl Iterator<Item = &str> {
        self.volume_names(|volume| volume.is_named() && !volume.disposable)
    }

    /// All named volumes that its tasks use.
    pub fn named_volumes(&self) -> impl Iterator<Item = &str> {
        self.volume_names(Volume::is_named)
    }

    /// Whether the job is pinned to a node by name, or runs on each node. It then uses that node's data.
    pub fn is_pinned(&self) -> bool {
        self.pinned_node().is_some() || self.sharing.each_node
    }

    /// The name of the only node that its constraints allow.
    pub fn pinned_node(&self) -> Option<&str> {
        self.constraints.iter().find_map(|constraint| {
            let is_pin = constraint.key == "name" && constraint.operator != Operator::IsNot;
            match &constraint.values[..] {
                [name] if is_pin => Some(name.as_str()),
                _ => None,
            }
        })
    }

    /// The named volumes that bind the tasks to the node that stores them. A pinned job has none.
    pub fn binding_volumes(&self) -> impl Iterator<Item = &str> {
        let is_pinned = self.is_pinned();
        self.kept_volumes().filter(move |_| !is_pinned)
    }

    /// Whether the job or its image declares a volume without a name.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.container.as_ref().is_some_and(|container| {
            let listed = &container.runtime.options.own_volumes;
            container.resolved.anonymous_volumes || !listed.is_empty()
        })
    }

    /// Whether the node prepares a directory for each task: for input and output files, for the containers of a group,
    /// or for volumes with `scope=task`.
    pub fn has_folder(&self) -> bool {
        let is_shared = self.container.as_ref().is_some_and(|container| {
            !self.group.is_empty() || container.volumes.iter().any(|volume| volume.per_task)
        });
        let has_inputs = self.has_file_items() || !self.pipeline.inputs.is_empty();
        !self.files.is_empty() || !self.collect.is_empty() || is_shared || has_inputs
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_unlimited(value: &u32) -> bool {
    *value == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::container::MIN_MEMORY;

    fn metric(name: &str, port: u16, path: &str) -> Option<Box<Metric>> {
        let (name, path) = (name.to_owned(), path.to_owned());
        Some(Box::new(Metric { name, port, path }))
    }

    fn good() -> JobSpec {
        JobSpec {
            count: 1,
            command: vec!["true".into()],
            need: Resources {
                cpu: DEFAULT_CPU,
                ..Resources::default()
            },
            attempts: 1,
            ..JobSpec::default()
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        assert_eq!(good().check(), Ok(()));
        type Mutation = fn(&mut JobSpec);
        let cases: [(&str, Mutation); 18] = [
            ("max_slowdown", |s| s.max_slowdown = 999),
            ("progress.metric", |s| s.progress = metric("2xx", 80, "")),
            ("progress.port", |s| {
                s.progress = metric("done_total", 0, "")
            }),
            ("progress.path", |s| {
                s.progress = metric("done_total", 80, "a b")
            }),
            ("max_slowdown", |s| s.max_slowdown = MAX_SLOWDOWN + 1),
            ("replace_after", |s| {
                s.replace_after_ms = MAX_REPLACE_AFTER_MS + 1;
            }),
            ("reconcile", |s| {
                (s.partition, s.reconcile) = (Partition::Stop, Reconcile::Original);
            }),
            ("class", |s| s.class = "x".repeat(MAX_CLASS + 1)),
            ("class", |s| s.class = "a\u{1b}[2J".into()),
            ("command", |s| s.command.clear()),
            ("command", |s| s.command = vec!["a\0b".into()]),
            ("command", |s| s.command.push("x".repeat(MAX_SPEC_BYTES))),
            ("count", |s| s.count = 0),
            ("count", |s| s.count = MAX_COUNT + 1),
            ("cpu", |s| s.need.cpu = 0),
            ("memory", |s| s.memory_limit = Some(0)),
            ("pids", |s| s.pids_limit = Some(0)),
            ("env", |s| {
                s.env.insert("a=b".into(), String::new());
            }),
        ];
        for (field, mutate) in cases {
            let mut spec = good();
            mutate(&mut spec);
            assert_eq!(spec.check().unwrap_err().field, field);
        }
    }

    #[test]
    fn a_container_needs_no_command_and_a_node_that_runs_containers() {
        let mut spec = JobSpec {
            command: vec![],
            container: Some(Box::new(Container {
                image: "registry.lan/team/app:1.4".into(),
                ..Container::default()
            })),
            ..good()
        };
        assert_eq!(spec.check(), Ok(()));
        assert_eq!(spec.class_name(), "container:app:1.4");
        spec.imply_constraints();
        spec.imply_constraints();
        assert_eq!(spec.constraints, [Constraint::runs_containers()]);
        spec.command = vec!["/bin/sh".into()];
        spec.name = "x".into();
        assert_eq!(spec.class_name(), "container:app:1.4:sh/x");
        spec.memory_limit = Some(MIN_MEMORY - 1);
        assert_eq!(spec.check().unwrap_err().field, "memory");
        (spec.memory_limit, spec.partition) = (None, Partition::Stop);
        assert_eq!(spec.check().unwrap_err().field, "partition");
        let mut process = good();
        process.imply_constraints();
        assert!(process.constraints.is_empty());
    }

    #[test]
    fn a_spec_of_an_older_version_is_a_process() {
        let old = starling_types::codec::encode(&good());
        assert!(!old.windows(9).any(|bytes| bytes == b"container"));
        let read: JobSpec = starling_types::codec::decode(&old, MAX_SPEC_BYTES).unwrap();
        assert_eq!(read, good());
    }
}
