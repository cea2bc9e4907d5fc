//! The machine's DNS resolvers.

use std::net::IpAddr;

use crate::dns;

/// The system's resolver configuration, and the file in which systemd-resolved lists its upstream servers.
const FILE: &str = "/etc/resolv.conf";
const BEHIND_RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
/// Maximum number of resolvers, as in the C library.
const MAX: usize = 3;

/// The resolvers that programs on this machine use.
pub(crate) async fn of_machine() -> Vec<IpAddr> {
    read(FILE).await
}

/// The resolvers that containers can reach, which excludes loopback addresses.
pub(crate) async fn for_containers() -> Vec<IpAddr> {
    let mut found = read(FILE).await;
    found.retain(|resolver| !resolver.is_loopback());
    if found.is_empty() {
        found = read(BEHIND_RESOLVED).await;
        found.retain(|resolver| !resolver.is_loopback());
    }
    found
}

/// The resolvers that cannot forward a query back to `own`, which only this machine can reach: those on other machines,
/// or else the upstream servers of systemd-resolved.
pub(crate) async fn beyond(own: IpAddr) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for resolver in read(FILE).await {
        if resolver != own && !is_on_this_machine(resolver).await {
            found.push(resolver);
        }
    }
    if found.is_empty() {
        found = read(BEHIND_RESOLVED).await;
        found.retain(|resolver| *resolver != own);
    }
    found
}

async fn is_on_this_machine(address: IpAddr) -> bool {
    let source = dns::connect(address).await.and_then(|it| it.local_addr());
    address.is_loopback() || source.is_ok_and(|source| source.ip() == address)
}

async fn read(file: &str) -> Vec<IpAddr> {
    let text = tokio::fs::read_to_string(file).await.unwrap_or_default();
    parse(&text)
}

fn parse(text: &str) -> Vec<IpAddr> {
    let named = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver"))
            .then(|| words.next())??
            .parse()
            .ok()
    });
    named.take(MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nameserver_lines_are_parsed() {
        let text = "# nameserver 1.1.1.1\nsearch lan\nnameserver 192.168.1.1\n nameserver\tfd00::1 # here\n\
            nameserver fe80::1%eth0\nnameserver\noptions ndots:1\n";
        let expected: Vec<IpAddr> = ["192.168.1.1", "fd00::1"]
            .map(|text| text.parse().unwrap())
            .into();
        assert_eq!(parse(text), expected);
    }
}
