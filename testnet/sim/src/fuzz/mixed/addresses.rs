//! The oracle for floating addresses.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use starling_sorted::{SortedMap, SortedSet};

use starling_placement::subnet::can_hold;
use starling_wire::NodeId;
use starling_wire::labels::INGRESS_ADDRESS;

use super::run::{Run, Verdict};

/// The subnets of the nodes at the first site.
pub(super) const SUBNETS: &str = "192.0.2.0/24,fd00::/64";
pub(super) const OF_INGRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 50));
/// The number of consecutive checks, at most a second apart, after which an address must have settled.
const MAX_CHECKS: u32 = 5;
/// A candidate on Wi-Fi probes for this many more seconds.
const WIRELESS_CHECKS: u32 = 4;

pub(super) fn of_job(number: u32) -> IpAddr {
    Ipv6Addr::from_bits(0xfd << 120 | (u128::from(number) + 1)).into()
}

/// The address of a job with a port. Only an IPv4 address has ports of its own.
pub(super) fn with_ports_of_job(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(Ipv4Addr::new(192, 0, 2, 100).to_bits() + number).into()
}

/// For each address with wrong holders, its candidates and the number of checks since they changed.
pub(super) type Unsettled = SortedMap<IpAddr, (SortedSet<NodeId>, u32)>;

impl Run<'_> {
    /// The machines that could serve an address.
    fn address_candidates(&self, address: IpAddr) -> SortedSet<NodeId> {
        let machines = self
            .world
            .live()
            .filter(|it| can_hold(&it.fixed.labels, address));
        let serving = machines.filter(|machine| {
            let mut ready = machine
                .engine
                .iter()
                .flat_map(|it| it.held())
                .filter(|it| it.ready);
            (address == OF_INGRESS && machine.fixed.labels.contains_key(INGRESS_ADDRESS))
                || ready.any(|held| {
                    let process = machine
                        .tasks
                        .get(&held.task)
                        .filter(|it| it.ended.is_none());
                    process.is_some_and(|it| it.spec.addresses().any(|it| it == address))
                })
        });
        serving.map(|it| it.node).collect()
    }

    /// Once the faults have ended, clients reach exactly one candidate, and an address without candidates has no holder.
    pub(super) fn check_addresses(&mut self) -> Vec<(&'static str, Verdict)> {
        let Some(mut before) = self.unsettled.take().filter(|_| self.world.lan.is_on) else {
            return Vec::new();
        };
        let limit = MAX_CHECKS
            + if self.plan.uses("wireless") {
                WIRELESS_CHECKS
            } else {
                0
            };
        let (mut unsettled, mut verdicts) = (Unsettled::new(), Vec::new());
        for address in self
            .jobs
            .values()
            .flat_map(|it| it.spec.addresses())
            .chain([OF_INGRESS])
        {
            let (candidates, holders) = (
                self.address_candidates(address),
                self.world.address_holders(address),
            );
            let is_right = match holders[..] {
                [] => candidates.is_empty(),
                [holder] => {
                    candidates.contains(&holder) && self.world.reached_at(address) == Some(holder)
                }
                _ => false,
            };
            let checks = before
                .remove(&address)
                .filter(|it| it.0 == candidates)
                .map_or(1, |it| it.1 + 1);
            let problem = (!is_right && checks > limit).then(|| {
                format!("{holders:?} hold {address}, whose candidates are {candidates:?}")
            });
            verdicts.push(("address", problem.into()));
            if !is_right {
                unsettled.insert(address, (candidates, checks));
            }
        }
        self.unsettled = Some(unsettled);
        verdicts
    }
}
