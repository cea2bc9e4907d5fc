//! A network namespace of the daemon, attached to the bridge of a container network or directly to the host. Its
//! listeners use no host ports and bypass the host's firewall. It lasts for as long as the daemon or its proxy
//! holds it.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};

use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo};
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use starling_proxy::protocol::Label;
use starling_wire::Transport;

use crate::descriptors::{Descriptors, Registered, bind};
use crate::netlink::list;

/// The name of the interface inside the namespace.
const INSIDE: &str = "eth0";
/// Prefix of the name of its interface on the machine.
const OUTSIDE: &str = "starling";
/// The MTU of Ethernet, in bytes.
const DEFAULT_MTU: u32 = 1500;

/// A network namespace. Dropping it removes its interfaces and addresses.
pub(crate) struct Namespace {
    file: Registered,
    descriptors: Descriptors,
    addresses: Handle,
    interface: u32,
}

/// The index of the host interface with this address, if any.
pub(crate) async fn bridge_of(address: Ipv4Addr) -> Result<Option<u32>, String> {
    let handle = connect().map_err(|error| error.to_string())?;
    let is_it = |it: &AddressAttribute| *it == AddressAttribute::Address(IpAddr::V4(address));
    let all = list(|| handle.address().dump().execute()).await;
    let mut all = all.map_err(error_text)?.into_iter();
    let found = all.find(|message| message.attributes.iter().any(is_it));
    Ok(found.map(|message| message.header.index))
}

/// Opens a netlink connection in the network namespace of the calling thread.
fn connect() -> io::Result<Handle> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    // The connection ends when the last handle is dropped.
    starling_spawn::spawn(connection);
    Ok(handle)
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes it by value"
)]
fn error_text(error: rtnetlink::Error) -> String {
    error.to_string()
}

impl Namespace {
    /// The namespace on a bridge: that of the previous daemon, or a new one.
    pub(crate) async fn on(bridge: u32, descriptors: &Descriptors) -> Result<Self, String> {
        let file = match descriptors.get(Label::Namespace(bridge)) {
            Some(inherited) => inherited,
            None => {
                detach_stale(bridge).await?;
                let mtu = mtu_of(bridge).await?;
                let (file, _) = Self::make(mtu, |pair| pair.controller(bridge)).await?;
                descriptors.register(Label::Namespace(bridge), file)
            }
        };
        Self::enter(file, descriptors).await
    }

    /// A namespace that no client can reach, for a network whose bridge does not exist yet.
    pub(crate) async fn detached(descriptors: &Descriptors) -> Result<Self, String> {
        let (file, interface) = Self::make(DEFAULT_MTU, |pair| pair).await?;
        let local = connect().map_err(|error| error.to_string())?;
        let label = Label::Namespace(index_of(&local, interface).await?);
        Self::enter(descriptors.register(label, file), descriptors).await
    }

    /// The namespace behind an interface of the machine that has this address, and the index of that interface.
    pub(crate) async fn beside(
        address: Ipv4Addr,
        prefix: u8,
        descriptors: &Descriptors,
    ) -> Result<(Self, u32), String> {
        if let Some(index) = bridge_of(address).await?
            && let Some(inherited) = descriptors.get(Label::Namespace(index))
        {
            return Ok((Self::enter(inherited, descriptors).await?, index));
        }
        let (file, interface) = Self::make(DEFAULT_MTU, |pair| pair).await?;
        let local = connect().map_err(|error| error.to_string())?;
        let index = index_of(&local, interface).await?;
        let added = local.address().add_ip(index, address.into(), prefix);
        added.execute().await.map_err(error_text)?;
        Ok((
            Self::enter(
                descriptors.register(Label::Namespace(index), file),
                descriptors,
            )
            .await?,
            index,
        ))
    }

    async fn enter(file: Registered, descriptors: &Descriptors) -> Result<Self, String> {
        let addresses = run_in(&file, connect).map_err(|error| error.to_string())?;
        Ok(Self {
            interface: index_of(&addresses, INSIDE.to_owned()).await?,
            descriptors: descriptors.clone(),
            file,
            addresses,
        })
    }

