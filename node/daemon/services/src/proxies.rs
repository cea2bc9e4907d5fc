//! The state that all service proxies of a node share.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_exec::SharedNetwork;

use crate::directory::Directory;
use crate::endpoint::ServiceQuery;
use crate::handover::Handover;
use crate::proxy::Proxy;

/// The IPv4 subnet from which clients may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subnet {
    pub(crate) address: Ipv4Addr,
    pub(crate) prefix: u8,
}

impl Subnet {
    pub(crate) const fn of(network: &SharedNetwork) -> Self {
        Self {
            address: network.gateway,
            prefix: network.prefix,
        }
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        let IpAddr::V4(address) = address else {
            return false;
        };
        let differs = u32::from(address) ^ u32::from(self.address);
        differs.leading_zeros() >= self.prefix.min(32).into()
    }
}

/// Creates proxies.
#[derive(Clone)]
pub(crate) struct Proxies {
    directory: Directory,
    handover: Handover,
    /// The directory in which the service addresses of each network are saved.
    saved: Arc<Path>,
    task_user: Option<u32>,
}

impl Proxies {
    pub(crate) fn new(
        directory: Directory,
        handover: Handover,
        data_dir: &Path,
        task_user: Option<u32>,
    ) -> Self {
        Self {
            directory,
            handover,
            saved: data_dir.join("addresses").into(),
            task_user,
        }
    }

    pub(crate) const fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) const fn handover(&self) -> &Handover {
        &self.handover
    }

    /// The file for a network's service addresses. It is named after the range, which a later network reuses.
    pub(crate) fn file_of(&self, network: &SharedNetwork) -> PathBuf {
        self.saved.join(format!("{}.json", network.gateway))
    }

    /// The file which records that another program had a loopback address.
    pub(crate) fn conflict_file(&self, address: Ipv4Addr) -> PathBuf {
        self.saved.join(format!("{address}.taken"))
    }

    /// A proxy to a port of a service, for clients in a subnet.
    pub(crate) fn to(&self, query: ServiceQuery, port: u16, subnet: Subnet) -> Proxy {
        Proxy {
            directory: self.directory.clone(),
            handover: self.handover.clone(),
            query,
            subnet,
            task_user: self.task_user,
            port,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_contains_only_its_own_addresses() {
        let subnet = |prefix| Subnet {
            address: Ipv4Addr::new(172, 18, 0, 1),
            prefix,
        };
        let contains = |subnet: Subnet, text: &str| subnet.contains(text.parse().unwrap());
        assert!(contains(subnet(16), "172.18.255.254"));
        assert!(!contains(subnet(16), "172.19.0.1"));
        assert!(!contains(subnet(16), "::ffff:172.18.0.1"));
        assert!(contains(subnet(32), "172.18.0.1") && !contains(subnet(32), "172.18.0.2"));
        assert!(contains(subnet(0), "9.9.9.9"));
    }
}
