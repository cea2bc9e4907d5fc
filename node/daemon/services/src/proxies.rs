//! The state that all service proxies of a node share.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_exec::SharedNetwork;
pub(crate) use starling_proxy::Subnet;
use starling_proxy::protocol::{Role, ServicePort};
use starling_wire::Transport;

use crate::descriptors::Descriptors;
use crate::directory::Directory;
use crate::endpoint::ServiceQuery;
use crate::machine;

/// Creates proxies.
#[derive(Clone)]
pub(crate) struct Proxies {
    directory: Directory,
    /// The directory in which the service addresses of each network are saved.
    saved: Arc<Path>,
    task_user: Option<u32>,
}

impl Proxies {
    pub(crate) fn new(directory: Directory, data_dir: &Path, task_user: Option<u32>) -> Self {
        Self {
            directory,
            saved: data_dir.join("addresses").into(),
            task_user,
        }
    }

    pub(crate) const fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) fn descriptors(&self) -> &Descriptors {
        self.directory.proxy().descriptors()
    }

    /// The file for a network's service addresses. It is named after the range, which a later network reuses.
    pub(crate) fn file_of(&self, network: &SharedNetwork) -> PathBuf {
        self.saved.join(format!("{}.json", network.gateway))
    }

    /// The file which records that another program had a loopback address.
    pub(crate) fn conflict_file(&self, address: Ipv4Addr) -> PathBuf {
        self.saved.join(format!("{address}.taken"))
    }

    /// The role of a listener that leads to a port of a service, for clients in a subnet.
    pub(crate) fn to(
        &self,
        query: ServiceQuery,
        (transport, port): (Transport, u16),
        subnet: Subnet,
    ) -> Role {
        let to = ServicePort {
            query,
            port,
            subnet,
            is_for_machine: subnet == machine::SUBNET,
            task_user: self.task_user,
        };
        Role::Service(transport, to)
    }
}
