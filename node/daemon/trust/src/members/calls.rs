//! Authorises the calls of other nodes, by the authenticated ID of the link and the membership log.

use std::sync::Arc;

use starling_api::{ApiError, JobDetail, JobRequest, codes};
use starling_engine::Engine;
use starling_engine::trust::Roster;
use starling_local::handle::Handle;
use starling_peer::backup::BackupRequest;
use starling_peer::content::{ArchiveRequest, ContentRequest};
use starling_peer::{IngressRequest, PeerRequest, VolumeRequest};
use starling_wire::{Digest, JobId, NodeId, TaskId, VolumeCopy};
use tokio::sync::watch;

/// How much of a response a caller gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Full,
    /// The response omits what the caller has no use for: a job's specification, the credentials in routes, or the
    /// commands of exec sessions. A chunk list is sent only if it is needed here.
    Limited,
}

/// The nodes that may make a call. Admins may make all.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    /// No worker may. The text completes "a worker cannot".
    Admin(&'static str),
    /// Any member may.
    Member,
    /// Any member may, with limited access for workers.
    Limited,
    /// Workers with the granted label `ingress` may.
    Ingress,
    /// Workers with that label have full access, and the others limited access.
    Routes,
    /// The owners and hosts of the job have full access, and other workers limited access.
    Job(JobId),
    /// The owners of the job and the host of the task may.
    Host(TaskId),
    /// The home of these volumes may, for its own data.
    Home(Vec<String>, NodeId),
    /// Any member has limited access, unless this is the archive of a volume that is not meant for it.
    Content(Digest),
}

/// The rule for each request. There is no wildcard, so that a new request does not compile without one.
fn rule(request: &PeerRequest) -> Rule {
    use {ContentRequest as Content, PeerRequest as Peer, VolumeRequest as Volume};
    match request {
        Peer::Submit(_) | Peer::Key(_) | Peer::Start(_) | Peer::Trigger(_) => {
            Rule::Admin("submit jobs")
        }
        Peer::Content(Content::Hold(_)) | Peer::PendingHosts => Rule::Admin("submit jobs"),
        Peer::StopJob(_) | Peer::StopTask(_) => Rule::Admin("stop jobs"),
        Peer::Change { .. } | Peer::Retarget(..) | Peer::Unpin(_) => Rule::Admin("change jobs"),
        Peer::Rebalance(_) | Peer::Batch(..) | Peer::Offers(..) => Rule::Admin("change jobs"),
        Peer::Exec { .. } | Peer::ExecInput { .. } => Rule::Admin("run commands in tasks"),
        Peer::Logs { .. } | Peer::Output(_) | Peer::Attempts(..) => {
            Rule::Admin("read the logs of other nodes")
        }
        Peer::Drain { .. } | Peer::Leave => Rule::Admin("drain other nodes"),
        Peer::Promote(..) | Peer::LatestImage(_) => Rule::Admin("update jobs"),
        Peer::Label(_) | Peer::LastLabels(_) => Rule::Admin("change labels"),
        Peer::Audit(_) => Rule::Admin("read the audit log"),
        Peer::Backlog(..) => Rule::Admin("read a backlog on another node"),
        Peer::RemoveJob(_) => Rule::Admin("remove jobs"),
        Peer::Requirements | Peer::MissingPaths(_) => Rule::Admin("read the paths of other nodes"),
        Peer::Backup(BackupRequest::State) => Rule::Member,
        Peer::Backup(_) => Rule::Admin("make or restore backups"),
        Peer::ApiAddresses => Rule::Member,
        Peer::MakeFaults(_) | Peer::EndFaults(_) => Rule::Admin("inject faults"),
        Peer::Volume(Volume::Remove(_) | Volume::RemoveLeftovers(_) | Volume::Copy { .. })
        | Peer::Volume(Volume::Promote { .. } | Volume::Adopt { .. })
        | Peer::Volume(Volume::Survey(_) | Volume::StopForeign(_) | Volume::MoveIn(_))
        | Peer::Content(Content::Archive(
            ArchiveRequest::Export { .. } | ArchiveRequest::Import { .. },
        )) => Rule::Admin("read or change the volumes of other nodes"),
        // The proof of the token authorises the admission.
        Peer::Join { .. } => Rule::Member,
        // State that every node lists.
        Peer::Jobs | Peer::Find(_) | Peer::Tasks { .. } | Peer::Known(_) => Rule::Member,
        Peer::Why(_) | Peer::WhyAt { .. } | Peer::Performance(_) | Peer::Cuts => Rule::Member,
        Peer::Residents | Peer::Metrics | Peer::UsageRecords(_) | Peer::Faults => Rule::Member,
        Peer::Projects | Peer::Snapshot | Peer::Allocations => Rule::Member,
        Peer::Volume(Volume::Use(_) | Volume::Status) => Rule::Member,
        Peer::Findings { .. } | Peer::FailedChecks | Peer::JobsOf(_) => Rule::Member,
        Peer::Events { .. } => Rule::Limited,
        Peer::Job { id, .. } => Rule::Job(*id),
        // A task on any node may be the client of any service.
        Peer::Connect { .. } | Peer::Exchange { .. } | Peer::Wake(_) => Rule::Member,
        Peer::Endpoints => Rule::Routes,
        // `starling-secrets` authorises each of these requests.
        Peer::Secret(_) => Rule::Member,
        Peer::Ingress(
            IngressRequest::Certificates
            | IngressRequest::Certificate(_)
            | IngressRequest::Challenge(_)
            | IngressRequest::CanOrder,
        ) => Rule::Ingress,
        // A host needs images, disks and inputs from nodes that do not know its tasks.
        Peer::Content(Content::Have(_) | Content::Export { .. }) => Rule::Member,
        Peer::Content(Content::JobResults { .. }) => Rule::Member,
        // Only a content's list reveals the hashes of its chunks.
        Peer::Content(Content::Chunks { .. } | Content::Download(_)) => Rule::Member,
        Peer::Content(Content::List(name)) => Rule::Content(*name),
        Peer::Content(Content::KeepResults(task, ..)) => Rule::Host(*task),
        Peer::Content(Content::Keep { volume, from, .. }) => {
            Rule::Home(volume.split(", ").map(str::to_owned).collect(), *from)
        }
    }
}

