//! Conversions from the engine's state to the API's views, including status and event text.

pub mod class_table;
pub mod classes;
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
mod updates;
pub mod views;
pub mod volumes;
pub mod why;
