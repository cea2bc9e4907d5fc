//! Between the API's types and the engine's: a request becomes a job's description and back, and what the engine
//! knows becomes a view.

pub(crate) mod classes;
pub(crate) mod images;
pub(crate) mod presence;
pub mod request;
pub(crate) mod runs;
mod updates;
pub(crate) mod views;
pub(crate) mod volumes;
pub(crate) mod why;
