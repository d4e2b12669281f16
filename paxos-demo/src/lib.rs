//! The library behind `paxos-demo`: a replicated key-value store for Redis clients, built on [`electrode_replica`].
//!
//! | module | contents |
//! |---|---|
//! | [`store`] | the state machine (keys, values and expiry) and its UDP client |
//! | [`redis`] | the Redis (RESP) front-end |
//! | [`metrics`] | Prometheus metrics and health probes |
//!
//! To replicate your own state machine, depend on [`electrode_replica`] directly.
//!
//! The command line, the benchmark tools and the simulator are internal and are not documented here. Code
//! that uses them, or other module paths of earlier releases, still compiles.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

// The standard macros panic if the output is closed, which must not stop a replica or a cluster.
#[cfg(not(test))]
macro_rules! println {
    ($($text:tt)*) => {{
        $crate::note_output(std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*))));
    }};
}
#[cfg(not(test))]
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

static OUTPUT_LOST: AtomicBool = AtomicBool::new(false);

/// Records a failed write to stdout, such as on a full disk. A reader that closes the pipe early is not an error.
#[cfg_attr(test, expect(dead_code))]
fn note_output(written: io::Result<()>) {
    if written.is_err_and(|error| error.kind() != ErrorKind::BrokenPipe) {
        OUTPUT_LOST.store(true, Ordering::Relaxed);
    }
}

fn is_output_lost() -> bool {
    OUTPUT_LOST.load(Ordering::Relaxed)
}

// `cli` parses and dispatches. `lab` and `simulate` may use `admin`, which may use `server`, but never the reverse.
#[doc(hidden)]
mod admin;
#[doc(hidden)]
pub mod cli;
mod compat;
mod exit;
#[cfg(not(electrode_server))]
#[doc(hidden)]
pub mod lab;
pub mod metrics;
pub mod redis;
#[doc(hidden)]
mod server;
#[cfg(not(electrode_server))]
#[doc(hidden)]
pub mod simulate;

#[doc(hidden)]
pub use compat::*;
pub use electrode_store as store;
