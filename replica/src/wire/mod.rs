//! What members and clients say to each other, as bytes.

pub mod batch;
pub(crate) mod cancellation;
pub mod codec;
pub(crate) mod compat;
mod fields;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod info;
pub(crate) mod log_report;
pub mod message;
pub mod peer;
pub mod place;
pub mod progress;
pub(crate) mod recovery;
pub(crate) mod voters;
