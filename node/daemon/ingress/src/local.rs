//! The parts of the node that the ingress uses.

use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_net::Net;
use starling_services::Directory;

#[derive(Clone)]
pub struct LocalNode {
    pub handle: Handle,
    pub net: Net,
    pub clock: Clock,
    pub services: Directory,
    pub secrets: starling_secrets::Secrets,
}
