//! Finding the daemon.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use starling_api::{Client, Credential, CredentialError, SOCKET_FILE, SYSTEM_DATA_DIR, TOKEN_FILE};

use crate::contexts::{self, Contexts};
use crate::error::CliError;
use crate::output;

/// Flags that select the daemon.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Connection")]
pub struct Connect {
    /// Data directory of the daemon [env: STARLING_DATA_DIR] [default: the user's, or else /var/lib/starling]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// TCP address of the daemon, HOST:PORT [env: STARLING_API]
    #[arg(long, value_name = "ADDR")]
    pub api: Option<String>,
    /// Context from `starling context add` [env: STARLING_CONTEXT] [default: the current one]
    #[arg(long, value_name = "NAME", value_parser = contexts::name, conflicts_with = "data_dir")]
    pub(crate) context: Option<String>,
}

// The flags of a command that prints a result. A doc comment would replace the help of the command.
#[derive(Args, Debug)]
pub(crate) struct Common {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connect: Connect,
}

impl Connect {
    /// Returns a client for the selected daemon. Flags override environment variables, which override the current
    /// context. At the same level, a context overrides an address, which overrides a directory.
    pub fn client(&self) -> Result<Client, CliError> {
        let has_flag = self.context.is_some() || self.api.is_some() || self.data_dir.is_some();
        let chosen =
            |flag: &Option<String>, name| flag.clone().or_else(|| env(name).filter(|_| !has_flag));
        let api = chosen(&self.api, "STARLING_API");
        let local = || Ok(Client::unix(self.dir()?.join(SOCKET_FILE)));
        if let Some(context) = chosen(&self.context, "STARLING_CONTEXT") {
            let api = self.api.as_deref().map(address).transpose()?;
            return Contexts::of_user()?
                .client(&context, api)?
                .map_or_else(local, Ok);
        }
        if self.data_dir.is_some() && api.is_none() {
            return local();
        }
        let token = token_from_env()?;
        match token.as_deref().map(str::parse::<Credential>) {
            None | Some(Err(CredentialError::Unknown)) => {}
            Some(Ok(credential)) => {
                let api = api.as_deref().map(address).transpose()?;
                return Ok(Client::tls(credential, api, |_| {}));
            }
            Some(Err(error)) => {
                return Err(CliError::Usage(format!("STARLING_API_TOKEN: {error}")));
            }
        }
        if let Some(api) = api {
            let token = token.or_else(|| self.dir().ok().and_then(|dir| read_token(&dir)));
            return plain_client(&api, token);
        }
        match Contexts::of_user() {
            Ok(contexts) if env("STARLING_DATA_DIR").is_none() => contexts
                .client(&contexts.current(), None)?
                .map_or_else(local, Ok),
            _ => local(),
        }
    }

    /// Returns the data directory: the specified one, else the user's if it exists, else the system's.
    pub fn dir(&self) -> Result<PathBuf, CliError> {
        let named = || env("STARLING_DATA_DIR").map(PathBuf::from);
        if let Some(dir) = self.data_dir.clone().or_else(named) {
            return Ok(dir);
        }
        let machines = PathBuf::from(SYSTEM_DATA_DIR);
        match users_dir() {
            Some(dir) if dir.exists() || !machines.exists() => Ok(dir),
            _ => Ok(machines),
        }
    }
}

fn env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn users_dir() -> Option<PathBuf> {
    let dirs = directories::ProjectDirs::from("", "", "starling");
    dirs.map(|dirs| dirs.data_local_dir().to_owned())
}

/// Returns the default data directory of a daemon: the user's data directory, or the system's for root, unless root
/// already has its own.
pub fn default_data_dir() -> Result<PathBuf, CliError> {
    let is_root = rustix::process::geteuid().is_root();
    match users_dir() {
        Some(dir) if dir.exists() || !is_root => Ok(dir),
        None if !is_root => Err(CliError::Usage(
            "this user has no home directory; specify a data directory with --data-dir".to_owned(),
        )),
        _ => Ok(SYSTEM_DATA_DIR.into()),
    }
}

fn read_token(dir: &Path) -> Option<String> {
    let text = std::fs::read_to_string(dir.join(TOKEN_FILE)).ok()?;
    Some(text.trim().to_owned()).filter(|token| !token.is_empty())
}

fn token_from_env() -> Result<Option<String>, CliError> {
    match (env("STARLING_API_TOKEN"), env("STARLING_API_TOKEN_FILE")) {
        (None, Some(path)) => match std::fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text.trim().to_owned())),
            Err(error) => Err(CliError::Usage(format!(
                "STARLING_API_TOKEN_FILE: {path}: {error}"
            ))),
        },
        (token, _) => Ok(token),
    }
}

/// A client that sends the node's own token without encryption.
fn plain_client(api: &str, token: Option<String>) -> Result<Client, CliError> {
    if api.starts_with("https://") {
        let text = "--api: TLS needs the node's key; use a context, or a token from `starling user add --token`";
        return Err(CliError::Usage(text.to_owned()));
    }
    let address = address(api)?;
    let is_loopback = address
        .parse()
        .is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    if !is_loopback && !address.starts_with("localhost:") && token.is_some() {
        output::note(
            "warning: the API token is sent unencrypted; for TLS, see `starling user add --help`",
        );
    }
    Ok(Client::tcp(address, token))
}

pub(crate) fn address(api: &str) -> Result<String, CliError> {
    let address = api
        .strip_prefix("http://")
        .or_else(|| api.strip_prefix("https://"));
    let address = address.unwrap_or(api);
    let address = address.trim_end_matches('/');
    let port = address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(_)) => Ok(address.to_owned()),
        _ => Err(CliError::Usage(format!(
            "--api: `{api}` is not a valid address; use HOST:PORT, for example 127.0.0.1:7700"
        ))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_api::Target;

    use super::*;

    #[test]
    fn the_data_dir_flag_is_used() {
        let connect = Connect {
            data_dir: Some("/d".into()),
            ..Connect::default()
        };
        assert_eq!(connect.dir().unwrap(), Path::new("/d"));
    }

    #[test]
    fn flags_select_the_daemon() {
        let connect = Connect {
            data_dir: Some("/d".into()),
            ..Connect::default()
        };
        let target = connect.client().unwrap().target().clone();
        assert_eq!(target, Target::Unix("/d/api.sock".into()));
        for (api, addr) in [
            ("127.0.0.1:7700", "127.0.0.1:7700"),
            ("http://[::1]:7700/", "[::1]:7700"),
        ] {
            let connect = Connect {
                api: Some(api.into()),
                ..connect.clone()
            };
            match connect.client().unwrap().target() {
                Target::Tcp { addr: found, .. } => assert_eq!(found, addr),
                other => panic!("{other:?}"),
            }
        }
        for api in ["localhost", "localhost:port", "localhost:99999", ""] {
            assert!(address(api).is_err(), "{api}");
        }
    }
}
