//! Requests that daemons send to each other on behalf of users. The receiver passes requests that change state to its
//! own engine as commands.

pub mod attempts;
pub mod backup;
pub mod batch;
pub mod call;
pub mod caller;
pub mod content;
pub mod faults;
pub mod logs;
pub mod reply;
pub mod secrets;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_api::{
    ApiError, Change, ExecInput, ExecRequest, ItemStream, NodeRef, OfferQuery, codes,
};
use starling_net::{CallStream, Net, NetError};
use starling_wire::trust::InviteProof;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Sizing, TaskId, codec};
use tokio::time::timeout;

use crate::batch::BatchRequest;
use crate::call::Call;
use crate::caller::Caller;
use crate::content::ContentRequest;
use crate::faults::Part;
use crate::logs::LogQuery;

/// The CBOR body of a call. [`call`] has the response types.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Summaries of the jobs that the node owns.
    Jobs,
    /// Summaries of the owned jobs that match a name or ID prefix.
    Find(String),
    /// An owned job.
    Job { id: JobId, tasks: bool },
    /// The placement decision for a task of an owned job.
    Why(TaskId),
    /// The network partitions that the node observed.
    Cuts,
    /// Stops an owned job.
    StopJob(JobId),
    /// Stops a task of an owned job.
    StopTask(TaskId),
    /// Starts or cancels a drain of the node.
    Drain {
        on: bool,
        deadline: Option<Duration>,
    },
    /// A task's output on the node. Newer nodes also understand `Output`, which covers several
    /// tasks.
    Logs {
        task: TaskId,
        tail: Option<u64>,
        follow: bool,
    },
    /// The output of a job's tasks on the node: a stream of `LogEntry`, with an end marker for each task.
    Output(LogQuery),
    /// Selected tasks of an owned job.
    Tasks { job: JobId, tasks: Vec<u32> },
    /// The subset of these jobs that the node owns or hosts.
    Known(Vec<JobId>),
    /// The node's events.
    Events {
        follow: bool,
        new_only: bool,
        /// Earliest event time in milliseconds since 1970, including events on disk. 0 returns the events in memory.
        #[serde(default, skip_serializing_if = "is_zero")]
        since_ms: u64,
    },
    /// The job submitted with this idempotency key.
    Key(String),
    /// A content request. [`ContentRequest`] names the response types.
    Content(ContentRequest),
    /// The tasks on the node.
    Residents,
    /// The node's metrics.
    Metrics,
    /// The node's audit records. Since version 10.
    Audit(starling_api::AuditQuery),
    /// The addresses of the node's API, as `HOST:PORT`. Since version 10.
    ApiAddresses,
    /// A task's placement decision at a time in milliseconds since 1970, from the history.
    WhyAt { task: TaskId, at_ms: u64 },
    /// Makes the node leave the cluster and shut down.
    Leave,
    /// Submits a new version of a job to its acting owner.
    Submit(Box<JobSpec>),
    /// Runs a command in a task on the node.
    Exec {
        task: TaskId,
        request: ExecRequest,
        /// The node that received the user's request. Since version 10 the receiver uses the link's peer instead.
        by: NodeRef,
    },
    /// Sends input to an exec session.
    ExecInput { session: u64, input: ExecInput },
    /// Changes a job at its acting owner.
    Change { job: JobId, change: Change },
    /// Starts a run of a scheduled job at its acting owner.
    Trigger(JobId),
    /// A volume request.
    Volume(VolumeRequest),
    /// Injects temporary faults on the node.
    MakeFaults(Vec<Part>),
    /// The node's active and pending faults.
    Faults,
    /// Ends all faults, or those of one request, and returns them.
    EndFaults(Option<u64>),
    /// The node's ready service tasks: a stream of `EndpointSet`, sent immediately and after each change.
    Endpoints,
    /// Connects to a TCP port of a service task: `()`, followed by the connection's bytes in both directions.
    Connect {
        task: TaskId,
        epoch: Epoch,
        port: u16,
        /// The client, for tasks that use the PROXY protocol.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        caller: Option<Caller>,
    },
    /// Relays datagrams to and from a UDP port of a service task: `()`, followed by datagrams in both directions, each
    /// with a two-byte length prefix.
    Exchange {
        task: TaskId,
        epoch: Epoch,
        port: u16,
    },
    /// An ingress request.
    Ingress(IngressRequest),
    /// The projects, with the usage of the jobs that the node acts for. Since version 8, as are those
    /// below.
    Projects,
    /// The node's holds and assigned items.
    Allocations,
    /// Rebalances one or all of the services that the node acts for.
    Rebalance(Option<JobId>),
    /// Wakes an owned service, or keeps it awake. Since version 9, as are those below.
    Wake(JobId),
    /// The node's measurements of a job.
    Performance(JobId),
    /// Changes a job's sizing settings at its acting owner.
    Retarget(JobId, Box<Sizing>),
    /// Releases a service's pinned count at its acting owner.
    Unpin(JobId),
    /// The attempts with output on the node, for these task indexes and up to these epochs.
    Attempts(JobId, Vec<(u32, Epoch)>),
    /// Starts a stopped service or schedule that the node owns again.
    Start(JobId),
    /// Retries, scales or renews an owned job, or answers one of its offers.
    Batch(JobId, BatchRequest),
    /// Waits up to a second for the offers of an owned job.
    Offers(JobId, OfferQuery),
    /// A request about secrets. Since version 10.
    Secret(secrets::SecretCall),
    /// The node's links and the jobs that it acts for. Since version 10.
    Snapshot,
    /// Asks an admin to admit the subject of a token's proof. Since version 10.
    Join { proof: InviteProof, name: String },
    /// The node's part of the status, optionally with the declared services. Since version 12, as are those below.
    Findings { declared: bool },
    /// The causes of the failing checks on the node.
    FailedChecks,
    /// Deletes the node's record of a finished job.
    RemoveJob(JobId),
    /// Reads the length of a queue from a task on the node.
    Backlog((TaskId, Epoch), Box<starling_wire::sizing::TargetSource>),
    /// The host paths and secrets of the jobs that the node acts for.
    Requirements,
    /// The paths among these that the node lacks.
    MissingPaths(Vec<String>),
    /// The jobs in the node's records that another node may have had. Since version 14.
    JobsOf(NodeId),
    /// The hosts that projects are about to publish, as far as the node knows. Since version 14.
    PendingHosts,
    /// A request about backups. Since version 15.
    Backup(backup::BackupRequest),
    /// Promotes a stage of an update, or all, at its acting owner. Since version 16, as are those below.
    Promote(JobId, bool),
    /// Looks an image up on the node or in its registry.
    LatestImage(ImageLookup),
    /// Changes the node's labels.
    Label(starling_api::fleet::LabelChange),
    /// The last labels that the node has seen of a member.
    LastLabels(NodeId),
    /// The node's share of the usage history.
    UsageRecords(UsageQuery),
}

