//! The interface between the HTTP server and the rest of the daemon. Tests run the real server with a fake backend.

#[doc(hidden)]
pub mod backups;
#[doc(hidden)]
pub mod certificates;
#[doc(hidden)]
pub mod contention;
#[doc(hidden)]
pub mod fleet;
#[doc(hidden)]
pub mod problems;
#[doc(hidden)]
pub mod projects;
mod refs;
#[doc(hidden)]
pub mod usage;

use std::future::Future;
use std::time::Duration;

use futures::StreamExt as _;
use starling_api::whatif::Snapshot;
use starling_api::{
    AdoptVolume, AllocationsView, Answer, ApiError, ArchiveProgress, Changed, ClassView,
    CopyVolume, Drain, EstimateView, Event, ExecInput, ExecOutput, ExecRequest, ExportVolume,
    FaultRequest, FaultView, FaultsView, Health, ImageStatus, ImbalanceView, ImportVolume,
    InterferenceView, JobDetail, JobSummary, LinkView, LogChunk, LogEntry, LogOptions, NodeRef,
    NodeView, OfferAnswered, OfferQuery, Offers, PartitionView, PerformanceView, ProjectList,
    PromoteVolume, RemoveSecret, Renewed, ResidentsView, ResultsView, Retried, SecretStored,
    SecretView, ServiceView, SetProject, SetSecret, Stopped, Submitted, TaskLog, TaskRead,
    TaskResults, TokenView, TraefikView, Triggered, VolumeDetail, VolumeList, VolumeProgress,
    VolumeView, WhyView, codes,
};
use starling_api::{TrustChange, TrustChanged, TrustView};
use starling_content::{Part, Store};
use starling_spec::{JobSpec, Launch};
use starling_types::NodeId;

pub use refs::{JobRef, StopTarget, TaskRef};
pub use starling_api::{Change, ItemStream, choose_node, resolve_node};

/// An operation of [`Backend::change_volume`]. The result is the volume's home afterwards, if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
pub enum OfferAnswer {
    /// Start the task.
    Launch(Box<Launch>),
    /// Release the capacity, and make no offer from its node for this time.
    Decline(Duration),
}

