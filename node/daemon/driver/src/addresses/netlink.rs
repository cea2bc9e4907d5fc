//! Reads the machine's interfaces, and adds and removes floating addresses.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkLayerType, LinkMessage};
use rtnetlink::{AddressMessageBuilder, Handle, MulticastGroup};
use starling_engine::addresses::{Interfaces, LIFETIME, Link, Mac, RELOAD_LIFETIME};
use starling_placement::subnet::Subnet;
use starling_services::netlink::list;
use starling_sorted::{SortedMap, SortedSet};

/// Maximum time for one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Prefixes of the interfaces that connect only the containers or guests of this machine.
const PRIVATE: [&str; 6] = ["docker", "virbr", "cni", "flannel", "podman", "lxcbr"];

#[derive(Clone)]
pub(super) struct Netlink(Handle);

async fn bounded<T>(request: impl Future<Output = Result<T, rtnetlink::Error>>) -> io::Result<T> {
    tokio::time::timeout(TIMEOUT, request)
        .await?
        .map_err(|error| match error {
            rtnetlink::Error::NetlinkError(message) => message.to_io(),
            other => io::Error::other(other),
        })
}

fn subnet_of(message: &AddressMessage) -> Option<Subnet> {
    // On a point-to-point link, `Address` is that of the peer.
    let addresses = message.attributes.iter().filter_map(|it| match it {
        AddressAttribute::Local(address) => Some((true, *address)),
        AddressAttribute::Address(address) => Some((false, *address)),
        _ => None,
    });
    Some(Subnet {
        address: addresses.max()?.1,
        prefix: message.header.prefix_len,
    })
}

fn is_floating(message: &AddressMessage) -> bool {
    let is_brief = |it: &AddressAttribute| matches!(it, AddressAttribute::CacheInfo(it) if it.ifa_preferred == 0 && u64::from(it.ifa_valid) <= RELOAD_LIFETIME.as_secs());
    subnet_of(message).is_some_and(Subnet::is_single) && message.attributes.iter().any(is_brief)
}

fn mac_of(link: &LinkMessage) -> Option<Mac> {
    link.attributes.iter().find_map(|it| match it {
        LinkAttribute::Address(bytes) => bytes[..].try_into().ok().map(Mac),
        _ => None,
    })
}

/// Whether other machines can reach an interface through ARP.
fn is_lan(link: &LinkMessage) -> bool {
    let is_private = |name: &str| {
        // Docker names a bridge after its network's ID. OpenWrt's LAN is `br-lan`.
        let is_id = |id: &str| id.len() == 12 && id.bytes().all(|it| it.is_ascii_hexdigit());
        name.strip_prefix("br-").is_some_and(is_id) || PRIVATE.iter().any(|it| name.starts_with(it))
    };
    link.header.link_layer_type == LinkLayerType::Ether
        && !link.header.flags.contains(LinkFlags::NoArp)
        && !link
            .attributes
            .iter()
            .any(|it| matches!(it, LinkAttribute::IfName(name) if is_private(name)))
}

/// An address without a subnet.
fn single(index: u32, address: IpAddr) -> AddressMessageBuilder<IpAddr> {
    let prefix = if address.is_ipv4() { 32 } else { 128 };
    let message = AddressMessageBuilder::<IpAddr>::new();
    message.ifindex(index).address(address, prefix)
}

impl Netlink {
    /// Also returns a stream with an item for each change, except those of floating addresses.
    pub(super) fn open() -> io::Result<(Self, BoxStream<'static, ()>)> {
        // A separate socket, so that a burst of changes cannot displace a reply.
        let groups = [
            MulticastGroup::Link,
            MulticastGroup::Ipv4Ifaddr,
            MulticastGroup::Ipv6Ifaddr,
        ];
        let (watcher, _, messages) = rtnetlink::new_multicast_connection(&groups)?;
        let (connection, handle, _) = rtnetlink::new_connection()?;
        starling_spawn::spawn(watcher);
        starling_spawn::spawn(connection);
        let changes = messages.filter_map(async |message| match message.map(|it| it.0.payload) {
            Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(it)))
                if is_floating(&it) =>
            {
                None
            }
            _ => Some(()),
        });
        Ok((Self(handle), changes.boxed()))
    }

    /// Also returns the Ethernet addresses of all interfaces.
    pub(super) async fn read(&self) -> io::Result<(Interfaces, SortedSet<Mac>)> {
        let links = bounded(list(|| self.0.link().dump().execute())).await?;
        let addresses = bounded(list(|| self.0.address().dump().execute())).await?;
        let lan: SortedMap<_, _> = links
            .iter()
            .filter(|it| is_lan(it))
            .map(|it| (it.header.index, it))
            .collect();
        let mut found = Interfaces::default();
        for (message, subnet) in addresses.iter().filter_map(|it| Some((it, subnet_of(it)?))) {
            if is_floating(message) {
                found.floating.insert(subnet.address);
                let is_extended = |it: &AddressAttribute| matches!(it, AddressAttribute::CacheInfo(it) if u64::from(it.ifa_valid) > LIFETIME.as_secs());
                found.extended.extend(
                    message
                        .attributes
                        .iter()
                        .any(is_extended)
                        .then_some(subnet.address),
                );
                continue;
            }
            found.fixed.insert(subnet.address);
            let header = &message.header;
            if header.scope != AddressScope::Link
                && !header.flags.contains(AddressHeaderFlags::DadFailed)
                && !subnet.is_single()
                && let Some(link) = lan.get(&header.index)
                && let Some(mac) = mac_of(link)
            {
                let has_carrier = link
                    .header
                    .flags
                    .contains(LinkFlags::Running | LinkFlags::LowerUp);
                found.links.push(Link {
                    index: header.index,
                    mac,
                    subnet,
                    has_carrier,
                });
            }
        }
        Ok((found, links.iter().filter_map(mac_of).collect()))
    }

    /// The address is deprecated from the start, so that the kernel chooses it as the source of no connection.
    pub(super) async fn hold(
        &self,
        index: u32,
        address: IpAddr,
        lifetime: Duration,
    ) -> io::Result<()> {
        let mut message = single(index, address).lifetimes(0, lifetime.as_secs() as u32);
        if address.is_ipv6() {
            message = message.flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute);
        }
        bounded(self.0.address().replace(message.build()).execute()).await
    }

    pub(super) async fn release(&self, index: u32, address: IpAddr) -> io::Result<()> {
        let message = single(index, address).build();
        bounded(self.0.address().del(message).execute()).await
    }
}
