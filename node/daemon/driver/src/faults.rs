//! Fault injection for chaos testing. Every fault expires automatically.
//!
//! The node that receives the request sends each affected node its part (`fault_plan`). A part has a start and an end time,
//! which its node enforces ([`Faults`]), so it ends even if all other nodes are gone. Network faults are applied
//! between the engine and the network (`links.rs`). The real connections stay open and can carry a request to end
//! the fault.

mod active;

pub use active::{Faults, Site};