/// The refusal of an action that needs an admin node.
pub(super) fn forbidden(action: &str) -> ApiError {
    ApiError::new(codes::FORBIDDEN, format!("a worker node cannot {action}"))
        .with_remedy("run the command on an admin node; `starling trust status` lists them")
}

impl Rule {
    /// Applies the rule. `None` if the answer depends on the engine's state.
    fn by_role(&self, roster: &Roster, caller: &NodeId) -> Option<Result<Access, ApiError>> {
        let is_ingress = || roster.granted(caller, super::INGRESS_GRANT);
        Some(match self {
            _ if roster.is_admin(caller) => Ok(Access::Full),
            _ if !roster.is_member(caller) => {
                let text = "the calling node is not a member of the cluster";
                Err(ApiError::new(codes::FORBIDDEN, text)
                    .with_remedy("see `starling trust status`"))
            }
            Self::Admin(action) => Err(forbidden(action)),
            Self::Member => Ok(Access::Full),
            Self::Ingress | Self::Routes if is_ingress() => Ok(Access::Full),
            Self::Limited | Self::Routes => Ok(Access::Limited),
            Self::Ingress => Err(forbidden("read certificates without the label `ingress`")
                .with_remedy("run `starling trust grant NODE --label ingress` on an admin node")),
            Self::Job(_) | Self::Host(_) | Self::Home(..) | Self::Content(_) => return None,
        })
    }

