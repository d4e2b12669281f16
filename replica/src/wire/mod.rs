//! The wire format of peer and client messages.

pub(crate) mod address;
pub mod batch;
#[allow(missing_docs, reason = "it is public only through `internal`")]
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
pub(crate) mod peer;
#[cfg(test)]
mod pinned;
pub(crate) mod progress;
#[allow(missing_docs, reason = "it is public only through `internal`")]
pub(crate) mod recovery;
pub(crate) mod stamp;
pub(crate) mod sync;
pub(crate) mod voters;
pub(crate) mod watch;
