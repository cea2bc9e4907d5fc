//! The floating addresses of a job. They are stored as constraints, which every version forwards.

use core::net::{IpAddr, Ipv4Addr};

pub use starling_placement::subnet::floating;
use starling_placement::subnet::{self, ADDRESS_KEY};

use crate::{JobSpec, Port, Restart, SpecError};

/// Maximum number of floating addresses of a job or an ingress.
pub const MAX_ADDRESSES: usize = 4;

impl JobSpec {
    /// The job's floating addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.constraints.iter().filter_map(subnet::required)
    }

    /// The floating addresses to which an entry of [`JobSpec::ports`] belongs. Without any, it is a port of the node.
    ///
    /// A reservation can name only an IPv4 address, so a job that has none uses the ports of its node.
    pub fn addresses_of_port(&self, port: &Port) -> Vec<IpAddr> {
        if port.host == 0 || !self.addresses().any(|address| address.is_ipv4()) {
            return Vec::new();
        }
        let is_named = |address: &IpAddr| port.address.is_none_or(|named| named == *address);
        self.addresses().filter(is_named).collect()
    }

    /// Whether an entry of [`JobSpec::ports`] belongs to a floating address.
    pub fn has_floating_ports(&self) -> bool {
        let mut ports = self.ports().iter();
        ports.any(|port| !self.addresses_of_port(port).is_empty())
    }

    /// An entry of [`JobSpec::ports`] as its node publishes it. A node gets a floating address only after its task is
    /// ready, so the task has a dynamic port, to which the node maps the port of that address.
    pub fn on_node(&self, port: Port) -> Port {
        match self.addresses_of_port(&port).is_empty() {
            true => port,
            false => Port {
                address: None,
                host: 0,
                ..port
            },
        }
    }

    /// An entry of [`JobSpec::ports`] as a task reserves it.
    pub(crate) fn reservation(&self, port: Port) -> Port {
        let mut addresses = self.addresses_of_port(&port).into_iter();
        let floating: Option<Ipv4Addr> = addresses.find_map(|address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        Port {
            address: floating.or(port.address),
            ..port
        }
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
        let is_everywhere = |port: &Port| {
            port.host != 0 && port.address.is_none_or(|address| address.is_unspecified())
        };
        let has_port = self.has_floating_ports() || self.ports().iter().any(is_everywhere);
        let is_own = |address: Ipv4Addr| self.addresses().any(|own| own == address);
        let has_dynamic_port = self
            .ports()
            .iter()
            .any(|port| port.host == 0 && port.address.is_some_and(is_own));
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
            _ if has_dynamic_port => refuse(
                "a port of a floating address cannot be dynamic",
                "specify its number in `ports`",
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
