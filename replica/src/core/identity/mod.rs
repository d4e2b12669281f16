//! Identifies the data directory and decides whether its replica may vote. Rule D18 has the table of cases.
//!
//! | module | job |
//! |---|---|
//! | `census` | what an empty directory means |
//! | `starts` | numbers each start, and records it |
//! | `verdict` | the table of cases, as pure functions |
//! | `exchange` | the handshake, which carries out the verdicts |
//! | `coordinator`, `timeline` | the operator's and the member's side of `recover` |

mod census;
mod coordinator;
mod exchange;
mod starts;
mod timeline;
mod verdict;

pub use census::{Census, Finding};
pub use coordinator::{Coordinator, Recovery, RecoveryError};
pub(super) use exchange::Exchange;
pub use starts::{Entropy, Starts};

/// More views than a group can start in days of attempts. A lost directory cannot have promised anything that far ahead.
const FORGOTTEN_VIEWS: u64 = 1 << 20;
