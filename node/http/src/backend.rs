//! The interface between the HTTP server and the rest of the daemon. Tests run the real server with a fake backend.

pub mod backups;
pub mod certificates;
pub mod contention;
pub mod fleet;
pub mod projects;
mod refs;
pub mod status;
pub mod usage;

use std::time::Duration;

use async_trait::async_trait;
use starling_api::whatif::Snapshot;
use starling_api::{
    AdoptVolume, AllocationsView, Answer, ApiError, ArchiveProgress, Changed, ClassView,
    CopyVolume, Drain, EstimateView, Event, ExecInput, ExecOutput, ExecRequest, ExportVolume,
    FaultRequest, FaultView, FaultsView, Health, ImageStatus, ImbalanceView, ImportVolume,
    JobDetail, JobSummary, LinkView, LogChunk, LogEntry, LogOptions, NodeRef, NodeView,
    OfferAnswered, OfferQuery, Offers, PartitionView, PerformanceView, ProjectList, PromoteVolume,
    RemoveSecret, Renewed, ResidentsView, ResultsView, Retried, SecretStored, SecretView,
    ServiceView, SetProject, SetSecret, Stopped, Submitted, TaskRead, TaskResults, TokenView,
    TraefikView, Triggered, VolumeDetail, VolumeList, VolumeProgress, VolumeView, WhyView,
};
use starling_api::{TrustChange, TrustChanged, TrustView};
use starling_content::{Part, Store};
use starling_spec::{JobSpec, Launch};
use starling_types::NodeId;

use backups::Backups;
use certificates::Certificates;
use fleet::Fleet;
use projects::Projects;
use status::Status;
use usage::Usage;

pub use refs::{JobRef, StopTarget, TaskRef};
pub use starling_api::{Change, ItemStream, choose_node, resolve_node};

/// An operation of [`Backend::change_volume`]. The result is the volume's home afterwards, if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeChange {
    /// Promote a copy.
    Promote(PromoteVolume),
    /// Declare a node's data to be the volume.
    Adopt(AdoptVolume),
    /// Delete the volume even if it has copies.
    ForceRemove,
    /// Forget the volume even if it has copies.
    ForceForget,
    /// Delete only its leftovers.
    RemoveLeftovers,
}

/// A framework's answer to an offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OfferAnswer {
    /// Start the task.
    Launch(Box<Launch>),
    /// Release the capacity, and make no offer from its node for this time.
    Decline(Duration),
}