/// Selects steps of a node's usage history. Times are in minutes since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UsageQuery {
    /// A job's qualified name, or else its ID. Empty for the node itself.
    pub series: String,
    pub from: u64,
    pub until: u64,
    pub step: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageLookup {
    pub image: String,
    /// The project whose credentials apply, and a job of it that is placed on the node.
    pub project: String,
    pub job: Option<JobId>,
    /// Whether the registry is asked, and whether layers are downloaded.
    pub asks_registry: bool,
    pub pulls: bool,
}

/// A request to a node that stores a volume's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum VolumeRequest {
    /// The volume's size and the tasks that use it.
    Use(String),
    /// Deletes the volume.
    Remove(String),
    /// Copies the volume to another node, which becomes its home if `moves` is set.
    Copy {
        volume: String,
        to: NodeId,
        moves: bool,
    },
    /// The node's part of the state of all volumes. Since version 7, as are those below.
    Status,
    /// Deletes the node's leftovers of a volume.
    RemoveLeftovers(String),
    /// Restores the node's copy as the volume.
    Promote { volume: String, older: bool },
    /// Makes the node's existing data the volume.
    Adopt { volume: String, force: bool },
    /// Which of these volumes and host paths the node has, and the containers of other tools.
    Survey(Vec<String>),
    /// Stops containers of other tools, by their IDs and in this order.
    StopForeign(Vec<String>),
    /// Makes the node the home of data that another tool has left.
    MoveIn(Inheritance),
}

/// The data that a node takes over from another tool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inheritance {
    /// The names of its rows in the table of homes.
    pub homes: BTreeSet<String>,
    /// The anonymous volumes of each service, `PROJECT/NAME`, by their paths.
    pub anonymous: BTreeMap<String, BTreeMap<String, String>>,
}

