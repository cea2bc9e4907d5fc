//! The disk space that a copy may take if it was not requested.

use starling_engine::Engine;
use starling_wire::volume_copies::CopyKind;

use super::VolumeTransfers;

/// Default copies may take one in this many bytes of the content cache, and as much for their older generations.
const CACHE_SHARE: u64 = 3;
/// Disk space that stays free beside two generations of a default copy, in bytes.
const DISK_MARGIN: u64 = 1 << 30;

impl VolumeTransfers {
    /// Checks that this node can afford to read the volumes into its cache. The error is a message for users.
    pub(crate) async fn check_source_space(
        &self,
        volumes: &[String],
        kind: CopyKind,
    ) -> Result<(), String> {
        if kind != CopyKind::Default {
            return Ok(());
        }
        let mut total: u64 = 0;
        for name in volumes {
            let size = self.data.exact_size(name).await;
            let size =
                size.ok_or_else(|| format!("the daemon cannot read volume {name} directly"))?;
            total = total.saturating_add(size);
        }
        self.check_default_space(total, 0)
    }

    /// Checks that this node can afford a copy of `size` bytes. `volumes` has the names, separated by commas.
    pub(crate) async fn check_target_space(
        &self,
        volumes: &str,
        size: u64,
        kind: CopyKind,
    ) -> Result<(), String> {
        match kind {
            CopyKind::Requested => Ok(()),
            // The copy is unpacked here too.
            CopyKind::Move if self.store().has_disk_space(size.saturating_mul(2)) => Ok(()),
            CopyKind::Move => Err("the node has too little free disk space".to_owned()),
            CopyKind::Default => {
                let names = Vec::from_iter(volumes.split(", ").map(str::to_owned));
                let others = self.handle.read(move |engine| held_bytes(engine, &names));
                let others = others.await.map_err(|error| error.to_string())?;
                self.check_default_space(size, others)
            }
        }
    }

    fn check_default_space(&self, size: u64, others: u64) -> Result<(), String> {
        let (_, bound) = self.store().fill();
        let needed = size.saturating_mul(2).saturating_add(DISK_MARGIN);
        if size.saturating_add(others) > bound / CACHE_SHARE {
            Err("default copies would take more than a third of `content_cache`".to_owned())
        } else if !self.store().has_disk_space(needed) {
            Err("it would leave less than 1GiB of disk space free".to_owned())
        } else {
            Ok(())
        }
    }
}

/// The size of this node's default copies of other volumes than these.
fn held_bytes(engine: &Engine, except: &[String]) -> u64 {
    let copies = engine.volume_copies().filter(|copy| {
        copy.is_default && copy.node == engine.gossip().me() && !except.contains(&copy.volume)
    });
    copies.fold(0, |sum, copy| sum.saturating_add(copy.size()))
}
