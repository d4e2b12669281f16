//! State transfer (VR section 5.2). The receiver pulls blocks of bounded size, so a slow or failed receiver
//! costs the donor little.

mod donor;
mod fetch;
mod incoming;

pub(crate) use donor::Donor;
pub(crate) use fetch::{Chunk, ChunkResult, Download, Fetch, Fetched};
pub(crate) use incoming::{IncomingSnapshot, Restorer};
