//! The link layer for floating addresses. A kernel answers for its addresses until they expire, even without a daemon.

use core::net::IpAddr;
use starling_sorted::{SortedMap, SortedSet};
use std::time::Duration;

use rand::RngExt as _;
use starling_engine::addresses::{
    AddressAction, AddressInput, Claim, Interfaces, Link, Mac, Mark, Operation,
};
use starling_engine::{Effects, Input};
use starling_placement::subnet::{SUBNETS_LABEL, Subnet, can_hold, listed};
use starling_wire::{NodeId, Time};

use super::queue::Action;
use super::world::World;

const LATENCY: Duration = Duration::from_micros(200);
/// The number from which the Ethernet address of a machine outside the cluster is derived.
const STRANGER: u32 = u32::MAX;

/// The machines with the same subnet in their label share a segment.
#[derive(Debug, Default)]
pub struct Lan {
    /// Whether daemons hold addresses. It takes effect when they start.
    pub is_on: bool,
    /// Whether partitions drop only IP packets, as a firewall does.
    pub ignores_partitions: bool,
    /// The addresses of a machine outside the cluster.
    pub foreign: SortedSet<IpAddr>,
    /// The machines that cannot add an address.
    pub failing: SortedSet<NodeId>,
    /// The expiry of each machine's addresses.
    held: SortedMap<(IpAddr, u32), Time>,
    /// The last machine that announced each address, to which clients send their packets.
    announced: SortedMap<IpAddr, u32>,
}

impl Lan {
    pub(super) fn power_off(&mut self, at: u32) {
        self.held.retain(|(_, machine), _| *machine != at);
    }
}

const fn mac(machine: u32) -> Mac {
    let [a, b, c, d] = machine.to_be_bytes();
    Mac([2, 0, a, b, c, d])
}

impl World {
    /// The machines whose kernel has an address.
    pub fn address_holders(&self, address: IpAddr) -> Vec<NodeId> {
        self.holding(address)
            .map(|at| self.machines.node(at))
            .collect()
    }

    /// The machine that accepts a client's packets to an address.
    pub fn reached_at(&self, address: IpAddr) -> Option<NodeId> {
        let announced = self.lan.announced.get(&address)?;
        self.holding(address)
            .find(|at| at == announced)
            .map(|at| self.machines.node(at))
    }

    /// Ends a daemon as a reload does, before its successor starts.
    pub fn exit_for_reload(&mut self, node: NodeId) {
        if let Some(at) = self.machines.find(&node) {
            self.exit_lan(at, true);
        }
        self.kill(node, false);
    }

    fn holding(&self, address: IpAddr) -> impl Iterator<Item = u32> {
        let held = self.lan.held.range((address, 0)..=(address, u32::MAX));
        held.filter(|(_, until)| **until > self.now)
            .map(|((_, at), _)| *at)
    }

    pub(super) fn join_lan(&mut self, at: u32) {
        if !self.lan.is_on {
            return;
        }
        let subnets =
            listed(&self.machines.at(at).fixed.labels, SUBNETS_LABEL).filter_map(Subnet::parse);
        let held = self
            .lan
            .held
            .iter()
            .filter(|((_, machine), until)| *machine == at && **until > self.now);
        let interfaces = Interfaces {
            links: subnets
                .map(|subnet| Link {
                    index: 1,
                    mac: mac(at),
                    subnet,
                    has_carrier: true,
                })
                .collect(),
            fixed: SortedSet::new(),
            extended: held
                .clone()
                .filter(|(_, until)| **until > self.now + starling_engine::addresses::LIFETIME)
                .map(|((address, _), _)| *address)
                .collect(),
            floating: held.map(|((address, _), _)| *address).collect(),
        };
        self.deliver_lan(
            at,
            Duration::ZERO,
            AddressInput::Start("sim".to_owned(), interfaces),
        );
    }

    pub(super) fn exit_lan(&mut self, at: u32, has_successor: bool) {
        let machine = self.machines.at_mut(at);
        if let Some(engine) = machine.engine.as_mut().filter(|_| self.lan.is_on) {
            let input = Input::Address(AddressInput::Exit(has_successor));
            engine.handle(machine.clock.at(self.now), input, &mut Effects::default());
            self.run_address_actions(at);
        }
    }

    pub(super) fn run_address_actions(&mut self, at: u32) {
        if !self.lan.is_on {
            return;
        }
        let engine = self.machines.at_mut(at).engine.as_mut();
        for action in engine
            .map(|it| it.take_address_actions())
            .unwrap_or_default()
        {
            match action {
                AddressAction::Report(_, text) => self.remark(&text),
                AddressAction::Run(address, _, Operation::Probe(to)) => {
                    self.probe_lan(at, address, to)
                }
                AddressAction::Run(address, _, Operation::Hold(lifetime, mark)) => {
                    self.hold_address(at, address, lifetime, mark)
                }
                AddressAction::Run(address, _, Operation::Release) => {
                    _ = self.lan.held.remove(&(address, at))
                }
                AddressAction::Run(_, _, Operation::ForgetFlows) => {}
            }
        }
    }

    fn probe_lan(&mut self, at: u32, address: IpAddr, to: Option<Mac>) {
        self.deliver_lan(at, Duration::ZERO, AddressInput::Probed(address));
        let mut replies = Vec::from_iter(self.holding(address).filter(|it| *it != at));
        replies.retain(|other| self.crosses_lan(at, *other) && self.crosses_lan(*other, at));
        replies.extend(self.lan.foreign.contains(&address).then_some(STRANGER));
        for from in replies
            .into_iter()
            .map(mac)
            .filter(|it| to.is_none_or(|to| to == *it))
        {
            self.deliver_lan(
                at,
                2 * LATENCY,
                AddressInput::Heard(Claim {
                    address,
                    from,
                    mark: None,
                }),
            );
        }
    }

    fn hold_address(&mut self, at: u32, address: IpAddr, lifetime: Duration, mark: Mark) {
        if self.lan.failing.contains(&self.machines.node(at)) {
            return self.deliver_lan(
                at,
                LATENCY,
                AddressInput::Failed(address, "permission denied".to_owned()),
            );
        }
        self.lan.held.insert((address, at), self.now + lifetime);
        self.lan.announced.insert(address, at);
        for other in (0..).take(self.machines.len()).filter(|it| *it != at) {
            if can_hold(&self.machines.at(other).fixed.labels, address)
                && self.crosses_lan(at, other)
            {
                self.deliver_lan(
                    other,
                    LATENCY,
                    AddressInput::Heard(Claim {
                        address,
                        from: mac(at),
                        mark: Some(mark),
                    }),
                );
            }
        }
    }

    fn crosses_lan(&mut self, from: u32, to: u32) -> bool {
        (self.lan.ignores_partitions || self.network.passes(from, to))
            && !self.rng.random_bool(self.network.loss)
    }

    fn deliver_lan(&mut self, at: u32, delay: Duration, input: AddressInput) {
        self.push(
            self.now + delay,
            at,
            Action::Input(Box::new(Input::Address(input))),
        );
    }
}
