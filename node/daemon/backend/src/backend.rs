//! The HTTP server's backend. Any node serves requests for the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use starling_api::{
    AllocationsView, Answer, ApiError, ArchiveProgress, Change, Changed, ClassView, CopyVolume,
    Drain, EstimateView, Event, ExecInput, ExecOutput, ExecRequest, ExportVolume, FaultRequest,
    FaultView, FaultsView, Health, ImageStatus, ImbalanceView, ImportVolume, ItemStream, JobDetail,
    JobSummary, LinkView, LogChunk, LogEntry, LogOptions, NodeRef, NodeView, OfferAnswered,
    OfferQuery, Offers, PartitionView, PerformanceView, ProjectList, RemoveSecret, Renewed,
    ResidentsView, ResultsView, Retried, SecretStored, SecretView, ServiceView, SetProject,
    SetSecret, Stopped, Submitted, TaskResults, TokenView, TraefikView, Triggered, TrustChange,
    TrustChanged, TrustView, VolumeDetail, VolumeList, VolumeProgress, VolumeView, WhyView, codes,
};
use starling_content::{Part, Store};
use starling_engine::declared::Edit;
use starling_http::backend::OfferAnswer;
use starling_http::{Backend, JobRef, Listeners, LogsOf, StopTarget, TaskRef, VolumeChange};
use starling_peer::batch::BatchRequest;
use starling_peer::call;
use starling_sorted::Order as _;
use starling_trust::users::Users;
use starling_views::merge_jobs::merge_jobs_by_owner;
use starling_views::partitions::partitions;
use starling_views::{classes, runs, views, volumes};
use starling_wire::{JobSpec, NodeId};
use tokio_util::sync::CancellationToken;

use super::Cluster;
use super::gather::{Gather, retained_events};
use super::job_logs::{parse, unreachable};

impl Cluster {
    /// Serves the HTTP API.
    pub fn serve_api(
        self,
        mut listeners: Listeners,
        users: Users,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        listeners.try_files_with("/proc/self/exe".into());
        listeners.serve_users(Arc::new(self), Some(Arc::new(users)), stop)
    }
}

#[async_trait]
impl Backend for Cluster {
    async fn submit(&self, mut spec: JobSpec) -> Result<Submitted, ApiError> {
        self.local.secrets.pin(&mut spec).await?;
        let mut warnings = self.resolve_image(&mut spec).await;
        let _guard = match &spec.key[..] {
            "" => None,
            _ => match self.reserve_key(&spec).await? {
                (_, Some(submitted)) => return Ok(submitted),
                (guard, None) => Some(guard),
            },
        };
        warnings.extend(self.namesake_warning(&spec).await);
        if spec.container.is_some() {
            warnings.extend(self.move_in(vec![spec.clone()]).await?);
        }
        let has_files = spec.contents().next().is_some();
        // Protects the files from eviction until the accepted job pins them.
        let held = self.contents.check_files(&spec).await?;
        let mut submitted = match spec.replaces {
            Some(before) => self.submit_replacement(before, spec).await?,
            None => self.local.submit(spec).await?,
        };
        if let (true, Ok(job)) = (has_files, submitted.job.parse()) {
            submitted.file_copies = Some(self.contents.spread(job).await);
        }
        drop(held);
        submitted.warnings.extend(warnings);
        Ok(submitted)
    }

    async fn secrets(&self) -> Result<Answer<SecretView>, ApiError> {
        self.local.secrets.list().await
    }

    async fn set_secret(&self, request: SetSecret) -> Result<SecretStored, ApiError> {
        self.local.secrets.set(request).await
    }

    async fn remove_secret(&self, request: RemoveSecret) -> Result<Answer<SecretView>, ApiError> {
        self.local.secrets.remove(request).await
    }

    async fn change(&self, job: JobRef, change: Change) -> Result<Changed, ApiError> {
        self.change_job(&job, change).await
    }

    async fn performance(&self, job: JobRef) -> Result<PerformanceView, ApiError> {
        self.job_performance(&job).await
    }

    async fn retarget(&self, job: JobRef, spec: JobSpec) -> Result<Changed, ApiError> {
        self.retarget_job(&job, spec).await
    }

    async fn unpin(&self, job: JobRef) -> Result<Changed, ApiError> {
        self.unpin_job(&job).await
    }

    async fn estimate(&self, spec: JobSpec) -> Result<EstimateView, ApiError> {
        self.estimate_job(spec).await
    }

    async fn trigger(&self, job: JobRef) -> Result<Triggered, ApiError> {
        self.trigger_job(&job).await
    }

