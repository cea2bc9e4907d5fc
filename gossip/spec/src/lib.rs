//! The specification of a job as nodes store and send it: [`JobSpec`], its parts and its validation.

#[doc(hidden)]
pub mod addresses;
pub mod after;
pub mod batch;
mod class;
pub mod container;
pub mod content;
mod error;
pub mod group;
pub mod health;
mod image;
#[doc(hidden)]
pub use image::registry_host;
pub mod items;
pub mod job;
pub mod labels;
pub mod metric;
mod mount;
#[doc(hidden)]
pub mod options;
pub mod outcome;
pub mod pipeline;
mod policy;
pub mod publish;
pub mod readiness;
pub mod route;
pub mod runtime;
pub mod runtime_options;
pub mod schedule;
pub mod secrets;
mod services;
pub mod sharing;
pub mod sizing;
mod state;
#[doc(hidden)]
pub mod target_source;
pub mod update;
#[doc(hidden)]
pub mod update_options;
mod validate;
#[doc(hidden)]
pub mod version;
pub mod vm;
pub mod volume_copies;
pub mod volumes;

pub use after::{After, Condition};
pub use batch::{Batch, Launch};
pub use container::{Container, Port, Pull, Transport, Volume};
pub use content::JobFile;
pub use group::{Group, Step};
pub use health::{Health, HealthCheck};
pub use image::{ImageId, ResolvedImage};
pub use job::{Epoch, JobSpec, Outcome, Restart, SpecError};
pub use metric::Metric;
pub use publish::Publish;
pub use readiness::Readiness;
pub use runtime::Runtime;
pub use runtime_options::{DeviceRequest, RuntimeOptions};
pub use schedule::{RunOf, Schedule};
pub use secrets::{SecretRef, SecretVersion};
pub use sharing::Sharing;
pub use sizing::{PerformanceTarget, Sizing};
pub use update::{Scale, Update, UpdateProgress};
pub use vm::Vm;
pub use volume_copies::{CopyPolicy, VolumeCopy, VolumePart};
pub use volumes::VolumeHome;
