//! Whose data directory this is, and whether its replica may vote.

mod census;
mod coordinator;

pub use census::{Census, Finding};
pub use coordinator::{Coordinator, Recovery, RecoveryError};

/// What a start takes from its host.
#[derive(Copy, Clone, Debug)]
pub struct Entropy {
    pub unix_ms: u64,
    pub random: u64,
}
