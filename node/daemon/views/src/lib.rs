//! Conversions from the engine's state to the API's views, including status and event text.

pub mod addresses;
pub mod class_table;
pub mod classes;
pub mod dates;
pub mod declared;
pub mod exposure;
pub mod findings;
mod health;
pub mod images;
pub mod merge_jobs;
pub mod names;
pub mod partitions;
pub mod performance;
pub mod presence;
pub mod refusal;
pub mod runs;
pub mod sharing;
pub mod snapshot;
mod updates;
pub mod views;
pub mod volumes;
pub mod why;
