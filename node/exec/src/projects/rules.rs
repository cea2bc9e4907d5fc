//! The nftables rules of isolated projects, as a pure function of their tasks.
//!
//! Processes are recognised by their user, and containers by their bridge. A TCP port of the node belongs to the user
//! of its listener, which the kernel reveals only in the reply. Such a connection is therefore marked with the client's
//! project, and its handshake completes only if that project's user replies. Otherwise the client's next attempt is
//! refused.
//!
//! Each daemon of a machine has a table, and a packet must pass all of them. An exception is therefore a mark, which is
//! set before any table filters, and which all tables accept.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::Transport;

/// The connection marks that are not the user of a project.
const PERMITTED: u32 = 0x6f00_0001;
const REFUSED: u32 = 0x6f00_0002;

/// The ranges that are not on the internet.
const PRIVATE_V4: &str = "0.0.0.0/8, 10.0.0.0/8, 100.64.0.0/10, 127.0.0.0/8, 169.254.0.0/16, 172.16.0.0/12, \
    192.0.0.0/24, 192.168.0.0/16, 198.18.0.0/15, 224.0.0.0/3";
const PRIVATE_V6: &str = "::/64, 64:ff9b:1::/48, fc00::/7, fe80::/10, fec0::/10, ff00::/8";

/// The network use of one project's tasks on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) has_processes: bool,
    /// The bridges of its containers.
    pub(super) bridges: BTreeSet<String>,
    /// The ports of the node that the container runtime forwards to its containers.
    pub(super) published: SortedSet<(Transport, SocketAddr)>,
    /// The ports of its own user that are open to all, which are those of virtual machines.
    pub(super) public: SortedSet<(Transport, u16)>,
    /// The node's addresses that only this project may use: its declared services and its UDP sockets.
    pub(super) private: SortedSet<(Transport, SocketAddr)>,
}

/// The chains of the table, or nothing without projects.
pub(super) fn chains(projects: &SortedMap<u32, Access>, api: Option<SocketAddr>) -> String {
    if projects.is_empty() {
        return String::new();
    }
    let mut chains = Chains::new();
    if projects.values().any(|access| access.has_processes) {
        chains.add(
            "permit_output",
            format!("oifname lo meta skuid 0 meta l4proto tcp ct mark 0 ct mark set {PERMITTED}"),
        );
    }
    for (user, access) in projects {
        chains.permit(*user, access, api);
        chains.protect(*user, access);
    }
    // These rules accept packets, so they follow the protection of all projects.
    for (user, access) in projects {
        chains.confine(*user, access);
    }
    let chains = chains.0.iter();
    let chains = chains.map(|(name, rules)| format!("chain {name} {{\n{}\n}}\n", rules.join("\n")));
    chains.collect()
}

/// The rules of each chain.
struct Chains(SortedMap<String, Vec<String>>);

impl Chains {
    /// The rules that concern no single project.
    fn new() -> Self {
        let mut chains = Self(SortedMap::new());
        for hook in ["input", "forward", "output"] {
            let permit = format!("permit_{hook}");
            chains.add(&permit, format!("type filter hook {hook} priority -10;"));
            chains.add(&permit, "ct direction reply accept");
            chains.add(&permit, format!("ct mark {PERMITTED} accept"));
            chains.add(hook, format!("type filter hook {hook} priority 0;"));
            chains.add(hook, format!("ct mark {PERMITTED} accept"));
            chains.add(hook, "ct state related accept");
            let verdict = if hook == "output" {
                "goto replies"
            } else {
                "accept"
            };
            chains.add(hook, format!("ct direction reply {verdict}"));
            chains.add(hook, format!("ct mark {REFUSED} goto refuse"));
        }
        chains.add(
            "input",
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        );
        chains.add("replies", "tcp flags rst accept");
        chains.add("replies", format!("ct mark {REFUSED} drop"));
        // A reset for a packet outside the window would end a valid connection.
        chains.add("refuse", "ct state invalid drop");
        chains.add("refuse", "meta l4proto tcp reject with tcp reset");
        chains.add("refuse", "reject with icmpx admin-prohibited");
        chains.add("internet", "fib daddr type != unicast goto refuse");
        chains.add(
            "internet",
            format!("ip daddr {{ {PRIVATE_V4} }} goto refuse"),
        );
        chains.add(
            "internet",
            format!("ip6 daddr {{ {PRIVATE_V6} }} goto refuse"),
        );
        chains
    }

    fn add(&mut self, chain: &str, rule: impl Into<String>) {
        self.0
            .entry(chain.to_owned())
            .or_default()
            .push(rule.into());
    }