    async fn image_status(&self, job: JobRef) -> Result<ImageStatus, ApiError> {
        self.check_image(&job).await
    }

    async fn jobs(&self) -> Result<Answer<JobSummary>, ApiError> {
        let local = self.local.jobs().await?;
        let (answers, silent) = self.job_lists(&call::Jobs, &local).await?;
        let responsive = std::iter::once(self.net.node())
            .chain(answers.iter().map(|it| it.0))
            .collect();
        let remote = answers
            .into_iter()
            .map(|(node, jobs)| (node.to_string(), jobs));
        let reports = std::iter::once((self.me.id.clone(), local)).chain(remote);
        let mut items = merge_jobs_by_owner(reports);
        items.order_by(|a, b| (b.submitted_at_ms, &b.id).cmp(&(a.submitted_at_ms, &a.id)));
        runs::add_last_runs(&mut items);
        self.add_checks_to_jobs(&mut items, responsive).await;
        Ok(Answer { items, silent })
    }

    async fn job(&self, job: JobRef, tasks: bool) -> Result<JobDetail, ApiError> {
        let (id, owner) = self.find(&job).await?;
        let mut job = self.job_from(id, &owner, tasks).await?;
        let failures = self.add_checks_to_tasks(&mut job.tasks).await;
        crate::checks::add_to_health(&mut job.summary, &failures);
        Ok(job)
    }

    async fn job_of_task(&self, task: TaskRef) -> Result<JobDetail, ApiError> {
        let (id, owner) = self.find(&task.job).await?;
        let mut job = self.job_from(id, &owner, false).await?;
        job.tasks = self.tasks_from(id, &owner, vec![task.index]).await?;
        self.add_checks_to_tasks(&mut job.tasks).await;
        Ok(job)
    }

    async fn stop(&self, target: StopTarget) -> Result<Stopped, ApiError> {
        match &target {
            StopTarget::Job(job) => {
                let (id, owner) = self.find(job).await?;
                self.recording(
                    id,
                    &owner,
                    Edit::stop(),
                    self.ask(&owner, call::StopJob(id)),
                )
                .await
            }
            StopTarget::Task(task) => {
                let (id, owner) = self.find_task(task).await?;
                self.ask(&owner, call::StopTask(id)).await
            }
        }
    }

    async fn exec(
        &self,
        task: TaskRef,
        request: ExecRequest,
    ) -> Result<ItemStream<ExecOutput>, ApiError> {
        self.exec_in_task(&task, request).await
    }

    async fn exec_input(&self, session: String, input: ExecInput) -> Result<(), ApiError> {
        self.send_exec_input(&session, input).await
    }

    async fn why(&self, task: TaskRef) -> Result<WhyView, ApiError> {
        self.explain(&task).await
    }

    async fn why_at(&self, task: TaskRef, at_ms: u64) -> Result<WhyView, ApiError> {
        self.explain_at(&task, at_ms).await
    }

    async fn logs(
        &self,
        task: TaskRef,
        tail: Option<u64>,
        follow: bool,
    ) -> Result<ItemStream<LogChunk>, ApiError> {
        let (id, host) = self.host_of_output(&task).await?;
        if host.id == self.me.id {
            return Ok(self.local.logs(id, tail, follow));
        }
        let node = parse(&host)?;
        let request = call::Logs {
            task: id,
            tail,
            follow,
        };
        let stream = starling_peer::subscribe(&self.net, node, &request).await;
        stream.map_err(|error| unreachable(&host, error))
    }

    async fn job_logs(
        &self,
        job: JobRef,
        wanted: LogsOf,
        options: LogOptions,
    ) -> Result<ItemStream<LogEntry>, ApiError> {
        self.job_output(&job, wanted, options).await
    }

    async fn nodes(&self) -> Result<Answer<NodeView>, ApiError> {
        self.local.read(views::nodes).await.map(Answer::complete)
    }

    async fn snapshot(&self) -> Result<starling_api::whatif::Snapshot, ApiError> {
        self.take_snapshot().await
    }

    async fn links(&self) -> Result<Answer<LinkView>, ApiError> {
        self.link_views().await
    }

    async fn traefik(&self) -> Result<TraefikView, ApiError> {
        self.local.handle.notes().proxy_polled_at = Some(tokio::time::Instant::now());
        starling_ingress::traefik(&self.local.for_ingress()).await
    }

    async fn classes(&self) -> Result<Answer<ClassView>, ApiError> {
        self.local
            .read(classes::classes)
            .await
            .map(Answer::complete)
    }

    async fn forget_class(&self, class: String) -> Result<(), ApiError> {
        self.local.forget_class(class).await
    }

