//! Backups of the cluster: their settings, their state, and the node that runs restic.

mod calls;
mod inventory;
mod maintenance;
mod progress;
mod recovery;
mod restore;
mod run;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use starling_api::{
    ApiError, BackupKey, BackupProgress, BackupStatus, BackupView, InitBackup, ItemStream, Problem,
    RestoreBackup, SelectBackup, SetBackup, codes,
};
use starling_backup::inventory::peers;
use starling_backup::journal::{self, Journal};
use starling_backup::key::{self, Access};
use starling_backup::restic::{self, Repository};
use starling_backup::restores::{self, RestoreReport};
use starling_backup::retention::Commit;
use starling_backup::schedule::{
    Attempt, Outcome, Plan, Policy, Record, Report, Settings, State, lost_settings,
};
use starling_http::backend::backups::Backups;
use starling_peer::backup::{Confidential, Operation};
use starling_sorted::SortedMap;
use starling_views::views::node_ref;
use starling_wire::{NodeId, codec};
use tokio::sync::Notify;

use crate::{Cluster, NodeService};
pub(crate) use inventory::SETTLE_TIME;
pub(crate) use progress::{Progress, report};

/// This node's part in backups. Clones share their state.
#[derive(Clone)]
pub struct BackupService(Arc<Shared>);

struct Shared {
    data_dir: Arc<Path>,
    /// The text of the node's configuration file.
    configuration: String,
    journal: Mutex<Journal>,
    /// Held while the journal is written.
    writing: tokio::sync::Mutex<()>,
    running: Mutex<Option<Progress>>,
    /// The ID of the backup that this node restores, and the progress of that.
    restoring: Mutex<Option<(String, Progress)>>,
    /// The failure of the last restore, if no client has seen it.
    restore_failure: Mutex<Option<String>>,
    /// Held by a run, a verification or a restore.
    turn: Arc<tokio::sync::Mutex<()>>,
    cancelled: Notify,
    /// By snapshot, because each manifest takes a call of restic. `None` for a fragment.
    manifests: Mutex<SortedMap<String, Option<(Commit, BackupView)>>>,
    /// On a holder of the settings, the last state of all admins.
    state: Mutex<Option<State>>,
}

impl BackupService {
    pub fn open(data_dir: &Path, configuration: String) -> Self {
        Self(Arc::new(Shared {
            data_dir: data_dir.into(),
            configuration,
            journal: Mutex::new(Journal::read(data_dir)),
            writing: tokio::sync::Mutex::default(),
            running: Mutex::default(),
            restoring: Mutex::default(),
            restore_failure: Mutex::default(),
            turn: Arc::default(),
            cancelled: Notify::new(),
            manifests: Mutex::default(),
            state: Mutex::default(),
        }))
    }

    fn journal(&self) -> Journal {
        self.0.journal.lock().clone()
    }

    async fn change(&self, change: impl FnOnce(&mut Journal)) {
        let _writing = self.0.writing.lock().await;
        let (before, data_dir) = (self.journal(), Arc::clone(&self.0.data_dir));
        change(&mut self.0.journal.lock());
        let after = self.journal();
        if after != before {
            // Fails only when the Tokio runtime shuts down.
            let _ = starling_spawn::spawn_blocking(move || after.write(&data_dir)).await;
        }
    }

    pub(crate) fn last_state(&self) -> Option<State> {
        self.0.state.lock().clone()
    }
}

fn not_set_up() -> ApiError {
    ApiError::new(
        codes::NOT_FOUND,
        "no reachable admin node has settings for backups",
    )
    .with_remedy("run `starling backup init`, or start the admins that have them")
}

fn decode(value: &[u8]) -> Result<Settings, ApiError> {
    codec::decode_shared(value, value.len()).map_err(|error| {
        ApiError::internal(format!("cannot read the settings of backups: {error}"))
    })
}

impl NodeService {
    /// The cluster's time, in milliseconds since 1970.
    pub(crate) fn date_ms(&self) -> u64 {
        self.handle.trust().date().as_millis()
    }

    async fn backup_report(&self) -> Report {
        let settings = self
            .secrets
            .held_backup_settings()
            .await
            .and_then(|it| decode(&it).ok());
        let running = self
            .backups
            .0
            .running
            .lock()
            .as_ref()
            .map(Progress::current);
        Report {
            plan: settings.map(|it| it.plan),
            record: self.backups.journal().record,
            running,
            has_restic: restic::is_installed(),
            has_ended: self.secrets.has_removed_backup_settings(),
            restores: self.restore_report().await.unwrap_or_default(),
        }
    }

