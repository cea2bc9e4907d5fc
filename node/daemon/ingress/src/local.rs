//! The parts of the node that the ingress uses.

use std::sync::Arc;

use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_peer::Peers;
use starling_services::Directory;

#[derive(Clone)]
pub struct LocalNode {
    pub handle: Handle,
    pub net: Arc<dyn Peers>,
    pub clock: Clock,
    pub services: Directory,
    pub secrets: starling_secrets::Secrets,
}
