//! Deterministic simulation of whole groups, in virtual time and with fault injection.
//!
//! A member is a whole production node: its startup, name resolution, driver, core, endpoint and storage. Files,
//! sockets, DNS, threads, clocks and kernel programs are simulated. By default, the programs are
//! [`electrode::internal::model`], which runs on two CPUs per host and can be preempted between any two steps. The real
//! bytecode can run instead; each program run and each fast-path call is then atomic.
//!
//! ```text
//!  Driver (core + Endpoint) ──FastPath──> kernel_path ──> Machine: kernel memory, CPUs, socket
//!        │                                                    ▲
//!        └──Transport──> network (faults) ──frames────────────┘
//! ```
//!
//! `World` holds all state, one event queue and one random generator, so a seed determines the whole trace. A
//! process runs one driver step at a time. Each send, fast-path call and disk write is an *effect*, before
//! which its kernel programs may advance and the process may be preempted or killed. While it is preempted,
//! the event loop runs nested within that call. `check` verifies the invariants from outside.
//!
//! A [`workload`] supplies the state machine and the requests, and checks the responses. `paxos-demo` has one
//! for its store, and [`crate::testing::Simulation`] makes one for any state machine.
//!
//! A [`scenario`] replaces the random faults with a script, and the [`operator`] replaces them with incidents
//! and the procedures of the manual.
//!
//! Each layer imports only those before it:
//!
//! 1. State, such as `fault_profile`, `volume`, `check`, `machine` and `clients`.
//! 2. `world`, which holds that state and the event queue.
//! 3. Event handlers, such as `network`, `dns`, `cpu`, `faults` and `requests`.
//! 4. A process and its environment: `effect`, `transport`, `kernel_path`, `storage`, `environment`, `processes`.
//! 5. `event_loop`, and its callers `run`, `scenario` and `operator`.

/// Adds a line to the trace of a world. The arguments are evaluated only if the trace is kept as text.
macro_rules! trace {
    ($world:ident, $($text:tt)*) => {{
        let now = $world.now;
        $world.trace.line(now, || format!($($text)*))
    }};
}

mod atomic;
mod bytecode;
mod check;
mod clients;
mod coverage;
mod cpu;
mod damage;
mod dns;
mod effect;
mod encoder;
mod environment;
mod event_loop;
pub(crate) mod fault_profile;
mod faults;
mod frame;
mod gate_races;
mod host_clock;
mod kernel_path;
mod keys;
mod links;
mod machine;
mod membership;
mod network;
mod observer;
pub mod operator;
pub(crate) mod panics;
mod processes;
mod recordings;
mod refusals;
mod requests;
mod run;
pub mod scenario;
mod scenario_state;
mod send_buffer;
mod stepped;
mod storage;
mod trace;
mod transport;
mod volume;
mod watched_path;
pub mod workload;
mod world;

pub use bytecode::Programs;
pub use check::{Checked, Committed, Violation};
pub use coverage::{Case, Coverage};
pub use run::{Outcome, Setting, run_workload};
pub use stepped::SteppedNode;

pub const PLANT_HINT: &str = "`--plant list` lists them";
