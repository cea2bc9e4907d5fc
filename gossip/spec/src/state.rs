//! The state that a job's tasks keep on their node: named volumes, writable host paths and anonymous volumes.

use std::path::{Component, Path, PathBuf};

use crate::job::{JobSpec, Restart};
use crate::mount::Volume;

/// Host paths that containers mount to reach the kernel or a service of the node, often without `ro`.
const INTERFACES: [&str; 10] = [
    "/dev",
    "/proc",
    "/sys",
    "/run/dbus",
    "/run/udev",
    "/var/run/dbus",
    "/var/run/udev",
    "/tmp/.X11-unix",
    "/etc/localtime",
    "/etc/timezone",
];
/// The only directory among the devices that holds files.
const SHARED_MEMORY: &str = "/dev/shm";

/// A mounted file or directory of the node that can hold data.
#[derive(Debug)]
struct HostPath {
    /// Absolute, without `.` and `..`.
    path: PathBuf,
    is_writable: bool,
    is_shared: bool,
}

impl HostPath {
    /// Returns `None` for a volume, a socket or a device. Owners cannot see the node's files, so the name decides, and
    /// an unknown name counts as data.
    fn of(mount: &Volume) -> Option<Self> {
        if !mount.source.starts_with('/') {
            return None;
        }
        let mut path = PathBuf::new();
        for component in Path::new(&mount.source).join(&mount.subpath).components() {
            match component {
                Component::ParentDir => drop(path.pop()),
                other => path.push(other),
            }
        }
        let is_socket = path
            .extension()
            .is_some_and(|extension| extension == "sock" || extension == "socket");
        let is_interface = INTERFACES.iter().any(|prefix| path.starts_with(prefix))
            && !path.starts_with(SHARED_MEMORY);
        (!is_socket && !is_interface).then_some(Self {
            path,
            is_writable: !mount.read_only,
            is_shared: mount.shared,
        })
    }

    /// Whether one of the two mounts can change what the other contains.
    fn interferes_with(&self, other: &Self) -> bool {
        (self.is_writable || other.is_writable) && self.overlaps(&other.path)
    }

    fn overlaps(&self, other: &Path) -> bool {
        self.path.starts_with(other) || other.starts_with(&self.path)
    }
}

impl JobSpec {
    /// The host paths of all its containers, including init steps and sidecars.
    fn host_paths(&self) -> impl Iterator<Item = HostPath> {
        let mounts = self.containers().flat_map(|container| &container.volumes);
        mounts.filter_map(HostPath::of)
    }

    /// Whether its tasks mount a host path that can hold data.
    pub fn has_host_paths(&self) -> bool {
        self.host_paths().next().is_some()
    }

    /// Whether its tasks can write data to a host path.
    pub fn writes_host_path(&self) -> bool {
        self.host_paths().any(|mount| mount.is_writable)
    }

    /// Whether a later task would continue with the host paths and anonymous volumes of an earlier one. That holds for
    /// services, and for the single task of a schedule or of a project's job. A service on each node has separate data on each.
    /// A one-off container only visits the data of its service.
    pub fn may_have_local_data(&self) -> bool {
        let is_repeated =
            !self.project.is_empty() || self.schedule.is_some() || self.run_of.is_some();
        let is_lasting = self.restart == Restart::Always || (is_repeated && self.count <= 1);
        let is_own = self
            .container
            .as_ref()
            .is_some_and(|container| !container.is_one_off());
        is_lasting && is_own && !self.sharing.each_node
    }

    /// The host paths whose content depends on the node, and matters to the next task.
    fn unshared_paths(&self) -> impl Iterator<Item = HostPath> {
        let matters = self.may_have_local_data();
        self.host_paths()
            .filter(move |mount| matters && !mount.is_shared)
    }

    /// The host paths in which its tasks keep state on their node.
    pub fn state_paths(&self) -> impl Iterator<Item = String> {
        let written = self.unshared_paths().filter(|mount| mount.is_writable);
        written.map(|mount| mount.path.to_string_lossy().into_owned())
    }

    /// The host paths that its tasks only read, and whose content may differ between nodes.
    pub fn read_paths(&self) -> impl Iterator<Item = String> {
        let read = self.unshared_paths().filter(|mount| !mount.is_writable);
        read.map(|mount| mount.path.to_string_lossy().into_owned())
    }

