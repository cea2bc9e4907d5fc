//! `starling certificate`: certificates that are ordered with a DNS challenge.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use starling_api::{AddCertificate, CertificateView, Client, NodeRef, RemoveCertificate};

use crate::connect::Common;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::units;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum wait for an order. The ingress ends one after 30 minutes.
const ORDER_TIMEOUT: Duration = Duration::from_mins(35);

/// Order certificates with a DNS challenge: wildcards, and names that the internet cannot reach
#[derive(Args, Debug)]
pub struct CertificateArgs {
    #[command(subcommand)]
    command: CertificateCommand,
}

#[derive(Subcommand, Debug)]
enum CertificateCommand {
    /// Order a certificate, and renew it from now on
    ///
    /// The ingress nodes need the program lego, and `acme_contact`. Repeat the command to retry a failed order at once.
    Add {
        /// Host name, or '*.DOMAIN'
        name: String,
        /// DNS provider, as `lego dnshelp` lists it
        #[arg(long, value_name = "CODE")]
        dns: String,
        /// Secret without a project, with the provider's variables as lines of NAME=VALUE
        #[arg(long, value_name = "NAME")]
        secret: String,
        /// DNS server that sees the public zone; repeatable [default: those of the node]
        #[arg(long, value_name = "ADDR[:PORT]")]
        resolver: Vec<String>,
        /// Do not wait for the certificate
        #[arg(short, long)]
        detach: bool,
        #[command(flatten)]
        common: Common,
    },
    /// List the added certificates
    Ls {
        #[command(flatten)]
        common: Common,
    },
    /// Stop renewing a certificate; it is served until it expires
    Rm {
        /// The name with which it was added
        name: String,
        #[command(flatten)]
        common: Common,
    },
}

pub(crate) async fn certificate(args: CertificateArgs) -> Result<ExitCode, CliError> {
    let (view, state, json) = match args.command {
        CertificateCommand::Ls { common } => return list(common).await,
        CertificateCommand::Add {
            name,
            dns,
            secret,
            resolver,
            detach,
            common,
        } => {
            let client = common.connect.client()?;
            let request = AddCertificate {
                name,
                dns,
                secret,
                resolvers: resolver,
            };
            let added = client.add_certificate(&request).await?;
            let view = if detach {
                added
            } else {
                until_issued(&client, &added.name).await?
            };
            (view, "added", common.json)
        }
        CertificateCommand::Rm { name, common } => {
            let request = RemoveCertificate { name };
            (
                common
                    .connect
                    .client()?
                    .remove_certificate(&request)
                    .await?,
                "no longer renewed",
                common.json,
            )
        }
    };
    let expiry = view
        .expires_at_ms
        .map(|at| format!(", valid until {}", units::moment(at)));
    match json {
        true => output::json(&view)?,
        false => output::line(&output::plain(&format!(
            "{}  {state}{}",
            view.name,
            expiry.unwrap_or_default()
        )))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn until_issued(client: &Client, name: &str) -> Result<CertificateView, CliError> {
    let (start, mut next_note) = (Instant::now(), Duration::ZERO);
    let cause = loop {
        let view = client
            .certificates()
            .await?
            .items
            .into_iter()
            .find(|it| it.name == name);
        let view =
            view.ok_or_else(|| CliError::Other(format!("the certificate for {name} was removed")))?;
        match view.error {
            Some(error) => break output::plain(&error),
            None if !view.nodes.is_empty() => return Ok(view),
            None if start.elapsed() > ORDER_TIMEOUT => {
                break "no ingress node has finished the order".to_owned();
            }
            None => {}
        }
        if start.elapsed() >= next_note {
            output::note(&format!(
                "ordering {name} ({}s); the order continues after Ctrl-C",
                next_note.as_secs()
            ));
            next_note += PROGRESS_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    Err(CliError::Other(format!(
        "cannot get a certificate for {name}: {cause}; the cluster retries until `starling certificate rm`"
    )))
}

async fn list(common: Common) -> Result<ExitCode, CliError> {
    let all = common.connect.client()?.certificates().await?;
    if common.json {
        output::json(&all)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut rows = Rows::new(&["NAME", "DNS", "SECRET", "EXPIRES", "NODES"]);
    for view in &all.items {
        let tone = if view.nodes.is_empty() || view.error.is_some() {
            Tone::Busy
        } else {
            Tone::Plain
        };
        let expiry = view
            .expires_at_ms
            .map_or_else(|| "not issued".to_owned(), units::moment);
        let nodes = Vec::from_iter(view.nodes.iter().map(NodeRef::label)).join(", ");
        rows.row(
            tone,
            [
                view.name.clone(),
                view.dns.clone(),
                view.secret.clone(),
                expiry,
                nodes,
            ],
        );
    }
    match all.items.is_empty() {
        true => output::note(
            "no certificate is ordered with a DNS challenge; see `starling certificate add --help`",
        ),
        false => output::line(&rows.render(Style::of_stdout()))?,
    }
    for (name, error) in all
        .items
        .iter()
        .filter_map(|it| Some((&it.name, it.error.as_ref()?)))
    {
        output::note(&output::plain(&format!("warning: {name}: {error}")));
    }
    crate::ps::silent(&all.silent);
    Ok(ExitCode::SUCCESS)
}
