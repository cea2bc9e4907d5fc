//! The data of named volumes on this node, and its transfer as copies and archives. The engine decides when.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod archives;
mod capture;
mod copies;
pub mod data;
pub mod dirs;
mod space;
mod workers;

use starling_api::NodeRef;
use starling_content::Store;
use starling_exec::Executors;
use starling_local::handle::Handle;
use starling_transfer::Contents;

pub use archives::{PEER_TIMEOUT, PieceReader};

/// Packs, sends and unpacks this node's volumes. Clones share their state.
#[derive(Clone)]
pub struct VolumeTransfers {
    pub me: NodeRef,
    pub handle: Handle,
    pub executor: Executors,
    pub contents: Contents,
    pub data: data::VolumeData,
}

impl VolumeTransfers {
    fn store(&self) -> &Store {
        self.contents.store()
    }
}
