//! The flags of `starling up`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_backend::notify::Target;
use starling_cli::CliError;
use starling_exec::Declaration;
use starling_local::shipping::Receiver;
use starling_net::HostPort;
use starling_placement::items::LABEL_PREFIX;
use starling_placement::subnet;
use starling_spec::addresses::MAX_ADDRESSES;

use super::ingress_args::IngressArgs;

/// Run this machine's daemon in the foreground
///
/// The first start creates a cluster, unless --join-file or --join is given. Later starts rejoin the same cluster.
///
/// SIGTERM or Ctrl-C shuts down gracefully and moves this node's tasks to other nodes. SIGHUP stops only the daemon:
/// tasks keep running, and the next start adopts them. SIGUSR2 reloads the program and its configuration while tasks
/// keep running.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpArgs {
    /// Configuration file, whose keys are these flags; `starling config` prints a template [default:
    /// /etc/starling/config.toml for root, else ~/.config/starling/config.toml]
    #[arg(long, value_name = "FILE", env = "STARLING_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Directory for the node's keys, jobs and logs [default: see `starling --help`]
    #[arg(long, value_name = "DIR", env = "STARLING_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The node's name, also matched by the constraint `name` [default: the hostname]
    #[arg(long, value_name = "NAME", value_parser = starling_cli::values::node_name)]
    pub(crate) name: Option<String>,
    /// Multiaddress on which to listen for other nodes; repeatable [default: /ip4/0.0.0.0/tcp/4310, and
    /// /ip6/::/tcp/4310 if the machine has IPv6]
    #[arg(long, value_name = "MULTIADDR")]
    pub(crate) listen: Vec<String>,
    /// Host name or IP address at which other nodes reach this one, such as the public address of a cloud machine or
    /// of a router that forwards a port; repeatable. The port defaults to the one that this node listens on
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) advertise: Vec<HostPort>,
    /// Join a cluster with this token. Other users can read it in the process list, so prefer `starling join` or
    /// --join-file
    #[arg(long, value_name = "TOKEN")]
    pub(crate) join: Option<String>,
    /// Join a cluster with the token in this file, or `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    pub(crate) join_file: Option<PathBuf>,
    /// If this start creates a cluster, admit nodes by a shared secret instead of a membership log, so that versions up
    /// to 0.2 can join. Tokens then cannot be revoked, and nodes cannot be expelled
    #[arg(long)]
    pub(crate) shared_secret: bool,
    /// Start once despite lost or damaged files in the data directory. The error that suggests this flag explains what
    /// is lost
    #[arg(long)]
    pub(crate) recover: bool,
    /// Also serve the API on this TCP address: over TLS for the users of `starling user add`, and over plain HTTP for
    /// clients with the token in the data directory's api.token
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) api: Option<SocketAddr>,
    /// Node label for constraints; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Named resource and its items, such as gpu=0,1 or zigbee=/dev/ttyUSB0 or licence=1..4; repeatable. It replaces a
    /// detected resource of that name (gpu or dri), and NAME=none removes one
    #[arg(long = "resource", value_name = "NAME=ITEMS")]
    pub(crate) resources: Vec<Declaration>,
    /// Do not discover cluster members on the local network with mDNS
    #[arg(long)]
    pub(crate) no_mdns: bool,
    /// Unix socket of the container runtime, as unix:///PATH or a path [default: DOCKER_HOST, else the usual Docker and
    /// Podman sockets]
    #[arg(long, value_name = "SOCKET", value_parser = socket)]
    pub(crate) docker_host: Option<PathBuf>,
    /// Do not run containers on this node
    #[arg(long, conflicts_with = "docker_host")]
    pub(crate) no_containers: bool,
    /// Refuse `starling exec` for tasks on this node
    #[arg(long)]
    pub(crate) no_exec: bool,
    /// Let every program on this machine resolve service names such as `db.internal` and `db.PROJECT.internal`.
    /// Requires root
    #[arg(long)]
    pub(crate) host_names: bool,
    /// Path of QEMU for virtual machines [default: qemu-system-x86_64 on the PATH]
    #[arg(long, value_name = "PROGRAM", value_parser = starling_cli::values::program)]
    pub(crate) qemu: Option<PathBuf>,
    /// Do not run virtual machines on this node
    #[arg(long, conflicts_with = "qemu")]
    pub(crate) no_vms: bool,
    /// Directory with disk images and kernels that virtual machines may use, on this node or others; repeatable
    #[arg(long, value_name = "DIR")]
    pub(crate) vm_images: Vec<PathBuf>,
    /// User for processes whose job sets none, if the daemon is root [default: starling-task, else nobody; root in a
    /// data directory created by 0.1.0]
    #[arg(long, value_name = "USER", env = "STARLING_TASK_USER")]
    pub(crate) task_user: Option<String>,
    /// Another user that jobs may run as, if the daemon is root; repeatable, `*` allows all
    #[arg(long, value_name = "USER")]
    pub(crate) allow_user: Vec<String>,
    /// Pass the daemon's whole environment to tasks, instead of only PATH, HOME, USER and LANG
    #[arg(long)]
    pub(crate) inherit_env: bool,
    /// Directory with the registry credentials from `docker login` [default: DOCKER_CONFIG, else ~/.docker of the
    /// daemon's user]
    #[arg(long, value_name = "DIR")]
    pub(crate) docker_config: Option<PathBuf>,
    /// Maximum disk space for job files, volume copies and images in transfer
    #[arg(long, value_name = "SIZE", default_value = "10GiB", value_parser = starling_cli::values::bytes)]
    pub(crate) content_cache: u64,
    /// Maximum size of unused images that this node pulled for tasks. Other images are never removed
    #[arg(long, value_name = "SIZE", default_value = "20GiB", value_parser = starling_cli::values::bytes)]
    pub(crate) image_cache: u64,
    /// Maximum upload rate for files and images, in bytes per second, such as 20MiB [default: as fast as possible
    /// without delaying cluster messages]
    #[arg(long, value_name = "BYTES", value_parser = starling_cli::values::bytes)]
    pub(crate) transfer_rate: Option<u64>,
    /// How long finished jobs are retained
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = starling_cli::values::duration)]
    pub(crate) retention: Duration,
    /// Maximum retained output per task, each for stdout and stderr. Beyond it, the task waits for an attached reader,
    /// or else the oldest output is dropped
    #[arg(long, value_name = "SIZE", default_value = "8MiB", value_parser = starling_cli::values::bytes)]
    pub(crate) output_limit: u64,
    /// Maximum total output of finished tasks on this node; the oldest is deleted first
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = starling_cli::values::bytes)]
    pub(crate) output_total: u64,
    /// Maximum number of finished tasks whose output this node retains
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(crate) output_tasks: u64,
    /// Maximum size of the event history on disk, for `events --since` and `why --at`; 0 disables it
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = starling_cli::values::bytes)]
    pub(crate) history: u64,
    /// Send a notification when a node is lost, a job fails or a disk is nearly full; repeatable. KIND is ntfy, slack,
    /// discord or webhook with a URL, or command with a shell command that reads the text
    #[arg(long, value_name = "KIND=TARGET", value_parser = starling_backend::notify::parse)]
    pub(crate) notify: Vec<Target>,
    #[command(flatten)]
    pub(crate) ingress: IngressArgs,
    /// Export traces of this node's jobs to an OpenTelemetry collector (OTLP/HTTP with JSON), such as
    /// http://localhost:4318
    #[arg(long, value_name = "URL", value_parser = starling_api::text::web_address)]
    pub(crate) otlp: Option<String>,
    /// Placement rule for the jobs that this node owns
    #[arg(long, value_name = "RULE", value_enum, default_value_t = Placement::Fit)]
    pub(crate) placement: Placement,
    /// Maximum gossip traffic in bytes per second, both directions combined. Beyond 64 nodes, more keeps load data
    /// fresher
    #[arg(long, value_name = "BYTES", default_value = "4KiB", value_parser = starling_cli::values::gossip_budget)]
    pub(crate) gossip_budget: u32,
    /// This node's traffic is paid for, as on a mobile link. It exchanges state once a minute, and its failure is
    /// detected after a minute
    #[arg(long)]
    pub(crate) metered: bool,
    /// Silence after which other nodes consider this node dead, and it them, from 3s to 10m [default: about 2s on a
    /// wired LAN, else 15s to 1m]
    #[arg(long, value_name = "TIME", value_parser = failure_timeout)]
    pub(crate) failure_timeout: Option<Duration>,
    /// Maximum CPU time for contention probes, in percent of one core averaged over an hour; 0 disables them. They
    /// never run on battery
    #[arg(long, value_name = "PERCENT", default_value_t = 1.0, value_parser = starling_cli::values::percent)]
    pub(crate) probe_budget: f64,
    /// Log format
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
    /// Also advertise loopback addresses to other nodes (for tests and demos)
    #[arg(long)]
    pub(crate) advertise_loopback: bool,
    /// Free address of the LAN, which one of the ingress nodes with this setting holds at a time; repeatable
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = subnet::floating)]
    pub(crate) ingress_address: Vec<IpAddr>,
    /// Send the output of this node's tasks to a syslog server (tcp://HOST:PORT or udp://HOST:PORT), or to an
    /// OpenTelemetry collector (OTLP/HTTP with JSON), such as http://localhost:4318
    #[arg(long, value_name = "URL")]
    pub(crate) ship_logs: Option<Receiver>,
    /// Do not take part in `starling upgrade`
    #[arg(long)]
    pub(crate) no_upgrade: bool,
}

