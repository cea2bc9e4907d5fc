//! [`Backend`] as a trait object: the handlers that utoipa collects cannot be generic.

use std::time::Duration;

use futures::future::BoxFuture;
use starling_api::whatif::Snapshot;
use starling_api::{
    AllocationsView, Answer, ApiError, ArchiveProgress, Change, Changed, ClassView, CopyVolume,
    Drain, EstimateView, Event, ExecInput, ExecOutput, ExecRequest, ExportVolume, FaultRequest,
    FaultView, FaultsView, Health, ImageStatus, ImbalanceView, ImportVolume, ItemStream, JobDetail,
    JobSummary, LinkView, LogChunk, LogEntry, LogOptions, NodeRef, NodeView, OfferAnswered,
    OfferQuery, Offers, PartitionView, PerformanceView, ProjectList, Renewed, ResidentsView,
    ResultsView, Retried, ServiceView, SetProject, Stopped, Submitted, TaskResults, TokenView,
    TraefikView, Triggered, VolumeDetail, VolumeList, VolumeProgress, VolumeView, WhyView,
};
use starling_api::{TrustChange, TrustChanged, TrustView};
use starling_content::{Part, Store};
use starling_spec::JobSpec;
use starling_types::NodeId;

use crate::backend::backups::Backups;
use crate::backend::certificates::Certificates;
use crate::backend::problems::Problems;
use crate::backend::projects::Projects;
use crate::backend::usage::Usage;
use crate::backend::{Backend, JobRef, LogsOf, OfferAnswer, StopTarget, TaskRef, VolumeChange};

