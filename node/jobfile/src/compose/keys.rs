//! The keys that the reader accepts without implementing them. `docs/reference/compose.md` has the same lists. `NAME` stands for
//! the name of a top-level entry.

/// Keys that only describe something, and are skipped silently.
pub(super) const DESCRIPTIVE: [&str; 9] = [
    "version",
    "attach",
    "develop",
    "ports.name",
    "ports.app_protocol",
    "volumes.consistency",
    "configs.NAME.name",
    "secrets.NAME.name",
    "networks.NAME.attachable",
];

const BACKOFF: &str = "the restart delay backs off automatically and shrinks after a long run";
const OWNER: &str =
    "the file is owned by the service's `user` if that is numeric, otherwise by root";
const LABELS: &str = "only containers have labels";
const ORDER: &str = "the container runtime chooses the order of networks and the default route";
pub(super) const PROPAGATION: &str = "later mounts on the node are not visible in the container";

/// Keys that are skipped with a warning, each with its reason.
#[rustfmt::skip]
pub(super) const IGNORED: [(&str, &str); 23] = [
    ("annotations", "annotations are not passed to the container runtime"),
    ("logging", "output is stored for `starling logs`"),
    ("mem_swappiness", "tasks have no swap unless `memswap_limit` is set"),
    ("depends_on.restart", "a service keeps running when a dependency restarts"),
    ("deploy.endpoint_mode", "there are no virtual addresses"),
    ("deploy.rollback_config", "rollbacks use the settings in `update_config`"),
    ("deploy.resources.reservations.pids", "process IDs are not reserved"),
    ("deploy.restart_policy.delay", BACKOFF),
    ("deploy.restart_policy.window", BACKOFF),
    ("deploy.update_config.max_failure_ratio", "an update continues only while every new task becomes ready"),
    ("ports.mode", "the port is published only on the node that runs the task"),
    ("configs.uid", OWNER),
    ("configs.gid", OWNER),
    ("secrets.uid", OWNER),
    ("secrets.gid", OWNER),
    ("networks.priority", ORDER),
    ("networks.gw_priority", ORDER),
    ("networks.NAME.ipam", "no service has a static address, so the container runtime chooses the subnet"),
    ("networks.NAME.labels", LABELS),
    ("volumes.volume.labels", LABELS),
    ("volumes.NAME.labels", LABELS),
    ("configs.NAME.labels", LABELS),
    ("secrets.NAME.labels", LABELS),
];

/// Refused keys that have an alternative.
#[rustfmt::skip]
pub(super) const REMEDIES: [(&str, &str); 9] = [
    ("address", "write `x-address` for a floating address"),
    ("volumes_from", "mount the same named volumes in both services"),
    ("external_links", "join the network of the other container"),
    ("cpu_quota", "use `cpus`"),
    ("cpu_period", "use `cpus`"),
    ("cpu_count", "use `cpus`"),
    ("networks.NAME.driver", "create the network in the container runtime, and declare it as `external`"),
    ("volumes.NAME.driver", "mount the storage on the nodes, and use a bind mount"),
    ("volumes.NAME.driver_opts", "use the type nfs or cifs, or mount the storage on the nodes and use a bind mount"),
];

pub(super) fn is_descriptive(path: &str) -> bool {
    DESCRIPTIVE.iter().any(|key| matches(key, path))
}

/// Returns the text that `table` has for the key at `path`.
pub(super) fn find(table: &[(&str, &'static str)], path: &str) -> Option<&'static str> {
    let found = table.iter().find(|(key, _)| matches(key, path));
    found.map(|(_, text)| *text)
}

fn matches(key: &str, path: &str) -> bool {
    match key.split_once("NAME") {
        Some((before, after)) => path
            .strip_prefix(before)
            .is_some_and(|it| it.ends_with(after)),
        None => key == path,
    }
}
