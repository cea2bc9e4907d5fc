//! Additional options for the container runtime.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Options that are passed to the container runtime (Docker or Podman). Omitted options use the runtime's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = EngineRequest)]
pub struct RuntimeRequest {
    /// Allocates a pseudo-terminal. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tty: Option<bool>,
    /// Keeps standard input open, although no input is sent. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdin_open: Option<bool>,
    /// Disables networking. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_network: Option<bool>,
    /// Entries of the job's `networks` that already exist in the container runtime under that name. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub external_networks: Vec<String>,
    /// Entries of the job's `networks` that have no external connectivity. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub internal_networks: Vec<String>,
    /// Options with which nodes create entries of the job's `networks`, by network. Default: none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub network_options: BTreeMap<String, NetworkRequest>,
    /// IP addresses of DNS servers. Default: set by the container runtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<String>,
    /// DNS search domains. Default: set by the container runtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// DNS resolver options, for example `ndots:1`. Default: set by the container runtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_options: Vec<String>,
    /// Resource limits as `N` or `SOFT:HARD`, for example `{ nofile = "1024:4096" }`. Default: set by the container
    /// runtime.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, String>,
    /// Relative CPU weight under contention; 1024 is the usual weight. Default: not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_shares: Option<u32>,
    /// Limit on memory plus swap, in bytes, or -1 for unlimited swap. Applies only with `memory`. Default: no swap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_swap: Option<i64>,
    /// IPC namespace mode: `host`, `private`, `shareable` or `none`. Default: set by the container runtime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipc: Option<String>,
    /// OCI runtime, by the name that Docker or Podman knows it under, for example `nvidia`. Default: their default
    /// runtime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// Security options, for example `seccomp=unconfined` or `label=disable`. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub security: Vec<String>,
    /// Container paths at which each replica gets an anonymous volume. The volume is retained across restarts and
    /// updates on the same node. A path may have the options `copies=0` and `backup=false`, as in `/cache:copies=0`. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub own_volumes: Vec<String>,
    /// Devices to request from a driver of the container runtime, such as GPUs. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_requests: Vec<DeviceRequest>,
}

/// The options with which each node creates a container network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkRequest {
    /// Options of the bridge driver, for example `{ "com.docker.network.driver.mtu" = "1400" }`. Default: none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub driver_options: BTreeMap<String, String>,
    /// Gives containers IPv6 addresses in addition to IPv4 addresses. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<bool>,
    /// Address ranges such as `172.30.0.0/24`: at most one for IPv4 and one for IPv6. The first address is the
    /// gateway. Default: set by the container runtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<String>,
    /// Static addresses in `subnets`, each with the alias of its container, for example `{ "172.30.0.5" = "db" }`.
    /// They are reachable only on that container's node. Default: none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, String>,
}

/// A request for devices from a driver of the container runtime, by count or by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceRequest {
    /// Name of the device driver. Default: any driver that has the requested capabilities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<String>,
    /// Number of devices, or -1 for all. Exactly one of `count` and `ids` is required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<i32>,
    /// IDs of specific devices. Exactly one of `count` and `ids` is required.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<String>,
    /// Capabilities that the devices must have, for example `gpu`. Required.
    pub capabilities: Vec<String>,
}
