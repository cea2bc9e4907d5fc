//! The daemon's side of the routes for the usage history.

use starling_api::usage::UsageHistory;

use super::JobRef;
use super::projects::Response;

pub trait Usage: Send + Sync {
    fn of_job(&self, job: JobRef, hours: u32) -> Response<'_, UsageHistory>;
    fn of_node(&self, node: String, hours: u32) -> Response<'_, UsageHistory>;
}