    /// Whether its tasks see the state that another job keeps in this host path.
    pub fn sees_state_path(&self, path: &str) -> bool {
        self.unshared_paths()
            .any(|mount| mount.overlaps(Path::new(path)))
    }

    /// Whether its anonymous volumes are state. Several replicas have one each, and choose availability. So does a job
    /// whose named volumes are copied in order to move.
    pub fn keeps_anonymous_volumes(&self) -> bool {
        let most = self
            .sizing
            .count
            .map_or(Some(self.count), |range| range.max);
        self.may_have_local_data()
            && self.schedule.is_none()
            && self.run_of.is_none()
            && most.is_some_and(|most| most <= 1)
            && self.volume_copies.is_empty()
    }

    /// Whether an anonymous volume at this path would be state.
    pub fn keeps_anonymous_volume(&self, path: &str) -> bool {
        self.keeps_anonymous_volumes() && self.leaves_unmounted(path)
    }

    /// Whether its container has an anonymous volume at this path, if its image declares one.
    pub(crate) fn leaves_unmounted(&self, path: &str) -> bool {
        self.container.as_ref().is_some_and(|container| {
            let declared = [path.to_owned()];
            container.anonymous_volumes(&declared).contains(path)
        })
    }

    /// Whether tasks of the two jobs on one node would use the same data: a named volume that must not be lost, or a
    /// host path that at least one of them can write to. A shared path counts, because two writers damage it as well.
    pub fn shares_state_with(&self, other: &Self) -> bool {
        let shares_volume = self
            .kept_volumes()
            .any(|name| other.kept_volumes().any(|theirs| theirs == name));
        shares_volume
            || self.host_paths().any(|own| {
                other
                    .host_paths()
                    .any(|theirs| own.interferes_with(&theirs))
            })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Container, Step};

    fn mounting(mount: &str) -> JobSpec {
        JobSpec {
            container: Some(Box::new(Container {
                volumes: vec![mount.parse().unwrap()],
                ..Container::default()
            })),
            ..JobSpec::default()
        }
    }

    #[test]
    fn jobs_share_state_if_one_can_write_what_the_other_mounts() {
        for (one, other, shares) in [
            ("/srv/db:/a", "/srv/db:/b", true),
            ("/srv/db:/a", "/srv/db:/a:ro", true),
            ("/srv/db:/a:ro", "/srv/db:/a:ro", false),
            ("/srv:/a", "/srv/db/wal:/a", true),
            ("/:/a:ro", "/srv/db:/a", true),
            ("/srv/db:/a", "/srv/db2:/a", false),
            ("/srv//db/:/a", "/srv/app/.././db:/a", true),
            ("/srv:/a:subpath=db", "/srv/db:/a", true),
            ("/srv:/a:subpath=db", "/srv:/a:subpath=web", false),
            ("db:/a", "db:/b", true),
            ("db:/a", "/db:/a", false),
            ("db:/a:scope=task", "db:/a:scope=task", false),
        ] {
            let (first, second) = (mounting(one), mounting(other));
            assert_eq!(first.shares_state_with(&second), shares, "{one} {other}");
            assert_eq!(second.shares_state_with(&first), shares, "{other} {one}");
        }
    }

    #[test]
    fn sockets_and_devices_are_not_state() {
        for (source, is_state) in [
            ("/var/run/docker.sock", false),
            ("/run/user/1000/podman/podman.sock", false),
            ("/run/dbus/system_bus_socket", false),
            ("/dev/dri", false),
            ("/sys/fs/cgroup", false),
            ("/etc/localtime", false),
            ("/dev/shm/cache", true),
            ("/dev/../srv", true),
            ("/development", true),
            ("/run/media/disk", true),
        ] {
            let spec = mounting(&format!("{source}:/a"));
            assert_eq!(spec.shares_state_with(&spec), is_state, "{source}");
        }
    }

    #[test]
    fn the_mounts_of_init_steps_and_sidecars_count() {
        for is_sidecar in [false, true] {
            let mut spec = mounting("/etc/app:/a:ro");
            spec.group.steps.push(Step {
                is_sidecar,
                container: mounting("/srv/db:/a").container,
                ..Step::default()
            });
            assert!(spec.shares_state_with(&mounting("/srv/db:/b:ro")));
        }
    }
}
