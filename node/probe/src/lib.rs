//! Measures machines without performance counters. *Kernels* are known workloads that each load one shared resource, at
//! an adjustable intensity ([`press`]). The *canary* periodically runs a few milliseconds of known work, whose slowdown
//! measures contention on the host ([`canary`]).
//!
//! This crate runs on real machines and reads real clocks. It makes no scheduling decisions.

mod board;
mod calibration;
pub mod canary;
mod clock;
mod hardware;
mod kernel;
mod memory;
pub mod press;

use std::io;
use std::path::PathBuf;

pub use board::Board;
pub use calibration::{Calibration, Rates};
pub use clock::{cpu_of_thread, now};
pub use hardware::{Hardware, on_battery};
pub use kernel::{Kernel, Kind, UnknownKind};

/// An error of a probe.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// A kernel could not do its work.
    #[error("the {kind} kernel failed")]
    Kernel {
        /// The kernel.
        kind: Kind,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The calibration could not be saved.
    #[error("cannot write `{}`", path.display())]
    Save {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}
