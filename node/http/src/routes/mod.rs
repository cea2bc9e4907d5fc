//! One handler per endpoint. A handler's name is its OpenAPI operation ID unless `operation_id` is set.

#![allow(
    unused_qualifications,
    reason = "utoipa's macro qualifies the types of parameters"
)]

pub(crate) mod backups;
pub(crate) mod batch;
pub(crate) mod certificates;
pub(crate) mod classes;
pub(crate) mod content;
pub(crate) mod declared;
pub(crate) mod deploy;
pub(crate) mod events;
pub(crate) mod faults;
pub(crate) mod fleet;
pub(crate) mod jobs;
pub(crate) mod lifecycle;
pub(crate) mod members;
pub(crate) mod node_wide;
pub(crate) mod nodes;
pub(crate) mod performance;
pub(crate) mod results;
pub(crate) mod secrets;
pub(crate) mod services;
pub(crate) mod sessions;
pub(crate) mod sharing;
pub(crate) mod status;
pub(crate) mod tasks;
pub(crate) mod traefik;
pub(crate) mod usage;
pub(crate) mod users;
pub(crate) mod volume_archives;
pub(crate) mod volumes;
pub(crate) mod whatif;
