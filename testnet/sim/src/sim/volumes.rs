//! The data of named volumes on the simulated machines. The content of a volume is the time of its last write.

mod handlers;

use std::collections::BTreeSet;
use std::time::Duration;

use starling_engine::{VolumeCheck, VolumeContent};
use starling_sorted::SortedMap;
use starling_wire::{Digest, Time, VolumePart};

/// Durations of the operations, in milliseconds.
const CAPTURE_DELAY_MS: std::ops::Range<u64> = 20..800;
const SEND_DELAY_MS: std::ops::Range<u64> = 30..2_200;
const UNPACK_DELAY_MS: std::ops::Range<u64> = 10..1_500;
/// The rate at which a copy with its real size is unpacked, in bytes per microsecond.
const UNPACK_RATE: u64 = 100;
const CHECK_DELAY: Duration = Duration::from_millis(1);

/// The data of a machine's volumes.
#[derive(Debug, Default)]
pub struct Volumes {
    /// When each name was last written to on this machine, even if that data is gone.
    pub written: SortedMap<String, Time>,
    /// The time of the last write in the data that the last task found. Its own start if the volume was empty.
    pub found: SortedMap<String, Time>,
    /// The volumes that are on disk.
    pub disk: SortedMap<String, VolumeDir>,
    /// The leftovers that are marked as diverged.
    diverged: BTreeSet<String>,
    /// Volume copies stored for other nodes.
    pub copies: SortedMap<Digest, VolumeDir>,
    /// Whether the copies that this machine sends fail.
    pub fails_copies: bool,
    /// An additional time for each unpacking on this machine, as for a large volume.
    pub unpack_delay: Duration,
    /// The volumes that a stopped container of another tool mounts. They cannot be set aside or replaced.
    pub mounted: BTreeSet<String>,
    /// Whether the time to unpack a copy follows from its size. Otherwise it is random.
    pub(super) has_real_sizes: bool,
    /// The last write to each volume that has also been on another machine.
    shared: SortedMap<String, Time>,
    /// The volumes that the engine has deleted, although no other machine ever had their last writes.
    pub(crate) destroyed: Vec<String>,
    /// For each volume, the last write on any machine before the last task started here.
    pub(crate) expected: SortedMap<String, Time>,
    /// Counter for volume identities.
    made: u64,
}

/// A volume on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeDir {
    /// The time of its last write; none if it is empty.
    pub written: Option<Time>,
    /// None until it is first checked.
    pub identity: Option<u64>,
    stamp: Option<Time>,
    in_engine: bool,
}

impl VolumeDir {
    const fn with_data(in_engine: bool) -> Self {
        Self {
            written: Some(Time::ZERO),
            identity: None,
            stamp: None,
            in_engine,
        }
    }
}

impl Volumes {
    /// Adds a volume that has data. `in_engine` is whether the container runtime stores it.
    pub fn add(&mut self, name: &str, in_engine: bool) {
        let dir = VolumeDir::with_data(in_engine);
        self.disk.insert(name.to_owned(), dir);
    }

    /// Whether `status` would report a leftover.
    pub fn has_diverged(&self) -> bool {
        self.diverged.iter().any(|it| self.disk.contains_key(it))
    }

    /// Adds the content of a copy.
    pub fn add_copy(&mut self, part: &VolumePart) {
        let dir = VolumeDir::with_data(part.in_engine);
        self.copies.insert(part.content, dir);
    }

    fn check(&mut self, name: &str, in_engine: bool) -> VolumeCheck {
        self.made += 1;
        let dir = self.disk.get_mut(name).filter(|f| f.in_engine == in_engine);
        let found = dir.map(|dir| {
            let identity = *dir.identity.get_or_insert(self.made);
            let mut content = VolumeContent::new(Some(identity), dir.written.is_none());
            content.stamp = dir.stamp;
            content
        });
        VolumeCheck::new(name.to_owned(), in_engine, Ok(found))
    }

    fn note_shared(&mut self, name: &str, dir: VolumeDir) {
        let last = self.shared.entry(name.to_owned()).or_default();
        *last = dir.written.unwrap_or_default().max(*last);
    }

    /// Frees a name, and returns the name under which its data is kept.
    fn clear(&mut self, name: &str, aside: Option<String>) -> Option<String> {
        let dir = self.disk.remove(name)?;
        if aside.is_none() && dir.written > self.shared.get(name).copied() {
            self.destroyed.push(name.to_owned());
        }
        let aside = aside?;
        self.written.insert(aside.clone(), dir.written?);
        self.disk.insert(aside.clone(), dir);
        Some(aside)
    }
}
