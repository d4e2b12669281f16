//! State transfer (VR section 5.2). The receiver pulls bounded blocks, so a slow or absent one costs the donor little.

mod donor;
mod fetch;
mod incoming;

pub use donor::Donor;
pub use fetch::{Chunk, ChunkResult, Download, Fetch, Fetched};
pub use incoming::{IncomingSnapshot, Restorer};
