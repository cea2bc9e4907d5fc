//! The parent control groups of containers.

use std::path::Path;

use starling_runner::cgroup::{self, IDLE_SLICE};

use super::client::{Capabilities, CgroupDriver};
use crate::projects::programs;

/// The children of the service's `starling.slice`, whose limits then apply to containers.
const CONTAINERS_SLICE: &str = "starling-containers.slice";
const LIMITED_IDLE_SLICE: &str = "starling-idle.slice";
/// The directories into which the package and `starling service install` put their files for systemd.
const UNIT_DIRECTORIES: [&str; 2] = ["/usr/lib/systemd/system", "/etc/systemd/system"];
/// The file that exempts those children from a shutdown. Without it, systemd would stop the containers in them while
/// the daemon is still moving their services.
const DROP_IN: &str = "starling-.slice.d/starling.conf";

/// Whether containers can run below `starling.slice`.
pub(super) fn are_installed() -> bool {
    UNIT_DIRECTORIES
        .iter()
        .any(|directory| Path::new(directory).join(DROP_IN).exists())
}

/// The slice of a container. `None` selects the runtime's default.
pub(super) fn of(is_best_effort: bool, can: Capabilities) -> Option<&'static str> {
    if !is_best_effort || can.cgroups.is_none() {
        return can.use_own_slice.then_some(CONTAINERS_SLICE);
    }
    // Only a group at the top yields to all programs of the machine, but it would escape a limit on the daemon's slice.
    Some(if can.use_own_slice && cgroup::is_limited() {
        LIMITED_IDLE_SLICE
    } else {
        IDLE_SLICE
    })
}

/// The value of `CgroupParent` for a slice.
pub(super) fn parent(slice: &str, can: Capabilities) -> String {
    match can.cgroups {
        // With this driver, Podman refuses a parent whose name ends in `.slice`.
        Some(CgroupDriver::Cgroupfs) => format!("/{slice}/containers"),
        Some(CgroupDriver::Systemd) | None => slice.to_owned(),
    }
}

/// Has systemd make the slices of best-effort containers yield the CPU. It rewrites the files of its groups at each
/// `daemon-reload`, so writing those does not last.
pub(super) async fn make_idle() {
    for slice in [IDLE_SLICE, LIMITED_IDLE_SLICE] {
        let set = async |weight: &str| {
            programs::run(
                "systemctl",
                &["set-property", "--runtime", slice, weight],
                "",
            )
            .await
        };
        // The first needs systemd 252.
        if set("CPUWeight=idle").await.is_err()
            && let Err(error) = set("CPUWeight=1").await
        {
            tracing::warn!(slice, %error, "cannot lower the CPU weight of best-effort containers");
        }
    }
}
