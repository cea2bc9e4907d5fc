//! `starling open`: the web UI.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use starling_api::{PageView, Target};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output;

/// Open the web UI in a browser
///
/// After the first `open`, the node serves the web UI at 127.0.0.1:4311, or at its --api address. The printed URL
/// contains the API token: anyone who has it gets the same access as you. With a context, it signs one browser in as
/// your user, within five minutes.
#[derive(Args, Debug)]
pub struct OpenArgs {
    /// Print the URL without opening a browser
    #[arg(long)]
    print: bool,
    /// Print the address and the token as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn open(args: OpenArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let page = match client.target() {
        Target::Unix(_) => client.page().await?,
        Target::Tcp { .. } if client.is_tls() => client.sign_in_link().await?,
        Target::Tcp { addr, token } => {
            client.health().await?;
            PageView {
                address: addr.clone(),
                token: token.clone().unwrap_or_default(),
            }
        }
    };
    if args.json {
        output::json(&page)?;
        return Ok(ExitCode::SUCCESS);
    }
    let url = match client.is_tls() {
        true => page.url().replacen("http", "https", 1),
        false => page.url(),
    };
    output::line(&url)?;
    if args.print {
        return Ok(ExitCode::SUCCESS);
    }
    if std::env::var_os("SSH_CONNECTION").is_some() && !client.is_tls() {
        let port = page.address.rsplit(':').next().unwrap_or_default();
        output::note(&format!(
            "To open it from your own machine, run this there: ssh -L {port}:{} THIS_MACHINE",
            page.address
        ));
    } else if has_screen() && !browse(&url) {
        output::note("Could not start a browser; open the URL manually.");
    }
    Ok(ExitCode::SUCCESS)
}

fn has_screen() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
}

/// Opens the web UI in the user's browser. Command lines are visible to all users, so the browser gets a private file
/// that redirects to the URL.
fn browse(url: &str) -> bool {
    let Some(dir) = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from) else {
        return false;
    };
    let path = dir.join("starling-page.html");
    let _ = std::fs::remove_file(&path);
    let file = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    let text = format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={url}\">\n");
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    let started = written.and_then(|()| {
        Command::new("xdg-open")
            .arg(&path)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
    });
    started.is_ok_and(|status| status.success())
}
