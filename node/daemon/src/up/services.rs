//! The parts of a running daemon: they start together, run until the node leaves, and stop in order.

use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use starling_api::CHAOS_LABEL;
use starling_backend::{
    BackupService, Cluster, Keys, NodeService, ReservedHosts, Sessions, forget, notify, serve,
};
use starling_cli::CliError;
use starling_driver::Journal;
use starling_driver::addresses::Addresses;
use starling_driver::driver::{Driver, JoinState, Parts};
use starling_driver::faults::{Faults, Site};
use starling_driver::links::Links;
use starling_driver::readiness::check;
use starling_driver::scrape::scrape;
use starling_driver::storage::Storage;
use starling_engine::{Config, Effects, Engine, Saved};
use starling_exec::Executor as _;
use starling_gossip::GossipConfig;
use starling_http::Listeners;
use starling_ingress::IngressListeners;
use starling_local::handle::{EventLog, Handle};
use starling_local::history::History;
use starling_local::identity::DataDir;
use starling_local::shipping::{self, Shipper};
use starling_local::timeouts::Timeouts;
use starling_local::traces::Tracer;
use starling_net::IncomingCall;
use starling_placement::Policy;
use starling_placement::subnet::SUBNETS_LABEL;
use starling_secrets::{SealingKey, Secrets};
use starling_services as services;
use starling_sorted::SortedSet;
use starling_spec::labels::INGRESS_ADDRESS;
use starling_store::Store;
use starling_transfer::{Contents, Stage, keep, keep_declared, keep_images};
use starling_trust::audit::Audit;
use starling_trust::users::{ApiAddress, Users, advertised_hosts};
use starling_volumes::VolumeTransfers;
use starling_volumes::data::VolumeData;
use starling_wire::{Ed25519, Epoch, TaskId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::admission::{Admission, Entry};
use super::machine::{Machine, Network};
use super::signals::{refused, until_left};
use super::{Shutdown, failed};
use crate::cli::{Placement, UpArgs};

/// Capacity of the driver's queue of volume events.
const VOLUME_EVENTS: usize = 64;

/// Capacity of the driver's queue of progress and check results.
const SCRAPED: usize = 64;

/// Runs a daemon until it shuts down.
pub(super) async fn run(
    args: &UpArgs,
    labels: starling_backend::Labels,
    data: &DataDir,
    mut admission: Admission,
    mut machine: Machine,
    store: Store,
    mut saved: Saved,
) -> Result<Shutdown, CliError> {
    let timeouts = Timeouts::from_env().map_err(failed)?;
    let addresses = open_addresses(&admission, &mut machine).await?;
    let (engine, first) = restore(args, &mut admission, &mut machine, &store, &mut saved).await?;
    let mut running: SortedSet<(TaskId, Epoch)> =
        saved.held.iter().map(|h| (h.task, h.epoch)).collect();
    let memory = machine.fixed.capacity.memory;
    let Machine {
        listeners,
        doors,
        shared_ingress,
        proxy,
        network: Network { net, events, calls },
        me,
        executor,
        exec_events,
        files,
        sensors,
        felt,
        clock,
        rules,
        isolation,
        ..
    } = machine;
    running.extend(executor.running_containers());
    let history = History::open(&data.path().join("history"), args.history);
    let tracer = args.otlp.as_ref().map(|url| Tracer::start(url, me.label()));
    let log = EventLog::new(history.clone(), tracer, clock.dates());
    let (handle, requests) = Handle::new(log.clone());
    let faults = Faults::new(Site {
        me: me.clone(),
        allows: allows_faults(args),
        executor: executor.clone(),
        events: log.clone(),
        clock,
    });
    let (journal, stored) = Journal::new(store, memory);
    let (join, joining) = watch::channel(JoinState::default());
    let settings = services::Settings {
        data_dir: data.path(),
        key: admission.key,
        for_machine: args.host_names,
        task_user: rules.task_user(),
    };
    let (directory, for_processes, watched) = services::begin(
        net.clone(),
        handle.clone(),
        &executor,
        proxy.clone(),
        &settings,
    );
    directory.impair_by(Arc::new(faults.clone()));
    let audit = Audit::open(
        &data.path().join("audit"),
        me.clone(),
        handle.trust().clone(),
    )?;
    let secrets = starling_secrets::Parts {
        me: engine.gossip().me(),
        key: SealingKey::from_seed(&admission.key),
        handle: handle.clone(),
        net: Arc::new(net.clone()),
        clock,
        audit: audit.clone(),
    };
    let secrets = Secrets::open(data.path(), secrets, &running).map_err(failed)?;
    let contents = Contents::new(
        files,
        &data.path().join("results"),
        executor.containers().clone(),
        handle.clone(),
        Arc::new(net.clone()),
        (me.clone(), clock),
        (args.transfer_rate, timeouts.fetch, rules.images()),
    );
    let contents = contents.map_err(failed)?;
    let volumes = VolumeTransfers {
        me: me.clone(),
        handle: handle.clone(),
        executor: executor.clone(),
        contents: contents.clone(),
        data: VolumeData::new(rules.volumes(), executor.clone()),
    };
    let shipper = args.ship_logs.clone().map(|receiver| {
        let shipper = Shipper::new(shipping::Settings {
            receiver,
            node: me.label().to_owned(),
            logs: executor.logs().dir().to_owned(),
            offsets: data.path().join("shipped.json"),
        });
        shipper.adopt(&engine);
        shipper
    });
    let usage = starling_backend::UsageLog::new(data.path(), args.history > 0);
    let local = NodeService {
        usage: usage.clone(),
        shipper: shipper.clone(),
        keys: Keys::default(),
        labels,
        pulled: starling_backend::PulledImages::default(),
        backups: BackupService::open(
            data.path(),
            crate::cli::LOADED_CONFIG.get().cloned().unwrap_or_default(),
        ),
        reserved_hosts: ReservedHosts::default(),
        audit: audit.clone(),
        api: ApiAddress {
            bound: listeners.tcp_addr(),
            advertised: advertised_hosts(&args.advertise),
        },
        handle: handle.clone(),
        logs: executor.logs().clone(),
        felt,
        clock,
        net: net.clone(),
        pids: executor.task_pids(),
        faults: faults.clone(),
        sessions: Sessions::new(executor.clone(), !args.no_exec),
        volumes: volumes.data.clone(),
        volume_transfers: volumes.clone(),
        contents: contents.clone(),
        services: directory.clone(),
        secrets: secrets.clone(),
        ingress: doors
            .as_ref()
            .map(|doors| doors.ingress.clone())
            .unwrap_or_default(),
    };
    executor.containers().bring_by(contents.members());
    let logins: Arc<dyn starling_exec::Logins> = Arc::new(secrets.clone());
    executor.containers().log_in_by(Arc::downgrade(&logins));
    let stage = Stage::open(contents.clone(), executor.clone(), secrets, &running);
    let (stage, stage_events) = stage.map_err(failed)?;
    stage.catch_up(&engine).await;
    let cluster = Cluster {
        contents: contents.clone(),
        local: local.clone(),
        net: net.clone(),
        membership: admission.membership.clone(),
        me,
        data_dir: data.path().into(),
    };
    let (tell, scraped) = mpsc::channel(SCRAPED);
    let looking = [
        starling_spawn::spawn(scrape(handle.clone(), executor.clone(), tell.clone())),
        starling_spawn::spawn(check(handle.clone(), executor.clone(), tell)),
        starling_spawn::spawn(watched),
        starling_spawn::spawn(shared_ingress.follow(handle.clone())),
        starling_spawn::spawn(cluster.clone().watch_backlogs()),
        starling_spawn::spawn(crate::upgrade::follow_log(
            cluster.clone(),
            !args.no_upgrade,
            timeouts.trial,
        )),
    ];
    let (audit_log, api) = (audit.clone(), local.api.clone());
    let users = Users::new(
        engine.gossip().me(),
        handle.clone(),
        net.clone(),
        audit_log,
        api,
    );
    let driver = Driver::new(Parts {
        trust: handle.publish_trust(&engine),
        notes: handle.shared_notes(),
        shipper,
        clock,
        engine,
        first,
        links: Links::new(net, events, faults.clone()),
        addresses,
        faults: faults.clone(),
        executor: executor.clone(),
        services: for_processes,
        rules,
        isolation,
        exec_events,
        stage,
        stage_events,
        volumes,
        volume_events: mpsc::channel(VOLUME_EVENTS),
        scraped,
        sensors,
        requests,
        journal,
        stored,
        storage: Storage::watch(executor.dir().to_owned(), timeouts.disk_check),
        events: log,
        signals: handle.signals(),
        join,
    });
    let driver = starling_spawn::spawn(driver.run());
    announce(&cluster, &admission, &listeners);
    handle.notes().reload_error = super::fallback::finish();
    let services = Services::start(
        args,
        timeouts,
        (listeners, users, doors),
        cluster,
        calls,
        looking,
    );
    let joined = || data.forget_join_token();
    let outcome = tokio::select! {
        outcome = until_left(driver, handle.clone(), faults, directory, data.path()) => outcome,
        refusal = refused(joining, admission.entry == Entry::Joins, joined) => Err(refusal),
    };
    if handle.restarts() {
        crate::readiness::begin_reload(data.path());
    }
    if outcome.is_err() {
        // The driver did not shut down, so stop the runner that this start may have launched.
        executor.shutdown(Duration::from_secs(1)).await;
    }
    proxy.finish(handle.keeps_tasks()).await;
    services.stop().await;
    let _ = tokio::time::timeout(
        Duration::from_secs(1),
        futures::future::join3(history.flush(), audit.flush(), usage.flush()),
    )
    .await;
    let code = outcome?;
    Ok(if handle.restarts() {
        Shutdown::Reload
    } else {
        Shutdown::Exit(code)
    })
}

/// Publishes the node's subnets if it can hold floating addresses.
async fn open_addresses(
    admission: &Admission,
    machine: &mut Machine,
) -> Result<Addresses, CliError> {
    let labels = &mut machine.fixed.labels;
    match Addresses::open(admission.membership.cluster_id().to_string()).await {
        Ok((addresses, subnets)) => {
            labels.extend(subnets.map(|it| (SUBNETS_LABEL.to_owned(), it)));
            Ok(addresses)
        }
        Err(error) if labels.contains_key(INGRESS_ADDRESS) => {
            Err(CliError::Other(format!("ingress_address: {error}")))
        }
        Err(error) => {
            tracing::debug!(%error, "this node holds no floating addresses");
            Ok(Addresses::default())
        }
    }
}

fn allows_faults(args: &UpArgs) -> bool {
    let mut labels = args.labels.iter();
    labels.any(|(key, value)| key == CHAOS_LABEL && value == "yes")
}

/// Restores the engine from the saved state. The new incarnation is on disk before any peer learns of it.
async fn restore(
    args: &UpArgs,
    admission: &mut Admission,
    machine: &mut Machine,
    store: &Store,
    saved: &mut Saved,
) -> Result<(Engine, Effects), CliError> {
    let config = Config {
        fixed: machine.fixed.clone(),
        seeds: std::mem::take(&mut admission.seeds),
        retention: args.retention,
        gossip: GossipConfig {
            byte_budget: args.gossip_budget,
            ..GossipConfig::default()
        },
        policy: Policy {
            classes: args.placement == Placement::Fit,
            ..Policy::default()
        },
        has_guard: std::env::var_os("STARLING_TEST_NO_GUARD").is_none(),
        ..Config::for_memory(machine.fixed.capacity.memory)
    };
    let mut seed = [0; 32];
    rand::TryRng::try_fill_bytes(&mut rand::rngs::SysRng, &mut seed).map_err(|_| {
        CliError::Other("cannot get random numbers from the operating system".into())
    })?;
    let held = std::mem::take(&mut machine.held);
    if saved.rows.is_empty() && !held.is_empty() {
        let tasks = held.len();
        tracing::warn!(
            tasks,
            "stopping running tasks that are not in the saved state"
        );
    }
    saved.held = held;
    let mut first = Effects::default();
    let engine = Engine::new(
        config,
        Box::new(Ed25519::from_seed(&admission.key)),
        saved,
        ChaCha12Rng::from_seed(seed),
        machine.clock.now(),
        &mut first,
    );
    let engine = engine.map_err(failed)?;
    let mut saves = std::mem::take(&mut admission.saves);
    saves.append(&mut first.saves);
    let rows = saves.into_iter().map(|save| (save.key, save.value));
    store.commit(rows.collect()).await.map_err(failed)?;
    Ok((engine, first))
}

/// The tasks that run beside the engine's driver.
struct Services {
    stop: CancellationToken,
    http: JoinHandle<()>,
    shipping: Option<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

impl Services {
    fn start(
        args: &UpArgs,
        timeouts: Timeouts,
        (listeners, users, doors): (Listeners, Users, Option<IngressListeners>),
        cluster: Cluster,
        calls: mpsc::Receiver<IncomingCall>,
        looking: [JoinHandle<()>; 6],
    ) -> Self {
        let stop = CancellationToken::new();
        let (local, contents) = (cluster.local.clone(), cluster.contents.clone());
        let others = [
            starling_spawn::spawn(cluster.membership.clone().follow(
                local.handle.clone(),
                cluster.net.clone(),
                cluster.me.name.clone(),
                cluster.data_dir.to_path_buf(),
            )),
            starling_spawn::spawn(forget(cluster.clone(), args.retention)),
            starling_spawn::spawn(notify::watch(
                cluster.clone(),
                args.notify.clone(),
                timeouts.notify,
            )),
            starling_spawn::spawn(local.secrets.clone().maintain()),
            starling_spawn::spawn(local.clone().record_usage(timeouts.usage)),
            starling_spawn::spawn(local.volumes.clone().delete_incomplete()),
            starling_spawn::spawn(keep(contents.clone())),
            starling_spawn::spawn(keep_declared(contents.clone())),
            starling_spawn::spawn(keep_images(contents.clone())),
            starling_spawn::spawn(cluster.clone().schedule_backups(timeouts.notify * 3)),
            starling_spawn::spawn(cluster.clone().pull_on_schedule()),
            starling_spawn::spawn(serve(cluster.clone(), calls)),
        ];
        let doors =
            doors.map(|doors| starling_spawn::spawn(doors.serve(cluster.local.for_ingress())));
        let others = looking.into_iter().chain(others).chain(doors).collect();
        let http = starling_spawn::spawn(cluster.serve_api(listeners, users, stop.clone()));
        let shipping = local
            .shipper
            .map(|it| starling_spawn::spawn(it.run(local.handle, stop.clone().cancelled_owned())));
        Self {
            stop,
            http,
            shipping,
            others,
        }
    }

    /// Gives requests in progress a short time to finish.
    async fn stop(self) {
        self.stop.cancel();
        let _ = tokio::time::timeout(Duration::from_secs(2), self.http).await;
        if let Some(shipping) = self.shipping {
            // It ends by itself unless the disk stalls.
            let _ = tokio::time::timeout(Duration::from_secs(5), shipping).await;
        }
        for service in self.others {
            service.abort();
        }
    }
}

fn announce(cluster: &Cluster, admission: &Admission, listeners: &Listeners) {
    let id = admission.membership.cluster_id();
    let how = match admission.entry {
        Entry::Founds => "created",
        Entry::Joins => "joining",
        Entry::Rejoins => "rejoining",
    };
    tracing::info!(
        node = %cluster.me.label(),
        id = %cluster.me.id,
        api = %listeners.socket().display(),
        "{how} cluster {id}; to add a node, run `starling token`"
    );
    if let Some(addr) = listeners.tcp_addr() {
        tracing::info!(%addr, "the API also listens on TCP; clients need the token in api.token, or a user");
        if !addr.ip().is_loopback() {
            tracing::warn!(%addr, "plain HTTP sends api.token unencrypted; for TLS, add a user with `starling user add`");
        }
    }
}
