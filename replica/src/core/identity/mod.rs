//! Identifies the data directory and decides whether its replica may vote. Rule D18 has the table of cases.
//!
//! | module | job |
//! |---|---|
//! | `bootstrap_probe` | decides whether an empty data directory means a new group or lost data |
//! | `starts` | assigns and records the incarnation and start ID of each process |
//! | `verdict` | decides whether two data directories are compatible, as pure functions |
//! | `vote` | decides whether this member's log may vote |
//! | `exchange` | runs the handshake between two members, and acts on its verdicts |
//! | `rivals` | decides whether a member of a conflicting group really serves |
//! | `coordinator`, `timeline` | the operator's and the member's side of `recover` |

mod bootstrap_probe;
mod coordinator;
mod exchange;
mod rivals;
mod starts;
mod timeline;
mod verdict;
mod vote;

pub(crate) use bootstrap_probe::{BootstrapProbe, BootstrapProbeResult};
pub(crate) use coordinator::Coordinator;
pub use coordinator::{Recovery, RecoveryError};
pub(super) use exchange::Exchange;
pub(crate) use starts::{Entropy, Starts};
pub(super) use vote::Report;

/// How far the view number jumps after data loss, in order to skip any view in which the lost data directory
/// may have voted. It is more views than a group can start in days of failed elections.
const VIEW_JUMP_AFTER_LOSS: u64 = 1 << 20;
