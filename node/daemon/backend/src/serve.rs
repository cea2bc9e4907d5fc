//! Serves requests from other daemons.

use std::future::ready;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream;
use serde::de::DeserializeOwned;
use starling_api::{
    ApiError, Drain, EventKind, ExecOutput, ItemStream, JobSummary, NodeRef, Stopped, TaskView,
    codes,
};
use starling_engine::sizing::SizingCommand::{Retarget, Unpin, Wake};
use starling_engine::{Command, Engine, Job, Reply, Target};
use starling_http::JobRef;
use starling_net::{CallReply, IncomingCall};
use starling_peer::call::{self, Call};
use starling_peer::content::ContentRequest;
use starling_peer::reply::{respond, respond_with_stream, send};
use starling_peer::{PeerRequest, VolumeRequest};
use starling_sorted::SortedSet;
use starling_trust::members::{Access, Permit};
use starling_views::partitions::{self, PartitionReport};
use starling_views::why::why;
use starling_views::{sharing, views};
use starling_wire::{JobId, NodeId, TaskId, codec};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;

use super::node_service::NodeService;
use crate::offers::offers;

/// Maximum size of a request in bytes.
/// It covers the largest exec input that the API accepts.
const MAX_REQUEST: usize = 260 * 1024;
/// Time for which a request is left unanswered during an injected fault.
const FAULT_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves calls until the channel closes. Each runs in its own Tokio task; the network layer limits their number.
pub fn serve(
    cluster: crate::Cluster,
    mut calls: mpsc::Receiver<IncomingCall>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        while let Some(call) = calls.recv().await {
            let cluster = cluster.clone();
            starling_spawn::spawn(async move {
                let (local, mut reply) = (&cluster.local, call.reply);
                match codec::decode_shared::<PeerRequest>(&call.request, MAX_REQUEST) {
                    Ok(request)
                        if local.faults.silences(call.from) && !request.is_fault_control() =>
                    {
                        // Let the caller wait, as it would for an unreachable node.
                        let _ =
                            tokio::time::timeout(FAULT_SILENCE_TIMEOUT, reply.caller_gone()).await;
                    }
                    Ok(request) => authorise(&cluster, call.from, request, reply).await,
                    Err(error) => {
                        tracing::debug!(from = %call.from.short(), %error, "cannot decode a peer request");
                        let error = ApiError::new(
                            codes::BAD_REQUEST,
                            "the node does not understand the request; it may run a different version",
                        );
                        send(reply, &codec::encode(&Err::<(), _>(error))).await;
                    }
                }
            });
        }
    })
}

/// Serves a request for as long as the caller is permitted to make it.
async fn authorise(cluster: &crate::Cluster, from: NodeId, request: PeerRequest, reply: CallReply) {
    let local = &cluster.local;
    let volumes = local.volumes.clone();
    let is_sending = move |volume: &str| volumes.transfer(volume, from).is_some();
    match Permit::new(&local.handle, from, &request, is_sending).await {
        Ok(permit) => tokio::select! {
            () = dispatch(cluster, (from, permit.access), request, reply) => {}
            () = permit.clone().revoked() => {}
        },
        // A chunk list has no error format. An empty one makes the caller try another node.
        Err(_) if matches!(request, PeerRequest::Content(ContentRequest::List(_))) => {
            let _ = reply.finish().await;
        }
        Err(error) => {
            tracing::debug!(from = %from.short(), %error, "refused a peer request");
            send(reply, &codec::encode(&Err::<(), _>(error))).await;
        }
    }
}

/// A call that this node answers in the same way for its own clients and for other nodes.
pub(crate) trait Plain: Call<Reply: DeserializeOwned> + Send {
    fn answer(self, local: &NodeService) -> BoxFuture<'_, Result<Self::Reply, ApiError>>;
}