    async fn volume(&self, volume: String) -> Result<VolumeDetail, ApiError> {
        self.inspect_volume(&volume).await
    }

    async fn export_volume(
        &self,
        volume: String,
        request: ExportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError> {
        self.export_archive(volume, request).await
    }

    async fn import_volume(
        &self,
        volume: String,
        request: ImportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError> {
        self.import_archive(volume, request).await
    }

    async fn copy_volume(
        &self,
        volume: String,
        request: CopyVolume,
    ) -> Result<ItemStream<VolumeProgress>, ApiError> {
        self.send_volume(&volume, &request.node, request.moves)
            .await
    }

    async fn remove_volume(&self, volume: String) -> Result<(), ApiError> {
        self.delete_volume(&volume, false).await
    }

    async fn volumes(&self) -> Result<Answer<VolumeView>, ApiError> {
        self.local.read(volumes::all).await.map(Answer::complete)
    }

    async fn services(&self) -> Result<Answer<ServiceView>, ApiError> {
        self.list_services().await
    }

    async fn forget_volume(&self, volume: String) -> Result<(), ApiError> {
        self.protect_running_tasks(&volume).await?;
        self.local.forget_volume(volume, false).await
    }

    async fn volume_status(&self) -> Result<VolumeList, ApiError> {
        self.list_volumes().await
    }

    async fn change_volume(
        &self,
        volume: String,
        change: VolumeChange,
    ) -> Result<Option<VolumeView>, ApiError> {
        self.apply_volume_change(volume, change).await
    }

    async fn projects(&self) -> Result<ProjectList, ApiError> {
        self.list_projects().await
    }

    async fn set_project(&self, change: SetProject) -> Result<ProjectList, ApiError> {
        self.change_project(change).await
    }

    async fn allocations(&self) -> Result<Answer<AllocationsView>, ApiError> {
        self.list_allocations().await
    }

    async fn rebalance(&self, job: Option<JobRef>) -> Result<Answer<ImbalanceView>, ApiError> {
        self.rebalance_services(job).await
    }

    async fn class_pairs(&self) -> Result<Answer<starling_api::PairView>, ApiError> {
        self.local
            .read(classes::interference)
            .await
            .map(Answer::complete)
    }

    async fn export_classes(&self) -> Result<starling_api::ClassTable, ApiError> {
        self.local.read(starling_views::class_table::export).await
    }

    async fn import_classes(
        &self,
        table: starling_api::ClassTable,
    ) -> Result<starling_api::ClassesImported, ApiError> {
        use starling_views::class_table::{select, validate};
        let cells = validate(&table)?;
        let (cells, result) = self.local.read(move |engine| select(engine, cells)).await?;
        self.local
            .command(starling_engine::Command::ImportClasses(cells))
            .await?;
        Ok(result)
    }

    async fn partitions(&self) -> Result<Answer<PartitionView>, ApiError> {
        let mut accounts = vec![self.local.account().await?];
        let (reports, silent) = self.ask_all(&call::Cuts).await?;
        accounts.extend(reports.into_iter().map(|(_, account)| account));
        let items = partitions(&accounts);
        Ok(Answer { items, silent })
    }

    async fn drain(
        &self,
        node: String,
        on: bool,
        deadline: Option<Duration>,
    ) -> Result<Drain, ApiError> {
        match self.member(&node).await? {
            None => self.local.drain(on, deadline).await,
            Some(node) => starling_peer::ask(&self.net, node, &call::Drain { on, deadline }).await,
        }
    }

    async fn leave(&self, node: String) -> Result<NodeRef, ApiError> {
        match self.member(&node).await? {
            None => self.local.leave().await,
            Some(node) => self.ask_to_leave(node).await,
        }
    }

    async fn remove_node(&self, node: String, force: bool) -> Result<NodeRef, ApiError> {
        self.remove_member(&node, force).await
    }

    async fn start(&self, job: JobRef) -> Result<Changed, ApiError> {
        self.start_job(&job).await
    }

    async fn retry(&self, job: JobRef) -> Result<Retried, ApiError> {
        self.retry_job(&job).await
    }

    async fn scale_pool(
        &self,
        job: JobRef,
        count: u32,
        remove: Vec<u32>,
    ) -> Result<Changed, ApiError> {
        let request = BatchRequest::Scale { count, remove };
        let job = self.change_batch(&job, request).await?.0.to_string();
        Ok(Changed { job, is_new: false })
    }

    async fn renew(&self, job: JobRef) -> Result<Renewed, ApiError> {
        let (job, keep_alive_ms) = self.change_batch(&job, BatchRequest::Renew).await?;
        Ok(Renewed::new(job.to_string(), keep_alive_ms))
    }

    async fn offers(&self, job: JobRef, query: OfferQuery) -> Result<Offers, ApiError> {
        self.job_offers(&job, query).await
    }

    async fn answer_offer(
        &self,
        task: TaskRef,
        epoch: Option<u64>,
        answer: OfferAnswer,
    ) -> Result<OfferAnswered, ApiError> {
        self.answer(&task, epoch, answer).await
    }

    async fn restart_task(&self, task: TaskRef) -> Result<Changed, ApiError> {
        self.restart_one_task(&task).await
    }

    async fn remove_job(&self, job: JobRef) -> Result<JobSummary, ApiError> {
        self.remove_finished(&job).await
    }

    async fn events(&self, follow: bool, new_only: bool) -> Result<ItemStream<Event>, ApiError> {
        match follow {
            true => Gather::follow(self.clone(), new_only, 0).await,
            false => retained_events(self, new_only, 0).await,
        }
    }

    async fn events_since(
        &self,
        follow: bool,
        since_ms: u64,
    ) -> Result<ItemStream<Event>, ApiError> {
        match follow {
            true => Gather::follow(self.clone(), false, since_ms).await,
            false => retained_events(self, false, since_ms).await,
        }
    }

    async fn residents(&self) -> Result<Answer<ResidentsView>, ApiError> {
        let (local, remote) = tokio::join!(self.local.residents(), self.ask_all(&call::Residents));
        let (remote, silent) = remote?;
        let remote = remote.into_iter().map(|(_, residents)| residents);
        let mut items: Vec<ResidentsView> = std::iter::once(local?).chain(remote).collect();
        items.order_by(|a, b| (&a.node.name, &a.node.id).cmp(&(&b.node.name, &b.node.id)));
        Ok(Answer { items, silent })
    }

    async fn results(&self, task: TaskRef) -> Result<ResultsView, ApiError> {
        let (id, owner) = self.find_task(&task).await?;
        let view = self.tasks_from(id.job, &owner, vec![id.index]).await?.pop();
        let view = view.ok_or_else(|| ApiError::not_found("task", &id.to_string()))?;
        self.contents.results(id, &view).await
    }

    async fn job_results(
        &self,
        job: JobRef,
        index: Option<u32>,
    ) -> Result<Vec<TaskResults>, ApiError> {
        let (id, owner) = self.find(&job).await?;
        let mut job = self.job_from(id, &owner, index.is_none()).await?;
        if job.spec.collect.is_empty() {
            let problem = format!("job {id} has no output files");
            return Err(
                ApiError::new(codes::NOT_FOUND, problem).with_remedy("set `collect` in the job")
            );
        }
        if let Some(index) = index {
            job.tasks = self.tasks_from(id, &owner, vec![index]).await?;
        }
        self.contents.locate_results(id, &job.tasks).await
    }

    async fn read_part(&self, node: NodeId, part: Part) -> Result<Vec<u8>, ApiError> {
        self.contents.read_part(node, part).await
    }

    fn store(&self) -> &Store {
        self.contents.store()
    }

    async fn token(&self) -> Result<TokenView, ApiError> {
        let token = self.members().default_token().await?;
        Ok(TokenView { token })
    }

    async fn trust(&self) -> Result<TrustView, ApiError> {
        self.members().view().await
    }

    async fn change_trust(
        &self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> Result<TrustChanged, ApiError> {
        self.change_membership(change, recovery_key).await
    }

    async fn join(&self, token: String) -> Result<(), ApiError> {
        self.join_cluster(token).await
    }

    async fn health(&self) -> Result<Health, ApiError> {
        let health = Health {
            status: "ok".to_owned(),
            node: self.me.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: self.membership.cluster_id().to_string(),
        };
        // Reading from the engine proves that the engine is responsive, not only the HTTP server.
        self.local.read(move |_| health).await
    }

    async fn make_faults(&self, faults: Vec<FaultRequest>) -> Result<FaultsView, ApiError> {
        self.inject_faults(&faults).await
    }

    async fn faults(&self) -> Result<Answer<FaultView>, ApiError> {
        self.all_faults(&call::Faults).await
    }

    async fn end_faults(&self) -> Result<Answer<FaultView>, ApiError> {
        self.all_faults(&call::EndFaults(None)).await
    }

    async fn metrics(&self) -> Result<String, ApiError> {
        self.local.metrics().await
    }

    async fn metrics_of(&self, node: String) -> Result<String, ApiError> {
        match self.member(&node).await? {
            None => self.local.metrics().await,
            Some(node) => starling_peer::ask(&self.net, node, &call::Metrics).await,
        }
    }
}