    /// Creates a namespace and a veth pair into it. Also returns the name of the outer interface.
    async fn make(
        mtu: u32,
        attach: impl FnOnce(LinkMessageBuilder<LinkVeth>) -> LinkMessageBuilder<LinkVeth>,
    ) -> Result<(OwnedFd, String), String> {
        let file = new_space().map_err(|error| {
            format!("cannot create a network namespace; the daemon must run as root ({error})")
        })?;
        let inside = LinkMessageBuilder::<LinkUnspec>::new()
            .name(INSIDE)
            .mtu(mtu)
            .setns_by_fd(file.as_raw_fd())
            .build();
        let name = format!("{OUTSIDE}{:07x}", rand::random::<u32>() >> 4);
        let pair = LinkVeth::new(&name, INSIDE)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(inside)]))
            .mtu(mtu)
            .up();
        let local = connect().map_err(|error| error.to_string())?;
        let added = local.link().add(attach(pair).build()).execute().await;
        added.map_err(|error| format!("cannot add an interface to the network ({error})"))?;
        Ok((file.into(), name))
    }

    /// Brings the link up, with a MAC address derived from `address`.
    pub(crate) async fn activate(&self, address: Ipv4Addr) -> Result<(), String> {
        // Clients cache the MAC address in their ARP tables, so a restarted daemon must use the same one.
        let mac = [&[0x02, 0x53][..], &address.octets()].concat();
        let link = LinkUnspec::new_with_ifindex(self.interface).address(mac);
        let set = self.addresses.link().set(link.up().build()).execute();
        set.await.map_err(error_text)
    }

    /// Adds an IP address to the interface.
    pub(crate) async fn add(&self, address: Ipv4Addr, prefix: u8) -> Result<(), String> {
        let addresses = self.addresses.address();
        let added = addresses.replace_ip(self.interface, address.into(), prefix);
        added.execute().await.map_err(error_text)
    }

    /// Listens on one of the namespace's addresses.
    pub(crate) fn listen(&self, transport: Transport, at: SocketAddrV4) -> io::Result<Registered> {
        let inode = rustix::fs::fstat(&self.file)?.st_ino;
        let bind = || run_in(&self.file, || bind(transport, at));
        self.descriptors
            .listener(Label::Listener(inode, transport, at), bind)
    }

    /// Whether this daemon or an earlier one has opened such a listener.
    pub(crate) fn has_listener(&self, transport: Transport, at: SocketAddrV4) -> bool {
        let label =
            rustix::fs::fstat(&self.file).map(|it| Label::Listener(it.st_ino, transport, at));
        label.is_ok_and(|label| self.descriptors.get(label).is_some())
    }
}

/// Removes earlier namespaces from a bridge. A socket that is still closing keeps its namespace alive after the daemon has
/// exited, and that namespace would answer for the same addresses.
async fn detach_stale(bridge: u32) -> Result<(), String> {
    let machine = connect().map_err(|error| error.to_string())?;
    let links = list(|| machine.link().dump().execute()).await;
    let links = links.map_err(error_text)?;
    let is_ours = |attribute: &LinkAttribute| matches!(attribute, LinkAttribute::IfName(name) if name.starts_with(OUTSIDE));
    for link in links {
        let is_attached = link.attributes.contains(&LinkAttribute::Controller(bridge));
        if is_attached && link.attributes.iter().any(is_ours) {
            // The link may have disappeared meanwhile.
            let _ = machine
                .link()
                .del_ifindex(link.header.index)
                .execute()
                .await;
        }
    }
    Ok(())
}

/// Removes the bridge with this address, unless an interface other than that of a namespace is attached to it.
pub(crate) async fn remove_unused_bridge(address: Ipv4Addr) -> Result<(), String> {
    let Some(bridge) = bridge_of(address).await? else {
        return Ok(());
    };
    detach_stale(bridge).await?;
    let machine = connect().map_err(|error| error.to_string())?;
    let links = list(|| machine.link().dump().execute()).await;
    let links = links.map_err(error_text)?;
    let is_bridge = |attribute: &LinkAttribute| matches!(attribute, LinkAttribute::LinkInfo(info) if info.contains(&LinkInfo::Kind(InfoKind::Bridge)));
    let is_unused = links.iter().all(|link| match link.header.index == bridge {
        true => link.attributes.iter().any(is_bridge),
        false => !link.attributes.contains(&LinkAttribute::Controller(bridge)),
    });
    if is_unused {
        let removed = machine.link().del_ifindex(bridge).execute();
        removed.await.map_err(error_text)?;
    }
    Ok(())
}

async fn mtu_of(interface: u32) -> Result<u32, String> {
    let machine = connect().map_err(|error| error.to_string())?;
    let links = list(|| machine.link().dump().match_ifindex(interface).execute()).await;
    let links = links.map_err(error_text)?;
    let mut attributes = links.iter().flat_map(|link| &link.attributes);
    let mtu = attributes.find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    });
    Ok(mtu.unwrap_or(DEFAULT_MTU))
}

async fn index_of(network: &Handle, interface: String) -> Result<u32, String> {
    let links = list(|| network.link().dump().match_name(&interface).execute()).await;
    let links = links.map_err(error_text)?;
    let index = links.first().map(|link| link.header.index);
    index.ok_or_else(|| "the interface no longer exists".to_owned())
}

/// Creates a namespace, which exists for as long as the returned file is open.
fn new_space() -> io::Result<File> {
    on_a_thread(|| {
        #[allow(
            deprecated,
            reason = "the replacement is unsafe only because of the file table, which stays shared here"
        )]
        rustix::thread::unshare(UnshareFlags::NEWNET)?;
        File::open("/proc/thread-self/ns/net")
    })
}

fn run_in<T: Send>(
    space: &Registered,
    what: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    on_a_thread(|| {
        move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network))?;
        what()
    })
}

/// Runs a closure on a new thread, which is free to change its namespace.
fn on_a_thread<T: Send>(what: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let _runtime = runtime.enter();
            what()
        });
        let panicked = |_| Err(io::Error::other("the thread panicked"));
        thread.join().unwrap_or_else(panicked)
    })
}
