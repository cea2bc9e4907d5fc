//! The resources that a daemon opens before it runs: API sockets, the network, executors, sensors and the content
//! store.

use std::fs;
use std::net::{Ipv6Addr, UdpSocket};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_api::NodeRef;
use starling_api::text::report;
use starling_cli::CliError;
use starling_driver::conditions::Conditions;
use starling_driver::isolation::IsolationLabel;
use starling_driver::pressure::SharedPressure;
use starling_driver::sensors::Sensors;
use starling_driver::task_rules::{TaskRules, TaskSettings};
use starling_engine::RecoveredTask;
use starling_exec::sense::Sensor;
use starling_exec::{ExecEvents, Executors, IsolationSupport};
use starling_http::{HttpConfig, Listeners};
use starling_ingress::IngressListeners;
use starling_local::clock::Clock;
use starling_local::identity::DataDir;
use starling_net::{IncomingCall, Net, NetConfig, NetEvent, Pings};
use starling_placement::Capability;
use starling_probe::Board;
use starling_services::Supervisor;
use starling_wire::{Ed25519, NodeStatic, Signer as _};
use tokio::sync::mpsc;

use super::admission::Admission;
use super::shared_ingress::SharedIngressState;
use super::{canary, executors, facts, failed, resources};
use crate::cli::{DEFAULT_PORT, UpArgs};
use crate::service::GROUP;

pub(super) struct Machine {
    pub(super) listeners: Listeners,
    pub(super) doors: Option<IngressListeners>,
    pub(super) shared_ingress: SharedIngressState,
    pub(super) proxy: Supervisor,
    pub(super) network: Network,
    pub(super) me: NodeRef,
    pub(super) executor: Executors,
    /// The tasks that the executors still held at the start.
    pub(super) held: Vec<RecoveredTask>,
    pub(super) exec_events: ExecEvents,
    pub(super) fixed: NodeStatic,
    pub(super) files: starling_content::Store,
    pub(super) sensors: Sensors,
    pub(super) felt: Arc<SharedPressure>,
    pub(super) clock: Clock,
    pub(super) rules: TaskRules,
    pub(super) isolation: IsolationLabel,
}

/// The network, and its incoming events and calls.
pub(super) struct Network {
    pub(super) net: Net,
    pub(super) events: mpsc::Receiver<NetEvent>,
    pub(super) calls: mpsc::Receiver<IncomingCall>,
}

impl Machine {
    pub(super) async fn open(
        args: &UpArgs,
        data: &DataDir,
        admission: &Admission,
        mut shared_ingress: SharedIngressState,
    ) -> Result<Self, CliError> {
        let http = HttpConfig {
            data_dir: data.path().to_owned(),
            tcp: args.api,
        };
        let settings = TaskSettings {
            task_user: args.task_user.as_deref(),
            allow_user: &args.allow_user,
            vm_images: &args.vm_images,
        };
        let rules = TaskRules::new(&settings, data.path(), data.isolates())
            .map_err(|error| CliError::Other(error.to_string()))?;
        let support = starling_spawn::spawn(IsolationSupport::probe());
        let devices = resources::find(args)?;
        let mut listeners = Listeners::open(&http).await.map_err(failed)?;
        share_with_group(listeners.socket());
        let key = starling_secrets::SealingKey::from_seed(&admission.key);
        let (proxy, ingress) = (Supervisor::open(data.path()).await, args.ingress.settings());
        proxy
            .descriptors()
            .release_ingress(ingress.as_ref().map(|it| [it.http, it.https]));
        let open = |settings| {
            IngressListeners::open(settings, data.path(), key.clone(), proxy.descriptors())
        };
        let doors = match ingress.as_ref().map(open).transpose() {
            Ok(doors) => doors,
            Err(error) if shared_ingress.is_optional => {
                proxy.descriptors().release_ingress(None);
                shared_ingress.error = Some(error.to_string());
                None
            }
            Err(error) => return Err(CliError::Other(error.to_string())),
        };
        if doors.is_none() {
            starling_ingress::seal_stored_keys(data.path(), key);
        }
        let network = open_network(args, admission).await?;
        let id = Ed25519::from_seed(&admission.key).node().to_string();
        let opened = executors::open(args, data, id.clone()).await;
        let (executor, held, exec_events) = opened.map_err(failed)?;
        executor.maintain_isolation(listeners.tcp_addr());
        let mut sensor = Sensor::new(data.path(), executor.runner_pid());
        sensor.follow(executor.task_pids());
        let root = resources::system_root();
        let board = Board::detect(&root);
        sensor.weigh_cpus(board.as_ref().map(Board::cpu_speeds).unwrap_or_default());
        let mut host = sensor.facts();
        if let Some(board) = &board {
            // Different boards have the same cores.
            host.cpu_model = format!("{} {}", board.model(), host.cpu_model);
        }
        let capacity = sensor.sense().cpu_total_millis;
        let mut fixed = facts::node_static(args, &host, capacity, network.net.listen_addrs());
        if doors.is_some() {
            fixed.labels.extend(facts::ingress_labels(args));
        }
        fixed.set_containers(executor.container_engine());
        fixed.set_vms(executor.vm_monitor());
        if !executor.can_resize() {
            fixed.labels.remove(Capability::RESIZING.label);
            tracing::warn!(
                "this node accepts no jobs with targets or automatic sizes, because its runner is from an earlier \
                 version; to replace the runner, drain the node and stop the daemon for 15 seconds"
            );
        }
        resources::publish(devices.labels(), &mut fixed)
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let executor = executor.with_devices(devices);
        let files = open_files(data.path().join("content"), args.content_cache).await?;
        let felt = Arc::new(SharedPressure::default());
        let canary = canary::start(
            Arc::clone(&felt),
            data.path().join("probe.json"),
            args.probe_budget / 100.0,
            board.as_ref().map(Board::big_cpus).unwrap_or_default(),
        );
        if let Err(error) = canary {
            tracing::warn!(%error, "cannot start the contention probe; using only the sensors");
        }
        let clock = Clock::start(data.path());
        let sensors = Sensors::start(sensor, Conditions::new(&root), Arc::clone(&felt), clock);
        sensors.update_labels(&mut fixed.labels);
        let mut isolation = IsolationLabel::new(support.await.map_err(failed)?);
        isolation.update(&executor, &mut fixed.labels);
        let mut names = starling_trust::users::advertised_hosts(&args.advertise);
        names.extend([fixed.name.clone(), format!("{}.local", fixed.name)]);
        listeners
            .enable_tls(&admission.key, names)
            .map_err(failed)?;
        Ok(Self {
            listeners,
            doors,
            shared_ingress,
            proxy,
            network,
            me: NodeRef {
                id,
                name: fixed.name.clone(),
            },
            executor,
            held,
            exec_events,
            fixed,
            files,
            sensors,
            felt,
            clock,
            rules,
            isolation,
        })
    }
}

