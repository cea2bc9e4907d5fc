//! Resolves host names.
//!
//! The packaged programs are static and load no NSS module (`node/daemon/package/no-modules.c`), so their C library knows
//! only `/etc/hosts` and DNS. Names below `.local` need the machine's module for multicast DNS, which `getent` loads in a
//! process of its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum time for a lookup with `getent`, including the wait for its turn.
const GETENT_TIMEOUT: Duration = Duration::from_secs(15);

/// Limits the number of `getent` processes, because each request to an ingress can cause a lookup.
static GETENT_SLOTS: Semaphore = Semaphore::const_new(8);

/// The addresses of `HOST:PORT`, in order of preference. The host is a name or an IP address.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some((host, port)) = multicast_name(address)
        && let Ok(Some(found)) = timeout(GETENT_TIMEOUT, getent(host)).await
    {
        return Ok(Vec::from_iter(
            found.into_iter().map(|ip| SocketAddr::new(ip, port)),
        ));
    }
    #[expect(clippy::disallowed_methods)]
    Ok(tokio::net::lookup_host(address).await?.collect())
}

/// Connects to the first address of `HOST:PORT` that accepts.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(resolve(address).await?.as_slice()).await
}

/// The host and port of an address whose host is below `.local`.
fn multicast_name(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let (_, domain) = host.trim_end_matches('.').rsplit_once('.')?;
    let is_multicast = domain.eq_ignore_ascii_case("local");
    is_multicast.then_some((host, port.parse().ok()?))
}

/// `None` if the machine has no `getent`, as in the container image, or does not know the name.
async fn getent(host: &str) -> Option<Vec<IpAddr>> {
    let _slot = GETENT_SLOTS.acquire().await.ok()?;
    let mut command = Command::new("getent");
    command.args(["--", "ahosts", host]).stdin(Stdio::null());
    let output = command.kill_on_drop(true).output().await.ok()?;
    // Each address has a line for each socket type, such as `192.0.2.7  STREAM nas.local`.
    let mut found: Vec<IpAddr> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .collect();
    found.dedup();
    (!found.is_empty()).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_below_local_are_multicast() {
        assert_eq!(multicast_name("nas.local:80"), Some(("nas.local", 80)));
        assert_eq!(multicast_name("NAS.Local.:80"), Some(("NAS.Local.", 80)));
        for address in ["local:80", "nas.local.example:80", "[::1]:80", "nas.local"] {
            assert_eq!(multicast_name(address), None, "{address}");
        }
    }

    #[tokio::test]
    async fn the_output_of_getent_gives_each_address_once() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        let found = getent("localhost").await.unwrap();
        assert_eq!(found.iter().filter(|ip| **ip == loopback).count(), 1);
    }
}
