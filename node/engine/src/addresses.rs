//! Floating addresses. Gossip ranks the candidates, and ARP or neighbour discovery shows whether an address is free.

mod candidacy;

use core::net::IpAddr;
use starling_sorted::{SortedMap, SortedSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_gossip::Gossip;
use starling_placement::subnet::{self, Subnet};
use starling_wire::Time;

use crate::projects::checksum;
use candidacy::Candidacy;
pub(crate) use candidacy::HANDOVER;
pub use candidacy::LIFETIME;

/// The label with the addresses that a node is ready to take.
pub const STANDBY_LABEL: &str = "standby-addresses";
/// The lifetime with which a daemon leaves its addresses to its successor.
pub const RELOAD_LIFETIME: Duration = Duration::from_secs(15);
/// Time after a start in which a node accepts no offer, because its ingress may still lack routes.
const WARM_UP: Duration = Duration::from_secs(3);

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// One of the machine's own addresses on an Ethernet interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The interface's index.
    pub index: u32,
    pub mac: Mac,
    pub subnet: Subnet,
    pub has_carrier: bool,
}

/// The machine's network configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interfaces {
    pub links: Vec<Link>,
    /// The addresses on any interface that are not floating. They are never changed.
    pub fixed: SortedSet<IpAddr>,
    /// The floating addresses, which an earlier daemon may have left.
    pub floating: SortedSet<IpAddr>,
    /// Those of them that outlive a renewal, so that no running daemon holds them.
    pub extended: SortedSet<IpAddr>,
}

impl Interfaces {
    /// The value of [`subnet::SUBNETS_LABEL`].
    pub fn label(&self) -> Option<String> {
        subnet::list(self.links.iter().map(|it| it.subnet))
    }

    /// The link for an address. The `current` one stays while it is usable.
    fn link_for(&self, address: IpAddr, current: Option<Link>) -> Result<Link, State> {
        if self.fixed.contains(&address) {
            return Err(State::Configured);
        }
        let links = self.links.iter().filter(|it| it.subnet.has_host(address));
        let best = links.min_by_key(|it| {
            (
                !it.has_carrier,
                current.is_none_or(|used| used.index != it.index),
            )
        });
        let link = best.ok_or(State::NoSubnet)?;
        link.has_carrier.then_some(*link).ok_or(State::NoCarrier)
    }
}

/// The part of an announcement that distinguishes a holder from other machines, even while gossip fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// A hash of the cluster and the user of the address.
    pub tag: u32,
    /// Whether the holder wants another node to take the address.
    pub is_offer: bool,
}

/// A packet in which another machine claims an address. Kernels reply to probes without a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub address: IpAddr,
    pub from: Mac,
    pub mark: Option<Mark>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AddressInput {
    /// The cluster's ID and the first configuration. Until then the engine holds no address.
    Start(String, Interfaces),
    Changed(Interfaces),
    Heard(Claim),
    /// A probe was sent. Only such probes can count as unanswered.
    Probed(IpAddr),
    /// An operation failed, with the cause.
    Failed(IpAddr, String),
    /// The daemon exits. With `true` its tasks keep running, and a successor is expected.
    Exit(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Asks one machine, or all, whether it has the address.
    Probe(Option<Mac>),
    /// Adds the address, or renews its lifetime, and announces it if that has succeeded.
    Hold(Duration, Mark),
    Release,
    /// Forgets the UDP flows to the address, which may bypass the task's container.
    ForgetFlows,
}

/// The driver carries actions out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressAction {
    Run(IpAddr, Link, Operation),
    /// A message for the event log.
    Report(AddressChange, String),
}

/// The kind of an [`AddressAction::Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressChange {
    Taken,
    Released,
    /// This node cannot take or hold the address.
    Failed,
}

/// The ingress or the service that an address belongs to. All versions of a service are one user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum User {
    Ingress,
    /// The project, and the name or else the ID.
    Job(String, String),
}

impl User {
    pub fn of(job: starling_wire::JobId, spec: &starling_wire::JobSpec) -> Self {
        let name = if spec.name.is_empty() {
            job.to_string()
        } else {
            spec.name.clone()
        };
        Self::Job(spec.project.clone(), name)
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ingress => f.write_str("the ingress"),
            Self::Job(project, name) if project.is_empty() => f.write_str(name),
            Self::Job(project, name) => write!(f, "{project}/{name}"),
        }
    }
}

/// How well this node can serve an address. Later variants are better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readiness {
    /// The task stops or is gone.
    Gone,
    Unready,
    /// The node holds the address only while no other does, for example because it drains.
    LastResort,
    Ready,
}

