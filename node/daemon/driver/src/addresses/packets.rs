//! Ethernet frames for ARP (RFC 826, RFC 5227) and neighbour discovery (RFC 4861).
//!
//! A holder's mark is where other machines ignore it: in the target hardware address of an ARP request, and in a nonce
//! option (RFC 3971).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use starling_engine::addresses::{Claim, Link, Mac, Mark};

pub(super) const ARP: u16 = 0x0806;
pub(super) const IPV6: u16 = 0x86dd;
pub(super) const ICMPV6: u8 = 58;
pub(super) const ADVERTISEMENT: u8 = 136;
const SOLICITATION: u8 = 135;

/// The address types and lengths of ARP for IPv4 over Ethernet.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const BROADCAST: Mac = Mac([0xff; 6]);
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// Proves that no router has forwarded the packet.
const HOP_LIMIT: u8 = 255;
const OVERRIDE: u8 = 0x20;
/// The type and length of options.
const SOURCE_MAC: [u8; 2] = [1, 1];
const TARGET_MAC: [u8; 2] = [2, 1];
const NONCE: [u8; 2] = [14, 1];
/// The start of a mark. The last bit is set in an offer.
const MAGIC: [u8; 2] = [0x5e, 0x7a];

fn encode_mark(mark: Mark) -> [u8; 6] {
    let [a, b, c, d] = mark.tag.to_be_bytes();
    [MAGIC[0], MAGIC[1] | u8::from(mark.is_offer), a, b, c, d]
}

fn decode_mark([first, second, tag @ ..]: [u8; 6]) -> Option<Mark> {
    ([first, second & !1] == MAGIC).then_some(Mark {
        tag: u32::from_be_bytes(tag),
        is_offer: second & 1 == 1,
    })
}

fn arp(from: Mac, to: Mac, sender: Ipv4Addr, (mark, target): ([u8; 6], Ipv4Addr)) -> Vec<u8> {
    let ethernet = [&to.0[..], &from.0, &ARP.to_be_bytes()].concat();
    [
        &ethernet[..],
        &ARP_HEADER,
        &ARP_REQUEST,
        &from.0,
        &sender.octets(),
        &mark,
        &target.octets(),
    ]
    .concat()
}

/// A frame to a multicast `group`, or only to its member `to`. `message` has an even length and no checksum yet.
fn icmpv6(
    from: Mac,
    to: Option<Mac>,
    source: Ipv6Addr,
    group: Ipv6Addr,
    mut message: Vec<u8>,
) -> Vec<u8> {
    let length = (message.len() as u16).to_be_bytes();
    let addresses = [source.octets(), group.octets()].concat();
    let summed = [&addresses[..], &length, &[0, ICMPV6], &message].concat();
    let mut sum: u32 = summed
        .as_chunks()
        .0
        .iter()
        .map(|it| u32::from(u16::from_be_bytes(*it)))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    message[2..4].copy_from_slice(&(!sum as u16).to_be_bytes());
    let [.., a, b, c, d] = group.octets();
    let to = to.unwrap_or(Mac([0x33, 0x33, a, b, c, d]));
    let ethernet = [&to.0[..], &from.0, &IPV6.to_be_bytes()].concat();
    [
        &ethernet[..],
        &[0x60, 0, 0, 0],
        &length,
        &[ICMPV6, HOP_LIMIT],
        &addresses,
        &message,
    ]
    .concat()
}

pub(super) fn probe(link: &Link, address: IpAddr, to: Option<Mac>) -> Vec<u8> {
    let target = match address {
        IpAddr::V4(target) => {
            return arp(
                link.mac,
                to.unwrap_or(BROADCAST),
                Ipv4Addr::UNSPECIFIED,
                ([0; 6], target),
            );
        }
        IpAddr::V6(target) => target,
    };
    // An unspecified source would fail the duplicate address detection of a machine that is booting.
    let source = match link.subnet.address {
        IpAddr::V4(own) => own.to_ipv6_mapped(),
        IpAddr::V6(own) => own,
    };
    let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (target.to_bits() & 0xff_ffff));
    let message = [
        &[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..],
        &target.octets(),
        &SOURCE_MAC,
        &link.mac.0,
    ]
    .concat();
    icmpv6(link.mac, to, source, group, message)
}

pub(super) fn announcement(link: &Link, address: IpAddr, mark: Mark) -> Vec<u8> {
    let mark = encode_mark(mark);
    match address {
        IpAddr::V4(address) => arp(link.mac, BROADCAST, address, (mark, address)),
        IpAddr::V6(address) => {
            let header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
            let message = [
                &header[..],
                &address.octets(),
                &TARGET_MAC,
                &link.mac.0,
                &NONCE,
                &mark,
            ]
            .concat();
            icmpv6(link.mac, None, address, ALL_NODES, message)
        }
    }
}

fn field<const N: usize>(frame: &[u8], at: usize) -> Option<[u8; N]> {
    frame.get(at..)?.first_chunk().copied()
}

/// The address that the sender of a frame claims to have.
pub(super) fn claim(frame: &[u8]) -> Option<Claim> {
    let (address, from, mark) = match u16::from_be_bytes(field(frame, 12)?) {
        ARP if field(frame, 14)? == ARP_HEADER => {
            let sender: [u8; 4] = field(frame, 28)?;
            let is_announcement = field(frame, 20)? == ARP_REQUEST && field(frame, 38)? == sender;
            (
                IpAddr::from(sender),
                field(frame, 22)?,
                field(frame, 32).filter(|_| is_announcement),
            )
        }
        IPV6 if field(frame, 20)? == [ICMPV6, HOP_LIMIT]
            && field(frame, 54)? == [ADVERTISEMENT, 0] =>
        {
            let has_nonce = field(frame, 86) == Some(NONCE);
            (
                IpAddr::from(field::<16>(frame, 62)?),
                field(frame, 6)?,
                field(frame, 88).filter(|_| has_nonce),
            )
        }
        _ => return None,
    };
    (!address.is_unspecified()).then(|| Claim {
        address,
        from: Mac(from),
        mark: mark.and_then(decode_mark),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_placement::subnet::Subnet;

    use super::*;

    #[test]
    fn only_a_whole_announcement_has_a_mark_and_a_probe_claims_nothing() {
        for (own, address, is_offer) in [
            ("10.0.0.1/24", "10.0.0.9", false),
            ("fd00::1/64", "fd00::9", true),
        ] {
            let (subnet, address) = (Subnet::parse(own).unwrap(), address.parse().unwrap());
            let link = Link {
                index: 1,
                mac: Mac([2, 0, 0, 0, 0, 1]),
                subnet,
                has_carrier: true,
            };
            let mark = Mark {
                tag: 0x0102_0304,
                is_offer,
            };
            let frame = announcement(&link, address, mark);
            assert_eq!(
                claim(&frame),
                Some(Claim {
                    address,
                    from: link.mac,
                    mark: Some(mark)
                })
            );
            assert!(
                (0..frame.len())
                    .filter_map(|end| claim(&frame[..end]))
                    .all(|it| it.mark.is_none())
            );
            assert_eq!(claim(&probe(&link, address, None)), None);
        }
    }
}
