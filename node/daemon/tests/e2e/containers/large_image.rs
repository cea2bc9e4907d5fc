//! Images that are large enough to test transfers.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use super::runtime::{ARCH, docker, image_folder};

/// An image with `mib` MiB of random data in this machine's runtime. Dropping it removes the image.
pub(super) struct LargeImage(pub(super) String);

impl LargeImage {
    pub(super) fn make(mib: usize) -> Result<Self, String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("starling-e2e-large-{}-{number}:1", std::process::id());
        let made = image_folder(&name, ARCH)?;
        let random = made.path().join("root/random");
        let command = format!("head -c {} /dev/urandom > {}", mib << 20, random.display());
        let tree = made.path().join("root").display().to_string();
        let tar = made.path().join("whole.tar").display().to_string();
        for (program, args) in [
            ("sh", vec!["-c", &command]),
            ("tar", vec!["-cf", &tar, "-C", &tree, "."]),
        ] {
            let status = Command::new(program).args(args).status();
            if !status.map_err(|error| error.to_string())?.success() {
                return Err(format!("{program} failed"));
            }
        }
        docker(&["import", "--change", "ENV PATH=/bin", &tar, &name])?;
        Ok(Self(name))
    }
}

impl Drop for LargeImage {
    fn drop(&mut self) {
        super::runtime::remove_own_tags(&self.0);
        let _ = docker(&["rmi", "-f", &self.0]);
    }
}
