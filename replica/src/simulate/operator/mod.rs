//! Simulates an operator, who grows a group, damages it and repairs it as the error messages advise.
//!
//! Members run the production driver, storage, bootstrap probe and recovery coordinator, over UDP and
//! simulated files. Only end-to-end properties are checked. The invariants C1 to C14 do not apply, because a
//! recovery or a restore may legitimately discard committed ops.
//!
//! | module | job |
//! |---|---|
//! | `network`, `host` | datagrams; one member's process, volume and cluster.toml |
//! | `oracle` | which writes must survive (C15, C16, C19) |
//! | `site` | moves the hosts and a client forward in time |
//! | `procedures` | the manual's procedures, and the repair that follows the messages (C17, C18) |
//! | `incidents` | draws the history and the faults of a seed |
//! | `outages` | the power cuts that a `process` group must survive (C21) |

mod host;
mod incidents;
mod network;
mod oracle;
mod outages;
mod procedures;
mod site;

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::panics::{capture_panics, panic_message};
use super::{Outcome, Setting, Violation};
use site::Site;

/// Runs one seed. [`Setting::replicas`] is the number of initial voters, and the durability must keep a log.
pub fn run_seed(seed: u64, setting: &Setting) -> Outcome {
    // Storage salts its checksums from this generator.
    fastrand::seed(seed);
    let mut site = Site::new(seed, setting);
    let result = capture_panics(|| catch_unwind(AssertUnwindSafe(|| site.run_incidents())));
    let result = result.unwrap_or_else(|panic| Err(Violation::new("panic", 0, panic_message(&*panic))));
    Outcome {
        seed,
        violation: result.err(),
        trace_hash: site.trace.hash(),
        events: site.trace.events(),
        ops: site.hosts.iter().filter_map(|host| Some(host.replica()?.commit().0)).max().unwrap_or(0),
        verdicts: Default::default(),
        coverage: site.coverage,
        // The number of responses that the client received.
        answers: site.oracle.acknowledged,
        virtual_ns: site.now,
        lines: site.trace.take_lines(),
    }
}
