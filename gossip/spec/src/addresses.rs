//! The floating addresses of a job. They are stored as constraints, which every version forwards.

use core::net::IpAddr;

pub use starling_placement::subnet::floating;
use starling_placement::subnet::{self, ADDRESS_KEY};

use crate::{JobSpec, Restart, SpecError};

/// Maximum number of floating addresses of a job or an ingress.
pub const MAX_ADDRESSES: usize = 4;

impl JobSpec {
    /// The job's floating addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.constraints.iter().filter_map(subnet::required)
    }

    pub(crate) fn check_addresses(&self) -> Result<(), SpecError> {
        let refuse = |problem: &str, remedy| Err(SpecError::new("address", problem, remedy));
        for constraint in self.constraints.iter().filter(|it| it.key == ADDRESS_KEY) {
            let text = constraint.values.join(",");
            if let Err(problem) = floating(&text) {
                return refuse(
                    &format!("`{text:.60}`: {problem}"),
                    "write, for example, 192.168.1.53",
                );
            }
        }
        let has_own_network = self.vm.is_some()
            || self
                .container
                .as_ref()
                .is_some_and(|it| !it.runtime.host_network);
        let bound = self.ports().iter().filter_map(|port| port.address);
        let is_bound = bound
            .map(IpAddr::V4)
            .any(|it| self.addresses().any(|own| own == it));
        let has_port = self
            .ports()
            .iter()
            .any(|it| it.host != 0 && it.address.is_none_or(|it| it.is_unspecified()));
        match self.addresses().count() {
            0 => Ok(()),
            count if count > MAX_ADDRESSES => refuse(
                "the job has too many floating addresses",
                "specify at most 4",
            ),
            _ if self.restart != Restart::Always || self.schedule.is_some() => refuse(
                "only a service can have a floating address",
                "set `restart = \"always\"`",
            ),
            _ if self.sizing.may_sleep() => refuse(
                "traffic to a floating address cannot wake a service",
                "omit `sleep_after`, or use `publish`",
            ),
            _ if is_bound => refuse(
                "a port cannot be bound to a floating address, which a node gets only after its task is ready",
                "omit the address in `ports`",
            ),
            _ if has_own_network && !has_port => refuse(
                "no port of the task would be reachable at the address",
                "add `ports` such as `53:53/udp`",
            ),
            _ if has_own_network
                && self.addresses().any(|it| it.is_ipv6())
                && self
                    .ports()
                    .iter()
                    .any(|it| it.transport == crate::Transport::Udp) =>
            {
                refuse(
                    "UDP replies from a forwarded port would not come from the IPv6 address",
                    "use only an IPv4 address, or the host's network",
                )
            }
            _ => Ok(()),
        }
    }
}
