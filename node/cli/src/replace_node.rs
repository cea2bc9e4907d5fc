//! `starling nodes replace`.

use std::process::ExitCode;

use clap::Args;
use starling_api::fleet::ReplaceNode;

use crate::backups::{finish, follow};
use crate::connect::Common;
use crate::error::CliError;
use crate::output::{self, plain};
use crate::signals::INTERRUPTED;

/// Give a new node the role, labels, pinned jobs and volumes of a dead one
///
/// Each volume continues from its newest copy or from the latest backup, whichever is newer. The old node is expelled, so
/// it cannot rejoin. Exits with 1 if a volume stays behind; its jobs then wait. The command can be repeated.
#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// Name or ID prefix of the dead node
    old: String,
    /// Name or ID prefix of a node that has joined; it may have the same name
    new: String,
    #[command(flatten)]
    common: Common,
}

pub(crate) async fn replace(args: ReplaceArgs) -> Result<ExitCode, CliError> {
    let client = args.common.connect.client()?;
    let request = ReplaceNode { by: args.new };
    let interrupted =
        "interrupted; the replacement continues, and `starling volume ls` shows its result";
    let Some(result) = follow(client.replace_node(&args.old, &request), interrupted).await? else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    if args.common.json {
        output::json(&result)?;
    } else {
        for part in &result.restored {
            output::line(&plain(&format!("{} has {part}", request.by)))?;
        }
    }
    Ok(finish(&result))
}
