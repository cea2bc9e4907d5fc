//! Features that older nodes lack. A node has a label for each capability of its version, and a job that needs one has a
//! constraint on that label, which even the oldest version checks.

use crate::constraint::{Constraint, Operator};

/// A feature of a node, and the label that announces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capability {
    /// The label's key.
    pub label: &'static str,
    /// The label's value.
    pub value: &'static str,
    /// The feature's name in messages.
    pub feature: &'static str,
}

macro_rules! capabilities {
    ($($name:ident: $label:literal = $value:literal, $feature:literal;)*) => {
        impl Capability {
            $(
                #[doc = concat!("Support for ", $feature, ".")]
                pub const $name: Self = Self { label: $label, value: $value, feature: $feature };
            )*

            /// All capabilities of this version.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

// Keys and values are stored in jobs, and never change.
capabilities! {
    FILES: "files" = "shipped", "input and output files";
    ENGINE_OPTIONS: "engine-options" = "passed", "container runtime options";
    PROCESS_LIMITS: "processes" = "limited", "process limits";
    PROCESS_VOLUMES: "process-volumes" = "kept", "volumes for processes";
    VOLUME_COPIES: "volume-copies" = "made", "volume copies";
    SERVICE_NAMES: "services" = "named", "service names for processes";
    READINESS: "readiness" = "checked", "readiness and health checks";
    ENDPOINTS: "service-endpoints" = "told", "published names";
    PROXY_PROTOCOL: "proxy-protocol" = "spoken", "the PROXY protocol";
    SHARING: "sharing" = "supported", "gangs, affinity and best-effort tasks";
    RESIZING: "resizing" = "supported", "performance targets, automatic sizes and sleep";
    DYNAMIC_PORTS: "dynamic-ports" = "supported", "dynamic ports";
    TASK_GROUPS: "task-groups" = "supported", "init steps and sidecars";
    MOUNT_OPTIONS: "mount-options" = "supported", "`subpath`, `scope=task` and `fs_group`";
    ROUTES: "routes" = "supported", "routes with options";
    NETWORK_FEATURES: "network-features" = "supported", "port maps in aliases and network options";
    ITEMS: "items" = "supported", "`each_file`, `each_line` and `array`";
    INPUTS: "inputs" = "supported", "`inputs` from earlier jobs";
    SECRETS: "secrets" = "supported", "secrets";
    FRAMEWORKS: "frameworks" = "supported", "offers and `keep_alive`";
    PREFETCH: "prefetch" = "supported", "fetching before an update";
    TARGET_SOURCES: "target-sources" = "supported", "`backlog`, and `p95` by name or by route";
    CONTAINER_OPTIONS: "container-options" = "supported", "hooks, startup probes, values of the task in variables, and NFS volumes";
    SEALED_WORDS: "sealed-words" = "supported", "secrets in commands, checks and labels";
    SERVICE_TOOLS: "service-tools" = "supported", "`exec --new`, and host names in HTTP checks";
}

impl Capability {
    /// The constraint that only nodes with this capability meet.
    pub fn constraint(self) -> Constraint {
        Constraint {
            key: self.label.to_owned(),
            operator: Operator::Is,
            values: vec![self.value.to_owned()],
        }
    }
}
