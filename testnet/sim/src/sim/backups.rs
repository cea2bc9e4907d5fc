//! Disks that go back in time.

use starling_sorted::SortedMap;
use starling_wire::{Digest, NodeId};

use super::{VolumeDir, World};

/// The content of a machine's disk. The default is an empty disk.
#[derive(Clone, Default)]
pub(crate) struct Backup {
    rows: SortedMap<Vec<u8>, Vec<u8>>,
    volumes: SortedMap<String, VolumeDir>,
    copies: SortedMap<Digest, VolumeDir>,
}

impl World {
    pub(crate) fn back_up(&mut self, node: NodeId) -> Option<Backup> {
        let machine = self.machines.get_mut(&node)?;
        machine.write_volumes(self.now);
        Some(Backup {
            rows: machine.disk.rows.clone(),
            volumes: machine.volumes.disk.clone(),
            copies: machine.volumes.copies.clone(),
        })
    }

    /// Stops a machine, and replaces the content of its disk.
    pub(crate) fn restore(&mut self, node: NodeId, backup: Backup) {
        self.lose(node);
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.disk.rows = backup.rows;
            machine.volumes.disk = backup.volumes;
            machine.volumes.copies = backup.copies;
            machine.volumes.found.clear();
        }
    }
}
