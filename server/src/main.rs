//! The executable that operators deploy. `scripts/build-server` names it `paxos-demo`.

use std::process::ExitCode;

use electrode_server::process::{self, Allocator};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    // SAFETY: no other thread has started.
    unsafe { process::configure() };
    ExitCode::from(electrode_server::cli::main())
}
