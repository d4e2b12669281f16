//! The wire format of peer and client messages.


pub mod address;
pub mod batch;
pub(crate) mod beacon;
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
#[cfg(test)]
mod pinned;
pub mod progress;
pub(crate) mod recovery;
pub mod sync;
pub(crate) mod voters;