    async fn restore_report(&self) -> Result<RestoreReport, ApiError> {
        let read = |engine: &starling_engine::Engine| {
            let me = node_ref(engine, &engine.gossip().me());
            (RestoreReport::of(engine), me)
        };
        let (mut report, me) = self.read(read).await?;
        let restoring = self.backups.0.restoring.lock().clone();
        report.running = restoring.map(|(backup, progress)| {
            let step = progress.current().step;
            format!("{} is restoring backup {backup}: {step}", me.label())
        });
        report.failure = self.backups.0.restore_failure.lock().clone();
        Ok(report)
    }

    async fn learn_record(&self, news: Record) {
        let now_ms = self.date_ms();
        self.backups
            .change(|it| {
                it.record = Record::merged(&news.target, [&it.record, &news].into_iter(), now_ms)
            })
            .await;
    }
}

/// The state of backups and restores, as `status` needs it.
pub(crate) struct BackupHealth {
    /// `None` unless backups are set up.
    pub(crate) record: Option<Record>,
    pub(crate) problem: Option<Problem>,
    pub(crate) restores: Vec<Problem>,
}

impl Cluster {
    fn is_admin(&self, node: &NodeId) -> bool {
        self.local.handle.roster().borrow().is_admin(node)
    }

    async fn node_label(&self, node: NodeId) -> String {
        let name = self.local.read(move |engine| node_ref(engine, &node)).await;
        name.map_or_else(|_| node.short(), |it| it.label().to_owned())
    }

    /// The knowledge of the reachable admins.
    async fn backup_reports(&self) -> Result<Vec<(NodeId, Report)>, ApiError> {
        let admins = self
            .local
            .read(peers)
            .await?
            .into_iter()
            .filter(|it| self.is_admin(it));
        let asked = admins.map(|node| async move {
            Some((
                node,
                starling_peer::ask(&self.net, node, &calls::State)
                    .await
                    .ok()?,
            ))
        });
        let (mut reports, me) = (
            Vec::from_iter(join_all(asked).await.into_iter().flatten()),
            self.net.node(),
        );
        if self.is_admin(&me) {
            reports.push((me, self.local.backup_report().await));
        }
        Ok(reports)
    }

    /// Merges reports, and stores the result on the admins that need it.
    async fn settle(&self, reports: &[(NodeId, Report)]) -> Option<State> {
        let (state, me) = (State::of(reports, self.local.date_ms()), self.net.node());
        let is_holder = reports.iter().any(|it| it.0 == me && it.1.plan.is_some());
        *self.local.backups.0.state.lock() = state.clone().filter(|_| is_holder);
        let target = match &state {
            Some(state) if is_holder => {
                self.local.learn_record(state.record.clone()).await;
                state.plan.target.clone()
            }
            _ => return state,
        };
        let (call, unaware) = (
            calls::Expect(target.clone()),
            reports
                .iter()
                .filter(|it| it.1.plan.is_none() && it.1.record.target != target),
        );
        // The next poll repeats a failed call.
        join_all(unaware.map(|it| starling_peer::ask(&self.net, it.0, &call))).await;
        state
    }

    /// The state of backups, unless they are not set up.
    async fn backup_state(&self) -> Result<Option<State>, ApiError> {
        Ok(self.settle(&self.backup_reports().await?).await)
    }

    pub(crate) async fn backup_health(&self) -> Result<BackupHealth, ApiError> {
        let reports = self.backup_reports().await?;
        let restores = Vec::from_iter(reports.iter().map(|(_, report)| &report.restores));
        let (record, problem) = match self.settle(&reports).await {
            Some(state) => {
                let problem = state.problem(self.local.date_ms());
                (Some(state.record), problem)
            }
            None => (None, lost_settings(&reports)),
        };
        Ok(BackupHealth {
            record,
            problem,
            restores: restores::problems(&restores),
        })
    }

    async fn stored_settings(&self) -> Result<Option<Settings>, ApiError> {
        self.local
            .secrets
            .backup_settings()
            .await?
            .map(|it| decode(&it))
            .transpose()
    }