/// A node's relation to an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Holder,
    Candidate,
    Unready,
    /// A machine that is no holder for the same user has the address.
    InUse(Mac),
    /// It is one of this machine's own addresses.
    Configured,
    NoSubnet,
    NoCarrier,
    Failed(String),
}

/// The surroundings of a [`Candidacy`] during one call.
struct Lan<'a> {
    now: Time,
    gossip: &'a Gossip,
    actions: &'a mut Vec<AddressAction>,
}

#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// The cluster's ID and the time of the start, while the driver can carry out actions.
    started: Option<(String, Time)>,
    interfaces: Interfaces,
    all: SortedMap<IpAddr, Candidacy>,
    pub(crate) actions: Vec<AddressAction>,
}

impl Addresses {
    pub(crate) const fn is_started(&self) -> bool {
        self.started.is_some()
    }

    pub(crate) fn handle(&mut self, input: AddressInput, gossip: &Gossip, now: Time) {
        let lan = &mut Lan {
            now,
            gossip,
            actions: &mut self.actions,
        };
        match input {
            AddressInput::Start(cluster, interfaces) => {
                (self.started, self.interfaces) = (Some((cluster, now)), interfaces);
            }
            AddressInput::Changed(interfaces) => {
                // Only a new daemon adopts addresses.
                self.interfaces = Interfaces {
                    floating: SortedSet::new(),
                    extended: SortedSet::new(),
                    ..interfaces
                };
                self.all
                    .values_mut()
                    .for_each(|it| it.attach(&self.interfaces, lan));
            }
            AddressInput::Heard(claim) => {
                let is_warm = self
                    .started
                    .as_ref()
                    .is_some_and(|(_, at)| *at + WARM_UP <= now);
                if let Some(candidacy) = self.all.get_mut(&claim.address) {
                    candidacy.on_claim(claim, is_warm, lan);
                }
            }
            AddressInput::Probed(address) => self
                .all
                .get_mut(&address)
                .into_iter()
                .for_each(Candidacy::on_probed),
            AddressInput::Failed(address, cause) => {
                if let Some(candidacy) = self.all.get_mut(&address) {
                    candidacy.on_failure(cause, lan);
                }
            }
            AddressInput::Exit(has_successor) => {
                self.started = None;
                for candidacy in std::mem::take(&mut self.all).into_values() {
                    candidacy.exit(has_successor, lan);
                }
            }
        }
    }

    /// Sets the addresses that this node could serve. Of two users of one address, the earlier one keeps it.
    pub(crate) fn want(
        &mut self,
        wanted: &SortedMap<(IpAddr, User), Readiness>,
        gossip: &Gossip,
        now: Time,
    ) {
        let Some((cluster, _)) = &self.started else {
            return;
        };
        let lan = &mut Lan {
            now,
            gossip,
            actions: &mut self.actions,
        };
        self.all.retain(|address, it| {
            let readiness = wanted.get(&(*address, it.user().clone()));
            it.set_readiness(readiness.copied().unwrap_or(Readiness::Gone), lan);
            readiness.is_some() || it.holds()
        });
        // After a reload with another configuration, the kernel's replies would keep the candidates from the address.
        for address in std::mem::take(&mut self.interfaces.extended) {
            if !wanted.keys().any(|it| it.0 == address)
                && let Ok(link) = self.interfaces.link_for(address, None)
            {
                lan.actions
                    .push(AddressAction::Run(address, link, Operation::Release));
            }
        }
        let left = std::mem::take(&mut self.interfaces.floating);
        for ((address, user), readiness) in wanted {
            self.all.entry(*address).or_insert_with(|| {
                let tag = checksum(format!("{cluster} {user}").as_bytes()) as u32;
                let mut candidacy = Candidacy::new(*address, user.clone(), tag, *readiness, now);
                candidacy.attach(&self.interfaces, lan);
                if left.contains(address) {
                    candidacy.adopt(lan);
                }
                candidacy
            });
        }
    }

    pub(crate) fn tick(&mut self, gossip: &Gossip, now: Time) {
        let lan = &mut Lan {
            now,
            gossip,
            actions: &mut self.actions,
        };
        self.all.values_mut().for_each(|it| it.tick(lan));
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.all.values().filter_map(Candidacy::next_deadline).min()
    }

    /// Whether a node that leaves should wait for a successor.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.all.values().any(Candidacy::awaits_successor)
    }

    /// The value of [`STANDBY_LABEL`].
    pub(crate) fn label(&self) -> Option<String> {
        subnet::list(
            self.all
                .iter()
                .filter(|(_, it)| it.is_standby())
                .map(|(address, _)| address),
        )
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = (IpAddr, &User, State)> {
        self.all
            .iter()
            .map(|(address, it)| (*address, it.user(), it.state()))
    }
}