/// Gives the `starling` group access to root's daemon, as Docker does for the `docker` group.
fn share_with_group(socket: &Path) {
    let group = starling_exec::group_number(GROUP);
    let Some(group) = group.filter(|_| rustix::process::geteuid().is_root()) else {
        return;
    };
    let shared = chown(socket, None, Some(group))
        .and_then(|()| fs::set_permissions(socket, fs::Permissions::from_mode(0o660)));
    if let Err(error) = shared {
        tracing::warn!(%error, "cannot give the group `{GROUP}` access to the API socket; only root can use this daemon");
    }
}

fn default_listen_addrs() -> Vec<String> {
    let mut addrs = vec![format!("/ip4/0.0.0.0/tcp/{DEFAULT_PORT}")];
    // Binding the wildcard address would succeed even where IPv6 is disabled by sysctl.
    if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        addrs.push(format!("/ip6/::/tcp/{DEFAULT_PORT}"));
    }
    addrs
}

/// The first TCP port in these multiaddresses, other than 0.
fn tcp_port(addrs: &[String]) -> Option<u16> {
    let mut ports = addrs
        .iter()
        .filter_map(|addr| addr.split_once("/tcp/")?.1.parse().ok());
    ports.find(|port| *port != 0)
}

async fn open_network(args: &UpArgs, admission: &Admission) -> Result<Network, CliError> {
    let listen: Vec<String> = if args.listen.is_empty() {
        default_listen_addrs()
    } else {
        args.listen.clone()
    };
    let loopback_only = listen
        .iter()
        .all(|a| a.contains("/127.0.0.1/") || a.contains("/::1/"));
    let pings = match args.metered {
        true => Pings::Disabled,
        false => Pings::Enabled,
    };
    let config = NetConfig {
        key_seed: admission.key,
        listen,
        mdns: !args.no_mdns && !loopback_only,
        advertise_loopback: args.advertise_loopback || loopback_only,
        agent: format!("starling/{}", env!("CARGO_PKG_VERSION")),
        pings,
    };
    let policy = Arc::new(admission.membership.clone());
    let opened = starling_net::start(config, policy);
    let failed = |error| CliError::Other(format!("--listen: {}", report(&error)));
    let (net, events, calls) = opened.await.map_err(failed)?;
    let port = tcp_port(&args.listen).or_else(|| tcp_port(&net.listen_addrs()));
    net.advertise(&args.advertise, port.unwrap_or(DEFAULT_PORT));
    Ok(Network { net, events, calls })
}

/// Opens the content store. Scanning it can take a while.
async fn open_files(dir: PathBuf, bound: u64) -> Result<starling_content::Store, CliError> {
    let opened = starling_spawn::spawn_blocking(move || starling_content::Store::open(&dir, bound));
    opened.await.map_err(failed)?.map_err(failed)
}
