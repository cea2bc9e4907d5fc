//! `starling ingress`: the ingress settings of the cluster.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use starling_api::NodeRef;
use starling_api::fleet::{IngressSettings, IngressView};

use crate::connect::Common;
use crate::error::CliError;
use crate::output::{self, Page, Style, plain};
use crate::values;

/// Maximum wait for the nodes to reload, and the interval between requests.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Show or change the ingress settings of the whole cluster
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct IngressArgs {
    #[command(subcommand)]
    command: Option<IngressCommand>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Subcommand)]
enum IngressCommand {
    Set(SetArgs),
    /// Remove the settings, so that only the nodes' own configurations apply
    Reset(Common),
}

/// Run the ingress on the cluster's nodes, including those that join later
///
/// The flags replace all earlier settings. Each selected node reloads itself, and its tasks keep running. A key in a
/// node's own configuration takes precedence.
#[derive(Args, Debug)]
struct SetArgs {
    /// Select the nodes by a label, such as site=home or name!=nas; repeatable [default: all admins, and the workers with
    /// the granted label `ingress`]
    #[arg(long = "constraint", value_name = "EXPR", value_parser = values::constraint)]
    constraints: Vec<String>,
    /// Free address of the LAN, which one of the nodes holds at a time; repeatable
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    address: Vec<String>,
    /// HTTPS port that clients use, if a router forwards it to another port
    #[arg(long, value_name = "PORT")]
    public_port: Option<u16>,
    /// Addresses or networks of proxies in front of the ingress, whose X-Forwarded headers are trusted
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    trusted_proxies: Vec<String>,
    /// ACME directory URL for ordering certificates, or `off`. Ordering accepts the certificate authority's terms
    /// [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme: Option<String>,
    /// Contact email address for the certificate authority
    #[arg(long, value_name = "EMAIL")]
    acme_contact: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(crate) async fn ingress(args: IngressArgs) -> Result<ExitCode, CliError> {
    let (common, settings) = match args.command {
        None => {
            let view = args.common.connect.client()?.ingress().await?;
            print(&view, &args.common)?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(IngressCommand::Reset(common)) => (common, None),
        Some(IngressCommand::Set(args)) => {
            let settings = IngressSettings {
                constraints: args.constraints,
                address: args.address,
                public_port: args.public_port,
                trusted_proxies: args.trusted_proxies,
                acme: args.acme,
                acme_contact: args.acme_contact,
            };
            (args.common, Some(settings))
        }
    };
    let client = common.connect.client()?;
    let mut view = match &settings {
        Some(settings) => client.set_ingress(settings).await?,
        None => client.reset_ingress().await?,
    };
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while !view.pending.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        // This node reloads too.
        view = client.ingress().await.unwrap_or(view);
    }
    print(&view, &common)?;
    if view.pending.is_empty() && view.failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    output::note(
        "error: the settings are stored, but some nodes have not applied them; `starling status` shows the cause",
    );
    Ok(ExitCode::FAILURE)
}

fn print(view: &IngressView, common: &Common) -> Result<(), CliError> {
    if common.json {
        return Ok(output::json(view)?);
    }
    let names =
        |nodes: &[NodeRef]| plain(&Vec::from_iter(nodes.iter().map(NodeRef::label)).join(", "));
    let settings = view.settings.as_ref().map_or_else(
        || "none; only the nodes' own configurations apply".to_owned(),
        |settings| plain(&settings.command()),
    );
    let mut page = Page::new(Style::of_stdout());
    page.fact("Settings", &settings)
        .fact("Runs on", &names(&view.nodes))
        .fact("Pending on", &names(&view.pending))
        .fact("Failed on", &names(&view.failed));
    Ok(output::line(&page.finish())?)
}
