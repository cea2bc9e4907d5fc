//! The JSON types of Starling's HTTP API and a thin client for it, shared by the daemon, the
//! command line and the testnet, so that a field has one name, one unit and one description.
//!
//! Requests reject unknown fields and responses ignore them, so an older client works with a newer daemon. Times are in
//! milliseconds since 1970 (`_at_ms`), sizes in bytes and CPU in millicores.

mod address;
pub mod authority;
mod backup;
mod batch;
mod binary;
mod certificate;
mod class;
mod class_table;
mod client;
mod connect;
mod content;
mod credential;
mod declared;
mod deploy;
mod engine;
mod error;
mod event;
mod exec;
mod fault;
pub mod fleet;
mod health;
mod image;
mod job;
mod link;
mod log;
mod lookup;
mod members;
mod node;
mod partition;
mod performance;
mod policy;
pub mod quantity;
mod reload;
mod request;
mod resident;
mod run;
mod secrets;
mod service;
pub mod sessions;
mod sharing;
mod sse;
mod status;
mod stream;
pub mod text;
pub mod tls;
mod traefik;
mod update;
pub mod usage;
mod users;
mod volume;
mod volume_archive;
mod volume_status;
pub mod whatif;
mod why;

pub use address::AddressView;
pub use backup::*;
pub use batch::*;
pub use certificate::{AddCertificate, CertificateView, RemoveCertificate};
pub use class::{
    CellView, ClassView, ForgetClass, InterferenceView, NeighbourView, ObserverView, PairView,
};
pub use class_table::{ClassTable, ClassesImported, TableCell, TableClass};
pub use client::{Client, EventQuery, JobLogQuery, LogQuery};
pub use connect::{ClientError, SOCKET_FILE, SYSTEM_DATA_DIR, Target, socket_path};
pub use content::{ContentRef, ContentState, ResultsView, TaskResults};
pub use credential::{Credential, CredentialError, MAX_API_NODES};
pub use declared::*;
pub use deploy::*;
pub use engine::{DeviceRequest, NetworkRequest, RuntimeRequest};
pub use error::{ApiError, Detail, clipped, codes};
pub use event::{Event, EventKind};
pub use exec::{CopyRequest, ExecInput, ExecOutput, ExecRequest, TerminalSize};
pub use fault::{CHAOS_LABEL, Fault, FaultRequest, FaultView, FaultsRequest, FaultsView};
pub use health::*;
pub use image::{ImageIdView, ImageStatus};
pub use job::{
    HealthState, JobDetail, JobState, JobSummary, ProgressView, ScheduleView, SlowdownView,
    Stopped, Submitted, TaskState, TaskView,
};
pub use link::{LinkRoute, LinkView};
pub use log::*;
pub use lookup::{ambiguous, choose_node, resolve_node};
pub use members::*;
pub use node::*;
pub use partition::*;
pub use performance::{
    DecisionView, EstimateView, NeedView, PerformanceView, RequestsView, SampleView, SizeView,
    StallView, TargetKind, TargetState, TargetView, TaskUsageView,
};
pub use policy::{
    JobPriority, OverlapPolicy, PartitionPolicy, PullPolicy, ReconcilePolicy, RestartPolicy,
};
pub use quantity::Quantity;
pub use reload::RELOAD_FILE;
pub use request::On;
pub use request::{
    BasicAuthRequest, FileEntry, FileRequest, ForwardAuthRequest, HealthRequest, InlineFile,
    ItemSource, JobRequest, MetricRequest, PathMatch, Reservation, RouteProtocol, RouteRequest,
    RunsOn, StepRequest, TargetRequest, TaskCount, VmRequest,
};
pub use resident::{PageView, ResidentView, ResidentsView, TargetsView};
pub use run::{LastRun, RunOfView, RunResult, Triggered};
pub use secrets::{
    RemoveSecret, RestoredSecrets, SecretBackup, SecretStored, SecretView, SetSecret,
};
pub use service::{EndpointView, ServiceView};
pub use sharing::{
    AllocationsView, HoldView, ImbalanceView, ItemView, NO_LIMIT, ProjectList, ProjectView,
    RebalanceRequest, SetProject,
};
pub use sse::Streamed;
pub use status::*;
pub use stream::ItemStream;
pub use traefik::{
    TraefikHttp, TraefikRouter, TraefikServer, TraefikServers, TraefikService, TraefikView,
};
pub use update::*;
pub use users::*;
pub use volume::{
    CopyVolume, ForgetVolume, RemovedVolume, VolumeCopyView, VolumeDetail, VolumeProgress,
    VolumeUser, VolumeView,
};
pub use volume_archive::{ArchiveProgress, ExportVolume, ImportVolume, VolumeArchive, VolumeKind};
pub use volume_status::{AdoptVolume, PromoteVolume, VolumeLeftover, VolumeList, VolumeStatus};
pub use why::*;

/// The file in a data directory that holds the bearer token of the TCP API, mode 0600.
pub const TOKEN_FILE: &str = "api.token";