/// Cluster operations, which any node can serve. Dropping a future or stream must cancel its work.
#[async_trait]
pub trait Backend: Backups + Certificates + Fleet + Projects + Status + Usage + 'static {
    /// Accepts a job that passed [`JobSpec::check`]. Returns when its owners have stored it on disk.
    async fn submit(&self, spec: JobSpec) -> Result<Submitted, ApiError>;

    /// Lists all jobs in the cluster, newest first.
    async fn jobs(&self) -> Result<Answer<JobSummary>, ApiError>;

    /// Returns a job. Its task list is empty unless `tasks` is set.
    async fn job(&self, job: JobRef, tasks: bool) -> Result<JobDetail, ApiError>;

    /// Returns a job with one of its tasks.
    async fn job_of_task(&self, task: TaskRef) -> Result<JobDetail, ApiError>;

    /// Stops a job or a task. Fails with the code `already_over` if it has already finished.
    async fn stop(&self, target: StopTarget) -> Result<Stopped, ApiError>;

    /// Explains a task's placement.
    async fn why(&self, task: TaskRef) -> Result<WhyView, ApiError>;

    /// Streams a task's output, or its last `tail` lines. With `follow`, continues until the task finishes.
    async fn logs(
        &self,
        task: TaskRef,
        tail: Option<u64>,
        follow: bool,
    ) -> Result<ItemStream<LogChunk>, ApiError>;

    /// Streams the output of a job's tasks from all nodes, with an end marker per task. With `follow`, continues across
    /// rescheduling until the tasks finish.
    async fn job_logs(
        &self,
        job: JobRef,
        wanted: LogsOf,
        options: LogOptions,
    ) -> Result<ItemStream<LogEntry>, ApiError>;

    /// Lists the nodes.
    async fn nodes(&self) -> Result<Answer<NodeView>, ApiError>;

    /// Takes a snapshot of the state that determines scheduling.
    async fn snapshot(&self) -> Result<Snapshot, ApiError>;

    /// Lists this node's links to other nodes.
    async fn links(&self) -> Result<Answer<LinkView>, ApiError>;

    /// Runs a command inside a task. Dropping the stream ends the command.
    async fn exec(
        &self,
        task: TaskRef,
        request: ExecRequest,
    ) -> Result<ItemStream<ExecOutput>, ApiError>;

    /// Sends input to an exec session.
    async fn exec_input(&self, session: String, input: ExecInput) -> Result<(), ApiError>;

    /// Restarts, rolls back or scales a job.
    async fn change(&self, job: JobRef, change: Change) -> Result<Changed, ApiError>;

    /// Starts a run of a scheduled job now.
    async fn trigger(&self, job: JobRef) -> Result<Triggered, ApiError>;

    /// Checks whether a job's image name refers to another image by now.
    async fn image_status(&self, job: JobRef) -> Result<ImageStatus, ApiError>;

    /// Lists the workload classes and their estimates.
    async fn classes(&self) -> Result<Answer<ClassView>, ApiError>;

    /// Discards the measurements of a class on all nodes.
    async fn forget_class(&self, class: String) -> Result<(), ApiError>;

    /// Lists the estimated slowdown for each pair of classes, with the measurements of that pair.
    async fn class_pairs(&self) -> Result<Answer<starling_api::PairView>, ApiError>;

    /// Returns the learned measurements for another cluster.
    async fn export_classes(&self) -> Result<starling_api::ClassTable, ApiError>;

    /// Validates the measurements of another cluster, and adds those that this cluster lacks.
    async fn import_classes(
        &self,
        table: starling_api::ClassTable,
    ) -> Result<starling_api::ClassesImported, ApiError>;

    /// Lists the named volumes and their homes.
    async fn volumes(&self) -> Result<Answer<VolumeView>, ApiError>;

    /// Returns the details of a named volume.
    async fn volume(&self, volume: String) -> Result<VolumeDetail, ApiError>;

    /// Exports a volume to this node's content store, where the archive stays while the stream is open.
    async fn export_volume(
        &self,
        volume: String,
        request: ExportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError>;

    /// Creates or replaces a volume from an archive in this node's content store.
    async fn import_volume(
        &self,
        volume: String,
        request: ImportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError>;

    /// Copies a volume to another node and streams the progress.
    async fn copy_volume(
        &self,
        volume: String,
        request: CopyVolume,
    ) -> Result<ItemStream<VolumeProgress>, ApiError>;

    /// Deletes a volume that no task uses.
    async fn remove_volume(&self, volume: String) -> Result<(), ApiError>;

    /// All volumes with their copies, errors and leftovers.
    async fn volume_status(&self) -> Result<VolumeList, ApiError>;

    /// Recovers a volume, or discards data of it.
    async fn change_volume(
        &self,
        volume: String,
        change: VolumeChange,
    ) -> Result<Option<VolumeView>, ApiError>;

    /// Abandons the data of a volume that has no copies.
    async fn forget_volume(&self, volume: String) -> Result<(), ApiError>;

    /// Lists the services that are reachable by name.
    async fn services(&self) -> Result<Answer<ServiceView>, ApiError>;

    /// Lists the projects that have settings or unfinished jobs.
    async fn projects(&self) -> Result<ProjectList, ApiError>;

    /// Changes a project's settings on all nodes. The result lists only that project.
    async fn set_project(&self, change: SetProject) -> Result<ProjectList, ApiError>;

    /// Lists all versions of the secrets.
    async fn secrets(&self) -> Result<Answer<SecretView>, ApiError>;

    /// Stores the value of a secret.
    async fn set_secret(&self, request: SetSecret) -> Result<SecretStored, ApiError>;

    /// Removes a secret, and returns the removed versions.
    async fn remove_secret(&self, request: RemoveSecret) -> Result<Answer<SecretView>, ApiError>;

    /// Lists the holds and the assigned items of each node.
    async fn allocations(&self) -> Result<Answer<AllocationsView>, ApiError>;

    /// Starts or continues to rebalance a service, or all services. Returns those that are not balanced yet.
    async fn rebalance(&self, job: Option<JobRef>) -> Result<Answer<ImbalanceView>, ApiError>;

    /// A job's target, usage and sizing decisions.
    async fn performance(&self, job: JobRef) -> Result<PerformanceView, ApiError>;

    /// Changes a job's sizing settings to those of `spec`, which must not differ otherwise.
    async fn retarget(&self, job: JobRef, spec: JobSpec) -> Result<Changed, ApiError>;

    /// Lets a service's target choose its count again.
    async fn unpin(&self, job: JobRef) -> Result<Changed, ApiError>;

    /// Predicts the size and duration of a job's tasks.
    async fn estimate(&self, spec: JobSpec) -> Result<EstimateView, ApiError>;

    /// Lists network partitions and what each side did.
    async fn partitions(&self) -> Result<Answer<PartitionView>, ApiError>;

    /// Drains or undrains a node. Existing tasks keep running; those that remain after `deadline` are evicted and
    /// rescheduled.
    async fn drain(
        &self,
        node: String,
        on: bool,
        deadline: Option<Duration>,
    ) -> Result<Drain, ApiError>;

    /// Streams the event history, oldest first (unless `new_only`), then new events if `follow` is set. The stream must
    /// be subscribed when the future returns, so that no later event is missed. The server filters by job and kind.
    async fn events(&self, follow: bool, new_only: bool) -> Result<ItemStream<Event>, ApiError>;

    /// Like [`Self::events`], but with the stored events since `since_ms` (milliseconds since 1970).
    async fn events_since(
        &self,
        follow: bool,
        since_ms: u64,
    ) -> Result<ItemStream<Event>, ApiError>;

    /// Explains a task's placement at a past time, in milliseconds since 1970.
    async fn why_at(&self, task: TaskRef, at_ms: u64) -> Result<WhyView, ApiError>;

    /// Injects faults on nodes that allow them: either all of the faults or none.
    async fn make_faults(&self, faults: Vec<FaultRequest>) -> Result<FaultsView, ApiError>;

    /// Lists pending and active faults.
    async fn faults(&self) -> Result<Answer<FaultView>, ApiError>;

    /// Ends all faults and returns them.
    async fn end_faults(&self) -> Result<Answer<FaultView>, ApiError>;

    /// Returns the ingress routes as a Traefik dynamic configuration.
    async fn traefik(&self) -> Result<TraefikView, ApiError>;

    /// Lists the tasks on each node with their measured usage.
    async fn residents(&self) -> Result<Answer<ResidentsView>, ApiError>;

    /// Removes a node from the cluster and stops its daemon.
    async fn leave(&self, node: String) -> Result<NodeRef, ApiError>;

    /// Removes a node that is unreachable and will not return. Without `force`, a node that has a volume is refused.
    async fn remove_node(&self, node: String, force: bool) -> Result<NodeRef, ApiError>;

    /// Starts a stopped or finished job again.
    async fn start(&self, job: JobRef) -> Result<Changed, ApiError>;

    /// Runs the failed tasks of a job again.
    async fn retry(&self, job: JobRef) -> Result<Retried, ApiError>;

    /// Scales a job, and stops the tasks with the indexes in `remove`.
    async fn scale_pool(
        &self,
        job: JobRef,
        count: u32,
        remove: Vec<u32>,
    ) -> Result<Changed, ApiError>;

    /// Restarts the `keep_alive` period of a job.
    async fn renew(&self, job: JobRef) -> Result<Renewed, ApiError>;

    /// Waits until a job has an offer, a watched task has finished, or the job is not active. The server requests a wait
    /// of at most a second, and repeats the call.
    async fn offers(&self, job: JobRef, query: OfferQuery) -> Result<Offers, ApiError>;

    /// Answers the offer for a task. With `epoch`, a later offer is not affected.
    async fn answer_offer(
        &self,
        task: TaskRef,
        epoch: Option<u64>,
        answer: OfferAnswer,
    ) -> Result<OfferAnswered, ApiError>;

    /// Restarts one task of a service.
    async fn restart_task(&self, task: TaskRef) -> Result<Changed, ApiError>;

    /// Deletes the record of a finished job.
    async fn remove_job(&self, job: JobRef) -> Result<JobSummary, ApiError>;

    /// Downloads a task's output files to this node. Returns within seconds, even if the download is incomplete.
    async fn results(&self, task: TaskRef) -> Result<ResultsView, ApiError>;

    /// Locates the output files of a job's tasks, or only those of the task `index`.
    async fn job_results(
        &self,
        job: JobRef,
        index: Option<u32>,
    ) -> Result<Vec<TaskResults>, ApiError>;

    /// Reads and verifies a part of a content on another node, preferably `node`, without storing it.
    async fn read_part(&self, node: NodeId, part: Part) -> Result<Vec<u8>, ApiError>;

    /// Returns this node's content store.
    fn store(&self) -> &Store;

    /// Returns the join token.
    async fn token(&self) -> Result<TokenView, ApiError>;

    /// Returns the members with their roles, and the join tokens.
    async fn trust(&self) -> Result<TrustView, ApiError>;

    /// Changes the membership, as this node or with the recovery key.
    async fn change_trust(
        &self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> Result<TrustChanged, ApiError>;

    /// Joins the cluster that issued `token`.
    async fn join(&self, token: String) -> Result<(), ApiError>;

    /// Returns the daemon's health.
    async fn health(&self) -> Result<Health, ApiError>;

    /// Returns this node's metrics in the Prometheus text format.
    async fn metrics(&self) -> Result<String, ApiError>;

    /// Returns the metrics of another node.
    async fn metrics_of(&self, node: String) -> Result<String, ApiError>;
}

/// Selects the output of a job's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogsOf {
    /// The tasks to read and their resume positions; empty selects all.
    pub tasks: Vec<TaskRead>,
    /// Only this many lines from the end of each task's output.
    pub tail: Option<u64>,
    /// Keep streaming until the tasks finish.
    pub follow: bool,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