type Reply<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// Declares `ErasedBackend` and implements it for every [`Backend`]. Each entry is an asynchronous
/// method of `Backend`, written without `&self` and with the success type of its result.
macro_rules! erased_backend {
    ($(fn $method:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {
        /// Each method forwards to the [`Backend`] method of the same name and boxes its future.
        pub(crate) trait ErasedBackend: Send + Sync {
            fn store(&self) -> &Store;
            fn declarations(&self) -> Option<&dyn Projects>;
            fn problems(&self) -> Option<&dyn Problems>;
            fn usage_history(&self) -> Option<&dyn Usage>;
            fn fleet(&self) -> Option<&dyn crate::backend::fleet::Fleet>;
            fn cluster_backups(&self) -> Option<&dyn Backups>;
            fn dns_certificates(&self) -> Option<&dyn Certificates>;
            $(fn $method(&self, $($argument: $type),*) -> Reply<'_, $output>;)*
        }

        impl<B: Backend> ErasedBackend for B {
            fn store(&self) -> &Store {
                Backend::store(self)
            }

            fn declarations(&self) -> Option<&dyn Projects> {
                Backend::declarations(self)
            }

            fn fleet(&self) -> Option<&dyn crate::backend::fleet::Fleet> {
                Backend::fleet(self)
            }

            fn cluster_backups(&self) -> Option<&dyn Backups> {
                Backend::cluster_backups(self)
            }

            fn dns_certificates(&self) -> Option<&dyn Certificates> {
                Backend::dns_certificates(self)
            }

            fn usage_history(&self) -> Option<&dyn Usage> {
                Backend::usage_history(self)
            }

            fn problems(&self) -> Option<&dyn Problems> {
                Backend::problems(self)
            }

            $(fn $method(&self, $($argument: $type),*) -> Reply<'_, $output> {
                Box::pin(Backend::$method(self, $($argument),*))
            })*
        }
    };
}

erased_backend! {
    fn submit(spec: JobSpec) -> Submitted;
    fn jobs() -> Answer<JobSummary>;
    fn job(job: JobRef, tasks: bool) -> JobDetail;
    fn job_of_task(task: TaskRef) -> JobDetail;
    fn stop(target: StopTarget) -> Stopped;
    fn change(job: JobRef, change: Change) -> Changed;
    fn performance(job: JobRef) -> PerformanceView;
    fn retarget(job: JobRef, spec: JobSpec) -> Changed;
    fn unpin(job: JobRef) -> Changed;
    fn estimate(spec: JobSpec) -> EstimateView;
    fn trigger(job: JobRef) -> Triggered;
    fn image_status(job: JobRef) -> ImageStatus;
    fn exec(task: TaskRef, request: ExecRequest) -> ItemStream<ExecOutput>;
    fn exec_input(session: String, input: ExecInput) -> ();
    fn why(task: TaskRef) -> WhyView;
    fn logs(task: TaskRef, tail: Option<u64>, follow: bool) -> ItemStream<LogChunk>;
    fn job_logs_with(job: JobRef, wanted: LogsOf, options: LogOptions) -> ItemStream<LogEntry>;
    fn nodes() -> Answer<NodeView>;
    fn snapshot() -> Snapshot;
    fn links() -> Answer<LinkView>;
    fn classes() -> Answer<ClassView>;
    fn forget_class(class: String) -> ();
    fn volumes() -> Answer<VolumeView>;
    fn export_volume(volume: String, request: ExportVolume) -> ItemStream<ArchiveProgress>;
    fn import_volume(volume: String, request: ImportVolume) -> ItemStream<ArchiveProgress>;
    fn volume(volume: String) -> VolumeDetail;
    fn copy_volume(volume: String, request: CopyVolume) -> ItemStream<VolumeProgress>;
    fn remove_volume(volume: String) -> ();
    fn services() -> Answer<ServiceView>;
    fn forget_volume(volume: String) -> ();
    fn volume_status() -> VolumeList;
    fn change_volume(volume: String, change: VolumeChange) -> Option<VolumeView>;
    fn secrets() -> Answer<starling_api::SecretView>;
    fn set_secret(request: starling_api::SetSecret) -> starling_api::SecretStored;
    fn remove_secret(request: starling_api::RemoveSecret) -> Answer<starling_api::SecretView>;
    fn projects() -> ProjectList;
    fn set_project(change: SetProject) -> ProjectList;
    fn allocations() -> Answer<AllocationsView>;
    fn rebalance(job: Option<JobRef>) -> Answer<ImbalanceView>;
    fn class_pairs() -> Answer<starling_api::PairView>;
    fn export_classes() -> starling_api::ClassTable;
    fn import_classes(table: starling_api::ClassTable) -> starling_api::ClassesImported;
    fn partitions() -> Answer<PartitionView>;
    fn drain(node: String, on: bool, deadline: Option<Duration>) -> Drain;
    fn events(follow: bool, new_only: bool) -> ItemStream<Event>;
    fn events_since(follow: bool, since_ms: u64) -> ItemStream<Event>;
    fn why_at(task: TaskRef, at_ms: u64) -> WhyView;
    fn traefik() -> TraefikView;
    fn residents() -> Answer<ResidentsView>;
    fn leave(node: String) -> NodeRef;
    fn remove_node(node: String, force: bool) -> NodeRef;
    fn start(job: JobRef) -> Changed;
    fn retry(job: JobRef) -> Retried;
    fn scale_pool(job: JobRef, count: u32, remove: Vec<u32>) -> Changed;
    fn renew(job: JobRef) -> Renewed;
    fn offers(job: JobRef, query: OfferQuery) -> Offers;
    fn answer_offer(task: TaskRef, epoch: Option<u64>, answer: OfferAnswer) -> OfferAnswered;
    fn restart_task(task: TaskRef) -> Changed;
    fn results(task: TaskRef) -> ResultsView;
    fn job_results(job: JobRef, index: Option<u32>) -> Vec<TaskResults>;
    fn read_part(node: NodeId, part: Part) -> Vec<u8>;
    fn token() -> TokenView;
    fn trust() -> TrustView;
    fn change_trust(change: TrustChange, recovery_key: Option<String>) -> TrustChanged;
    fn join(token: String) -> ();
    fn health() -> Health;
    fn make_faults(faults: Vec<FaultRequest>) -> FaultsView;
    fn faults() -> Answer<FaultView>;
    fn end_faults() -> Answer<FaultView>;
    fn metrics() -> String;
    fn metrics_of(node: String) -> String;
}