/// A request between ingress nodes. Requests from other nodes get no response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum IngressRequest {
    /// The hosts for which the node has ordered certificates, with their expiry in seconds since 1970.
    Certificates,
    /// A certificate's key and chain as PEM.
    Certificate(String),
    /// The response to the ACME challenge with this token.
    Challenge(String),
    /// Whether the node can order certificates at present.
    CanOrder,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Maximum size of a response or stream item in bytes.
pub(crate) const MAX_RESPONSE: usize = 64 << 20;

/// Timeout for a short response, and for each further chunk of a long one.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a detail that must not delay a list.
const DETAIL_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for building a long response, such as a job with 100,000 tasks.
const LONG_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for unpacking or renaming a volume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Timeout for pulling an image.
const PULL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Timeout for deleting a volume, or for stopping the containers that use it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);

impl PeerRequest {
    /// Maximum time until the response begins.
    const fn deadline(&self) -> Duration {
        match self {
            Self::Job { tasks: true, .. }
            | Self::Submit(_)
            | Self::Change { .. }
            | Self::Retarget(..)
            | Self::Unpin(_)
            | Self::Promote(..)
            | Self::Label(_)
            | Self::Audit(_)
            | Self::Backup(backup::BackupRequest::Inventory | backup::BackupRequest::HasData(_))
            | Self::Batch(..)
            | Self::ExecInput { .. }
            | Self::Trigger(_)
            | Self::Secret(secrets::SecretCall::Offer(_) | secrets::SecretCall::Compare { .. })
            | Self::Secret(secrets::SecretCall::BackUp(_) | secrets::SecretCall::HandOver(..))
            | Self::Content(ContentRequest::KeepResults(..))
            | Self::Volume(VolumeRequest::Survey(_) | VolumeRequest::MoveIn(_))
            | Self::Volume(VolumeRequest::Use(_)) => LONG_RESPONSE_TIMEOUT,
            Self::Volume(
                VolumeRequest::Remove(_)
                | VolumeRequest::RemoveLeftovers(_)
                | VolumeRequest::StopForeign(_),
            ) => REMOVAL_TIMEOUT,
            Self::Volume(VolumeRequest::Promote { .. } | VolumeRequest::Adopt { .. }) => {
                RECOVERY_TIMEOUT
            }
            Self::LatestImage(ImageLookup { pulls: true, .. }) => PULL_TIMEOUT,
            Self::LatestImage(_) => LONG_RESPONSE_TIMEOUT.saturating_mul(4),
            Self::FailedChecks => DETAIL_TIMEOUT,
            Self::Offers(..) => RESPONSE_TIMEOUT.saturating_mul(2),
            _ => RESPONSE_TIMEOUT,
        }
    }

    /// Whether the request controls fault injection. Such requests are served even during an injected fault.
    pub const fn is_fault_control(&self) -> bool {
        matches!(
            self,
            Self::MakeFaults(_) | Self::Faults | Self::EndFaults(_)
        )
    }
}

/// The other daemons, as one node calls them.
pub trait Peers: Send + Sync {
    /// The calling node.
    fn node(&self) -> NodeId;

    /// See [`Net::call`].
    fn call(&self, to: NodeId, request: Vec<u8>) -> BoxFuture<'_, Result<CallStream, NetError>>;
}

impl Peers for Net {
    fn node(&self) -> NodeId {
        self.node()
    }

    fn call(&self, to: NodeId, request: Vec<u8>) -> BoxFuture<'_, Result<CallStream, NetError>> {
        Box::pin(self.call(to, request))
    }
}

/// Sends a request to a node and reads the complete response.
pub async fn ask<T: DeserializeOwned>(
    net: &dyn Peers,
    node: NodeId,
    call: &impl Call<Reply = T>,
) -> Result<T, ApiError> {
    ask_request(net, node, &call.request().into()).await
}

async fn ask_request<T: DeserializeOwned>(
    net: &dyn Peers,
    node: NodeId,
    request: &PeerRequest,
) -> Result<T, ApiError> {
    let bytes = response(net, node, request).await?;
    codec::decode_shared::<Result<T, ApiError>>(&bytes, MAX_RESPONSE)
        .map_err(|error| unreachable(node, &error))?
}

