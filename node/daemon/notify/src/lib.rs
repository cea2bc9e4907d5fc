//! Decides which problems users are notified of, and delivers the notifications.

mod command;
mod job_health;
pub mod outbox;
mod problems;
mod send;

pub use job_health::HealthTracker;
pub use problems::{Notification, Problems};
pub use send::{Target, parse};