    fn repository(&self, access: Access, writes: bool) -> Result<Repository, ApiError> {
        access.check()?;
        let work_dir = writes
            .then(|| journal::directory(&self.data_dir))
            .transpose();
        let work_dir = work_dir.map_err(|error| {
            ApiError::new(
                codes::STORAGE,
                format!("cannot create a directory for restic: {error}"),
            )
        })?;
        Ok(Repository {
            access,
            host: self.net.node().short(),
            work_dir,
            date_ms: (Instant::now(), self.local.date_ms()),
        })
    }

    async fn runner(&self, state: &State) -> Result<NodeId, ApiError> {
        let text = format!(
            "{}, which runs restic, is unreachable or no admin",
            self.node_label(state.plan.node).await
        );
        state.runner.ok_or_else(|| {
            ApiError::new(codes::UNAVAILABLE, text)
                .with_remedy("start it, or run `starling backup set --node NODE`")
        })
    }

    async fn on_runner(
        &self,
        operation: Operation,
    ) -> Result<ItemStream<BackupProgress>, ApiError> {
        let state = self.backup_state().await?.ok_or_else(not_set_up)?;
        self.operate_on(self.runner(&state).await?, operation).await
    }

    async fn complete_on(&self, node: NodeId, operation: Operation) -> Result<(), ApiError> {
        let mut progress = self.operate_on(node, operation).await?;
        while progress.next().await.transpose()?.is_some() {}
        Ok(())
    }

    fn new_plan(&self, access: &Access, policy: Policy) -> Plan {
        let (target, repository) = (access.id(), access.repository.clone());
        Plan {
            target,
            repository,
            node: self.net.node(),
            fails_over: access.is_s3(),
            policy,
            is_paused: false,
            changed_ms: 0,
            paused_jobs: Vec::new(),
        }
    }

    async fn changed_settings(
        &self,
        mut settings: Settings,
        change: SetBackup,
    ) -> Result<Settings, ApiError> {
        let plan = &mut settings.plan;
        if let Some(schedule) = change.schedule {
            plan.policy.schedule = Vec::from_iter(schedule.split_whitespace()).join(" ");
        }
        plan.policy.time_zone = change
            .time_zone
            .unwrap_or_else(|| plan.policy.time_zone.clone());
        plan.policy.keep = change.keep.unwrap_or_else(|| plan.policy.keep.clone());
        plan.is_paused = change.paused.unwrap_or(plan.is_paused);
        plan.policy.check()?;
        if let Some(name) = change.node {
            plan.node = self.member(&name).await?.unwrap_or_else(|| self.net.node());
            if !self.is_admin(&plan.node) {
                return Err(ApiError::invalid(
                    "node",
                    "a worker cannot make backups",
                    "choose an admin node",
                ));
            }
        }
        if let Some(text) = change.variables {
            settings.access.set_variables(&text)?;
        }
        settings.access.check().map(|()| settings)
    }

    async fn store_settings(&self, mut settings: Settings) -> Result<BackupStatus, ApiError> {
        settings.plan.changed_ms = self
            .local
            .date_ms()
            .max(settings.plan.changed_ms.saturating_add(1));
        self.local
            .secrets
            .store_backup_settings(codec::encode(&settings))
            .await?;
        self.backup_status().await
    }

    /// Finishes an interrupted restore, and then starts the scheduled runs while this node is the scheduler. Never
    /// returns.
    pub fn schedule_backups(self, interval: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.resume_restore().await;
            loop {
                tokio::time::sleep(interval).await;
                if self.local.secrets.held_backup_settings().await.is_none() {
                    *self.local.backups.0.state.lock() = None;
                } else if let Some((state, started_ms)) = self.due_backup().await
                    && let Err(error) = async { self.complete_on(self.runner(&state).await?, Operation::Run).await }.await
                    // Otherwise the runner has recorded the result, or is still at work.
                    && self.due_backup().await.is_some_and(|(after, _)| after.record == state.record)
                {
                    let attempt = Some(Attempt {
                        started_ms,
                        ended_ms: self.local.date_ms(),
                        outcome: Outcome::Failed(error.to_string()),
                    });
                    self.local
                        .learn_record(Record {
                            attempt,
                            ..state.record
                        })
                        .await;
                }
            }
        })
    }

    async fn due_backup(&self) -> Option<(State, u64)> {
        let (state, now_ms) = (self.backup_state().await.ok()??, self.local.date_ms());
        (state.scheduler == self.net.node()
            && state.running.is_none()
            && state.next_ms(now_ms)? <= now_ms)
            .then_some((state, now_ms))
    }
}