/// Cluster operations, which any node can serve. Implementations may write the methods as `async fn`. Dropping a future
/// or stream must cancel its work.
pub trait Backend: Send + Sync + 'static {
    /// Accepts a job that passed [`JobSpec::check`]. Returns when its owners have stored it on disk.
    fn submit(&self, spec: JobSpec) -> impl Future<Output = Result<Submitted, ApiError>> + Send;

    /// Lists all jobs in the cluster, newest first.
    fn jobs(&self) -> impl Future<Output = Result<Answer<JobSummary>, ApiError>> + Send;

    /// Returns a job. Its task list is empty unless `tasks` is set.
    fn job(
        &self,
        job: JobRef,
        tasks: bool,
    ) -> impl Future<Output = Result<JobDetail, ApiError>> + Send;

    /// Returns a job with one of its tasks.
    fn job_of_task(
        &self,
        task: TaskRef,
    ) -> impl Future<Output = Result<JobDetail, ApiError>> + Send {
        async move {
            let mut job = self.job(task.job, true).await?;
            job.tasks.retain(|known| known.index == task.index);
            Ok(job)
        }
    }

    /// Stops a job or a task. Fails with the code `already_over` if it has already finished.
    fn stop(&self, target: StopTarget) -> impl Future<Output = Result<Stopped, ApiError>> + Send;

    /// Explains a task's placement.
    fn why(&self, task: TaskRef) -> impl Future<Output = Result<WhyView, ApiError>> + Send;

    /// Streams a task's output, or its last `tail` lines. With `follow`, continues until the task finishes.
    fn logs(
        &self,
        task: TaskRef,
        tail: Option<u64>,
        follow: bool,
    ) -> impl Future<Output = Result<ItemStream<LogChunk>, ApiError>> + Send;

    /// Streams the output of a job's tasks from all nodes, with an end marker per task. With `follow`, continues across
    /// rescheduling until the tasks finish.
    fn job_logs(
        &self,
        job: JobRef,
        wanted: LogsOf,
    ) -> impl Future<Output = Result<ItemStream<TaskLog>, ApiError>> + Send;

    /// Like [`Self::job_logs`], with times or for the previous attempt.
    fn job_logs_with(
        &self,
        job: JobRef,
        wanted: LogsOf,
        options: LogOptions,
    ) -> impl Future<Output = Result<ItemStream<LogEntry>, ApiError>> + Send {
        async move {
            if options.previous {
                return Err(ApiError::not_found(
                    "previous attempt of job",
                    &job.to_string(),
                ));
            }
            let logs = self.job_logs(job, wanted).await?;
            Ok(Box::pin(logs.map(|log| log.map(LogEntry::from))) as ItemStream<LogEntry>)
        }
    }

    /// Lists the nodes.
    fn nodes(&self) -> impl Future<Output = Result<Answer<NodeView>, ApiError>> + Send;

    /// Takes a snapshot of the state that determines scheduling.
    #[doc(hidden)]
    fn snapshot(&self) -> impl Future<Output = Result<Snapshot, ApiError>> + Send {
        let text = "this backend cannot take snapshots";
        std::future::ready(Err(ApiError::new(codes::UNAVAILABLE, text)))
    }

    /// Lists this node's links to other nodes.
    fn links(&self) -> impl Future<Output = Result<Answer<LinkView>, ApiError>> + Send {
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// Runs a command inside a task. Dropping the stream ends the command.
    fn exec(
        &self,
        task: TaskRef,
        request: ExecRequest,
    ) -> impl Future<Output = Result<ItemStream<ExecOutput>, ApiError>> + Send {
        let _ = request;
        std::future::ready(Err(ApiError::not_found("task", &task.to_string())))
    }

    /// Sends input to an exec session.
    fn exec_input(
        &self,
        session: String,
        input: ExecInput,
    ) -> impl Future<Output = Result<(), ApiError>> + Send {
        let _ = input;
        std::future::ready(Err(ApiError::not_found("session", &session)))
    }

    /// Restarts, rolls back or scales a job.
    fn change(
        &self,
        job: JobRef,
        change: Change,
    ) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        let _ = change;
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Starts a run of a scheduled job now.
    fn trigger(&self, job: JobRef) -> impl Future<Output = Result<Triggered, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Checks whether a job's image name refers to another image by now.
    fn image_status(
        &self,
        job: JobRef,
    ) -> impl Future<Output = Result<ImageStatus, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Lists the workload classes and their estimates.
    fn classes(&self) -> impl Future<Output = Result<Answer<ClassView>, ApiError>> + Send;

    /// Discards the measurements of a class on all nodes.
    fn forget_class(&self, class: String) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// Lists the estimated slowdown for each pair of classes, with the measurements of that pair.
    fn class_pairs(
        &self,
    ) -> impl Future<Output = Result<Answer<starling_api::PairView>, ApiError>> + Send {
        async {
            let Answer { items, silent } = self.interference().await?;
            let items = items.into_iter().map(Into::into).collect();
            Ok(Answer { items, silent })
        }
    }

    /// Returns the learned measurements for another cluster.
    fn export_classes(
        &self,
    ) -> impl Future<Output = Result<starling_api::ClassTable, ApiError>> + Send {
        std::future::ready(Ok(starling_api::ClassTable::new(Vec::new())))
    }

    /// Validates the measurements of another cluster, and adds those that this cluster lacks.
    fn import_classes(
        &self,
        _table: starling_api::ClassTable,
    ) -> impl Future<Output = Result<starling_api::ClassesImported, ApiError>> + Send {
        std::future::ready(Err(ApiError::internal(
            "this backend cannot import classes",
        )))
    }

    /// Lists the named volumes and their homes.
    fn volumes(&self) -> impl Future<Output = Result<Answer<VolumeView>, ApiError>> + Send;

    /// Returns the details of a named volume.
    fn volume(
        &self,
        volume: String,
    ) -> impl Future<Output = Result<VolumeDetail, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// Exports a volume to this node's content store, where the archive stays while the stream is open.
    fn export_volume(
        &self,
        volume: String,
        request: ExportVolume,
    ) -> impl Future<Output = Result<ItemStream<ArchiveProgress>, ApiError>> + Send {
        let _ = request;
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// Creates or replaces a volume from an archive in this node's content store.
    fn import_volume(
        &self,
        volume: String,
        request: ImportVolume,
    ) -> impl Future<Output = Result<ItemStream<ArchiveProgress>, ApiError>> + Send {
        let _ = request;
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// Copies a volume to another node and streams the progress.
    fn copy_volume(
        &self,
        volume: String,
        request: CopyVolume,
    ) -> impl Future<Output = Result<ItemStream<VolumeProgress>, ApiError>> + Send {
        let _ = request;
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// Deletes a volume that no task uses.
    fn remove_volume(&self, volume: String) -> impl Future<Output = Result<(), ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// All volumes with their copies, errors and leftovers.
    fn volume_status(&self) -> impl Future<Output = Result<VolumeList, ApiError>> + Send {
        std::future::ready(Ok(VolumeList::default()))
    }

    /// Recovers a volume, or discards data of it.
    fn change_volume(
        &self,
        volume: String,
        change: VolumeChange,
    ) -> impl Future<Output = Result<Option<VolumeView>, ApiError>> + Send {
        let _ = change;
        std::future::ready(Err(ApiError::not_found("volume", &volume)))
    }

    /// Abandons the data of a volume that has no copies.
    fn forget_volume(&self, volume: String) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// Lists the services that are reachable by name.
    fn services(&self) -> impl Future<Output = Result<Answer<ServiceView>, ApiError>> + Send;

    /// Lists the projects that have settings or unfinished jobs.
    fn projects(&self) -> impl Future<Output = Result<ProjectList, ApiError>> + Send {
        std::future::ready(Ok(ProjectList::default()))
    }

    /// Changes a project's settings on all nodes. The result lists only that project.
    fn set_project(
        &self,
        change: SetProject,
    ) -> impl Future<Output = Result<ProjectList, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("project", &change.name)))
    }

    /// Lists all versions of the secrets.
    fn secrets(&self) -> impl Future<Output = Result<Answer<SecretView>, ApiError>> + Send {
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// Stores the value of a secret.
    fn set_secret(
        &self,
        request: SetSecret,
    ) -> impl Future<Output = Result<SecretStored, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("project", &request.project)))
    }

    /// Removes a secret, and returns the removed versions.
    fn remove_secret(
        &self,
        request: RemoveSecret,
    ) -> impl Future<Output = Result<Answer<SecretView>, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("secret", &request.name)))
    }

    /// Lists the holds and the assigned items of each node.
    fn allocations(
        &self,
    ) -> impl Future<Output = Result<Answer<AllocationsView>, ApiError>> + Send {
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// Starts or continues to rebalance a service, or all services. Returns those that are not balanced yet.
    fn rebalance(
        &self,
        job: Option<JobRef>,
    ) -> impl Future<Output = Result<Answer<ImbalanceView>, ApiError>> + Send {
        drop(job);
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// A job's target, usage and sizing decisions.
    fn performance(
        &self,
        job: JobRef,
    ) -> impl Future<Output = Result<PerformanceView, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Changes a job's sizing settings to those of `spec`, which must not differ otherwise.
    fn retarget(
        &self,
        job: JobRef,
        spec: JobSpec,
    ) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        drop(spec);
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Lets a service's target choose its count again.
    fn unpin(&self, job: JobRef) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Predicts the size and duration of a job's tasks.
    fn estimate(
        &self,
        spec: JobSpec,
    ) -> impl Future<Output = Result<EstimateView, ApiError>> + Send {
        drop(spec);
        std::future::ready(Ok(EstimateView::default()))
    }

    /// Lists the estimated slowdown for each pair of classes.
    fn interference(
        &self,
    ) -> impl Future<Output = Result<Answer<InterferenceView>, ApiError>> + Send;

    /// Lists network partitions and what each side did.
    fn partitions(&self) -> impl Future<Output = Result<Answer<PartitionView>, ApiError>> + Send;

    /// Drains or undrains a node. Existing tasks keep running; those that remain after `deadline` are evicted and
    /// rescheduled.
    fn drain(
        &self,
        node: String,
        on: bool,
        deadline: Option<Duration>,
    ) -> impl Future<Output = Result<Drain, ApiError>> + Send;

    /// Streams the event history, oldest first (unless `new_only`), then new events if `follow` is set. The stream must
    /// be subscribed when the future returns, so that no later event is missed. The server filters by job and kind.
    fn events(
        &self,
        follow: bool,
        new_only: bool,
    ) -> impl Future<Output = Result<ItemStream<Event>, ApiError>> + Send;

    /// Like [`Self::events`], but with the stored events since `since_ms` (milliseconds since 1970).
    fn events_since(
        &self,
        follow: bool,
        since_ms: u64,
    ) -> impl Future<Output = Result<ItemStream<Event>, ApiError>> + Send {
        async move {
            let events = self.events(follow, false).await?;
            let is_wanted = move |event: &Result<Event, ApiError>| {
                let wanted = event.as_ref().map_or(true, |event| event.at_ms >= since_ms);
                std::future::ready(wanted)
            };
            Ok(Box::pin(events.filter(is_wanted)) as ItemStream<Event>)
        }
    }

    /// Explains a task's placement at a past time, in milliseconds since 1970.
    fn why_at(
        &self,
        task: TaskRef,
        at_ms: u64,
    ) -> impl Future<Output = Result<WhyView, ApiError>> + Send {
        let _ = at_ms;
        std::future::ready(Err(ApiError::not_found(
            "history of task",
            &task.to_string(),
        )))
    }

    /// Injects faults on nodes that allow them: either all of the faults or none.
    fn make_faults(
        &self,
        faults: Vec<FaultRequest>,
    ) -> impl Future<Output = Result<FaultsView, ApiError>> + Send {
        let _ = faults;
        let text = "this daemon does not support fault injection";
        std::future::ready(Err(ApiError::new(codes::IMPOSSIBLE, text)))
    }

    /// Lists pending and active faults.
    fn faults(&self) -> impl Future<Output = Result<Answer<FaultView>, ApiError>> + Send {
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// Ends all faults and returns them.
    fn end_faults(&self) -> impl Future<Output = Result<Answer<FaultView>, ApiError>> + Send {
        self.faults()
    }

    /// Returns the ingress routes as a Traefik dynamic configuration.
    fn traefik(&self) -> impl Future<Output = Result<TraefikView, ApiError>> + Send {
        std::future::ready(Ok(TraefikView::default()))
    }

    /// Lists the tasks on each node with their measured usage.
    fn residents(&self) -> impl Future<Output = Result<Answer<ResidentsView>, ApiError>> + Send {
        std::future::ready(Ok(Answer::complete(Vec::new())))
    }

    /// Removes a node from the cluster and stops its daemon.
    fn leave(&self, node: String) -> impl Future<Output = Result<NodeRef, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("node", &node)))
    }

    /// Removes a node that is unreachable and will not return. Without `force`, a node that has a volume is refused.
    fn remove_node(
        &self,
        node: String,
        _force: bool,
    ) -> impl Future<Output = Result<NodeRef, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("node", &node)))
    }

    /// Starts a stopped or finished job again.
    fn start(&self, job: JobRef) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Runs the failed tasks of a job again.
    fn retry(&self, job: JobRef) -> impl Future<Output = Result<Retried, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Scales a job, and stops the tasks with the indexes in `remove`.
    fn scale_pool(
        &self,
        job: JobRef,
        count: u32,
        remove: Vec<u32>,
    ) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        let _ = (count, remove);
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Restarts the `keep_alive` period of a job.
    fn renew(&self, job: JobRef) -> impl Future<Output = Result<Renewed, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Waits until a job has an offer, a watched task has finished, or the job is not active. The server requests a wait
    /// of at most a second, and repeats the call.
    fn offers(
        &self,
        job: JobRef,
        query: OfferQuery,
    ) -> impl Future<Output = Result<Offers, ApiError>> + Send {
        let _ = query;
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Answers the offer for a task. With `epoch`, a later offer is not affected.
    fn answer_offer(
        &self,
        task: TaskRef,
        epoch: Option<u64>,
        answer: OfferAnswer,
    ) -> impl Future<Output = Result<OfferAnswered, ApiError>> + Send {
        let _ = (epoch, answer);
        std::future::ready(Err(ApiError::not_found("task", &task.to_string())))
    }

    /// Restarts one task of a service.
    fn restart_task(
        &self,
        task: TaskRef,
    ) -> impl Future<Output = Result<Changed, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("job", &task.job.to_string())))
    }

    /// Downloads a task's output files to this node. Returns within seconds, even if the download is incomplete.
    fn results(&self, task: TaskRef) -> impl Future<Output = Result<ResultsView, ApiError>> + Send;

    /// Locates the output files of a job's tasks, or only those of the task `index`.
    fn job_results(
        &self,
        job: JobRef,
        index: Option<u32>,
    ) -> impl Future<Output = Result<Vec<TaskResults>, ApiError>> + Send {
        let _ = index;
        std::future::ready(Err(ApiError::not_found("job", &job.to_string())))
    }

    /// Reads and verifies a part of a content on another node, preferably `node`, without storing it.
    fn read_part(
        &self,
        node: NodeId,
        part: Part,
    ) -> impl Future<Output = Result<Vec<u8>, ApiError>> + Send {
        let _ = part;
        std::future::ready(Err(ApiError::not_found("node", &node.to_string())))
    }

    /// Returns this node's content store.
    fn store(&self) -> &Store;

    /// `None` if the backend updates neither images nor nodes.
    #[doc(hidden)]
    fn fleet(&self) -> Option<&dyn fleet::Fleet> {
        None
    }

    /// `None` if the backend stores no declarations.
    #[doc(hidden)]
    fn declarations(&self) -> Option<&dyn projects::Projects> {
        None
    }

    /// `None` if the backend has only the problems that its lists show.
    #[doc(hidden)]
    fn problems(&self) -> Option<&dyn problems::Problems> {
        None
    }

    /// `None` if the backend keeps no usage history.
    #[doc(hidden)]
    fn usage_history(&self) -> Option<&dyn usage::Usage> {
        None
    }

    /// `None` if the backend makes no backups.
    #[doc(hidden)]
    fn cluster_backups(&self) -> Option<&dyn backups::Backups> {
        None
    }

    /// `None` if the backend orders no certificates.
    #[doc(hidden)]
    fn dns_certificates(&self) -> Option<&dyn certificates::Certificates> {
        None
    }

    /// Returns the join token.
    fn token(&self) -> impl Future<Output = Result<TokenView, ApiError>> + Send;

    /// Returns the members with their roles, and the join tokens.
    fn trust(&self) -> impl Future<Output = Result<TrustView, ApiError>> + Send {
        std::future::ready(Ok(TrustView::default()))
    }

    /// Changes the membership, as this node or with the recovery key.
    fn change_trust(
        &self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> impl Future<Output = Result<TrustChanged, ApiError>> + Send {
        drop((change, recovery_key));
        std::future::ready(Err(ApiError::internal("this daemon has no membership log")))
    }

    /// Joins the cluster that issued `token`.
    fn join(&self, token: String) -> impl Future<Output = Result<(), ApiError>> + Send {
        drop(token);
        std::future::ready(Err(ApiError::internal(
            "this daemon cannot join another cluster",
        )))
    }

    /// Returns the daemon's health.
    fn health(&self) -> impl Future<Output = Result<Health, ApiError>> + Send;

    /// Returns this node's metrics in the Prometheus text format.
    fn metrics(&self) -> impl Future<Output = Result<String, ApiError>> + Send;

    /// Returns the metrics of another node.
    fn metrics_of(&self, node: String) -> impl Future<Output = Result<String, ApiError>> + Send {
        std::future::ready(Err(ApiError::not_found("node", &node)))
    }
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