fn response<'f>(
    net: &'f dyn Peers,
    node: NodeId,
    request: &'f PeerRequest,
) -> BoxFuture<'f, Result<Vec<u8>, ApiError>> {
    Box::pin(async move {
        let late = |_| unreachable(node, &"the request timed out");
        let opened = timeout(RESPONSE_TIMEOUT, open(net, node, request)).await;
        let mut stream = opened.map_err(late)??;
        let mut bytes = Vec::new();
        let mut deadline = request.deadline();
        while let Some(piece) = timeout(deadline, stream.next()).await.map_err(late)? {
            bytes.extend(piece.map_err(|error| unreachable(node, &error))?);
            if bytes.len() > MAX_RESPONSE {
                let cause = format!(
                    "the response is too large (maximum {} MiB)",
                    MAX_RESPONSE >> 20
                );
                return Err(unreachable(node, &cause));
            }
            deadline = RESPONSE_TIMEOUT;
        }
        Ok(bytes)
    })
}

/// Sends a request whose response is a stream of items.
pub async fn subscribe<T: DeserializeOwned + Send + 'static>(
    net: &dyn Peers,
    node: NodeId,
    call: &impl Call<Reply = ItemStream<T>>,
) -> Result<ItemStream<T>, ApiError> {
    let request = call.request().into();
    Ok(items(node, open(net, node, &request).await?))
}

/// Sends a request whose response has its own framing.
pub fn open<'f>(
    net: &'f dyn Peers,
    node: NodeId,
    request: &'f PeerRequest,
) -> BoxFuture<'f, Result<CallStream, ApiError>> {
    Box::pin(async move {
        net.call(node, codec::encode(request))
            .await
            .map_err(|error| unreachable(node, &error))
    })
}

pub(crate) fn unreachable(node: NodeId, error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(
        codes::UNAVAILABLE,
        format!("node {} did not respond: {error}", node.short()),
    )
}

/// Decodes a streamed response. The stream ends after the first error.
fn items<T: DeserializeOwned + Send + 'static>(node: NodeId, stream: CallStream) -> ItemStream<T> {
    Box::pin(stream::unfold(Some(stream), move |stream| async move {
        let mut stream = stream?;
        let item = match stream.next().await? {
            Ok(bytes) => codec::decode_shared::<Result<T, ApiError>>(&bytes, MAX_RESPONSE)
                .unwrap_or_else(|error| Err(unreachable(node, &error))),
            Err(error) => Err(unreachable(node, &error)),
        };
        let continues = item.is_ok();
        Some((item, continues.then_some(stream)))
    }))
}

