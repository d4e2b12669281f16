//! The `paxos-demo` executable.

use std::ffi::{c_int, c_long};
use std::process::ExitCode;

/// mimalloc needs less memory and time for small strings than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_page_reclaim_on_free` of mimalloc 3, which its Rust bindings do not name.
const PAGE_RECLAIM_ON_FREE: c_int = 35;
const NEVER: c_long = -1;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
}

fn main() -> ExitCode {
    // By default, a thread takes over each full page in which it frees a block. With that setting, the store's
    // compaction takes new pages instead of filling the gaps, and so needs memory when there is least.
    // SAFETY: mimalloc ignores unknown options, and no other thread has started.
    unsafe { mi_option_set(PAGE_RECLAIM_ON_FREE, NEVER) };
    ExitCode::from(paxos_demo::cli::main())
}
