//! Reads the TCP and UDP sockets of a network namespace from `/proc`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use starling_sorted::SortedSet;
use starling_wire::Transport;

/// The state codes of a listening TCP socket and of an unconnected UDP socket.
const LISTENS: &str = "0A";
const UNCONNECTED: &str = "07";
/// Start of the default ephemeral port range. UDP clients have ports open in this range.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The listening TCP ports in a process's network namespace, excluding loopback. `None` if they cannot be read.
pub fn tcp_ports(pid: u32) -> Option<SortedSet<u16>> {
    read(pid, "tcp", LISTENS)
}

/// Like [`tcp_ports`], for UDP. Ephemeral ports are excluded.
pub fn udp_ports(pid: u32) -> Option<SortedSet<u16>> {
    let mut ports = read(pid, "udp", UNCONNECTED)?;
    ports.retain(|port| *port < FIRST_EPHEMERAL_PORT);
    Some(ports)
}

/// The ports that [`udp_ports`] excludes.
pub fn ephemeral_udp_ports(pid: u32) -> Option<SortedSet<u16>> {
    Some(read(pid, "udp", UNCONNECTED)?.split_off(&FIRST_EPHEMERAL_PORT))
}

fn read(pid: u32, protocol: &str, state: &str) -> Option<SortedSet<u16>> {
    let text = fs::read_to_string(format!("/proc/{pid}/net/{protocol}")).ok()?;
    let mut ports = parse(&text, state);
    // IPv6 may be disabled.
    let more = fs::read_to_string(format!("/proc/{pid}/net/{protocol}6")).unwrap_or_default();
    ports.append(&mut parse(&more, state));
    Some(ports)
}

fn parse(text: &str, state: &str) -> SortedSet<u16> {
    let sockets = text.lines().filter_map(Socket::parse);
    let reachable =
        sockets.filter(|it| it.state == state && !it.address.ip().to_canonical().is_loopback());
    reachable.map(|it| it.address.port()).collect()
}

/// The users whose sockets in this network namespace accept TCP connections to an address.
pub fn listeners(to: SocketAddr) -> SortedSet<u32> {
    let listeners = |file| {
        let lines = File::open(file)
            .into_iter()
            .flat_map(|it| BufReader::new(it).lines().skip(1));
        // The kernel lists the listeners first, and there may be very many connections.
        let listener = |line: String| {
            Socket::parse(&line)
                .filter(|it| it.state == LISTENS)
                .map(|it| (it.address, it.user))
        };
        lines.map_while(Result::ok).map_while(listener)
    };
    let all = ["/proc/self/net/tcp", "/proc/self/net/tcp6"]
        .into_iter()
        .flat_map(listeners);
    let accepts = |at: &SocketAddr| {
        let ip = at.ip().to_canonical();
        at.port() == to.port() && (ip.is_unspecified() || ip == to.ip())
    };
    all.filter(|it| accepts(&it.0))
        .filter_map(|it| it.1)
        .collect()
}

/// The users whose open sockets in this network namespace send from an address.
pub fn senders(transport: Transport, from: SocketAddr) -> SortedSet<u32> {
    let text =
        ["", "6"].map(|family| fs::read_to_string(format!("/proc/self/net/{transport}{family}")));
    let sockets = text
        .iter()
        .flatten()
        .flat_map(|it| it.lines())
        .filter_map(Socket::parse);
    let sends = |it: &Socket<'_>| {
        let ip = it.address.ip().to_canonical();
        it.address.port() == from.port()
            && (ip == from.ip() || (ip.is_unspecified() && it.state == UNCONNECTED))
    };
    // A closed socket appears to be root's.
    sockets
        .filter(|it| it.is_open && sends(it))
        .filter_map(|it| it.user)
        .collect()
}

/// The unconnected UDP sockets of this network namespace, each with its user.
pub fn udp_sockets() -> Vec<(u32, SocketAddr)> {
    let text = ["/proc/self/net/udp", "/proc/self/net/udp6"].map(fs::read_to_string);
    let sockets = text
        .iter()
        .flatten()
        .flat_map(|it| it.lines())
        .filter_map(Socket::parse);
    let unconnected = sockets.filter(|it| it.state == UNCONNECTED);
    unconnected
        .filter_map(|it| Some((it.user?, it.address)))
        .collect()
}

/// A line of `/proc/net/tcp` or a similar file.
struct Socket<'a> {
    address: SocketAddr,
    state: &'a str,
    user: Option<u32>,
    is_open: bool,
}

impl<'a> Socket<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (address, port) = fields.next()?.split_once(':')?;
        Some(Self {
            address: (parse_address(address)?, u16::from_str_radix(port, 16).ok()?).into(),
            state: fields.nth(1)?,
            user: fields.nth(3).and_then(|it| it.parse().ok()),
            is_open: fields.nth(1).is_some_and(|inode| inode != "0"),
        })
    }
}

/// The kernel prints an address as 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for at in (0..text.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(text.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => Some(Ipv4Addr::from(bytes).into()),
        Err(_) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_endian = "little")]
    #[test]
    fn non_loopback_listeners_are_found() {
        let text = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt\n\
            0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000\n\
            1: 0B00007F:A3C1 00000000:0000 0A 00000000:00000000 00:00000000 00000000\n\
            2: 020012AC:0050 030012AC:C001 01 00000000:00000000 00:00000000 00000000\n\
            3: 020012AC:0051 00000000:0000 0A 00000000:00000000 00:00000000 00000000\n";
        assert_eq!(parse(text, LISTENS), [0x1f90, 0x51].into());
        let text = "  sl  local_address                         remote_address                        st\n\
            0: 00000000000000000000000000000000:0016 00000000000000000000000000000000:0000 0A 0\n\
            1: 00000000000000000000000001000000:0017 00000000000000000000000000000000:0000 0A 0\n\
            2: 0000000000000000FFFF00000100007F:0018 00000000000000000000000000000000:0000 0A 0\n";
        assert_eq!(parse(text, LISTENS), [0x16].into());
        assert_eq!(parse("garbage\nmore : garbage", LISTENS), SortedSet::new());
    }

    #[test]
    fn a_listener_of_this_process_is_seen() {
        let listener = std::net::TcpListener::bind("0.0.0.0:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let ports = tcp_ports(std::process::id()).expect("this machine has /proc");
        assert!(ports.contains(&port));
        let (me, to) = (
            rustix::process::geteuid().as_raw(),
            (Ipv4Addr::LOCALHOST, port).into(),
        );
        assert_eq!(listeners(to), [me].into());
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").expect("a port");
        let port = socket.local_addr().expect("an address").port();
        let open = read(std::process::id(), "udp", UNCONNECTED).expect("this machine has /proc");
        assert!(open.contains(&port));
        let served = udp_ports(std::process::id()).expect("this machine has /proc");
        assert_eq!(served.contains(&port), port < FIRST_EPHEMERAL_PORT);
    }
}
