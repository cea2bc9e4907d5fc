//! The reply type of each request. A package that defines a reply type declares its call itself.

use std::time::Duration;

use serde::Serialize;
use starling_api::{self as api, ApiError, ItemStream};
use starling_content::Results as Files;
use starling_views::findings::NodeFindings;
use starling_views::partitions::PartitionReport;
use starling_views::snapshot::{JobRequirements, SnapshotPart};
use starling_wire::{Digest, Epoch, JobId, JobSpec, NodeId, Sizing, TaskId, codec};

use super::content::{ArchiveRequest, ContentRequest};
use super::faults::Part;
use super::logs::{LogQuery, StoredAttempts};
use super::secrets::SecretCall;
use super::{IngressRequest, PeerRequest, VolumeRequest};
use crate::batch::BatchRequest;

/// Pairs of a project and a host: those that requests in progress have reserved, and those of declared services.
pub type PendingHostList = (Vec<(String, String)>, Vec<(String, String)>);

/// A request with its reply type, which binds both the caller and the server.
///
/// ```
/// # use starling_peer::call::{self, Call};
/// call::Metrics::reply(&Ok(String::new()));
/// ```
///
/// ```compile_fail,E0308
/// # use starling_peer::call::{self, Call};
/// call::Jobs::reply(&Ok(String::new()));
/// ```
pub trait Call: Sync {
    type Request: Into<PeerRequest>;
    /// An [`ItemStream`] if the response is streamed.
    type Reply;

    fn request(&self) -> Self::Request;

    /// Encodes a complete response.
    fn reply(reply: &Result<Self::Reply, ApiError>) -> Vec<u8>
    where
        Self::Reply: Serialize,
    {
        codec::encode(reply)
    }
}

/// Declares a [`Call`] for each listed variant of a request, as a struct of the same name and shape.
#[macro_export]
macro_rules! calls {
    ($request:ident: $($vis:vis $name:ident $(($($arg:ident: $a:ty),*))? $({$($field:ident: $f:ty),*})? -> $reply:ty;)*) => {$(
        $crate::calls!(@struct $vis $name $(($($a),*))? $({$($field: $f),*})?);

        impl $crate::call::Call for $name {
            type Request = $request;
            type Reply = $reply;

            fn request(&self) -> $request {
                let Self $(($($arg),*))? $({$($field),*})? = self;
                $request::$name $(($($arg.clone()),*))? $({$($field: $field.clone()),*})?
            }
        }
    )*};
    (@struct $vis:vis $name:ident $(($($a:ty),*))?) => { $vis struct $name $(($($vis $a),*))?; };
    (@struct $vis:vis $name:ident {$($field:ident: $f:ty),*}) => { $vis struct $name {$($vis $field: $f),*} };
}

macro_rules! nested {
    ($($variant:ident($request:ty)),*) => {$(
        impl From<$request> for PeerRequest {
            fn from(request: $request) -> Self {
                Self::$variant(request)
            }
        }
    )*};
}

nested! { Backup(crate::backup::BackupRequest), Content(ContentRequest), Ingress(IngressRequest), Secret(SecretCall), Volume(VolumeRequest) }

calls! {
    PeerRequest:
    pub Jobs -> Vec<api::JobSummary>;
    pub Find(text: String) -> Vec<api::JobSummary>;
    pub Job { id: JobId, tasks: bool } -> Option<api::JobDetail>;
    pub Why(task: TaskId) -> Option<api::WhyView>;
    pub Cuts -> PartitionReport;
    pub StopJob(job: JobId) -> api::Stopped;
    pub StopTask(task: TaskId) -> api::Stopped;
    pub Drain { on: bool, deadline: Option<Duration> } -> api::Drain;
    pub Logs { task: TaskId, tail: Option<u64>, follow: bool } -> ItemStream<api::LogChunk>;
    pub Output(query: LogQuery) -> ItemStream<api::LogEntry>;
    pub Tasks { job: JobId, tasks: Vec<u32> } -> Option<Vec<api::TaskView>>;
    pub Known(jobs: Vec<JobId>) -> Vec<JobId>;
    pub Events { follow: bool, new_only: bool, since_ms: u64 } -> ItemStream<api::Event>;
    pub Key(key: String) -> Option<api::JobDetail>;
    pub Residents -> api::ResidentsView;
    pub Metrics -> String;
    pub Audit(query: api::AuditQuery) -> Vec<api::AuditRecord>;
    pub ApiAddresses -> Vec<String>;
    pub WhyAt { task: TaskId, at_ms: u64 } -> Option<api::WhyView>;
    pub Leave -> api::NodeRef;
    pub Submit(spec: Box<JobSpec>) -> api::Submitted;
    pub Exec { task: TaskId, request: api::ExecRequest, by: api::NodeRef } -> ItemStream<api::ExecOutput>;
    pub ExecInput { session: u64, input: api::ExecInput } -> ();
    pub Change { job: JobId, change: api::Change } -> api::Changed;
    pub Trigger(job: JobId) -> api::Triggered;
    pub MakeFaults(parts: Vec<Part>) -> Vec<api::FaultView>;
    pub Faults -> Vec<api::FaultView>;
    pub EndFaults(request: Option<u64>) -> Vec<api::FaultView>;
    pub Projects -> Vec<api::ProjectView>;
    pub Allocations -> api::AllocationsView;
    pub Rebalance(job: Option<JobId>) -> Vec<api::ImbalanceView>;
    pub Wake(job: JobId) -> ();
    pub Retarget(job: JobId, sizing: Box<Sizing>) -> ();
    pub Unpin(job: JobId) -> ();
    pub Attempts(job: JobId, bounds: Vec<(u32, Epoch)>) -> StoredAttempts;
    pub Start(job: JobId) -> api::Changed;
    pub Batch(job: JobId, request: BatchRequest) -> u64;
    pub Offers(job: JobId, query: api::OfferQuery) -> api::Offers;
    pub Snapshot -> SnapshotPart;
    pub Findings { declared: bool } -> NodeFindings;
    pub JobsOf(node: NodeId) -> Vec<(String, bool)>;
    pub PendingHosts -> PendingHostList;
    pub FailedChecks -> Vec<(TaskId, String)>;
    pub RemoveJob(job: JobId) -> ();
    pub Requirements -> Vec<JobRequirements>;
    pub LastLabels(node: NodeId) -> Option<std::collections::BTreeMap<String, String>>;
    pub Label(change: api::fleet::LabelChange) -> std::collections::BTreeMap<String, String>;
    pub MissingPaths(paths: Vec<String>) -> Vec<String>;
}

calls! {
    VolumeRequest:
    pub Remove(volume: String) -> ();
    pub Copy { volume: String, to: NodeId, moves: bool } -> ItemStream<api::VolumeProgress>;
    pub RemoveLeftovers(volume: String) -> ();
    pub Promote { volume: String, older: bool } -> api::VolumeView;
    pub Adopt { volume: String, force: bool } -> api::VolumeView;
}

calls! {
    IngressRequest:
    pub Certificates -> Vec<(String, u64)>;
    pub Certificate(host: String) -> Option<String>;
    pub Challenge(token: String) -> Option<String>;
    pub CanOrder -> bool;
}

calls! {
    ContentRequest:
    pub Archive(request: ArchiveRequest) -> ItemStream<api::ArchiveProgress>;
    pub JobResults { job: JobId, first: u32, last: u32 } -> Vec<(u32, Files)>;
    pub KeepResults(task: TaskId, epoch: Epoch, content: (Digest, u64)) -> ();
}