    /// Applies a rule that depends on the worker's jobs and volumes. `is_sending` returns whether this node is copying a
    /// volume to the worker.
    fn by_state(
        &self,
        engine: &Engine,
        worker: NodeId,
        is_sending: impl Fn(&str) -> bool,
    ) -> Result<Access, ApiError> {
        let is_home = |volume: &str| {
            let mut homes = engine.volumes();
            homes.any(|home| home.volume == volume && home.node == Some(worker))
        };
        let has_part = |job: JobId, index: Option<u32>| {
            engine.job(job).is_some_and(|job| {
                let is_host = |task: &starling_engine::Task| task.node == Some(worker);
                job.owners.contains(&worker)
                    || index.map_or_else(
                        || job.tasks.iter().any(is_host),
                        |index| job.task(index).is_some_and(is_host),
                    )
            })
        };
        match self {
            Self::Job(job) if has_part(*job, None) => Ok(Access::Full),
            Self::Job(_) => Ok(Access::Limited),
            Self::Host(task) if has_part(task.job, Some(task.index)) => Ok(Access::Full),
            Self::Host(_) => Err(forbidden("store the results of another node's task")),
            Self::Home(volumes, from)
                if *from == worker && volumes.iter().all(|it| is_home(it)) =>
            {
                Ok(Access::Full)
            }
            Self::Content(name) => {
                let copies = engine.volume_copies().chain(engine.older_volume_copies());
                let copies: Vec<&VolumeCopy> = copies.collect();
                let needs = |volume: &str| {
                    is_home(volume)
                        || is_sending(volume)
                        || engine.is_volume_left_to(volume, worker)
                };
                list_access(*name, &copies, worker, needs)
            }
            _ => Err(forbidden("change the volumes of other nodes")),
        }
    }
}

/// A worker's access to a content's chunk list. Every node knows the names of volume archives, so those are sent only to
/// a node that has a copy of the volume, or for which `needs` is true.
fn list_access(
    name: Digest,
    copies: &[&VolumeCopy],
    worker: NodeId,
    needs: impl Fn(&str) -> bool,
) -> Result<Access, ApiError> {
    let has_copy = |volume: &str| {
        let mut copies = copies.iter();
        copies.any(|copy| copy.volume == volume && copy.node == worker)
    };
    let mut archives = copies.to_vec();
    archives.retain(|copy| copy.parts.iter().any(|part| part.content == name));
    if archives.is_empty() {
        return Ok(Access::Limited);
    }
    let mut volumes = archives.iter().map(|copy| copy.volume.as_str());
    match volumes.any(|volume| has_copy(volume) || needs(volume)) {
        true => Ok(Access::Full),
        false => Err(forbidden("read the volumes of other nodes")),
    }
}

/// A call that has been authorised.
#[derive(Clone)]
pub struct Permit {
    pub access: Access,
    rule: Rule,
    caller: NodeId,
    roster: watch::Receiver<Arc<Roster>>,
}

impl Permit {
    /// Authorises a request. `is_sending` returns whether this node is copying a volume to the caller.
    pub async fn new(
        handle: &Handle,
        caller: NodeId,
        request: &PeerRequest,
        is_sending: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<Self, ApiError> {
        let (rule, mut roster) = (rule(request), handle.roster());
        let by_role = rule.by_role(&roster.borrow_and_update(), &caller);
        let access = match by_role {
            Some(access) => access?,
            None => {
                let rule = rule.clone();
                let by_state = move |engine: &Engine| rule.by_state(engine, caller, is_sending);
                handle.read(by_state).await??
            }
        };
        Ok(Self {
            access,
            rule,
            caller,
            roster,
        })
    }

    /// Completes when a change of the caller's role or labels changes its access. A stream must then end.
    pub async fn revoked(mut self) {
        while self.roster.changed().await.is_ok() {
            let now = self.rule.by_role(&self.roster.borrow(), &self.caller);
            if now.is_some_and(|now| now != Ok(self.access)) {
                return;
            }
        }
        std::future::pending().await
    }
}

impl Access {
    /// With limited access, removes everything from a job's specification that may be confidential or names a file.
    pub fn job(self, mut job: JobDetail) -> JobDetail {
        if self == Self::Limited {
            let spec = job.spec;
            job.spec = JobRequest {
                name: spec.name,
                project: spec.project,
                count: spec.count,
                image: spec.image,
                cpu: spec.cpu,
                memory: spec.memory,
                restart: spec.restart,
                schedule: spec.schedule,
                collect: spec.collect,
                ..JobRequest::default()
            };
        }
        job
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