    /// Marks the connections of a project to the API, and to its own addresses and bridges.
    fn permit(&mut self, user: u32, access: &Access, api: Option<SocketAddr>) {
        let (chain, mark) = (format!("permit_{user}"), format!("ct mark set {PERMITTED}"));
        self.0.entry(chain.clone()).or_default();
        let api = api.map(|api| (Transport::Tcp, api));
        for address in api.iter().chain(&access.published).chain(&access.private) {
            self.add(&chain, format!("{} {mark}", destination(*address)));
        }
        if access.has_processes {
            self.add("permit_output", format!("meta skuid {user} jump {chain}"));
            // Docker translates the address of a published port before these chains, but not the interface.
            for (transport, address) in &access.published {
                let port = format!(
                    "meta l4proto {transport} ct original proto-dst {}",
                    address.port()
                );
                self.add(
                    "permit_output",
                    format!("meta skuid {user} ct status dnat {port} {mark}"),
                );
            }
        }
        for bridge in &access.bridges {
            self.add(&chain, format!("oifname \"{bridge}\" {mark}"));
            for hook in ["permit_input", "permit_forward"] {
                self.add(hook, format!("iifname \"{bridge}\" jump {chain}"));
            }
        }
    }

    /// Refuses others, except for root on this node, at the ports that a project has not published.
    fn protect(&mut self, user: u32, access: &Access) {
        for bridge in &access.bridges {
            let direct = format!("oifname \"{bridge}\" ct status & dnat == 0");
            self.add("output", format!("{direct} meta skuid != 0 goto refuse"));
            // With `br_netfilter`, the packets within a bridge come here too, including untracked ones.
            self.add(
                "forward",
                format!("iifname \"{bridge}\" oifname \"{bridge}\" accept"),
            );
            self.add(
                "forward",
                format!("oifname \"{bridge}\" ct status dnat goto published"),
            );
            self.add("forward", format!("oifname \"{bridge}\" goto refuse"));
            self.add("published", format!("iifname \"{bridge}\" goto refuse"));
        }
        for address in &access.private {
            let to = destination(*address);
            self.add("output", format!("{to} meta skuid != 0 goto refuse"));
            self.add("input", format!("iifname != lo {to} goto refuse"));
        }
        if access.has_processes {
            let from = format!("meta skuid {user}");
            self.add("replies", format!("{from} ct mark {user} accept"));
            self.add(
                "replies",
                format!("{from} meta l4proto udp oifname lo accept"),
            );
            for (transport, port) in &access.public {
                self.add(
                    "replies",
                    format!("{from} {transport} sport {port} ct mark 0 accept"),
                );
            }
            self.add("replies", format!("{from} ct mark set {REFUSED} drop"));
        }
    }

    /// Limits a project to DNS, the internet and the listeners of its own user.
    fn confine(&mut self, user: u32, access: &Access) {
        let chain = format!("confine_{user}");
        let local = "fib daddr type local meta l4proto tcp";
        self.add(&chain, "meta l4proto { tcp, udp } th dport 53 accept");
        self.add(
            &chain,
            format!("{local} tcp flags & (syn | ack) == syn ct state new ct mark set {user}"),
        );
        self.add(&chain, format!("{local} ct mark {user} accept"));
        self.add(&chain, "goto internet");
        // Another daemon of this machine may run the project's processes.
        self.add(
            "replies",
            format!("ct mark {user} meta skuid {user} accept"),
        );
        let handshake = "tcp flags & (syn | ack) == syn | ack";
        self.add(
            "replies",
            format!("ct mark {user} {handshake} ct mark set {REFUSED} drop"),
        );
        if access.has_processes {
            self.add("output", format!("meta skuid {user} goto {chain}"));
        }
        for bridge in &access.bridges {
            for hook in ["input", "forward"] {
                self.add(hook, format!("iifname \"{bridge}\" goto {chain}"));
            }
        }
    }
}

/// Matches the packets to a socket of this node.
fn destination((transport, address): (Transport, SocketAddr)) -> String {
    let host = match address.ip().to_canonical() {
        IpAddr::V4(ip) if ip.is_unspecified() => {
            "meta nfproto ipv4 fib daddr type local".to_owned()
        }
        IpAddr::V6(ip) if ip.is_unspecified() => "fib daddr type local".to_owned(),
        IpAddr::V4(ip) => format!("ip daddr {ip} fib daddr type local"),
        IpAddr::V6(ip) => format!("ip6 daddr {ip} fib daddr type local"),
    };
    format!("{transport} dport {} {host}", address.port())
}