/// Implements [`Plain`], and defines the pattern `plain_requests!()` and the function `answer` for these requests.
macro_rules! plain_calls {
    ($local:ident: $($name:ident $(($($arg:ident),*))? $({$($field:ident),*})? => $answer:expr,)*) => {
        $(impl Plain for call::$name {
            #[allow(unused_variables)] // Not every call reads the node.
            fn answer(self, $local: &NodeService) -> BoxFuture<'_, Result<Self::Reply, ApiError>> {
                let Self $(($($arg),*))? $({$($field),*})? = self;
                Box::pin(async move { $answer.await })
            }
        })*

        macro_rules! plain_requests { () => { $(PeerRequest::$name { .. })|* } }

        async fn answer(local: &NodeService, request: PeerRequest, reply: CallReply) {
            let response = match request {
                $(PeerRequest::$name $(($($arg),*))? $({$($field),*})? => {
                    let call = call::$name $(($($arg),*))? $({$($field),*})?;
                    call::$name::reply(&call.answer(local).await)
                })*
                _ => return,
            };
            send(reply, &response).await;
        }
    };
}

plain_calls! {
    local:
    Jobs => local.jobs(),
    Find(text) => local.find(&text),
    Job { id, tasks } => local.job(id, tasks),
    Key(key) => local.answer_for_key(key),
    Why(task) => local.why(task),
    WhyAt { task, at_ms } => local.why_at(task, at_ms),
    Cuts => local.account(),
    StopJob(job) => local.stop(Target::Job(job)),
    StopTask(task) => local.stop(Target::Task(task)),
    Drain { on, deadline } => local.drain(on, deadline),
    Attempts(job, bounds) => local.stored_attempts(job, &bounds),
    Tasks { job, tasks } => local.tasks(job, tasks),
    Known(jobs) => local.known(jobs),
    Residents => local.residents(),
    Metrics => local.metrics(),
    Audit(query) => local.audit.read(query),
    Submit(spec) => local.submit(*spec),
    Change { job, change } => local.change(job, change),
    Start(job) => local.start(job),
    Offers(job, query) => offers(&local.handle, local.clock, job, query),
    Trigger(job) => local.trigger(job),
    ExecInput { session, input } => local.sessions.send_input(session, input),
    Snapshot => local.snapshot_part(),
    Requirements => local.read(starling_views::snapshot::requirements),
    MissingPaths(paths) => crate::snapshot::missing_paths(paths),
    Findings { declared } => local.findings(declared),
    JobsOf(node) => local.read(move |engine| starling_views::exposure::jobs_of(engine, node)),
    PendingHosts => local.pending_hosts(),
    FailedChecks => ready(Ok(local.failed_checks())),
    RemoveJob(job) => local.remove_job(job),
    Projects => local.read(sharing::projects),
    Allocations => local.read(sharing::allocations),
    Rebalance(job) => local.rebalance(job),
    Wake(job) => local.sizing(Wake(job)),
    Unpin(job) => local.sizing(Unpin(job)),
    Retarget(job, sizing) => local.sizing(Retarget(job, sizing)),
    Leave => local.leave(),
    LastLabels(node) => local.last_labels(node),
    Label(change) => local.change_labels(change),
    MakeFaults(parts) => ready(local.faults.accept(parts)),
    Faults => ready(Ok(local.faults.views())),
    EndFaults(request) => ready(Ok(local.faults.end(request))),
}

