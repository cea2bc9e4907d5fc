//! Addresses as users write them, `HOST[:PORT]`, and the resolution of host names.

use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::time::timeout;

use crate::addr;

/// Maximum time to resolve a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of IP addresses dialed per host name.
const ADDRS_PER_NAME: usize = 4;

/// Maximum length of a host name and of each of its labels, in bytes (RFC 1035).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// A host name or IP address with an optional TCP port, such as `example.org`, `203.0.113.7:4310` or
/// `[2001:db8::7]:4310`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    host: Protocol<'static>,
    port: Option<u16>,
}

/// A text is not a valid [`HostPort`].
#[derive(Debug, thiserror::Error)]
#[error("{0}; write for example example.org, 203.0.113.7:4310 or [2001:db8::7]:4310")]
pub struct HostPortError(&'static str);

impl HostPort {
    /// The multiaddress, with `default_port` if no port was given.
    pub fn multiaddr(&self, default_port: u16) -> String {
        let port = Protocol::Tcp(self.port.unwrap_or(default_port));
        Multiaddr::from(self.host.clone()).with(port).to_string()
    }
}

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(text: &str) -> Result<Self, HostPortError> {
        let has_no_port = text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !has_no_port => {
                let port = port.parse().ok().filter(|port| *port != 0);
                let port = port.ok_or(HostPortError("the port must be between 1 and 65535"))?;
                (host, Some(port))
            }
            _ => (text, None),
        };
        let bracketed = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
        let host = match bracketed.unwrap_or(host).parse::<IpAddr>() {
            Ok(ip) if addr::is_dialable(ip) => ip.into(),
            Ok(_) => {
                return Err(HostPortError(
                    "a wildcard or multicast address cannot be dialed",
                ));
            }
            Err(_) if is_name(host) => Protocol::Dns(host.to_owned().into()),
            Err(_) => return Err(HostPortError("expected a host name or an IP address")),
        };
        Ok(Self { host, port })
    }
}

fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=MAX_LABEL).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    // Digits and dots alone are a mistyped IPv4 address.
    let is_numeric = name
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    name.len() <= MAX_NAME && !is_numeric && name.split('.').all(is_label)
}

/// The host name and port of a `/dns`, `/dns4` or `/dns6` address.
pub(crate) fn name_of(addr: &Multiaddr) -> Option<(String, u16)> {
    match addr.iter().collect::<Vec<_>>().as_slice() {
        [
            Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name),
            Protocol::Tcp(port),
        ] => Some((name.to_string(), *port)),
        _ => None,
    }
}

/// Resolves an address that has a host name. The result is never empty.
pub(crate) async fn resolve(addr: &Multiaddr) -> Result<Vec<Multiaddr>, String> {
    let (name, port) = name_of(addr).ok_or("it has no host name")?;
    let target = format!("{name}:{port}");
    let found = timeout(RESOLVE_TIMEOUT, starling_lookup::resolve(&target))
        .await
        .map_err(|_| format!("no answer within {}s", RESOLVE_TIMEOUT.as_secs()))?
        .map_err(|error| error.to_string())?;
    let is_wanted = |ip: IpAddr| match addr.iter().next() {
        Some(Protocol::Dns4(_)) => ip.is_ipv4(),
        Some(Protocol::Dns6(_)) => ip.is_ipv6(),
        _ => true,
    };
    let addrs: Vec<Multiaddr> = found
        .into_iter()
        .filter(|socket| is_wanted(socket.ip()) && addr::is_dialable(socket.ip()))
        .map(|socket| Multiaddr::from(socket.ip()).with(Protocol::Tcp(socket.port())))
        .take(ADDRS_PER_NAME)
        .collect();
    if addrs.is_empty() {
        return Err("the name has no usable IP address".into());
    }
    Ok(addrs)
}
