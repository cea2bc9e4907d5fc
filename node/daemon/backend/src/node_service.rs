//! The local part of API requests: this node's jobs, events and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use starling_api::{ApiError, Event, ItemStream, ResidentsView, WhyView};
use starling_driver::faults::Faults;
use starling_driver::pressure::SharedPressure;
use starling_engine::{Command, Engine, Reply};
use starling_exec::TaskPids;
use starling_exec::logs::Logs;
use starling_exec::sense::task_memory;
use starling_ingress::{Ingress, LocalNode};
use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_local::history::{self, History};
use starling_net::Net;
use starling_services::Directory;
use starling_transfer::Contents;
use starling_views::{classes, views};
use starling_volumes::VolumeTransfers;
use starling_volumes::data::VolumeData;
use starling_wire::TaskId;
use tokio_stream::wrappers::BroadcastStream;

use super::exec::Sessions;
use super::metrics;

/// Serves requests about this node, from local clients and from other nodes.
#[derive(Clone)]
pub struct NodeService {
    pub handle: Handle,
    pub keys: crate::Keys,
    pub labels: crate::Labels,
    pub pulled: crate::PulledImages,
    pub backups: crate::BackupService,
    pub usage: crate::UsageLog,
    pub reserved_hosts: crate::ReservedHosts,
    /// The output of this node's tasks.
    pub logs: Logs,
    pub shipper: Option<starling_local::shipping::Shipper>,
    /// The canary's latest pressure reading.
    pub felt: Arc<SharedPressure>,
    pub clock: Clock,
    pub net: Net,
    /// The main process IDs of this node's tasks.
    pub pids: [TaskPids; 2],
    /// Injected faults.
    pub faults: Faults,
    /// Open exec sessions.
    pub sessions: Sessions,
    /// The data of this node's named volumes.
    pub volumes: VolumeData,
    pub volume_transfers: VolumeTransfers,
    pub contents: Contents,
    /// The service directory.
    pub services: Directory,
    /// The ingress for external clients.
    pub ingress: Ingress,
    pub secrets: starling_secrets::Secrets,
    pub audit: starling_trust::audit::Audit,
    pub api: starling_trust::users::ApiAddress,
}

impl NodeService {
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        reader: impl FnOnce(&Engine) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        Ok(self.handle.read(reader).await?)
    }

    pub fn for_ingress(&self) -> LocalNode {
        LocalNode {
            handle: self.handle.clone(),
            net: Arc::new(self.net.clone()),
            clock: self.clock,
            services: self.services.clone(),
            secrets: self.secrets.clone(),
        }
    }

    /// Makes all nodes discard their observations of a class.
    pub(crate) async fn forget_class(&self, class: String) -> Result<(), ApiError> {
        let known = self.read(classes::classes).await?;
        if known.iter().all(|known| known.name != class) {
            return Err(ApiError::not_found("class", &class));
        }
        self.command(Command::ForgetClass(class)).await.map(drop)
    }

    pub(crate) async fn command(&self, command: Command) -> Result<Reply, ApiError> {
        self.handle.execute(command).await
    }

    /// The retained events, followed by new ones if `follow` is set. The subscription is active on return. If
    /// `since_ms` (milliseconds since 1970) is not 0, older events are also read from disk.
    pub(crate) fn events(&self, follow: bool, new_only: bool, since_ms: u64) -> ItemStream<Event> {
        let (retained, live) = self.handle.events.follow();
        let last = retained.last().map_or(0, |event| event.seq);
        let first = retained.first().map_or(u64::MAX, |event| event.seq);
        let retained = if new_only { Vec::new() } else { retained };
        let clock = self.clock;
        let with_wall_time = move |event: Arc<Event>| {
            let at_ms = clock.dates().of_millis(event.at_ms);
            Ok(Event {
                at_ms,
                ..(*event).clone()
            })
        };
        let in_range = move |event: &Result<Event, ApiError>| {
            let wanted = event.as_ref().map_or(true, |event| event.at_ms >= since_ms);
            std::future::ready(wanted)
        };
        let mut retained: ItemStream<Event> =
            Box::pin(stream::iter(retained).map(with_wall_time).filter(in_range));
        if since_ms > 0 && !new_only {
            let older = older(self.handle.events.history().clone(), since_ms, first);
            retained = Box::pin(older.chain(retained));
        }
        if !follow {
            return retained;
        }
        let live = BroadcastStream::new(live).filter_map(move |event| {
            // A slow reader misses some events, but the stream continues.
            let event = event.ok().filter(|event| event.seq > last);
            std::future::ready(event.map(with_wall_time))
        });
        Box::pin(retained.chain(live))
    }

    /// A task's placement decision at a given time, if it is in this node's history.
    pub(crate) async fn why_at(
        &self,
        task: TaskId,
        at_ms: u64,
    ) -> Result<Option<WhyView>, ApiError> {
        let history = self.handle.events.history().clone();
        history.flush().await;
        let why = starling_spawn::spawn_blocking(move || history.why(&task.to_string(), at_ms));
        why.await
            .map_err(|error| ApiError::internal(error.to_string()))
    }

    /// The tasks on this node, with their measurements.
    pub(crate) async fn residents(&self) -> Result<ResidentsView, ApiError> {
        let pids = self.pids.clone();
        let memory = starling_spawn::spawn_blocking(move || task_memory(&pids));
        let memory = memory.await.unwrap_or_default().into_iter();
        let memory: BTreeMap<String, u64> = memory
            .map(|(task, _, bytes)| (task.to_string(), bytes))
            .collect();
        let mut residents = self.read(views::residents).await?;
        for resident in &mut residents.tasks {
            resident.memory = memory.get(&resident.task).copied();
        }
        Ok(residents)
    }

    /// This node's metrics in the Prometheus text format.
    pub(crate) async fn metrics(&self) -> Result<String, ApiError> {
        let residents = self.residents().await?;
        let (net, felt) = (self.net.stats(), Arc::clone(&self.felt));
        let latency = Arc::clone(&self.handle.events.placements);
        let totals = self.services.totals().await;
        let connections = metrics::service_connections(&totals, self.services.proxy().failures());
        let (ingress, dates) = ((self.ingress.clone(), totals), self.clock.dates());
        let text = move |engine: &Engine| {
            metrics::text(
                engine,
                &net,
                &felt,
                &latency,
                &residents.tasks,
                &ingress,
                dates,
            )
        };
        Ok(self.read(text).await?
            + &connections
            + &metrics::shipping(self.shipper.as_ref())
            + &metrics::backups(self.backups.last_state(), self.date_ms()))
    }
}

/// The events on disk since `since_ms` with a sequence number below `before`. Loads one file at a time.
fn older(history: History, since_ms: u64, before: u64) -> ItemStream<Event> {
    let files = stream::once(async move {
        history.flush().await;
        stream::iter(history.files())
    });
    let events = files.flatten().then(move |path| async move {
        let in_range = move |event: &Event| event.seq < before && event.at_ms >= since_ms;
        let events = starling_spawn::spawn_blocking(move || {
            let events = history::read(&path, |_| true).map(|record| record.event);
            events.filter(in_range).collect::<Vec<_>>()
        });
        stream::iter(events.await.unwrap_or_default())
    });
    Box::pin(events.flatten().map(Ok))
}
