//! `starling addresses`: floating addresses and their holders.

use std::process::ExitCode;

use clap::Args;
use starling_api::{AddressView, NodeRef};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::table::Rows;

/// List floating addresses with their holders and candidates
#[derive(Args, Debug)]
pub struct AddressesArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn addresses(args: AddressesArgs) -> Result<ExitCode, CliError> {
    let addresses = args.connect.client()?.addresses().await?;
    if args.json {
        output::json(&addresses)?;
        return Ok(ExitCode::SUCCESS);
    }
    if addresses.items.is_empty() {
        output::note(
            "no floating addresses; run `starling ingress set --address IP`, or set `address` in a service",
        );
    } else {
        output::line(&table(&addresses.items, Style::of_stdout()))?;
    }
    for view in &addresses.items {
        for problem in &view.problems {
            output::note(&output::plain(&format!(
                "warning: {} of {}: {problem}",
                view.address,
                view.user()
            )));
        }
    }
    silent(&addresses.silent);
    Ok(ExitCode::SUCCESS)
}

fn table(addresses: &[AddressView], style: Style) -> String {
    let names = |nodes: &[NodeRef]| match nodes {
        [] => "-".to_owned(),
        nodes => Vec::from_iter(nodes.iter().map(NodeRef::label)).join(", "),
    };
    let mut rows = Rows::new(&["ADDRESS", "FOR", "HOLDER", "CANDIDATES"]);
    for view in addresses {
        let tone = if view.holders.len() == 1 {
            Tone::Plain
        } else {
            Tone::Busy
        };
        rows.row(
            tone,
            [
                view.address.clone(),
                view.user(),
                names(&view.holders),
                names(&view.candidates),
            ],
        );
    }
    rows.render(style)
}