async fn dispatch(
    cluster: &crate::Cluster,
    (from, access): (NodeId, Access),
    request: PeerRequest,
    reply: CallReply,
) {
    let local = &cluster.local;
    let (contents, is_full) = (&local.contents, access == Access::Full);
    match request {
        // The cache may still have a volume's earlier copies, whose names every node knows.
        PeerRequest::Content(ContentRequest::List(name))
            if !is_full && !contents.store().is_in_use(name) =>
        {
            let _ = reply.finish().await;
        }
        PeerRequest::Content(ContentRequest::Keep {
            volume,
            parts,
            from,
            kind,
        }) => {
            let copy = (volume, parts, from);
            local
                .volume_transfers
                .receive_volume(copy, kind, reply)
                .await;
        }
        PeerRequest::Content(ContentRequest::Archive(request)) => {
            local.volume_transfers.answer_archive(request, reply).await;
        }
        PeerRequest::Content(request) => contents.answer(from, request, reply).await,
        PeerRequest::Ingress(request) => {
            let node = local.for_ingress();
            local.ingress.answer_peer(&node, from, request, reply).await;
        }
        PeerRequest::Backup(request) => Box::pin(cluster.answer_backup(request, reply)).await,
        PeerRequest::Secret(call) => send(reply, &local.secrets.answer(from, call).await).await,
        PeerRequest::Batch(job, request) => {
            let changed = local.batch(contents, Some(from), job, request);
            respond::<call::Batch>(reply, &changed.await).await;
        }
        PeerRequest::Job { id, tasks } if !is_full => {
            let job = local.job(id, tasks).await;
            respond::<call::Job>(reply, &job.map(|job| job.map(|job| access.job(job)))).await;
        }
        PeerRequest::Events {
            follow,
            new_only,
            since_ms,
        } => {
            let events = local.events(follow, new_only, since_ms);
            let events = events.filter(move |event| {
                is_full || !event.as_ref().is_ok_and(|it| it.kind == EventKind::Exec)
            });
            respond_with_stream::<call::Events, _>(reply, Box::pin(events)).await;
        }
        PeerRequest::Endpoints => {
            respond_with_stream::<starling_services::Endpoints, _>(
                reply,
                local.services.local_endpoints(is_full),
            )
            .await;
        }
        PeerRequest::Exec { task, request, .. } => {
            let by = local.read(move |engine| views::node_ref(engine, &from));
            let output = async { local.exec(task, request, by.await?).await };
            let failed = |error| Box::pin(stream::iter([Err(error)])) as ItemStream<ExecOutput>;
            respond_with_stream::<call::Exec, _>(reply, output.await.unwrap_or_else(failed)).await;
        }
        PeerRequest::Join { proof, name } => {
            let admitted = starling_trust::join::admit(&local.handle, proof, &name).await;
            respond::<starling_trust::join::Join>(reply, &Ok::<_, ApiError>(admitted)).await;
        }
        PeerRequest::Logs { task, tail, follow } => {
            respond_with_stream::<call::Logs, _>(reply, local.logs(task, tail, follow)).await;
        }
        PeerRequest::Output(query) => {
            respond_with_stream::<call::Output, _>(reply, local.output(query)).await
        }
        PeerRequest::ApiAddresses => {
            let api = local.api.clone();
            respond::<call::ApiAddresses>(
                reply,
                &local.read(move |engine| api.for_clients(engine)).await,
            )
            .await;
        }
        PeerRequest::Volume(VolumeRequest::Use(volume)) => {
            respond::<super::volumes::Use>(reply, &local.volume_use(volume).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Status) => {
            respond::<super::volume_status::Status>(reply, &local.local_volumes().await).await
        }
        PeerRequest::Volume(VolumeRequest::RemoveLeftovers(volume)) => {
            respond::<call::RemoveLeftovers>(reply, &local.remove_leftovers(&volume).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Promote { volume, older }) => {
            respond::<call::Promote>(reply, &local.promote_volume(volume, older).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Adopt { volume, force }) => {
            respond::<call::Adopt>(reply, &local.adopt_volume(volume, force).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Survey(sources)) => {
            respond::<super::moving_in::Survey>(reply, &local.survey(sources).await).await;
        }
        PeerRequest::Volume(VolumeRequest::StopForeign(ids)) => {
            respond::<super::moving_in::StopForeign>(reply, &local.stop_foreign(&ids).await).await;
        }
        PeerRequest::Volume(VolumeRequest::MoveIn(data)) => {
            respond::<super::moving_in::MoveIn>(reply, &local.move_in(data).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Remove(volume)) => {
            respond::<call::Remove>(reply, &local.remove_volume(volume).await).await;
        }
        PeerRequest::Volume(VolumeRequest::Copy { volume, to, moves }) => {
            let progress = local.copy_volume(volume, to, moves).await;
            let failed = |error| Box::pin(stream::iter([Err(error)])) as ItemStream<_>;
            respond_with_stream::<call::Copy, _>(reply, progress.unwrap_or_else(failed)).await;
        }
        PeerRequest::Backlog(key, source) => {
            respond::<super::backlog::Backlog>(reply, &local.backlog(key, *source).await).await
        }
        PeerRequest::Promote(job, all) => {
            respond::<super::fleet::Promote>(reply, &local.promote(job, all).await).await;
        }
        PeerRequest::LatestImage(lookup) => {
            respond::<super::fleet::LatestImage>(reply, &local.latest_image(lookup).await).await;
        }
        PeerRequest::UsageRecords(query) => {
            respond::<super::usage::UsageRecords>(reply, &local.usage_records(query).await).await
        }
        PeerRequest::Performance(job) => {
            respond::<super::performance::Performance>(reply, &local.performance(job).await).await
        }
        PeerRequest::Connect {
            task,
            epoch,
            port,
            caller,
        } => {
            let key = (task, epoch);
            local
                .services
                .accept_connection(key, port, caller, reply)
                .await;
        }
        PeerRequest::Exchange { task, epoch, port } => {
            local.services.exchange((task, epoch), port, reply).await;
        }
        request @ plain_requests!() => answer(local, request, reply).await,
    }
}

impl NodeService {
    /// Summaries of the jobs that this node owns.
    pub(crate) async fn jobs(&self) -> Result<Vec<JobSummary>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine| {
            engine
                .jobs()
                .map(|job| views::summary(engine, job, dates))
                .collect()
        })
        .await
    }

    /// Summaries of the owned jobs that match a name or ID prefix.
    pub(crate) async fn find(&self, text: &str) -> Result<Vec<JobSummary>, ApiError> {
        let (wanted, dates) = (text.parse::<JobRef>()?, self.clock.dates());
        self.read(move |engine| {
            let is_wanted = |job: &&Job| {
                wanted.matches(job.id) || wanted.is_name_of(&job.spec.project, &job.spec.name)
            };
            let jobs = engine.jobs().filter(is_wanted);
            jobs.map(|job| views::summary(engine, job, dates)).collect()
        })
        .await
    }

    /// A job, if this node owns it.
    pub(crate) async fn job(
        &self,
        id: JobId,
        tasks: bool,
    ) -> Result<Option<starling_api::JobDetail>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine| {
            let job = engine.job(id);
            job.map(|job| views::detail(engine, job, tasks, dates))
        })
        .await
    }

    /// Selected tasks of a job, if this node owns it.
    pub(crate) async fn tasks(
        &self,
        job: JobId,
        tasks: Vec<u32>,
    ) -> Result<Option<Vec<TaskView>>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine| {
            let job = engine.job(job);
            job.map(|job| views::tasks(engine, job, &tasks, dates))
        })
        .await
    }

    /// The subset of `jobs` that this node owns or hosts.
    pub(crate) async fn known(&self, jobs: Vec<JobId>) -> Result<Vec<JobId>, ApiError> {
        self.read(move |engine| {
            let hosted: SortedSet<JobId> = engine.hosted().map(|hosted| hosted.job).collect();
            let known = |job: &JobId| engine.job(*job).is_some() || hosted.contains(job);
            jobs.into_iter().filter(known).collect()
        })
        .await
    }

    /// The placement decision for a task of an owned job.
    pub(crate) async fn why(
        &self,
        task: TaskId,
    ) -> Result<Option<starling_api::WhyView>, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine| why(engine, task, dates)).await
    }

    /// This node's report of network partitions.
    pub(crate) async fn account(&self) -> Result<PartitionReport, ApiError> {
        let dates = self.clock.dates();
        self.read(move |engine| partitions::account(engine, dates))
            .await
    }

    /// Stops an owned job or one of its tasks.
    pub(crate) async fn stop(&self, target: Target) -> Result<Stopped, ApiError> {
        let name = match target {
            Target::Job(job) => job.to_string(),
            Target::Task(task) => task.to_string(),
        };
        match self.command(Command::Stop(target)).await? {
            Reply::Stopping(tasks) => Ok(Stopped {
                target: name,
                tasks,
            }),
            other => Err(ApiError::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Leaves the cluster: the node's tasks are rescheduled and its daemon exits.
    pub(crate) async fn leave(&self) -> Result<NodeRef, ApiError> {
        let me = |engine: &Engine| views::node_ref(engine, &engine.gossip().me());
        let me = self.read(me).await?;
        let handle = self.handle.clone();
        // Do not wait, because the response must be sent before the daemon exits.
        starling_spawn::spawn(async move { handle.command(Command::Leave).await });
        Ok(me)
    }

    /// Starts or cancels a drain of this node.
    pub(crate) async fn drain(
        &self,
        on: bool,
        deadline: Option<Duration>,
    ) -> Result<Drain, ApiError> {
        self.command(Command::Drain { on, deadline }).await?;
        self.read(move |engine| Drain {
            node: views::node_ref(engine, &engine.gossip().me()),
            draining: on,
            running: engine.gossip().my_load().running,
        })
        .await
    }
}