impl UpArgs {
    /// Checks that the ingress would respond at its floating addresses.
    pub(crate) fn check_ingress_address(&self) -> Result<(), CliError> {
        if self.ingress_address.is_empty() {
            return Ok(());
        }
        let refuse = |problem: &str| Err(CliError::Usage(format!("ingress_address: {problem}")));
        if !self.ingress.ingress {
            return refuse("this node is no ingress; also set `ingress`");
        }
        if self.ingress_address.len() > MAX_ADDRESSES {
            return refuse(&format!("specify at most {MAX_ADDRESSES} addresses"));
        }
        for (key, bound) in [
            ("ingress_http", self.ingress.ingress_http),
            ("ingress_https", self.ingress.ingress_https),
        ] {
            if !bound.ip().is_unspecified()
                || (bound.is_ipv4() && self.ingress_address.iter().any(IpAddr::is_ipv6))
            {
                return refuse(&format!(
                    "the ingress listens only on {bound}; set `{key}` to [::]:{}",
                    bound.port()
                ));
            }
        }
        Ok(())
    }
}

/// The rule for placing tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Placement {
    /// Use the learned speed of each class per platform, and the interference between classes.
    #[default]
    #[value(alias = "learned")]
    Fit,
    /// Use only measured load, and learn nothing.
    Load,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

fn failure_timeout(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(3)..=starling_gossip::MAX_FAILURE_TIMEOUT;
    Some(starling_cli::values::duration(text)?)
        .filter(|timeout| range.contains(timeout))
        .ok_or_else(|| "expected 3s to 10m".to_owned())
}

fn label(text: &str) -> Result<(String, String), String> {
    if text.starts_with(LABEL_PREFIX) {
        return Err(format!(
            "labels that start with `{LABEL_PREFIX}` are reserved; use --resource, or choose another key"
        ));
    }
    starling_cli::values::label(text)
}

/// Parses the socket of a container runtime.
fn socket(text: &str) -> Result<PathBuf, String> {
    starling_exec::Sockets::parse(text)
}
