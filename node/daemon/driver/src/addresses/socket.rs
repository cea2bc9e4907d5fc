//! A packet socket for one address on one interface.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use socket2::{Domain, SockFilter, Socket, Type};
use starling_engine::addresses::Claim;
use tokio::net::UdpSocket;

use super::packets::{self, ADVERTISEMENT, ARP, ICMPV6, IPV6};

/// The part of a frame that is read, in bytes.
const MAX_FRAME: usize = 128;
/// Instructions of classic BPF.
const LOAD_WORD: u16 = 0x20;
const LOAD_BYTE: u16 = 0x30;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// tokio's UDP type reads from any datagram socket, and needs no unsafe code.
pub(super) struct PacketSocket(UdpSocket);

/// A filter for the frames that may claim an address, so that other traffic does not wake the daemon.
fn filter(address: IpAddr) -> Vec<SockFilter> {
    let tests = match address {
        IpAddr::V4(it) => vec![(LOAD_WORD, 28, it.to_bits())],
        IpAddr::V6(it) => vec![
            (LOAD_BYTE, 20, ICMPV6.into()),
            (LOAD_BYTE, 54, ADVERTISEMENT.into()),
            (LOAD_WORD, 74, it.to_bits() as u32),
        ],
    };
    let tests = tests.into_iter().flat_map(|(load, offset, value)| {
        [
            SockFilter::new(load, 0, 0, offset),
            SockFilter::new(JUMP_IF_EQUAL, 1, 0, value),
            SockFilter::new(RETURN, 0, 0, 0),
        ]
    });
    tests
        .chain([SockFilter::new(RETURN, 0, 0, MAX_FRAME as u32)])
        .collect()
}

impl PacketSocket {
    pub(super) fn open(index: u32, address: IpAddr) -> io::Result<Self> {
        // Safe code cannot construct a link address. Its protocol is 0, which keeps that of the socket.
        let mut links =
            nix::ifaddrs::getifaddrs()?.filter_map(|it| it.address?.as_link_addr().copied());
        let link = links
            .find(|it| it.ifindex() == index as usize)
            .ok_or(rustix::io::Errno::NODEV)?;
        let protocol = if address.is_ipv4() { ARP } else { IPV6 };
        let socket = Socket::new(
            Domain::PACKET,
            Type::RAW.nonblocking(),
            Some(i32::from(protocol.to_be()).into()),
        )?;
        socket.attach_filter(&filter(address))?;
        nix::sys::socket::bind(socket.as_raw_fd(), &link)?;
        Ok(Self(UdpSocket::from_std(socket.into())?))
    }

    /// Returns false if the interface's queue is full.
    pub(super) fn send(&self, frame: &[u8]) -> io::Result<bool> {
        use rustix::io::Errno;
        match rustix::io::write(&self.0, frame) {
            Ok(_) => Ok(true),
            Err(Errno::AGAIN | Errno::NOBUFS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn receive(&self) -> io::Result<Option<Claim>> {
        let mut frame = [0; MAX_FRAME];
        let length = self.0.recv(&mut frame).await?;
        Ok(packets::claim(&frame[..length]))
    }
}
