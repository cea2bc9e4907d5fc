//! `starling up` with the flags that the released [`UpArgs`] cannot gain.

use std::net::IpAddr;

use clap::Args;
use starling_cli::CliError;
use starling_local::shipping::Receiver;
use starling_placement::subnet;
use starling_spec::addresses::MAX_ADDRESSES;
use starling_spec::labels::INGRESS_ADDRESS;

use super::UpArgs;

/// Run this machine's daemon in the foreground
///
/// The first start creates a cluster, unless --join-file or --join is given. Later starts rejoin the same cluster.
///
/// SIGTERM or Ctrl-C shuts down gracefully and moves this node's tasks to other nodes. SIGHUP stops only the daemon:
/// tasks keep running, and the next start adopts them. SIGUSR2 reloads the program and its configuration while tasks
/// keep running.
#[derive(Args, Clone, Debug)]
pub(super) struct UpCommand {
    #[command(flatten)]
    args: UpArgs,
    /// Free address of the LAN, which one of the ingress nodes with this setting holds at a time; repeatable
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = subnet::floating)]
    ingress_address: Vec<IpAddr>,
    #[command(flatten)]
    pub(super) extra: ExtraArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ExtraArgs {
    /// Send the output of this node's tasks to a syslog server (tcp://HOST:PORT or udp://HOST:PORT), or to an
    /// OpenTelemetry collector (OTLP/HTTP with JSON), such as http://localhost:4318
    #[arg(long, value_name = "URL")]
    pub(crate) ship_logs: Option<Receiver>,
    /// Do not take part in `starling upgrade`
    #[arg(long)]
    pub(crate) no_upgrade: bool,
}

impl UpCommand {
    /// The engine and the other nodes read the addresses from a label.
    pub(super) fn into_args(self) -> Result<UpArgs, CliError> {
        let Self {
            mut args,
            ingress_address,
            ..
        } = self;
        let Some(label) = subnet::list(&ingress_address) else {
            return Ok(args);
        };
        let refuse = |problem: &str| Err(CliError::Usage(format!("ingress_address: {problem}")));
        if !args.ingress.ingress {
            return refuse("this node is no ingress; also set `ingress`");
        }
        if ingress_address.len() > MAX_ADDRESSES {
            return refuse(&format!("specify at most {MAX_ADDRESSES} addresses"));
        }
        for (key, bound) in [
            ("ingress_http", args.ingress.ingress_http),
            ("ingress_https", args.ingress.ingress_https),
        ] {
            if !bound.ip().is_unspecified()
                || (bound.is_ipv4() && ingress_address.iter().any(IpAddr::is_ipv6))
            {
                return refuse(&format!(
                    "the ingress listens only on {bound}; set `{key}` to [::]:{}",
                    bound.port()
                ));
            }
        }
        args.labels.push((INGRESS_ADDRESS.to_owned(), label));
        Ok(args)
    }
}
