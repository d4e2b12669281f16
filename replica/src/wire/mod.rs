//! What members and clients say to each other, as bytes.

pub mod batch;
pub mod codec;
mod fields;
pub mod message;
pub mod peer;
pub mod place;
pub mod progress;
pub(crate) mod recovery;