#[async_trait]
impl Backups for Cluster {
    async fn init_backups(&self, request: InitBackup) -> Result<BackupKey, ApiError> {
        let old = self.stored_settings().await?;
        if let Some(old) = old.as_ref().filter(|_| !request.force) {
            let remedy = "use `starling backup set`, or --force for another repository or a new key; if your key file is lost, you need a new key";
            return Err(ApiError::invalid(
                "force",
                format!("backups already go to {}", old.plan.repository),
                remedy,
            ));
        }
        let same = old
            .as_ref()
            .filter(|it| it.access.repository == request.repository)
            .cloned();
        let access = same.as_ref().map_or_else(
            || Access::new(request.repository),
            |it| Ok(it.access.clone()),
        )?;
        let mut plan = same.as_ref().map_or_else(
            || self.new_plan(&access, Policy::default()),
            |it| it.plan.clone(),
        );
        plan.changed_ms = old.map_or(0, |it| it.plan.changed_ms);
        let (seed, sealing) = key::generate()?;
        let settings = self
            .changed_settings(
                Settings {
                    plan,
                    access,
                    recipient: sealing.public(),
                },
                request.settings,
            )
            .await?;
        let text = Confidential(settings.access.text());
        self.complete_on(
            settings.plan.node,
            if same.is_some() {
                Operation::Probe(text)
            } else {
                Operation::Create(text)
            },
        )
        .await?;
        Ok(BackupKey {
            key: key::file(&settings.access, &seed),
            status: self.store_settings(settings).await?,
        })
    }

    async fn set_backups(&self, request: SetBackup) -> Result<BackupStatus, ApiError> {
        let (needs_probe, pauses) = (
            request.node.is_some() || request.variables.is_some(),
            request.paused == Some(true),
        );
        let mut settings = self.stored_settings().await?;
        let mut unstarted = Ok(());
        if request.paused == Some(false) {
            let jobs = settings
                .as_mut()
                .map(|it| std::mem::take(&mut it.plan.paused_jobs));
            unstarted = self.resume_schedules(jobs.unwrap_or_default()).await;
        }
        let settings = self
            .changed_settings(settings.ok_or_else(not_set_up)?, request)
            .await?;
        if needs_probe {
            self.complete_on(
                settings.plan.node,
                Operation::Probe(Confidential(settings.access.text())),
            )
            .await?;
        }
        let mut status = self.store_settings(settings).await?;
        if pauses && status.running.take().is_some() {
            self.on_runner(Operation::Cancel).await?.count().await;
        }
        unstarted.map(|()| status)
    }

    async fn backup_status(&self) -> Result<BackupStatus, ApiError> {
        let state = self.backup_state().await?.ok_or_else(not_set_up)?;
        Ok(BackupStatus {
            node: self
                .node_label(state.runner.unwrap_or(state.plan.node))
                .await,
            next_at_ms: state.next_ms(self.local.date_ms()),
            problem: state.problem(self.local.date_ms()),
            complete_at_ms: state.record.complete_ms,
            running: state.running,
            repository: state.plan.repository,
            paused: state.plan.is_paused,
            schedule: state.plan.policy.schedule,
            time_zone: state.plan.policy.time_zone,
            keep: state.plan.policy.keep,
        })
    }

    async fn list_backups(&self) -> Result<ItemStream<BackupProgress>, ApiError> {
        self.on_runner(Operation::List).await
    }

    async fn start_backup(&self) -> Result<ItemStream<BackupProgress>, ApiError> {
        self.on_runner(Operation::Run).await
    }

    async fn start_verification(
        &self,
        request: SelectBackup,
    ) -> Result<ItemStream<BackupProgress>, ApiError> {
        self.on_runner(Operation::Verify(request)).await
    }

    fn start_restore(&self, request: RestoreBackup, author: String) -> ItemStream<BackupProgress> {
        let cluster = self.clone();
        report(move |progress| {
            Box::pin(async move { cluster.restore_backup(request, author, progress).await })
        })
    }
}