/// Ends a stream with an error if its `source` sends nothing for `limit`.
pub fn until_silent<T: Send + 'static>(
    items: ItemStream<T>,
    limit: Duration,
    source: &'static str,
) -> ItemStream<T> {
    Box::pin(stream::unfold(Some(items), move |items| async move {
        let mut items = items?;
        match timeout(limit, futures::StreamExt::next(&mut items)).await {
            Ok(item) => Some((item?, Some(items))),
            Err(_) => Some((
                Err(ApiError::new(
                    codes::UNAVAILABLE,
                    format!("{source} stopped responding"),
                )),
                None,
            )),
        }
    }))
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use starling_wire::{Digest, VolumePart};

    use super::*;
    use crate::content::{ArchiveRequest, ExportSource};
    use crate::faults::{Block, FaultEffect as What};

    fn part() -> Part {
        Part {
            request: 7,
            after: Duration::ZERO,
            length: Duration::from_secs(1),
            what: What::Block {
                peers: [NodeId([1; 32])].into(),
                block: Block::default(),
            },
            text: "cut".into(),
        }
    }

    /// Requests that nodes of the previous release understand.
    fn requests() -> Vec<PeerRequest> {
        let job = JobId(0x0123_4567_89ab_cdef);
        let task = TaskId { job, index: 1 };
        vec![
            PeerRequest::Jobs,
            PeerRequest::Find("shop/web".into()),
            PeerRequest::Job {
                id: job,
                tasks: true,
            },
            PeerRequest::Why(task),
            PeerRequest::Cuts,
            PeerRequest::StopJob(job),
            PeerRequest::StopTask(task),
            PeerRequest::Drain {
                on: true,
                deadline: Some(Duration::from_secs(1)),
            },
            PeerRequest::Logs {
                task,
                tail: Some(3),
                follow: true,
            },
            PeerRequest::Tasks {
                job,
                tasks: vec![1, 2],
            },
            PeerRequest::Known(vec![job]),
            PeerRequest::Events {
                follow: true,
                new_only: false,
                since_ms: 0,
            },
            PeerRequest::Key("nightly".into()),
            PeerRequest::Content(ContentRequest::Hold(job)),
            PeerRequest::Content(ContentRequest::Have(ExportSource::Image("app:1".into()))),
            PeerRequest::Residents,
            PeerRequest::Metrics,
            PeerRequest::Audit(starling_api::AuditQuery::default()),
            PeerRequest::ApiAddresses,
            PeerRequest::WhyAt { task, at_ms: 1 },
            PeerRequest::Leave,
            PeerRequest::MakeFaults(vec![part()]),
            PeerRequest::Faults,
            PeerRequest::EndFaults(Some(7)),
            PeerRequest::Submit(Box::default()),
            PeerRequest::Exec {
                task,
                request: ExecRequest {
                    command: vec!["sh".into()],
                    ..ExecRequest::default()
                },
                by: NodeRef {
                    id: "a".into(),
                    name: "attic".into(),
                },
            },
            PeerRequest::ExecInput {
                session: 7,
                input: ExecInput::default(),
            },
            PeerRequest::Change {
                job,
                change: Change::Scale(3),
            },
            PeerRequest::Volume(VolumeRequest::Use("db".into())),
            PeerRequest::Volume(VolumeRequest::Remove("db".into())),
            PeerRequest::Endpoints,
            PeerRequest::Connect {
                task,
                epoch: 3,
                port: 80,
                caller: None,
            },
            PeerRequest::Ingress(IngressRequest::Certificates),
            PeerRequest::Ingress(IngressRequest::Certificate("a.b".into())),
            PeerRequest::Ingress(IngressRequest::Challenge("x".into())),
            PeerRequest::Volume(VolumeRequest::Copy {
                volume: "db".into(),
                to: NodeId([5; 32]),
                moves: true,
            }),
            PeerRequest::Content(ContentRequest::Keep {
                volume: "db".into(),
                parts: vec![VolumePart {
                    in_engine: true,
                    content: Digest([6; 32]),
                    size: 4096,
                }],
                from: NodeId([5; 32]),
                kind: starling_wire::volume_copies::CopyKind::Requested,
            }),
            PeerRequest::Connect {
                task,
                epoch: 3,
                port: 80,
                caller: Some(Caller {
                    from: "192.0.2.7:4000".parse().unwrap(),
                    to: "[2001:db8::1]:443".parse().unwrap(),
                }),
            },
            PeerRequest::Exchange {
                task,
                epoch: 3,
                port: 53,
            },
            PeerRequest::Trigger(job),
            PeerRequest::Content(ContentRequest::Archive(ArchiveRequest::Export {
                volume: "db".into(),
                kind: None,
            })),
            PeerRequest::Content(ContentRequest::Archive(ArchiveRequest::Import {
                volume: "db".into(),
                content: Digest([6; 32]),
                from: NodeId([5; 32]),
                kind: Some(starling_api::VolumeKind::Container),
                force: true,
            })),
            PeerRequest::Volume(VolumeRequest::Status),
            PeerRequest::Volume(VolumeRequest::RemoveLeftovers("db".into())),
            PeerRequest::Volume(VolumeRequest::Promote {
                volume: "db".into(),
                older: true,
            }),
            PeerRequest::Volume(VolumeRequest::Adopt {
                volume: "db".into(),
                force: true,
            }),
            PeerRequest::Projects,
            PeerRequest::Allocations,
            PeerRequest::Rebalance(Some(job)),
            PeerRequest::Wake(job),
            PeerRequest::Performance(job),
            PeerRequest::Retarget(job, Box::default()),
            PeerRequest::Unpin(job),
            PeerRequest::Ingress(IngressRequest::CanOrder),
            PeerRequest::Secret(secrets::SecretCall::Offer(vec![secrets::Entry {
                id: secrets::SecretId {
                    project: "shop".into(),
                    name: "db".into(),
                    version: starling_wire::secrets::SecretVersion::new(1, 7),
                },
                created_at_ms: 2,
                from_file: true,
                is_removed: false,
                exposed: [NodeId([5; 32])].into(),
                order: None,
            }])),
        ]
    }

    #[test]
    fn requests_are_encoded_as_they_were_recorded() {
        let encode = |request: &PeerRequest| HEXLOWER.encode(&codec::encode(request));
        let encoded: Vec<String> = requests().iter().map(encode).collect();
        let recorded: Vec<&str> = include_str!("recorded.txt").lines().collect();
        assert_eq!(encoded, recorded);
    }
}
