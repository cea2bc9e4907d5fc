//! Labels by which nodes announce a role or a condition.

use starling_placement::Capability;
use starling_placement::subnet::SUBNETS_LABEL;

/// The label of nodes that send notifications.
pub const NOTIFY: &str = "notify";
/// The label of a node whose containers can resolve the names of containers on other nodes.
pub const CONTAINER_NAMES: &str = "container-names";
/// The label of a node that runs an ingress. Owners expect traffic reports from such nodes.
pub const INGRESS: &str = "published-names";
/// The label of a node whose kernel cannot enforce memory limits.
pub const MEMORY_CGROUP: &str = "memory-cgroup";
/// The remedy for a node with that label, for messages.
pub const MEMORY_CGROUP_REMEDY: &str = "add `cgroup_enable=memory` to the kernel command line \
    (/boot/firmware/cmdline.txt on Raspberry Pi OS) and reboot";
/// The label of a node whose CPU is throttled, with the cause. The node does not learn from tasks that it runs meanwhile.
pub const CPU_THROTTLED: &str = "cpu-throttled";
/// The label of a node that has just booted and waits for its clock to be set.
pub const CLOCK_SYNC: &str = "clock-sync";
/// The label of a node that can run the tasks of isolated projects: `all`, `processes` or `containers`.
pub const ISOLATION: &str = "isolation";
/// The label with the floating addresses of a node's ingress, separated by commas.
pub const INGRESS_ADDRESS: &str = "ingress-address";
/// The label that a worker must be granted to act as an ingress and get TLS keys. Admins have every label.
pub const INGRESS_GRANT: &str = "ingress";
/// The label with the socket addresses at which a node's ingress listens, separated by commas.
pub const INGRESS_LISTENERS: &str = "ingress-listeners";
/// The label with the beginning of the hash of the cluster's ingress settings, on a node that has started with them.
pub const INGRESS_SETTINGS: &str = "ingress-settings";

/// The label of an admin node that has the program `git`, while a project follows a repository.
pub const FOLLOWS: &str = "follows-repositories";
/// The label with a node's state in an upgrade, after the beginning of the upgrade's hash.
pub const UPGRADE: &str = "upgrade-state";

/// The labels that describe the machine.
const MACHINE: [&str; 7] = [
    "arch",
    "os",
    "name",
    "containers",
    "vm",
    NOTIFY,
    CONTAINER_NAMES,
];

/// The labels that only announce a feature of the node's version.
pub fn features() -> impl Iterator<Item = &'static str> {
    let capabilities = Capability::ALL.iter().map(|it| it.label);
    capabilities.chain([FOLLOWS, UPGRADE, INGRESS_SETTINGS])
}

/// The labels that a healthy daemon sets itself.
pub fn built_in() -> impl Iterator<Item = &'static str> {
    let derived = [INGRESS, INGRESS_LISTENERS, ISOLATION, SUBNETS_LABEL];
    features().chain(MACHINE).chain(derived)
}

/// Maximum length of a label's key and of its value, in bytes.
const MAX_LABEL: usize = 63;

/// Checks a label that a user gives a node. The error is a message for users.
pub fn check(key: &str, value: &str) -> Result<(), String> {
    let remedy = "use KEY=VALUE, for example zone=attic";
    if key.is_empty() || value.is_empty() {
        return Err(format!("the key or the value is missing; {remedy}"));
    }
    if key.len() > MAX_LABEL || value.len() > MAX_LABEL {
        return Err(format!(
            "the key or the value is too long (maximum {MAX_LABEL} bytes each)"
        ));
    }
    // The other built-in labels are valid in the configuration files of released versions.
    let capabilities = [
        Capability::FILES,
        Capability::ENGINE_OPTIONS,
        Capability::PROCESS_VOLUMES,
        Capability::VOLUME_COPIES,
        Capability::PROCESS_LIMITS,
        Capability::SERVICE_NAMES,
    ];
    if MACHINE.contains(&key) || capabilities.iter().any(|it| it.label == key) {
        return Err(format!("the label `{key}` is reserved; choose another key"));
    }
    if key.contains(|c: char| c.is_whitespace() || c == '!') || value.contains([',', ')', '(']) {
        return Err(format!(
            "a key must not contain spaces or `!`, and a value must not contain commas or parentheses; {remedy}"
        ));
    }
    Ok(())
}
