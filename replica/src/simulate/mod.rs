//! Deterministic simulation: whole groups in virtual time, with everything that can go wrong going wrong.
//!
//! The replica core, its driver and the user-space half of the library are those that ship; only sockets,
//! kernel programs, clock and disk are replaced. The kernel programs are [`electrode::model`], stopped between
//! any two of their steps, on two CPUs a replica. Or they are the bytecode (`whole`, `bytecode`): then
//! programs, and calls of the fast path, which is the one that ships, are one event each.
//!
//! ```text
//!  Driver (core + Endpoint) ──FastPath──> kernel_path ──> Machine: kernel memory, CPUs, socket
//!        │                                                    ▲
//!        └──Transport──> wire (faults) ──frames───────────────┘
//!  all of it: World, moved on by pump() in the order of one event queue and one random generator
//! ```
//!
//! A process runs one step of its driver at a time. Whatever it does to the outside (a send, a call of the
//! fast path, a write to its disk) is an *effect*: there its kernel programs may run on, the process may be
//! stopped for a while (then the world goes on, nested inside that call), or die.
//!
//! A [`workload`] supplies the state machine and the requests, and checks the responses. `paxos-demo` has one for its
//! store, and [`crate::testing::Simulation`] makes one for any state machine.
//!
//! A [`story`] is told in the same world: its lines take the place of random faults.
//!
//! The [`operator`] runs the procedures of the manual, in a world with the production storage and without kernel programs.
//!
//! What must hold is checked from outside (`check`): frames, calls of fast path and disk, what is handed to
//! the replica and what it wants done. A seed decides everything; the same seed gives the same trace.
//!
//! Imports point one way. Each layer uses only those before it:
//!
//! 1. State: `frame`, `weather`, `disk`, `check`, `workload`, `machine`, `links`, `clients`, `stage`.
//! 2. `world`, which holds that state and the event queue.
//! 3. Event handlers, such as `wire`, `cpu`, `faults` and `requests`.
//! 4. A process and its environment: `effect`, `transport`, `kernel_path`, `storage`, `processes`.
//! 5. The event loop `pump`, and its callers `run` and `story`.
//!
//! Without debug assertions, every function that runs the driver is `inline`, and so are its callers. The calling crate then
//! compiles the generic driver. Otherwise `scripts/demo`, which optimises this crate, would optimise a second copy of it.

/// Adds a line to the trace of a world. The arguments are evaluated only if the trace is kept as text.
macro_rules! trace {
    ($world:ident, $($text:tt)*) => {{
        let now = $world.now;
        $world.trace.line(now, || format!($($text)*))
    }};
}

mod bytecode;
mod check;
mod clients;
mod cpu;
mod disk;
mod effect;
mod encoder;
mod faults;
mod frame;
mod kernel_path;
mod keys;
mod links;
mod machine;
pub mod operator;
pub mod panics;
mod processes;
mod pump;
mod recordings;
mod refusals;
mod requests;
mod run;
mod stage;
mod storage;
pub mod story;
mod trace;
mod transport;
mod votes;
mod watched_path;
pub mod weather;
mod whole;
mod wire;
pub mod workload;
mod world;

pub use bytecode::Programs;
pub use check::{Checked, Committed, Coverage, Violation};
pub use run::{Outcome, Setting, run_in};

pub const PLANT_HINT: &str = "`--plant list` lists them";
