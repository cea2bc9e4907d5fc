//! Runs tasks as QEMU virtual machines. A virtual machine is a process task whose program is QEMU, so output, limits,
//! users, leases, adoption and runner failures are handled as for processes. The difference is that the task's `enter`
//! step stays as a supervisor, which starts QEMU as its child and controls it over QMP:
//!
//! ```text
//!   runner ── enter step: control groups, user ── supervisor ── QEMU
//!             SIGTERM presses the power button ──┘      │
//!             how the guest ended becomes an exit code ─┘
//! ```
//!
//! The disk image is never modified. QEMU writes to a copy-on-write overlay in the task's directory, and unlinks the
//! file after opening it, so it disappears however QEMU exits. QMP uses an unnamed socket pair. No cleanup is needed.

mod arguments;
mod find;
mod image;
mod qmp;
mod seed;
mod supervisor;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_wire::{Port, Vm, VmMonitor};

pub use find::{ProbeError, QemuError, find};
pub(crate) use supervisor::supervise;

/// The variable that passes the machine's configuration to the `enter` step. A command line would be visible to every
/// user of the node.
pub(crate) const VARIABLE: &str = "STARLING_MACHINE";

/// Which QEMU runs a node's virtual machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Qemu {
    /// Virtual machines are disabled on this node.
    Off,
    /// An explicitly configured executable.
    Only(PathBuf),
    /// The one on the `PATH`, if there is one.
    Usual,
}

/// A QEMU installation that passed the probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    pub(crate) program: PathBuf,
    pub facts: VmMonitor,
}

/// The configuration of a virtual machine task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    vm: Vm,
    /// Number of virtual CPUs.
    processors: u32,
    /// The QEMU to run it with. `None` if this node has none.
    qemu: Option<Found>,
}

impl Machine {
    /// The virtual machine of a task that reserves `cpu` millicores.
    pub fn new(vm: Vm, cpu: u32) -> Self {
        Self {
            processors: vm.processors(cpu),
            vm,
            qemu: None,
        }
    }

    /// The ports that are forwarded to the guest.
    pub fn ports_mut(&mut self) -> &mut [Port] {
        &mut self.vm.ports
    }

    /// Replaces the path `from` with `to` in the disk, kernel and initrd settings.
    pub fn moved(&mut self, from: &str, to: &str) {
        let vm = &mut self.vm;
        for path in [&mut vm.disk, &mut vm.kernel, &mut vm.initrd] {
            if path.as_deref() == Some(from) {
                *path = Some(to.to_owned());
            }
        }
    }

    /// Sets the QEMU to run it with.
    pub fn run_by(&mut self, qemu: Option<Found>) {
        self.qemu = qemu;
    }

    /// The QEMU executable. The error is a message for users.
    pub(crate) fn program(&self) -> Result<&Path, String> {
        let found = self.qemu.as_ref().map(|qemu| qemu.program.as_path());
        found.ok_or_else(|| {
            "this node cannot run virtual machines because it has no usable QEMU".to_owned()
        })
    }

    /// Serializes the configuration for [`VARIABLE`].
    pub(crate) fn to_text(&self) -> Result<String, String> {
        serde_json::to_string(self).map_err(|error| error.to_string())
    }

    /// Parses [`VARIABLE`]. The error is a message for users.
    pub(crate) fn from_environment() -> Result<Self, String> {
        let text = std::env::var(VARIABLE).map_err(|error| error.to_string())?;
        serde_json::from_str(&text).map_err(|error| error.to_string())
    }

    /// Approximate size in a request, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        256 + self.vm.bytes()
    }
}

/// The outcome of a virtual machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The guest shut down, or the task was stopped.
    Down,
    /// It never ran. The reason is a message for users.
    NotStarted(String),
    /// It failed. The reason is a message for users.
    Failed(String),
    /// QEMU was killed, by the OOM killer or by a user.
    Killed,
}
